use std::ops::Range;
use std::sync::{Arc, LazyLock};

use super::super::acknowledge::{ACCEPT, GAP, REJECT, RELEASE};
use super::super::limits::{FREE_RECORDS, MAX_RANGES, RECORD_BYTES};
use super::super::{Acknowledgement, AcquireLimits, DeliveryRules, LogBatch, Stop};
use super::*;
use crate::share::batches::merge;
use crate::share::{ShareState, StateBatch};

static MEMBER: LazyLock<Arc<str>> = LazyLock::new(|| "a".into());
const LOCK_MS: i64 = 30;

fn loaded(waits_ms: &[i64], batches: Vec<StateBatch>) -> SharePartition {
    let rules = DeliveryRules {
        delivery_limit: 5,
        max_in_flight: 10,
        lock_duration_ms: LOCK_MS as i32,
        may_renew: true,
        has_dead_letter_queue: false,
    };
    let mut partition = SharePartition::new(ShareState { start_offset: 0, batches, ..Default::default() }, rules);
    partition.set_backoff(Backoff { waits_ms: waits_ms.to_vec(), is_sparse: true, retries_from: None });
    partition
}

fn batch(offsets: Range<i64>, due_ms: Option<i64>) -> LogBatch {
    LogBatch { offsets: Offset(offsets.start)..Offset(offsets.end), bytes: 0..0, is_aborted: false, due_ms }
}

fn acquire(partition: &mut SharePartition, batches: &[LogBatch], max_records: i64, now_ms: i64) -> Vec<i64> {
    let limits = AcquireLimits { max_records, batch_size: max_records, is_strict: true };
    partition.acquire(&MEMBER, limits, batches, now_ms).iter().flat_map(|it| it.first_offset..=it.last_offset).collect()
}

/// Fetches from an endless log with one record in each batch.
fn fetch(partition: &mut SharePartition, max_records: i64, now_ms: i64) -> Vec<i64> {
    let Some(wanted) = partition.offsets_to_read(max_records) else { return Vec::new() };
    let batches = Vec::from_iter((wanted.start.0..wanted.end.0).map(|at| batch(at..at + 1, None)));
    acquire(partition, &batches, max_records, now_ms)
}

fn write(partition: &mut SharePartition) -> ShareState {
    let change = partition.take_write().unwrap();
    partition.written(true);
    change
}

fn acknowledge(partition: &mut SharePartition, offsets: &[i64], kind: i8, now_ms: i64) -> ShareState {
    for &offset in offsets {
        let batch = Acknowledgement { first_offset: offset, last_offset: offset, types: &[kind] };
        partition.acknowledge(&MEMBER, &[batch], now_ms).unwrap();
    }
    write(partition)
}

#[derive(Debug, Clone, Copy)]
enum End {
    Release,
    Timeout,
    Close,
    Reject,
}

#[test]
fn the_wait_follows_from_the_delivery_and_from_how_it_ends() {
    // `None` is no further delivery.
    let cases = [
        (End::Release, [Some(100), Some(200), Some(400), Some(400), None]),
        (End::Timeout, [Some(100), Some(200), Some(400), Some(400), None]),
        (End::Close, [Some(0), Some(200), Some(400), Some(400), None]),
        (End::Reject, [None; 5]),
    ];
    for (end, waits) in cases {
        let mut partition = loaded(&[100, 200, 400], Vec::new());
        let mut now_ms = 0;
        for wait_ms in waits {
            assert_eq!(fetch(&mut partition, 1, now_ms), [0], "{end:?}");
            now_ms += LOCK_MS;
            let own = |types| [Acknowledgement { first_offset: 0, last_offset: 0, types }];
            match end {
                End::Release => _ = partition.acknowledge(&MEMBER, &own(&[RELEASE]), now_ms).unwrap(),
                End::Reject => _ = partition.acknowledge(&MEMBER, &own(&[REJECT]), now_ms).unwrap(),
                End::Timeout => _ = partition.expire_locks(now_ms),
                End::Close => partition.release_member(&MEMBER, now_ms),
            }

            let stored = write(&mut partition).batches[0].delivery_state;
            assert_eq!(stored, if wait_ms.is_some() { 0 } else { 4 }, "{end:?}");
            let Some(wait_ms) = wait_ms else { break };
            now_ms += wait_ms;
            if wait_ms > 0 {
                assert_eq!(partition.next_due_ms(), now_ms, "{end:?}");
                partition.end_waits(now_ms - 1);
                assert_eq!(
                    (partition.waiting(), partition.next_offset(), partition.is_idle()),
                    (1, Some(Offset(1)), false)
                );
                partition.end_waits(now_ms);
            }
            assert!(partition.is_idle() && partition.next_due_ms() == i64::MAX, "{end:?}");
        }
        assert_eq!(partition.start_offset(), Offset(1), "{end:?}");
    }
}

#[test]
fn a_new_setting_applies_to_running_waits_and_a_new_leader_has_none() {
    for (waits_ms, due_ms) in [(vec![], i64::MAX), (vec![20], i64::MAX), (vec![50], 60), (vec![5000], 5010)] {
        let mut partition = loaded(&[1000], Vec::new());
        fetch(&mut partition, 1, 0);
        let stored = acknowledge(&mut partition, &[0], RELEASE, 10);
        assert_eq!(fetch(&mut loaded(&[1000], stored.batches), 1, 11), [0]);

        partition.set_backoff(Backoff { waits_ms, ..partition.backoff.clone() });
        partition.end_waits(30);
        assert_eq!((partition.next_due_ms(), partition.waiting()), (due_ms, i64::from(due_ms < i64::MAX)));
    }
}

#[test]
fn a_waiting_record_stops_its_partition_only_where_kafka_may_lead() {
    for (is_sparse, end) in [(true, 901), (false, 10)] {
        let mut partition = loaded(&[1000], Vec::new());
        partition.set_backoff(Backoff { is_sparse, ..partition.backoff.clone() });
        fetch(&mut partition, 1, 0);
        acknowledge(&mut partition, &[0], RELEASE, 0);

        let mut complete = 0;
        for _ in 0..100 {
            let offsets = fetch(&mut partition, 100, 0);
            if !offsets.is_empty() {
                complete = acknowledge(&mut partition, &offsets, ACCEPT, 0).delivery_complete_count;
            }
        }
        assert_eq!((partition.first_new_offset(), i64::from(complete)), (Offset(end), end - 1));
        assert_eq!((partition.spans.by_offset().len(), partition.settled.runs().len()), (1, 1));
        assert_eq!(partition.stop(), (!is_sparse).then_some(Stop::Waiting));
    }
}

#[test]
fn waiting_records_fill_the_window_and_return_together() {
    let mut partition = loaded(&[1000], Vec::new());
    let first = fetch(&mut partition, 9, 0);
    acknowledge(&mut partition, &first, RELEASE, 0);
    assert_eq!(fetch(&mut partition, 100, 0), [9]);
    acknowledge(&mut partition, &[9], RELEASE, 500);
    assert_eq!((partition.next_offset(), partition.stop()), (None, Some(Stop::Waiting)));

    partition.end_waits(1500);
    assert_eq!(fetch(&mut partition, 1, 1500), [0]);
    acknowledge(&mut partition, &[0], ACCEPT, 1500);
    assert_eq!(fetch(&mut partition, 100, 1500), Vec::from_iter(1..=10));
}

#[test]
fn a_state_takes_only_retries_if_too_many_records_wait_but_not_for_complete_ones() {
    let batch = |first_offset, last_offset, delivery_state| StateBatch {
        first_offset,
        last_offset,
        delivery_state,
        delivery_count: 5,
    };
    let alternating =
        |count: i64, states: [i8; 2]| Vec::from_iter((1..count).map(|at| batch(at, at, states[at as usize % 2])));
    let cases = [
        (alternating(MAX_RANGES - 1, [0, 2]), None),
        (alternating(MAX_RANGES, [0, 2]), Some(Stop::Ranges)),
        (alternating(MAX_RANGES, [2, 4]), None),
        (vec![batch(1, 1 << 40, 2)], None),
    ];
    for (batches, stop) in cases {
        let mut partition = with_defaults([vec![batch(0, 0, 0)], batches].concat());
        assert_eq!(fetch(&mut partition, 1, 0), [0]);
        assert_eq!((partition.capacity() > 0, partition.stop()), (stop.is_none(), stop));
    }
}

#[test]
fn no_acknowledgement_takes_a_state_beyond_its_memory() {
    for affordable in [0, 100] {
        let partition = &mut loaded(&[1000], Vec::new());
        partition.rules.max_in_flight = 2000;
        partition.max_bytes = affordable as usize * RECORD_BYTES;

        // Not even a batch is completed beyond it.
        let limits = AcquireLimits { max_records: 5, batch_size: 5, is_strict: false };
        let end = partition.acquire(&MEMBER, limits, &[batch(0..5000, None)], 0)[0].last_offset + 1;
        assert_eq!(end, FREE_RECORDS + affordable);

        acknowledge(partition, &Vec::from_iter(0..end), RELEASE, 0);
        assert_eq!(partition.bytes(), partition.max_bytes);
        assert_eq!((partition.next_offset(), partition.stop()), (None, Some(Stop::Memory)));

        partition.end_waits(1000);
        assert_eq!(fetch(partition, 1, 1000), [0]);
        acknowledge(partition, &[0], ACCEPT, 1000);
        assert_eq!((partition.capacity(), partition.stop()), (1, None));
    }

    assert!(2 * (size_of::<(Offset, super::super::Span)>() + size_of::<(Stage, Offset)>()) <= RECORD_BYTES);
}

#[test]
fn dead_letters_stop_a_partition_and_consumers_that_hold_its_records_do_not() {
    let partition = &mut loaded(&[], Vec::new());
    partition.rules.has_dead_letter_queue = true;
    let offsets = fetch(partition, 100, 0);
    assert_eq!((partition.next_offset(), partition.stop()), (None, None));

    acknowledge(partition, &offsets, REJECT, 0);
    assert_eq!(partition.stop(), Some(Stop::DeadLetters));
}

#[test]
fn finished_records_behind_a_waiting_one_neither_stop_the_partition_nor_grow_its_stored_state() {
    let partition = &mut loaded(&[1000], Vec::new());
    fetch(partition, 1, 0);
    let mut stored = acknowledge(partition, &[0], RELEASE, 0).batches;

    // Each job is followed by the marker of its transaction.
    for job in (1..).step_by(2).take(MAX_RANGES as usize) {
        assert_eq!(fetch(partition, 2, 0), [job, job + 1]);
        let batch = Acknowledgement { first_offset: job, last_offset: job + 1, types: &[ACCEPT, GAP] };
        partition.acknowledge(&MEMBER, &[batch], 0).unwrap();

        // Kafka's coordinator merges in the same way. A failed write has no effect here.
        if job % 7 == 0 {
            partition.take_write().unwrap();
            partition.written(false);
        }
        stored = merge([stored, write(partition).batches].concat(), 0);
        assert!(stored.len() < 300, "{} batches after {job}", stored.len());
    }

    let end = partition.first_new_offset().0;
    let next_leader = &mut loaded(&[1000], stored);
    assert_eq!([(); 2].map(|()| fetch(next_leader, 1, 0)).concat(), [0, end]);
}

#[test]
fn a_read_ends_at_a_long_range_of_complete_records() {
    for (last_complete, wanted) in [(64, 0..74), (65, 0..1)] {
        let complete = StateBatch { first_offset: 1, last_offset: last_complete, delivery_state: 2, delivery_count: 1 };
        let open = StateBatch {
            first_offset: last_complete + 1,
            last_offset: last_complete + 2,
            delivery_state: 0,
            ..complete
        };
        let partition = loaded(&[1000], vec![complete, open]);
        assert_eq!(partition.offsets_to_read(100), Some(Offset(wanted.start)..Offset(wanted.end)));
    }
}

#[test]
fn a_batch_that_is_not_due_holds_new_records_but_no_retry() {
    let mut partition = loaded(&[], Vec::new());
    assert_eq!(acquire(&mut partition, &[batch(0..2, None), batch(2..4, Some(50))], 100, 0), [0, 1]);
    assert_eq!((partition.next_offset(), partition.next_due_ms()), (None, 50));

    acknowledge(&mut partition, &[1], RELEASE, 10);
    assert_eq!(fetch(&mut partition, 100, 10), [1]);
    partition.end_waits(49);
    assert_eq!(partition.next_offset(), None);
    partition.end_waits(50);
    assert_eq!(fetch(&mut partition, 2, 50), [2, 3]);
}

#[test]
fn a_gap_before_a_batch_that_is_not_due_is_passed() {
    let mut partition =
        loaded(&[], vec![StateBatch { first_offset: 0, last_offset: 0, delivery_state: 0, delivery_count: 1 }]);
    assert!(acquire(&mut partition, &[batch(5..6, Some(50))], 100, 0).is_empty());
    write(&mut partition);
    assert_eq!((partition.start_offset(), partition.next_offset()), (Offset(5), None));
}

/// A partition of a group that has set nothing.
fn with_defaults(batches: Vec<StateBatch>) -> SharePartition {
    let mut partition = loaded(&[], batches);
    partition.set_backoff(Backoff { retries_from: Some(5), ..Backoff::default() });
    partition
}

/// Has the first `count` records past the delivery limit.
fn with_overdue(count: i64) -> SharePartition {
    with_defaults(vec![StateBatch { first_offset: 0, last_offset: count - 1, delivery_state: 0, delivery_count: 5 }])
}

#[test]
fn without_a_limit_a_record_waits_after_its_fifth_delivery_and_stops_no_other() {
    let partition = &mut with_defaults(Vec::new());
    for _ in 0..5 {
        assert_eq!(fetch(partition, 1, 0), [0]);
        acknowledge(partition, &[0], RELEASE, 0);
    }
    for offset in 1..30 {
        assert_eq!(fetch(partition, 1, 0), [offset]);
        acknowledge(partition, &[offset], ACCEPT, 0);
    }

    for (due_ms, kind) in [(60_000, RELEASE), (660_000, RELEASE), (1_260_000, ACCEPT)] {
        assert_eq!((partition.next_due_ms(), partition.waiting()), (due_ms, 1));
        partition.end_waits(due_ms);
        assert_eq!(fetch(partition, 1, due_ms), [0]);
        acknowledge(partition, &[0], kind, due_ms);
    }
    assert_eq!((partition.start_offset(), partition.take_discarded().count), (Offset(30), 0));
    assert!(!partition.is_sparse());
}

#[test]
fn retries_take_every_second_fetch_while_new_records_are_ready() {
    let partition = &mut with_overdue(4);
    partition.make_way(Offset(6));
    let fetched = [(); 6].map(|()| fetch(partition, 1, 0)).concat();
    assert_eq!(fetched, [0, 4, 1, 5, 2, 3]);
}

#[test]
fn a_full_state_archives_its_first_record_only_if_that_has_failed_again_after_an_acceptance() {
    let full = MAX_RANGES;
    // The overdue records, the outcomes of the second one and then of the first, the unread records, and whether it is archived.
    let cases = [
        (full, ACCEPT, Some(RELEASE), 1, true),
        (full, RELEASE, Some(RELEASE), 1, false),
        (full, REJECT, Some(RELEASE), 1, false),
        (full, ACCEPT, None, 1, false),
        (full, ACCEPT, Some(RELEASE), 0, false),
        (full - 1, ACCEPT, Some(RELEASE), 1, false),
    ];
    for case @ (overdue, second, first, unread, is_archived) in cases {
        let partition = &mut with_overdue(overdue);
        for (offset, kind, now_ms) in [(0, Some(RELEASE), 0), (1, Some(second), 0), (0, first, 600_000)] {
            let Some(kind) = kind else { continue };
            partition.end_waits(now_ms);
            assert_eq!(fetch(partition, 1, now_ms), [offset]);
            acknowledge(partition, &[offset], kind, now_ms);
        }

        assert_eq!(partition.make_way(Offset(overdue + unread)), is_archived, "{case:?}");
        assert_eq!(partition.take_discarded().offsets, is_archived.then_some(Offset(0)..Offset(1)), "{case:?}");
    }
}

#[test]
fn a_new_leader_finds_out_that_the_first_record_of_a_full_state_is_bad() {
    let full = MAX_RANGES;
    let partition = &mut with_overdue(full);
    partition.make_way(Offset(full + 2));
    for (offset, kind, now_ms) in [(0, RELEASE, 0), (full, ACCEPT, 0), (0, RELEASE, 600_000)] {
        partition.end_waits(now_ms);
        assert_eq!(fetch(partition, 1, now_ms), [offset]);
        acknowledge(partition, &[offset], kind, now_ms);
    }
    assert!(partition.make_way(Offset(full + 2)));
}
