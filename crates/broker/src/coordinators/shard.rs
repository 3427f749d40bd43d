//! One engine with its partition. Requests, timers and commits are serialized by one lock. Callers wait for responses
//! without holding it.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use milena_coordinator::{DeletedTopic, Input, Loader, Now, Runtime, Ticket};
use milena_io::Rng;
use milena_log::{LogError, TxnMarker, VerificationGuard};
use milena_protocol::ErrorCode;
use milena_remote::backup::CommittedEnd;
use milena_remote::backup::shutdown::LastState;
use milena_replica::partition::{AppendError, CommitListener, CommitTicket, Partition};
use milena_types::{LeaderEpoch, Offset};
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::sync::oneshot;

use super::coordinator::{CommitTimeout, CoordinatorEngine, Perform};
use super::{CoordinatorResponse, Shared, marker_error};
use crate::failover::{Doubt, POLL_INTERVAL};

/// One engine with its partition, for one leader epoch.
pub(super) struct Shard<E: CoordinatorEngine> {
    pub(super) partition: Arc<Partition>,
    /// Every append of the shard requires this epoch. It is also the coordinator epoch in transaction markers.
    pub(super) leader_epoch: LeaderEpoch,
    shared: Arc<Shared>,
    /// Performs the engine's effects. Called with no lock held.
    perform: Perform<E>,
    state: Mutex<State<E>>,
    me: Weak<Self>,
}

/// Notifies a shard of commits without keeping it alive.
struct ShardListener<E: CoordinatorEngine>(Weak<Shard<E>>);

enum State<E: CoordinatorEngine> {
    Loading(Loading<E>),
    Active(Box<Active<E>>),
    /// The leadership has ended, or the partition can't be read or written.
    Ended,
}

struct Loading<E: CoordinatorEngine> {
    /// The topics deleted in the meantime.
    deleted: Vec<DeletedTopic>,
    /// The replayed log and its end offset, while the high watermark is below that.
    replayed: Option<Box<(Loader<E>, Offset)>>,
    /// When to repeat a load that failed, in ticks.
    retry_at: Option<i64>,
}

struct Active<E: CoordinatorEngine> {
    runtime: Runtime<E>,
    waiting: FxHashMap<Ticket, Waiter<E::Reply>>,
    /// Request deadlines, in ticks. The value is the offset that must be committed to avoid the timeout.
    deadlines: BTreeMap<(i64, Ticket), Offset>,
    tickets: u64,
    held: Vec<Held<E::Reply>>,
}

/// A reply that waits because this broker may have been replaced.
struct Held<R> {
    response: oneshot::Sender<Result<R, ErrorCode>>,
    reply: R,
    doubt: Doubt,
}

/// A request that has no response yet.
struct Waiter<R> {
    response: oneshot::Sender<Result<R, ErrorCode>>,
    timeout: CommitTimeout,
    /// The request's most recent deadline, in ticks.
    deadline: Option<i64>,
    /// The log end offset at its arrival. A commit beyond it proves that this broker still led afterwards.
    arrived_at: Offset,
}

impl<E: CoordinatorEngine> Active<E> {
    /// Fails requests that have waited too long for a commit and returns the next deadline. The engine is not notified:
    /// the records are in the log and take effect when they are committed.
    fn time_out(&mut self, ticks_ms: i64, high_watermark: Offset) -> Option<i64> {
        let waited = self.waiting.len();
        while let Some(first) = self.deadlines.first_entry()
            && (first.key().0 <= ticks_ms || *first.get() <= high_watermark)
        {
            let ((_, ticket), end_offset) = first.remove_entry();
            if end_offset > high_watermark
                && let Some(waiter) = self.waiting.remove(&ticket)
            {
                // The caller's connection may have closed.
                let _ = waiter.response.send(Err(waiter.timeout.error));
            }
        }
        if self.waiting.len() < waited {
            self.runtime.retain_replies(|ticket| self.waiting.contains_key(&ticket));
        }
        self.deadlines.keys().next().map(|(ticks_ms, _)| *ticks_ms)
    }
}

impl<E: CoordinatorEngine> Shard<E> {
    /// Creates a shard in the loading state, for the partition's current leader epoch.
    pub(super) fn new(partition: Arc<Partition>, shared: Arc<Shared>, perform: Perform<E>) -> Arc<Self> {
        let state = Mutex::new(State::Loading(Loading { deleted: Vec::new(), replayed: None, retry_at: None }));
        let leader_epoch = partition.leader_epoch();
        Arc::new_cyclic(|me| Self { partition, leader_epoch, shared, perform, state, me: Weak::clone(me) })
    }

    /// Whether the leadership that this shard belongs to still lasts.
    pub(super) fn is_current(&self) -> bool {
        !self.partition.is_retired() && self.partition.is_leader() && self.partition.leader_epoch() == self.leader_epoch
    }

    /// Whether the records below `end_offset` are committed; see [`Partition::commit_status`].
    fn commit_status(&self, end_offset: Offset) -> Option<Result<(), ErrorCode>> {
        self.partition.commit_status(CommitTicket { leader_epoch: self.leader_epoch, end_offset })
    }

    /// The high watermark, as far as it commits this shard's records: in another epoch it commits none.
    fn high_watermark(&self) -> Offset {
        let high_watermark = self.partition.high_watermark();
        if self.partition.leader_epoch() == self.leader_epoch { high_watermark } else { Offset::ZERO }
    }

    /// A weak reference to this shard.
    pub(super) fn weak(&self) -> Weak<Self> {
        Weak::clone(&self.me)
    }

    /// Takes the result of replaying the log up to `end`. The shard becomes active once that is committed.
    pub(super) fn replayed(&self, loader: Loader<E>, end: Offset) {
        if let State::Loading(loading) = &mut *self.state.lock() {
            loading.replayed = Some(Box::new((loader, end)));
        }
        self.partition.add_listener(Arc::new(ShardListener(self.weak())));
        self.committed();
    }

    /// Has the load repeated after `backoff_ms`.
    pub(super) fn retry_load(&self, backoff_ms: i64) {
        if let State::Loading(loading) = &mut *self.state.lock() {
            self.shared.alarm.ring(*loading.retry_at.insert(self.shared.ticks_ms() + backoff_ms));
        }
    }

    /// Whether the caller must repeat the load now.
    pub(super) fn take_due_retry(&self) -> bool {
        let State::Loading(loading) = &mut *self.state.lock() else { return false };
        loading.retry_at.take_if(|at| *at <= self.shared.ticks_ms()).is_some()
    }

    /// Advances the engine after the partition's commit status has changed. A follower's fetch calls this on a reactor.
    fn committed(&self) {
        let mut state = self.state.lock();
        let end = match &*state {
            State::Loading(Loading { replayed: Some(replayed), .. }) => replayed.1,
            State::Active(active) => active.runtime.end_offset(),
            State::Loading(_) | State::Ended => return,
        };
        let effects = match (self.commit_status(end), &mut *state) {
            (Some(Err(_)), _) => return self.retire(&mut state),
            (_, State::Active(active)) if active.runtime.next_commit().is_none_or(|at| at > self.high_watermark()) => {
                return;
            }
            (_, State::Active(active)) => self.step(active, None, |_, _| {}, |_, reply| Some(reply)),
            (Some(Ok(())), State::Loading(loading)) => {
                let (active, effects) = self.activate(loading);
                *state = State::Active(active);
                effects
            }
            _ => return,
        };
        drop(state);
        self.perform(effects);
    }

    fn activate(&self, loading: &mut Loading<E>) -> (Box<Active<E>>, Vec<E::Effect>) {
        let (deleted, (loader, _)) = (&loading.deleted, *loading.replayed.take().expect("the log was replayed"));
        let runtime = self.with_input(|input| loader.finish(input));
        let mut active = Box::new(Active {
            runtime,
            waiting: FxHashMap::default(),
            deadlines: BTreeMap::new(),
            tickets: 0,
            held: Vec::new(),
        });
        // Runs before any request, because a request may refer to a new topic with a deleted topic's name.
        let catch_up = |runtime: &mut Runtime<E>, input: &mut Input<'_, E::Settings>| {
            if !deleted.is_empty()
                && let Some(request) = E::topics_deleted(deleted)
            {
                runtime.request(input, Ticket(0), request);
            }
        };
        let effects = self.step(&mut active, None, catch_up, |_, reply| Some(reply));
        (active, effects)
    }

    /// Stops the engine. Pending requests get NOT_COORDINATOR.
    pub(super) fn end(&self) {
        self.retire(&mut self.state.lock());
    }

    /// Drops the engine, and leaves its last state for the broker's shutdown snapshot.
    #[cold]
    fn retire(&self, state: &mut State<E>) {
        let State::Active(active) = std::mem::replace(state, State::Ended) else { return };
        let Partition { topic, index, .. } = &*self.partition;

        let offset = active.runtime.end_offset().0;
        let end = CommittedEnd { topic_id: topic.id, leader_epoch: self.leader_epoch.0, offset };
        let keeps_commits = self.shared.keeps_commits.load(Ordering::Relaxed);
        let commits = keeps_commits.then(|| active.runtime.engine().commits(&self.shared));

        let last = LastState { topic: E::TOPIC.to_owned(), partition: *index, end, commits };
        self.shared.last_states.lock().insert((E::TOPIC, *index), last);
    }

    /// The size of each read while loading the partition, in bytes.
    pub(super) fn load_buffer_bytes(&self) -> i32 {
        E::load_buffer_bytes(&self.shared.metadata.config())
    }

    /// Shows the engine to `read` if it is active, and returns the name of its state. One whose write hangs until
    /// `deadline` is active, and is not shown.
    pub(super) fn inspect(&self, deadline: std::time::Instant, read: &mut dyn FnMut(&E)) -> &'static str {
        match self.state.try_lock_until(deadline).as_deref() {
            Some(State::Active(active)) => read(active.runtime.engine()),
            Some(State::Ended) => return "failed",
            Some(_) => return "loading",
            None => {}
        }
        "active"
    }

    /// Whether the engine has been stopped.
    pub(super) fn has_ended(&self) -> bool {
        matches!(&*self.state.lock(), State::Ended)
    }

    /// Runs a request.
    pub(super) fn request(&self, request: E::Request<'_>) -> CoordinatorResponse<E::Reply> {
        self.request_verified(request, None)
    }

    /// Runs a request that begins a transaction in the partition, with its verification guard.
    pub(super) fn request_verified(
        &self,
        request: E::Request<'_>,
        guard: Option<VerificationGuard>,
    ) -> CoordinatorResponse<E::Reply> {
        let mut state = self.state.lock();
        if !self.is_current() {
            return CoordinatorResponse::Now(Err(ErrorCode::NOT_COORDINATOR));
        }
        let active = match &mut *state {
            State::Active(active) => active,
            State::Loading(_) => return CoordinatorResponse::Now(Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)),
            State::Ended => return CoordinatorResponse::Now(Err(ErrorCode::NOT_COORDINATOR)),
        };
        active.tickets += 1;
        let ticket = Ticket(active.tickets);
        let timeout = active.runtime.engine().commit_timeout(&request, &self.shared.metadata.config());
        let arrived_at = self.partition.log_end_offset();
        let mut own = None;
        let effects = self.step(
            active,
            guard,
            |runtime, input| runtime.request(input, ticket, request),
            |replied, reply| {
                if replied == ticket {
                    own = Some(reply);
                    return None;
                }
                Some(reply)
            },
        );
        let response = match own {
            Some(reply) if self.has_led_since(arrived_at) => CoordinatorResponse::Now(Ok(reply)),
            Some(reply) => {
                let (response, receive) = oneshot::channel();
                self.hold(&mut active.held, response, reply);
                CoordinatorResponse::Later(receive)
            }
            None => {
                let (response, receive) = oneshot::channel();
                active.waiting.insert(ticket, Waiter { response, timeout, deadline: None, arrived_at });
                self.set_deadline(active, ticket);
                CoordinatorResponse::Later(receive)
            }
        };
        drop(state);
        self.perform(effects);
        response
    }

    /// Whether this broker is known to have had no successor when the log ended at `offset`.
    fn has_led_since(&self, offset: Offset) -> bool {
        !self.partition.has_followers()
            || self.high_watermark() > offset
            || self.shared.failover.has_lease(self.shared.env.monotonic())
    }

    #[cold]
    fn hold(
        &self,
        held: &mut Vec<Held<E::Reply>>,
        response: oneshot::Sender<Result<E::Reply, ErrorCode>>,
        reply: E::Reply,
    ) {
        held.push(Held { response, reply, doubt: self.shared.failover.doubt(self.shared.env.monotonic()) });
        if held.len() == 1 {
            self.shared.alarm.ring(self.shared.ticks_ms());
        }
    }

    /// Sends the held replies whose wait is over, and returns when to check the others, in ticks.
    fn release(&self, held: &mut Vec<Held<E::Reply>>, ticks_ms: i64) -> Option<i64> {
        let Shared { failover, env, .. } = &*self.shared;
        for it in held.extract_if(.., |it| failover.is_resolved(&mut it.doubt, &self.partition, &**env.clock())) {
            let leads = self.partition.check_leader(Some(self.leader_epoch)).is_ok();
            // The caller's connection may have closed.
            let _ = it.response.send(if leads { Ok(it.reply) } else { Err(ErrorCode::NOT_COORDINATOR) });
        }
        (!held.is_empty()).then_some(ticks_ms + POLL_INTERVAL.as_millis() as i64)
    }

    /// Makes a pending request time out unless all records written so far are committed in time.
    fn set_deadline(&self, active: &mut Active<E>, ticket: Ticket) {
        let end_offset = active.runtime.end_offset();
        if end_offset > self.high_watermark()
            && let Some(waiter) = active.waiting.get_mut(&ticket)
        {
            let ticks_ms = self.shared.ticks_ms().saturating_add(waiter.timeout.ms.into());
            if let Some(earlier) = waiter.deadline.replace(ticks_ms) {
                active.deadlines.remove(&(earlier, ticket));
            }
            active.deadlines.insert((ticks_ms, ticket), end_offset);
            self.shared.alarm.ring(ticks_ms);
        }
    }

    /// Appends a transaction marker to the partition and notifies the engine.
    ///
    /// # Errors
    /// The error code for the WriteTxnMarkers response. During the load it is NOT_LEADER_OR_FOLLOWER, which Kafka's
    /// coordinators retry.
    pub(super) fn append_marker(&self, marker: &TxnMarker, now_ms: i64) -> Result<CommitTicket, ErrorCode> {
        let mut state = self.state.lock();
        if matches!(*state, State::Loading(_)) {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        let appended = self.partition.append_marker(marker, Some(self.leader_epoch), now_ms);
        let ticket = appended.map_err(|error| self.partition.append_error(&error))?.map_err(marker_error)?;
        if let State::Active(active) = &mut *state {
            active.runtime.transaction_ended(marker.producer_id, marker.end.committed, ticket.end_offset);
        }
        Ok(ticket)
    }

    fn perform(&self, effects: Vec<E::Effect>) {
        effects.into_iter().for_each(|effect| (self.perform)(self, effect));
    }

    /// Notifies the engine of deleted topics.
    pub(super) fn topics_deleted(&self, topics: &[DeletedTopic]) {
        if let State::Loading(loading) = &mut *self.state.lock() {
            return loading.deleted.extend_from_slice(topics);
        }
        if let Some(request) = E::topics_deleted(topics) {
            // The result is ignored: if this fails, offset expiry cleans up later.
            let _ = self.request(request);
        }
    }

    /// Fires the timers that are due and returns the next deadline.
    pub(super) fn fire(&self) -> Option<i64> {
        loop {
            let mut state = self.state.lock();
            let active = match &mut *state {
                State::Active(active) => active,
                State::Loading(loading) => return loading.retry_at,
                State::Ended => return None,
            };
            let ticks_ms = self.shared.ticks_ms();
            let timeout = active.time_out(ticks_ms, self.high_watermark());
            let release = self.release(&mut active.held, ticks_ms);
            let next = active.runtime.next_deadline().into_iter().chain(timeout).chain(release).min()?;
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
        let now_ms = self.shared.env.now_ms();
        self.with_input(|input| {
            event(runtime, input);
            runtime.committed(input, self.high_watermark());
            while let Some(batch) = runtime.next_write() {
                let outcome = self.append(batch, guard, now_ms);
                runtime.written(input, outcome);
                runtime.committed(input, self.high_watermark());
            }
        });
        for (ticket, reply) in runtime.take_replies() {
            if let Some(reply) = take(ticket, reply)
                && let Some(waiter) = active.waiting.remove(&ticket)
            {
                if self.has_led_since(waiter.arrived_at) {
                    // The caller's connection may have closed.
                    let _ = waiter.response.send(Ok(reply));
                } else {
                    self.hold(&mut active.held, waiter.response, reply);
                }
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
        match self.partition.append_as_coordinator(batch, guard, self.leader_epoch, now_ms) {
            Ok((appended, _)) => appended.rejected.first().map_or(Ok(()), |(_, why)| Err(marker_error(*why))),
            Err(_) if !self.is_current() => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
            Err(AppendError::Log(LogError::BatchTooLarge { .. })) => Err(ErrorCode::RECORD_LIST_TOO_LARGE),
            Err(error) => Err(self.partition.append_error(&error)),
        }
    }

    fn with_input<R>(&self, run: impl FnOnce(&mut Input<'_, E::Settings>) -> R) -> R {
        let config = self.shared.metadata.config();
        let settings = E::settings(&self.shared);
        let now = Now { wall_ms: self.shared.env.now_ms(), ticks_ms: self.shared.ticks_ms() };
        run(&mut Input {
            now,
            settings: &settings,
            compression: E::compression(&config),
            max_batch_bytes: self.partition.settings().records.max_batch_bytes,
            random: &mut |bytes| self.shared.env.rng().fill(bytes),
        })
    }
}

impl<E: CoordinatorEngine> CommitListener for ShardListener<E> {
    fn committed(&self) -> bool {
        self.0.upgrade().inspect(|shard| shard.committed()).is_some_and(|shard| !shard.has_ended())
    }
}

#[cfg(test)]
mod tests;
