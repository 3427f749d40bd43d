//! Background loops: async tasks that have a thread each in production and share one in the simulator.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tokio::runtime::{Builder, LocalOptions, LocalRuntime};
use tokio::sync::{SetOnce, oneshot};

use crate::fatal::PanicGuard;

/// A running background loop. Dropping it requests shutdown without waiting.
pub struct Task<T = ()> {
    shutdown: ShutdownOnDrop,
    output: oneshot::Receiver<T>,
    thread: Option<JoinHandle<()>>,
}

/// Requests a task's shutdown when it is dropped.
#[derive(Default)]
struct ShutdownOnDrop(Arc<SetOnce<()>>);

impl Drop for ShutdownOnDrop {
    fn drop(&mut self) {
        let _ = self.0.set(());
    }
}

/// Signals to a task that it should stop.
#[derive(Clone)]
pub struct Shutdown(Arc<SetOnce<()>>);

impl Shutdown {
    /// Whether the task should stop.
    pub fn is_requested(&self) -> bool {
        self.0.initialized()
    }

    /// Returns when the task should stop.
    pub async fn requested(&self) {
        self.0.wait().await;
    }

    /// Runs `work` to its end, or returns `None` as soon as the task should stop.
    pub async fn unless_requested<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.requested() => None,
            output = work => Some(output),
        }
    }

    /// Sleeps. Returns false, possibly early, if the task should stop.
    pub async fn sleep(&self, duration: Duration) -> bool {
        self.unless_requested(tokio::time::sleep(duration)).await.is_some()
    }
}

/// Creates a task's future. It is boxed, so that the thread and its runtime are compiled once for each `T`.
pub(crate) type Start<T> = Box<dyn FnOnce(Shutdown) -> Pin<Box<dyn Future<Output = T>>> + Send>;

impl<T: Send + 'static> Task<T> {
    pub(crate) fn thread(name: &str, networked: bool, guard: PanicGuard, run: Start<T>) -> io::Result<Self> {
        let shutdown = ShutdownOnDrop::default();
        let signal = Arc::clone(&shutdown.0);
        let (done, output) = oneshot::channel();
        let (started, start) = std::sync::mpsc::sync_channel(1);
        let thread = thread::Builder::new().name(name.to_owned()).spawn(move || {
            // The guard is dropped first, so that a panic is reported before `stop` returns.
            let (done, _guard) = (done, guard);
            let runtime = match build_runtime(networked) {
                Ok(runtime) => runtime,
                Err(error) => return drop(started.send(error)),
            };
            drop(started);
            let output = runtime.block_on(async move { run(Shutdown(signal)).await });
            // A name lookup can't be cancelled, and must not delay the shutdown.
            runtime.shutdown_background();
            let _ = done.send(output);
        })?;
        if networked && let Ok(error) = start.recv() {
            return Err(error);
        }
        Ok(Self { shutdown, output, thread: Some(thread) })
    }

    pub(crate) fn local(guard: PanicGuard, run: Start<T>) -> Self {
        let shutdown = ShutdownOnDrop::default();
        let signal = Arc::clone(&shutdown.0);
        let (done, output) = oneshot::channel();
        tokio::task::spawn_local(async move {
            let _guard = guard;
            let _ = done.send(run(Shutdown(signal)).await);
        });
        Self { shutdown, output, thread: None }
    }

    /// Requests shutdown and waits for the task's output; `None` if it panicked, which was reported as fatal.
    pub async fn stop(self) -> Option<T> {
        drop(self.shutdown);
        let output = self.output.await.ok();
        // The thread has only its exit left.
        let _ = self.thread.map(JoinHandle::join);
        output
    }
}

/// A runtime with timers, and with sockets if `networked`. Only the latter needs file descriptors and can fail.
fn build_runtime(networked: bool) -> io::Result<LocalRuntime> {
    let mut builder = Builder::new_current_thread();
    if networked {
        builder.enable_io();
    }
    builder.enable_time().build_local(LocalOptions::default())
}

/// Runs a future to completion and blocks until then. It may be called from inside another tokio runtime.
pub fn block_on<F: Future<Output: Send>>(start: impl FnOnce() -> F + Send) -> F::Output {
    let runtime = || build_runtime(false).expect("only the I/O driver can fail to start");
    let run = || runtime().block_on(async { start().await });
    if tokio::runtime::Handle::try_current().is_err() {
        return run();
    }
    thread::scope(|scope| scope.spawn(run).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Env, Fatal};

    #[test]
    fn a_task_runs_on_its_named_thread_until_it_is_stopped() {
        milena_testkit::wait::arm_watchdog();

        let env = Env::real();
        let task = env.spawn("maintenance", |shutdown| async move {
            assert!(!shutdown.sleep(Duration::from_secs(3600)).await && shutdown.is_requested());
            thread::current().name().map(str::to_owned)
        });
        assert_eq!(block_on(|| task.unwrap().stop()), Some(Some("maintenance".to_owned())));
        assert_eq!(env.fatal().check(), Ok(()));
    }

    #[test]
    fn a_panic_in_a_task_is_fatal() {
        milena_testkit::wait::arm_watchdog();

        let env = Env::real();
        let task = env.spawn("controller", |_| async { panic!("on purpose") }).unwrap();
        assert_eq!(block_on(|| task.stop()), None::<()>);
        assert_eq!(env.fatal().check(), Err(Fatal::Panic { thread: "controller".into() }));
    }

    #[tokio::test]
    async fn block_on_works_inside_a_runtime() {
        milena_testkit::wait::arm_watchdog();

        assert_eq!(block_on(|| async { 7 }), 7);
    }
}
