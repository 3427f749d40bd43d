//! Threads for blocking disk I/O and long-running work, so that reactors never block. Threads start on demand and exit
//! after an idle timeout. The queue is unbounded, so the pool's owner must limit the work.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

use crate::simulated_pools::Scheduler;

/// How long an idle thread waits before it exits.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

type Job = Box<dyn FnOnce() + Send>;

/// A pool of threads with a FIFO job queue. Clones share the pool.
#[derive(Clone)]
pub struct ThreadPool {
    shared: Arc<Shared>,
}

struct Shared {
    name: &'static str,
    state: Mutex<State>,
    /// Signalled when a job is queued or the pool stops.
    work: Condvar,
    /// Signalled when a thread exits.
    exited: Condvar,
}

struct State {
    jobs: VecDeque<Job>,
    threads: usize,
    idle: usize,
    max_threads: usize,
    is_resident: bool,
    stopping: bool,
    /// `Some` in the simulator, which has no threads.
    simulated: Option<Scheduler>,
}

impl ThreadPool {
    /// Up to `max_threads` threads of this name, at least one.
    pub(crate) fn new(name: &'static str, max_threads: usize, simulated: Option<Scheduler>) -> Self {
        let state = State {
            jobs: VecDeque::new(),
            threads: 0,
            idle: 0,
            max_threads: max_threads.max(1),
            is_resident: false,
            stopping: false,
            simulated,
        };
        let (work, exited) = (Condvar::new(), Condvar::new());
        Self { shared: Arc::new(Shared { name, state: Mutex::new(state), work, exited }) }
    }

    /// Keeps idle threads until the pool is stopped or dropped. It is for rare jobs that allocate much: glibc keeps freed
    /// memory in the arena of the thread that allocated it, and a new thread may get another arena.
    #[must_use]
    pub fn resident(self) -> Self {
        self.shared.state.lock().is_resident = true;
        self
    }

    /// Sets the thread limit to `max_threads`, at least one.
    pub fn set_max_threads(&self, max_threads: usize) {
        self.shared.state.lock().max_threads = max_threads.max(1);
        self.shared.work.notify_all();
    }

    /// Runs `job` as soon as a thread is free. After [`stop`](Self::stop) the job is dropped.
    pub fn run(&self, job: impl FnOnce() + Send + 'static) {
        self.run_boxed(Box::new(job));
    }

    /// Not generic, so that the code that starts a thread or a task is compiled once.
    fn run_boxed(&self, job: Job) {
        let mut state = self.shared.state.lock();
        if state.stopping {
            return;
        }
        state.jobs.push_back(job);
        if let Some(scheduler) = &state.simulated {
            let (shared, turn) = (Arc::clone(&self.shared), scheduler.turn());
            tokio::task::spawn_local(async move {
                turn.await;
                let job = shared.state.lock().jobs.pop_front();
                job.into_iter().for_each(|job| job());
            });
            return;
        }
        if state.idle >= state.jobs.len() || state.threads >= state.max_threads {
            drop(state);
            self.shared.work.notify_one();
            return;
        }
        let shared = Arc::clone(&self.shared);
        match std::thread::Builder::new().name(shared.name.into()).spawn(move || shared.serve()) {
            Ok(_) => state.threads += 1,
            Err(error) if state.threads == 0 => {
                tracing::error!(%error, "no thread can be started; the job runs on the calling thread");
                let jobs = std::mem::take(&mut state.jobs);
                drop(state);
                jobs.into_iter().for_each(|job| job());
            }
            Err(error) => tracing::warn!(%error, "no further thread can be started"),
        }
    }

    /// Like [`run`](Self::run), but awaits the result; `None` when the job was dropped.
    pub async fn call<R: Send + 'static>(&self, job: impl FnOnce() -> R + Send + 'static) -> Option<R> {
        let (result, outcome) = oneshot::channel();
        self.run(move || {
            // Skip the job if the caller has stopped waiting.
            if !result.is_closed() {
                drop(result.send(job()));
            }
        });
        outcome.await.ok()
    }

    /// Finishes the queued jobs and accepts no new ones. Returns when all threads have exited.
    pub fn stop(&self) {
        let mut state = self.shared.state.lock();
        state.stopping = true;
        self.shared.work.notify_all();
        while state.threads > 0 {
            self.shared.exited.wait(&mut state);
        }
        // Only a simulated pool has jobs left.
        let jobs = std::mem::take(&mut state.jobs);
        drop(state);
        jobs.into_iter().for_each(|job| job());
    }
}

impl Shared {
    fn serve(self: Arc<Self>) {
        while let Some(job) = self.next() {
            if catch_unwind(AssertUnwindSafe(job)).is_err() {
                tracing::error!(thread = self.name, "a job has panicked");
            }
        }
    }

    /// Waits for a job; `None` when the thread should exit.
    fn next(self: &Arc<Self>) -> Option<Job> {
        let mut state = self.state.lock();
        loop {
            let surplus = state.threads > state.max_threads;
            if !surplus && let Some(job) = state.jobs.pop_front() {
                return Some(job);
            }
            state.idle += 1;
            let timed_out = !surplus && !state.stopping && self.work.wait_for(&mut state, IDLE_TIMEOUT).timed_out();
            state.idle -= 1;

            // Each thread has one reference, and each handle another.
            let stays = state.is_resident && Arc::strong_count(self) > state.threads;
            let has_expired = timed_out && !stays;
            if surplus || ((has_expired || state.stopping) && state.jobs.is_empty()) {
                state.threads -= 1;
                self.exited.notify_all();
                return None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn the_thread_limit_holds_and_stop_runs_the_queued_jobs() {
        milena_testkit::wait::arm_watchdog();

        let threads = ThreadPool::new("test", 2, None);
        let (done, busy, peak) =
            (Arc::<AtomicUsize>::default(), Arc::<AtomicUsize>::default(), Arc::<AtomicUsize>::default());
        let (go, wait) = mpsc::channel::<()>();
        let wait = Arc::new(Mutex::new(wait));
        for _ in 0..50 {
            let (done, busy, peak, wait) = (Arc::clone(&done), Arc::clone(&busy), Arc::clone(&peak), Arc::clone(&wait));
            threads.run(move || {
                peak.fetch_max(busy.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
                let _ = wait.lock().recv();
                busy.fetch_sub(1, Ordering::SeqCst);
                done.fetch_add(1, Ordering::SeqCst);
            });
        }
        drop(go);
        threads.stop();
        assert_eq!(done.load(Ordering::SeqCst), 50);
        assert!(peak.load(Ordering::SeqCst) <= 2);
        // No job runs after the stop. The second stop waits for any thread that might have run it.
        let after = Arc::clone(&done);
        threads.run(move || {
            after.fetch_add(1, Ordering::SeqCst);
        });
        threads.stop();
        assert_eq!((done.load(Ordering::SeqCst), Arc::strong_count(&done)), (50, 1));
    }

    #[test]
    fn a_cancelled_call_is_skipped() {
        milena_testkit::wait::arm_watchdog();

        let threads = ThreadPool::new("test", 1, None);
        let (go, wait) = mpsc::channel::<()>();
        threads.run(move || assert!(wait.recv().is_err()));
        let done = Arc::<AtomicUsize>::default();
        let (cancelled, awaited) = (Arc::clone(&done), Arc::clone(&done));
        let mut cancelled = Box::pin(threads.call(move || cancelled.fetch_add(1, Ordering::SeqCst)));
        let polled = cancelled.as_mut().poll(&mut std::task::Context::from_waker(std::task::Waker::noop()));
        assert!(polled.is_pending());
        drop(cancelled);
        let mut awaited = Box::pin(threads.call(move || awaited.fetch_add(1, Ordering::SeqCst)));
        assert!(awaited.as_mut().poll(&mut std::task::Context::from_waker(std::task::Waker::noop())).is_pending());
        drop(go);
        threads.stop();
        assert_eq!(done.load(Ordering::SeqCst), 1);
    }

    #[test]
    fn a_thread_survives_a_panic_in_a_job() {
        milena_testkit::wait::arm_watchdog();

        let threads = ThreadPool::new("test", 1, None);
        let (result, value) = (mpsc::channel(), 7);
        threads.run(|| panic!("on purpose"));
        let to = result.0;
        threads.run(move || to.send(value).unwrap());
        assert_eq!(result.1.recv(), Ok(7));
    }
}
