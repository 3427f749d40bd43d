//! One engine with its partition. Requests, timers and commits are serialized by one lock. Callers wait for responses
//! without holding it.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use milena_coordinator::{Input, Now, Runtime, Ticket};
use milena_io::{RealRng, Rng};
use milena_log::{LogError, Marker, VerificationGuard};
use milena_net::{Outgoing, Pipelining, Replies, Reply};
use milena_protocol::ErrorCode;
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::sync::oneshot;

use super::Shared;
use super::coordinator::{CommitTimeout, CoordinatorEngine, Perform};
use super::marker_error;
use crate::dispatch::frame;
use crate::partition::{CommitListener, Partition};
use crate::request::{Call, Header, RequestError};

/// A coordinator's response or error.
pub enum Answer<R> {
    /// Available immediately.
    Now(Result<R, ErrorCode>),
    /// Delivered later.
    Later(oneshot::Receiver<Result<R, ErrorCode>>),
}

impl<R> Answer<R> {
    /// Waits for the response.
    ///
    /// # Errors
    /// The coordinator's error, or NOT_COORDINATOR if it stops before responding.
    pub async fn get(self) -> Result<R, ErrorCode> {
        match self {
            Self::Now(answer) => answer,
            Self::Later(answer) => answer.await.unwrap_or(Err(ErrorCode::NOT_COORDINATOR)),
        }
    }

    /// Sends the response as soon as it is available. Later requests on the connection wait until then.
    ///
    /// # Errors
    /// Those of `write`.
    pub fn send(
        self,
        call: &Call<'_>,
        replies: &mut Replies<'_>,
        write: impl FnOnce(&Header<'_>, Result<R, ErrorCode>, &mut Outgoing) -> Result<(), RequestError> + 'static,
    ) -> Result<(), RequestError>
    where
        R: 'static,
    {
        if let Self::Now(answer) = self {
            return replies.try_ready(|out| write(&call.header, answer, out));
        }
        let header = call.header.detached();
        let reply = async move {
            let answer = self.get().await;
            frame(|out| write(&header, answer, out)).unwrap_or_else(|refusal| Reply::close(refusal.to_string()))
        };
        replies.later(reply, Pipelining::Hold);
        Ok(())
    }
}

/// One engine with its partition.
pub(super) struct Shard<E: CoordinatorEngine> {
    pub(super) partition: Arc<Partition>,
    shared: Arc<Shared>,
    /// Performs the engine's effects. Called with no lock held.
    perform: Perform<E>,
    state: Mutex<State<E>>,
    me: Weak<Self>,
}

/// Notifies a shard of commits without keeping it alive.
struct ShardListener<E: CoordinatorEngine>(Weak<Shard<E>>);

enum State<E: CoordinatorEngine> {
    /// The partition is being replayed. Holds the topics deleted in the meantime.
    Loading(Vec<String>),
    Active(Box<Active<E>>),
    /// The partition is gone, or can't be read or written.
    Ended,
}

struct Active<E: CoordinatorEngine> {
    runtime: Runtime<E>,
    waiting: FxHashMap<Ticket, Waiter<E::Reply>>,
    /// Request deadlines, in ticks. The value is the offset that must be committed to avoid the timeout.
    deadlines: BTreeMap<(i64, Ticket), i64>,
    tickets: u64,
}

/// A request that has no response yet.
struct Waiter<R> {
    answer: oneshot::Sender<Result<R, ErrorCode>>,
    timeout: CommitTimeout,
    /// The request's most recent deadline, in ticks.
    deadline: Option<i64>,
}

impl<E: CoordinatorEngine> Active<E> {
    /// Fails requests that have waited too long for a commit and returns the next deadline. The engine is not notified:
    /// the records are in the log and take effect when they are committed.
    fn time_out(&mut self, ticks_ms: i64, high_watermark: i64) -> Option<i64> {
        let waited = self.waiting.len();
        while let Some(first) = self.deadlines.first_entry()
            && (first.key().0 <= ticks_ms || *first.get() <= high_watermark)
        {
            let ((_, ticket), end_offset) = first.remove_entry();
            if end_offset > high_watermark
                && let Some(waiter) = self.waiting.remove(&ticket)
            {
                // The caller's connection may have closed.
                let _ = waiter.answer.send(Err(waiter.timeout.error));
            }
        }
        if self.waiting.len() < waited {
            self.runtime.retain_replies(|ticket| self.waiting.contains_key(&ticket));
        }
        self.deadlines.keys().next().map(|(ticks_ms, _)| *ticks_ms)
    }
}

impl<E: CoordinatorEngine> Shard<E> {
    /// Creates a shard in the loading state.
    pub(super) fn new(partition: Arc<Partition>, shared: Arc<Shared>, perform: Perform<E>) -> Arc<Self> {
        let state = Mutex::new(State::Loading(Vec::new()));
        Arc::new_cyclic(|me| Self { partition, shared, perform, state, me: Weak::clone(me) })
    }

    /// A weak reference to this shard.
    pub(super) fn weak(&self) -> Weak<Self> {
        Weak::clone(&self.me)
    }

    /// Activates the shard with the loaded runtime that `finish` returns.
    pub(super) fn loaded(&self, finish: impl FnOnce(&mut Input<'_, E::Settings>) -> Runtime<E>) {
        let mut state = self.state.lock();
        let State::Loading(deleted) = &mut *state else { return };
        let deleted = std::mem::take(deleted);
        let runtime = self.with_input(finish);
        let mut active =
            Box::new(Active { runtime, waiting: FxHashMap::default(), deadlines: BTreeMap::new(), tickets: 0 });
        self.partition.add_listener(Arc::new(ShardListener(self.weak())));
        // Runs before any request, because a request may refer to a new topic with a deleted topic's name.
        let catch_up = |runtime: &mut Runtime<E>, input: &mut Input<'_, E::Settings>| {
            if !deleted.is_empty()
                && let Some(request) = E::topics_deleted(&deleted)
            {
                runtime.request(input, Ticket(0), request);
            }
        };
        let effects = self.step(&mut active, None, catch_up, |_, reply| Some(reply));
        *state = State::Active(active);
        drop(state);
        self.perform(effects);
    }

    /// Stops the engine. Pending requests get NOT_COORDINATOR.
    pub(super) fn end(&self) {
        *self.state.lock() = State::Ended;
    }

    /// The size of each read while loading the partition, in bytes.
    pub(super) fn load_buffer_bytes(&self) -> i32 {
        E::load_buffer_bytes(&self.shared.live.config.load())
    }

    /// Whether the engine has been stopped.
    pub(super) fn has_ended(&self) -> bool {
        matches!(&*self.state.lock(), State::Ended)
    }

    /// Runs a request.
    pub(super) fn request(&self, request: E::Request<'_>) -> Answer<E::Reply> {
        self.request_verified(request, None)
    }

    /// Runs a request that begins a transaction in the partition, with its verification guard.
    pub(super) fn request_verified(
        &self,
        request: E::Request<'_>,
        guard: Option<VerificationGuard>,
    ) -> Answer<E::Reply> {
        let mut state = self.state.lock();
        if self.partition.is_retired() {
            return Answer::Now(Err(ErrorCode::NOT_COORDINATOR));
        }
        let active = match &mut *state {
            State::Active(active) => active,
            State::Loading(_) => return Answer::Now(Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)),
            State::Ended => return Answer::Now(Err(ErrorCode::NOT_COORDINATOR)),
        };
        active.tickets += 1;
        let ticket = Ticket(active.tickets);
        let timeout = active.runtime.engine().commit_timeout(&request, &self.shared.live.config.load());
        let mut own = None;
        let effects = self.step(
            active,
            guard,
            |runtime, input| runtime.request(input, ticket, request),
            |answered, reply| {
                if answered == ticket {
                    own = Some(reply);
                    return None;
                }
                Some(reply)
            },
        );
        let answer = match own {
            Some(reply) => Answer::Now(Ok(reply)),
            None => self.wait(active, ticket, timeout),
        };
        drop(state);
        self.perform(effects);
        answer
    }

    /// Registers a waiter for the response to `ticket`.
    fn wait(&self, active: &mut Active<E>, ticket: Ticket, timeout: CommitTimeout) -> Answer<E::Reply> {
        let (answer, receive) = oneshot::channel();
        active.waiting.insert(ticket, Waiter { answer, timeout, deadline: None });
        self.set_deadline(active, ticket);
        Answer::Later(receive)
    }

    /// Makes a pending request time out unless all records written so far are committed in time.
    fn set_deadline(&self, active: &mut Active<E>, ticket: Ticket) {
        let end_offset = active.runtime.end_offset();
        if end_offset > self.partition.high_watermark()
            && let Some(waiter) = active.waiting.get_mut(&ticket)
        {
            let ticks_ms = self.shared.ticks_ms().saturating_add(waiter.timeout.ms.into());
            waiter.deadline = Some(ticks_ms);
            active.deadlines.insert((ticks_ms, ticket), end_offset);
            self.shared.alarm.ring(ticks_ms);
        }
    }

    /// Appends a transaction marker to the partition and notifies the engine. Returns the offset after the marker.
    ///
    /// # Errors
    /// The error code for the WriteTxnMarkers response.
    pub(super) fn append_marker(&self, marker: &Marker, now_ms: i64) -> Result<i64, ErrorCode> {
        let mut state = self.state.lock();
        if matches!(*state, State::Loading(_)) {
            return Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
        }
        let end = self.partition.append_marker(marker, now_ms).map_err(|_| self.partition.failure_error())?;
        let end = end.map_err(marker_error)?;
        if let State::Active(active) = &mut *state {
            active.runtime.transaction_ended(marker.producer_id, marker.end.committed, end);
        }
        Ok(end)
    }

    fn perform(&self, effects: Vec<E::Effect>) {
        effects.into_iter().for_each(|effect| (self.perform)(self, effect));
    }

    /// Notifies the engine of deleted topics.
    pub(super) fn topics_deleted(&self, names: &[String]) {
        if let State::Loading(deleted) = &mut *self.state.lock() {
            return deleted.extend_from_slice(names);
        }
        if let Some(request) = E::topics_deleted(names) {
            // The result is ignored: if this fails, offset expiry cleans up later.
            let _ = self.request(request);
        }
    }

    /// Fires the timers that are due and returns the next deadline.
    pub(super) fn fire(&self) -> Option<i64> {
        loop {
            let mut state = self.state.lock();
            let State::Active(active) = &mut *state else { return None };
            let ticks_ms = self.shared.ticks_ms();
            let timeout = active.time_out(ticks_ms, self.partition.high_watermark());
            let next = active.runtime.next_deadline().into_iter().chain(timeout).min()?;
            if next > ticks_ms {
                return Some(next);
            }
            let fire = |runtime: &mut Runtime<E>, input: &mut Input<'_, E::Settings>| {
                runtime.fire(input);
            };
            let effects = self.step(active, None, fire, |_, reply| Some(reply));
            drop(state);
            self.perform(effects);
        }
    }

    /// Runs an event through the engine, appends its writes and delivers its replies. A reply that `take` returns goes
    /// to its waiter. Returns the engine's effects.
    fn step(
        &self,
        active: &mut Active<E>,
        guard: Option<VerificationGuard>,
        event: impl FnOnce(&mut Runtime<E>, &mut Input<'_, E::Settings>),
        mut take: impl FnMut(Ticket, E::Reply) -> Option<E::Reply>,
    ) -> Vec<E::Effect> {
        let runtime = &mut active.runtime;
        let now_ms = self.shared.clock.now_ms();
        self.with_input(|input| {
            event(runtime, input);
            runtime.committed(input, self.partition.high_watermark());
            while let Some(batch) = runtime.next_write() {
                let outcome = self.append(batch, guard, now_ms);
                runtime.written(input, outcome);
                runtime.committed(input, self.partition.high_watermark());
            }
        });
        for (ticket, reply) in runtime.take_replies() {
            if let Some(reply) = take(ticket, reply)
                && let Some(waiter) = active.waiting.remove(&ticket)
            {
                // The caller's connection may have closed.
                let _ = waiter.answer.send(Ok(reply));
                if let Some(ticks_ms) = waiter.deadline {
                    active.deadlines.remove(&(ticks_ms, ticket));
                }
            }
        }
        if let Some(at) = runtime.next_deadline() {
            self.shared.alarm.ring(at);
        }
        for ticket in runtime.take_awaiting() {
            self.set_deadline(active, ticket);
        }
        active.runtime.take_effects()
    }

    fn append(&self, batch: &mut [u8], guard: Option<VerificationGuard>, now_ms: i64) -> Result<(), ErrorCode> {
        match self.partition.append_as_coordinator(batch, guard, now_ms) {
            Ok(appended) => appended.unwritten.first().map_or(Ok(()), |(_, why)| Err(marker_error(*why))),
            Err(_) if self.partition.is_retired() => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
            Err(LogError::BatchTooLarge { .. }) => Err(ErrorCode::RECORD_LIST_TOO_LARGE),
            Err(_) => Err(ErrorCode::KAFKA_STORAGE_ERROR),
        }
    }

    fn with_input<R>(&self, run: impl FnOnce(&mut Input<'_, E::Settings>) -> R) -> R {
        let config = self.shared.live.config.load();
        let settings = E::settings(&self.shared.live);
        let now = Now { wall_ms: self.shared.clock.now_ms(), ticks_ms: self.shared.ticks_ms() };
        run(&mut Input {
            now,
            settings: &settings,
            compression: E::compression(&config),
            max_batch_bytes: self.partition.settings().records.max_batch_bytes,
            random: &mut |bytes| RealRng.fill(bytes),
        })
    }
}

impl<E: CoordinatorEngine> Shard<E> {
    fn committed(&self) {
        let mut state = self.state.lock();
        let State::Active(active) = &mut *state else { return };
        if self.partition.commit_status(active.runtime.end_offset()).is_some_and(|answer| answer.is_err()) {
            *state = State::Ended;
            return;
        }
        let effects = self.step(active, None, |_, _| {}, |_, reply| Some(reply));
        drop(state);
        self.perform(effects);
    }
}

impl<E: CoordinatorEngine> CommitListener for ShardListener<E> {
    fn committed(&self) -> bool {
        self.0.upgrade().map(|shard| shard.committed()).is_some()
    }
}

#[cfg(test)]
mod tests;
