//! The tasks of one process. All processes share one tokio runtime, whose clock jumps to the next timer when no task
//! is ready, so idle time and idle processes cost nothing.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::sleep;
use tracing::Span;

/// A process that gets the CPU only in turns, as in a throttled container or on an overloaded machine.
#[derive(Debug, Clone, Copy)]
pub struct Limp {
    /// The length of a turn.
    pub runs: Duration,
    /// The time between two turns.
    pub waits: Duration,
}

/// Dropping a process ends all its local tasks. A node has no others.
pub(crate) struct Process {
    tasks: LocalSet,
    signal: Arc<Signal>,
    span: Span,
    /// As after SIGSTOP.
    pub(crate) is_suspended: bool,
    /// The task that times a [`Limp`].
    turns: JoinSet<()>,
}

struct Signal {
    is_woken: AtomicBool,
    has_turn: AtomicBool,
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
        // With a box, tokio's task is compiled once and not for each test's client.
        let main: Pin<Box<dyn Future<Output = ()>>> = Box::pin(main);
        let tasks = LocalSet::new();
        tasks.spawn_local(main);

        let signal = Arc::new(Signal {
            is_woken: AtomicBool::new(true),
            has_turn: AtomicBool::new(true),
            scheduler: Arc::clone(scheduler),
        });
        Self {
            tasks,
            signal,
            span: tracing::error_span!("host", message = %name),
            is_suspended: false,
            turns: JoinSet::new(),
        }
    }

    pub(crate) fn set_limp(&mut self, limp: Option<Limp>) {
        self.turns = JoinSet::new();
        self.signal.has_turn.store(true, Ordering::Relaxed);
        let Some(Limp { runs, waits }) = limp else { return };
        let signal = Arc::clone(&self.signal);
        self.turns.spawn(async move {
            for (has_turn, time) in [(false, waits), (true, runs)].into_iter().cycle() {
                signal.has_turn.store(has_turn, Ordering::Relaxed);
                signal.scheduler.lock().wake_by_ref();
                sleep(time).await;
            }
        });
    }

    pub(crate) fn limps(&self) -> bool {
        !self.turns.is_empty()
    }

    pub(crate) fn is_ready(&self) -> bool {
        !self.is_suspended
            && self.signal.has_turn.load(Ordering::Relaxed)
            && self.signal.is_woken.load(Ordering::Relaxed)
    }

    /// Runs the tasks that are ready. Returns whether any task is left.
    pub(crate) fn run(&mut self) -> bool {
        self.signal.is_woken.store(false, Ordering::Relaxed);
        let (_span, waker) = (self.span.enter(), Waker::from(Arc::clone(&self.signal)));
        Pin::new(&mut self.tasks).poll(&mut Context::from_waker(&waker)).is_pending()
    }
}
