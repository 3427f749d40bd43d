//! What happens while another thread has the engine. The test itself is that thread.

use milena_coordinator::Page;
use milena_coordinator::transaction::Producer;
use milena_log::{TxnMarker, VerificationStart};
use milena_records::EndTransaction;

use super::super::active::{Active, Unanswered};
use super::*;
use crate::coordinators::listing::inspect_shard;

impl World<Groups> {
    fn borrow(&self) -> Box<Active<Groups>> {
        let State::Running(running) = &mut *self.shard.state.lock() else { panic!("the shard does not run") };
        running.active.take().unwrap()
    }
}

fn commit_request(committed_offset: i64) -> OffsetCommitRequest<'static> {
    let partitions = vec![OffsetCommitRequestPartition { committed_offset, ..Default::default() }];
    let topics = vec![OffsetCommitRequestTopic { name: "t".into(), topic_id: id(1), partitions }];
    OffsetCommitRequest { group_id: "g".into(), topics, ..Default::default() }
}

fn fetch_request() -> Request<'static> {
    let group = OffsetFetchRequestGroup { group_id: "g".into(), topics: None, ..Default::default() };
    Request::Fetch { group, require_stable: false, max_bytes: usize::MAX }
}

#[test]
fn requests_markers_and_deletions_keep_their_order_in_the_queue() {
    let world = World::new(&[]);
    let marker = TxnMarker {
        producer_id: 7,
        producer_epoch: 1,
        end: EndTransaction { committed: true, coordinator_epoch: 0 },
        transaction_version: 2,
        log_append_time: false,
    };
    let producer = Producer { id: 7, epoch: 0 };
    let start = VerificationStart { producer_id: 7, epoch: 0, base_sequence: -1, epoch_bumps: true, now_ms: 0 };
    let guard = world.shard.partition.begin_verification(&start).unwrap();

    let active = world.borrow();
    world.shard.request(Request::Commit { request: commit_request(1), version: 9 });
    world
        .shard
        .request_verified(Request::CommitInTransaction { request: commit_request(2), version: 4, producer }, guard);
    let before_marker = world.shard.request(fetch_request());
    let marked = world.shard.append_marker(&marker);
    let after_marker = world.shard.request(fetch_request());
    world.shard.topics_deleted(&[DeletedTopic { name: "t".into(), id: id(1) }]);
    let after_deletion = world.shard.request(fetch_request());
    assert!(waits(&before_marker) && waits(&marked) && world.shard.partition.log_end_offset() == Offset(0));

    world.shard.take_back(active);
    let offset = |response| match get(response) {
        Ok(Reply::Fetch(fetched)) => fetched.topics.first().map(|(_, partitions)| partitions[0].offset),
        other => panic!("{other:?}"),
    };
    assert_eq!([before_marker, after_marker, after_deletion].map(offset), [Some(1), Some(2), None]);
    assert_eq!(get(marked).map(|ticket| ticket.end_offset), Ok(Offset(3)));
}

#[test]
fn a_lease_does_not_vouch_for_an_engine_that_was_replaced_during_its_event() {
    let world = World::new(&[]);
    let mut active = world.borrow();
    let moment = world.shard.moment();
    assert!(world.shard.handle(&mut active, &moment, fetch_request(), None).is_ok());

    world.shard.partition.apply_leadership(&led_by(2, EPOCH + 1, &[1, 2])).unwrap();
    world.shard.end();
    assert!(matches!(world.shard.handle(&mut active, &moment, fetch_request(), None), Err(Unanswered::Doubted(_))));
}

#[test]
fn an_engine_that_ends_while_it_is_lent_fails_its_queue_at_once_and_leaves_its_last_state_later() {
    let world = World::new(&[]);
    world.commit(id(1), 5);
    let active = world.borrow();
    let queued = world.shard.request(fetch_request());

    world.shard.end();
    assert_eq!(get(queued).err(), Some(ErrorCode::NOT_COORDINATOR));

    world.shard.take_back(active);
    let ends = Vec::from_iter(world.shard.shared.last_states.lock().values().map(|last| last.end.offset));
    assert_eq!(ends, [1]);
}

#[test]
fn a_commit_during_a_loan_is_not_missed() {
    let world = World::new(&[]);
    let partition = &world.shard.partition;
    partition.apply_leadership(&led_by(1, EPOCH, &[1, 2])).unwrap();
    let commit = world.commit(id(1), 7);

    let active = world.borrow();
    partition.apply_leadership(&led_by(1, EPOCH, &[1])).unwrap();
    assert!(waits(&commit));

    world.shard.take_back(active);
    assert!(matches!(get(commit), Ok(Reply::Commit(_))));
}

#[test]
fn a_scrape_reads_the_engine_without_the_lock() {
    let world = World::new(&[]);
    let deadline = tokio::time::Instant::now().into_std();
    let mut queued = None;
    world.shard.inspect(deadline, &mut |_| queued = Some(world.shard.request(fetch_request())));
    assert!(matches!(get(queued.unwrap()), Ok(Reply::Fetch(_))));
}

#[test]
fn a_scrape_reads_all_pages_of_a_busy_engine_after_its_deadline() {
    let world = World::new(&[]);
    world.await_pool();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let _entered = runtime.enter();
    let deadline = tokio::time::Instant::now().into_std();
    // The waits are in real time. With the clock so far ahead, no page's own wait ends on a slow machine.
    runtime.block_on(tokio::time::advance(Duration::from_secs(3600)));

    // Each page leaves a queued request, for which the next one must wait.
    let page = |_: &Groups, number: &usize| {
        world.shard.request(fetch_request());
        Page { entries: vec![*number], next: (*number < 99).then_some(number + 1) }
    };
    let mut pages = 0;
    inspect_shard(&world.shard, deadline, page, |_| pages += 1);
    assert_eq!(pages, 100);
}

#[test]
fn an_engine_that_has_panicked_serves_nothing_more() {
    let mut world = World::new(&[]);
    world.commit(id(1), 5);

    let (response, _receive) = tokio::sync::oneshot::channel();
    let request = Box::new(|_: &mut dyn FnMut(Request<'_>)| panic!("in the middle of a change"));
    world
        .shard
        .enqueue(world.shard.state.lock(), super::super::lending::Event::Request { request, guard: None, response });
    world.await_pool();
    assert_eq!(world.offset(), Err(ErrorCode::NOT_COORDINATOR));

    world.unload();
    load(&world.shard);
    world.await_pool();
    assert_eq!(world.offset(), Ok(Some(5)));
}
