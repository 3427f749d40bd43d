//! Deferred Produce responses, sent after a flush or after a worker has finished an expensive append. The reactor is
//! not blocked.

use std::rc::Rc;
use std::sync::Arc;

use milena_io::Clock;
use milena_net::{Claim, Pipelining, Replies, Reply};
use tokio::sync::{Mutex, OwnedMutexGuard};

use super::plan::Plan;
use super::records::Work;
use super::{append, reply};
use crate::purgatory::Waiting;
use crate::services::Services;
use crate::thread_pool::ThreadPool;

/// Responds to each request once its batches are flushed. Later requests of the connection are served meanwhile.
pub(super) fn for_flush(plan: Plan, replies: &mut Replies<'_>) {
    answer_each(plan, Pipelining::Continue, replies);
}

/// Hands the pending batches to a worker and responds afterwards. Later requests of the connection wait, so that their
/// batches do not overtake these.
pub(super) fn for_worker(frames: &[&mut [u8]], plan: Plan, services: &Services, replies: &mut Replies<'_>) {
    let frames: Vec<Vec<u8>> = frames.iter().map(|frame| frame.to_vec()).collect();
    let _claim = replies.claim(frames.iter().map(Vec::len).sum());
    let plan = answer_each(plan, Pipelining::Hold, replies);
    let plan = plan.try_lock_owned().expect("no answer is polled before the handler has returned");
    Job { frames, plan, workers: services.workers.clone(), clock: Arc::clone(&services.clock), _claim }.queue();
}

/// Pending appends that were handed to the workers.
struct Job {
    frames: Vec<Vec<u8>>,
    plan: OwnedMutexGuard<Plan>,
    workers: ThreadPool,
    clock: Arc<dyn Clock>,
    _claim: Claim,
}

impl Job {
    fn queue(self) {
        self.workers.clone().run(move || self.take_turn());
    }

    /// Appends one request, then requeues so that other jobs can run.
    fn take_turn(mut self) {
        // The connection may have closed, as all do at shutdown. Shutdown should not wait for appends that no client
        // will hear about.
        if Arc::strong_count(OwnedMutexGuard::mutex(&self.plan)) == 1 {
            return;
        }
        let mut frames: Vec<&mut [u8]> = self.frames.iter_mut().map(Vec::as_mut_slice).collect();
        if !append::append(&mut frames, &mut self.plan, Work::Long, self.clock.now_ms()) {
            self.queue();
        }
    }
}

/// Defers the response of each request. None completes while the plan is locked.
fn answer_each(plan: Plan, pipelining: Pipelining, replies: &mut Replies<'_>) -> Arc<Mutex<Plan>> {
    let (requests, claim) = (plan.requests.len(), Rc::new(replies.claim(plan.size())));
    let plan = Arc::new(Mutex::new(plan));
    for request in 0..requests {
        replies.later(answer(Arc::clone(&plan), request, Rc::clone(&claim)), pipelining);
    }
    plan
}

async fn answer(plan: Arc<Mutex<Plan>>, request: usize, _claim: Rc<Claim>) -> Reply {
    let waiting = Waiting::join(plan.lock().await.awaited(request));
    while !plan.lock().await.settle(request) {
        waiting.changed().await;
    }
    let mut plan = plan.lock().await;
    let reply = reply::later(&plan.requests[request], &plan);
    // The plan lives until its last response is built, so release the log entry now.
    plan.requests[request].logged = None;
    reply
}
