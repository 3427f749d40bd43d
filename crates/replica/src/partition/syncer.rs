//! Makes the appends of one log directory durable, in *rounds* on a thread of its own, or on that of a fetcher.
//!
//! An append writes its segment and queues its partition. A round has three steps:
//!
//! 1. *Capture*: read each queued log's new batches back from the page cache, into one group.
//! 2. *Write* the group to the [journal](journal). That is one request to the disk, however many logs it has.
//! 3. *Complete*: advance the logs' durable offsets and high watermarks, and wake whatever waits for them.
//!
//! A log goes to a flusher thread instead, which syncs it [in place](in_place), if it has too many new bytes to write
//! them twice, if it has rolled or has no durable tag, or if the journal is full. That is always correct.
//!
//! # Example
//!
//! `orders-0` gets the offsets 100..105, and `payments-0` gets 7..8. One round captures both. While it writes,
//! `orders-0` gets 105..110. The completion acknowledges 100..105 and 7..8, and `orders-0` is queued again.

mod batch;
mod in_place;
mod journal;
mod limits;
mod tags;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use milena_io::Rng;
use milena_log::{Group, JournalEntry, LogError};
use milena_memory::{Lease, Use};
use milena_runtime::{Env, ThreadPool};
use parking_lot::{Condvar, Mutex};

pub use batch::AppendBatch;
use in_place::InPlaceQueue;
pub(crate) use in_place::sync_jointly;
pub(crate) use journal::Journal;
use journal::Slot;
use limits::Limits;

use super::{Flusher, Partition};
use crate::directory::Directory;
use crate::metrics::{ReplicaMetrics, SyncPath};

/// A round gives up on a log whose lock is held for longer, as by a truncation, so that it delays no other.
const LOCK_TIMEOUT: Duration = Duration::from_millis(20);
/// The longest time between two steps of a simulated round, in microseconds.
const MAX_SIMULATED_STEP_US: u64 = 2_000;

/// The rounds of one log directory.
pub(crate) struct Syncer {
    env: Env,
    directory: Arc<Directory>,
    limits: Limits,
    /// For the buffer of the group.
    _memory: Lease,
    metrics: Arc<ReplicaMetrics>,
    thread: ThreadPool,
    queue: Mutex<Queue>,
    /// Notified when a fetcher has appended a response.
    fetched: Condvar,
    in_place: Arc<InPlaceQueue>,
    pub(crate) journal: Arc<Journal>,
}

struct Queue {
    /// A partition is in at most one queue or round.
    partitions: VecDeque<Arc<Partition>>,
    /// The fetchers that wait for these partitions, a bit for each.
    fetchers: u64,
    /// The buffers of a round; `None` while rounds run.
    idle: Option<Box<Round>>,
    is_stopped: bool,
}

impl Queue {
    fn end_rounds(&mut self, round: Box<Round>) {
        self.fetchers = 0;
        self.idle = Some(round);
    }
}

/// The state between the steps of a round.
struct Round {
    /// The partitions that are yet to be captured, or to be woken.
    partitions: VecDeque<Arc<Partition>>,
    fetchers: u64,
    slot: Option<Slot>,
    group: Group,
    entries: Vec<(Arc<Partition>, JournalEntry)>,
}

impl Syncer {
    pub(super) fn new(flusher: &Flusher, directory: &Arc<Directory>) -> Self {
        let Flusher { env, metrics, threads, preparers, .. } = flusher;
        let mut limits = Limits::of(env);
        let memory = limits.lease_group(env.memory(Use::Journal));
        let group = Group::new(limits.group_bytes);
        let round = Round { partitions: VecDeque::new(), fetchers: 0, slot: None, group, entries: Vec::new() };
        let queue = Queue { partitions: VecDeque::new(), fetchers: 0, idle: Some(Box::new(round)), is_stopped: false };
        Self {
            env: env.clone(),
            directory: Arc::clone(directory),
            limits,
            _memory: memory,
            metrics: Arc::clone(metrics),
            thread: env.pool("syncer", 1),
            queue: Mutex::new(queue),
            fetched: Condvar::new(),
            in_place: Arc::new(InPlaceQueue::new(directory, threads, limits.separate_syncs)),
            journal: Arc::new(Journal::new(env, directory, preparers, limits)),
        }
    }

    /// Queues a partition that is in no other queue.
    pub(super) fn add(self: &Arc<Self>, partition: Arc<Partition>) {
        self.queue.lock().partitions.push_back(partition);
        if !AppendBatch::defer(self) {
            self.start(0);
        }
    }

    /// Starts the rounds, unless they run. `fetcher` has the bit of the fetcher that has queued partitions, if any.
    fn start(self: &Arc<Self>, fetcher: u64) {
        let Some(idle) = self.claim(fetcher) else { return };

        let syncer = Arc::clone(self);
        if self.env.is_simulated() {
            tokio::task::spawn_local(syncer.simulate(idle));
        } else {
            self.thread.run(move || syncer.run(idle, Duration::ZERO));
        }
    }

    /// As [`start`](Self::start), but the first round runs on this thread. That saves two wake-ups for a caller that
    /// would only wait for it.
    fn start_here(self: &Arc<Self>, fetcher: u64) {
        if self.env.is_simulated() {
            return self.start(fetcher);
        }
        let Some(mut round) = self.claim(fetcher).and_then(|idle| self.take_queued(idle)) else { return };
        let time = self.run_round(&mut round);

        let mut queue = self.queue.lock();
        if queue.partitions.is_empty() {
            return queue.end_rounds(round);
        }
        drop(queue);
        let syncer = Arc::clone(self);
        self.thread.run(move || syncer.run(round, time));
    }

    /// The buffers of a round, if no rounds run. The caller must then run them.
    fn claim(&self, fetcher: u64) -> Option<Box<Round>> {
        let mut queue = self.queue.lock();
        queue.fetchers |= fetcher;
        let idle = queue.idle.take();
        drop(queue);

        if idle.is_none() {
            self.fetched.notify_one();
        }
        idle
    }

    /// Finishes the queued rounds, and starts no others.
    pub(super) fn stop(&self) {
        self.thread.stop();
        let mut queue = self.queue.lock();
        queue.is_stopped = true;
        queue.partitions.clear();
    }

    /// Runs rounds until no partition is queued. The previous one has taken `time`.
    fn run(&self, mut previous: Box<Round>, mut time: Duration) {
        loop {
            self.wait_for_fetchers(previous.fetchers, time / 2);
            let Some(mut round) = self.take_queued(previous) else { return };
            time = self.run_round(&mut round);
            previous = round;
        }
    }

    /// Returns the time of the round's write.
    fn run_round(&self, round: &mut Round) -> Duration {
        // After a panic no partition would be queued again, and all producers would wait for ever.
        let _guard = self.env.fatal().guard("syncer");
        self.capture(round);
        if round.entries.is_empty() {
            return Duration::ZERO;
        }

        let call = self.directory.calls.begin_awaited();
        let began = self.env.monotonic();
        let written = self.write(round);
        let time = self.env.monotonic() - began;
        drop(call);

        self.complete(round, written, time);
        time
    }

    /// As [`run`](Self::run), with simulated time before each step, in which anything else can happen.
    async fn simulate(self: Arc<Self>, mut idle: Box<Round>) {
        let disk = self.directory.files.disk();
        let step = || tokio::time::sleep(Duration::from_micros(self.env.rng().below(MAX_SIMULATED_STEP_US)));
        loop {
            step().await;
            let Some(mut round) = self.take_queued(idle) else { return };
            self.capture(&mut round);
            if !round.entries.is_empty() {
                let call = self.directory.calls.begin_awaited();
                let began = self.env.monotonic();
                step().await;
                while disk.is_hung(self.directory.path()) {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
                if self.queue.lock().is_stopped {
                    return;
                }

                // The earlier fsyncs were those of other tasks.
                disk.take_fsync_time();
                let written = self.write(&mut round);
                tokio::time::sleep(disk.take_fsync_time()).await;
                step().await;
                drop(call);
                self.complete(&mut round, written, self.env.monotonic() - began);
            }
            idle = round;
        }
    }

    /// Begins a round with the queued partitions. If there are none, the rounds end.
    fn take_queued(&self, mut round: Box<Round>) -> Option<Box<Round>> {
        let mut queue = self.queue.lock();
        if queue.partitions.is_empty() || queue.is_stopped {
            queue.end_rounds(round);
            return None;
        }

        std::mem::swap(&mut queue.partitions, &mut round.partitions);
        round.fetchers = std::mem::take(&mut queue.fetchers);
        Some(round)
    }

    /// Fills the group. The partitions that do not fit go first in the next round.
    fn capture(&self, round: &mut Round) {
        let mut slot = self.journal.take();
        let capacity = slot.as_ref().map_or(0, |slot| slot.free_bytes().min(self.limits.group_bytes));
        let mut in_place = Vec::new();

        round.group.clear();
        while let Some(partition) = round.partitions.pop_front() {
            let Some((slot, entry)) = slot.as_mut().and_then(|slot| Some((slot, self.begin_entry(&partition)?))) else {
                in_place.push(partition);
                continue;
            };
            if round.group.size() + Group::MAX_OVERHEAD + entry.batch_bytes() > capacity && !round.entries.is_empty() {
                round.partitions.push_front(partition);
                break;
            }

            // The sync in place reports a failing disk, and is not misled by a truncation.
            if round.group.add(&entry).is_err() {
                in_place.push(partition);
                continue;
            }
            slot.add(&partition, entry.mark());
            round.entries.push((partition, entry));
        }

        if !round.partitions.is_empty() {
            let mut queue = self.queue.lock();
            round.partitions.append(&mut queue.partitions);
            std::mem::swap(&mut queue.partitions, &mut round.partitions);
        }
        self.in_place.add(in_place);

        match slot {
            Some(slot) if round.entries.is_empty() => self.journal.put_back(slot),
            slot => round.slot = slot,
        }
    }

    /// `None` if the partition must be synced in place.
    fn begin_entry(&self, partition: &Partition) -> Option<JournalEntry> {
        let mut log = partition.log_mutex().try_lock_for(LOCK_TIMEOUT)?;
        let has_moved = !Arc::ptr_eq(&partition.directory(), &self.directory);
        if has_moved || partition.flusher.is_hung(log.dir()) {
            return None;
        }
        log.begin_entry().filter(|entry| entry.batch_bytes() <= self.limits.entry_bytes)
    }

    fn write(&self, round: &mut Round) -> Result<(), LogError> {
        let mut slot = round.slot.take().expect("a round with entries has a file");
        let written = self.directory.check_online().and_then(|()| slot.write(&mut round.group));
        match &written {
            Ok(()) => self.journal.put_back(slot),
            // An overwrite needs new space on Btrfs and ZFS, and a file without direct writes may have to be reopened.
            Err(error) if error.is_out_of_space() || error.is_out_of_files() => self.journal.seal(slot),
            // The write cannot be retried, and the file must stay for the next start.
            Err(error) => self.directory.fail(error),
        }
        written
    }

    fn complete(&self, round: &mut Round, written: Result<(), LogError>, time: Duration) {
        if written.is_err() {
            self.in_place.add(round.entries.drain(..).map(|(partition, _)| partition).collect());
            return;
        }
        let bytes = round.entries.iter().map(|(_, entry)| entry.batch_bytes() as u64).sum();
        self.metrics.count_sync(SyncPath::Journal, time, bytes);

        // All offsets advance before the first wake-up, so that a request with many partitions needs only one.
        for (partition, entry) in round.entries.drain(..) {
            let Some(mut log) = partition.log_mutex().try_lock_for(LOCK_TIMEOUT) else {
                self.in_place.add(vec![partition]);
                continue;
            };
            log.journaled(&entry);
            let is_flush_due = log.journaled_bytes() >= self.limits.journaled_bytes;
            let awaits_more = partition.flushes().end_sync(&mut log);
            drop(log);

            if is_flush_due {
                partition.flushes().flush_soon();
            }
            if awaits_more {
                self.queue.lock().partitions.push_back(Arc::clone(&partition));
            }
            round.partitions.push_back(partition);
        }

        for partition in round.partitions.drain(..) {
            partition.flushes().wake_synced();
        }
    }

    /// Lets the fetchers that a round has released join the next one. They need a round trip to their leader, so they
    /// would otherwise always miss it, and each replicated write would take a round longer.
    fn wait_for_fetchers(&self, released: u64, timeout: Duration) {
        if timeout.is_zero() {
            return;
        }

        let mut queue = self.queue.lock();
        let is_early = |queue: &mut Queue| !queue.partitions.is_empty() && queue.fetchers & released != released;
        self.fetched.wait_while_for(&mut queue, is_early, timeout);
    }
}
