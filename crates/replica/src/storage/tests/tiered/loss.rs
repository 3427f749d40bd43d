//! A replica that has lost files neither disowns nor hides its remote records.

use milena_log::{first_missing_offset, replace_file};

use milena_log::OpenParams;
use milena_types::Condition;

use super::*;
use crate::retention::tiered::drop_local_copy;
use crate::settings::PartitionSettings;

impl Tiered {
    fn assert_waits(&self) {
        assert!(self.partition.tiering().awaits_remote_check() && self.partition.tiering().tiered_log().is_leader);
        assert_eq!(self.partition.check_leader(None), Err(ErrorCode::NOT_LEADER_OR_FOLLOWER));
        assert!(matches!(self.partition.append_as_leader(&mut [], &[], 0), Err(AppendError::NotLeader)));
        assert!(matches!(self.raise_log_start(0), Err(TieringError::NotReady)));
    }

    /// The log has the two remote segments, and a new marker for their transaction.
    fn assert_continues(&self) {
        assert_eq!(self.epochs()[..2], [(0, 0), (1, 2)]);
        assert_eq!(self.aborted(), [(1, 4)]);
        assert_eq!(append(&self.partition, &[0]).end_offset, Offset(6));
        assert_eq!(self.partition.last_stable_offset(), Offset(6));
    }
}

#[test]
fn a_leader_that_has_lost_its_directory_or_its_tail_continues_after_the_remote_tier() {
    run(|| {
        for (first_lost, is_clean) in
            [None, Some(0), Some(2), Some(4)].into_iter().flat_map(|it| [(it, true), (it, false)])
        {
            let node = Tiered::filled(0, &[]);
            let check = node.adoption(2);
            let disk = if is_clean { node.stop() } else { node.disk };
            disk.kill_process();
            match first_lost {
                None => disk.remove_dir_all(Path::new("/a/t-0")).unwrap(),
                Some(first) => (first..8).step_by(2).for_each(|base| disk.remove_file(&file(base, "log")).unwrap()),
            }
            // A clean restart leaves no other sign of the loss.
            let node = Tiered::start(&Tiered::start(&disk, 4, &[]).stop(), 5, &[]);
            node.assert_waits();
            node.partition.apply_leadership(&led_by(1, 5, &[1])).unwrap();
            node.finish_check(&check).unwrap();
            node.assert_continues();
            assert!(Tiered::start(&node.stop(), 6, &[]).partition.is_leader());
        }
    });
}

#[test]
fn a_new_partition_leads_at_once_also_after_a_kill() {
    run(|| {
        let node = Tiered::start(&SimDisk::new(0), 0, &[]);
        assert!(node.partition.is_leader());
        node.disk.kill_process();
        assert!(Tiered::start(&node.disk, 1, &[]).partition.is_leader());
    });
}

#[test]
fn a_power_loss_at_any_step_of_an_adoption_repeats_it() {
    run(|| {
        let (_, check) = Tiered::offloaded(0);
        for seed in 3.. {
            let node = Tiered::start(&SimDisk::new(seed), 4, &[]);
            node.storage.sync_created();
            node.disk.crash_at(Some(node.disk.steps() + seed / 3));
            let is_complete = node.finish_check(&check).is_ok() && !node.disk.has_crashed();
            let node = node.lose_power(5);
            if node.partition.tiering().awaits_remote_check() {
                node.finish_check(&check).unwrap();
            }
            node.assert_continues();
            if is_complete {
                return;
            }
        }
    });
}

#[test]
fn a_check_keeps_a_newer_lineage_and_a_live_transaction() {
    run(|| {
        let (_, check) = Tiered::offloaded(0);
        let node = Tiered::start(&SimDisk::new(0), 0, &[]);
        node.partition.apply_leadership(&led_by(1, 4, &[1])).unwrap();
        node.begin_transaction(8);
        node.partition.log_mut().set_needs_remote_check(true).unwrap();
        let node = Tiered::start(&node.stop(), 5, &[]);
        node.finish_check(&check).unwrap();
        assert_eq!(node.offsets(), [0, 0, 1]);
    });
}

#[test]
fn an_adoption_keeps_the_records_that_the_remote_tier_lacks() {
    run(|| {
        // The remote segments have epoch 0 at the offsets 0 and 1, and epoch 1 at 2 and 3.
        let (_, check) = Tiered::offloaded(0);
        for (records, kept_from) in [(1, None), (2, None), (3, Some(2)), (6, Some(2))] {
            let node = Tiered::start(&SimDisk::new(0), 0, &[]);
            for _ in 0..records {
                append(&node.partition, &[0]);
            }
            node.partition.log_mut().set_needs_remote_check(true).unwrap();

            let node = Tiered::start(&node.stop(), 5, &[]);
            node.finish_check(&check).unwrap();
            node.assert_continues();

            let kept = milena_log::kept_offsets(&node.disk, Path::new("/a/t-0")).unwrap();
            assert_eq!(kept, Vec::from_iter(kept_from.map(Offset)), "{records} records");
            for condition in [Condition::Kept, Condition::Lost] {
                assert_eq!(node.partition.has_condition(condition), kept_from.is_some(), "{records}: {condition:?}");
            }
        }
    });
}

#[test]
fn an_adoption_keeps_no_records_below_the_log_start_of_the_remote_tier() {
    run(|| {
        let source = Tiered::filled(0, &[]);
        source.raise_log_start(1).unwrap();
        let check = source.adoption(2);

        let node = Tiered::start(&SimDisk::new(0), 0, &[]);
        append(&node.partition, &[0]);
        append(&node.partition, &[0]);
        node.partition.log_mut().set_needs_remote_check(true).unwrap();
        let node = Tiered::start(&node.stop(), 5, &[]);
        node.finish_check(&check).unwrap();

        assert_eq!(node.offsets()[..2], [1, 4]);
        assert!(!node.partition.has_condition(Condition::Kept) && !node.partition.has_condition(Condition::Lost));
    });
}

#[test]
fn a_restart_after_expired_segments_keeps_the_records_only_after_an_unclean_election() {
    run(|| {
        let source = Tiered::filled(0, &[]);
        source.raise_log_start(2).unwrap();
        for check in [RemoteCheck::StartAt(Offset(4)), source.adoption(2)] {
            for (epoch, is_kept) in [(5, false), (1005, true)] {
                let node = Tiered::start(&SimDisk::new(0), 0, &[]);
                append(&node.partition, &[0]);
                node.partition.log_mut().set_needs_remote_check(true).unwrap();

                let node = Tiered::start(&node.stop(), epoch, &[]);
                node.finish_check(&check).unwrap();
                assert_eq!(node.offsets()[1], 4);
                assert_eq!(node.partition.has_condition(Condition::Kept), is_kept, "{epoch}: {check:?}");
                assert!(!node.partition.has_condition(Condition::Lost));
            }
        }
    });
}

#[test]
fn the_wait_ends_with_the_leadership_or_with_tiering() {
    run(|| {
        let node = Tiered::start(&SimDisk::new(0), 1, &[]);
        assert!(node.finish_check(&Tiered::filled(0, &[]).adoption(4)).is_err(), "its epoch is above the leader's");
        node.partition.apply_leadership(&led_by(2, 2, &[2])).unwrap();
        assert!(matches!(node.finish_check(&RemoteCheck::StartAt(Offset(9))), Err(TieringError::Superseded)));
        node.partition.apply_leadership(&led_by(1, 3, &[1])).unwrap();
        node.assert_waits();
        node.partition.set_settings(settings(&[]));
        assert!(node.partition.is_leader());
    });
}

#[test]
fn rebuilt_epochs_justify_nothing_until_they_are_completed() {
    run(|| {
        for content in ["", "garbage"] {
            let (node, _) = Tiered::offloaded(0);
            let epochs = node.partition.tiering().tiered_log().epochs;
            let disk = node.stop();
            replace_file(&disk, Path::new("/a/t-0/leader-epoch-checkpoint"), content.as_bytes()).unwrap();
            disk.remove_file(&Path::new("/a").join(Checkpoint::HighWatermark.file_name())).unwrap();
            let node = Tiered::start(&Tiered::start(&disk, 4, &[]).stop(), 5, &[]);
            assert_eq!(node.partition.commit_status(append(&node.partition, &[0])), Some(Ok(())));
            assert!(matches!(node.export(4), Err(TieringError::NotReady)));
            assert!(matches!(node.raise_log_start(4), Err(TieringError::NotReady)));
            let divergence = || node.partition.diverging_epoch(epochs[0].epoch, Offset(4));
            assert_eq!(divergence(), Err(ErrorCode::KAFKA_STORAGE_ERROR));
            node.partition.tiering().complete_epochs(&node.partition.tiering().tiered_log(), &epochs[..2]).unwrap();
            assert_eq!(divergence().unwrap().unwrap().end_offset, epochs[1].start_offset);
            let node = node.lose_power(6);
            assert_eq!(node.partition.tiering().tiered_log().epochs[..4], epochs);
            assert_eq!(node.offsets()[..2], [0, 4]);
            node.export(4).unwrap();
        }
    });
}

#[test]
fn removed_segments_are_not_skipped_and_their_copies_not_displaced() {
    run(|| {
        let disk = Tiered::filled(0, &[]).stop();
        [2, 4].into_iter().for_each(|base| disk.remove_file(&file(base, "log")).unwrap());
        let node = Tiered::start(&disk, 4, &[]);
        let read = || node.partition.read(Offset(2), 1, true, Isolation::Uncommitted);
        assert!(matches!(read(), Err(LogError::Damaged { .. })));
        node.retain(Some(3));
        assert!(matches!(read(), Err(LogError::Damaged { .. })));
        assert!(!drop_local_copy(&node.partition, &node.storage, Offset(3)));
        let gap = node.export(0).unwrap();
        assert_eq!((gap.base_offset..gap.end_offset, gap.size), (Offset(4)..Offset(6), 0));
        node.retain(Some(5));
        assert!(drop_local_copy(&node.partition, &node.storage, Offset(3)));
        assert_eq!(node.offsets(), [0, 6, 8]);
    });
}

#[test]
fn startup_tells_a_tiered_start_from_a_removed_segment() {
    run(|| {
        let disk = Tiered::offloaded(0).0.stop();
        let zero = Offset::ZERO;
        let params =
            OpenParams { clean: true, recovery_point: Offset(8), log_start_offset: zero, cleaned_to: zero, now_ms: 0 };
        let missing = |settings: Arc<PartitionSettings>| {
            first_missing_offset(Arc::new(disk.clone()), Path::new("/a/t-0"), &settings.log, params).unwrap()
        };
        assert_eq!(missing(tiered_settings(&[])), None);
        assert_eq!(missing(settings(&[("remote.log.delete.on.disable", "true")])), None);
        for suffix in ["log", "index", "timeindex", "txnindex", "snapshot"] {
            disk.remove_file(&file(4, suffix)).unwrap();
        }
        assert_eq!(missing(tiered_settings(&[])), Some(Offset(4)));
    });
}
