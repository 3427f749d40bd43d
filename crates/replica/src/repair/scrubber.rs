//! Reads the logs at a limited rate, in the order of their ids. The file `scrubber-checkpoint` in the first
//! working log directory has the place of an unfinished pass: topic id, partition and offset.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::Duration;

use milena_log::{ScrubCursor, read_file, replace_file};
use milena_metadata::PartitionId;
use milena_types::Offset;
use tokio::time::{Instant, sleep};

use super::Context;
use crate::partition::Partition;

const FILE: &str = "scrubber-checkpoint";
/// The delay before the first pass, and between two.
const PAUSE: Duration = Duration::from_secs(10);
/// Sole replicas are read after a start, and then this rarely, because their records can only be reported.
const SOLE_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// The delay between the epoch checks of two sole replicas.
const EPOCHS_PAUSE: Duration = Duration::from_millis(5);
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// The least that a step is charged, bytes, because it opens a file and may seek.
const MIN_STEP_BYTES: u64 = 32 << 10;

type Place = (PartitionId, Offset);

pub(super) struct Scrubber<'s> {
    context: &'s Context,
    /// `None` between passes.
    place: Option<Place>,
    saved: Option<Place>,
    /// The sole replicas that are due.
    sole: BTreeSet<PartitionId>,
}

impl<'s> Scrubber<'s> {
    pub(super) fn new(context: &'s Context) -> Self {
        let place = read_place(context);
        Self { context, place, saved: place, sole: BTreeSet::new() }
    }

    pub(super) async fn run(&mut self) {
        let mut sole_due = self.schedule_sole_replicas();
        sleep(PAUSE).await;
        // Before the pass, which can take days: a new follower depends on the epochs.
        for partition in self.sole.iter().filter_map(|id| self.context.partition(*id)) {
            partition.correct_epochs();
            sleep(EPOCHS_PAUSE).await;
        }
        loop {
            if self.rate() > 0 {
                self.pass().await;
                self.save_place();
            }
            sleep(PAUSE).await;
            if sole_due <= Instant::now() {
                sole_due = self.schedule_sole_replicas();
            }
        }
    }

    /// Returns when they are due again.
    fn schedule_sole_replicas(&mut self) -> Instant {
        let topics = self.context.replicas.topics();
        let sole =
            topics.partitions().filter(|it| !it.has_peers() && it.local_log_start_offset() < it.log_end_offset());
        self.sole = sole.map(|it| it.id()).collect();
        Instant::now() + SOLE_INTERVAL
    }

    fn rate(&self) -> u64 {
        self.context.config.load().milena_log_scrubber_bytes_per_second().unsigned_abs()
    }

    async fn pass(&mut self) {
        let context = self.context;
        let is_due = |it: &Partition| it.has_peers() || it.has_damage() || self.sole.contains(&it.id());
        let mut ids = Vec::from_iter(context.replicas.topics().partitions().filter(|it| is_due(it)).map(|it| it.id()));
        ids.retain(|id| self.place.is_none_or(|(resumed, _)| *id >= resumed));
        ids.sort_unstable();
        let mut saved_at = Instant::now();
        for id in ids {
            // A log may grow faster than it is read.
            let Some(end) = context.partition(id).map(|it| it.log_end_offset()) else { continue };
            let start = self.place.filter(|(resumed, _)| *resumed == id).map_or(Offset::ZERO, |(_, offset)| offset);
            if start == Offset::ZERO {
                self.sole.remove(&id);
            }
            let mut cursor = ScrubCursor::at(start).in_background();
            while cursor.offset() < end {
                let Some(bytes) = context.partition(id).and_then(|it| it.scrub(&mut cursor)) else { break };
                context.metrics.scrubbed_bytes.fetch_add(bytes, Ordering::Relaxed);
                self.place = Some((id, cursor.offset()));
                if saved_at.elapsed() >= SAVE_INTERVAL {
                    self.save_place();
                    saved_at = Instant::now();
                }
                self.throttle(bytes.max(MIN_STEP_BYTES)).await;
            }
        }
        self.place = None;
        context.metrics.passes.fetch_add(1, Ordering::Relaxed);
    }

    /// Waits in steps of at most a second, so that a new rate applies soon.
    async fn throttle(&self, mut bytes: u64) {
        while bytes > 0 {
            let rate = self.rate();
            let paid = bytes.min(rate);
            sleep(if rate == 0 { PAUSE } else { Duration::from_secs_f64(paid as f64 / rate as f64) }).await;
            bytes -= paid;
        }
    }

    /// A failure only makes the next start repeat some reads.
    pub(super) fn save_place(&mut self) {
        let Some(path) = path(self.context).filter(|_| self.place != self.saved) else { return };
        let disk = &**self.context.storage.env().disk();
        match self.place {
            Some(((topic_id, index), offset)) => {
                _ = replace_file(disk, &path, format!("{topic_id} {index} {offset}\n").as_bytes())
            }
            None => _ = disk.remove_file(&path),
        }
        self.saved = self.place;
    }
}

fn path(context: &Context) -> Option<PathBuf> {
    context.storage.directories().iter().find(|it| !it.is_offline()).map(|directory| directory.path().join(FILE))
}

fn read_place(context: &Context) -> Option<Place> {
    let bytes = read_file(&**context.storage.env().disk(), &path(context)?).ok()??;
    let mut fields = std::str::from_utf8(&bytes).ok()?.split_whitespace();
    Some(((fields.next()?.parse().ok()?, fields.next()?.parse().ok()?), fields.next()?.parse().ok()?))
}
