//! One share partition on its leader. Requests change it on their reactors and start the state write. The changes made
//! while a write is in flight share the next one.

use std::sync::Arc;

use milena_coordinator::share::{
    Acknowledgement, ShareError, ShareKey, SharePartition, StateOperation, StateResult, Stop,
};
use milena_memory::{Lease, Use};
use milena_protocol::ErrorCode;
use milena_replica::partition::Partition;
use milena_types::{LeaderEpoch, Offset};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};

use super::discarded::DiscardLog;
use super::{SessionMember, ShareContext, ShareGroupConfig, limits};
use crate::coordinators::Persister;

/// The result of a partition's acknowledgements, or their pending state write.
pub(crate) type AcknowledgeResponse = Result<Option<oneshot::Receiver<ErrorCode>>, ShareError>;

/// A share partition for one uninterrupted leadership.
pub(crate) struct HostedShare {
    pub(super) key: ShareKey,
    pub partition: Arc<Partition>,
    /// The leader epoch in which the state is read and written.
    pub(super) leader_epoch: LeaderEpoch,
    /// The high watermark before the group's first response from this partition. A new group starts there by default.
    pub(super) latest: Offset,
    pub(super) context: Arc<ShareContext>,
    pub(super) group_changed: Arc<Notify>,
    /// Wakes the background task.
    pub(super) work_due: Notify,
    pub(super) dead_letters_due: Notify,
    pub(super) check_due: Notify,
    state: Mutex<HostedState>,
    /// Its part of the memory for sessions.
    _memory: Lease,
}

pub(super) struct HostedState {
    /// `None` while it is loading. An error is final.
    pub engine: Result<Option<SharePartition>, ErrorCode>,
    /// When the background task wakes by itself, in ticks.
    pub wake_at_ms: i64,
    /// How many sessions have added the partition since the last check for a reset. Nothing is acquired meanwhile.
    pub pending_checks: u64,
    /// `milena.share.delivery.delay.ms`.
    pub delay_ms: i64,
    /// The end of the metadata from which the delay and the engine's back-off were read.
    waits_read_at: Offset,
    /// Its part of the metric of waiting records.
    waiting: i64,
    /// This broker has been the leader in all epochs up to this one.
    led_until: LeaderEpoch,
    /// The acknowledgements that wait for the write in flight.
    writing: Vec<oneshot::Sender<ErrorCode>>,
    /// The acknowledgements that wait for the next write.
    queued: Vec<oneshot::Sender<ErrorCode>>,
    /// The group has no session on this broker.
    is_unused: bool,
    discard_log: DiscardLog,
    /// The engine's part of the memory for jobs.
    jobs: Lease,
}

impl HostedState {
    /// Makes the lease follow the engine, and tells that how far it may grow.
    fn account(&mut self) {
        let Ok(Some(engine)) = &mut self.engine else { return self.jobs.resize(0) };
        self.jobs.resize(engine.bytes());
        engine.max_bytes = limits::max_bytes(&self.jobs);
    }
}

fn respond(waiters: &mut Vec<oneshot::Sender<ErrorCode>>, code: ErrorCode) {
    // A waiter's connection may have closed.
    waiters.drain(..).for_each(|waiter| _ = waiter.send(code));
}

impl HostedShare {
    pub(super) fn new(
        key: ShareKey,
        partition: &Arc<Partition>,
        context: &Arc<ShareContext>,
        group_changed: &Arc<Notify>,
        memory: Lease,
    ) -> Arc<Self> {
        let (leader_epoch, writing, queued) = (partition.leader_epoch(), Vec::new(), Vec::new());
        let state = HostedState {
            engine: Ok(None),
            wake_at_ms: 0,
            pending_checks: 0,
            delay_ms: 0,
            waits_read_at: Offset(-1),
            waiting: 0,
            led_until: leader_epoch,
            writing,
            queued,
            is_unused: false,
            discard_log: DiscardLog::default(),
            jobs: context.env.memory(Use::ShareJobs).empty(),
        };
        Arc::new(Self {
            key,
            partition: Arc::clone(partition),
            leader_epoch,
            latest: partition.high_watermark(),
            context: Arc::clone(context),
            group_changed: Arc::clone(group_changed),
            work_due: Notify::new(),
            dead_letters_due: Notify::new(),
            check_due: Notify::new(),
            state: Mutex::new(state),
            _memory: memory,
        })
    }

    /// Locks the state, and closes it if the leadership has ended. Another broker may have led in a skipped epoch.
    pub(super) fn lock(&self) -> MutexGuard<'_, HostedState> {
        let (mut state, partition) = (self.state.lock(), &self.partition);
        let epoch = partition.leader_epoch();
        if partition.is_retired() {
            self.close(&mut state, partition.retired_error());
        } else if !partition.is_leader() || epoch > state.led_until.next() {
            self.close(&mut state, ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        state.led_until = epoch;
        state
    }

    fn close(&self, state: &mut HostedState, code: ErrorCode) {
        if state.engine.is_ok() {
            state.engine = Err(code);
            state.account();
            self.context.waiting.update(&mut state.waiting, 0);
            state.discard_log.write(&self.key.group, &self.partition);
            respond(&mut state.writing, code);
            respond(&mut state.queued, code);
            self.group_changed.notify_waiters();
            self.work_due.notify_one();
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.lock().engine.is_err()
    }

    /// Closes the share partition if it is unused and has nothing left to write. Returns whether it is closed.
    pub(super) fn try_unload(&self, is_unused: bool) -> bool {
        let mut state = self.lock();
        state.is_unused = is_unused;
        if is_unused && state.engine.iter().flatten().all(SharePartition::is_idle) {
            self.close(&mut state, ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        state.engine.is_err()
    }

    /// Has the background task check that the state was not reset since it was loaded.
    pub(super) fn request_check(&self) {
        self.lock().pending_checks += 1;
        self.check_due.notify_one();
    }

    /// Ends the load.
    pub(super) fn activate(&self, loaded: SharePartition) {
        let mut state = self.lock();
        if let Ok(engine) = &mut state.engine {
            *engine = Some(loaded);
        }
        state.account();
        drop(state);

        self.group_changed.notify_waiters();
    }

    /// Closes the share partition after an error that a retry would not cure. The next fetch loads it again.
    pub(super) fn fail(&self, error: &ShareError) {
        let code = match error.code {
            ErrorCode::FENCED_LEADER_EPOCH | ErrorCode::FENCED_STATE_EPOCH => ErrorCode::NOT_LEADER_OR_FOLLOWER,
            // Any client can cause this one, by fetching a partition that its group was never assigned.
            ErrorCode::INVALID_REQUEST if !self.context.may_warn() => ErrorCode::UNKNOWN_SERVER_ERROR,
            _ => {
                tracing::warn!(group = ?self.key.group, partition = %self.partition, %error, "a share partition has failed");
                ErrorCode::UNKNOWN_SERVER_ERROR
            }
        };
        self.close(&mut self.lock(), code);
    }

    /// Gives a loaded engine the group's current configs, and its current memory.
    pub(super) fn configure(&self, state: &mut HostedState, config: &ShareGroupConfig) {
        state.account();
        let Ok(Some(engine)) = &mut state.engine else { return };
        engine.rules = config.rules;
        if config.metadata_end > state.waits_read_at {
            state.waits_read_at = config.metadata_end;
            let (backoff, delay_ms) = self.context.waits(&self.key.group, &config.rules, &self.partition);
            engine.set_backoff(backoff);
            state.delay_ms = delay_ms;
        }
    }

    /// The limit that keeps new records from being delivered, if there are any.
    pub(super) fn stop(&self) -> Option<Stop> {
        let mut state = self.lock();
        state.account();
        let engine = state.engine.as_ref().ok()?.as_ref()?;
        engine.stop().filter(|_| engine.first_new_offset() < self.partition.high_watermark())
    }

    /// Makes the background task wake in time for a lock that begins at `now_ms`, and for the end of the first wait.
    pub(super) fn watch_deadlines(&self, state: &HostedState, now_ms: i64) {
        let Ok(Some(engine)) = &state.engine else { return };
        if engine.next_due_ms().min(now_ms + i64::from(engine.rules.lock_duration_ms)) < state.wake_at_ms {
            self.work_due.notify_one();
        }
    }

    /// Updates the metric of waiting records.
    pub(super) fn count_waiting(&self, state: &mut HostedState) {
        if let Ok(Some(engine)) = &state.engine
            && state.waiting != engine.waiting()
        {
            self.context.waiting.update(&mut state.waiting, engine.waiting());
        }
    }

    /// Applies valid acknowledgements.
    pub(crate) fn acknowledge(
        self: &Arc<Self>,
        member: &SessionMember,
        batches: &[Acknowledgement<'_>],
        config: &ShareGroupConfig,
    ) -> AcknowledgeResponse {
        let (now_ms, mut state) = (self.context.ticks_ms(), self.lock());
        self.configure(&mut state, config);
        let engine = state.engine.as_mut().map_err(|code| *code)?.as_mut().ok_or(ErrorCode::INVALID_RECORD_STATE)?;
        let (waiter, response) = engine.acknowledge(&member.id, batches, now_ms)?.then(oneshot::channel).unzip();
        state.queued.extend(waiter);
        self.watch_deadlines(&state, now_ms);
        self.flush(state);
        Ok(response)
    }

    /// Releases a member's records, and leaves the write to the background task.
    pub(super) fn release_member(&self, member: &Arc<str>) {
        if let Ok(Some(engine)) = &mut self.lock().engine {
            engine.release_member(member, self.context.ticks_ms());
            if engine.needs_write() {
                self.work_due.notify_one();
            }
        }
    }

    /// Unlocks the state and writes its changes, unless a write is in flight.
    pub(super) fn flush(self: &Arc<Self>, mut state: MutexGuard<'_, HostedState>) {
        state.account();
        self.report_discarded(&mut state);

        let Some(change) = state.engine.iter_mut().flatten().find_map(SharePartition::take_write) else { return };
        let HostedState { writing, queued, .. } = &mut *state;
        writing.append(queued);
        drop(state);
        let share = Arc::downgrade(self);
        let done = Box::new(move |result| _ = share.upgrade().inspect(|share| share.written(&result)));
        self.context.coordinators.persister().submit(self.key.clone(), StateOperation::Write(change), done);
    }

    /// The background task flushes whenever it wakes, so a line that is held back needs no timer.
    fn report_discarded(&self, state: &mut HostedState) {
        let HostedState { engine: Ok(Some(engine)), discard_log, .. } = state else { return };

        let discarded = engine.take_discarded();
        if discarded.count > 0 {
            self.context.discarded.0.add(discarded.count);
            discard_log.pending.merge(discarded);
        }
        if discard_log.pending.count > 0 {
            discard_log.write_if_due(&self.key.group, &self.partition, self.context.ticks_ms());
        }
    }

    fn written(&self, result: &StateResult) {
        let code = match result {
            Ok(_) => ErrorCode::NONE,
            Err(error) if Persister::is_retriable(error.code) => ErrorCode::COORDINATOR_NOT_AVAILABLE,
            Err(error) => return self.fail(error),
        };
        let mut state = self.state.lock();
        self.count_waiting(&mut state);
        let HostedState { engine: Ok(Some(engine)), writing, is_unused, wake_at_ms, .. } = &mut *state else { return };
        let before = engine.next_offset();
        engine.written(result.is_ok());
        respond(writing, code);
        if engine.next_offset() != before {
            self.group_changed.notify_waiters();
        }
        if engine.dead_letters().next().is_some() {
            self.dead_letters_due.notify_one();
        }
        // The next write does not start here, because other reactors could keep this one writing for ever.
        if engine.needs_write() || *is_unused || engine.next_due_ms() < *wake_at_ms {
            self.work_due.notify_one();
        }
        state.account();
    }
}
