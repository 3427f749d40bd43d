//! One engine with its partition. The shard's lock is taken by reactors, so only cheap events run under it: those that
//! the engine knows to be small. Any other event is queued, and the engine is lent to a pool for it (`lending`). Callers
//! wait for responses without holding the lock.
//!
//! | state | a request |
//! |---|---|
//! | loading | gets COORDINATOR_LOAD_IN_PROGRESS |
//! | running, with the engine here and no event queued | runs at once if it is cheap, and is queued otherwise |
//! | running, with the engine lent or events queued | is queued, so that it overtakes nothing |
//! | ended | gets NOT_COORDINATOR |

mod active;
mod lending;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use milena_coordinator::{DeletedTopic, Loader, Ticket};
use milena_log::{TxnMarker, VerificationGuard};
use milena_memory::Use;
use milena_protocol::ErrorCode;
use milena_remote::backup::CommittedEnd;
use milena_remote::backup::shutdown::LastState;
use milena_replica::partition::{CommitListener, CommitTicket, Partition};
use milena_types::{LeaderEpoch, Offset};
use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::sync::oneshot;

use super::coordinator::{CoordinatorEngine, Perform};
use super::{CoordinatorResponse, Shared};
use active::Active;
use lending::{Event, Running};

/// One engine with its partition, for one leader epoch.
pub(super) struct Shard<E: CoordinatorEngine> {
    pub(super) partition: Arc<Partition>,
    /// Every append of the shard requires this epoch. It is also the coordinator epoch in transaction markers.
    pub(super) leader_epoch: LeaderEpoch,
    shared: Arc<Shared>,
    /// Performs the engine's effects. Called with no lock held.
    perform: Perform<E>,
    state: Mutex<State<E>>,
    /// Signalled when a lent engine returns, or the shard ends.
    returned: Condvar,
    /// The engine's state may be half changed, so it handles nothing more, and its coordinator replaces the shard.
    has_panicked: AtomicBool,
    me: Weak<Self>,
}

/// Notifies a shard of commits without keeping it alive.
struct ShardListener<E: CoordinatorEngine>(Weak<Shard<E>>);

enum State<E: CoordinatorEngine> {
    Loading(Loading<E>),
    Running(Running<E>),
    /// The leadership has ended, or the partition can't be read or written. The engine may still be lent.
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

impl<E: CoordinatorEngine> Shard<E> {
    /// Creates a shard in the loading state, for the partition's current leader epoch.
    pub(super) fn new(partition: Arc<Partition>, shared: Arc<Shared>, perform: Perform<E>) -> Arc<Self> {
        let state = Mutex::new(State::Loading(Loading { deleted: Vec::new(), replayed: None, retry_at: None }));
        let leader_epoch = partition.leader_epoch();
        Arc::new_cyclic(|me| Self {
            partition,
            leader_epoch,
            shared,
            perform,
            state,
            returned: Condvar::new(),
            has_panicked: AtomicBool::new(false),
            me: Weak::clone(me),
        })
    }

    /// Whether the leadership that this shard belongs to still lasts, and it may serve it.
    pub(super) fn is_current(&self) -> bool {
        let partition = &self.partition;
        !partition.is_retired()
            && partition.is_leader()
            && partition.leader_epoch() == self.leader_epoch
            && !self.has_panicked()
    }

    pub(super) fn has_panicked(&self) -> bool {
        self.has_panicked.load(Ordering::Acquire)
    }

    #[cold]
    fn note_panic(&self) {
        if !self.has_panicked.swap(true, Ordering::AcqRel) {
            tracing::error!(partition = %self.partition, "a coordinator has panicked, and is loaded again");
            self.shared.alarm.ring(self.shared.ticks_ms());
        }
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

    /// Whether a former leader of the partition may still respond from its own state.
    pub(super) fn awaits_predecessor(&self) -> bool {
        self.shared.failover.awaits_predecessor(&self.partition, self.shared.env.monotonic())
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
            State::Running(Running { active: Some(active), .. }) => active.runtime.end_offset(),
            // The borrower of an engine calls this when it has returned it.
            State::Loading(_) | State::Running(_) | State::Ended => return,
        };

        match (self.commit_status(end), &mut *state) {
            (Some(Err(_)), _) => self.end_locked(state),
            (Some(Ok(())), State::Loading(_)) => self.activate(state),
            (_, State::Running(running)) => {
                let high_watermark = self.high_watermark();
                let is_due =
                    |active: &&mut Active<E>| active.runtime.next_commit().is_some_and(|at| at <= high_watermark);
                let Some(active) = running.idle().filter(is_due) else { return };
                if !active.runtime.is_cheap_to_commit(high_watermark) {
                    return self.enqueue(state, Event::Commit);
                }

                self.advance(active, |_, _| {});
                let effects = active.runtime.take_effects();
                drop(state);
                self.perform(effects);
            }
            _ => {}
        }
    }

    /// Starts the engine of a shard whose replayed records are committed. Until that is done, it counts as lent.
    fn activate(&self, mut state: MutexGuard<'_, State<E>>) {
        let State::Loading(loading) = std::mem::replace(&mut *state, State::Running(Running::lent())) else {
            unreachable!("a shard is activated once");
        };
        drop(state);

        let (loader, end) = *loading.replayed.expect("the log was replayed");
        let shard = self.strong();
        let start = move || {
            let _essential = shard.shared.env.fatal().guard("coordinator");
            let runtime = shard.with_input(&shard.moment(), |input| loader.finish(input));
            let mut active = Active::new(runtime, shard.shared.env.memory(Use::ShareJobs).empty());
            // Runs before any request, because a request may refer to a new topic with a deleted topic's name.
            shard.advance(&mut active, |runtime, input| {
                if !loading.deleted.is_empty()
                    && let Some(request) = E::topics_deleted(&loading.deleted)
                {
                    runtime.request(input, Ticket(0), request);
                }
            });
            shard.take_back(active);
        };

        // The start sets a timer for each member and transaction, and a new partition has none.
        if end == Offset::ZERO { start() } else { self.shared.pool.run(start) }
    }

    fn strong(&self) -> Arc<Self> {
        self.me.upgrade().expect("a shard is called through its `Arc`")
    }

    /// Stops the engine, without waiting for one that is lent. Pending requests get NOT_COORDINATOR.
    pub(super) fn end(&self) {
        self.end_locked(self.state.lock());
    }

    #[cold]
    fn end_locked(&self, mut state: MutexGuard<'_, State<E>>) {
        let mut before = std::mem::replace(&mut *state, State::Ended);
        if let State::Running(Running { active: Some(active), .. }) = &mut before {
            self.retire(active);
        }
        self.returned.notify_all();
        drop(state);

        // Freeing a large engine takes milliseconds.
        if let State::Running(Running { active: Some(active), .. }) = before {
            self.shared.pool.run(move || drop(active));
        }
    }

    /// Fails the requests that wait for an engine that has ended, and leaves its last state for the broker's shutdown
    /// snapshot.
    #[cold]
    fn retire(&self, active: &mut Active<E>) {
        active.drop_waiters();
        if self.has_panicked() {
            return;
        }
        let Partition { topic, index, .. } = &*self.partition;

        let offset = active.runtime.end_offset().0;
        let end = CommittedEnd { topic_id: topic.id, leader_epoch: self.leader_epoch.0, offset };
        let keeps_commits = self.shared.keeps_commits.load(Ordering::Relaxed);
        let commits = keeps_commits.then(|| active.runtime.engine().commits(&self.shared));

        let last = LastState { topic: E::TOPIC.to_owned(), partition: *index, end, commits };
        let mut last_states = self.shared.last_states.lock();
        // A lent engine may return after its successor has ended.
        let is_outdated =
            |known: &LastState| known.end.topic_id == topic.id && known.end.leader_epoch > self.leader_epoch.0;
        if !last_states.get(&(E::TOPIC, *index)).is_some_and(is_outdated) {
            last_states.insert((E::TOPIC, *index), last);
        }
    }

    /// The size of each read while loading the partition, in bytes.
    pub(super) fn load_buffer_bytes(&self) -> i32 {
        E::load_buffer_bytes(&self.shared.metadata.config())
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
        let running = match &mut *state {
            State::Running(running) => running,
            State::Loading(_) => return CoordinatorResponse::Now(Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)),
            State::Ended => return CoordinatorResponse::Now(Err(ErrorCode::NOT_COORDINATOR)),
        };

        let moment = self.moment();
        let Some(active) = running.idle().filter(|active| self.is_cheap(active, &moment, &request)) else {
            drop(state);
            return self.queue_request(request, guard);
        };
        let response = match self.handle(active, &moment, request, guard) {
            Ok(reply) => CoordinatorResponse::Now(Ok(reply)),
            Err(unanswered) => {
                let (response, receive) = oneshot::channel();
                self.answer_later(active, unanswered, response);
                CoordinatorResponse::Later(receive)
            }
        };

        let effects = active.runtime.take_effects();
        drop(state);
        self.perform(effects);
        response
    }

    /// Copies a request into the queue. The copy is made without the lock, because it may be large.
    #[cold]
    fn queue_request(
        &self,
        request: E::Request<'_>,
        guard: Option<VerificationGuard>,
    ) -> CoordinatorResponse<E::Reply> {
        let (response, receive) = oneshot::channel();
        let event = Event::Request { request: E::to_queued(request), guard, response };
        self.enqueue(self.state.lock(), event);
        CoordinatorResponse::Later(receive)
    }

    /// Appends a transaction marker to the partition and notifies the engine. An error is the code for the WriteTxnMarkers
    /// response. During the load it is NOT_LEADER_OR_FOLLOWER, which Kafka's coordinators retry.
    pub(super) fn append_marker(&self, marker: &TxnMarker) -> CoordinatorResponse<CommitTicket> {
        let mut state = self.state.lock();
        let running = match &mut *state {
            State::Running(running) => running,
            State::Loading(_) => return CoordinatorResponse::Now(Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)),
            State::Ended => return CoordinatorResponse::Now(self.write_marker(None, marker)),
        };

        if let Some(active) = running.idle().filter(|it| it.runtime.engine().is_cheap_to_end(marker.producer_id)) {
            return CoordinatorResponse::Now(self.write_marker(Some(active), marker));
        }
        let (response, receive) = oneshot::channel();
        self.enqueue(state, Event::Marker { marker: *marker, response });
        CoordinatorResponse::Later(receive)
    }

    fn perform(&self, effects: Vec<E::Effect>) {
        for effect in effects {
            (self.perform)(self, effect);
        }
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

    /// Has the timers fired that are due. Returns the next deadline, unless the pool will ring the alarm for it.
    pub(super) fn fire(&self) -> Option<i64> {
        let mut state = self.state.lock();
        let running = match &mut *state {
            State::Running(running) => running,
            State::Loading(loading) => return loading.retry_at,
            State::Ended => return None,
        };

        if let Some(active) = running.idle() {
            let ticks_ms = self.shared.ticks_ms();
            let next = self.end_waits(active, ticks_ms)?;
            if next > ticks_ms {
                return Some(next);
            }
        }
        self.enqueue(state, Event::Timer);
        None
    }
}

impl<E: CoordinatorEngine> CommitListener for ShardListener<E> {
    fn committed(&self) -> bool {
        self.0.upgrade().inspect(|shard| shard.committed()).is_some_and(|shard| !shard.has_ended())
    }
}

#[cfg(test)]
mod tests;
