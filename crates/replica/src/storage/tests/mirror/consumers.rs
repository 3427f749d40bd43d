//! A consumer gets every record of a copy, no empty batch, and the log end.

use milena_records::{Batch, batches};

use super::*;
use crate::partition::Visible;

const FAR: i64 = 5_000_000_000;

fn record(value_bytes: usize) -> BatchBuilder {
    let mut builder = BatchBuilder::new();
    builder.push(NOW, Some(b"key"), Some(&vec![7; value_bytes]), &[]);
    builder
}

/// A batch that the source's compaction has emptied.
fn emptied(producer_id: i64) -> BatchBuilder {
    let mut builder = BatchBuilder::new().producer(producer_id, 0, 0);
    builder.set_last_offset_delta(0);
    builder
}

/// The base offsets of a response's whole batches, and the offset after them. Markers are negated.
fn fetch(node: &Node, offset: i64, max_bytes: usize, isolation: Isolation) -> Option<(Vec<i64>, i64)> {
    let partition = node.partition(0);
    let offsets = Offset(offset)..partition.readable_to(isolation);
    let slice = partition.mirror().read_for_consumer(offsets, max_bytes, true, isolation).unwrap()?.slice;
    let mut bytes = vec![0; slice.len];
    slice.file.read_exact_at(&mut bytes, slice.position).unwrap();

    let whole: Vec<Batch<'_>> = batches(&bytes).map_while(Result::ok).collect();
    assert!(whole.iter().all(|batch| batch.count() > 0 && batch.verify_crc().is_ok()), "from {offset}");
    let offsets = whole.iter().map(|batch| if batch.is_control() { -batch.base_offset() } else { batch.base_offset() });
    Some((offsets.collect(), whole.last().expect("a response has a whole batch").next_offset()))
}

/// The responses from `offset` to the log end.
fn consume(node: &Node, mut offset: i64, max_bytes: usize) -> Vec<Vec<i64>> {
    let mut responses = Vec::new();
    while let Some((offsets, next)) = fetch(node, offset, max_bytes, Isolation::Committed) {
        responses.push(offsets);
        offset = next;
    }
    assert_eq!(offset, node.extent().end);
    responses
}

#[test]
fn every_sequence_of_batches_is_read_to_its_end_by_leaders_and_followers() {
    const STEPS: u32 = 4;
    run(|| {
        for mut choices in 0..4_i32.pow(STEPS) {
            let leader = Node::mirror(leading(FIRST));
            let mut expected = Vec::new();
            for step in 0..STEPS {
                let end = leader.extent().end;
                match choices % 4 {
                    0 => leader.fill_to(end + 3),
                    1 => leader.fill_to(end + FAR),
                    2 => leader.try_mirror(emptied(step.into())).unwrap(),
                    _ => {
                        leader.try_mirror(record(10)).unwrap();
                        expected.push(end);
                    }
                }
                choices /= 4;
            }
            let last = leader.extent().end - 1;
            if expected.last() != Some(&last) {
                expected.push(-last);
            }

            let follower = Node::mirror(following(FIRST));
            follower.replicate(&leader);
            for (node, max_bytes) in [(&leader, 1), (&leader, 150), (&leader, 1 << 20), (&follower, 1 << 20)] {
                assert_eq!(consume(node, 0, max_bytes).concat(), expected, "{max_bytes} bytes");
            }
        }
    });
}

#[test]
fn short_runs_share_a_response_and_long_ones_stay_in_their_file() {
    run(|| {
        let node = Node::mirror(leading(FIRST));
        for (offset, value_bytes) in [(0, 200_000), (5, 10), (10, 10), (15, 300_000), (16, 10)] {
            node.fill_to(offset);
            node.try_mirror(record(value_bytes)).unwrap();
        }
        assert_eq!(consume(&node, 0, 1 << 20), [&[0][..], &[5, 10], &[15, 16]]);

        let partition = node.partition(0);
        let segment = partition.read(Offset(0), 1, true, Isolation::LogEnd).unwrap().unwrap().slice.file;
        let is_in_file = |offset| {
            let found =
                partition.mirror().read_for_consumer(Offset(offset)..Offset(17), 1 << 20, true, Isolation::Committed);
            Arc::ptr_eq(&found.unwrap().unwrap().slice.file, &segment)
        };
        assert_eq!([0, 1, 11].map(is_in_file), [true, false, true]);
    });
}

#[test]
fn a_gap_before_an_open_transaction_gets_no_marker() {
    run(|| {
        let node = Node::mirror(leading(FIRST));
        node.fill_to(10);
        node.try_mirror(pair(BatchBuilder::new().producer(7, 0, 0).transactional(true), NOW)).unwrap();
        assert_eq!(fetch(&node, 0, 1 << 20, Isolation::Committed), None);
        assert_eq!(fetch(&node, 0, 1 << 20, Isolation::Uncommitted), Some((vec![10], 12)));
    });
}

#[test]
fn an_empty_batch_is_never_recent() {
    run(|| {
        let leader = Node::mirror(leading(FIRST));
        let follower = Node::mirror(following(FIRST));
        leader.mirror_pair(NOW);
        leader.fill_to(10);
        follower.replicate(&leader);
        leader.mirror_pair(NOW);
        follower.replicate(&leader);
        for node in [leader, follower] {
            assert_eq!(
                [0, 2, 9, 10].map(|offset| node.partition(0).is_recent(Offset(offset))),
                [false, false, false, true]
            );
        }
    });
}

#[test]
fn a_batch_with_a_wrong_checksum_is_not_taken_for_an_empty_one() {
    run(|| {
        let node = Node::mirror(leading(FIRST));
        node.fill_to(10);
        node.mirror_pair(NOW);
        let partition = node.partition(0);
        let stored = partition.read(Offset(0), 1 << 20, true, Isolation::LogEnd).unwrap().unwrap().slice;
        stored.file.write_at(&[0x7f], milena_records::layout::LAST_OFFSET_DELTA_AT as u64).unwrap();
        let visible = partition.mirror().visible(&stored, Offset(0)).unwrap();
        assert!(matches!(visible, Visible::Records(slice) if slice.len == stored.len));
    });
}
