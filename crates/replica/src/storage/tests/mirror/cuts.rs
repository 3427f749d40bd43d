//! A rejoin truncates every replica once, keeps the records, and is no loss.

use std::collections::BTreeSet;

use super::*;
use crate::partition::Deletion;

const KEY: &str = "milena.mirror.cut.0";
const REJOINED: [Setting; 2] = [COPYING, (KEY, "100000:3")];

/// Three segments of two batches of two records, which all checkpoints cover.
fn written(seed: u64, log_start: i64) -> Node {
    let node = Node::boot(&SimDisk::new(seed), leading(3), &[]);
    let partition = node.partition(0);
    for _ in 0..3 {
        partition.log_mut().roll(NOW).unwrap();
        (0..2).for_each(|_| _ = crate::testing::partitions::append(&partition, &[NOW, NOW]));
    }
    partition.advance_start(Offset(log_start), Deletion::Expired).unwrap();
    node.apply_retention();
    partition.flush(true).unwrap();
    partition.compaction().set_cleaned_to(Some(Offset(8)));
    Checkpoint::ALL.into_iter().for_each(|which| node.storage.checkpoint(&node.replicas, which).unwrap());
    node
}

impl Node {
    /// The offsets in the `*.cut` files.
    fn kept(&self) -> BTreeSet<i64> {
        let dir = self.partition(0).log().dir().to_owned();
        let mut offsets = BTreeSet::new();
        for entry in self.disk.list(&dir).unwrap().iter().filter(|entry| entry.name.ends_with(".cut")) {
            let bytes = milena_log::read_file(&self.disk, &dir.join(&entry.name)).unwrap().unwrap();
            let intact = milena_records::batches(&bytes).map_while(Result::ok).filter(|it| it.verify_crc().is_ok());
            offsets.extend(intact.flat_map(|batch| batch.base_offset()..batch.next_offset()));
        }
        offsets
    }
}

#[test]
fn a_running_or_returning_replica_is_cut_before_it_takes_any_role() {
    run(|| {
        for (cut, log_start, extent, kept_from) in [
            ("100000:0", 0, 0..0, 0),
            ("100000:4", 0, 0..4, 4),
            ("100000:7", 0, 0..6, 6),
            ("100000:12", 0, 0..12, 12),
            ("100000:0", 5, 0..0, 4),
            ("100000:4", 7, 4..4, 4),
        ] {
            for role in [leading(FIRST), following(FIRST + 1), led_by(1, FIRST, &[1])] {
                let rejoined = [COPYING, (KEY, cut)];
                let running = written(0, log_start);
                running.publish(&role, &rejoined).unwrap();
                let [stopped, killed] =
                    [true, false].map(|it| written(0, log_start).reboot(it, role.clone(), &rejoined));
                for node in [running, stopped, killed] {
                    let partition = node.partition(0);
                    assert_eq!(node.extent(), extent, "{cut}");
                    assert_eq!(partition.high_watermark().0, extent.end);
                    assert!(partition.compaction().cleaned_to() <= Some(Offset(extent.end)));
                    assert_eq!(node.kept(), BTreeSet::from_iter(kept_from..12));
                    assert_eq!(partition.has_condition(Condition::Kept), kept_from < 12);
                    assert!(!partition.has_condition(Condition::Lost));
                    let node = node.reboot(false, leading(FIRST + 2), &rejoined);
                    node.mirror_pair(NOW);
                    assert_eq!(node.extent(), extent.start..extent.end + 2);
                    node.assert_intact();
                }
            }
        }
    });
}

#[test]
fn a_power_loss_at_any_step_of_a_cut_repeats_it() {
    run(|| {
        for (log_start, end, kept_from, role) in
            [(0, 2, 2, leading(FIRST + 1)), (5, 3, 4, leading(FIRST + 1)), (0, 2, 2, led_by(1, FIRST + 1, &[1]))]
        {
            for step in 0.. {
                let node = written(step, log_start);
                node.disk.crash_at(Some(node.disk.steps() + step));
                let is_complete = node.publish(&leading(FIRST), &REJOINED).is_ok() && !node.disk.has_crashed();
                node.disk.restart();
                node.disk.crash_at(None);
                let node = Node::boot(&node.disk, role.clone(), &REJOINED);
                assert_eq!(node.extent().end, end, "step {step}");
                assert_eq!(node.kept(), BTreeSet::from_iter(kept_from..12), "step {step}");
                node.mirror_pair(NOW);
                node.assert_intact();
                if is_complete {
                    break;
                }
            }
        }
    });
}

#[test]
fn a_replica_without_space_for_the_kept_records_keeps_its_log_and_its_role() {
    run(|| {
        let node = written(0, 0);
        node.fail(FaultKind::NoSpace, StepKind::Write, ".cut");
        assert!(node.publish(&leading(FIRST), &REJOINED).unwrap_err().is_disk_full());
        assert!(node.append(0).is_err() && node.try_mirror(pair(BatchBuilder::new(), NOW)).is_err());
        assert_eq!(node.extent(), 0..12);
        node.disk.clear_faults();
        node.publish(&leading(FIRST), &REJOINED).unwrap();
        assert_eq!(node.extent(), 0..2);
    });
}

#[test]
fn a_moved_log_that_retention_has_emptied_is_not_cut_again() {
    run(|| {
        let node = written(0, 0);
        assert_eq!(node.alter("/b"), ErrorCode::NONE);
        node.copy();
        node.publish(&leading(FIRST), &REJOINED).unwrap();
        assert_eq!(node.partition(0).log_move().future().unwrap().log().log_end_offset(), Offset(2));
        node.fill_to(20);
        node.finish();
        assert_eq!(node.partition(0).directory().index(), 1);
        node.publish(&leading(FIRST), &[COPYING, REJOINED[1], ("retention.bytes", "0")]).unwrap();
        node.apply_retention();
        let node = node.reboot(true, following(FIRST + 1), &REJOINED);
        assert_eq!(node.partition(0).log().latest_epoch(), None, "only the file shows the cut");
        assert_eq!(node.extent(), 20..20);
        assert_eq!(node.kept(), BTreeSet::from_iter(2..12));
    });
}
