//! Which reactor serves a connection.
//!
//! Requests complete each other: a Produce wakes fetches, and the followers' next fetches commit it. Across reactors,
//! each such step costs a thread's wake-up. So all connections share the first reactor until it is busy. Then they are
//! spread over all reactors, until one could easily carry the load again.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::Instant;

/// The first reactor's load is measured whenever it has worked for this long. That needs no timer, and a burst is
/// noticed within two windows.
const BUSY_WINDOW: Duration = Duration::from_millis(50);
/// The load of all reactors together counts as low below this share of the load that spreads the connections.
const LOW_LOAD_SHARE: f64 = 2.0 / 3.0;
/// How long the load must stay low before the connections return to the first reactor.
const GATHER_DELAY: Duration = Duration::from_secs(5);

/// The assignment of a server's connections to its reactors.
pub(crate) struct Placement {
    reactors: usize,
    /// See [`NetConfig::spread_load`](crate::NetConfig::spread_load).
    spread_load: Option<f64>,
    is_spread: AtomicBool,
}

impl Placement {
    pub(crate) fn new(reactors: usize, spread_load: Option<f64>) -> Self {
        let spread_load = spread_load.filter(|_| reactors > 1);
        Self { reactors, spread_load, is_spread: AtomicBool::new(spread_load.is_none()) }
    }

    pub(crate) fn reactors(&self) -> usize {
        self.reactors
    }

    /// The reactor of a connection while they are spread.
    pub(crate) fn home(&self, connection_id: u64) -> usize {
        (connection_id % self.reactors as u64) as usize
    }

    /// The reactor that should now serve a connection with this [home](Self::home).
    pub(crate) fn reactor(&self, home: usize) -> usize {
        if self.is_spread.load(Relaxed) { home } else { 0 }
    }
}

/// Changes the [`Placement`] according to the load. The first reactor runs it.
pub(crate) struct Balancer {
    spread_load: f64,
    first_reactor: LoadWindow,
    all_reactors: LoadWindow,
    /// When the load was last seen not to be low.
    loaded_at: Instant,
}

impl Balancer {
    /// `None` if the placement is fixed.
    pub(crate) fn new(placement: &Placement, now: Instant) -> Option<Self> {
        let window = LoadWindow { start: now, busy: Duration::ZERO };
        Some(Self { spread_load: placement.spread_load?, first_reactor: window, all_reactors: window, loaded_at: now })
    }

    /// Spreads the connections if the first reactor is busy. It has worked for `busy` since its start.
    #[inline]
    pub(crate) fn spread_if_busy(&mut self, placement: &Placement, busy: Duration, now: impl FnOnce() -> Instant) {
        if busy < self.first_reactor.busy + BUSY_WINDOW {
            return;
        }
        let now = now();
        if self.first_reactor.advance(busy, now) >= self.spread_load {
            self.loaded_at = now;
            if !placement.is_spread.swap(true, Relaxed) {
                tracing::debug!("spreading the connections over {} network threads", placement.reactors);
            }
        }
    }

    /// Gathers the connections if the load has stayed low. All reactors together have worked for `busy`.
    pub(crate) fn gather_if_idle(&mut self, placement: &Placement, busy: Duration, now: Instant) {
        if self.all_reactors.advance(busy, now) >= self.spread_load * LOW_LOAD_SHARE {
            self.loaded_at = now;
        } else if now - self.loaded_at >= GATHER_DELAY && placement.is_spread.swap(false, Relaxed) {
            tracing::debug!("gathering the connections on one network thread");
        }
    }
}

#[derive(Clone, Copy)]
struct LoadWindow {
    start: Instant,
    /// The busy time up to `start`.
    busy: Duration,
}

impl LoadWindow {
    /// Returns the busy share of this window, and starts the next.
    fn advance(&mut self, busy: Duration, now: Instant) -> f64 {
        let ended = std::mem::replace(self, Self { start: now, busy });
        busy.saturating_sub(ended.busy).div_duration_f64(now - ended.start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn reactors(placement: &Placement) -> [usize; 4] {
        [0, 1, 2, 3].map(|id| placement.reactor(placement.home(id)))
    }

    #[test]
    fn a_burst_spreads_the_connections_and_only_a_lasting_low_load_gathers_them() {
        let placement = Placement::new(3, Some(0.75));
        let mut now = Instant::now();
        let mut busy = Duration::ZERO;
        let mut balancer = Balancer::new(&placement, now).unwrap();
        let mut run = |millis: u32, percent: u32| {
            for elapsed in 1..=millis {
                now += MS;
                busy += MS * percent / 100;
                balancer.spread_if_busy(&placement, busy, || now);
                if elapsed % 1000 == 0 {
                    balancer.gather_if_idle(&placement, busy, now);
                }
            }
            reactors(&placement)
        };
        assert_eq!(run(10_000, 70), [0; 4]);
        assert_eq!(run(10_000, 0), [0; 4]);
        assert_eq!(run(100, 100), [0, 1, 2, 0]);
        assert_eq!(run(4000, 0), [0, 1, 2, 0]);
        assert_eq!(run(10_000, 55), [0, 1, 2, 0]);
        assert_eq!(run(4000, 45), [0, 1, 2, 0]);
        assert_eq!(run(1000, 45), [0; 4]);
    }

    #[test]
    fn without_a_threshold_the_connections_are_always_spread() {
        let placement = Placement::new(2, None);
        assert!(Balancer::new(&placement, Instant::now()).is_none());
        assert_eq!(reactors(&placement), [0, 1, 0, 1]);
    }
}
