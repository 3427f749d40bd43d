//! Empty batches take the offsets that the source lacks, also more than one segment's index can hold.

use milena_io::OpenMode;
use milena_log::{CleaningLimits, RepairHost};
use milena_records::{Batch, Decompressor};

use super::*;
use crate::partition::MAX_FILLER_OFFSETS;
use crate::partition::follower::Truncation;

const FAR: i64 = 5_000_000_000;

/// Records at 0, 10 and `FAR`.
fn sparse() -> Node {
    let node = Node::mirror(leading(FIRST));
    for (offset, timestamp) in [(0, 100), (10, 200), (FAR, NOW)] {
        node.fill_to(offset);
        node.mirror_pair(timestamp);
    }
    node
}

#[test]
fn fillers_cover_exactly_their_offsets() {
    const MAX: i64 = MAX_FILLER_OFFSETS;
    for (count, expected) in [(-1, &[][..]), (0, &[]), (1, &[1]), (MAX, &[MAX]), (2 * MAX + 1, &[MAX, MAX, 1])] {
        let mut bytes = Vec::new();
        push_fillers(&mut bytes, Offset(7)..Offset(7 + count), LeaderEpoch(2));
        let sizes = milena_records::batches(&bytes).flatten().map(|it| it.next_offset() - it.base_offset());
        assert_eq!(Vec::from_iter(sizes), expected);
        assert!(!FetchedBatches::verify(&bytes, LeaderEpoch(2)).unwrap().has_gap(Offset(7), false));
    }
}

#[test]
fn fillers_are_replicated_and_recovered_and_have_no_time() {
    run(|| {
        for is_clean in [false, true] {
            let follower = Node::mirror(following(FIRST));
            follower.replicate(&sparse());
            let node = follower.reboot(is_clean, leading(FIRST + 1), &[COPYING]);
            assert_eq!(node.extent(), 0..FAR + 2);
            let partition = node.partition(0);
            let at = |time| partition.log().offset_for_timestamp(time, &mut Decompressor::new(99)).unwrap().unwrap();
            assert_eq!([0, 101, 201].map(|time| at(time).offset.0), [0, 10, FAR]);
            let inside = partition.log().read_batch(Offset(FAR - 5)).unwrap();
            assert_eq!(Batch::parse(&inside).unwrap().next_offset(), FAR);
            node.assert_intact();
        }
    });
}

#[test]
fn a_new_follower_starts_inside_a_filler() {
    run(|| {
        let leader = sparse();
        leader.partition(0).mirror().follow_source_start(Offset(FAR - 5), LeaderEpoch(FIRST));
        let follower = Node::mirror(following(FIRST));
        let from = follower.partition(0).follower().fetch_position(LeaderEpoch(FIRST)).unwrap();
        follower.partition(0).follower().truncate(&from, Truncation::LeaderStart(Offset(FAR - 5))).unwrap();
        follower.replicate(&leader);
        let node = follower.reboot(true, leading(FIRST + 1), &[COPYING]);
        assert_eq!(node.extent(), FAR - 5..FAR + 2);
        node.assert_intact();
    });
}

#[test]
fn retention_and_compaction_remove_fillers() {
    run(|| {
        // A copy expires nothing by time, unless its retention is its own.
        let node = sparse();
        node.apply_retention();
        assert_eq!(node.extent(), 0..FAR + 2);
        node.publish(&leading(FIRST), &[COPYING, (milena_config::mirror::KEEPS_HISTORY_KEY, "true")]).unwrap();
        node.apply_retention();
        assert_eq!(node.extent(), 12 + 2 * MAX_FILLER_OFFSETS..FAR + 2);
        node.reboot(true, leading(FIRST + 1), &[COPYING]).assert_intact();

        let node = sparse();
        let compacted = [COPYING, ("cleanup.policy", "compact")];
        node.publish(&leading(FIRST), &compacted).unwrap();
        node.compact();
        let node = node.reboot(false, leading(FIRST + 1), &compacted);
        let first = node.partition(0).log().read_batch(Offset(0)).unwrap();
        assert_eq!(Batch::parse(&first).unwrap().base_offset(), FAR);
        node.assert_intact();
    });
}

#[test]
fn a_filler_does_not_make_recovery_take_a_lost_batch_for_compaction() {
    run(|| {
        let node = Node::mirror(led_by(1, FIRST, &[1]));
        node.fill_to(10);
        let size = node.partition(0).log().size();
        node.mirror_pair(NOW);
        node.partition(0).log_mut().roll(NOW).unwrap();
        node.mirror_pair(NOW);
        node.disk.open(&file(0, "log"), OpenMode::Write).unwrap().truncate(size).unwrap();
        assert_eq!(node.reboot(false, led_by(1, FIRST + 1, &[1]), &[COPYING]).extent(), 0..10);
    });
}

#[test]
fn a_leading_filler_neither_rolls_its_segment_nor_hides_its_compaction_lag() {
    run(|| {
        let node = Node::mirror(leading(FIRST));
        node.fill_to(10);
        node.mirror_pair(NOW);
        let partition = node.partition(0);
        let mut log = partition.log_mut();
        log.roll(NOW).unwrap();
        assert_eq!(Vec::from_iter(log.segment_base_offsets()), [Offset(0), Offset(12)]);
        let limits = CleaningLimits { last_stable_offset: Offset(12), now_ms: NOW + 7, min_lag_ms: 0, max_lag_ms: 5 };
        assert_eq!(log.cleanable(None, &limits).unwrap().delay_ms, 2);
    });
}

struct Unhindered;

impl RepairHost for Unhindered {
    fn should_continue(&self) -> bool {
        true
    }

    fn remove_later(&self, _: Vec<PathBuf>) {}
}

#[test]
fn a_damaged_filler_is_found_and_repaired() {
    run(|| {
        let node = sparse();
        let partition = node.partition(0);
        let intact = partition.log().read_batch(Offset(12)).unwrap();
        node.disk.flip_bit(&file(12, "log"), 24, 0);
        partition.repair().find_damage();
        let damage = partition.log().damage().next().unwrap().clone();
        assert_eq!(damage.offsets, Offset(12)..Offset(12 + MAX_FILLER_OFFSETS));
        let mut patch = partition.log().begin_patch(&damage, Offset(12), false);
        patch.accept(&intact, Offset(FAR)).unwrap();
        patch.apply(partition.log_mutex(), &Unhindered).unwrap();
        assert_eq!(partition.log().read_batch(Offset(12)), Some(intact));
    });
}
