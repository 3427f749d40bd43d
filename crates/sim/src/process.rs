//! The tasks of one process. All processes share one tokio runtime, whose clock jumps to the next timer when no task
//! is ready, so idle time and idle processes cost nothing.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use parking_lot::Mutex;
use tokio::task::LocalSet;
use tracing::Span;

/// Dropping a process ends all its local tasks. A node has no others.
pub(crate) struct Process {
    tasks: LocalSet,
    signal: Arc<Signal>,
    span: Span,
    /// As after SIGSTOP.
    pub(crate) is_suspended: bool,
}

struct Signal {
    is_woken: AtomicBool,
    scheduler: Arc<Mutex<Waker>>,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Relaxed);
        self.scheduler.lock().wake_by_ref();
    }
}

impl Process {
    /// `scheduler` is woken whenever the process becomes ready.
    pub(crate) fn new(name: &str, scheduler: &Arc<Mutex<Waker>>, main: impl Future<Output = ()> + 'static) -> Self {
        let tasks = LocalSet::new();
        tasks.spawn_local(main);
        let signal = Arc::new(Signal { is_woken: AtomicBool::new(true), scheduler: Arc::clone(scheduler) });
        Self { tasks, signal, span: tracing::error_span!("host", message = %name), is_suspended: false }
    }

    pub(crate) fn is_ready(&self) -> bool {
        !self.is_suspended && self.signal.is_woken.load(Ordering::Relaxed)
    }

    /// Runs the tasks that are ready. Returns whether any task is left.
    pub(crate) fn run(&mut self) -> bool {
        self.signal.is_woken.store(false, Ordering::Relaxed);
        let (_span, waker) = (self.span.enter(), Waker::from(Arc::clone(&self.signal)));
        Pin::new(&mut self.tasks).poll(&mut Context::from_waker(&waker)).is_pending()
    }
}
