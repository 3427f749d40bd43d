//! Lends a shard's engine for costly events, so that no reactor waits for them.
//!
//! A job of the pool takes the engine out of the shard, handles queued events without the lock, and returns it. It ends
//! after one costly event, and the next job queues behind those of other shards. While an event is queued and the engine
//! is in the shard, a job is on its way.
//!
//! For example, a member joins a large group, and another group of the shard commits offsets meanwhile:
//!
//! 1. The join is not cheap. Its reactor queues it and starts a job, which takes the engine.
//! 2. The commit finds no engine, and is queued. Its reactor goes on with other connections.
//! 3. The job has computed the assignment. It returns the engine, and starts a job for the commit.
//! 4. That job leaves the queue empty, so the next commit runs on its reactor again.
//!
//! A connection waits for its response before its next request, so the connections bound the queue.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};

use milena_log::{TxnMarker, VerificationGuard};
use milena_protocol::ErrorCode;
use milena_replica::partition::CommitTicket;
use parking_lot::MutexGuard;

use super::active::{Active, Responder};
use super::{CoordinatorEngine, Shard, State};
use crate::coordinators::queued::QueuedRequest;

/// Limit on the cheap events of one job. With a job for each, a busy shard's queue would never become empty.
const MAX_EVENTS_PER_JOB: usize = 256;

/// A shard whose load is over.
pub(super) struct Running<E: CoordinatorEngine> {
    /// `None` while the engine is lent.
    pub(super) active: Option<Box<Active<E>>>,
    queue: VecDeque<Event<E>>,
    /// Whether the queue has an [`Event::Timer`].
    has_timer_event: bool,
}

/// What waits for the engine.
pub(super) enum Event<E: CoordinatorEngine> {
    Request {
        request: QueuedRequest<E>,
        guard: Option<VerificationGuard>,
        response: Responder<E::Reply>,
    },
    Marker {
        marker: TxnMarker,
        response: Responder<CommitTicket>,
    },
    /// Writes were committed whose continuations are costly.
    Commit,
    /// A timer may be due.
    Timer,
}

impl<E: CoordinatorEngine> Running<E> {
    pub(super) fn lent() -> Self {
        Self { active: None, queue: VecDeque::new(), has_timer_event: false }
    }

    /// The engine, if an event may run on it at once.
    #[inline]
    pub(super) fn idle(&mut self) -> Option<&mut Active<E>> {
        self.active.as_deref_mut().filter(|_| self.queue.is_empty())
    }

    fn pop(&mut self) -> Option<Event<E>> {
        let event = self.queue.pop_front()?;
        self.has_timer_event &= !matches!(event, Event::Timer);
        Some(event)
    }
}

impl<E: CoordinatorEngine> Shard<E> {
    /// Queues an event. A shard that has ended drops it, which its caller takes for NOT_COORDINATOR.
    #[cold]
    pub(super) fn enqueue(&self, mut state: MutexGuard<'_, State<E>>, event: Event<E>) {
        let State::Running(running) = &mut *state else { return };
        if matches!(event, Event::Timer) && std::mem::replace(&mut running.has_timer_event, true) {
            return;
        }

        let needs_job = running.idle().is_some();
        running.queue.push_back(event);
        drop(state);
        if needs_job {
            self.start_job();
        }
    }

    fn start_job(&self) {
        let shard = self.strong();
        self.shared.pool.run(move || shard.run_job());
    }

    fn run_job(&self) {
        let borrowed = match &mut *self.state.lock() {
            State::Running(running) => running.active.take(),
            State::Loading(_) | State::Ended => None,
        };
        // A scrape may have come first. It starts another job.
        let Some(mut active) = borrowed else { return };

        for _ in 0..MAX_EVENTS_PER_JOB {
            let event = match &mut *self.state.lock() {
                State::Running(running) => running.pop(),
                State::Loading(_) | State::Ended => None,
            };
            let Some(event) = event else { break };

            // The engine must return also after a panic, or its callers would wait for ever.
            let was_cheap = catch_unwind(AssertUnwindSafe(|| self.run_event(&mut active, event)));
            if !was_cheap.inspect_err(|_| self.note_panic()).unwrap_or(false) {
                break;
            }
        }
        self.take_back(active);
    }

    /// Returns whether the event was cheap.
    fn run_event(&self, active: &mut Active<E>, event: Event<E>) -> bool {
        match event {
            Event::Request { request, guard, response } => self.run_request(active, request, guard, response),
            Event::Marker { marker, response } => {
                let is_cheap = active.runtime.engine().is_cheap_to_end(marker.producer_id);
                // The caller's connection may have closed.
                let _ = response.send(self.write_marker(Some(active), &marker));
                is_cheap
            }
            Event::Commit => {
                self.advance(active, |_, _| {});
                false
            }
            Event::Timer => self.run_timer(active),
        }
    }

    fn run_request(
        &self,
        active: &mut Active<E>,
        request: QueuedRequest<E>,
        guard: Option<VerificationGuard>,
        response: Responder<E::Reply>,
    ) -> bool {
        if !self.is_current() {
            let _ = response.send(Err(ErrorCode::NOT_COORDINATOR));
            return true;
        }

        let moment = self.moment();
        let mut is_cheap = true;
        let mut handled = None;
        request(&mut |request| {
            is_cheap = self.is_cheap(active, &moment, &request);
            handled = Some(self.handle(active, &moment, request, guard));
        });

        match handled.expect("a queued request calls its handler") {
            // The caller's connection may have closed.
            Ok(reply) => drop(response.send(Ok(reply))),
            Err(unanswered) => self.answer_later(active, unanswered, response),
        }
        is_cheap
    }

    /// Fires one timer, and sets the alarm for the next. Returns whether none was due.
    fn run_timer(&self, active: &mut Active<E>) -> bool {
        // A timer that is lost would leave a member or a transaction for ever.
        let _essential = self.shared.env.fatal().guard("coordinator");
        let mut has_fired = false;
        self.advance(active, |runtime, input| has_fired = runtime.fire(input));

        let ticks_ms = self.shared.ticks_ms();
        match self.end_waits(active, ticks_ms) {
            // Behind the requests that have arrived meanwhile.
            Some(at) if at <= ticks_ms => self.enqueue(self.state.lock(), Event::Timer),
            Some(at) => self.shared.alarm.ring(at),
            None => {}
        }
        !has_fired
    }

    /// Takes back a lent engine, and performs the effects of its events.
    pub(super) fn take_back(&self, mut active: Box<Active<E>>) {
        let effects = active.runtime.take_effects();

        let mut state = self.state.lock();
        let State::Running(running) = &mut *state else {
            drop(state);
            return self.retire(&mut active);
        };
        running.active = Some(active);
        let needs_job = running.idle().is_none();
        self.returned.notify_all();
        drop(state);

        if needs_job {
            self.start_job();
        }
        self.committed();
        self.perform(effects);
    }

    /// Lends the engine to `read` on this thread, and returns the name of the shard's state. An engine that is not free
    /// by `deadline`, for example because its write hangs, is active, and is not shown.
    pub(in crate::coordinators) fn inspect(
        &self,
        deadline: std::time::Instant,
        read: &mut dyn FnMut(&E),
    ) -> &'static str {
        let _inspection = self.shared.inspections.read();
        let Some(mut state) = self.state.try_lock_until(deadline) else { return "active" };

        // Queued events get a job's turn first, or the pages of a scrape could hold them up. In the simulator, no job
        // can run while this thread waits.
        let may_wait = !self.shared.env.is_simulated();
        let mut has_waited = false;
        let active = loop {
            let running = match &mut *state {
                State::Running(running) => running,
                State::Loading(_) => return "loading",
                State::Ended => return "failed",
            };
            if !may_wait || running.idle().is_some() || (has_waited && running.active.is_some()) {
                break running.active.take();
            }
            if self.returned.wait_until(&mut state, deadline).timed_out() {
                break None;
            }
            has_waited = true;
        };
        drop(state);

        if let Some(active) = active {
            let outcome = catch_unwind(AssertUnwindSafe(|| read(active.runtime.engine())));
            self.take_back(active);
            outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        }
        "active"
    }
}
