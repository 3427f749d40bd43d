//! What depends on a follower's high watermark: its checkpoint, and retention.

use std::path::Path;
use std::sync::Arc;

use super::*;
use crate::maintenance::Maintenance;
use crate::retention::delete_old_segments;
use crate::storage::{AssignedReplica, Storage};
use crate::testing::image::id;
use crate::testing::partitions::{NODE, led_by, settings};

#[test]
fn the_high_watermark_is_checkpointed_at_its_interval_and_used_after_a_kill() {
    run(0, &["replica.high.watermark.checkpoint.interval.ms=50"], async |world| {
        let (storage, replicas) = (Arc::clone(&world.storage), Arc::clone(&world.replicas));
        let (_maintenance, task) = Maintenance::start(storage, replicas, Arc::clone(&world.config)).unwrap();
        world.leaders.partition(2, 0).high_watermark = Some(2);
        world.follow(1, &[2, 2]).await;
        assert!(until("it is written", || world.checkpointed(Checkpoint::HighWatermark) == Some(2)).await < PROMPTLY);
        task.stop().await;
        world.fetchers.stop().await;
        world.disk.kill_process();

        let directories = vec![("/a".into(), Ok(id(101)))];
        let storage = Storage::lock(world.storage.env(), NODE, directories, Path::new("/a")).unwrap();
        storage.scan_log_dirs().unwrap();
        let (topic, leadership) = (Arc::clone(&world.partition(0).topic), led_by(1, 1, &[1, 2]));
        let replica = AssignedReplica { topic, index: 0, leadership, settings: settings(&[]), directory: id(101) };
        let opened = storage.open_all(vec![replica], 1).unwrap().partitions.remove(0);
        assert_eq!((opened.high_watermark(), opened.log_end_offset()), (Offset(2), Offset(4)));
    });
}

#[test]
fn retention_keeps_the_records_that_are_not_committed() {
    run(0, &["log.retention.bytes=0"], async |world| {
        world.leaders.partition(2, 0).high_watermark = Some(3);
        world.follow(1, &[2]).await;
        world.partition(0).log_mut().roll(0).unwrap();
        world.leaders.partition(2, 0).append(&[2]);
        world.caught_up(2, 0).await;
        delete_old_segments(&world.partition(0), &world.storage).unwrap();
        assert_eq!(world.offsets(0), (2, 3, 4));
        world.elect_with(2, &[3]);
        world.caught_up(2, 0).await;
    });
}
