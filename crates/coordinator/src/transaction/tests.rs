//! Transaction scenarios over an in-memory log and a manually advanced clock.

mod cost;
mod ends;
mod producers;
mod replicated;
mod simulation;

use std::sync::Arc;

use milena_protocol::ErrorCode;

use super::{Effect, End, Ended, Init, ListFilter, Producer, Reply, Request, TransactionSettings, Transactions};
use crate::test_log::{Harness, TestLog};

type Partition = Harness<Transactions>;

const TIMEOUT_MS: i32 = 1_000;
/// Interval between scans for timed-out transactions.
const TIMEOUTS_INTERVAL_MS: i64 = 10_000;
const RETRY_MS: i64 = 500;

fn settings(version: i16) -> TransactionSettings {
    TransactionSettings {
        version,
        timeouts_interval_ms: 10_000,
        id_expiration_ms: 1_000_000,
        expiry_interval_ms: 100_000,
        busy_wait_ms: 0,
    }
}

fn harness(version: i16) -> Partition {
    Harness::load(TestLog::new(), settings(version))
}

fn producer_of(reply: Reply) -> Result<Producer, ErrorCode> {
    match reply {
        Reply::Producer(producer) => producer,
        other => panic!("{other:?}"),
    }
}

fn at(id: i64, epoch: i16) -> Producer {
    Producer { id, epoch }
}

fn init(harness: &mut Partition, expected: Option<Producer>, fresh_id: Option<i64>) -> Reply {
    harness.call(Request::Init(Init { id: "x", timeout_ms: TIMEOUT_MS, expected, fresh_id }))
}

/// Initializes a new transactional id, which gets producer id 7 and epoch 0.
fn new_producer(harness: &mut Partition) -> Producer {
    let producer = producer_of(init(harness, None, Some(7)));
    assert_eq!(producer, Ok(at(7, 0)));
    producer.unwrap()
}

fn add(harness: &mut Partition, producer: Producer, partition: i32) -> Result<(), ErrorCode> {
    let partitions = [("t".into(), partition)];
    match harness.call(Request::Add { id: "x", producer, partitions: &partitions, client_version: 2 }) {
        Reply::Done(outcome) => outcome,
        other => panic!("{other:?}"),
    }
}

fn verify(harness: &mut Partition, producer: Producer, partition: i32) -> ErrorCode {
    let partitions = [("t".into(), partition)];
    match harness.call(Request::Verify { id: "x", producer, partitions: &partitions }) {
        Reply::Verified(verified) => verified[0],
        other => panic!("{other:?}"),
    }
}

fn end_of(producer: Producer, committed: bool, client_version: i16) -> Request<'static> {
    Request::End(End { id: "x", producer, committed, client_version, fresh_id: None })
}

fn end(harness: &mut Partition, producer: Producer, committed: bool) -> Result<Producer, ErrorCode> {
    producer_of(harness.call(end_of(producer, committed, 2)))
}

/// Takes the only effect, which must be `WriteMarkers`.
fn markers(harness: &mut Partition) -> Ended {
    assert_eq!(harness.effects.len(), 1, "{:?}", harness.effects);
    match harness.effects.remove(0) {
        Effect::WriteMarkers(ended) => ended,
        other => panic!("{other:?}"),
    }
}

/// Reports all markers of a transaction as written.
fn write(harness: &mut Partition, ended: &Ended) {
    let partitions: Vec<_> = ended.partitions.iter().map(|(topic, at)| (topic.as_str().into(), *at)).collect();
    harness.call(Request::Marked { id: &ended.id, producer: ended.producer, partitions: &partitions });
}

/// Reports a marker of the transactional id `x` as failed.
fn fail(harness: &mut Partition, producer: Producer, partition: i32, error: ErrorCode) {
    harness.call(Request::MarkersFailed { id: "x", producer, partitions: &[("t".into(), partition)], error });
}

/// State, epoch and partitions from DescribeTransactions.
fn describe(harness: &mut Partition) -> (String, i16, Vec<i32>) {
    let Reply::Described(response) = harness.call(Request::Describe("x")) else { panic!("another answer") };
    let partitions = response.topics.iter().flat_map(|topic| topic.partitions.iter().copied()).collect();
    (response.transaction_state.to_string(), response.producer_epoch, partitions)
}

fn state(harness: &mut Partition) -> String {
    describe(harness).0
}

/// The ids that ListTransactions returns.
fn list(harness: &mut Partition, states: &[&str], producer_ids: &[i64], longer_than_ms: i64) -> Vec<String> {
    let (states, producer_ids) =
        (states.iter().map(ToString::to_string).collect(), producer_ids.iter().copied().collect());
    let filter = Arc::new(ListFilter { states, producer_ids, longer_than_ms });
    let Reply::Listed(listed) = harness.call(Request::List { filter, from: "".into() }) else {
        panic!("another answer")
    };
    listed.entries.iter().map(|one| one.transactional_id.to_string()).collect()
}

fn id() -> Arc<str> {
    "x".into()
}
