//! The trait that a coordinator's state machine implements, and the context in which it handles an event.

mod outbox;

use milena_protocol::{DecodeError, ErrorCode, Uuid};
use milena_records::Compression;
use milena_types::Offset;

pub(crate) use outbox::{Outbox, Then, Write};

use crate::records::Records;
use crate::timers::Timers;

/// Identifies a request until its reply is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// Both clocks at the time of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Now {
    /// Wall clock time, ms since 1970. It may jump.
    pub wall_ms: i64,
    /// Monotonic time, ms. Timers use this clock.
    pub ticks_ms: i64,
}

/// The inputs that accompany every event.
pub struct Input<'i, S> {
    /// The time of the event.
    pub now: Now,
    /// The current settings.
    pub settings: &'i S,
    /// Compression codec for written batches.
    pub compression: Compression,
    /// Largest batch that the topic accepts, bytes.
    pub max_batch_bytes: usize,
    /// Fills a buffer with random bytes.
    pub random: &'i mut dyn FnMut(&mut [u8]),
}

/// A log record being replayed.
#[derive(Debug, Clone, Copy)]
pub struct Replayed<'r> {
    /// The record's offset.
    pub offset: Offset,
    /// The producer id, if the record is part of a transaction.
    pub producer_id: Option<i64>,
    /// The record type: the first two bytes of the key.
    pub kind: i16,
    /// The rest of the key, after the type.
    pub key: &'r [u8],
    /// The value; `None` is a tombstone.
    pub value: Option<&'r [u8]>,
}

/// A topic that the metadata no longer has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletedTopic {
    /// The topic name.
    pub name: String,
    /// The topic id.
    pub id: Uuid,
}

/// A state machine backed by one partition.
///
/// Only [`replay`](Self::replay) changes durable state: it receives the log's records during loading, and the engine's
/// own writes once they are appended. An engine may also keep transient state, such as pending requests.
pub trait Engine: Sized {
    /// The engine's configuration.
    type Settings;
    /// The requests that the engine handles.
    type Request<'r>;
    /// The replies that the engine sends.
    type Reply;
    /// The key that identifies a timer.
    type Timer: Ord + Clone;
    /// The continuation to run when a write commits or fails.
    type After;
    /// Side effects other than writes and replies.
    type Effect;

    /// Applies a record. Unknown record types are ignored.
    ///
    /// # Errors
    /// When the record is malformed or has an unknown version. The partition cannot be served in that case.
    fn replay(&mut self, record: &Replayed<'_>) -> Result<(), DecodeError>;

    /// Applies the commit or abort marker of a producer's transaction.
    fn replay_end_of_transaction(&mut self, producer_id: i64, committed: bool);

    /// Called after the whole log has been replayed.
    fn loaded(&mut self, cx: &mut Cx<'_, '_, Self>);

    /// Handles a request. Every ticket gets exactly one reply, immediately or later.
    fn handle(&mut self, ticket: Ticket, request: Self::Request<'_>, cx: &mut Cx<'_, '_, Self>);

    /// Handles an expired timer.
    fn fire(&mut self, timer: Self::Timer, cx: &mut Cx<'_, '_, Self>);

    /// Called when a write has committed or failed. The error is one that a coordinator's clients understand.
    fn settle(&mut self, after: Self::After, outcome: Result<(), ErrorCode>, cx: &mut Cx<'_, '_, Self>);

    /// Whether [`handle`](Self::handle) is certain to do a small, bounded amount of work for a request, so that a
    /// network thread may run it. The check itself is bounded.
    fn is_cheap(&self, _request: &Self::Request<'_>, _settings: &Self::Settings, _now: Now) -> bool {
        false
    }

    /// Like [`is_cheap`](Self::is_cheap), for [`settle`](Self::settle) after a commit.
    fn is_cheap_to_settle(&self, _after: &Self::After) -> bool {
        false
    }

    /// Like [`is_cheap`](Self::is_cheap), for the marker of a producer's transaction.
    fn is_cheap_to_end(&self, _producer_id: i64) -> bool {
        false
    }

    /// Checks the whole state, in builds with debug assertions.
    fn assert_invariants(&self) {}
}

/// The operations available to an engine while it handles an event.
pub struct Cx<'c, 'i, E: Engine> {
    pub(crate) input: &'c mut Input<'i, E::Settings>,
    pub(crate) timers: &'c mut Timers<E::Timer>,
    pub(crate) outbox: &'c mut Outbox<E>,
}

impl<E: Engine> Cx<'_, '_, E> {
    /// The time of the event.
    pub fn now(&self) -> Now {
        self.input.now
    }

    /// The current settings.
    pub fn settings(&self) -> &E::Settings {
        self.input.settings
    }

    /// Creates an empty set of records to write.
    pub fn records(&self) -> Records {
        let codec = self.input.compression;
        Records::new(self.input.now.wall_ms, self.input.max_batch_bytes).compression(codec, codec.default_level())
    }

    /// Appends and replays records. `after` is passed back to the engine when they commit or the write fails. A failed
    /// write changes no state, so the timers that its event has cancelled are restored, and one that fired is repeated.
    pub fn write(&mut self, records: Records, after: E::After) {
        self.outbox.write(records, true, Then::Settle(after));
    }

    /// Like [`write`](Self::write), but without replay, for records that the engine's state already reflects.
    pub fn write_state(&mut self, records: Records, after: E::After) {
        self.outbox.write(records, false, Then::Settle(after));
    }

    /// Replies immediately. Only for replies that reveal no uncommitted state.
    pub fn reply(&mut self, ticket: Ticket, reply: E::Reply) {
        self.outbox.replies.push((ticket, reply));
    }

    /// Replies once all earlier writes are committed.
    pub fn reply_when_committed(&mut self, ticket: Ticket, reply: E::Reply) {
        self.outbox.wait(Then::Reply(ticket, reply));
    }

    /// Marks an earlier request as waiting for this event's writes, which starts its commit timeout.
    pub fn await_commit(&mut self, ticket: Ticket) {
        self.outbox.awaiting.push(ticket);
    }

    /// Requests a side effect. It must depend only on committed state, so call this from [`settle`](Engine::settle),
    /// from timers, or after loading.
    pub fn effect(&mut self, effect: E::Effect) {
        self.outbox.effects.push(effect);
    }

    /// Sets a timer, replacing any with the same key.
    pub fn set_timer(&mut self, timer: E::Timer, delay_ms: i64) {
        self.timers.set(timer, self.input.now.ticks_ms.saturating_add(delay_ms));
    }

    /// Sets a timer unless one with the same key exists.
    pub fn set_timer_if_absent(&mut self, timer: E::Timer, delay_ms: i64) {
        if !self.timers.contains(&timer) {
            self.set_timer(timer, delay_ms);
        }
    }

    /// Whether a timer is set.
    pub fn has_timer(&self, timer: &E::Timer) -> bool {
        self.timers.contains(timer)
    }

    /// Cancels a timer.
    pub fn cancel_timer(&mut self, timer: &E::Timer) {
        if let Some(at) = self.timers.cancel(timer) {
            self.outbox.ended_timers.push((timer.clone(), at));
        }
    }

    /// Generates a random id.
    pub fn random_id(&mut self) -> Uuid {
        Uuid::random(&mut *self.input.random)
    }
}
