//! Which local segments go, and what the log remembers of them.

use std::time::Duration;

use super::*;
use crate::mover::ReplicaMove;
use crate::retention::tiered::drop_oldest_copy;

const MINUTE: Duration = Duration::from_secs(60);
const EPOCHS: [(i32, i64); 4] = [(0, 0), (1, 2), (2, 4), (3, 6)];

#[test]
fn local_retention_removes_only_copied_segments_and_rolls_the_last() {
    run(|| {
        let node = Tiered::filled(0, &[("local.retention.ms", "1000")]);
        assert_eq!(node.retain(Some(5)), [0, 0, 8]);
        node.clock.advance(MINUTE);
        assert_eq!(node.retain(None), [0, 0, 8]);
        assert_eq!(node.retain(Some(2)), [0, 2, 8]);
        assert!(node.export(6).is_err());
        assert_eq!(node.retain(Some(5)), [0, 6, 8]);
        node.export(6).unwrap();
        assert_eq!(node.retain(Some(7)), [0, 8, 8]);
        assert_eq!(node.epochs(), EPOCHS);
        let node = Tiered::start(&node.stop(), 4, &[]);
        assert_eq!(node.offsets(), [0, 8, 8]);
        assert!(node.partition.is_leader());
    });
}

#[test]
fn a_future_timestamp_that_keeps_a_local_copy_is_reported() {
    run(|| {
        let node = Tiered::start(&SimDisk::new(0), 0, &[("local.retention.ms", "1000")]);
        append(&node.partition, &[i64::MAX / 2]);
        node.partition.log_mut().roll(0).unwrap();
        node.clock.advance(MINUTE);

        assert_eq!(node.retain(Some(0)), [0, 0, 1]);
        assert!(node.partition.has_condition(milena_types::Condition::FutureTimestamp));
    });
}

#[test]
fn total_retention_frees_the_disk_without_copies() {
    run(|| {
        for (limit, start) in [(("retention.bytes", "1"), 6), (("retention.ms", "1000"), 8)] {
            for is_paused in ["false", "true"] {
                let node = Tiered::filled(0, &[limit, ("remote.log.copy.disable", is_paused)]);
                node.clock.advance(MINUTE);
                assert_eq!(node.retain(None), [start, start, 8]);
                assert_eq!(node.lose_power(4).offsets()[..2], [start, start]);
            }
        }
    });
}

#[test]
fn local_segments_expire_by_age_only_after_the_remote_ones() {
    run(|| {
        let (node, _) = Tiered::offloaded(0);
        node.partition.set_settings(tiered_settings(&[("retention.ms", "1000")]));
        node.clock.advance(MINUTE);
        assert_eq!(node.retain(Some(3)), [0, 4, 8]);
        node.raise_log_start(4).unwrap();
        assert_eq!(node.retain(Some(3)), [8, 8, 8]);
    });
}

#[test]
fn an_empty_cleanup_policy_deletes_no_record() {
    run(|| {
        let node = Tiered::filled(0, &[("cleanup.policy", ""), ("retention.ms", "1000"), ("retention.bytes", "1")]);
        node.clock.advance(MINUTE);
        assert_eq!(node.retain(Some(3)), [0, 4, 8]);
    });
}

#[test]
fn a_log_start_inside_the_remote_range_survives_a_power_loss() {
    run(|| {
        let (node, _) = Tiered::offloaded(0);
        assert!(node.raise_log_start(9).is_err());
        node.raise_log_start(3).unwrap();
        let node = node.lose_power(4);
        assert_eq!(node.offsets()[0], 3);
        assert_eq!(node.epochs()[0], (1, 3));
    });
}

#[test]
fn disabling_forgets_the_copies() {
    run(|| {
        let (node, _) = Tiered::offloaded(0);
        let before = node.partition.tiering().tiered_log();
        node.partition.set_settings(settings(&[]));
        node.partition.set_settings(tiered_settings(&[]));
        node.partition.tiering().set_highest_remote_offset(&before, Some(Offset(5)));
        assert_eq!(node.partition.tiering().highest_remote_offset(), None);
        assert_eq!(node.offsets(), [4, 4, 8]);
        assert_eq!(node.export(4).unwrap().epoch_checkpoint, b"0\n1\n2 4\n");
    });
}

#[test]
fn a_power_loss_during_local_retention_keeps_the_history() {
    run(|| {
        for step in 1.. {
            let node = Tiered::filled(step, &[("local.retention.bytes", "1")]);
            node.partition.flush(true).unwrap();
            node.disk.remove_file(&file(4, "snapshot")).unwrap();
            node.disk.crash_at(Some(node.disk.steps() + step));
            node.retain(Some(3));
            let is_complete = node.partition.flush(false).is_ok() && !node.disk.has_crashed();
            let node = node.lose_power(4);
            assert!(node.partition.is_leader(), "step {step}");
            assert_eq!(node.epochs()[..4], EPOCHS, "step {step}");
            assert_eq!(node.aborted(), [(1, 5)], "step {step}");
            if is_complete {
                return assert_eq!(node.offsets(), [0, 4, 8]);
            }
        }
    });
}

#[test]
fn a_move_keeps_the_highest_remote_offset_and_the_aborts_of_remote_records() {
    run(|| {
        let (node, _) = Tiered::offloaded(0);
        let request = MoveRequest { topic: "t".into(), index: 0, directory: "/b".into() };
        assert_eq!(node.storage.alter_directories(&node.replicas, &[request]), [ErrorCode::NONE]);
        node.storage.finish_moves(&node.replicas, Vec::from_iter(ReplicaMove::of(&node.partition)));
        assert_eq!(node.partition.directory().index(), 1);
        node.partition.flush(false).unwrap();
        assert_eq!(node.partition.tiering().highest_remote_offset(), Some(Offset(3)));
        assert_eq!(node.aborted(), [(1, 5)]);
        let node = node.lose_power(4);
        assert_eq!(node.offsets(), [0, 4, 8]);
        assert_eq!(node.epochs()[..4], EPOCHS);
        assert_eq!(node.aborted(), [(1, 5)]);
    });
}

#[test]
fn only_copied_segments_are_given_up_for_space() {
    run(|| {
        for (is_paused, highest, local_start) in
            [("false", None, 0), ("false", Some(2), 2), ("false", Some(5), 6), ("true", Some(5), 0)]
        {
            let node = Tiered::filled(0, &[("remote.log.copy.disable", is_paused)]);
            assert_eq!(node.retain(highest), [0, 0, 8]);
            while drop_oldest_copy(&node.partition, &node.storage) {}
            assert_eq!(node.offsets(), [0, local_start, 8]);
            assert!(node.export(6).is_err());
        }
    });
}

#[test]
fn a_full_directory_rolls_the_last_segment_and_keeps_it_until_it_is_copied() {
    run(|| {
        let node = Tiered::filled(0, &[]);
        node.storage.set_min_free_bytes(i64::MAX);
        node.storage.refresh_space(&node.replicas);
        for highest in [5, 7] {
            node.retain(Some(highest));
            while drop_oldest_copy(&node.partition, &node.storage) {}
            assert_eq!(node.offsets(), [0, highest + 1, 8]);
            assert_eq!(node.export(6).is_ok(), highest == 5);
        }
    });
}
