//! What a request costs, and where it runs. Every API states its cost, in items: an item is about a microsecond of
//! work, such as one partition of a Fetch. Up to [`MAX_INLINE_ITEMS`], a request is served on its reactor. Dispatch moves
//! a larger one to a pool, which runs the same handler from the decoding to the encoding.

use milena_runtime::{Env, TaskPool};

use crate::request::Call;

/// The most that a request on a reactor may cost.
pub const MAX_INLINE_ITEMS: usize = milena_net::MAX_TURN_COST;

/// The bytes of a request that count as an item. Few entries of a list are smaller.
const BYTES_PER_ITEM: usize = 8;

/// Limit on the threads of each pool.
const MAX_THREADS: usize = 8;

/// How the work of an API grows. `C` is its handler's state.
pub enum Cost<C> {
    /// With the size of the request, and nothing else. A coordinator's work does not count, because it has its own pool.
    Size,
    /// With the items that the function counts. Dispatch calls it before the handler, so its own work must be bounded.
    Counted(Pool, fn(&Call<'_>, &C) -> usize),
    /// With the cluster's state, or it waits for the controller. Such a request always runs in [`Pool::Admin`].
    Admin,
}

impl<C> Cost<C> {
    /// The items of a request, and its pool if they are too many.
    #[inline]
    pub(crate) fn of(&self, call: &Call<'_>, state: &C) -> (usize, Pool) {
        match self {
            Self::Size => (call.size_in_items(), Pool::Request),
            Self::Counted(pool, count) => (count(call, state), *pool),
            Self::Admin => (usize::MAX, Pool::Admin),
        }
    }
}

impl Call<'_> {
    /// The cost of decoding the request and visiting each of its entries.
    #[inline]
    pub fn size_in_items(&self) -> usize {
        self.body.len() / BYTES_PER_ITEM
    }

    /// The same for a request whose entries are bare partition indexes.
    #[inline]
    pub fn size_in_indexes(&self) -> usize {
        self.body.len() / size_of::<i32>()
    }
}

/// Where costly requests run. Each kind has its own threads, so that it never queues behind another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pool {
    /// Fetches of many partitions.
    Fetch,
    /// Other large requests of applications, such as Produce and OffsetCommit.
    Request,
    /// Listings, descriptions and changes of the cluster.
    Admin,
    /// The requests that nodes need of each other, in the place of any other pool. Only dispatch chooses it.
    Replication,
}

/// The pools of a listener. A connection has at most one request in them. Clones share the threads.
#[derive(Clone)]
pub struct Pools([TaskPool; 4]);

impl Pools {
    /// Pools that start their threads on demand.
    pub fn new(env: &Env) -> Self {
        // With two threads, a short request need not wait for a long one even on a single core.
        let threads = env.cores().clamp(2, MAX_THREADS);
        Self(["fetch", "request", "admin", "replication"].map(|name| env.task_pool(name, threads)))
    }

    pub(crate) fn get(&self, pool: Pool) -> &TaskPool {
        &self.0[pool as usize]
    }

    /// Drops the unfinished requests, and waits for the threads.
    pub async fn stop(&self) {
        for pool in &self.0 {
            pool.stop().await;
        }
    }
}
