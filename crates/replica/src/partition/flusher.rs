//! The threads that sync and flush the logs of a broker. The partition decides what is due, and what waits for it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use milena_log::PendingResumePoint;
use milena_protocol::Uuid;
use milena_runtime::{Env, ThreadPool};
use parking_lot::Mutex;
use rustc_hash::FxHashMap;

use super::syncer::{Journal, Syncer};
use super::{FlushView, Partition, RelayQueue, Uncommitted};
use crate::directory::Directory;
use crate::metrics::ReplicaMetrics;

/// The threads that reserve space and create files mostly wait for the disk.
const PREPARER_THREADS: usize = 2;
/// A smaller segment takes fewer reads to scan than to resume.
const MIN_RESUME_BYTES: u64 = 256 << 10;

/// Queues a sync or a flush again.
pub(super) type Retry = fn(FlushView<'_>);

/// Syncs and flushes partitions on dedicated threads.
pub struct Flusher {
    /// The threads for syncs in place.
    pub(super) threads: ThreadPool,
    /// By the index of their directory.
    syncers: Mutex<BTreeMap<usize, Arc<Syncer>>>,
    /// One thread per log directory, by directory id; `None` once shutdown has begun. Partitions that fill evenly roll
    /// together, and the fsync of a whole segment keeps a CPU busy, so many at once would starve the
    /// network threads.
    roll_threads: Mutex<Option<FxHashMap<Uuid, ThreadPool>>>,
    /// Preparations have their own threads, because a flush can take seconds.
    pub(super) preparers: ThreadPool,
    pub(super) env: Env,
    /// The counters of all replicas. This field and the next two are here because all partitions share the flusher.
    pub metrics: Arc<ReplicaMetrics>,
    /// The partitions whose records wait for followers.
    pub uncommitted: Arc<Uncommitted>,
    /// The relay's next objects.
    pub relay: RelayQueue,
    /// The partitions whose sync or flush could not open a file.
    retries: Mutex<Vec<(Arc<Partition>, Retry)>>,
    /// The points that are flushed, and wait for the recovery-point checkpoint.
    pub(crate) resume_points: Mutex<Vec<(Arc<Partition>, PendingResumePoint)>>,
}

impl Flusher {
    /// Creates a flusher. Threads start on demand.
    pub fn new(env: &Env) -> Self {
        let roll_threads = Mutex::new(Some(FxHashMap::default()));
        Self {
            threads: env.pool("flusher", 1),
            roll_threads,
            preparers: env.pool("preparer", PREPARER_THREADS),
            env: env.clone(),
            metrics: env.metrics().register(Arc::default()),
            uncommitted: Arc::default(),
            relay: RelayQueue::default(),
            syncers: Mutex::default(),
            retries: Mutex::default(),
            resume_points: Mutex::default(),
        }
    }

    pub(super) fn monotonic(&self) -> Duration {
        self.env.monotonic()
    }

    /// The monotonic clock, ms.
    pub(super) fn ticks_ms(&self) -> i64 {
        i64::try_from(self.env.monotonic().as_millis()).unwrap_or(i64::MAX)
    }

    /// The wall clock, ms since 1970.
    pub(crate) fn now_ms(&self) -> i64 {
        self.env.now_ms()
    }

    /// Runs an fsync, and records its duration.
    pub(super) fn timed<T>(&self, fsync: impl FnOnce() -> T) -> T {
        let started = self.env.monotonic();
        let result = fsync();
        self.metrics.flushes.record(self.env.monotonic() - started, 1);
        result
    }

    /// Syncs up to this many partitions in place at once.
    pub fn set_threads(&self, max_threads: usize) {
        self.threads.set_max_threads(max_threads);
    }

    /// The rounds of a log directory.
    pub(super) fn syncer(&self, directory: &Arc<Directory>) -> Arc<Syncer> {
        let mut syncers = self.syncers.lock();
        Arc::clone(syncers.entry(directory.index).or_insert_with(|| Arc::new(Syncer::new(self, directory))))
    }

    /// The journal of a log directory; `None` if none of its appends has had to be durable.
    pub(crate) fn journal(&self, directory: &Directory) -> Option<Arc<Journal>> {
        self.syncers.lock().get(&directory.index).map(|syncer| Arc::clone(&syncer.journal))
    }

    /// Queues a flush that no request waits for.
    pub(super) fn queue_flush(self: &Arc<Self>, partition: Arc<Partition>) {
        let flusher = Arc::clone(self);
        let queued_at = self.env.monotonic();
        self.run_in_background(partition.directory().id, move || {
            partition.flushes().note_queue_time(flusher.env.monotonic() - queued_at);
            let flush = move || partition.flusher.run_job(&partition, |it| it.flushes().flush_now());
            // Shutdown waits for these flushes, so spread them over all threads.
            if flusher.is_stopping() { flusher.threads.run(flush) } else { flush() }
        });
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.roll_threads.lock().is_none()
    }

    /// Runs a job on the thread of a log directory, unless shutdown has begun.
    pub(crate) fn run_in_background(&self, directory: Uuid, job: impl FnOnce() + Send + 'static) {
        let thread = match &mut *self.roll_threads.lock() {
            Some(threads) => threads.entry(directory).or_insert_with(|| self.env.pool("flusher", 1)).clone(),
            None => return,
        };
        thread.run(job);
    }

    /// The size from which a segment gets a resume point. The simulator's logs are tiny, and would never have one.
    pub(crate) fn min_resume_bytes(&self) -> u64 {
        if self.env.is_simulated() { 1 } else { MIN_RESUME_BYTES }
    }

    /// Queues the preparation that the partition's log has [requested](milena_log::Log::request_preparation). A log
    /// requests one at a time.
    pub(crate) fn queue_preparation(&self, partition: Arc<Partition>) {
        self.preparers.run(move || {
            let preparation = partition.log.lock().begin_preparation(partition.flusher.now_ms());
            if let Some(preparation) = preparation.filter(|_| partition.check_online().is_ok()) {
                partition.directory().prepare(preparation);
            }
        });
    }

    /// Keeps a partition for the next [`retry`](Self::retry).
    pub(super) fn retry_later(&self, partition: Arc<Partition>, retry: Retry) {
        self.retries.lock().push((partition, retry));
    }

    /// Repeats the syncs and flushes that could not open a file.
    pub(crate) fn retry(&self) {
        let retries = std::mem::take(&mut *self.retries.lock());
        for (partition, retry) in retries {
            retry(partition.flushes());
        }
    }

    /// Finishes the queued syncs and flushes, and accepts no new ones.
    pub fn stop(&self) {
        // `threads` stops after those that hand it their remaining work.
        let roll_threads = self.roll_threads.lock().take().unwrap_or_default();
        for thread in roll_threads.values() {
            thread.stop();
        }
        let syncers = self.syncers.lock().clone();
        for syncer in syncers.values() {
            syncer.stop();
        }
        self.threads.stop();
        self.preparers.stop();

        self.retries.lock().clear();
        self.resume_points.lock().clear();
    }

    /// Runs a sync or a flush of a partition on this thread.
    pub(super) fn run_job(&self, partition: &Arc<Partition>, job: fn(&Arc<Partition>)) {
        // After a panic the partition would never be queued again, and its producers would wait for ever.
        let _guard = self.env.fatal().guard("flusher");
        if self.env.is_simulated() && self.is_hung(partition.log().dir()) {
            tokio::task::spawn_local(run_after_hang(Arc::clone(partition), job));
        } else {
            job(partition);
        }
    }

    /// Whether the simulator lets the fsyncs in a directory hang.
    pub(super) fn is_hung(&self, dir: &Path) -> bool {
        self.env.is_simulated() && self.env.disk().is_hung(dir)
    }
}

/// The simulator's counterpart of a thread that is blocked in an fsync.
async fn run_after_hang(partition: Arc<Partition>, job: fn(&Arc<Partition>)) {
    let calls = &partition.directory().calls;
    let _call = if partition.awaits_sync(&partition.log()) { calls.begin_awaited() } else { calls.begin() };
    while partition.flusher.is_hung(partition.log().dir()) {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    job(&partition);
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use milena_io::{Disk, SimDisk};
    use milena_records::BatchBuilder;

    use super::*;
    use crate::testing::partitions::{settings, topic_on};

    #[test]
    fn space_and_files_are_prepared_on_another_thread_and_no_append_waits_for_it() {
        milena_testkit::wait::arm_watchdog();

        let disk = Arc::new(SimDisk::new(0));
        let partition = Arc::clone(topic_on(&disk, &[&[]]).topics().partitions().next().unwrap());
        partition.log_mut().set_config(Arc::clone(&settings(&[("segment.bytes", "1048576")]).log));
        let append = || {
            let (mut builder, before) = (BatchBuilder::new(), disk.trace().len());
            builder.push(0, None, Some(&vec![0; 600_000]), &[]);
            partition.append_as_leader(&mut [&mut builder.build().unwrap()], &[], 0).unwrap();
            let steps = disk.trace().split_off(before);
            assert!(steps.iter().all(|step| step.contains("Write ") || step.contains("Rename ")), "{steps:?}");
        };
        let busy = Arc::new(Barrier::new(PREPARER_THREADS + 1));
        for _ in 0..PREPARER_THREADS {
            let busy = Arc::clone(&busy);
            partition.flusher.preparers.run(move || _ = busy.wait());
        }
        append();
        busy.wait();
        partition.flusher.stop();
        assert_eq!(disk.trace().iter().filter(|step| step.contains("Allocate ")).count(), 2);
        append();
        assert_eq!(partition.log().segment_base_offsets().count(), 2);
    }

    #[test]
    fn reserved_space_is_released_once_the_appends_have_stopped() {
        let disk = Arc::new(SimDisk::new(0));
        let partition = Arc::clone(topic_on(&disk, &[&[]]).topics().partitions().next().unwrap());
        partition.log_mut().set_config(Arc::clone(&settings(&[("segment.bytes", "1048576")]).log));
        let mut builder = BatchBuilder::new();
        builder.push(0, None, Some(&vec![0; 600_000]), &[]);
        partition.append_as_leader(&mut [&mut builder.build().unwrap()], &[], 0).unwrap();
        partition.flusher.stop();

        let used = || disk.used_bytes("/".as_ref());
        partition.age_recent();
        assert!(used() > 2_000_000, "{} bytes after a recent append", used());
        let segment = partition.log().dir().join("00000000000000000000.log");
        let modified_ms = disk.modified_ms(&segment).unwrap();
        disk.set_now_ms(modified_ms + 60_000);
        partition.age_recent();
        assert!(used() < 700_000, "{} bytes of an idle log", used());
        assert_eq!(disk.modified_ms(&segment).unwrap(), modified_ms, "a resume point would no longer match");

        let steps = disk.steps();
        partition.age_recent();
        assert_eq!(disk.steps(), steps, "the space is released again");
    }
}
