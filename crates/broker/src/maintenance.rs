//! Background tasks: checkpoints, retention, delayed file deletion, producer expiry, and aging the estimate of which
//! records are in the page cache. One thread wakes once a second and runs the tasks that are due.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, SyncSender};
use std::thread::JoinHandle;
use std::time::Duration;

use milena_log::Checkpoint;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::controller::ControllerHandle;
use crate::replicas::Replicas;
use crate::retention;
use crate::services::MetadataCache;
use crate::storage::Storage;
use crate::vital;

/// How often the thread checks for due tasks.
const TICK: Duration = Duration::from_secs(1);
/// Records are assumed to stay in the page cache for one to two times this long, in ms. Linux writes a page back after
/// 30 s and may then evict it.
const RECENT_MS: i64 = 30_000;

/// The running maintenance thread.
pub struct Maintenance {
    handle: MaintenanceHandle,
    thread: JoinHandle<()>,
}

/// Sends requests to the maintenance thread.
#[derive(Clone)]
pub struct MaintenanceHandle(Arc<Wants>);

struct Wants {
    /// Wakes the thread. One pending message is enough.
    wake: SyncSender<()>,
    stop: AtomicBool,
    /// Callers that wait for the current log start offsets to be checkpointed.
    log_starts: Mutex<Vec<oneshot::Sender<bool>>>,
}

impl Wants {
    fn wake(&self) {
        // A full channel wakes the thread anyway, and a closed one means that it has exited.
        let _ = self.wake.try_send(());
    }
}

impl MaintenanceHandle {
    /// Checkpoints the current log start offsets. Concurrent callers share one write. Returns false if it failed.
    pub async fn keep_log_starts(&self) -> bool {
        let (kept, told) = oneshot::channel();
        self.0.log_starts.lock().push(kept);
        self.0.wake();
        told.await.unwrap_or(false)
    }
}

impl Maintenance {
    /// Starts the thread.
    ///
    /// # Errors
    /// When no thread can be started.
    pub fn start(
        storage: Arc<Storage>,
        replicas: Arc<Replicas>,
        live: Arc<MetadataCache>,
        controller: ControllerHandle,
    ) -> std::io::Result<Self> {
        let (wake, woken) = mpsc::sync_channel(1);
        let wants = Arc::new(Wants { wake, stop: AtomicBool::new(false), log_starts: Mutex::default() });
        let handle = MaintenanceHandle(Arc::clone(&wants));
        let failures = Arc::clone(storage.failures());
        let run = move || {
            let mut work = Work::new(storage, replicas, live, controller);
            loop {
                // Check for due tasks even when woken, so that requests can't starve them.
                let _ = woken.recv_timeout(work.pause());
                work.keep_log_starts(&wants);
                if wants.stop.load(Ordering::Acquire) {
                    return;
                }
                if work.pause().is_zero() {
                    work.tick();
                }
            }
        };
        let thread = vital::spawn(&failures, "maintenance", run)?;
        Ok(Self { handle, thread })
    }

    /// A handle for sending requests to the thread.
    pub fn handle(&self) -> MaintenanceHandle {
        self.handle.clone()
    }

    /// Stops the thread after its current task.
    pub fn stop(self) {
        self.handle.0.stop.store(true, Ordering::Release);
        self.handle.0.wake();
        // A panic in the thread has already been reported.
        let _ = self.thread.join();
    }
}

struct Work {
    storage: Arc<Storage>,
    replicas: Arc<Replicas>,
    live: Arc<MetadataCache>,
    controller: ControllerHandle,
    /// For the tasks that run on every tick.
    tick: Timer,
    /// For each kind of checkpoint.
    checkpoints: [Timer; 3],
    /// For producer expiry.
    expiry: Timer,
    /// For segment retention.
    retention: Timer,
    /// For aging the estimate of which log tails are in the page cache.
    aging: Timer,
}

/// The deadline of a periodic task, on the monotonic clock.
struct Timer {
    due: Duration,
}

impl Timer {
    /// Due `ms` milliseconds after `now`.
    fn after(now: Duration, ms: i64) -> Self {
        Self { due: now.saturating_add(millis(ms)) }
    }

    /// The time until the timer is due.
    fn left(&self, now: Duration) -> Duration {
        self.due.saturating_sub(now)
    }

    /// Whether the timer is due. If so, it is rescheduled `again_ms` from now.
    fn is_due(&mut self, now: Duration, again_ms: i64) -> bool {
        let due = self.left(now).is_zero();
        if due {
            *self = Self::after(now, again_ms);
        }
        due
    }
}

impl Work {
    fn new(
        storage: Arc<Storage>,
        replicas: Arc<Replicas>,
        live: Arc<MetadataCache>,
        controller: ControllerHandle,
    ) -> Self {
        let (config, now) = (live.config.load(), storage.monotonic());
        let delay_ms = config.log_initial_task_delay_ms();
        let high_watermark = Timer::after(now, config.replica_high_watermark_checkpoint_interval_ms());
        let expiry = Timer::after(now, config.producer_id_expiration_check_interval_ms().into());
        drop(config);
        let [recovery_point, log_start, retention, aging] = [delay_ms; 4].map(|ms| Timer::after(now, ms));
        let checkpoints = [high_watermark, recovery_point, log_start];
        let tick = Timer { due: now + TICK };
        Self { storage, replicas, live, controller, tick, checkpoints, expiry, retention, aging }
    }

    /// The time until the next tick.
    fn pause(&self) -> Duration {
        let now = self.storage.monotonic();
        self.tick.left(now).min(self.retention.left(now))
    }

    fn keep_log_starts(&self, wants: &Wants) {
        let waiting = std::mem::take(&mut *wants.log_starts.lock());
        if !waiting.is_empty() {
            let kept = self.checkpoint(Checkpoint::LogStart);
            for waiting in waiting {
                // The caller may have stopped waiting.
                let _ = waiting.send(kept);
            }
        }
    }

    fn tick(&mut self) {
        let now = self.storage.monotonic();
        self.tick = Timer { due: now + TICK };
        self.storage.delete_due();
        self.storage.sync_created();
        self.storage.mover().retry_stalled();
        self.storage.flusher().retry();
        if self.storage.has_missing() || self.storage.has_unreported() {
            // The controller thread creates partitions and retries after each change, so send it an empty one.
            self.controller.try_change(|_| Vec::new());
        }
        if self.retention.is_due(now, self.live.config.load().log_retention_check_interval_ms()) {
            self.delete_old_segments();
        }
        let config = self.live.config.load();
        let every = [
            (Checkpoint::HighWatermark, config.replica_high_watermark_checkpoint_interval_ms()),
            (Checkpoint::RecoveryPoint, i64::from(config.log_flush_offset_checkpoint_interval_ms())),
            (Checkpoint::LogStart, i64::from(config.log_flush_start_offset_checkpoint_interval_ms())),
        ];
        let expiry_ms = config.producer_id_expiration_check_interval_ms();
        drop(config);
        for (at, (which, interval_ms)) in every.into_iter().enumerate() {
            if self.checkpoints[at].is_due(now, interval_ms) {
                self.checkpoint(which);
                if which == Checkpoint::RecoveryPoint {
                    self.storage.forget_deleted(&self.replicas);
                }
            }
        }
        if self.expiry.is_due(now, expiry_ms.into()) {
            let now_ms = self.storage.now_ms();
            self.replicas.topics().partitions().for_each(|partition| partition.log().expire_producers(now_ms));
        }
        if self.aging.is_due(now, RECENT_MS) {
            self.replicas.topics().partitions().for_each(|partition| partition.age_recent());
        }
    }

    /// Skips compacted logs if the cleaner is enabled, because it applies their retention.
    fn delete_old_segments(&self) {
        let has_cleaner = self.live.config.load().log_cleaner_enable();
        for partition in self.replicas.topics().partitions() {
            let is_the_cleaners = has_cleaner && partition.settings().log.compact;
            if !is_the_cleaners && !partition.directory().is_offline() {
                retention::delete_old_segments_or_log(partition, &self.storage);
            }
        }
    }

    /// Writes a checkpoint. Returns false on failure.
    fn checkpoint(&self, which: Checkpoint) -> bool {
        let written = self.storage.checkpoint(&self.replicas, which);
        written
            .inspect_err(|error| tracing::error!(file = which.file_name(), %error, "a checkpoint can't be written"))
            .is_ok()
    }
}

/// A duration from the configuration.
fn millis(ms: i64) -> Duration {
    Duration::from_millis(u64::try_from(ms).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use arc_swap::ArcSwap;
    use milena_config::{BrokerConfig, Settings};
    use milena_io::{Disk, SimClock, SimDisk};

    use super::*;
    use crate::test_image::{id, image};
    use crate::test_partitions;

    #[test]
    fn the_last_records_of_a_quiet_log_are_recent_for_a_minute() {
        let (disk, clock, dir) = (Arc::new(SimDisk::new(0)), Arc::new(SimClock::new(0)), Path::new("/data"));
        disk.create_dir(dir).unwrap();
        let storage = Storage::lock(disk, clock.clone(), vec![(dir.into(), Ok(id(101)))], dir).unwrap();
        let live = MetadataCache {
            image: ArcSwap::from_pointee(image([]).into()),
            config: ArcSwap::from_pointee(BrokerConfig::load(&Settings::new()).unwrap()),
            voting: ArcSwap::default(),
        };
        let replicas = Arc::new(test_partitions::topic(&[&[&[1]]]));
        let mut work = Work::new(Arc::new(storage), Arc::clone(&replicas), Arc::new(live), ControllerHandle::stopped());
        let is_recent_after = |seconds| {
            clock.advance(Duration::from_secs(seconds));
            work.tick();
            replicas.topics().partitions().all(|partition| partition.is_recent(0))
        };
        assert_eq!([30, 29, 1].map(is_recent_after), [true, true, false]);
    }
}
