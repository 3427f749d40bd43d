//! Replicas whose disk is full.

use std::sync::Arc;

use milena_log::LogError;
use milena_types::Condition;

use super::*;
use crate::maintenance::Maintenance;
use crate::partition::AppendError;
use crate::testing::partitions::led_by;

impl World {
    fn fill(&self, on: StepKind, path_contains: &str) {
        self.disk.fail(Fault { kind: FaultKind::NoSpace, on, path_contains: path_contains.into(), times: u64::MAX });
    }

    fn produce(&self, index: i32) -> Result<(), AppendError> {
        self.partition(index).append_as_leader(&mut [&mut batch(BatchBuilder::new(), 1)], &[], 0).map(drop)
    }

    fn is_offline(&self) -> bool {
        self.storage.directories()[0].is_offline()
    }
}

#[test]
fn a_truncated_log_takes_no_records_until_its_checkpoint_is_written() {
    run(0, &["replica.high.watermark.checkpoint.interval.ms=3600000"], async |world| {
        let (storage, replicas) = (Arc::clone(&world.storage), Arc::clone(&world.replicas));
        let (_maintenance, _task) = Maintenance::start(storage, replicas, Arc::clone(&world.config)).unwrap();
        world.follow(2, &[2, 2]).await;
        world.fill(StepKind::Write, "offset-checkpoint");
        world.elect_with(2, &[3]);
        sleep(5 * SECOND).await;
        assert_eq!(world.offsets(0), (0, 2, 2));
        world.leaders.partition(2, 1).append(&[1]);
        assert!(world.caught_up(2, 1).await < PROMPTLY);
        world.disk.clear_faults();
        world.caught_up(2, 0).await;
        assert_eq!((world.checkpointed(Checkpoint::HighWatermark), world.is_offline()), (Some(2), false));
    });
}

#[test]
fn a_truncated_log_waits_only_for_the_checkpoints_of_its_own_directories() {
    for is_moving in [false, true] {
        run(0, &[], async |world| {
            world.follow(1, &[2, 2]).await;
            if is_moving {
                let request = MoveRequest { topic: "t".into(), index: 0, directory: "/b".into() };
                assert_eq!(world.storage.alter_directories(&world.replicas, &[request]), [ErrorCode::NONE]);
            }
            world.fill(StepKind::Write, "/b/replication-offset-checkpoint");
            world.elect_with(2, &[3]);
            sleep(5 * SECOND).await;
            assert_eq!(world.offsets(0).2, if is_moving { 2 } else { 5 });
        });
    }
}

#[test]
fn a_promoted_replica_takes_no_records_until_its_checkpoint_is_written() {
    for isr in [&[1][..], &[1, 2]] {
        run(0, &[], async |world| {
            world.follow(2, &[2, 2]).await;
            world.fill(StepKind::Write, "offset-checkpoint");
            world.elect_with(2, &[3]);
            until("the log is truncated", || world.offsets(0).2 == 2).await;
            world.elect(1, 1);
            world.produce(1).unwrap();
            world.partition(0).apply_leadership(&led_by(1, 9, isr)).unwrap();
            assert!(matches!(world.produce(0), Err(AppendError::Log(LogError::StaleCheckpoint { .. }))));
            world.storage.retry_stale_checkpoints(&world.replicas);
            world.disk.clear_faults();
            world.storage.retry_stale_checkpoints(&world.replicas);
            assert_eq!((world.is_offline(), world.produce(0).is_ok()), (isr.len() > 1, isr.len() == 1));
        });
    }
}

#[test]
fn a_failed_truncation_fails_the_directory() {
    run(0, &[], async |world| {
        world.follow(1, &[2, 2]).await;
        world.fill(StepKind::Sync, "00.log");
        world.elect_with(2, &[3]);
        until("the directory is offline", || world.is_offline()).await;
    });
}

#[test]
fn a_leader_that_cannot_append_fails_its_directory_only_if_another_replica_is_in_sync() {
    for (isr, is_poisoned) in [(&[1][..], false), (&[1], true), (&[1, 2], false), (&[1, 2], true)] {
        run(0, &[], async |world| {
            world.follow(1, &[2]).await;
            world.partition(0).apply_leadership(&led_by(1, 9, isr)).unwrap();
            if is_poisoned {
                world.partition(0).log().poison()
            } else {
                world.fill(StepKind::Write, ".log")
            }
            world.produce(0).unwrap_err();
            assert_eq!(world.is_offline(), isr.len() > 1);
        });
    }
}

#[test]
fn a_follower_waits_for_space() {
    run(0, &[], async |world| {
        world.follow(1, &[2]).await;
        world.fill(StepKind::Write, ".log");
        world.leaders.partition(2, 0).append(&[1]);
        sleep(5 * SECOND).await;
        assert_eq!((world.offsets(0).2, world.is_offline()), (2, false));
        world.disk.clear_faults();
        world.caught_up(2, 0).await;
    });
}

#[test]
fn only_a_replica_that_a_reassignment_adds_leaves_space_free_and_only_until_it_has_caught_up() {
    for is_added in [true, false] {
        run(0, &[], async |world| {
            world.disk.set_capacity("/a".as_ref(), 1 << 20);
            world.storage.set_min_free_bytes(1 << 18);
            world.leaders.partition(2, 0).append(&[2]);
            let mut records = topic(&[&[2, 1]]);
            let MetadataRecord::Partition(record) = &mut records[1] else { unreachable!() };
            record.isr = vec![2].into();
            record.adding_replicas = Vec::from_iter(is_added.then_some(1)).into();
            world.apply(&records);
            sleep(5 * SECOND).await;
            let waits = || world.partition(0).has_condition(Condition::AwaitsSpace);
            assert_eq!((world.offsets(0).2, waits()), (if is_added { 0 } else { 2 }, is_added));
            assert_eq!(world.leaders.broker(2).requests.len() == 1, is_added);

            world.storage.set_min_free_bytes(1 << 17);
            world.caught_up(2, 0).await;
            world.storage.set_min_free_bytes(1 << 18);
            world.leaders.partition(2, 0).high_watermark = Some(2);
            world.leaders.partition(2, 0).append(&[1]);
            world.caught_up(2, 0).await;
            assert!(!waits());
        });
    }
}

#[test]
fn a_truncation_waits_for_the_space_to_keep_its_records() {
    for is_elected in [false, true] {
        run(0, &[], async |world| {
            world.follow(1, &[2, 2]).await;
            let partition = world.partition(0);
            let tail = partition.log().size() / 2;
            world.disk.set_capacity("/a".as_ref(), 1 << 20);
            let floor = ((1 << 20) - world.disk.used_bytes("/a".as_ref()) - tail) as i64;
            world.storage.set_min_free_bytes(floor + 1);
            world.elect_with(2, &[3]);
            until("the replica waits", || partition.has_condition(Condition::AwaitsSpace)).await;
            assert_eq!(world.offsets(0).2, 4);
            if is_elected {
                world.elect(0, 1);
            } else {
                world.storage.set_min_free_bytes(floor - tail as i64 / 2);
                world.caught_up(2, 0).await;
            }
            until("the wait ends", || !partition.has_condition(Condition::AwaitsSpace)).await;
            assert_eq!(partition.has_condition(Condition::Kept), !is_elected);
        });
    }
}

#[test]
fn a_follower_stops_at_half_the_floor_and_still_learns_of_deleted_records() {
    run(0, &[], async |world| {
        world.follow(1, &[2]).await;
        world.disk.set_capacity("/a".as_ref(), world.disk.used_bytes("/a".as_ref()) + 10_000);
        world.storage.set_min_free_bytes(20_000);
        world.leaders.partition(2, 0).append(&[1]);
        until("the replica is full", || world.partition(0).has_condition(Condition::DiskFull)).await;
        world.leaders.partition(2, 0).log.set_log_start_offset(Offset(1)).unwrap();
        until("the log start rises", || world.offsets(0) == (1, 2, 2)).await;
        world.storage.set_min_free_bytes(19_000);
        world.caught_up(2, 0).await;
        assert!(!world.partition(0).has_condition(Condition::DiskFull));
    });
}
