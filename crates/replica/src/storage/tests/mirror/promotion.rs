//! Who may append in each state, and what producers and consumers find after a promotion.

use milena_log::{ProducerAppendError, TxnMarker};
use milena_records::{Batch, EndTransaction};

use super::*;
use crate::partition::Deletion;
use crate::partition::follower::Truncation;

const FLOOR: i64 = 100;

fn batch_of(producer_id: i64) -> BatchBuilder {
    pair(BatchBuilder::new().producer(producer_id, 3, 0), NOW)
}

impl Node {
    fn seal(&self) -> Result<i64, AppendError> {
        self.partition(0)
            .mirror_writer()
            .seal(self.partition(0).leader_epoch(), FLOOR, NOW)
            .map(|ticket| ticket.end_offset.0)
    }

    fn rejection(&self, batch: BatchBuilder) -> Option<ProducerAppendError> {
        let (appended, _) = self.partition(0).append_as_leader(&mut [&mut batch.build().unwrap()], &[], NOW).unwrap();
        appended.rejected.first().map(|(_, reason)| *reason)
    }

    /// The offsets that a local coordinator's marker takes, if it is acknowledged.
    fn local_marker(&self, producer_id: i64) -> Option<i64> {
        let end = EndTransaction { committed: true, coordinator_epoch: 0 };
        let marker = TxnMarker { producer_id, producer_epoch: 0, end, transaction_version: 2, log_append_time: false };
        let before = self.extent().end;
        let ticket = self.partition(0).append_marker(&marker, None, NOW).ok()?.unwrap();
        assert_eq!(self.partition(0).commit_status(ticket), Some(Ok(())));
        Some(self.extent().end - before)
    }
}

/// Nine offsets. On each side of the floor there is an idempotent producer, and one with an open transaction.
fn promoting() -> Node {
    let node = Node::mirror(leading(FIRST));
    node.try_mirror(EndTransaction { committed: true, coordinator_epoch: 50 }.marker(1, 3, NOW)).unwrap();
    for (producer_id, is_transactional) in [(1, true), (FLOOR - 1, false), (FLOOR, false), (FLOOR + 1, true)] {
        node.try_mirror(batch_of(producer_id).transactional(is_transactional)).unwrap();
    }
    node.publish(&leading(PROMOTION), &[PROMOTING]).unwrap();
    node
}

#[test]
fn each_state_admits_only_its_writer_and_none_before_its_epoch() {
    run(|| {
        // Whether a producer, the copier and a seal may append, and the outcome of a marker.
        for (state, epoch, expected) in [
            (FROZEN, 3, ([false, false, false], Some(1))),
            (COPYING, FIRST - 1, ([false, false, false], None)),
            (COPYING, FIRST, ([false, true, false], Some(0))),
            (PROMOTING, PROMOTION - 1, ([false, false, false], None)),
            (PROMOTING, PROMOTION, ([false, false, true], None)),
            (PROMOTED, PROMOTION - 1, ([false, false, false], None)),
            (PROMOTED, PROMOTION, ([true, false, false], Some(1))),
        ] {
            let running = Node::boot(&SimDisk::new(0), leading(epoch), &[]);
            running.partition(0).set_settings(settings(&[state]));
            for node in [running, Node::boot(&SimDisk::new(0), leading(epoch), &[state])] {
                let admitted = [node.append(0).is_ok(), node.try_mirror(batch_of(5)).is_ok(), node.seal().is_ok()];
                assert_eq!((admitted, node.local_marker(5)), expected, "{state:?} in epoch {epoch}");
                node.partition(0).set_settings(settings(&[]));
                node.append(0).unwrap();
            }
        }
    });
}

#[test]
fn no_batch_overtakes_one_that_has_waited_for_the_topic() {
    run(|| {
        let batch = |sequence| pair(BatchBuilder::new().producer(1, 0, sequence), NOW);
        let node = Node::boot(&SimDisk::new(0), leading(0), &[FROZEN]);
        node.partition(0).mirror().postpone(&Batch::parse(&batch(4).build().unwrap()).unwrap());
        node.publish(&leading(0), &[]).unwrap();
        assert_eq!(node.rejection(batch(6)), Some(ProducerAppendError::OutOfOrderSequence));
        assert_eq!(node.rejection(pair(BatchBuilder::new().producer(1, 0, 4), 0)), None);
        node.partition(0).log_mut().expire_producers(NOW);
        assert_eq!(node.rejection(batch(6)), None, "the producer is unknown again");
    });
}

#[test]
fn a_new_leader_writes_only_the_missing_part_of_a_seal() {
    run(|| {
        let leader = promoting();
        assert_eq!([leader.seal().unwrap(), leader.seal().unwrap()], [9 + 10 + 3; 2]);
        for replicated in [9, 19, 20, 21] {
            let node = Node::boot(&SimDisk::new(0), following(PROMOTION), &[PROMOTING]);
            node.replicate(&leader);
            let partition = node.partition(0);
            let from = partition.follower().fetch_position(LeaderEpoch(PROMOTION)).unwrap();
            let truncation = Truncation::LeaderEnd(Offset(replicated));
            node.storage.truncate(&node.replicas, &[TruncationRequest { partition, from, truncation }]);
            node.publish(&leading(PROMOTION + 1), &[PROMOTING]).unwrap();
            assert_eq!([node.extent().end, node.seal().unwrap()], [replicated, 22]);
            assert_eq!(node.partition(0).last_stable_offset(), Offset(22));
            let (_, aborted) = node.partition(0).tiering().aborted_between(Offset(0), Offset(22)).unwrap();
            assert_eq!(Vec::from_iter(aborted.iter().map(|it| it.first_offset.0)), [1, 7]);
        }
    });
}

#[test]
fn only_the_ids_below_the_floor_are_free_after_replication_compaction_and_a_restart() {
    run(|| {
        let leader = promoting();
        leader.seal().unwrap();
        for (is_clean, is_compacted) in [(true, false), (false, false), (false, true)] {
            let node = Node::boot(&SimDisk::new(0), following(PROMOTION), &[PROMOTING]);
            node.replicate(&leader);
            if is_compacted {
                node.compact();
                node.disk.remove_file(&file(22, "snapshot")).unwrap();
            }
            let node = node.reboot(is_clean, leading(PROMOTION + 1), &[PROMOTING]);
            assert_eq!(node.seal().unwrap(), 22);
            node.publish(&leading(PROMOTION + 1), &[PROMOTED]).unwrap();
            assert_eq!(node.rejection(batch_of(FLOOR - 1)), None);
            assert_eq!(node.local_marker(1), Some(1), "the source's epochs were higher");
            let retry = ProducerAppendError::Duplicate { first_offset: Offset(5), timestamp: NOW };
            assert_eq!(node.rejection(batch_of(FLOOR)), Some(retry));
            node.assert_intact();
        }
    });
}

#[test]
fn a_recovery_does_not_revive_a_producer_that_had_expired_before_the_seal() {
    run(|| {
        let node = Node::mirror(leading(FIRST));
        node.try_mirror(pair(BatchBuilder::new().producer(1, 3, 0), 0)).unwrap();
        let node = node.reboot(false, leading(PROMOTION), &[PROMOTED]);
        assert_eq!(node.rejection(batch_of(1)), None);
    });
}

#[test]
fn a_foreign_epoch_ends_with_the_copied_records_for_consumers_only() {
    run(|| {
        let leader = Node::mirror(leading(FIRST));
        let follower = Node::mirror(following(FIRST));
        leader.mirror_pair(NOW);
        let end =
            |epoch| leader.partition(0).mirror().foreign_epoch_end(LeaderEpoch(epoch)).map(|end| end.end_offset.0);
        let diverging = |node: &Node, offset| {
            let diverging = node.partition(0).mirror().consumers_diverging_epoch(LeaderEpoch(7), Offset(offset));
            diverging.unwrap().map(|end| end.end_offset.0)
        };
        assert_eq!([3, 4, FIRST - 1, FIRST].map(end), [None, Some(i64::MAX), Some(i64::MAX), None]);
        assert_eq!([diverging(&leader, 2), diverging(&leader, 3), diverging(&follower, 2)], [None; 3]);

        // The promotion's own epoch had no leader.
        leader.publish(&leading(PROMOTION + 1), &[PROMOTED]).unwrap();
        follower.publish(&following(PROMOTION + 1), &[PROMOTED]).unwrap();
        assert_eq!(leader.rejection(batch_of(1)), None);
        follower.replicate(&leader);
        for node in [&leader, &follower] {
            assert_eq!([diverging(node, 2), diverging(node, 3)], [None, Some(2)]);
        }
        let of_replica = leader.partition(0).diverging_epoch(LeaderEpoch(7), Offset(2)).unwrap();
        assert_eq!(of_replica.unwrap().end_offset, Offset(0));
        leader.partition(0).advance_start(Offset(3), Deletion::Expired).unwrap();
        assert_eq!(end(7), Some(3));
    });
}

#[test]
fn the_skipped_epochs_do_not_count_as_an_unclean_election() {
    run(|| {
        for (epoch, is_kept) in [(FIRST + 1, false), (FIRST + 1000, true)] {
            let node = Node::mirror(led_by(1, FIRST, &[1, 2]));
            node.mirror_pair(NOW);
            node.publish(&following(epoch), &[COPYING]).unwrap();
            let partition = node.partition(0);
            let from = partition.follower().fetch_position(LeaderEpoch(epoch)).unwrap();
            partition.follower().truncate(&from, Truncation::LeaderEnd(Offset(0))).unwrap();
            assert_eq!(partition.has_condition(Condition::Kept), is_kept);
        }
    });
}
