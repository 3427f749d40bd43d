//! The log cleaner threads: log selection, I/O throttling, and logging and checkpointing each cleaning. Compaction
//! itself is in the log crate.

mod manager;
mod metrics;
mod space;
mod throttler;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use milena_log::{Checkpoint, CleanError, CleanTask, Cleaned, Cleaner, CleanerConfig, CleanerHost};
use milena_runtime::{Shutdown, Task};
use milena_types::Offset;
use parking_lot::{Condvar, Mutex};

use crate::partition::{Partition, decompression_share};
use crate::replicas::Replicas;
use crate::retention;
use crate::settings::LiveConfig;
use crate::storage::{Storage, log_checkpoint_failure};
use manager::{CleanerManager, LogToClean};
use metrics::CleanerMetrics;
use space::{CleaningSpace, SpaceWait};
use throttler::Throttler;

/// How often an idle or throttled thread rereads the settings.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum backoff: scanning for dirty logs without a pause would keep a core busy.
const MIN_BACKOFF: Duration = Duration::from_millis(10);

/// The cleaner threads. Their number follows the current value of `log.cleaner.threads`.
pub struct LogCleaner(Arc<Shared>);

struct Shared {
    storage: Arc<Storage>,
    replicas: Arc<Replicas>,
    config: LiveConfig,
    manager: CleanerManager,
    metrics: Mutex<CleanerMetrics>,
    throttler: Mutex<Throttler>,
    threads: Mutex<Threads>,
    stop: Condvar,
}

#[derive(Default)]
struct Threads {
    stopping: bool,
    /// By thread number.
    tasks: BTreeMap<usize, Task>,
    /// The numbers of the running threads.
    alive: BTreeSet<usize>,
}

impl LogCleaner {
    /// Starts the threads; none without `log.cleaner.enable`.
    ///
    /// # Errors
    /// When no thread can be started.
    pub fn start(storage: Arc<Storage>, replicas: Arc<Replicas>, config: LiveConfig) -> std::io::Result<Self> {
        let shared = Arc::new(Shared {
            storage,
            replicas,
            config,
            manager: CleanerManager::default(),
            metrics: Mutex::default(),
            throttler: Mutex::default(),
            threads: Mutex::default(),
            stop: Condvar::new(),
        });
        if shared.config.load().log_cleaner_enable() {
            shared.start_missing()?;
        }
        shared.storage.env().metrics().register(Arc::clone(&shared));
        Ok(Self(shared))
    }

    /// Does the work of the first thread on the caller's, until no log is due.
    #[cfg(test)]
    pub(crate) fn clean_all(&self) {
        self.0.threads.lock().alive.insert(0);
        while self.0.clean_dirtiest(0) {
            self.0.delete_old_segments();
        }
    }

    /// Stops the threads. Cleanings in progress are aborted and redone after the next start.
    pub async fn stop(self) {
        let tasks = {
            let mut threads = self.0.threads.lock();
            threads.stopping = true;
            self.0.stop.notify_all();
            std::mem::take(&mut threads.tasks)
        };
        for task in tasks.into_values() {
            task.stop().await;
        }
    }
}

impl Shared {
    fn configured_threads(&self) -> usize {
        usize::try_from(self.config.load().log_cleaner_threads()).unwrap_or(0)
    }

    /// Starts threads until the configured number is running.
    fn start_missing(self: &Arc<Self>) -> std::io::Result<()> {
        let mut threads = self.threads.lock();
        if threads.stopping || threads.alive.len() >= self.configured_threads() {
            return Ok(());
        }

        for number in 0..self.configured_threads() {
            if threads.alive.contains(&number) {
                continue;
            }
            let shared = Arc::clone(self);
            let task = self.storage.env().spawn(&format!("cleaner-{number}"), move |stop| shared.run(number, stop))?;
            threads.tasks.insert(number, task);
            threads.alive.insert(number);
        }
        Ok(())
    }

    /// Whether thread `number` should keep running. Also starts missing threads.
    fn should_run(self: &Arc<Self>, number: usize) -> bool {
        if let Err(error) = self.start_missing() {
            tracing::error!(%error, "a log cleaner thread can't be started");
        }

        // Thread 0 always stays, because only a running thread starts the missing ones.
        let should_run = number < self.configured_threads() || number == 0;
        let mut threads = self.threads.lock();
        if !should_run {
            threads.alive.remove(&number);
        }
        should_run && !threads.stopping
    }

    /// Blocks for `duration`, or until shutdown begins.
    fn wait(&self, duration: Duration) {
        let mut threads = self.threads.lock();
        if !threads.stopping {
            self.stop.wait_for(&mut threads, duration);
        }
    }

    async fn run(self: Arc<Self>, number: usize, shutdown: Shutdown) {
        let mut idle_since = None;
        while self.should_run(number) {
            let backoff = MIN_BACKOFF.max(self.config.load().log_cleaner_backoff());
            let now = self.storage.env().monotonic();
            if idle_since.is_some_and(|since| now.saturating_sub(since) < backoff) {
                shutdown.sleep(POLL_INTERVAL.min(backoff)).await;
                continue;
            }

            let cleaned = self.clean_dirtiest(number);
            self.delete_old_segments();
            idle_since = (!cleaned).then(|| self.storage.env().monotonic());
        }
    }

    /// Cleans a batch of the dirtiest logs, which share their checkpoints. Returns false if no log was due, or a cleaning
    /// has failed.
    fn clean_dirtiest(self: &Arc<Self>, number: usize) -> bool {
        let env = self.storage.env();
        let lines = self.storage.checkpoint_lines(Checkpoint::RecoveryPoint);
        let batch = self.manager.choose(&self.replicas, env.now_ms(), self.configured_threads().max(1), lines);
        self.metrics.lock().on_search(env.monotonic(), batch.first());
        if batch.is_empty() {
            return false;
        }

        // A failure ends the batch, because its cause may be the whole disk's.
        let mut flushed = Vec::new();
        for LogToClean { partition, cleanable } in batch.iter().take_while(|_| self.should_run(number)) {
            if self.attempt(number, partition, || fsync_before_cleaning(partition, cleanable.end)).is_none() {
                break;
            }
            flushed.push(partition);
        }
        self.checkpoint(Checkpoint::RecoveryPoint, &flushed);

        let mut is_complete = flushed.len() == batch.len();
        let mut has_cleaned = false;
        for partition in flushed.iter().take_while(|_| self.should_run(number)) {
            let Some(was_due) = self.attempt(number, partition, || self.clean(number, partition)) else {
                is_complete = false;
                break;
            };
            has_cleaned |= was_due;
        }
        self.checkpoint(Checkpoint::Cleaner, &flushed);

        for log in &batch {
            self.manager.release(&log.partition);
        }
        has_cleaned && is_complete
    }

    fn checkpoint(&self, which: Checkpoint, partitions: &[&Arc<Partition>]) {
        let written = self.storage.checkpoint_partitions(&self.replicas, which, partitions.iter().copied());
        log_checkpoint_failure(which, &written);
    }

    /// Runs a step of a log's cleaning and deals with its failure.
    fn attempt<T>(
        &self,
        number: usize,
        partition: &Arc<Partition>,
        step: impl FnOnce() -> Result<T, CleanError>,
    ) -> Option<T> {
        match catch_unwind(AssertUnwindSafe(step)) {
            Ok(Ok(result)) => return Some(result),
            // `clean` has recorded the wait.
            Ok(Err(CleanError::NoSpace { .. })) => {}
            Ok(Err(CleanError::Aborted)) => {
                tracing::info!(%partition, thread = number, "the cleaning was aborted");
            }
            // The fault is not in this log, so the log stays cleanable.
            Ok(Err(CleanError::Log(error)))
                if error.is_disk_full() || error.is_out_of_files() || error.is_disk_failure() =>
            {
                tracing::error!(%partition, %error, "the log can't be cleaned now");
                partition.note_error(&error);
            }
            // A damaged log is not uncleanable. The search skips it until it is repaired.
            Ok(Err(CleanError::Log(_))) if partition.repair().find_damage() => {}
            Ok(Err(error)) => {
                self.mark_uncleanable(partition, &error);
            }
            // The panic itself has been printed.
            Err(_) => {
                self.mark_uncleanable(partition, &"a bug, see the panic before this line");
            }
        }
        None
    }

    /// Marks the log uncleanable until the next start, because a retry would fail again.
    fn mark_uncleanable(&self, partition: &Arc<Partition>, error: &dyn std::fmt::Display) {
        tracing::warn!(%partition, %error, "the log can't be cleaned; it is left as it is until the next start");
        self.manager.mark_uncleanable(partition);
    }

    /// Cleans a log of a batch, if it is still due. Returns whether it was.
    ///
    /// The range is below the recovery point, including the checkpointed one. Recovery then never scans it for a torn tail,
    /// where offsets removed by compaction would look like data loss once the topic is no longer compacted.
    fn clean(self: &Arc<Self>, number: usize, partition: &Arc<Partition>) -> Result<bool, CleanError> {
        let now_ms = self.storage.env().now_ms();
        let checkpointed = self.storage.checkpointed(Checkpoint::RecoveryPoint, partition).unwrap_or(Offset::ZERO);
        let durable = checkpointed.min(partition.log().recovery_point());
        let Some(cleanable) = manager::due(partition, now_ms, durable)?.filter(|it| it.end <= durable) else {
            return Ok(false);
        };

        let chosen = LogToClean { partition: Arc::clone(partition), cleanable };
        let cleaned = self.compact(number, &chosen, now_ms).inspect_err(|error| {
            if let CleanError::NoSpace { bytes, replaced } = *error {
                let since_ms = self.storage.env().now_ms();
                self.manager
                    .wait_for_space(partition, SpaceWait { bytes, replaced, end: chosen.cleanable.end, since_ms });
            }
        })?;

        log_cleaning(partition, number, &chosen, &cleaned);
        self.metrics.lock().on_cleaned(&cleaned);
        self.manager.end_wait(partition);
        Ok(true)
    }

    fn compact(self: &Arc<Self>, number: usize, chosen: &LogToClean, now_ms: i64) -> Result<Cleaned, CleanError> {
        let partition = &chosen.partition;
        let settings = Arc::clone(&partition.settings());
        let task = CleanTask {
            first_dirty: chosen.cleanable.first_dirty,
            end: chosen.cleanable.end,
            now_ms,
            delete_retention_ms: settings.compaction.delete_retention_ms,
            max_record_bytes: settings.records.max_record_bytes,
        };
        let config = self.cleaner_config(settings.records.max_decompressed_bytes());
        let mut cleaner = Cleaner::new(config).within(decompression_share(partition));
        let mut cleaning = Cleaning { shared: self, partition, number, space: CleaningSpace::new(partition, false) };
        if !partition.repair().check_before_cleaning(|bytes| cleaning.should_continue(bytes)) {
            return Err(CleanError::Aborted);
        }

        record_segments(partition, Offset::ZERO)?;
        let cleaned = cleaner.clean(partition.log_mutex(), task, &mut cleaning)?;

        let log = partition.log();
        if log.awaits_repair() {
            return Err(CleanError::Aborted);
        }
        // A follower may have been truncated since the last segment was replaced.
        partition.compaction().set_cleaned_to(log.segment_base_offsets().last().min(Some(cleaned.end)));
        partition.compaction().set_graced_bytes(cleaned.stats.graced_bytes);
        drop(log);

        record_segments(partition, cleaned.end)?;
        Ok(cleaned)
    }

    fn cleaner_config(&self, decompressed_bytes: usize) -> CleanerConfig {
        let config = self.config.load();
        let threads = config.log_cleaner_threads().max(1);
        let buffers = usize::try_from(config.log_cleaner_io_buffer_size() / threads).unwrap_or(0);
        CleanerConfig {
            map_bytes: u64::try_from(config.log_cleaner_dedupe_buffer_size() / i64::from(threads)).unwrap_or(0),
            load_factor: config.log_cleaner_io_buffer_load_factor(),
            buffer_bytes: buffers / 2,
            decompressed_bytes,
        }
    }

    /// The cleaner also applies retention to compacted logs, because it knows which ones are being cleaned.
    fn delete_old_segments(&self) {
        for partition in self.replicas.active().iter().filter(|it| it.settings().log.compact) {
            if !partition.directory().is_offline() && self.manager.take(partition) {
                retention::delete_old_segments_or_log(partition, &self.storage);
                self.manager.release(partition);
            }
        }
    }
}

/// Raises the recovery point to `end`, in memory.
fn fsync_before_cleaning(partition: &Partition, end: Offset) -> Result<(), CleanError> {
    if partition.log().recovery_point() < end {
        partition.flush(false)?;
    }
    if partition.log().recovery_point() < end { Err(CleanError::Aborted) } else { Ok(()) }
}

/// Lists a replicated log's segments below `cleaned_to`, so that startup notices a loss in them.
fn record_segments(partition: &Partition, cleaned_to: Offset) -> Result<(), CleanError> {
    if !partition.repair().has_peers() {
        return Ok(());
    }

    let log = partition.log();
    let disk = Arc::clone(log.disk());
    let dir = log.dir().to_owned();
    let sizes = log.segment_bytes().collect::<BTreeMap<_, _>>();
    drop(log);

    match milena_log::write_cleaned_segments(disk, &dir, sizes, cleaned_to) {
        // A deletion or a move has renamed the directory.
        Err(error) if error.is_not_found() => Err(CleanError::Aborted),
        written => Ok(written?),
    }
}

/// A cleaning's view of the broker.
struct Cleaning<'c> {
    shared: &'c Arc<Shared>,
    partition: &'c Arc<Partition>,
    number: usize,
    space: CleaningSpace,
}

impl Cleaning<'_> {
    fn must_stop(&self) -> bool {
        let partition = self.partition;
        partition.is_retired()
            || partition.directory().is_offline()
            || partition.log_move().is_being_copied()
            || partition.repair().awaits_repair()
            || !partition.settings().log.compact
            || !self.shared.should_run(self.number)
    }
}

impl CleanerHost for Cleaning<'_> {
    fn should_continue(&mut self, bytes: u64) -> bool {
        let shared = self.shared;
        let env = shared.storage.env();
        let rate = || shared.config.load().log_cleaner_io_max_bytes_per_second();

        let charged_rate = rate();
        let now = env.monotonic();
        let until = now + shared.throttler.lock().charge(bytes, charged_rate, now);

        // The wait has steps, so that a reason to stop or a new rate ends it early.
        loop {
            if self.must_stop() {
                return false;
            }

            let left = until.saturating_sub(env.monotonic());
            // Simulated time stands still during a cleaning, so there is nothing to wait for.
            if left.is_zero() || env.is_simulated() || rate().to_bits() != charged_rate.to_bits() {
                return true;
            }
            shared.wait(left.min(POLL_INTERVAL));
        }
    }

    fn high_watermark(&self) -> Offset {
        self.partition.high_watermark()
    }

    fn grace(&self) -> milena_log::Grace {
        self.partition.compaction().grace()
    }

    fn has_absent_replica(&self) -> bool {
        self.partition.repair().has_absent_replica()
    }

    fn reserve_space(&mut self, bytes: u64, replaced: u64) -> bool {
        self.space.reserve(bytes, replaced)
    }

    fn spend_space(&mut self, bytes: u64) -> bool {
        self.space.spend(bytes)
    }

    fn monotonic_time(&self) -> Duration {
        self.shared.storage.env().monotonic()
    }

    fn remove_later(&mut self, files: Vec<PathBuf>) {
        let delay_ms = if self.space.is_below_floor() { 0 } else { self.partition.settings().file_delete_delay_ms };
        self.shared.storage.remove_later(files, delay_ms);
    }
}

/// Logs the statistics of a cleaning, as Kafka does.
fn log_cleaning(partition: &Partition, thread: usize, chosen: &LogToClean, cleaned: &Cleaned) {
    let stats = &cleaned.stats;
    let mb = |bytes: u64| format!("{:.1}", bytes as f64 / (1 << 20) as f64);
    let reduction = |left: u64, all: u64| if all == 0 { 0.0 } else { 100.0 * (1.0 - left as f64 / all as f64) };
    let seconds = stats.time.as_secs_f64();
    let rate = stats.bytes_read as f64 / (1 << 20) as f64 / seconds.max(1e-9);

    tracing::info!(
        %partition, thread, from = chosen.cleanable.first_dirty.0, to = cleaned.end.0,
        mb_read = %mb(stats.bytes_read), mb_left = %mb(stats.bytes_written),
        size_reduction = %format_args!("{:.1}%", reduction(stats.bytes_written, stats.bytes_read)),
        messages_read = stats.messages_read, messages_left = stats.messages_written,
        fewer_messages = %format_args!("{:.1}%", reduction(stats.messages_written, stats.messages_read)),
        mb_indexed = %mb(stats.map_bytes_read), seconds_indexing = %format_args!("{:.1}", stats.map_time.as_secs_f64()),
        buffer_utilization = %format_args!("{:.1}%", 100.0 * stats.map_utilization),
        seconds = %format_args!("{seconds:.1}"), mb_per_second = %format_args!("{rate:.1}"),
        "a log is cleaned"
    );

    if stats.invalid_messages > 0 {
        tracing::warn!(%partition, records = stats.invalid_messages, "records without a key were removed");
    }
}
