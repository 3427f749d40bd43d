//! An engine that serves requests, with the callers that wait for it. Its holder runs events through it: a reactor under
//! the shard's lock, or a thread that has borrowed it.

use std::collections::BTreeMap;

use milena_coordinator::{Input, Now, Runtime, Ticket};
use milena_io::Rng;
use milena_log::{LogError, TxnMarker, VerificationGuard};
use milena_memory::Lease;
use milena_protocol::ErrorCode;
use milena_records::{BatchMut, TimestampType};
use milena_replica::partition::{AppendError, CommitTicket};
use milena_types::Offset;
use rustc_hash::FxHashMap;
use tokio::sync::oneshot;

use super::{CoordinatorEngine, Shard};
use crate::coordinators::coordinator::CommitTimeout;
use crate::coordinators::{Shared, marker_error};
use crate::failover::{Doubt, POLL_INTERVAL, Resolution};

/// Where the response to a request goes.
pub(super) type Responder<R> = oneshot::Sender<Result<R, ErrorCode>>;

pub(super) struct Active<E: CoordinatorEngine> {
    pub(super) runtime: Runtime<E>,
    waiting: FxHashMap<Ticket, Waiter<E::Reply>>,
    /// Request deadlines, in ticks. The value is the offset that must be committed to avoid the timeout.
    deadlines: BTreeMap<(i64, Ticket), Offset>,
    tickets: u64,
    held: Vec<Held<E::Reply>>,
    /// Stored state cannot be refused. Beyond the share, it stops this node's share partitions instead.
    jobs: Lease,
}

/// A reply that waits because this broker may have been replaced.
struct Held<R> {
    response: Responder<R>,
    reply: R,
    doubt: Doubt,
}

/// A request that has no response yet.
struct Waiter<R> {
    response: Responder<R>,
    timeout: CommitTimeout,
    /// The request's most recent deadline, in ticks.
    deadline: Option<i64>,
    /// The log end offset at its arrival. A commit beyond it proves that this broker still led afterwards.
    arrived_at: Offset,
}

/// The settings and the time of an event.
pub(super) struct Moment<E: CoordinatorEngine> {
    pub(super) settings: E::Settings,
    pub(super) now: Now,
}

/// A request that the engine has handled, whose response cannot be sent yet.
pub(super) enum Unanswered<R> {
    /// This broker may have been replaced.
    Doubted(R),
    /// The engine replies later.
    Pending { ticket: Ticket, timeout: CommitTimeout, arrived_at: Offset },
}

/// Notices a panic on a reactor, which only closes the connection whose request has caused it.
struct PanicWatch<'s, E: CoordinatorEngine>(&'s Shard<E>);

impl<E: CoordinatorEngine> Drop for PanicWatch<'_, E> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.note_panic();
        }
    }
}

impl<E: CoordinatorEngine> Active<E> {
    pub(super) fn new(runtime: Runtime<E>, jobs: Lease) -> Box<Self> {
        Box::new(Self {
            runtime,
            waiting: FxHashMap::default(),
            deadlines: BTreeMap::new(),
            tickets: 0,
            held: Vec::new(),
            jobs,
        })
    }

    /// Drops the waiting requests, which then get NOT_COORDINATOR.
    pub(super) fn drop_waiters(&mut self) {
        self.waiting.clear();
        self.held.clear();
    }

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
    pub(super) fn moment(&self) -> Moment<E> {
        let now = Now { wall_ms: self.shared.env.now_ms(), ticks_ms: self.shared.ticks_ms() };
        Moment { settings: E::settings(&self.shared), now }
    }

    /// Whether a request takes little work, with the continuations of the writes that were committed before it.
    pub(super) fn is_cheap(&self, active: &Active<E>, moment: &Moment<E>, request: &E::Request<'_>) -> bool {
        active.runtime.engine().is_cheap(request, &moment.settings, moment.now)
            && active.runtime.is_cheap_to_commit(self.high_watermark())
    }

    /// Runs a request through the engine. Returns its reply if that may be sent at once.
    pub(super) fn handle(
        &self,
        active: &mut Active<E>,
        moment: &Moment<E>,
        request: E::Request<'_>,
        guard: Option<VerificationGuard>,
    ) -> Result<E::Reply, Unanswered<E::Reply>> {
        active.tickets += 1;
        let ticket = Ticket(active.tickets);
        let timeout = active.runtime.engine().commit_timeout(&request, &self.shared.metadata.config());
        let arrived_at = self.partition.log_end_offset();

        let event =
            |runtime: &mut Runtime<E>, input: &mut Input<'_, E::Settings>| runtime.request(input, ticket, request);
        match self.step(active, moment, guard, Some(ticket), event) {
            Some(reply) if self.has_led_since(arrived_at) => Ok(reply),
            Some(reply) => Err(Unanswered::Doubted(reply)),
            None => Err(Unanswered::Pending { ticket, timeout, arrived_at }),
        }
    }

    /// Has the response to a request sent once it is possible.
    pub(super) fn answer_later(
        &self,
        active: &mut Active<E>,
        request: Unanswered<E::Reply>,
        response: Responder<E::Reply>,
    ) {
        match request {
            Unanswered::Doubted(reply) => self.hold(&mut active.held, response, reply),
            Unanswered::Pending { ticket, timeout, arrived_at } => {
                active.waiting.insert(ticket, Waiter { response, timeout, deadline: None, arrived_at });
                self.set_deadline(active, ticket);
            }
        }
    }

    /// Whether this broker is known to have had no successor when the log ended at `offset`.
    ///
    /// The lease returns once the partitions have their new roles, and does not wait for a lent engine. So it vouches only
    /// for a shard that is still current after it was checked.
    fn has_led_since(&self, offset: Offset) -> bool {
        let has_lease = !self.partition.has_followers() || self.shared.failover.has_lease(self.shared.env.monotonic());
        (has_lease && self.is_current()) || self.high_watermark() > offset
    }

    #[cold]
    fn hold(&self, held: &mut Vec<Held<E::Reply>>, response: Responder<E::Reply>, reply: E::Reply) {
        held.push(Held { response, reply, doubt: self.shared.failover.doubt(self.shared.env.monotonic()) });
        if held.len() == 1 {
            self.shared.alarm.ring(self.shared.ticks_ms());
        }
    }

    /// Sends the held replies whose wait is over, and returns when to check the others, in ticks.
    fn release(&self, held: &mut Vec<Held<E::Reply>>, ticks_ms: i64) -> Option<i64> {
        let Shared { failover, env, .. } = &*self.shared;
        for mut it in std::mem::take(held) {
            let Some(resolution) = failover.resolve(&mut it.doubt, &self.partition, &**env.clock()) else {
                held.push(it);
                continue;
            };

            let leads =
                resolution == Resolution::Informed && self.partition.check_leader(Some(self.leader_epoch)).is_ok();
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

    /// Ends the waits that are over, and returns when to do that again or to fire a timer, in ticks.
    pub(super) fn end_waits(&self, active: &mut Active<E>, ticks_ms: i64) -> Option<i64> {
        let timeout = active.time_out(ticks_ms, self.high_watermark());
        let release = self.release(&mut active.held, ticks_ms);
        active.runtime.next_deadline().into_iter().chain(timeout).chain(release).min()
    }

    /// Appends a transaction marker to the partition, and notifies the engine unless it has ended.
    pub(super) fn write_marker(
        &self,
        active: Option<&mut Active<E>>,
        marker: &TxnMarker,
    ) -> Result<CommitTicket, ErrorCode> {
        // The shard's successor would not learn of it.
        if self.has_panicked() {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        let _watch = PanicWatch(self);

        let appended = self.partition.append_marker(marker, Some(self.leader_epoch), self.shared.env.now_ms());
        let ticket = appended.map_err(|error| self.partition.append_error(&error))?.map_err(marker_error)?;

        if let Some(active) = active {
            active.runtime.transaction_ended(marker.producer_id, marker.end.committed, ticket.end_offset);
        }
        Ok(ticket)
    }

    /// Runs an event other than a caller's request.
    pub(super) fn advance(
        &self,
        active: &mut Active<E>,
        event: impl FnOnce(&mut Runtime<E>, &mut Input<'_, E::Settings>),
    ) {
        self.step(active, &self.moment(), None, None, event);
    }

    /// Runs an event through the engine, appends its writes and delivers its replies. The reply to `own` is returned
    /// instead. The effects stay in the runtime.
    fn step(
        &self,
        active: &mut Active<E>,
        moment: &Moment<E>,
        guard: Option<VerificationGuard>,
        own: Option<Ticket>,
        event: impl FnOnce(&mut Runtime<E>, &mut Input<'_, E::Settings>),
    ) -> Option<E::Reply> {
        if self.has_panicked() {
            return None;
        }
        let _watch = PanicWatch(self);

        let runtime = &mut active.runtime;
        self.with_input(moment, |input| {
            event(runtime, input);
            runtime.committed(input, self.high_watermark());
            while let Some(batch) = runtime.next_write() {
                let outcome = self.append(batch, guard, moment.now.wall_ms);
                runtime.written(input, outcome);
                runtime.committed(input, self.high_watermark());
            }
        });
        active.jobs.resize(runtime.engine().job_bytes());

        let mut own_reply = None;
        for (ticket, reply) in runtime.take_replies() {
            if own == Some(ticket) {
                own_reply = Some(reply);
            } else if let Some(waiter) = active.waiting.remove(&ticket) {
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
        own_reply
    }

    fn append(&self, batch: &mut [u8], guard: Option<VerificationGuard>, now_ms: i64) -> Result<(), ErrorCode> {
        if self.partition.settings().records.timestamp_type == TimestampType::LogAppendTime {
            BatchMut::parse(batch)
                .expect("the engine has built it")
                .set_max_timestamp(TimestampType::LogAppendTime, now_ms);
        }

        match self.partition.append_as_coordinator(batch, guard, self.leader_epoch, now_ms) {
            Ok((appended, _)) => appended.rejected.first().map_or(Ok(()), |(_, why)| Err(marker_error(*why))),
            Err(_) if !self.is_current() => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
            Err(AppendError::Log(LogError::BatchTooLarge { .. })) => Err(ErrorCode::RECORD_LIST_TOO_LARGE),
            Err(error) => Err(self.partition.append_error(&error)),
        }
    }

    pub(super) fn with_input<R>(&self, moment: &Moment<E>, run: impl FnOnce(&mut Input<'_, E::Settings>) -> R) -> R {
        let rules = &self.partition.settings().records;
        run(&mut Input {
            now: moment.now,
            settings: &moment.settings,
            compression: rules.codec.unwrap_or_else(|| E::compression(&self.shared.metadata.config())),
            max_batch_bytes: rules.max_batch_bytes,
            random: &mut |bytes| self.shared.env.rng().fill(bytes),
        })
    }
}
