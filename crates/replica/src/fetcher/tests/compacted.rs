//! A follower of a compacted log whose leader, like Kafka, does not report its compaction.

use milena_log::DamageKind;
use milena_records::BatchBuilder;
use tokio::time::sleep;

use super::SECOND;
use super::leader::batch;
use super::world::{World, run};

const SETTINGS: [&str; 3] =
    ["log.cleanup.policy=compact", "log.cleaner.delete.retention.ms=5000", "replica.fetch.max.bytes=1"];

/// The records have the timestamp 0.
fn append_at(world: &World, offsets: [i64; 3]) {
    for offset in offsets {
        let bytes = batch(BatchBuilder::new().base_offset(offset).leader_epoch(0), 1);
        world.leaders.partition(2, 0).log.append_copy(&bytes, 0).unwrap();
    }
}

#[test]
fn the_time_since_a_follower_has_caught_up_decides_on_a_copy_and_not_the_age_of_its_records() {
    for (away, expected) in [(1, None), (6, Some(DamageKind::Stale))] {
        run(0, &SETTINGS, async |world| {
            sleep(6 * SECOND).await;
            append_at(world, [0, 10, 20]);
            world.follow(1, &[]).await;
            assert!(!world.partition(0).repair().awaits_repair());

            sleep(away * SECOND).await;
            append_at(world, [30, 40, 50]);
            world.elect_with(51, &[]);
            world.caught_up(2, 0).await;
            assert!(world.partition(0).log().damage().map(|damage| damage.kind).eq(expected));
        });
    }
}

#[test]
fn a_follower_that_may_not_describe_the_topic_copies_its_gaps() {
    run(0, &SETTINGS, async |world| {
        append_at(world, [0, 10, 20]);
        world.leaders.broker(2).denies_offsets = true;
        world.follow(1, &[]).await;
        assert_eq!(world.offsets(0), (0, 21, 21));
    });
}
