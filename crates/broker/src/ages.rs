//! The age of the oldest record that a group has not read, and the time of a partition's last write.
//!
//! A lookup only observes. It has threads of its own, so that a hung disk takes none from the reads, and a failed one
//! neither fails a directory nor asks for a repair.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use milena_io::Clock;
use milena_log::{Log, LogView, Unread};
use milena_metadata::PartitionId;
use milena_remote::read::Reader;
use milena_replica::partition::Partition;
use milena_runtime::{Env, ThreadPool};
use milena_types::{LeaderEpoch, Offset};
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Limit on the positions of one request.
pub(crate) const MAX_POSITIONS: usize = 10_000;
/// The positions that are not looked up within this time stay unknown. A caller waits for 2 s.
const LOOKUP_TIME: Duration = Duration::from_secs(1);
/// How long a request waits for a thread that may hang.
const TIMEOUT: Duration = Duration::from_millis(1500);
const THREADS: usize = 4;
/// Limit on the requests that run or wait.
const MAX_REQUESTS: usize = 32;
/// Limit on the remembered timestamps. They take about 4 MiB then.
const MAX_KNOWN: usize = 50_000;

/// A partition, unless it is unknown or denied, and the next offset that a group reads in it.
pub(crate) type Position = (Option<Arc<Partition>>, Offset);

/// Everything that the timestamp at an offset depends on.
#[derive(PartialEq, Eq, Hash)]
struct Key {
    partition: PartitionId,
    offset: Offset,
    leader_epoch: LeaderEpoch,
    cleaned_to: Option<Offset>,
}

pub(crate) struct Ages {
    pool: ThreadPool,
    requests: Arc<Semaphore>,
    clock: Arc<dyn Clock>,
    remote: OnceLock<Arc<Reader>>,
    /// The directory and the start of each running read.
    reads: Mutex<Vec<(usize, Duration)>>,
    /// A group that is stuck or stopped has the same offset at every scrape. Its partition then stays idle.
    known: Mutex<FxHashMap<Key, i64>>,
}

impl Ages {
    pub(crate) fn new(env: &Env) -> Arc<Self> {
        Arc::new(Self {
            pool: env.pool("ages", THREADS),
            requests: Arc::new(Semaphore::new(MAX_REQUESTS)),
            clock: Arc::clone(env.clock()),
            remote: OnceLock::new(),
            reads: Mutex::default(),
            known: Mutex::default(),
        })
    }

    pub(crate) fn set_remote_tier(&self, reader: &Arc<Reader>) {
        self.remote.get_or_init(|| Arc::clone(reader));
    }

    pub(crate) fn stop(&self) {
        self.pool.stop();
    }

    /// The age in ms at each position, in their order. The list ends early if time runs out.
    pub(crate) async fn look_up(self: &Arc<Self>, positions: Vec<Position>) -> Vec<Option<i64>> {
        let now_ms = self.clock.now_ms();
        self.each(positions, move |ages, (partition, offset)| ages.age(partition.as_ref()?, *offset, now_ms)).await
    }

    /// The same for the largest timestamp of each partition, which is -1 if it has none. No batch is read.
    pub(crate) async fn largest_timestamps(
        self: &Arc<Self>,
        partitions: Vec<Option<Arc<Partition>>>,
    ) -> Vec<Option<i64>> {
        self.each(partitions, |ages, partition| ages.largest_timestamp(partition.as_ref()?)).await
    }

    async fn each<T: Send + 'static>(
        self: &Arc<Self>,
        items: Vec<T>,
        look_up: impl Fn(&Self, &T) -> Option<i64> + Send + 'static,
    ) -> Vec<Option<i64>> {
        let Ok(permit) = Arc::clone(&self.requests).try_acquire_owned() else { return Vec::new() };
        let deadline = self.clock.monotonic() + LOOKUP_TIME;

        let ages = Arc::clone(self);
        let lookups = self.pool.call(move || {
            let _permit = permit;
            let in_time = items.iter().take_while(|_| ages.clock.monotonic() < deadline);
            in_time.map(|item| look_up(&ages, item)).collect()
        });
        timeout(TIMEOUT, lookups).await.ok().flatten().unwrap_or_default()
    }

    /// Runs a read unless another one hangs in the same directory, so that the other directories keep a thread.
    fn unless_hung<T>(&self, partition: &Partition, read: impl FnOnce() -> T) -> Option<T> {
        let own = (partition.directory().index(), self.clock.monotonic());
        let mut reads = self.reads.lock();
        if reads.iter().any(|(directory, since)| *directory == own.0 && own.1 >= *since + LOOKUP_TIME) {
            return None;
        }
        reads.push(own);
        drop(reads);

        let result = read();
        let mut reads = self.reads.lock();
        let at = reads.iter().position(|it| *it == own).expect("only its own thread removes a read");
        reads.swap_remove(at);
        Some(result)
    }

    fn largest_timestamp(&self, partition: &Partition) -> Option<i64> {
        let segments =
            self.unless_hung(partition, || partition.read_view(Log::view_of_all, LogView::describe_segments))?;
        let mut largest = segments.into_iter().filter_map(|(.., timestamp)| timestamp).max();
        if partition.has_remote_records() {
            let last_remote = partition.local_log_start_offset() - 1;
            let remote = self.remote.get().and_then(|reader| reader.largest_timestamp_around(partition, last_remote));
            largest = Some(largest.max(remote)?);
        }
        Some(largest.unwrap_or(-1))
    }

    fn age(&self, partition: &Partition, offset: Offset, now_ms: i64) -> Option<i64> {
        let high_watermark = partition.high_watermark();
        if !partition.is_leader() || offset > high_watermark {
            return None;
        }
        let offset = offset.max(partition.log_start_offset());
        if offset >= high_watermark {
            return Some(0);
        }

        let timestamp = match self.unread(partition, offset, high_watermark) {
            Unread::Nothing => return Some(0),
            Unread::Batch { max_timestamp: timestamp @ 0.., .. } => timestamp,
            Unread::Batch { .. } | Unread::Unknown => return None,
        };
        Some(now_ms.saturating_sub(timestamp).max(0))
    }

    fn unread(&self, partition: &Partition, offset: Offset, high_watermark: Offset) -> Unread {
        if partition.is_remote(offset) {
            // A single last offset may be a marker, and only the store could tell.
            let reader = self.remote.get().filter(|_| offset + 1 < high_watermark);
            let timestamp = reader.and_then(|reader| reader.largest_timestamp_around(partition, offset));
            return timestamp
                .map_or(Unread::Unknown, |max_timestamp| Unread::Batch { last_offset: offset, max_timestamp });
        }

        let cleaned_to = partition.compaction().cleaned_to();
        let key = Key { partition: partition.id(), offset, leader_epoch: partition.leader_epoch(), cleaned_to };
        if let Some(&max_timestamp) = self.known.lock().get(&key) {
            return Unread::Batch { last_offset: offset, max_timestamp };
        }

        let last_stable_offset = partition.last_stable_offset();
        let read = || {
            partition.read_view(|log| log.view_of_committed_from(offset), |view| view.unread(offset, high_watermark))
        };
        let found = self.unless_hung(partition, read).unwrap_or(Ok(Unread::Unknown));
        let unread =
            found.inspect_err(|error| tracing::debug!(%partition, %error, "no age")).unwrap_or(Unread::Unknown);

        // An open transaction may still be aborted.
        if let Unread::Batch { last_offset, max_timestamp } = unread
            && last_offset < last_stable_offset
        {
            let mut known = self.known.lock();
            if known.len() >= MAX_KNOWN {
                known.clear();
            }
            known.insert(key, max_timestamp);
        }
        unread
    }
}
