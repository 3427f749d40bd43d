//! A tiered mirror takes no offset that its source has not given it.

use milena_config::mirror::RejoinPoint;
use milena_types::LeaderEpoch;

use super::*;
use crate::partition::push_fillers;
use crate::storage::tests::mirror::{COPYING, FIRST};

#[test]
fn a_cut_into_the_remote_tier_continues_after_an_earlier_segment_without_a_marker() {
    run(|| {
        let check = Tiered::filled(0, &[]).adoption(0);
        let (node, _) = Tiered::offloaded(0);
        let node = Tiered::start(&node.stop(), FIRST, &[COPYING, ("milena.mirror.cut.0", "100000:3")]);
        let log = node.partition.tiering().tiered_log();
        assert_eq!(log.cuts, [RejoinPoint { epoch: LeaderEpoch(FIRST), offset: Offset(3) }]);
        node.finish_check(&check).unwrap();
        assert_eq!(node.offsets(), [0, 2, 2]);
        assert_eq!(node.partition.mirror().open_transactions(), [(7, Offset(1))]);
    });
}

#[test]
fn a_mirror_skips_offsets_only_with_fillers_whose_segments_can_be_copied() {
    run(|| {
        let node = Tiered::start(&SimDisk::new(0), FIRST, &[COPYING]);
        node.finish_check(&RemoteCheck::StartAt(Offset(9))).unwrap();
        let mut fillers = Vec::new();
        push_fillers(&mut fillers, Offset(0)..Offset(3 << 30), LeaderEpoch(FIRST));
        node.partition.mirror_writer().append(&fillers, LeaderEpoch(FIRST), Offset(0), None, 0).unwrap();
        assert_eq!(node.export(0).unwrap().end_offset.0, i64::from(i32::MAX));
    });
}
