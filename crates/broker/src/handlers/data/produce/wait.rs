//! Deferred Produce responses. No wait blocks the reactor.
//!
//! # When a write with acks=all is answered
//!
//! The append returns a `CommitTicket`, which holds the leader epoch and the offset after the batch. The write
//! succeeds once the high watermark has reached that offset, which means that every member of the ISR has the batch.
//! Three files take part:
//!
//! - `isr/src/leader.rs` decides how far the followers' fetch offsets let the high watermark advance.
//! - `replica/src/partition/role.rs` compares the ticket with the high watermark and the leader epoch, in
//!   `commit_status`.
//! - [`Responder::respond`] checks the tickets of a request whenever one of its partitions changes, and responds
//!   when each partition has one of these outcomes, which `poll_complete` in `plan.rs` assigns:
//!
//! | event | outcome |
//! |---|---|
//! | The high watermark reaches the ticket. | success |
//! | The same, but the ISR is below `min.insync.replicas` by now. | NOT_ENOUGH_REPLICAS_AFTER_APPEND |
//! | The request's timeout passes while followers lack the batch. | REQUEST_TIMED_OUT |
//! | This broker stops leading. A new epoch of the same leader does not count. | NOT_LEADER_OR_FOLLOWER |
//! | An fsync fails. | KAFKA_STORAGE_ERROR |
//! | The partition is removed from this broker. | its `retired_error` |
//!
//! For example, a batch with the offsets 100 to 104 has the ticket 105. It is answered when the last follower that is
//! in the ISR, or about to join it, fetches from 105. In a durable topic, it also waits for the leader's sync,
//! which the timeout does not cover. An error does not remove the batch from the log, so it may still be committed.
//!
//! Two kinds of batches do not wait here. One is committed by its own append, as on a single replica. The other
//! arrives while the ISR is below `min.insync.replicas`, and `check.rs` rejects it with NOT_ENOUGH_REPLICAS.
//!
//! # Waits before the append
//!
//! A [`Job`] continues with a copy of the frames when a plan has to wait for a successor or the broker's exemption from
//! early replacement, for the transaction coordinator, or for a worker. It runs the remaining steps in that order, and its
//! responses then wait for the commit like all others.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use milena_api::{RequestError, Session};
use milena_net::{Claim, Pipelining, Replies, Reply, copy_frame, spare};
use milena_records::Batch;
use milena_replica::partition::DelayedOperation;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::Instant;

use super::plan::{Plan, Request};
use super::records::ValidationBudget;
use super::schemas::{CatchUp, MAX_VALIDATION_TIME, RegistryView};
use super::verify::{self, PendingVerification};
use super::{ProduceState, check, failover, reply};
use crate::failover::POLL_INTERVAL;
use crate::handlers::data::leader_hints::LeaderLookup;
use crate::purgatory::Waiting;

/// Responds to each request once its batches are committed. Later requests of the connection are served meanwhile.
pub(super) fn for_commit(plan: Plan, session: &Arc<Session>, state: &Arc<ProduceState>, replies: &mut Replies<'_>) {
    let requests = plan.requests.len();
    let claim = replies.claim(plan.size());
    let responder = Responder::new(plan, claim, session, state);
    for request in 0..requests {
        replies.later(Rc::clone(&responder).respond(request), Pipelining::Continue);
    }
}

/// Hands the pending batches to a worker and responds afterwards.
pub(super) fn for_worker(
    frames: &[&mut [u8]],
    plan: Plan,
    session: &Arc<Session>,
    state: &Arc<ProduceState>,
    replies: &mut Replies<'_>,
) {
    tokio::task::spawn_local(Job::new(frames, plan, session, state, replies).append_on_worker());
}

/// Waits for the transaction coordinator, then verifies the remaining requests and appends.
pub(super) fn for_verification(
    frames: &[&mut [u8]],
    plan: Plan,
    pending: PendingVerification,
    session: &Arc<Session>,
    state: &Arc<ProduceState>,
    replies: &mut Replies<'_>,
) {
    tokio::task::spawn_local(Job::new(frames, plan, session, state, replies).verify(Some(pending)));
}

/// Forwards the batches that are for a successor, waits until the broker is exempt from early replacement, then verifies
/// and appends.
#[cold]
pub(super) fn for_failover(
    frames: &[&mut [u8]],
    plan: Plan,
    session: &Arc<Session>,
    state: &Arc<ProduceState>,
    replies: &mut Replies<'_>,
) {
    tokio::task::spawn_local(Job::new(frames, plan, session, state, replies).await_failover());
}

/// Appends that continue with a copy of their frames.
struct Job {
    frames: Vec<Vec<u8>>,
    plan: OwnedMutexGuard<Plan>,
    state: Arc<ProduceState>,
    catch_up: CatchUp,
    claim: Claim,
}

impl Job {
    /// Defers the responses until the job is dropped. Later requests of the connection wait as long, so that their
    /// batches do not overtake these. They do not wait for the commit.
    fn new(
        frames: &[&mut [u8]],
        plan: Plan,
        session: &Arc<Session>,
        state: &Arc<ProduceState>,
        replies: &mut Replies<'_>,
    ) -> Self {
        let frames: Vec<Vec<u8>> = frames.iter().map(|frame| copy_frame(frame)).collect();
        let claim = replies.claim(frames.iter().map(Vec::len).sum());

        // The job holds the plan's lock for as long as it lives. The connection and the responses wait for that
        // lock.
        let requests = plan.requests.len();
        let responder = Responder::new(Plan::default(), replies.claim(plan.size()), session, state);
        let plan = Arc::new(Mutex::new(plan));
        let locked = Arc::clone(&plan);
        replies.hold_until(async move { drop(locked.lock().await) });
        for request in 0..requests {
            replies.later(Rc::clone(&responder).respond_after_job(request, Arc::clone(&plan)), Pipelining::Continue);
        }

        let plan = plan.try_lock_owned().expect("no response is polled before the handler has returned");
        Self { frames, plan, state: Arc::clone(state), catch_up: CatchUp::NotNeeded, claim }
    }

    /// Whether the connection has closed, as all do at shutdown. Shutdown should not wait for appends that no client
    /// will hear about.
    fn is_abandoned(&self) -> bool {
        Arc::strong_count(OwnedMutexGuard::mutex(&self.plan)) == 1
    }

    async fn await_failover(mut self) {
        if failover::needs_forwarding(&self.plan) {
            // One batch at a time is copied for its leader.
            self.claim.add(self.plan.parts.iter().map(|part| part.batch.len() as u64).max().unwrap_or(0));
        }
        failover::forward(&self.frames, &mut self.plan, &self.state).await;

        let started = Instant::now();
        while !failover::admits(&self.plan, &self.state) {
            tokio::time::sleep(POLL_INTERVAL).await;
            if self.is_abandoned() {
                return;
            }
            failover::reject_overdue(&mut self.plan, started);
        }

        let pending = verify::verify(&slices(&mut self.frames), &mut self.plan, 0, &self.state);
        self.verify(pending).await;
    }

    /// Completes the verifications one request at a time, and then appends.
    async fn verify(mut self, mut next: Option<PendingVerification>) {
        while let Some(pending) = next {
            let from = pending.complete(&mut self.plan).await;
            if self.is_abandoned() {
                return;
            }
            next = verify::verify(&slices(&mut self.frames), &mut self.plan, from, &self.state);
        }

        let mut frames = slices(&mut self.frames);
        check::transactional(&frames, &mut self.plan);
        let now_ms = self.state.clock.now_ms();
        let is_done =
            self.state.append(&mut frames, &mut self.plan, ValidationBudget::Short, now_ms, &mut self.state.registry());
        if !is_done {
            self.append_on_worker().await;
        }
    }

    /// Queues the requests one by one, so that other jobs can run. No worker waits for the registry.
    async fn append_on_worker(mut self) {
        let state = Arc::clone(&self.state);
        loop {
            let pool = if self.must_recompress() { &state.workers.compressors } else { &state.workers.validators };
            let Some(Some(unfinished)) = pool.call(move || self.append_next()).await else { return };
            self = unfinished;

            if self.catch_up == CatchUp::Needed {
                self.catch_up = match &state.schemas.0 {
                    Some(lookup) if lookup.catch_up().await => CatchUp::Done,
                    _ => CatchUp::Failed,
                };
            }
        }
    }

    /// Whether a pending batch has another codec than its topic stores.
    fn must_recompress(&self) -> bool {
        self.plan.parts.iter().filter(|part| part.is_pending()).any(|part| {
            let target = part.partition.as_ref().and_then(|partition| partition.settings().records.codec);
            let source = || Batch::parse(&self.frames[part.frame][part.batch.clone()]).ok()?.compression();
            target.is_some() && source() != target
        })
    }

    /// Appends one request. Returns the job if batches are still pending.
    fn append_next(mut self) -> Option<Self> {
        if self.is_abandoned() {
            return None;
        }
        let now_ms = self.state.clock.now_ms();
        let deadline = self.state.clock.monotonic() + MAX_VALIDATION_TIME;
        let is_late = || self.state.clock.monotonic() > deadline;
        let mut registry = RegistryView { catch_up: self.catch_up, is_late: Some(&is_late), ..self.state.registry() };

        let is_done = self.state.append(
            &mut slices(&mut self.frames),
            &mut self.plan,
            ValidationBudget::Long,
            now_ms,
            &mut registry,
        );

        self.catch_up = registry.catch_up;
        (!is_done).then_some(self)
    }
}

fn slices(frames: &mut [Vec<u8>]) -> Vec<&mut [u8]> {
    frames.iter_mut().map(Vec::as_mut_slice).collect()
}

/// What the deferred responses of one plan share. It is reused, with the allocations of its plan.
#[derive(Default)]
struct Responder {
    plan: RefCell<Plan>,
    /// `None` in a spare.
    origin: Option<Origin>,
}

/// Where and when the requests of a plan arrived.
struct Origin {
    session: Arc<Session>,
    state: Arc<ProduceState>,
    since: Instant,
    _claim: Claim,
}

impl Responder {
    fn new(plan: Plan, _claim: Claim, session: &Arc<Session>, state: &Arc<ProduceState>) -> Rc<Self> {
        let mut shared: Rc<Self> = spare::take().unwrap_or_default();
        let responder = Rc::get_mut(&mut shared).expect("a spare is not shared");
        responder.plan.replace(plan).put_back();
        responder.origin =
            Some(Origin { session: Arc::clone(session), state: Arc::clone(state), since: Instant::now(), _claim });
        shared
    }

    fn origin(&self) -> &Origin {
        self.origin.as_ref().expect("only a spare has no origin")
    }

    /// Responds after a [`Job`] has unlocked the plan. The first response takes the plan over for all.
    async fn respond_after_job(self: Rc<Self>, request: usize, plan: Arc<Mutex<Plan>>) -> Reply {
        let plan = std::mem::take(&mut *plan.lock().await);
        if !plan.requests.is_empty() {
            self.plan.replace(plan);
        }
        self.respond(request).await
    }

    /// Waits until each batch of the request has its outcome.
    async fn respond(self: Rc<Self>, request: usize) -> Reply {
        // The request joins its partitions before the first check, so that no change is missed.
        let mut waiting = Waiting::join(DelayedOperation::Produce, self.plan.borrow().awaited(request));
        let deadline = self.origin().since + self.plan.borrow().requests[request].timeout;

        let mut is_late = false;
        while !self.plan.borrow_mut().poll_complete(request, is_late) {
            if is_late {
                // After the timeout, only this broker's own fsync is still awaited.
                waiting.changed().await;
            } else {
                is_late = !waiting.changed_before(deadline).await;
            }
        }
        self.reply(request)
    }

    fn reply(self: Rc<Self>, request: usize) -> Reply {
        if self.plan.borrow().requests[request].acks == 0 {
            let checked = self.finish(request, |request, plan, _| reply::check_unacknowledged(request, plan));
            return match checked {
                Ok(()) => Reply::none(),
                Err(error) => Reply::close(error),
            };
        }

        Reply::write(move |out| self.finish(request, |request, plan, leaders| reply::put(request, plan, leaders, out)))
    }

    /// Ends a request with `respond`. After the last one, the responder becomes a spare.
    fn finish(
        mut self: Rc<Self>,
        request: usize,
        respond: impl FnOnce(&Request, &Plan, LeaderLookup<'_>) -> Result<(), RequestError>,
    ) -> Result<(), String> {
        let Origin { session, state, .. } = self.origin();
        let mut plan = self.plan.borrow_mut();
        super::usage::record(&plan.requests[request..=request], &plan, session);
        let responded = respond(&plan.requests[request], &plan, state.leaders(session));
        // The plan lives until its last response is built, so release the log entry now.
        plan.requests[request].logged = None;
        drop(plan);

        if let Some(responder) = Rc::get_mut(&mut self) {
            responder.origin = None;
            responder.plan.get_mut().clear();
            let bytes = size_of::<Self>() + responder.plan.get_mut().capacity_bytes();
            spare::keep(self, bytes);
        }
        responded.map_err(|error| error.to_string())
    }
}
