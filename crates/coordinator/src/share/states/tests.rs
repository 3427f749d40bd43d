use super::*;
use crate::test_log::{Harness, TestLog};

fn call(harness: &mut Harness<ShareStates>, partition: i32, operation: &StateOperation) -> Option<StateResult> {
    let key = ShareKey { group: "g".into(), topic: Uuid::ZERO, partition };
    let ticket = harness.send(StateRequest::Apply(&key, operation));
    harness.reply(ticket)
}

/// A coordinator with the initialized partitions 0 and 1.
fn coordinator() -> Harness<ShareStates> {
    let settings = StateSettings {
        updates_per_snapshot: 2,
        cold_snapshot_interval_ms: 1_000,
        prune_interval_ms: 600,
        exists: Box::new(|_, _| true),
    };
    let mut harness = Harness::load(TestLog::new(), settings);
    for partition in 0..2 {
        call(&mut harness, partition, &StateOperation::Initialize { state_epoch: 0, start_offset: 0 })
            .unwrap()
            .unwrap();
    }
    harness
}

fn accept(offset: i64) -> StateOperation {
    let batch = StateBatch { first_offset: offset, last_offset: offset, delivery_state: 2, delivery_count: 1 };
    StateOperation::Write(ShareState { start_offset: 0, batches: vec![batch], ..Default::default() })
}

fn read_all(harness: &mut Harness<ShareStates>) -> [StateResult; 2] {
    [0, 1].map(|partition| call(harness, partition, &StateOperation::Read { leader_epoch: 0 }).unwrap())
}

#[test]
fn the_pruned_log_has_the_whole_state_and_an_idle_one_stops_growing() {
    let mut harness = coordinator();
    for offset in [1, 3, 5, 7] {
        call(&mut harness, 0, &accept(offset)).unwrap().unwrap();
    }
    let before = read_all(&mut harness);
    assert_eq!(before[0].as_ref().unwrap().batches.len(), 4);
    harness.advance(1_200);
    // Partition 1 holds the log back until its cold snapshot.
    assert_eq!(harness.effects, [Offset(1), Offset(6)]);
    harness.log.batches.drain(..6);
    let mut harness = harness.restart();
    harness.advance(10_000);
    assert_eq!((read_all(&mut harness), harness.log.end_offset()), (before, Offset(8)));
}

#[test]
fn responses_and_pruning_wait_for_the_commit() {
    let mut harness = coordinator();
    harness.log.commits = false;
    assert_eq!(call(&mut harness, 0, &StateOperation::Delete), None);
    assert_eq!(call(&mut harness, 0, &StateOperation::Summary), None);
    harness.advance(600);
    assert_eq!(harness.effects, []);
    harness.log.commits = true;
    harness.drive();
    assert_eq!((harness.replies.len(), harness.effects), (2, vec![Offset(1)]));
}

#[test]
fn a_read_fences_earlier_leaders_also_after_a_restart() {
    let mut harness = coordinator();
    call(&mut harness, 0, &StateOperation::Read { leader_epoch: 1 }).unwrap().unwrap();
    assert_eq!(call(&mut harness.restart(), 0, &accept(0)), Some(Err(ErrorCode::FENCED_LEADER_EPOCH.into())));
}

#[test]
fn a_reset_fences_the_reader_of_the_previous_coordinator_until_the_next_read() {
    let mut harness = coordinator().restart();
    call(&mut harness, 0, &StateOperation::Initialize { state_epoch: 0, start_offset: 0 }).unwrap().unwrap();
    harness.advance(FENCE_MS - 1);
    assert_eq!(call(&mut harness, 0, &accept(0)), Some(Err(ErrorCode::FENCED_STATE_EPOCH.into())));
    call(&mut harness, 1, &accept(0)).unwrap().unwrap();
    assert_eq!(read_all(&mut harness).map(|state| state.unwrap().batches.len()), [0, 1]);
    call(&mut harness, 0, &accept(0)).unwrap().unwrap();
}

#[test]
fn the_fence_of_a_deleted_state_expires() {
    let mut harness = coordinator().restart();
    call(&mut harness, 0, &StateOperation::Delete).unwrap().unwrap();
    assert_eq!(harness.runtime.engine().replaced.len(), 1);
    harness.advance(FENCE_MS);
    assert!(harness.runtime.engine().replaced.is_empty());
}

#[test]
fn the_state_of_a_deleted_topic_is_removed_at_once_or_at_the_next_load() {
    let mut harness = coordinator();
    harness.settings.exists = Box::new(|_, partition| partition == 0);
    harness.call(StateRequest::TopicsDeleted(&[DeletedTopic { name: "t".into(), id: Uuid::ZERO }])).unwrap();
    assert_eq!(harness.runtime.engine().count(), 1);
    harness.settings.exists = Box::new(|_, _| false);
    assert_eq!(harness.restart().runtime.engine().count(), 0);
}

#[test]
fn a_deletion_visits_only_the_states_of_its_topic() {
    let mut harness = coordinator();
    for topic in [Uuid::ONE, Uuid::from_bytes([2; 16])] {
        for group in ["", "g", "h"] {
            let key = ShareKey { topic, group: group.into(), partition: 0 };
            let operation = StateOperation::Initialize { state_epoch: 0, start_offset: 0 };
            harness.call(StateRequest::Apply(&key, &operation)).unwrap();
        }
    }
    // Every state that is visited is removed.
    harness.settings.exists = Box::new(|_, _| false);
    harness.call(StateRequest::TopicsDeleted(&[DeletedTopic { name: "t".into(), id: Uuid::ONE }])).unwrap();
    assert_eq!(harness.runtime.engine().count(), 5);
}

#[test]
fn an_operation_is_cheap_only_if_it_touches_few_batches() {
    let mut harness = coordinator();
    let key = ShareKey { group: "g".into(), topic: Uuid::ZERO, partition: 0 };
    let operations = [accept(0), StateOperation::Read { leader_epoch: 0 }, StateOperation::Summary];
    let cheap = |harness: &Harness<_>| operations.each_ref().map(|it| harness.is_cheap(&StateRequest::Apply(&key, it)));
    assert_eq!(cheap(&harness), [true; 3]);

    harness.settings.updates_per_snapshot = 500;
    for offset in 0..300 {
        call(&mut harness, 0, &accept(offset * 2)).unwrap().unwrap();
    }
    assert_eq!(cheap(&harness), [true, false, true]);

    let all = StateBatch { first_offset: 0, last_offset: 600, delivery_state: 4, delivery_count: 1 };
    let covers = ShareState { start_offset: 0, batches: vec![all], ..Default::default() };
    let passes = ShareState { start_offset: 600, ..Default::default() };
    for change in [covers, passes] {
        assert!(!harness.is_cheap(&StateRequest::Apply(&key, &StateOperation::Write(change))));
    }
    harness.settings.updates_per_snapshot = 300;
    assert_eq!(cheap(&harness), [false, false, true]);

    assert_eq!(harness.runtime.engine().batch_bytes(), 300 * Batches::ENTRY_BYTES);
    call(&mut harness, 0, &StateOperation::Delete).unwrap().unwrap();
    assert_eq!(harness.runtime.engine().batch_bytes(), 0);
}

#[test]
fn the_snapshots_of_a_large_state_add_little_to_each_write() {
    let bytes_of_writes = |waiting: i64| {
        let mut harness = coordinator();
        harness.settings.updates_per_snapshot = 500;
        let wait = |at| StateBatch { first_offset: at * 2, last_offset: at * 2, delivery_state: 0, delivery_count: 1 };
        let change = ShareState { start_offset: 0, batches: (0..waiting).map(wait).collect(), ..Default::default() };
        call(&mut harness, 0, &StateOperation::Write(change)).unwrap().unwrap();

        let before = harness.log.batches.len();
        for offset in 0..5_000 {
            call(&mut harness, 0, &accept(10_000 + offset)).unwrap().unwrap();
        }
        harness.log.batches[before..].iter().map(Vec::len).sum::<usize>()
    };

    let [few, many] = [1, 4_000].map(bytes_of_writes);
    assert!(many < few * 5 / 4, "{few} bytes, and {many} beside many waiting records");
}

/// A coordinator with the initialized partitions 0 to 2,499.
fn large_coordinator() -> Harness<ShareStates> {
    let mut harness = coordinator();
    for partition in 2..2_500 {
        call(&mut harness, partition, &StateOperation::Initialize { state_epoch: 0, start_offset: 0 });
    }
    harness
}

#[test]
fn cold_snapshots_and_pruning_take_pages() {
    let mut harness = large_coordinator();
    harness.advance(1_200);
    assert_eq!(harness.effects, [Offset(0), Offset(2_500)]);
    harness.advance(10_000);
    assert_eq!((harness.log.end_offset(), harness.log.largest_batch()), (Offset(5_000), 1_000));
}

#[test]
fn the_states_of_deleted_topics_are_removed_in_pages() {
    for restarts in [false, true] {
        let mut harness = large_coordinator();
        harness.settings.exists = Box::new(|_, _| false);
        if restarts {
            harness = harness.restart();
        } else {
            harness.call(StateRequest::TopicsDeleted(&[DeletedTopic { name: "t".into(), id: Uuid::ZERO }])).unwrap();
        }
        assert_eq!(harness.runtime.engine().count(), 1_500);
        harness.advance(0);
        assert_eq!(harness.runtime.engine().count(), 0);
    }
}
