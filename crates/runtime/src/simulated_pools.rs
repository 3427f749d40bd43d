//! The pools of a simulated node. They have no threads: each job is a local task that starts after a seeded delay.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use milena_io::{Rng, SimRng};
use parking_lot::Mutex;

/// The longest time that a job waits for its turn, in microseconds.
const MAX_DELAY_US: u64 = 5_000;
/// How often the job of a suspended pool checks whether it may start.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Lets a test count and hold back the jobs of a simulated node, by the name of their pool. Clones share the state.
#[derive(Clone, Default)]
pub struct SimulatedPools(Arc<Mutex<BTreeMap<&'static str, PoolState>>>);

#[derive(Default)]
struct PoolState {
    jobs: u64,
    is_suspended: bool,
}

impl SimulatedPools {
    /// While a pool is suspended, none of its jobs starts, as if all its threads were busy.
    pub fn set_suspended(&self, pool: &'static str, is_suspended: bool) {
        self.0.lock().entry(pool).or_default().is_suspended = is_suspended;
    }

    /// How many jobs a pool has been given.
    pub fn jobs(&self, pool: &str) -> u64 {
        self.0.lock().get(pool).map_or(0, |state| state.jobs)
    }

    pub(crate) fn scheduler(&self, pool: &'static str, seed: u64) -> Scheduler {
        Scheduler { pools: self.clone(), pool, rng: Mutex::new(SimRng::new(seed)) }
    }
}

/// Decides when the jobs of one simulated pool start.
pub(crate) struct Scheduler {
    pools: SimulatedPools,
    pool: &'static str,
    rng: Mutex<SimRng>,
}

impl Scheduler {
    /// Counts a new job, and returns the wait for its turn.
    pub(crate) fn turn(&self) -> impl Future<Output = ()> + use<> {
        let (SimulatedPools(pools), pool) = (self.pools.clone(), self.pool);
        pools.lock().entry(pool).or_default().jobs += 1;
        let delay = Duration::from_micros(self.rng.lock().below(MAX_DELAY_US));

        async move {
            tokio::time::sleep(delay).await;
            while pools.lock()[pool].is_suspended {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }
}
