//! Deferred Produce responses: after transaction verification, after a worker has finished an expensive append, or after
//! the commit. The reactor is not blocked.

use std::rc::Rc;
use std::sync::Arc;

use milena_api::Session;
use milena_net::{Claim, Pipelining, Replies, Reply};
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::Instant;

use super::plan::Plan;
use super::records::ValidationBudget;
use super::verify::{self, PendingVerification};
use super::{ProduceState, append, check, reply};
use crate::purgatory::Waiting;

/// Responds to each request once its batches are committed. Later requests of the connection are served meanwhile.
pub(super) fn for_commit(plan: Plan, session: &Arc<Session>, state: &Arc<ProduceState>, replies: &mut Replies<'_>) {
    defer_each(plan, Pipelining::Continue, session, state, replies);
}

/// Hands the pending batches to a worker and responds afterwards.
pub(super) fn for_worker(
    frames: &[&mut [u8]],
    plan: Plan,
    session: &Arc<Session>,
    state: &Arc<ProduceState>,
    replies: &mut Replies<'_>,
) {
    Job::new(frames, plan, session, state, replies).queue();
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
    tokio::task::spawn_local(Job::new(frames, plan, session, state, replies).verify(pending));
}

/// Appends that continue with a copy of their frames.
struct Job {
    frames: Vec<Vec<u8>>,
    plan: OwnedMutexGuard<Plan>,
    state: Arc<ProduceState>,
    _claim: Claim,
}

impl Job {
    /// Defers the responses until the job is dropped. Later requests of the connection wait, so that their batches do
    /// not overtake these.
    fn new(
        frames: &[&mut [u8]],
        plan: Plan,
        session: &Arc<Session>,
        state: &Arc<ProduceState>,
        replies: &mut Replies<'_>,
    ) -> Self {
        let frames: Vec<Vec<u8>> = frames.iter().map(|frame| frame.to_vec()).collect();
        let _claim = replies.claim(frames.iter().map(Vec::len).sum());
        let plan = defer_each(plan, Pipelining::Hold, session, state, replies);
        let plan = plan.try_lock_owned().expect("no response is polled before the handler has returned");
        Self { frames, plan, state: Arc::clone(state), _claim }
    }

    /// Whether the connection has closed, as all do at shutdown. Shutdown should not wait for appends that no client
    /// will hear about.
    fn is_abandoned(&self) -> bool {
        Arc::strong_count(OwnedMutexGuard::mutex(&self.plan)) == 1
    }

    async fn verify(mut self, first: PendingVerification) {
        let mut next = Some(first);
        while let Some(pending) = next {
            let from = pending.complete(&mut self.plan).await;
            if self.is_abandoned() {
                return;
            }
            next = verify::verify(&slices(&mut self.frames), &mut self.plan, from, &self.state);
        }
        let mut frames = slices(&mut self.frames);
        check::transactional(&frames, &mut self.plan);
        if !append::append(&mut frames, &mut self.plan, ValidationBudget::Short, self.state.clock.now_ms()) {
            self.queue();
        }
    }

    fn queue(self) {
        self.state.workers.clone().run(move || self.append_next());
    }

    /// Appends one request, then requeues so that other jobs can run.
    fn append_next(mut self) {
        let now_ms = self.state.clock.now_ms();
        if !self.is_abandoned()
            && !append::append(&mut slices(&mut self.frames), &mut self.plan, ValidationBudget::Long, now_ms)
        {
            self.queue();
        }
    }
}

fn slices(frames: &mut [Vec<u8>]) -> Vec<&mut [u8]> {
    frames.iter_mut().map(Vec::as_mut_slice).collect()
}

/// What the deferred responses of one plan share.
struct Responder {
    plan: Arc<Mutex<Plan>>,
    session: Arc<Session>,
    state: Arc<ProduceState>,
    _claim: Claim,
}

/// Defers the response of each request. None completes while the plan is locked.
fn defer_each(
    plan: Plan,
    pipelining: Pipelining,
    session: &Arc<Session>,
    state: &Arc<ProduceState>,
    replies: &mut Replies<'_>,
) -> Arc<Mutex<Plan>> {
    let (requests, _claim) = (plan.requests.len(), replies.claim(plan.size()));
    let (plan, session, state) = (Arc::new(Mutex::new(plan)), Arc::clone(session), Arc::clone(state));
    let (responder, since) = (Rc::new(Responder { plan: Arc::clone(&plan), session, state, _claim }), Instant::now());
    for request in 0..requests {
        replies.later(Rc::clone(&responder).respond(request, since), pipelining);
    }
    plan
}

impl Responder {
    async fn respond(self: Rc<Self>, request: usize, since: Instant) -> Reply {
        let mut plan = self.plan.lock().await;
        if !plan.poll_complete(request, false) {
            let (mut waiting, mut is_late) = (Waiting::join(plan.awaited(request)), false);
            let deadline = since + plan.requests[request].timeout;
            while !plan.poll_complete(request, is_late) {
                drop(plan);
                if is_late {
                    waiting.changed().await;
                } else {
                    is_late = !waiting.changed_before(deadline).await;
                }
                plan = self.plan.lock().await;
            }
        }
        let reply = reply::later(&plan.requests[request], &plan, self.state.leaders(&self.session));
        // The plan lives until its last response is built, so release the log entry now.
        plan.requests[request].logged = None;
        if Rc::strong_count(&self) == 1 {
            std::mem::take(&mut *plan).put_back();
        }
        reply
    }
}
