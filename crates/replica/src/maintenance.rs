//! Background tasks: flushes, checkpoints, retention, delayed file deletion, producer expiry, and aging the estimate of
//! which records are in the page cache. One thread wakes once a second and runs the tasks that are due, on the
//! [active](Replicas::active) partitions.

#[cfg(test)]
mod costs;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use milena_log::Checkpoint;
use milena_runtime::{Shutdown, Task};
use milena_types::Condition;
use tokio::sync::{mpsc, oneshot};

use crate::directory::Directory;
use crate::partition::Partition;
use crate::replicas::Replicas;
use crate::retention;
use crate::settings::LiveConfig;
use crate::storage::{Storage, log_checkpoint_failure};

/// How often the thread checks for due tasks.
const TICK: Duration = Duration::from_secs(1);
/// The shortest interval between two high watermark checkpoints. Without one they would keep the disk busy.
const MIN_INTERVAL: Duration = Duration::from_millis(10);
/// Records are assumed to stay in the page cache for one to two times this long. Linux writes a page back after
/// 30 s and may then evict it.
const RECENT_PERIOD: Duration = Duration::from_secs(30);
/// How often retention runs near the floor, and the reserve files are adjusted.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(2);
/// How often the `*.cut` files and the stray directories are checked.
const KEPT_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A checkpoint of the high watermarks skips one interval for each further this many lines. Otherwise one active partition
/// would have the lines of 100,000 idle ones rewritten every five seconds.
const LINES_PER_INTERVAL: usize = 10_000;

/// Limit on the callers that share one checkpoint. Further ones wait for the next.
const MAX_WAITING: usize = 1024;

/// Sends requests to the maintenance thread.
#[derive(Clone)]
pub struct Maintenance(mpsc::Sender<Request>);

/// Asks for a checkpoint of these partitions' log start offsets.
struct Request {
    partitions: Vec<Arc<Partition>>,
    done: oneshot::Sender<bool>,
}

impl Maintenance {
    /// Starts the thread.
    ///
    /// # Errors
    /// When no thread can be started.
    pub fn start(storage: Arc<Storage>, replicas: Arc<Replicas>, config: LiveConfig) -> std::io::Result<(Self, Task)> {
        let (requests, queue) = mpsc::channel(MAX_WAITING);
        let env = storage.env().clone();
        storage.adjust_reserves();
        storage.refresh_space(&replicas);
        env.metrics().register(Arc::clone(&storage));

        let task =
            env.spawn("maintenance", |shutdown| Scheduler::new(storage, replicas, config).run(queue, shutdown))?;
        Ok((Self(requests), task))
    }

    /// Checkpoints the log start offsets of these partitions. Concurrent callers share one write. Returns false if it failed.
    pub async fn checkpoint_log_start_offsets(&self, partitions: Vec<Arc<Partition>>) -> bool {
        let (done, written) = oneshot::channel();
        self.0.send(Request { partitions, done }).await.is_ok() && written.await.unwrap_or(false)
    }
}

struct Scheduler {
    storage: Arc<Storage>,
    replicas: Arc<Replicas>,
    config: LiveConfig,
    /// For the tasks that run on every tick.
    tick: Timer,
    /// For the checkpoints of the high watermarks, the recovery points and the log start offsets, in this order.
    checkpoints: [Timer; 3],
    /// The intervals that the high watermarks' checkpoint has yet to skip.
    skipped_intervals: usize,
    /// For producer expiry.
    expiry: Timer,
    /// For segment retention.
    retention: Timer,
    /// For freeing space near the floor.
    reclaim: Timer,
    /// For aging the estimate of which log tails are in the page cache.
    aging: Timer,
    /// For the partitions with `*.cut` files.
    kept: Timer,
    /// When the last background flush began. `None` if startup has left work for one, which a crash loop must not
    /// put off.
    last_flush: Option<Duration>,
}

/// The deadline of a periodic task, on the monotonic clock.
struct Timer {
    due: Duration,
}

impl Timer {
    fn after(now: Duration, delay: Duration) -> Self {
        Self { due: now.saturating_add(delay) }
    }

    /// The time until the timer is due.
    fn left(&self, now: Duration) -> Duration {
        self.due.saturating_sub(now)
    }

    /// Whether the timer is due. If so, it is rescheduled `interval` from now.
    fn is_due(&mut self, now: Duration, interval: Duration) -> bool {
        let due = self.left(now).is_zero();
        if due {
            *self = Self::after(now, interval);
        }
        due
    }
}

impl Scheduler {
    fn new(storage: Arc<Storage>, replicas: Arc<Replicas>, live: LiveConfig) -> Self {
        let config = live.load();
        let now = storage.env().monotonic();
        let delay = config.log_initial_task_delay();
        let high_watermark = Timer::after(now, config.replica_high_watermark_checkpoint_interval());
        let expiry = Timer::after(now, config.producer_id_expiration_check_interval());
        storage.flushes_in_background.store(!config.milena_log_flush_lag().is_zero(), Ordering::Relaxed);
        drop(config);

        let needs_flush = replicas.topics().partitions().any(|it| it.needs_background_flush(&it.log()));
        let last_flush = (!needs_flush).then_some(now);

        let [recovery_point, log_start, retention, aging] = [delay; 4].map(|delay| Timer::after(now, delay));
        let checkpoints = [high_watermark, recovery_point, log_start];
        let tick = Timer { due: now + TICK };

        Self {
            storage,
            replicas,
            config: live,
            tick,
            checkpoints,
            skipped_intervals: 0,
            expiry,
            retention,
            reclaim: Timer { due: now },
            aging,
            kept: Timer { due: now },
            last_flush,
        }
    }

    /// The time until the next tick.
    fn pause(&self) -> Duration {
        let now = self.storage.env().monotonic();
        let [high_watermark, ..] = &self.checkpoints;
        self.tick.left(now).min(self.retention.left(now)).min(high_watermark.left(now))
    }

    async fn run(mut self, mut queue: mpsc::Receiver<Request>, shutdown: Shutdown) {
        let mover = Arc::clone(self.storage.mover());
        let mut waiting = Vec::new();
        loop {
            let pause = mover.resume_throttled().map_or(self.pause(), |left| left.min(self.pause()));
            tokio::select! {
                biased;
                () = shutdown.requested() => return,
                1.. = queue.recv_many(&mut waiting, MAX_WAITING) => self.serve(&mut waiting),
                () = self.storage.space_is_low() => self.storage.refresh_space(&self.replicas),
                () = mover.throttle_changed.notified() => {}
                () = tokio::time::sleep(pause) => {}
            }

            // Also after a request, so that requests can't starve the periodic tasks.
            if self.pause().is_zero() {
                self.tick();
            }
        }
    }

    fn serve(&self, requests: &mut Vec<Request>) {
        let which = Checkpoint::LogStart;
        let partitions = requests.iter().flat_map(|request| &request.partitions);
        let written = self.storage.checkpoint_partitions(&self.replicas, which, partitions);
        log_checkpoint_failure(which, &written);
        for request in requests.drain(..) {
            // The caller may have stopped waiting.
            let _ = request.done.send(written.is_ok());
        }
    }

    fn tick(&mut self) {
        let now = self.storage.env().monotonic();
        self.tick = Timer { due: now + TICK };
        self.replicas.activity.wake_due(self.storage.env().now_ms());

        self.storage.delete_due();
        self.storage.refresh_space(&self.replicas);
        if self.reclaim.is_due(now, RECLAIM_INTERVAL) {
            self.storage.adjust_reserves();
            for directory in self.storage.online().filter(|it| it.is_near_floor()) {
                self.reclaim(directory);
            }
        }

        self.storage.sync_created();
        self.storage.retry_stale_checkpoints(&self.replicas);
        self.storage.mover().retry_stalled();
        self.storage.flusher().retry();
        self.flush_if_due(now);
        self.storage.tend_journals();

        if self.retention.is_due(now, self.config.load().log_retention_check_interval()) {
            self.delete_old_segments(self.replicas.active().iter());
        }

        let config = self.config.load();
        let intervals = [
            (Checkpoint::HighWatermark, config.replica_high_watermark_checkpoint_interval().max(MIN_INTERVAL)),
            (Checkpoint::RecoveryPoint, config.log_flush_offset_checkpoint_interval()),
            (Checkpoint::LogStart, config.log_flush_start_offset_checkpoint_interval()),
        ];
        let expiry_interval = config.producer_id_expiration_check_interval();
        drop(config);
        for (at, (which, interval)) in intervals.into_iter().enumerate() {
            if self.checkpoints[at].is_due(now, interval) {
                self.periodic_checkpoint(which);
            }
        }

        if self.expiry.is_due(now, expiry_interval) {
            let now_ms = self.storage.env().now_ms();
            for partition in self.replicas.active().iter() {
                milena_log::expire_producers(&mut partition.log_mut(), now_ms);
            }
        }

        if self.aging.is_due(now, RECENT_PERIOD) {
            self.age_partitions();
        }

        if self.kept.is_due(now, KEPT_CHECK_INTERVAL) {
            self.check_kept_files();
            self.storage.check_strays();
        }
    }

    fn periodic_checkpoint(&mut self, which: Checkpoint) {
        let Self { storage, replicas, skipped_intervals, .. } = self;
        if which == Checkpoint::HighWatermark && *skipped_intervals > 0 {
            *skipped_intervals -= 1;
            return storage.probe_checkpoint(which);
        }

        log_checkpoint_failure(which, &storage.checkpoint_or_probe(replicas, which));
        match which {
            Checkpoint::HighWatermark => {
                *skipped_intervals = storage.checkpoint_lines(which).saturating_sub(1) / LINES_PER_INTERVAL;
            }
            // The cleaner's checkpoint has no interval of its own. It may have lines of deleted topics.
            Checkpoint::RecoveryPoint => {
                log_checkpoint_failure(Checkpoint::Cleaner, &storage.checkpoint(replicas, Checkpoint::Cleaner));
            }
            Checkpoint::LogStart | Checkpoint::Cleaner => {}
        }
    }

    /// Ages the estimate of which records are in the page cache, and lets the partitions without work become idle.
    fn age_partitions(&self) {
        self.replicas.forget_removed();
        let now_ms = self.storage.env().now_ms();
        let flushes_in_background = self.storage.flushes_in_background.load(Ordering::Relaxed);
        for partition in self.replicas.active().iter().filter(|it| !it.directory().is_offline()) {
            milena_io::background::yield_if_due();
            partition.age_recent();
            if partition.rest(now_ms, flushes_in_background) && flushes_in_background {
                self.storage.note_idle(partition);
            }
        }
        self.storage.close_idle_logs();
    }

    fn flush_if_due(&mut self, now: Duration) {
        self.storage.write_resume_points(&self.replicas);

        let lag = self.config.load().milena_log_flush_lag();
        let was_on = self.storage.flushes_in_background.swap(!lag.is_zero(), Ordering::Relaxed);
        if !was_on && !lag.is_zero() {
            // While background flushes were off, partitions have become idle without one.
            self.replicas.activity.wake_due(i64::MAX);
        }

        if !lag.is_zero() && self.last_flush.is_none_or(|last| now - last >= lag) {
            self.last_flush = Some(now);
            self.storage.flush_in_background(&self.replicas, lag);
        }
    }

    /// Notices the `*.cut` files and the lost ranges that the operator has removed.
    fn check_kept_files(&self) {
        let topics = self.replicas.topics();
        for entry in self.storage.conditions().list() {
            if matches!(entry.condition, Condition::Kept | Condition::Lost)
                && let Some(partition) = topics.by_id(entry.topic.id).and_then(|topic| topic.partition(entry.index))
            {
                partition.repair().check_kept_files();
            }
        }
    }

    /// Deletes the segments that are due, and then local copies of remote segments, until the directory has space.
    fn reclaim(&self, directory: &Directory) {
        let topics = self.replicas.topics();
        let mut partitions = Vec::from_iter(topics.partitions().filter(|it| it.directory().index == directory.index));
        self.delete_old_segments(partitions.iter().copied());

        // Each round takes one segment from every partition that still has one to give, and measures again.
        while !partitions.is_empty() {
            self.storage.delete_due();
            directory.measure();
            if !directory.is_near_floor() {
                return;
            }
            partitions.retain(|partition| retention::tiered::drop_oldest_copy(partition, &self.storage));
        }
    }

    /// Skips compacted logs if the cleaner is enabled, because it applies their retention.
    fn delete_old_segments<'p>(&self, partitions: impl Iterator<Item = &'p Arc<Partition>>) {
        let has_cleaner = self.config.load().log_cleaner_enable();
        let mut tiered = Vec::new();
        for partition in partitions {
            let left_to_cleaner = has_cleaner && partition.settings().log.compact;
            if left_to_cleaner || partition.directory().is_offline() {
                continue;
            }
            if partition.settings().log.tiering.is_some() {
                tiered.push(partition);
            } else {
                retention::delete_old_segments_or_log(partition, &self.storage);
            }
        }
        retention::tiered::delete_old_segments(&tiered, &self.storage, &self.replicas);
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use arc_swap::ArcSwap;
    use milena_config::{BrokerConfig, Settings};
    use milena_io::{Disk, SimClock, SimDisk};
    use milena_runtime::Env;
    use milena_types::Offset;

    use super::*;
    use crate::testing::image::id;
    use crate::testing::partitions as test_partitions;
    use crate::testing::partitions::NODE;

    /// It has one partition with a record.
    fn scheduler(clock: &Arc<SimClock>) -> Scheduler {
        let disk = Arc::new(SimDisk::new(0));
        let dir = Path::new("/data");
        disk.create_dir(dir).unwrap();
        let env = Env::threaded(clock.clone(), disk);
        let storage = Storage::lock(&env, NODE, vec![(dir.into(), Ok(id(101)))], dir).unwrap();
        let live = ArcSwap::from_pointee(BrokerConfig::load(&Settings::new()).unwrap());
        let replicas = Arc::new(test_partitions::topic(&[&[&[1]]]));
        Scheduler::new(Arc::new(storage), replicas, Arc::new(live))
    }

    #[test]
    fn turning_background_flushes_on_wakes_the_idle_partitions() {
        let mut work = scheduler(&Arc::new(SimClock::new(0)));
        work.storage.flushes_in_background.store(false, Ordering::Relaxed);
        (0..2).for_each(|_| work.age_partitions());
        assert_eq!(work.replicas.active().iter().count(), 0);
        work.flush_if_due(work.storage.env().monotonic());
        assert_eq!(work.replicas.active().iter().count(), 1);
    }

    #[test]
    fn a_periodic_checkpoint_has_every_change_and_reads_no_idle_partition() {
        milena_testkit::wait::arm_watchdog();

        let work = scheduler(&Arc::new(SimClock::new(0)));
        work.storage.flushes_in_background.store(false, Ordering::Relaxed);
        let rest = || (0..2).for_each(|_| work.age_partitions());
        let lines = || {
            work.storage.checkpoint(&work.replicas, Checkpoint::HighWatermark).unwrap();
            let offsets = work.storage.directories()[0].files.read_checkpoint(Checkpoint::HighWatermark).unwrap();
            Vec::from_iter(offsets.iter().map(|(topic, _, offset)| format!("{topic} {offset}"))).join(", ")
        };
        let idle = Arc::clone(work.replicas.topics().partitions().next().unwrap());
        assert_eq!(lines(), "t 1");
        let busy = test_partitions::partition_of("u", 2, 0);
        work.replicas.add(vec![Arc::clone(&busy)]);
        assert_eq!(lines(), "t 1, u 0");
        test_partitions::append(&idle, &[2]);
        rest();
        assert_eq!(lines(), "t 2, u 0", "it has become idle since its change");

        test_partitions::append(&busy, &[2]);
        std::thread::scope(|scope| {
            let _locked = idle.log_mutex().lock();
            let writer = scope.spawn(lines);
            while !writer.is_finished() {
                // Waiting for a lock activates its partition.
                assert_eq!(work.replicas.active().iter().count(), 1, "the idle partition is read");
                std::thread::yield_now();
            }
            assert_eq!(writer.join().unwrap(), "t 2, u 1");
        });
        work.replicas.remove([idle.topic.id]);
        assert_eq!(lines(), "u 1");
    }

    #[test]
    fn the_last_records_of_a_quiet_log_are_recent_for_a_minute() {
        let clock = Arc::new(SimClock::new(0));
        let mut work = scheduler(&clock);
        let is_recent_after = |seconds| {
            clock.advance(Duration::from_secs(seconds));
            work.tick();
            work.replicas.topics().partitions().all(|partition| partition.is_recent(Offset(0)))
        };
        assert_eq!([30, 29, 1].map(is_recent_after), [true, true, false]);
    }
}
