//! The state machine of one `__transaction_state` partition: its transactional ids and the state of their transactions.
//!
//! | module | contents |
//! |---|---|
//! | `api` | requests, replies, effects, settings |
//! | `state` | the state of one transactional id, and its record |
//! | `init`, `add`, `end` | InitProducerId; AddPartitionsToTxn and AddOffsetsToTxn; EndTxn and abort on timeout |
//! | `markers` | writes a decided transaction's markers to its partitions, then completes it |
//! | `admin` | ListTransactions, DescribeTransactions |
//! | `cost` | the events that are cheap enough for a network thread |
//! | `expire` | expiry of idle transactional ids |
//!
//! One record, PrepareCommit or PrepareAbort, decides a transaction. Its markers are then retried until all are
//! written, even across a restart.
//!
//! # States
//!
//! ```text
//! Empty --add--> Ongoing --EndTxn--> PrepareCommit --all markers--> CompleteCommit
//!                   |
//!                   +--EndTxn, timeout, new producer--> PrepareAbort --all markers--> CompleteAbort
//! ```
//!
//! From either Complete state, an add opens the next transaction, and InitProducerId leads to Empty. Each
//! transition is one record. A transactional id is *busy* while such a record is uncommitted, and in the Prepare
//! states. Other changes then wait, or fail with CONCURRENT_TRANSACTIONS.
//!
//! # Example
//!
//! With transaction version 2, and the offsets of this partition:
//!
//! | offset | record | once it is committed |
//! |---|---|---|
//! | 10 | Empty, producer 7, epoch 0 | InitProducerId gets its response |
//! | 11 | Ongoing, with `orders-0` | The producer's first batch may be appended to `orders-0` |
//! | 12 | PrepareCommit, epoch 1 | EndTxn gets its response, and the marker is sent to `orders-0` |
//! | 13 | CompleteCommit, after the marker's commit | The transactional id is no longer busy |
//!
//! An add that arrives between 12 and 13 waits, and its Ongoing record follows at offset 14, in the batch of 13.

mod add;
mod admin;
mod api;
mod cost;
mod end;
mod expire;
mod init;
mod markers;
mod state;

use std::collections::BTreeMap;
use std::sync::Arc;

use milena_protocol::messages::{TransactionLogKey, TransactionLogValue};
use milena_protocol::{DecodeError, ErrorCode};

use crate::cost::{Page, starting_at};
use crate::engine::{Cx, Engine, Now, Replayed, Ticket};
use crate::records::{decode, versioned};

pub use api::{Effect, End, Ended, Init, ListFilter, Producer, Reply, Request, TopicPartitions, TransactionSettings};
pub use state::State;
use state::{FIRST_FLEXIBLE_VERSION, NO_EPOCH, Transaction};

type TransactionCx<'c, 'i> = Cx<'c, 'i, Transactions>;

/// Record type of a transactional id's state.
const TRANSACTION: i16 = 0;

/// All transactional ids of one partition.
#[derive(Debug, Default)]
pub struct Transactions {
    all: BTreeMap<Arc<str>, Transaction>,
    /// The adds that wait for a busy transactional id.
    deferred: BTreeMap<Arc<str>, Vec<add::DeferredAdd>>,
    /// The decided transactions of which a marker has failed.
    retries: BTreeMap<Arc<str>, markers::MarkerRetries>,
    replayed: u64,
    /// The number of transactional ids in each state, by its discriminant.
    counts: [usize; State::ALL.len()],
    /// The ids at which the next pages of the two periodic scans start.
    timeouts_from: Arc<str>,
    expiry_from: Arc<str>,
}

/// Keys of the transaction timers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// Periodic scan for timed-out transactions, or its next page.
    Timeouts,
    /// Periodic scan for expired transactional ids, or its next page.
    Expiry,
    /// Retry of markers that could not be written.
    Markers(Arc<str>),
    /// Deadline of the adds that wait for a busy transactional id.
    Deferred(Arc<str>),
}

/// The continuation of a write of transaction state.
#[derive(Debug)]
pub enum After {
    /// A producer was given its id and epoch.
    Initialized(Ticket, Arc<str>),
    /// Partitions were added to the transaction.
    Added(Vec<Ticket>, Arc<str>),
    /// The commit or abort is decided, so markers may be written. Holds the request to reply to, if any.
    Decided(Option<end::Requester>, Arc<str>),
    /// All markers are written. Holds the adds that open the next transaction in the same batch.
    Completed(Vec<Ticket>, Arc<str>),
    /// Expired transactional ids were removed.
    Expired,
}

impl Transactions {
    /// Creates an empty state machine.
    pub fn new() -> Self {
        Self::default()
    }

    /// Number of records replayed.
    pub fn replayed(&self) -> u64 {
        self.replayed
    }

    /// Number of transactional ids.
    pub fn len(&self) -> usize {
        self.all.len()
    }

    /// Whether there are no transactional ids.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// How long a request may wait for its record to commit, ms: the transaction timeout in that record (Kafka's
    /// `TransactionStateManager.appendTransactionToLog`). `None` if the request writes no record of its own.
    pub fn write_timeout_ms(&self, request: &Request<'_>) -> Option<i32> {
        match request {
            Request::Init(init) => {
                let to_abort = self.all.get(init.id).filter(|known| known.state == State::Ongoing);
                Some(to_abort.map_or(init.timeout_ms, |known| known.timeout_ms))
            }
            Request::Add { id, .. } | Request::End(End { id, .. }) => self.all.get(*id).map(|known| known.timeout_ms),
            _ => None,
        }
    }

    /// Writes the next states of a transactional id in one batch. The id accepts no other change until that commits.
    fn write(&mut self, id: &Arc<str>, states: &[Transaction], after: After, cx: &mut TransactionCx<'_, '_>) {
        let last = states.last().expect("a write has a state");
        let known = self.all.entry(Arc::clone(id)).or_insert_with(|| {
            self.counts[State::Empty as usize] += 1;
            Transaction::placeholder(last.producer.id)
        });
        debug_assert!(known.pending.is_none(), "{id} gets a second write in flight: {known:?}");
        known.pending = Some(last.last_epoch);

        let version = if cx.settings().version > 0 { FIRST_FLEXIBLE_VERSION } else { 0 };
        let mut records = cx.records().without_sequences();
        for next in states {
            records.put(&key(id), &next.value(version), version);
        }
        cx.write(records, after);
    }

    /// Clears the pending state after a write has committed or failed.
    fn written(&mut self, id: &Arc<str>) {
        let Some(transaction) = self.all.get_mut(id) else { return };
        transaction.pending = None;

        // The first write of this id has failed, and has left only the placeholder.
        if transaction.producer.epoch == NO_EPOCH {
            self.remove(id);
        }
    }

    fn remove(&mut self, id: &str) {
        if let Some(removed) = self.all.remove(id) {
            self.counts[removed.state as usize] -= 1;
        }
    }

    /// The page of transactional ids that starts at `from`.
    fn page(&self, from: &str) -> Page<(&Arc<str>, &Transaction)> {
        Page::take(starting_at(&self.all, from), |_| 1, |(id, _)| Arc::clone(id))
    }
}

impl Engine for Transactions {
    type Settings = TransactionSettings;
    type Request<'r> = Request<'r>;
    type Reply = Reply;
    type Timer = Timer;
    type After = After;
    type Effect = Effect;

    fn replay(&mut self, record: &Replayed<'_>) -> Result<(), DecodeError> {
        if record.kind != TRANSACTION {
            return Ok(());
        }
        self.replayed += 1;

        let key: TransactionLogKey<'_> = decode(record.key, 0)?;
        let Some((version, value)) = versioned(record.value)? else {
            self.remove(&key.transactional_id);
            return Ok(());
        };

        let value: TransactionLogValue<'_> = decode(value, version)?;
        let mut transaction = Transaction::from_value(&value)?;
        // Keep the fields that the record does not have.
        if let Some(before) = self.all.get(&*key.transactional_id) {
            transaction.pending = before.pending;
            transaction.deadline_ticks_ms = before.deadline_ticks_ms.filter(|_| transaction.state == State::Ongoing);
            transaction.last_epoch = before.pending.unwrap_or(NO_EPOCH);
            self.counts[before.state as usize] -= 1;
        }
        self.counts[transaction.state as usize] += 1;
        self.all.insert(key.transactional_id.as_ref().into(), transaction);
        Ok(())
    }

    fn replay_end_of_transaction(&mut self, _: i64, _: bool) {}

    fn loaded(&mut self, cx: &mut TransactionCx<'_, '_>) {
        // The log does not show which markers the previous coordinator has written, so all are written again.
        let decided: Vec<_> = self
            .all
            .iter()
            .filter(|(_, transaction)| transaction.state.is_decided())
            .map(|(id, _)| id.clone())
            .collect();
        for id in &decided {
            self.write_markers(id, cx);
        }

        Self::schedule_timeouts(cx);
        Self::schedule_expiry(cx);
    }

    fn handle(&mut self, ticket: Ticket, request: Request<'_>, cx: &mut TransactionCx<'_, '_>) {
        match request {
            Request::Init(init) => self.init(ticket, &init, cx),
            Request::Add { id, producer, partitions, client_version } => {
                self.add(ticket, id, producer, partitions, client_version, cx);
            }
            Request::Verify { id, producer, partitions } => self.verify(ticket, id, producer, partitions, cx),
            Request::End(end) => self.end(ticket, &end, cx),
            Request::Abort { id, fresh_id } => self.abort_overdue(ticket, id, fresh_id, cx),
            Request::Marked { id, producer, partitions } => {
                cx.reply(ticket, Reply::Done(Ok(())));
                self.marked(id, producer, partitions, cx);
            }
            Request::MarkersFailed { id, producer, partitions, error } => {
                cx.reply(ticket, Reply::Done(Ok(())));
                self.markers_failed(id, producer, partitions, error, cx);
            }
            Request::List { filter, from } => self.list(ticket, &filter, &from, cx),
            Request::Describe(id) => self.describe(ticket, id, cx),
        }
    }

    fn fire(&mut self, timer: Timer, cx: &mut TransactionCx<'_, '_>) {
        match timer {
            Timer::Timeouts => self.abort_all_overdue(cx),
            Timer::Expiry => self.expire(cx),
            Timer::Markers(id) => self.write_markers(&id, cx),
            Timer::Deferred(id) => self.reject_deferred(&id, cx),
        }
    }

    fn settle(&mut self, after: After, outcome: Result<(), ErrorCode>, cx: &mut TransactionCx<'_, '_>) {
        match after {
            After::Initialized(ticket, id) => {
                let producer = self.all.get(&id).map(|transaction| transaction.producer);
                self.written(&id);
                let producer = outcome.and(producer.ok_or(ErrorCode::UNKNOWN_SERVER_ERROR));
                cx.reply(ticket, Reply::Producer(producer));
            }
            After::Added(tickets, id) => self.added(&tickets, &id, outcome, cx),
            After::Decided(requester, id) => self.decided(requester, &id, outcome, cx),
            After::Completed(tickets, id) => self.completed(&tickets, &id, outcome, cx),
            After::Expired => {}
        }
    }

    fn is_cheap(&self, request: &Request<'_>, _: &TransactionSettings, _: Now) -> bool {
        self.is_cheap_request(request)
    }

    fn is_cheap_to_settle(&self, after: &After) -> bool {
        self.is_cheap_continuation(after)
    }

    fn assert_invariants(&self) {
        if cfg!(debug_assertions) {
            let counts = State::ALL.map(|state| self.all.values().filter(|known| known.state == state).count());
            assert_eq!(self.counts, counts, "the number of ids in each state");
        }
    }
}

fn key(id: &str) -> TransactionLogKey<'_> {
    TransactionLogKey { transactional_id: id.into() }
}

#[cfg(test)]
mod tests;
