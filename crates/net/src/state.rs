//! The state that connections share, per server and per reactor, and the sweep that closes idle and stalled connections.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::task::Waker;
use std::time::Duration;

use milena_io::platform;
use milena_memory::{Share, Use};
use milena_metrics::{Collector, Distribution, Exposition, Histogram, Labels};
use milena_runtime::Env;
use milena_security::NodeSecurity;
use milena_security::sasl::Revocation;
use tokio::runtime::RuntimeMetrics;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::NetConfig;
use crate::admission::AdmissionPools;
use crate::limits::{Connections, ReceiveMemory, Waiter, lock};
use crate::listener_set::Removal;
use crate::metrics::ReactorLoad;
use crate::placement::{Balancer, Placement};
use crate::pool::{BufferPool, READ_BUFFER_BYTES};
use crate::reserve::Reserves;
use crate::revocation::RevocationWatch;
use crate::stall::StallReports;
use crate::unauthenticated::{Needs, UnauthenticatedMemory};

/// Shortest and longest time between two sweeps.
const MIN_SWEEP_INTERVAL: Duration = Duration::from_millis(10);
const MAX_SWEEP_INTERVAL: Duration = Duration::from_secs(1);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// State shared by all reactors of a server.
pub(crate) struct ServerState {
    pub(crate) config: NetConfig,
    pub(crate) connections: Arc<Connections>,
    pub(crate) memory: Arc<ReceiveMemory>,
    pub(crate) reserves: Reserves,
    pub(crate) responses: Share,
    /// When a shortage of memory was last logged.
    warned_at: Mutex<Option<Instant>>,
    pub(crate) load: Mutex<ReactorLoad>,
    /// The longest delay of a reactor between two of its sweeps.
    delays: Histogram,
    stall_reports: Mutex<StallReports>,
    reactors: usize,
    pub(crate) placement: Placement,
    pub(crate) next_connection_id: AtomicU64,
    pub(crate) security: Arc<NodeSecurity>,
    pub(crate) admission_pools: AdmissionPools,
    pub(crate) inter_broker_pools: AdmissionPools,
}

impl ServerState {
    pub(crate) fn new(config: NetConfig, env: &Env) -> Self {
        let connections = Arc::new(Connections::new(config.connections.clone(), config.inter_broker_listener.clone()));
        let memory = Arc::new(ReceiveMemory::new(config.max_receive_memory_bytes));
        let reserves = Reserves::new(config.max_receive_memory_bytes);
        let security = Arc::clone(env.security());
        let reactors = config.reactors.unwrap_or_else(|| env.cores().min(config.max_default_reactors)).max(1);
        Self {
            reactors,
            placement: Placement::new(reactors, config.spread_load.filter(|_| !env.is_simulated())),
            config,
            connections: env.metrics().register(connections),
            load: Mutex::default(),
            delays: Histogram::default(),
            stall_reports: Mutex::default(),
            memory,
            reserves,
            responses: env.memory(Use::Responses).clone(),
            warned_at: Mutex::default(),
            security,
            admission_pools: AdmissionPools::new(env, ["handshake", "login"]),
            inter_broker_pools: AdmissionPools::new(env, ["node-handshake", "node-login"]),
            next_connection_id: AtomicU64::new(0),
        }
    }

    fn warn_of_shortage(&self) {
        let mut warned_at = lock(&self.warned_at);
        if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *warned_at = Some(Instant::now());
            tracing::warn!(
                used = self.memory.claimed(),
                limit = self.memory.limit(),
                "requests wait for memory: queued.max.request.bytes is exhausted"
            );
        }
    }
}

impl Collector for ServerState {
    fn collect(&self, out: &mut Exposition) {
        let used = self.memory.claimed();
        out.gauge("kafka_network_socketserver_memorypoolused", "Bytes that requests in progress hold.").value(used);
        out.gauge("kafka_network_socketserver_memorypoolavailable", "Bytes until reading requests pauses.")
            .value(self.memory.limit().saturating_sub(used));
        lock(&self.load).collect(out);

        let mut delays = Distribution::default();
        delays.include(&self.delays);
        let help = "The longest delay that a network thread has measured in each second.";
        out.histogram("milena_reactor_delay_seconds", help, &Labels::default(), &delays);
    }
}

/// State shared by the connections of one reactor.
pub(crate) struct ReactorState {
    pub(crate) shared: Arc<ServerState>,
    pub(crate) pool: RefCell<BufferPool>,
    /// `None` in the simulator, where real time must decide nothing.
    runtime: Option<RuntimeMetrics>,
    balancer: Option<RefCell<Balancer>>,
    /// Time of the last sweep, since the reactor started. A coarse clock that costs nothing to read.
    now: Cell<Duration>,
    /// The longest turn of a connection since the last sweep.
    longest_turn: Cell<Duration>,
    /// When a sweep found the memory exhausted, until one finds half of it free.
    shortage_since: Cell<Option<Duration>>,
    next_ticket: Cell<u64>,
    entries: RefCell<BTreeMap<u64, Rc<ConnectionEntry>>>,
    unauthenticated: RefCell<UnauthenticatedMemory>,
    stopping: Cell<bool>,
    /// Notified when the last connection closes.
    empty: Notify,
}

/// Why the reactor closes a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Eviction {
    /// No traffic for too long. This applies even with a reply outstanding, because nothing else would detect a dead
    /// peer.
    Idle,
    /// Other connections need memory, and this one's frame has made no progress or is the oldest overdue one.
    Stalled,
    /// The authentication timeout has passed, or unauthenticated connections need too much memory.
    Unauthenticated,
    ListenerRemoved,
    /// The account that it has logged in with was revoked.
    Revoked,
    /// The shutdown timeout has passed.
    Shutdown,
}

/// The reactor's record of a connection.
#[derive(Default)]
pub(crate) struct ConnectionEntry {
    id: u64,
    /// When the connection last had traffic, in the reactor's time.
    last_active: Cell<Duration>,
    /// Bytes claimed from the receive memory, for received data and large replies.
    pub(crate) claim: Cell<u64>,
    /// When the frame that holds the claim started, in the reactor's time.
    frame_started: Cell<Duration>,
    /// Reading is paused by the memory limit, so the lack of progress is not the connection's fault.
    pub(crate) waits_for_memory: Cell<bool>,
    /// Its place among the waiters, which it keeps until its frame is served.
    ticket: Cell<Option<u64>>,
    /// When the connection was registered, until it has authenticated.
    pub(crate) unauthenticated_since: Cell<Option<Duration>>,
    /// A step of its login waits for a thread, so its deadlines do not run.
    pub(crate) waits_for_login: Cell<bool>,
    /// That step is not in the pool yet, and is dropped if the peer leaves.
    pub(crate) waits_for_login_turn: Cell<bool>,
    /// Its part of the memory limits before authentication.
    unauthenticated_needs: Cell<Needs>,
    removal: Option<Removal>,
    revocation: RefCell<Option<RevocationWatch>>,
    /// The service has logged why it closes the connection.
    pub(crate) is_close_logged: Cell<bool>,
    eviction: Cell<Option<Eviction>>,
    waker: RefCell<Option<Waker>>,
}

impl ConnectionEntry {
    /// Stores the waker to notify of an eviction.
    #[inline]
    pub(crate) fn set_waker(&self, waker: &Waker) {
        let mut stored = self.waker.borrow_mut();
        if !stored.as_ref().is_some_and(|stored| stored.will_wake(waker)) {
            *stored = Some(waker.clone());
        }
    }

    pub(crate) fn eviction(&self) -> Option<Eviction> {
        self.eviction.get()
    }

    /// Evicts the connection at this revocation, and no longer at the previous one, which is returned.
    pub(crate) fn replace_revocation(self: &Rc<Self>, revocation: Option<Revocation>) -> Option<Revocation> {
        let watch = revocation.map(|it| RevocationWatch::spawn(it, self, |entry| entry.evict(Eviction::Revoked)));
        self.revocation.replace(watch).map(|previous| previous.revocation.clone())
    }

    fn evict_if_listener_is_removed(&self) {
        if self.removal.as_ref().is_some_and(Removal::has_happened) {
            self.evict(Eviction::ListenerRemoved);
        }
    }

    fn evict(&self, eviction: Eviction) {
        self.eviction.set(Some(eviction));
        self.wake();
    }

    fn wake(&self) {
        if let Some(waker) = &*self.waker.borrow() {
            waker.wake_by_ref();
        }
    }
}

/// Unregisters a connection from its reactor when dropped, and releases its memory.
pub(crate) struct Registration {
    reactor: Rc<ReactorState>,
    id: u64,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.reactor.unregister(self.id);
    }
}

impl ReactorState {
    pub(crate) fn new(shared: Arc<ServerState>, index: usize, runtime: Option<RuntimeMetrics>) -> Self {
        let receive_bytes = shared.memory.limit() / shared.reactors as u64;
        Self {
            runtime,
            balancer: Balancer::new(&shared.placement, Instant::now()).filter(|_| index == 0).map(RefCell::new),
            shared,
            pool: RefCell::new(BufferPool::new(receive_bytes)),
            now: Cell::default(),
            longest_turn: Cell::default(),
            shortage_since: Cell::default(),
            next_ticket: Cell::default(),
            entries: RefCell::default(),
            unauthenticated: RefCell::new(UnauthenticatedMemory::new(receive_bytes)),
            stopping: Cell::new(false),
            empty: Notify::new(),
        }
    }

    /// Registers a connection.
    pub(crate) fn register(self: &Rc<Self>, id: u64, removal: Removal) -> (Rc<ConnectionEntry>, Registration) {
        let entry = Rc::new(ConnectionEntry { id, removal: Some(removal), ..ConnectionEntry::default() });
        entry.evict_if_listener_is_removed();
        self.touch(&entry);
        entry.unauthenticated_since.set(Some(self.now.get()));
        self.entries.borrow_mut().insert(id, Rc::clone(&entry));
        (entry, Registration { reactor: Rc::clone(self), id })
    }

    fn unregister(&self, id: u64) {
        let entry = self.entries.borrow_mut().remove(&id).expect("a registration has an entry");
        self.claim(&entry, 0);
        self.claim_unauthenticated(id, &entry, Needs::default());
        self.stop_waiting(id, &entry);
        if self.entries.borrow().is_empty() {
            self.empty.notify_one();
        }
    }

    /// Records the receive memory that a connection holds.
    #[inline]
    pub(crate) fn claim(&self, entry: &ConnectionEntry, bytes: u64) {
        let claimed = entry.claim.replace(bytes);
        if claimed == 0 {
            entry.frame_started.set(self.now.get());
        }
        if claimed != bytes {
            // A wait begins within a turn, and the turn's buffer is claimed only at its end.
            if entry.waits_for_memory.get() {
                self.shared.memory.set_held(entry.id, bytes);
            }
            self.shared.memory.change(claimed, bytes);
        }
    }

    /// Describes a connection for a wait for memory.
    pub(crate) fn waiter(&self, entry: &ConnectionEntry, waker: &Waker) -> Waiter {
        let ticket = entry.ticket.get().unwrap_or_else(|| self.next_ticket.replace(self.next_ticket.get() + 1));
        entry.ticket.set(Some(ticket));
        Waiter { id: entry.id, ticket, held: entry.claim.get(), waker: waker.clone() }
    }

    /// Whether memory has been short for longer than a burst of requests explains.
    pub(crate) fn has_lasting_shortage(&self) -> bool {
        self.shortage_since
            .get()
            .is_some_and(|since| self.now.get() - since >= self.shared.config.stalled_frame_timeout / 20)
    }

    /// Lets the waiting connections try the clients' reserve, in order, once a shortage lasts.
    fn check_shortage(&self) {
        let memory = &self.shared.memory;
        if memory.is_exhausted() {
            self.shortage_since.set(self.shortage_since.get().or(Some(self.now.get())));
        } else if memory.claimed() <= memory.limit() / 2 {
            self.shortage_since.set(None);
        }
        if self.has_lasting_shortage() && memory.has_waiters() {
            self.shared.warn_of_shortage();
            let entries = self.entries.borrow();
            let mut waiting = Vec::from_iter(entries.values().filter(|entry| entry.waits_for_memory.get()));
            waiting.sort_by_key(|entry| entry.ticket.get());
            waiting.into_iter().for_each(|entry| entry.wake());
        }
    }

    /// Ends a connection's wait for memory, if any.
    #[inline]
    pub(crate) fn stop_waiting(&self, id: u64, entry: &ConnectionEntry) {
        if entry.waits_for_memory.replace(false) {
            self.shared.memory.cancel_wait(id);
            self.shared.reserves.cancel_wait(id);
        }
    }

    /// Records the memory that an unauthenticated connection needs, and closes one if they need too much.
    #[cold]
    pub(crate) fn claim_unauthenticated(&self, id: u64, entry: &ConnectionEntry, needs: Needs) {
        let before = entry.unauthenticated_needs.replace(needs);
        let largest = self.unauthenticated.borrow_mut().change(id, before, needs);
        let entries = self.entries.borrow();
        for entry in largest.iter().flatten().filter_map(|id| entries.get(id)) {
            entry.evict(Eviction::Unauthenticated);
        }
    }

    /// Records traffic on a connection.
    pub(crate) fn touch(&self, entry: &ConnectionEntry) {
        entry.last_active.set(self.now.get());
    }

    /// Records that a frame was served.
    pub(crate) fn end_frame(&self, entry: &ConnectionEntry) {
        entry.ticket.set(None);
        entry.frame_started.set(self.now.get());
    }

    /// Whether the reactor is shutting down and has stopped reading.
    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.get()
    }

    /// Spreads the server's connections if they are too much for this reactor.
    #[inline]
    pub(crate) fn spread_if_busy(&self) {
        if let Some(balancer) = &self.balancer
            && let Some(runtime) = &self.runtime
        {
            let busy = runtime.worker_total_busy_duration(0);
            balancer.borrow_mut().spread_if_busy(&self.shared.placement, busy, Instant::now);
        }
    }

    /// The clock that times the turns of connections, in ns. It stands still in the simulator.
    #[inline]
    pub(crate) fn turn_clock(&self) -> u64 {
        if self.runtime.is_some() { platform::coarse_nanos() } else { 0 }
    }

    /// If the turn is a stall to report, returns the number of stalls that were not reported before it.
    pub(crate) fn record_long_turn(&self, duration: Duration) -> Option<u64> {
        self.longest_turn.update(|longest| longest.max(duration));
        lock(&self.shared.stall_reports).admit(duration, Instant::now())
    }

    fn sweep(&self, now: Duration) {
        let elapsed = now - self.now.replace(now);
        self.pool.borrow_mut().trim();
        self.check_shortage();
        let config = &self.shared.config;
        let under_pressure = self.shared.memory.is_exhausted() && self.shared.memory.has_waiters();
        let entries = self.entries.borrow();
        for entry in entries.values().filter(|entry| entry.waits_for_login.get()) {
            entry.unauthenticated_since.update(|since| since.map(|since| since + elapsed));
            entry.last_active.set(now);
            entry.frame_started.set(now);
        }
        let timed_out = |since: &Cell<Duration>| now.saturating_sub(since.get()) > config.stalled_frame_timeout;
        let holds_memory = |entry: &Rc<ConnectionEntry>| under_pressure && entry.claim.get() > 0;
        let is_waiting = |entry: &Rc<ConnectionEntry>| entry.waits_for_memory.get();
        // Waiting connections are closed only if they hold most of the memory, so that closing others would not help.
        let evict_waiting = under_pressure && self.shared.memory.is_held_by_waiting();
        // Waiting connections with a few bytes and no buffer are spared while others hold more.
        let largest_claim =
            entries.values().filter(|entry| is_waiting(entry)).map(|entry| entry.claim.get()).max().unwrap_or(0);
        let has_large_claim =
            |entry: &Rc<ConnectionEntry>| entry.claim.get() >= largest_claim.min(READ_BUFFER_BYTES as u64);
        let is_evictable = |entry: &Rc<ConnectionEntry>| {
            holds_memory(entry) && (!is_waiting(entry) || (evict_waiting && has_large_claim(entry)))
        };
        // Trickling bytes is not progress: the connection that has held its memory longest is closed.
        let slowest = entries.values().filter(|entry| is_evictable(entry) && timed_out(&entry.frame_started));
        let slowest = slowest.min_by_key(|entry| entry.frame_started.get());
        for entry in entries.values() {
            entry.evict_if_listener_is_removed();
            let idle = now.saturating_sub(entry.last_active.get());
            let is_slowest = slowest.is_some_and(|slowest| Rc::ptr_eq(slowest, entry));
            let eviction = if is_slowest || (is_evictable(entry) && timed_out(&entry.last_active)) {
                Eviction::Stalled
            } else if config.max_idle.is_some_and(|max| idle > max) {
                Eviction::Idle
            } else if entry.unauthenticated_since.get().is_some_and(|since| now - since > config.authentication_timeout)
            {
                Eviction::Unauthenticated
            } else {
                continue;
            };
            entry.evict(eviction);
        }
    }

    /// Sweeps at least once a second, until dropped.
    pub(crate) async fn run_sweeps(self: Rc<Self>) {
        let config = &self.shared.config;
        let shortest = config.max_idle.unwrap_or(Duration::MAX).min(config.stalled_frame_timeout);
        let started = Instant::now();
        let mut ticks = tokio::time::interval((shortest / 4).clamp(MIN_SWEEP_INTERVAL, MAX_SWEEP_INTERVAL));
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            // The timer is late by as much as a request would be, also behind many short turns.
            let lateness = ticks.tick().await.elapsed();
            self.shared.delays.record(lateness.max(self.longest_turn.take()), 1);
            self.sweep(started.elapsed());
            if let Some(balancer) = &self.balancer {
                let busy = lock(&self.shared.load).busy();
                balancer.borrow_mut().gather_if_idle(&self.shared.placement, busy, Instant::now());
            }
        }
    }

    /// Lets connections finish for up to `timeout`, and closes the rest.
    pub(crate) async fn drain(&self, timeout: Duration) {
        self.stopping.set(true);
        self.entries.borrow().values().for_each(|entry| entry.wake());
        if tokio::time::timeout(timeout, self.all_closed()).await.is_err() {
            tracing::info!("closing {} connections with requests in flight", self.entries.borrow().len());
            self.entries.borrow().values().for_each(|entry| entry.evict(Eviction::Shutdown));
            self.all_closed().await;
        }
    }

    async fn all_closed(&self) {
        while !self.entries.borrow().is_empty() {
            self.empty.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use milena_io::{SimClock, SimDisk};

    use super::*;

    #[test]
    fn a_connection_that_arrives_with_a_buffer_at_the_memory_limit_is_closed_when_it_stalls() {
        let env = Env::threaded(Arc::new(SimClock::new(0)), Arc::new(SimDisk::new(0)));
        let config = NetConfig { max_receive_memory_bytes: 1 << 20, ..NetConfig::default() };
        let reactor = ReactorState::new(Arc::new(ServerState::new(config, &env)), 0, None);
        let memory = &reactor.shared.memory;
        let entry = Rc::new(ConnectionEntry::default());
        reactor.entries.borrow_mut().insert(0, Rc::clone(&entry));
        // After a move, a connection begins to wait before its first turn has claimed its buffer.
        memory.change(0, 1 << 20);
        entry.waits_for_memory.set(true);
        assert!(memory.wait(reactor.waiter(&entry, Waker::noop())));
        reactor.claim(&entry, 1 << 20);
        memory.change(1 << 20, 0);
        reactor.sweep(Duration::from_secs(11));
        assert_eq!(entry.eviction(), Some(Eviction::Stalled));
    }
}
