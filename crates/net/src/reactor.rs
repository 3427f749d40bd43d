//! One reactor: a thread with its own runtime, its connections, and a sweep that checks them at least once a second.
//! The per-connection logic is in `connection`.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::net::TcpStream;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, Instant};

use tokio::runtime::{Builder, LocalOptions, LocalRuntime};
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};

use crate::connection::Connection;
use crate::limits::{Connections, Permit, ReceiveMemory};
use crate::pool::{Pool, WAKE_BYTES};
use crate::server::Listener;
use crate::{NetConfig, Peer, Service, accept, round};

/// Maximum threads per reactor that read file ranges from disk before they are sent.
const MAX_READERS: usize = 4;
/// Shortest and longest time between two sweeps.
const SWEEP_EVERY: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(1));

/// State shared by all reactors of a server.
pub(crate) struct Shared {
    pub(crate) config: NetConfig,
    pub(crate) connections: Arc<Connections>,
    pub(crate) memory: Arc<ReceiveMemory>,
}

/// An accepted connection being handed to its reactor.
pub(crate) struct Accepted {
    pub(crate) socket: TcpStream,
    pub(crate) peer: Peer,
    pub(crate) permit: Permit,
}

/// State shared by the connections of one reactor.
pub(crate) struct Reactor {
    pub(crate) shared: Arc<Shared>,
    pub(crate) pool: RefCell<Pool>,
    /// Time of the last sweep, since the reactor started. A coarse clock that costs nothing to read.
    now: Cell<Duration>,
    entries: RefCell<HashMap<u64, Rc<Entry>>>,
    stopping: Cell<bool>,
    /// Notified when the last connection closes.
    empty: Notify,
}

/// Why the sweep ends a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// No traffic for too long. This applies even with a reply outstanding, because nothing else would detect a dead
    /// peer.
    Idle,
    /// Other connections need memory, and this one's frame has made no progress or is the oldest overdue one.
    Stalled,
}

/// The reactor's record of a connection.
#[derive(Default)]
pub(crate) struct Entry {
    /// When the connection last had traffic, in the reactor's time.
    last_active: Cell<Duration>,
    /// Bytes claimed from the receive memory, for received data and large replies.
    pub(crate) claim: Cell<u64>,
    /// When the frame that holds the claim started, in the reactor's time.
    frame_began: Cell<Duration>,
    /// Reading is paused by the memory limit, so the lack of progress is not the connection's fault.
    pub(crate) waits_for_memory: Cell<bool>,
    verdict: Cell<Option<Verdict>>,
    waker: RefCell<Option<Waker>>,
}

impl Entry {
    /// Stores the waker to notify of a verdict.
    pub(crate) fn remember(&self, waker: &Waker) {
        let mut known = self.waker.borrow_mut();
        if !known.as_ref().is_some_and(|known| known.will_wake(waker)) {
            *known = Some(waker.clone());
        }
    }

    pub(crate) fn verdict(&self) -> Option<Verdict> {
        self.verdict.get()
    }

    fn wake(&self) {
        if let Some(waker) = &*self.waker.borrow() {
            waker.wake_by_ref();
        }
    }
}

impl Reactor {
    /// Registers a connection.
    pub(crate) fn enter(&self, id: u64) -> Rc<Entry> {
        let entry = Rc::new(Entry::default());
        self.touch(&entry);
        self.entries.borrow_mut().insert(id, Rc::clone(&entry));
        entry
    }

    /// Unregisters a connection.
    pub(crate) fn leave(&self, id: u64) {
        let mut entries = self.entries.borrow_mut();
        entries.remove(&id);
        if entries.is_empty() {
            self.empty.notify_one();
        }
    }

    /// Records traffic on a connection.
    pub(crate) fn touch(&self, entry: &Entry) {
        entry.last_active.set(self.now.get());
    }

    /// Records the start of a new frame.
    pub(crate) fn begin_frame(&self, entry: &Entry) {
        entry.frame_began.set(self.now.get());
    }

    /// Whether the reactor is shutting down and has stopped reading.
    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.get()
    }

    fn sweep(&self, now: Duration) {
        self.now.set(now);
        self.pool.borrow_mut().trim();
        let config = &self.shared.config;
        let memory_is_wanted = self.shared.memory.is_short() && self.shared.memory.is_wanted();
        let entries = self.entries.borrow();
        let for_long = |since: &Cell<Duration>| now.saturating_sub(since.get()) > config.stalled_frame_timeout;
        let holds = |entry: &Rc<Entry>| memory_is_wanted && entry.claim.get() > 0;
        let waits = |entry: &Rc<Entry>| entry.waits_for_memory.get();
        // Waiting connections are closed only if they hold most of the memory, so that closing others would not help.
        let waiting_give = memory_is_wanted && self.shared.memory.is_held_by_waiting();
        // Waiting connections with a few bytes and no buffer are spared while others hold more.
        let most = entries.values().filter(|entry| waits(entry)).map(|entry| entry.claim.get()).max().unwrap_or(0);
        let holds_much = |entry: &Rc<Entry>| entry.claim.get() >= most.min(WAKE_BYTES as u64);
        let may_give = |entry: &Rc<Entry>| holds(entry) && (!waits(entry) || (waiting_give && holds_much(entry)));
        // Trickling bytes is not progress: the connection that has held its memory longest is closed.
        let slowest = entries.values().filter(|entry| may_give(entry) && for_long(&entry.frame_began));
        let slowest = slowest.min_by_key(|entry| entry.frame_began.get());
        for entry in entries.values() {
            let quiet = now.saturating_sub(entry.last_active.get());
            let is_slowest = slowest.is_some_and(|slowest| Rc::ptr_eq(slowest, entry));
            let verdict = if is_slowest || (may_give(entry) && for_long(&entry.last_active)) {
                Verdict::Stalled
            } else if config.max_idle.is_some_and(|max| quiet > max) {
                Verdict::Idle
            } else {
                continue;
            };
            entry.verdict.set(Some(verdict));
            entry.wake();
        }
    }

    async fn sweep_for_ever(self: Rc<Self>) {
        let shortest = self.shared.config.max_idle.into_iter().chain([self.shared.config.stalled_frame_timeout]).min();
        let every = (shortest.unwrap_or(SWEEP_EVERY.1) / 4).clamp(SWEEP_EVERY.0, SWEEP_EVERY.1);
        let started = Instant::now();
        let mut ticks = tokio::time::interval(every);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            self.sweep(started.elapsed());
        }
    }

    /// Lets connections finish until `deadline`.
    async fn drain(&self, deadline: Instant) {
        self.stopping.set(true);
        self.entries.borrow().values().for_each(|entry| entry.wake());
        let emptied = async {
            while !self.entries.borrow().is_empty() {
                self.empty.notified().await;
            }
        };
        if tokio::time::timeout_at(deadline.into(), emptied).await.is_err() {
            tracing::info!("{} connections are closed with requests in flight", self.entries.borrow().len());
        }
    }
}

/// The initial state of a reactor thread.
pub(crate) struct Seed<S> {
    pub(crate) shared: Arc<Shared>,
    pub(crate) service: Arc<S>,
    /// Listeners that this reactor accepts from.
    pub(crate) listeners: Vec<Listener>,
    pub(crate) inbox: mpsc::Receiver<Accepted>,
    pub(crate) outboxes: Arc<[mpsc::Sender<Accepted>]>,
    /// Set to the deadline when the server stops.
    pub(crate) stop: watch::Receiver<Option<Instant>>,
}

/// Builds a reactor's runtime.
pub(crate) fn runtime() -> std::io::Result<LocalRuntime> {
    let mut builder = Builder::new_current_thread();
    builder.enable_io().enable_time().thread_name("reader").max_blocking_threads(MAX_READERS);
    builder.on_thread_unpark(round::begin).build_local(LocalOptions::default())
}

/// Runs until the server stops. Dropping the runtime afterwards cancels the remaining tasks.
pub(crate) async fn run<S: Service>(mut seed: Seed<S>) {
    let reactor = Rc::new(Reactor {
        shared: Arc::clone(&seed.shared),
        pool: RefCell::default(),
        now: Cell::default(),
        entries: RefCell::default(),
        stopping: Cell::new(false),
        empty: Notify::new(),
    });
    let mut chores = JoinSet::new();
    chores.spawn_local(Rc::clone(&reactor).sweep_for_ever());
    let accept = |listener| accept::run(listener, Arc::clone(&seed.shared), Arc::clone(&seed.outboxes));
    let accepting: Vec<_> = seed.listeners.drain(..).map(|listener| chores.spawn_local(accept(listener))).collect();
    let deadline = loop {
        tokio::select! {
            Some(accepted) = seed.inbox.recv() => open(&reactor, &seed.service, accepted),
            Some(_) = chores.join_next() => seed.service.reactor_failed(),
            changed = seed.stop.changed() => match (changed, *seed.stop.borrow()) {
                (Ok(()), None) => {}
                (Ok(()), Some(deadline)) => break deadline,
                (Err(_), _) => break Instant::now(),
            },
        }
    };
    accepting.iter().for_each(AbortHandle::abort);
    drop(seed);
    reactor.drain(deadline).await;
}

fn open<S: Service>(reactor: &Rc<Reactor>, service: &Arc<S>, accepted: Accepted) {
    match Connection::open(Rc::clone(reactor), Arc::clone(service), accepted) {
        Ok(connection) => drop(tokio::task::spawn_local(connection)),
        Err(e) => tracing::error!("a connection could not be served: {e}"),
    }
}
