//! Threads for async tasks that compute too much for a reactor. Unlike a job of a [`ThreadPool`](crate::ThreadPool), a
//! task that waits holds no thread. Threads start on demand, have timers but no sockets, and stay until the pool stops.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use crate::fatal::FatalErrors;
use crate::simulated_pools::Scheduler;
use crate::task::{Shutdown, Task};

/// Creates a task on the thread that runs it.
type Start = Box<dyn FnOnce() -> Pin<Box<dyn Future<Output = ()>>> + Send>;

/// A pool of threads that run async tasks. Its owner must limit their number. Clones share the pool.
#[derive(Clone)]
pub struct TaskPool(Arc<Shared>);

struct Shared {
    name: &'static str,
    max_threads: usize,
    fatal: FatalErrors,
    /// `None` once the pool has stopped.
    threads: Mutex<Option<Vec<PoolThread>>>,
    /// `Some` in the simulator, which has no threads.
    simulated: Option<Scheduler>,
}

struct PoolThread {
    starts: mpsc::UnboundedSender<(Start, Counted, Counted)>,
    /// The tasks that have not started or are being polled.
    busy: Arc<AtomicUsize>,
    /// All unfinished tasks. One that waits will compute again, and cannot move to another thread then.
    tasks: Arc<AtomicUsize>,
    task: Task,
}

impl PoolThread {
    fn load(&self) -> (usize, usize) {
        (self.busy.load(Relaxed), self.tasks.load(Relaxed))
    }
}

/// Adds one to a count while it lives.
struct Counted(Arc<AtomicUsize>);

impl Counted {
    fn new(count: &Arc<AtomicUsize>) -> Self {
        count.fetch_add(1, Relaxed);
        Self(Arc::clone(count))
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl TaskPool {
    pub(crate) fn new(
        name: &'static str,
        max_threads: usize,
        fatal: FatalErrors,
        simulated: Option<Scheduler>,
    ) -> Self {
        Self(Arc::new(Shared { name, max_threads, fatal, threads: Mutex::new(Some(Vec::new())), simulated }))
    }

    /// Runs the future of `start` on the least busy thread. The result is `None` if it panics or the pool stops.
    /// Dropping the returned future cancels the task. Call it from a local task.
    pub fn call<F>(
        &self,
        start: impl FnOnce() -> F + Send + 'static,
    ) -> impl Future<Output = Option<F::Output>> + 'static
    where
        F: Future<Output: Send> + 'static,
    {
        let (mut result, outcome) = oneshot::channel();
        self.spawn(Box::new(|| {
            Box::pin(async move {
                let output = tokio::select! {
                    biased;
                    () = result.closed() => return,
                    output = async { start().await } => output,
                };
                // The caller may have stopped waiting since.
                let _ = result.send(output);
            })
        }));
        async { outcome.await.ok() }
    }

    fn spawn(&self, start: Start) {
        let mut threads = self.0.threads.lock();
        let Some(threads) = &mut *threads else { return };
        if let Some(scheduler) = &self.0.simulated {
            let turn = scheduler.turn();
            tokio::task::spawn_local(async {
                turn.await;
                start().await;
            });
            return;
        }

        if threads.len() < self.0.max_threads && threads.iter().all(|thread| thread.load() != (0, 0)) {
            match self.start_thread() {
                Ok(thread) => threads.push(thread),
                Err(error) => tracing::warn!(pool = self.0.name, %error, "no further thread can be started"),
            }
        }
        match threads.iter().min_by_key(|thread| thread.load()) {
            // A thread that has ended drops the task, which its caller sees.
            Some(thread) => drop(thread.starts.send((start, Counted::new(&thread.busy), Counted::new(&thread.tasks)))),
            None => drop(tokio::task::spawn_local(start())),
        }
    }

    fn start_thread(&self) -> std::io::Result<PoolThread> {
        let (starts, mut queued) = mpsc::unbounded_channel::<(Start, Counted, Counted)>();
        let serve = |shutdown: Shutdown| async move {
            while let Some(Some((start, unstarted, unfinished))) = shutdown.unless_requested(queued.recv()).await {
                tokio::task::spawn_local(run(start, unstarted, unfinished));
            }
        };

        let Shared { name, fatal, .. } = &*self.0;
        let task = Task::thread(name, false, fatal.guard(*name), Box::new(|shutdown| Box::pin(serve(shutdown))))?;
        Ok(PoolThread { starts, busy: Arc::default(), tasks: Arc::default(), task })
    }

    /// Drops the tasks at their next wait, and accepts no new ones. Returns when all threads have exited.
    pub async fn stop(&self) {
        let threads = self.0.threads.lock().take();
        for thread in threads.into_iter().flatten() {
            thread.task.stop().await;
        }
    }
}

/// Runs a task, and counts its thread as busy during each poll.
async fn run(start: Start, unstarted: Counted, _unfinished: Counted) {
    let busy = Arc::clone(&unstarted.0);
    let mut unstarted = Some(unstarted);
    let mut task = pin!(start());
    poll_fn(|cx| {
        let _busy = unstarted.take().unwrap_or_else(|| Counted::new(&busy));
        task.as_mut().poll(cx)
    })
    .await;
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;

    use super::*;
    use crate::{Env, block_on};

    fn pool(max_threads: usize) -> TaskPool {
        milena_testkit::wait::arm_watchdog();

        Env::real().task_pool("admin", max_threads)
    }

    #[test]
    fn a_task_that_computes_does_not_delay_the_next() {
        let pool = pool(2);
        block_on(|| async {
            let (release, released) = sync_channel(0);
            let computes = pool.call(move || async move { released.recv() });
            let name = pool.call(|| async { std::thread::current().name().map(str::to_owned) }).await;
            assert_eq!(name, Some(Some("admin".to_owned())));

            release.send(()).unwrap();
            assert_eq!(computes.await, Some(Ok(())));
        });
    }

    #[test]
    fn a_task_that_waits_holds_no_thread_and_ends_with_its_caller() {
        let pool = pool(1);
        block_on(|| async {
            let (alive, dropped) = oneshot::channel::<()>();
            let waits = pool.call(|| async move {
                let _alive = alive;
                std::future::pending::<()>().await;
            });
            assert_eq!(pool.call(|| async { 7 }).await, Some(7));

            drop(waits);
            assert!(dropped.await.is_err());
        });
    }

    #[test]
    fn tasks_that_wait_are_spread_over_the_threads() {
        let pool = pool(2);
        block_on(|| async {
            let mut threads = Vec::new();
            let mut waiting = Vec::new();
            for _ in 0..2 {
                let (started, thread) = oneshot::channel();
                waiting.push(pool.call(|| async {
                    // After the first poll, in which the thread is busy.
                    tokio::spawn(async { started.send(std::thread::current().id()) });
                    std::future::pending::<()>().await;
                }));
                threads.push(thread.await.unwrap());
            }
            assert_ne!(threads[0], threads[1]);
        });
    }

    #[test]
    fn a_panic_ends_one_task_and_a_stop_all() {
        let pool = pool(1);
        block_on(|| async {
            assert_eq!(pool.call(|| async { panic!("on purpose") }).await, None::<()>);
            assert_eq!(pool.call(|| async { 7 }).await, Some(7));

            let waits = pool.call(std::future::pending::<()>);
            pool.stop().await;
            assert_eq!((waits.await, pool.call(|| async { 7 }).await), (None, None));
        });
    }
}
