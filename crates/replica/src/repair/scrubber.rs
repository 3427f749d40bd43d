//! Reads the logs at a limited rate, in the order of their ids. The file `scrubber-checkpoint` in the first
//! working log directory has the place of an unfinished pass: topic id, partition and offset.

mod scope;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::Duration;

use milena_log::{ScrubCursor, read_file, replace_file};
use milena_metadata::PartitionId;
use milena_types::Offset;
use tokio::time::{Instant, sleep};

use super::Context;
use crate::activity::Lull;
use crate::partition::Partition;
use scope::Scope;

const FILE: &str = "scrubber-checkpoint";
/// The delay before the first pass, and between two.
const PAUSE: Duration = Duration::from_secs(10);
/// Logs with replication factor 1 are read after a start, and then this rarely, because their damage can only be
/// reported.
const WITHOUT_PEERS_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// The delay between the epoch checks of two such logs.
const EPOCHS_PAUSE: Duration = Duration::from_millis(5);
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// The least that a step is charged, bytes, because it opens a file and may seek.
const MIN_STEP_BYTES: u64 = 32 << 10;
/// The most that a log is charged for its skipped bytes.
const MAX_SKIP_CHARGE: u64 = 32 << 20;
/// The bytes between two sleeps. A wake-up costs more than the check of a small log.
const MAX_BURST_BYTES: u64 = 1 << 20;

/// How far a pass has come.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Place {
    id: PartitionId,
    offset: Offset,
}

pub(super) struct Scrubber<'s> {
    context: &'s Context,
    /// `None` between passes.
    place: Option<Place>,
    /// The place in the file.
    saved: Option<Place>,
    saved_at: Instant,
    /// The bytes that were charged, and not yet waited for.
    unpaid_bytes: u64,
    /// The lull in which the last pass had nothing to read.
    none_due_in: Option<Lull>,
    /// The logs with replication factor 1 that are due.
    without_peers: BTreeSet<PartitionId>,
}

impl<'s> Scrubber<'s> {
    pub(super) fn new(context: &'s Context) -> Self {
        let place = read_place(context);
        Self {
            context,
            place,
            saved: place,
            saved_at: Instant::now(),
            unpaid_bytes: 0,
            none_due_in: None,
            without_peers: BTreeSet::new(),
        }
    }

    pub(super) async fn run(&mut self) {
        let mut without_peers_due = self.schedule_logs_without_peers();
        sleep(PAUSE).await;

        // Check the epochs before the pass, which can take days, because a new follower depends on them.
        for partition in self.without_peers.iter().filter_map(|id| self.context.partition(*id)) {
            partition.repair().correct_epochs();
            sleep(EPOCHS_PAUSE).await;
        }

        loop {
            if self.rate() > 0 {
                self.pass().await;
                self.save_place();
            }
            sleep(PAUSE).await;
            if without_peers_due <= Instant::now() {
                without_peers_due = self.schedule_logs_without_peers();
            }
        }
    }

    /// Adds the logs with replication factor 1 to the next pass. Returns the time at which they are due again.
    fn schedule_logs_without_peers(&mut self) -> Instant {
        let topics = self.context.replicas.topics();
        let without_peers = topics.partitions().filter(|it| !it.repair().has_peers() && has_records(it));
        self.none_due_in = None;
        self.without_peers = without_peers.map(|it| it.id()).collect();
        Instant::now() + WITHOUT_PEERS_INTERVAL
    }

    fn rate(&self) -> u64 {
        self.context.config.load().milena_log_scrubber_bytes_per_second().unsigned_abs()
    }

    async fn pass(&mut self) {
        for id in self.due_partitions() {
            self.scrub_log(id).await;
        }
        self.place = None;
        self.unpaid_bytes = 0;
        self.context.metrics.passes.fetch_add(1, Ordering::Relaxed);
    }

    fn due_partitions(&mut self) -> Vec<PartitionId> {
        // No log changes during a lull, so none can have become due.
        let lull = self.context.replicas.activity.lull();
        if lull.is_some() && lull == self.none_due_in {
            return Vec::new();
        }

        let is_due = |it: &Partition| {
            has_records(it)
                && (it.repair().has_peers() || it.repair().has_damage() || self.without_peers.contains(&it.id()))
        };
        let mut ids =
            Vec::from_iter(self.context.replicas.topics().partitions().filter(|it| is_due(it)).map(|it| it.id()));
        self.none_due_in = lull.filter(|_| ids.is_empty());

        // After a restart, the pass continues at its saved place.
        ids.retain(|id| self.place.is_none_or(|resumed| *id >= resumed.id));
        ids.sort_unstable();
        self.saved_at = Instant::now();
        ids
    }

    async fn scrub_log(&mut self, id: PartitionId) {
        let context = self.context;
        let Some(scope) = context.partition(id).map(|it| Scope::of(&it, context.storage.env().now_ms())) else {
            return;
        };

        // A log that is resumed in its middle stays due, so that the next pass reads its beginning.
        let resumed = self.place.filter(|place| place.id == id).map_or(Offset::ZERO, |place| place.offset);
        if resumed == Offset::ZERO {
            self.without_peers.remove(&id);
        }

        let mut cursor = ScrubCursor::at(resumed.max(scope.start)).in_background();
        let mut read = 0;
        loop {
            let partition = context.partition(id).filter(|it| scope.includes(it, cursor.offset()));
            let Some(bytes) = partition.and_then(|it| it.repair().scrub(&mut cursor)) else { break };
            read += bytes;
            context.metrics.scrubbed_bytes.fetch_add(bytes, Ordering::Relaxed);

            self.place = Some(Place { id, offset: cursor.offset() });
            if self.saved_at.elapsed() >= SAVE_INTERVAL {
                self.save_place();
                self.saved_at = Instant::now();
            }
            self.throttle(bytes.max(MIN_STEP_BYTES)).await;
        }

        // Skipped bytes count against the rate. Otherwise the next pass would begin sooner, and use up the saving.
        if resumed == Offset::ZERO {
            self.throttle(scope.skipped_bytes(read).min(MAX_SKIP_CHARGE)).await;
        }
    }

    /// Waits in steps of at most a second, so that a new rate applies soon.
    async fn throttle(&mut self, bytes: u64) {
        self.unpaid_bytes += bytes;
        while self.unpaid_bytes > MAX_BURST_BYTES.min(self.rate() / 4) {
            let rate = self.rate();
            let paid = self.unpaid_bytes.min(rate);
            sleep(if rate == 0 { PAUSE } else { Duration::from_secs_f64(paid as f64 / rate as f64) }).await;
            self.unpaid_bytes -= paid;
        }
    }

    /// Writes or removes the file. Errors are ignored, because they only make the next start repeat some reads.
    pub(super) fn save_place(&mut self) {
        let Some(path) = path(self.context) else { return };
        if self.place == self.saved {
            return;
        }

        let disk = &**self.context.storage.env().disk();
        if let Some(Place { id: (topic_id, index), offset }) = self.place {
            let _ = replace_file(disk, &path, format!("{topic_id} {index} {offset}\n").as_bytes());
        } else {
            let _ = disk.remove_file(&path);
        }
        self.saved = self.place;
    }
}

fn has_records(partition: &Partition) -> bool {
    partition.local_log_start_offset() < partition.log_end_offset()
}

fn path(context: &Context) -> Option<PathBuf> {
    context.storage.directories().iter().find(|it| !it.is_offline()).map(|directory| directory.path().join(FILE))
}

fn read_place(context: &Context) -> Option<Place> {
    let bytes = read_file(&**context.storage.env().disk(), &path(context)?).ok()??;
    let mut fields = std::str::from_utf8(&bytes).ok()?.split_whitespace();

    let topic_id = fields.next()?.parse().ok()?;
    let index = fields.next()?.parse().ok()?;
    let offset = fields.next()?.parse().ok()?;
    Some(Place { id: (topic_id, index), offset })
}
