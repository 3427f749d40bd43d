//! The threads that take the work of requests off the reactors. Each kind of work has its own, so that none queues behind
//! another. Cold reads and the coordinators have theirs too.

use milena_api::Pools;
use milena_runtime::{Env, ThreadPool};

/// A fetcher has one request at a time, so few read at once.
const REPLICA_READERS: usize = 8;

/// Threads for DescribeLogDirs, which may wait for a disk. It must delay neither fetches nor other listings.
#[derive(Clone)]
pub(crate) struct DirectoryReaders(pub ThreadPool);

/// Threads for the disk reads of other replicas, which must not wait for those of clients.
#[derive(Clone)]
pub(crate) struct ReplicaReaders(pub ThreadPool);

/// Threads that continue the appends of Produce requests.
#[derive(Clone)]
pub(crate) struct Workers {
    /// For batches that decompress to a large size or need a schema, and for requests with many partitions.
    pub validators: ThreadPool,
    /// For batches that need another codec, because compressing can take a thousand times longer than validating.
    pub compressors: ThreadPool,
}

/// All of these pools.
pub(crate) struct RequestThreads {
    pub pools: Pools,
    pub workers: Workers,
    pub directory_readers: DirectoryReaders,
    pub replica_readers: ReplicaReaders,
}

impl RequestThreads {
    pub(crate) fn new(env: &Env, reactors: usize) -> Self {
        let workers =
            Workers { validators: env.pool("worker", reactors), compressors: env.pool("compressor", reactors) };
        Self {
            pools: Pools::new(env),
            workers,
            directory_readers: DirectoryReaders(env.pool("log-dirs", 2)),
            replica_readers: ReplicaReaders(env.pool("replica-reader", REPLICA_READERS)),
        }
    }

    /// Returns once no request uses a log any more.
    pub(crate) async fn stop(&self) {
        // First, because its tasks start jobs in the others.
        self.pools.stop().await;
        self.workers.validators.stop();
        self.workers.compressors.stop();
        self.directory_readers.0.stop();
        self.replica_readers.0.stop();
    }
}
