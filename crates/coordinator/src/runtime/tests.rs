use milena_protocol::messages::{OffsetCommitKey, OffsetCommitValue};
use milena_protocol::{DecodeError, ErrorCode};
use milena_types::Offset;

use super::coordinator_error;
use crate::engine::{Cx, Engine, Replayed, Ticket};
use crate::test_log::{Harness, TestLog};

/// Counts its records and replies with the count.
#[derive(Default)]
struct Counter {
    replayed: usize,
    ended: Vec<(i64, bool)>,
}

enum Request {
    /// Writes this many records of 100 bytes each.
    Write(usize),
    /// As `Write`, in as many batches as necessary.
    WriteSplit(usize),
    Read,
    Remind,
}

impl Engine for Counter {
    type Settings = ();
    type Request<'r> = Request;
    type Reply = Result<usize, ErrorCode>;
    type Timer = u8;
    type After = Ticket;
    type Effect = std::convert::Infallible;

    fn replay(&mut self, _: &Replayed<'_>) -> Result<(), DecodeError> {
        self.replayed += 1;
        Ok(())
    }

    fn replay_end_of_transaction(&mut self, producer_id: i64, committed: bool) {
        self.ended.push((producer_id, committed));
    }

    fn loaded(&mut self, _: &mut Cx<'_, '_, Self>) {}

    fn handle(&mut self, ticket: Ticket, request: Request, cx: &mut Cx<'_, '_, Self>) {
        match request {
            Request::Write(count) | Request::WriteSplit(count) => {
                let mut records = cx.records();
                if matches!(request, Request::WriteSplit(_)) {
                    records = records.splittable();
                }
                let key = OffsetCommitKey { group: "g".repeat(100).into(), topic: "t".into(), partition: 0 };
                (0..count).for_each(|_| records.put(&key, &OffsetCommitValue::default(), 4));
                cx.write(records, ticket);
            }
            Request::Read => cx.reply_when_committed(ticket, Ok(self.replayed)),
            Request::Remind => cx.set_timer(7, 50),
        }
    }

    fn fire(&mut self, _: u8, cx: &mut Cx<'_, '_, Self>) {
        cx.reply(Ticket(0), Ok(self.replayed));
    }

    fn settle(&mut self, ticket: Ticket, outcome: Result<(), ErrorCode>, cx: &mut Cx<'_, '_, Self>) {
        cx.reply(ticket, outcome.map(|()| self.replayed));
    }
}

fn harness() -> Harness<Counter> {
    Harness::load(TestLog::new(), ())
}

#[test]
fn a_write_is_one_batch_that_is_replayed_before_the_reply() {
    let mut harness = harness();
    assert_eq!(harness.call(Request::Write(3)), Ok(3));
    assert_eq!((harness.log.batches.len(), harness.log.end_offset()), (1, Offset(3)));
    assert_eq!(harness.call(Request::Write(0)), Ok(3));
    assert_eq!(harness.log.batches.len(), 1);
}

#[test]
fn replies_wait_until_earlier_writes_are_committed() {
    let mut harness = harness();
    harness.log.commits = false;
    let (write, read) = (harness.send(Request::Write(1)), harness.send(Request::Read));
    assert_eq!((harness.reply(write), harness.reply(read)), (None, None));
    harness.log.commits = true;
    harness.drive();
    assert_eq!((harness.reply(write), harness.reply(read)), (Some(Ok(1)), Some(Ok(1))));
}

#[test]
fn an_abandoned_reply_is_not_kept_until_the_commit() {
    let mut harness = harness();
    harness.log.commits = false;
    let tickets = [Request::Write(1), Request::Read, Request::Read].map(|request| harness.send(request));
    harness.runtime.retain_replies(|ticket| ticket == tickets[2]);
    harness.log.commits = true;
    harness.drive();
    assert_eq!(
        tickets.map(|ticket| harness.reply(ticket)),
        [Some(Ok(1)), None, Some(Ok(1))],
        "a write still completes"
    );
}

#[test]
fn a_failed_write_changes_nothing_and_returns_a_coordinator_error() {
    let mut harness = harness();
    harness.log.failure = Some(ErrorCode::KAFKA_STORAGE_ERROR);
    assert_eq!(harness.call(Request::Write(2)), Err(ErrorCode::NOT_COORDINATOR));
    assert_eq!((harness.call(Request::Read), harness.log.end_offset()), (Ok(0), Offset(0)));
    harness.log.failure = None;
    assert_eq!(harness.call(Request::Write(20_000)), Err(ErrorCode::UNKNOWN_SERVER_ERROR));
    assert_eq!(harness.call(Request::Write(1)), Ok(1));
}

#[test]
fn a_split_write_ends_with_its_first_rejected_batch() {
    let mut harness = harness();
    harness.log.rejections = 1;
    assert_eq!(harness.call(Request::WriteSplit(20_000)), Err(ErrorCode::COORDINATOR_NOT_AVAILABLE));
    assert_eq!(harness.log.batches.len(), 0);
    assert_eq!(harness.call(Request::WriteSplit(20_000)), Ok(20_000));
    assert!(harness.log.batches.len() > 1);
}

#[test]
fn a_restart_replays_what_was_written() {
    let mut harness = harness();
    harness.log.commits = false;
    harness.send(Request::Write(2));
    harness.send(Request::Write(1));
    let mut harness = harness.restart();
    assert_eq!((harness.runtime.engine().replayed, harness.call(Request::Read)), (3, Ok(3)));
}

#[test]
fn timers_fire_at_their_time() {
    let mut harness = harness();
    harness.send(Request::Remind);
    harness.advance(49);
    assert_eq!(harness.reply(Ticket(0)), None);
    harness.advance(1);
    assert_eq!(harness.reply(Ticket(0)), Some(Ok(0)));
}

#[test]
fn markers_end_transactions() {
    let mut log = TestLog::new();
    for kind in [milena_records::ControlType::Commit, milena_records::ControlType::Abort] {
        let mut marker = milena_records::BatchBuilder::new().producer(9, 1, -1).transactional(true).control(true);
        marker.push_control(0, kind, &milena_records::end_transaction_marker(0));
        log.batches.push(marker.base_offset(log.end_offset().0).build().unwrap());
    }
    let harness: Harness<Counter> = Harness::load(log, ());
    assert_eq!(harness.runtime.engine().ended, [(9, true), (9, false)]);
}

#[test]
fn log_errors_map_to_coordinator_errors() {
    assert_eq!(coordinator_error(ErrorCode::NOT_LEADER_OR_FOLLOWER), ErrorCode::NOT_COORDINATOR);
    assert_eq!(coordinator_error(ErrorCode::NOT_ENOUGH_REPLICAS), ErrorCode::COORDINATOR_NOT_AVAILABLE);
    assert_eq!(coordinator_error(ErrorCode::INVALID_PRODUCER_EPOCH), ErrorCode::INVALID_PRODUCER_EPOCH);
}
