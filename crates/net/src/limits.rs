//! Limits shared by all reactors: the number of connections, and the memory for frames and large replies.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use std::time::Duration;

use milena_metrics::{Collector, Exposition};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::ConnectionLimits;
use crate::metrics::{ConnectionEvent, EVENTS, collect_listener};

/// Counts open connections by listener and address, and enforces their limits.
#[derive(Debug)]
pub struct Connections {
    counts: Mutex<Counts>,
    released: Notify,
}

#[derive(Debug)]
struct Counts {
    limits: ConnectionLimits,
    /// The listener to which the node's limits do not apply, unless it is the only one.
    protected: Option<Arc<str>>,
    total: usize,
    per_ip: HashMap<IpAddr, usize>,
    rate: Rate,
    per_listener: HashMap<Arc<str>, ListenerCounts>,
}

#[derive(Debug, Default)]
struct ListenerCounts {
    open: usize,
    events: [u64; EVENTS.len()],
    rate: Rate,
}

/// Paces new connections with the generic cell rate algorithm.
#[derive(Debug, Default)]
struct Rate {
    /// When the connections so far would have arrived at exactly the allowed rate.
    due: Option<Instant>,
}

impl Rate {
    /// Records a connection and returns how long it must be delayed.
    fn record(&mut self, per_second: u32, limits: &ConnectionLimits, now: Instant) -> Duration {
        let due = self.due.map_or(now, |due| due.max(now)) + Duration::from_secs(1) / per_second.max(1);
        let delay = (due - now).saturating_sub(limits.rate_window).min(limits.max_rate_delay);
        self.due = Some(due.min(now + limits.rate_window + delay));
        delay
    }
}

impl Counts {
    /// Records a new connection, and returns the delay that the creation rates require.
    fn throttle(&mut self, listener: &Arc<str>, now: Instant) -> Duration {
        let own_rate = self.limits.listeners.get(listener).map_or(u32::MAX, |limits| limits.max_rate);
        let own = self.per_listener.entry(Arc::clone(listener)).or_default().rate.record(own_rate, &self.limits, now);
        if self.is_protected(listener) {
            own
        } else {
            own.max(self.rate.record(self.limits.max_rate, &self.limits, now))
        }
    }

    fn count(&mut self, listener: &Arc<str>, event: ConnectionEvent) {
        self.per_listener.entry(Arc::clone(listener)).or_default().events[event as usize] += 1;
    }

    fn is_protected(&self, listener: &str) -> bool {
        self.protected.as_deref() == Some(listener) && self.limits.listeners.len() != 1
    }

    fn is_full(&self, listener: &str) -> bool {
        let open = self.per_listener.get(listener).map_or(0, |counts| counts.open);
        (self.total >= self.limits.max && !self.is_protected(listener))
            || self.limits.listeners.get(listener).is_some_and(|limits| open >= limits.max)
    }

    /// Counts a connection, unless its address is at its limit, which is returned.
    fn add(&mut self, listener: &Arc<str>, ip: IpAddr) -> Result<(), usize> {
        let max = self.limits.per_ip_overrides.get(&ip).copied().unwrap_or(self.limits.max_per_ip);
        if self.per_ip.get(&ip).copied().unwrap_or(0) >= max {
            return Err(max);
        }
        *self.per_ip.entry(ip).or_default() += 1;
        self.per_listener.entry(Arc::clone(listener)).or_default().open += 1;
        self.count(listener, ConnectionEvent::Created);
        self.total += 1;
        Ok(())
    }
}

/// A slot under the connection limits, released on drop.
#[derive(Debug)]
pub(crate) struct Permit {
    connections: Arc<Connections>,
    listener: Arc<str>,
    ip: IpAddr,
}

/// No code panics while holding these locks, so poisoning is ignored.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Collector for Connections {
    fn collect(&self, out: &mut Exposition) {
        lock(&self.counts).per_listener.iter().for_each(|(name, it)| collect_listener(name, it.open, &it.events, out));
    }
}

impl Connections {
    pub(crate) fn new(limits: ConnectionLimits, protected: Option<Arc<str>>) -> Self {
        let counts = Counts {
            limits,
            protected,
            total: 0,
            per_ip: HashMap::new(),
            rate: Rate::default(),
            per_listener: HashMap::new(),
        };
        Self { counts: Mutex::new(counts), released: Notify::new() }
    }

    /// Counts an event for the metrics.
    pub fn count(&self, listener: &Arc<str>, event: ConnectionEvent) {
        lock(&self.counts).count(listener, event);
    }

    /// Replaces the limits. Existing connections stay open.
    pub fn limit(&self, limits: ConnectionLimits) {
        lock(&self.counts).limits = limits;
        self.released.notify_waiters();
    }

    /// Whether a listener is exempt from the node's limits.
    pub(crate) fn is_protected(&self, listener: &str) -> bool {
        lock(&self.counts).is_protected(listener)
    }

    /// Number of open connections.
    pub(crate) fn total(&self) -> usize {
        lock(&self.counts).total
    }

    /// Admits an accepted connection, waiting while the node or its listener is at a limit. If its address is at its limit, that
    /// limit is the error.
    pub(crate) async fn acquire(self: &Arc<Self>, listener: &Arc<str>, ip: IpAddr) -> Result<Permit, usize> {
        let delay = lock(&self.counts).throttle(listener, Instant::now());
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        loop {
            let mut freed = std::pin::pin!(self.released.notified());
            freed.as_mut().enable();
            if let Some(outcome) = self.try_acquire(listener, ip) {
                return outcome;
            }
            freed.await;
        }
    }

    /// `None` while the node or the listener is full.
    fn try_acquire(self: &Arc<Self>, listener: &Arc<str>, ip: IpAddr) -> Option<Result<Permit, usize>> {
        let mut counts = lock(&self.counts);
        let permit = |()| Permit { connections: Arc::clone(self), listener: Arc::clone(listener), ip };
        (!counts.is_full(listener)).then(|| counts.add(listener, ip).map(permit))
    }
}

impl Permit {
    pub(crate) fn connections(&self) -> Arc<Connections> {
        Arc::clone(&self.connections)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut counts = lock(&self.connections.counts);
        counts.total -= 1;
        counts.count(&self.listener, ConnectionEvent::Closed);
        if let Some(listener) = counts.per_listener.get_mut(&self.listener) {
            listener.open -= 1;
        }
        if let Some(open) = counts.per_ip.get_mut(&self.ip) {
            *open -= 1;
            if *open == 0 {
                counts.per_ip.remove(&self.ip);
            }
        }
        drop(counts);
        self.connections.released.notify_waiters();
    }
}

/// Memory budget for the received bytes of unfinished requests, and for large unsent replies. At the limit, connections
/// that need more memory are not read, but those whose frame fits their buffer are. The last claim may exceed the
/// limit.
#[derive(Debug)]
pub(crate) struct ReceiveMemory {
    limit: u64,
    claimed: AtomicU64,
    /// By connection id.
    waiting: Mutex<BTreeMap<u64, Waiter>>,
}

/// A connection that waits for memory.
#[derive(Debug)]
pub(crate) struct Waiter {
    pub(crate) id: u64,
    /// Lower tickets are woken first.
    pub(crate) ticket: u64,
    /// The bytes that it has claimed.
    pub(crate) held: u64,
    pub(crate) waker: Waker,
}

impl ReceiveMemory {
    pub(crate) fn new(limit: u64) -> Self {
        Self { limit, claimed: AtomicU64::new(0), waiting: Mutex::default() }
    }

    pub(crate) fn claimed(&self) -> u64 {
        self.claimed.load(Ordering::Relaxed)
    }

    pub(crate) fn limit(&self) -> u64 {
        self.limit
    }

    /// Whether the limit is reached, so that connections needing more memory must wait.
    #[inline]
    pub(crate) fn is_exhausted(&self) -> bool {
        self.claimed.load(Ordering::SeqCst) >= self.limit
    }

    /// Whether any connection is waiting for memory.
    pub(crate) fn has_waiters(&self) -> bool {
        !lock(&self.waiting).is_empty()
    }

    /// Whether waiting connections hold at least half of the claimed memory, so that waiting alone won't free enough.
    pub(crate) fn is_held_by_waiting(&self) -> bool {
        let held: u64 = lock(&self.waiting).values().map(|waiter| waiter.held).sum();
        held >= self.claimed.load(Ordering::SeqCst) / 2
    }

    /// Changes a claim from `old` to `new` bytes.
    pub(crate) fn change(&self, old: u64, new: u64) {
        if new > old {
            self.claimed.fetch_add(new - old, Ordering::SeqCst);
        } else if new < old {
            let before = self.claimed.fetch_sub(old - new, Ordering::SeqCst);
            if before >= self.limit && before - (old - new) < self.limit {
                self.wake_waiters();
            }
        }
    }

    #[cold]
    fn wake_waiters(&self) {
        let mut waiting = Vec::from_iter(std::mem::take(&mut *lock(&self.waiting)).into_values());
        waiting.sort_by_key(|waiter| waiter.ticket);
        waiting.into_iter().for_each(|waiter| waiter.waker.wake());
    }

    /// Registers a connection to be woken when memory is available. Returns `false` if it already is.
    pub(crate) fn wait(&self, waiter: Waiter) -> bool {
        let id = waiter.id;
        lock(&self.waiting).insert(id, waiter);
        // Check again: memory may have been freed before the waker was registered.
        if self.is_exhausted() {
            return true;
        }
        self.cancel_wait(id);
        false
    }

    /// Updates the bytes that connection `id` has claimed, if it is waiting.
    #[cold]
    pub(crate) fn set_held(&self, id: u64, bytes: u64) {
        lock(&self.waiting).entry(id).and_modify(|waiter| waiter.held = bytes);
    }

    /// Removes connection `id` from the waiters.
    pub(crate) fn cancel_wait(&self, id: u64) {
        lock(&self.waiting).remove(&id);
    }
}

/// Memory that a pending request holds, counted against the receive memory limit. It is released on drop, even if the
/// connection has closed.
#[derive(Debug)]
pub struct Claim {
    memory: Arc<ReceiveMemory>,
    bytes: AtomicU64,
}

impl Claim {
    pub(crate) fn new(memory: &Arc<ReceiveMemory>, bytes: u64) -> Self {
        let claim = Self { memory: Arc::clone(memory), bytes: AtomicU64::new(0) };
        claim.add(bytes);
        claim
    }

    /// Claims the whole memory, unless a part is claimed. Of several reactors that try at once, only one succeeds.
    pub(crate) fn of_all(memory: &Arc<ReceiveMemory>) -> Option<Self> {
        memory.claimed.compare_exchange(0, memory.limit, Ordering::SeqCst, Ordering::SeqCst).ok()?;
        Some(Self { memory: Arc::clone(memory), bytes: AtomicU64::new(memory.limit) })
    }

    /// Grows the claim to `bytes`, unless it is larger.
    pub(crate) fn raise_to(&mut self, bytes: u64) {
        let missing = bytes.saturating_sub(*self.bytes.get_mut());
        self.add(missing);
    }

    /// Grows the claim by `bytes`.
    pub fn add(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.memory.change(0, bytes);
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.memory.change(*self.bytes.get_mut(), 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ListenerLimits;

    fn waiter() -> Waiter {
        Waiter { id: 1, ticket: 0, held: 0, waker: Waker::noop().clone() }
    }

    #[test]
    fn a_listener_has_its_own_limit_within_that_of_the_node() {
        let listeners = HashMap::from([("A".into(), ListenerLimits { max: 1, max_rate: u32::MAX })]);
        let connections =
            Arc::new(Connections::new(ConnectionLimits { max: 2, listeners, ..Default::default() }, None));
        let admit = |listener: &str| connections.try_acquire(&listener.into(), [127, 0, 0, 1].into());
        let first = admit("A").unwrap().unwrap();
        assert!(admit("A").is_none());
        let _other = admit("B").unwrap().unwrap();
        assert!(admit("B").is_none());
        drop(first);
        assert!(admit("A").unwrap().is_ok());
    }

    #[test]
    fn connections_beyond_a_creation_rate_are_delayed() {
        let listeners = HashMap::from([("A".into(), ListenerLimits { max: 1, max_rate: 2 })]);
        let connections = Connections::new(ConnectionLimits { max_rate: 4, listeners, ..Default::default() }, None);
        let start = Instant::now();
        let delay_ms = |listener: &str, after_s| {
            lock(&connections.counts).throttle(&listener.into(), start + Duration::from_secs(after_s)).as_millis()
        };
        assert!((0..20).all(|_| delay_ms("A", 0) == 0));
        assert_eq!([delay_ms("A", 0), delay_ms("A", 0), delay_ms("A", 0)], [500, 1000, 1000]);
        assert!((23..40).all(|_| delay_ms("B", 0) == 0));
        assert_eq!(delay_ms("B", 0), 250);
        assert_eq!(delay_ms("A", 2), 0);
    }

    #[test]
    fn only_its_own_limits_apply_to_the_protected_listener() {
        let listeners = HashMap::from([("A".into(), ListenerLimits { max: 2, max_rate: 10 })]);
        let mut limits = ConnectionLimits { max: 1, max_rate: 1, listeners, ..Default::default() };
        let connections = Arc::new(Connections::new(limits.clone(), Some("A".into())));
        assert!(!connections.is_protected("A"), "it is the only one");
        limits.listeners.insert("B".into(), ListenerLimits { max: usize::MAX, max_rate: u32::MAX });
        connections.limit(limits);

        let admit = |listener: &str| connections.try_acquire(&listener.into(), [127, 0, 0, 1].into());
        let admitted = ["B", "B", "A", "A", "A"].map(admit);
        assert_eq!(admitted.each_ref().map(Option::is_some), [true, false, true, true, false]);
        let now = Instant::now();
        let is_delayed = |listener: &str| !lock(&connections.counts).throttle(&listener.into(), now).is_zero();
        assert_eq!((0..200).position(|_| is_delayed("A")), Some(100));
        assert_eq!((0..200).position(|_| is_delayed("B")), Some(10));
    }

    #[test]
    fn an_address_has_its_own_limit() {
        let [near, far] = [IpAddr::from([127, 0, 0, 1]), IpAddr::from([10, 0, 0, 1])];
        let limits = |max_per_ip| ConnectionLimits {
            max: 100,
            max_per_ip,
            per_ip_overrides: HashMap::from([(far, 0)]),
            ..Default::default()
        };
        let connections = Arc::new(Connections::new(limits(2), None));
        let admit = |ip| connections.try_acquire(&"A".into(), ip).unwrap();
        let held = [admit(near).unwrap(), admit(near).unwrap()];
        assert_eq!(admit(near).unwrap_err(), 2);
        assert_eq!(admit(far).unwrap_err(), 0);
        connections.limit(limits(3));
        assert!(admit(near).is_ok());
        drop(held);
        assert_eq!(connections.total(), 0);
        connections.limit(limits(0));
        assert_eq!(admit(near).unwrap_err(), 0);
        assert!(lock(&connections.counts).per_ip.is_empty());
    }

    #[test]
    fn a_claim_counts_until_it_is_dropped() {
        let memory = Arc::new(ReceiveMemory::new(100));
        let claims = [Claim::new(&memory, 60), Claim::new(&memory, 60)];
        assert!(memory.is_exhausted() && memory.wait(waiter()));
        drop(claims);
        assert!(!memory.is_exhausted() && !memory.has_waiters());
        assert_eq!(memory.claimed.load(Ordering::SeqCst), 0);
    }

    #[test]
    fn memory_is_exhausted_until_claims_fall_below_the_limit() {
        let memory = ReceiveMemory::new(100);
        memory.change(0, 99);
        assert!(!memory.is_exhausted());
        memory.change(0, 50);
        assert!(memory.is_exhausted() && memory.wait(waiter()) && memory.has_waiters());
        memory.change(99, 60);
        assert!(memory.is_exhausted() && memory.has_waiters());
        memory.change(60, 0);
        assert!(!memory.is_exhausted() && !memory.has_waiters());
    }
}
