//! Runs one engine: orders its writes, holds replies until the state they depend on is committed, and fires its timers.
//! Events arrive through the methods that take an [`Input`]. After each event the driver appends the writes
//! ([`Runtime::next_write`], [`Runtime::written`]), executes the effects ([`Runtime::take_effects`]) and sends the
//! replies ([`Runtime::take_replies`]). The driver also enforces commit timeouts ([`Runtime::take_awaiting`]).
//!
//! A write is first queued, then appended and replayed into the engine, and at last committed. For example, the log
//! and the high watermark end at offset 10:
//!
//! 1. An offset commit writes two records. The driver appends them at 10 and 11, and the engine's state has them.
//! 2. Another request reads that state. Its reply waits, because a change of leader could still lose the records.
//! 3. The high watermark reaches 12. The engine [settles](Engine::settle) the write, which replies to the first
//!    request, and the second reply follows.

use std::collections::VecDeque;

use milena_protocol::ErrorCode;
use milena_records::{Batch, Decompressor};
use milena_types::Offset;

use crate::cost::MAX_CHEAP_ITEMS;
use crate::engine::{Cx, Engine, Input, Outbox, Then, Ticket, Write};
use crate::replay::replay_batch;
use crate::timers::Timers;

/// Backoff before a timer whose write has failed fires again, ms.
const TIMER_RETRY_MS: i64 = 5_000;

/// A running engine.
pub struct Runtime<E: Engine> {
    engine: E,
    timers: Timers<E::Timer>,
    outbox: Outbox<E>,
    /// Actions of appended writes, each with the high watermark it waits for.
    uncommitted: VecDeque<(Offset, Then<E>)>,
    /// Offset after the last record that was written.
    end_offset: Offset,
    high_watermark: Offset,
    decompressor: Decompressor,
}

impl<E: Engine> Runtime<E> {
    pub(crate) fn new(
        engine: E,
        end_offset: Offset,
        decompressor: Decompressor,
        input: &mut Input<'_, E::Settings>,
    ) -> Self {
        let mut runtime = Self {
            engine,
            timers: Timers::default(),
            outbox: Outbox::new(),
            uncommitted: VecDeque::new(),
            end_offset,
            high_watermark: Offset::ZERO,
            decompressor,
        };
        runtime.event(input, Engine::loaded);
        runtime
    }

    /// Read access to the engine.
    pub fn engine(&self) -> &E {
        &self.engine
    }

    /// Offset after the last record that was written.
    pub fn end_offset(&self) -> Offset {
        self.end_offset
    }

    /// Handles a request.
    pub fn request(&mut self, input: &mut Input<'_, E::Settings>, ticket: Ticket, request: E::Request<'_>) {
        self.event(input, |engine, cx| engine.handle(ticket, request, cx));
    }

    /// Fires the first expired timer. Returns false if there is none.
    pub fn fire(&mut self, input: &mut Input<'_, E::Settings>) -> bool {
        let Some(timer) = self.timers.pop(input.now.ticks_ms) else { return false };
        // If the timer's write fails, the timer fires again after a backoff.
        self.outbox.ended_timers.push((timer.clone(), input.now.ticks_ms.saturating_add(TIMER_RETRY_MS)));
        self.event(input, |engine, cx| engine.fire(timer, cx));
        true
    }

    /// When to call [`fire`](Self::fire) next, in ticks.
    pub fn next_deadline(&self) -> Option<i64> {
        self.timers.next()
    }

    /// The next batch to append. The driver reports the result with [`written`](Self::written).
    pub fn next_write(&mut self) -> Option<&mut [u8]> {
        self.outbox.writes.front_mut().map(|write| &mut write.batch[..])
    }

    /// Reports the result of appending the batch from [`next_write`](Self::next_write). On success its header must hold
    /// the assigned offsets.
    pub fn written(&mut self, input: &mut Input<'_, E::Settings>, outcome: Result<(), ErrorCode>) {
        let Some(write) = self.outbox.writes.pop_front() else { return };
        match outcome {
            Ok(()) => {
                self.apply(&write);
                self.uncommitted.push_back((self.end_offset, write.then));
            }
            Err(error) => self.fail(input, write, error),
        }
        self.settle(input);
    }

    /// Fails a write. Its remaining batches are dropped, because they may depend on the rejected one.
    fn fail(&mut self, input: &mut Input<'_, E::Settings>, mut write: Write<E>, error: ErrorCode) {
        while matches!(write.then, Then::Nothing) {
            write = self.outbox.writes.pop_front().expect("the last batch of a write has its continuation");
        }

        // The state has not changed, so the timers that the event has ended are needed again. A timer that was
        // set since keeps its deadline.
        for (timer, at) in write.ended_timers {
            if !self.timers.contains(&timer) {
                self.timers.set(timer, at);
            }
        }

        if let Then::Settle(after) = write.then {
            self.event(input, |engine, cx| engine.settle(after, Err(coordinator_error(error)), cx));
        }
    }

    /// Advances the end offset past an appended batch, and replays it unless the engine's state reflects it
    /// already.
    fn apply(&mut self, write: &Write<E>) {
        let batch = Batch::parse(&write.batch).expect("a batch that was built and appended");
        let base_offset = Offset(batch.base_offset());
        let end_offset = self.end_offset;
        assert!(base_offset >= end_offset, "a write at offset {base_offset} is below the replayed offset {end_offset}");

        self.end_offset = Offset(batch.next_offset());
        if write.replay {
            let replayed = replay_batch(&mut self.engine, &batch, &mut self.decompressor);
            assert!(replayed.is_ok(), "an engine can't replay what it wrote: {:?}", replayed.err());
        }
    }

    /// The high watermark that completes the next write or reply.
    pub fn next_commit(&self) -> Option<Offset> {
        self.uncommitted.front().map(|(offset, _)| *offset)
    }

    /// Whether [`committed`](Self::committed) would complete few writes and replies, and each of them cheaply.
    pub fn is_cheap_to_commit(&self, high_watermark: Offset) -> bool {
        let due = self.uncommitted.iter().take_while(|(offset, _)| *offset <= high_watermark);
        due.enumerate().all(|(earlier, (_, then))| {
            earlier < MAX_CHEAP_ITEMS && !matches!(then, Then::Settle(after) if !self.engine.is_cheap_to_settle(after))
        })
    }

    /// Advances the high watermark and completes the writes below it.
    pub fn committed(&mut self, input: &mut Input<'_, E::Settings>, high_watermark: Offset) {
        self.high_watermark = self.high_watermark.max(high_watermark);
        self.settle(input);
    }

    /// Applies a transaction marker that was appended outside this runtime. `end_offset` is the offset after the
    /// marker.
    pub fn transaction_ended(&mut self, producer_id: i64, committed: bool, end_offset: Offset) {
        self.engine.replay_end_of_transaction(producer_id, committed);
        self.end_offset = self.end_offset.max(end_offset);
    }

    /// Takes the replies that are ready to send.
    pub fn take_replies(&mut self) -> Vec<(Ticket, E::Reply)> {
        std::mem::take(&mut self.outbox.replies)
    }

    /// Drops the replies that wait for a commit, except those still `awaited`.
    pub fn retain_replies(&mut self, awaited: impl Fn(Ticket) -> bool) {
        self.uncommitted.retain(|(_, then)| !matches!(then, Then::Reply(ticket, _) if !awaited(*ticket)));
    }

    /// Earlier requests that have begun to wait for a commit up to the [`end_offset`](Self::end_offset).
    pub fn take_awaiting(&mut self) -> Vec<Ticket> {
        std::mem::take(&mut self.outbox.awaiting)
    }

    /// Takes the effects that the engine has requested.
    pub fn take_effects(&mut self) -> Vec<E::Effect> {
        std::mem::take(&mut self.outbox.effects)
    }

    /// Runs an event, and then the continuations that are due.
    fn event(&mut self, input: &mut Input<'_, E::Settings>, event: impl FnOnce(&mut E, &mut Cx<'_, '_, E>)) {
        self.run(input, event);
        self.settle(input);
    }

    fn run(&mut self, input: &mut Input<'_, E::Settings>, event: impl FnOnce(&mut E, &mut Cx<'_, '_, E>)) {
        let earlier = self.outbox.writes.len();
        event(&mut self.engine, &mut Cx { input, timers: &mut self.timers, outbox: &mut self.outbox });

        // The timers that the event has ended go with its last write that changes the state, in case that
        // fails.
        match self.outbox.writes.range_mut(earlier..).rfind(|write| write.replay) {
            Some(write) => write.ended_timers = std::mem::take(&mut self.outbox.ended_timers),
            None => self.outbox.ended_timers.clear(),
        }
    }

    /// Runs the continuations of committed or failed writes, including those of any writes they cause.
    fn settle(&mut self, input: &mut Input<'_, E::Settings>) {
        while let Some((after, outcome)) = self.next_continuation() {
            self.run(input, |engine, cx| engine.settle(after, outcome, cx));
        }
    }

    /// Takes the next continuation that is due, with the outcome of its write. Releases the replies before it.
    fn next_continuation(&mut self) -> Option<(E::After, Result<(), ErrorCode>)> {
        // A barrier at the front means that all earlier writes are appended.
        while self.outbox.writes.front().is_some_and(|write| write.batch.is_empty())
            && let Some(wait) = self.outbox.writes.pop_front()
        {
            self.uncommitted.push_back((self.end_offset, wait.then));
        }

        // A write that could not be encoded has no offset to wait for.
        if let Some(after) = self.outbox.failed.pop() {
            return Some((after, Err(ErrorCode::UNKNOWN_SERVER_ERROR)));
        }

        while self.uncommitted.front().is_some_and(|(offset, _)| *offset <= self.high_watermark)
            && let Some((_, then)) = self.uncommitted.pop_front()
        {
            match then {
                Then::Settle(after) => return Some((after, Ok(()))),
                Then::Reply(ticket, reply) => self.outbox.replies.push((ticket, reply)),
                Then::Nothing => {}
            }
        }
        None
    }
}

/// Maps the error of a failed write to the error that a coordinator returns to its client.
pub fn coordinator_error(error: ErrorCode) -> ErrorCode {
    match error {
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
        | ErrorCode::NOT_ENOUGH_REPLICAS
        | ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND
        | ErrorCode::REQUEST_TIMED_OUT => ErrorCode::COORDINATOR_NOT_AVAILABLE,
        ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::KAFKA_STORAGE_ERROR => ErrorCode::NOT_COORDINATOR,
        ErrorCode::MESSAGE_TOO_LARGE | ErrorCode::RECORD_LIST_TOO_LARGE | ErrorCode::INVALID_FETCH_SIZE => {
            ErrorCode::UNKNOWN_SERVER_ERROR
        }
        error => error,
    }
}

#[cfg(test)]
mod tests;
