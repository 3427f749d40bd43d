//! The recovery point of each tiered partition that this broker leads: the offset up to which the store has its log.
//!
//! It counts the finished segments and this leader's own uploads of the relay, so it is a lower bound. After an election a
//! restore may also find the objects of the previous leader. The same visit rolls the [`active`] segment at `segment.ms`.

mod active;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use milena_config::BrokerConfig;
use milena_io::FileExt;
use milena_log::Log;
use milena_metadata::PartitionId;
use milena_metrics::{Collector, Exposition, Labels};
use milena_peers::metadata_cache::MetadataCache;
use milena_protocol::messages::describe_log_dirs_response::{LeaderEpochStart, RecoveryPoint};
use milena_records::AnyBatch;
use milena_replica::partition::{Isolation, Partition};
use milena_replica::replicas::Replicas;
use milena_runtime::Env;
use milena_types::{LeaderEpoch, Offset};
use parking_lot::Mutex;

use crate::rehearsal::is_rehearsed;
use active::{Segment, Waiting};

const INTERVAL: Duration = Duration::from_secs(1);
/// A hung write keeps its log locked. Its partition then keeps its last recovery point.
const LOCK_TIMEOUT: Duration = Duration::from_millis(20);
/// Up to this age, a bound is precise enough, and no record is read for its timestamp.
const MAX_ESTIMATE_MS: i64 = 3000;
/// Limit on the leader epochs of one recovery point.
const MAX_EPOCHS: usize = 32;
/// The age that the relay keeps the unstored records below, while the store is healthy.
const RELAYED_RPO_MS: i64 = 6000;
/// The time that a roll and a copy may take before the RPO counts as too high.
const MIN_COPY_MS: i64 = 20_000;

#[derive(Default)]
pub(crate) struct RecoveryPoints {
    uploads: Mutex<BTreeMap<PartitionId, Uploads>>,
    readings: Mutex<BTreeMap<PartitionId, Reading>>,
}

/// The offsets that the relay has uploaded in one leader epoch.
#[derive(Default)]
struct Uploads {
    epoch: LeaderEpoch,
    ranges: Vec<Range<Offset>>,
}

#[derive(Clone)]
struct Reading {
    topic: String,
    has_relay: bool,
    point: RecoveryPoint,
    age: Age,
    waiting: Option<Waiting>,
    limit: Option<Limit>,
}

/// The highest age of an unstored record that a partition's settings explain.
#[derive(Clone, Copy)]
struct Limit {
    max_age_ms: i64,
    /// When a copy under these settings can first have ended. Older records are a backlog until then, and no fault.
    applies_from_ms: i64,
}

/// Tells when the oldest record was written that the store lacks. Its timestamp is the producer's, so it counts only
/// within what this leader has seen.
#[derive(Clone, Default)]
struct Age {
    /// The store has all records that were committed at this time.
    complete_ms: Option<i64>,
    /// An earlier high watermark that the recovery point has not reached, and its time.
    awaited: Option<(Offset, i64)>,
    /// The last timestamp that was read, by its offset.
    timestamp: Option<(Offset, i64)>,
}

impl RecoveryPoints {
    /// Notes that an object of the relay has these records.
    pub(crate) fn on_upload(&self, partition: PartitionId, epoch: LeaderEpoch, offsets: Range<Offset>) {
        self.uploads.lock().entry(partition).or_default().add(epoch, offsets);
    }

    /// At most a second old.
    pub(crate) fn get(&self, partition: PartitionId) -> Option<RecoveryPoint> {
        self.readings.lock().get(&partition).map(|reading| reading.point.clone())
    }

    /// Runs until it is dropped. It blocks on the logs.
    pub(crate) async fn run(&self, env: &Env, metadata: &MetadataCache, replicas: &Replicas) {
        loop {
            // A tiered partition is never idle.
            let active = replicas.active();
            let config = Arc::clone(&metadata.config());
            let mut readings = BTreeMap::new();
            for partition in active.iter().filter(|it| it.is_leader() && it.settings().log.tiering.is_some()) {
                let Some(mut reading) = self.read(partition, &config, env.now_ms()) else { continue };
                if let Some(waiting) = &mut reading.waiting {
                    roll_if_due(partition, waiting, env.now_ms());
                }
                readings.insert(partition.id(), reading);
            }
            drop(active);
            *self.readings.lock() = readings;

            // A partition may have begun to lead since it was visited.
            let topics = replicas.topics();
            self.uploads.lock().retain(|(topic_id, index), _| {
                let partition = topics.by_id(*topic_id).and_then(|topic| topic.partition(*index));
                partition.is_some_and(|it| it.is_leader() && copies_segments(it))
            });
            drop(topics);
            tokio::time::sleep(INTERVAL).await;
        }
    }

    fn read(&self, partition: &Partition, config: &BrokerConfig, now_ms: i64) -> Option<Reading> {
        let epoch = partition.leader_epoch();
        let last = self.readings.lock().get(&partition.id()).cloned();

        let (copied_to, leader_epochs, active) = if let Some(log) = partition.try_log_for(LOCK_TIMEOUT) {
            // Only copied segments leave the disk, which a leader knows before it has read the catalog.
            let copied_to = log.copied_to().max(log.local_log_start_offset());
            (copied_to, last_epochs(&log, epoch, copied_to), Segment::of(&log))
        } else {
            let last = last.as_ref()?;
            (Offset(last.point.offset), Vec::new(), last.waiting.map(|waiting| waiting.segment))
        };
        let waiting = active.map(|segment| {
            let start_ms = || if last.is_some() { now_ms } else { inherited_start_ms(partition, segment, now_ms) };
            Waiting::new(segment, last.as_ref().and_then(|last| last.waiting), now_ms, start_ms)
        });

        let stored_to = match self.uploads.lock().get_mut(&partition.id()) {
            Some(uploads) if uploads.epoch == epoch => uploads.continuation(copied_to),
            _ => copied_to,
        };
        // The relay uploads before the commit.
        let high_watermark = partition.high_watermark();
        let offset = stored_to.min(high_watermark);

        let limit =
            limit(partition, config, now_ms).map(|it| it.or_unchanged(last.as_ref().and_then(|last| last.limit)));
        let mut age = last.filter(|last| last.point.leader_epoch == epoch.0).map(|last| last.age).unwrap_or_default();
        let point = RecoveryPoint {
            offset: offset.0,
            high_watermark: high_watermark.0,
            leader_epoch: epoch.0,
            age_ms: age.update(offset..high_watermark, now_ms, || written_ms(partition, offset, waiting)),
            leader_epochs,
            max_age_ms: limit.and_then(|limit| limit.at(now_ms)).unwrap_or(0),
        };
        let has_relay = partition.relay().is_enabled();
        Some(Reading { topic: partition.topic.name.clone(), has_relay, point, age, waiting, limit })
    }
}

/// When the first uncopied record of a segment was written, if that was before this broker led.
fn inherited_start_ms(partition: &Partition, segment: Segment, now_ms: i64) -> i64 {
    let modified_ms = partition.tiering().segment_modified_ms(segment.base).unwrap_or(now_ms);
    segment.estimate_start(timestamp_at(partition, segment.uncopied_from), modified_ms)
}

/// The timestamp of a record, unless the age of the active segment contradicts it.
fn written_ms(partition: &Partition, offset: Offset, waiting: Option<Waiting>) -> Option<i64> {
    match waiting.filter(|waiting| offset >= waiting.segment.uncopied_from) {
        Some(waiting) if offset == waiting.segment.uncopied_from => Some(waiting.since_ms),
        waiting => timestamp_at(partition, offset).max(waiting.map(|waiting| waiting.since_ms)),
    }
}

fn roll_if_due(partition: &Arc<Partition>, waiting: &mut Waiting, now_ms: i64) {
    // A hung write keeps its log locked, and must not hold up the other partitions.
    if copies_segments(partition)
        && !partition.is_log_locked()
        && waiting.take_turn(now_ms)
        && let Err(error) = partition.roll_segment(waiting.segment.base)
    {
        tracing::warn!(%partition, %error, "a segment can't be rolled, so a restore may lack its records");
    }
}

/// The limit of a partition that has got its settings or its leader just now. `None` if the settings have none.
fn limit(partition: &Partition, config: &BrokerConfig, now_ms: i64) -> Option<Limit> {
    let settings = partition.settings();
    let tiering = settings.log.tiering.filter(|_| !is_rehearsed(partition.topic.id))?;

    // A restore finds the relay's objects only through a backup.
    let is_relayed = partition.relay().is_enabled() && !config.milena_remote_backup_interval().is_zero();
    let target_ms = match tiering.copy_lag_ms {
        _ if is_relayed => RELAYED_RPO_MS,
        lag_ms @ 0.. => settings.log.segment_ms.saturating_add(lag_ms),
        _ => return None,
    };

    // A copy waits for the next round, also the one that closes a gap of the relay, and a longer segment takes longer.
    let round_ms = i64::try_from(config.remote_log_manager_task_interval().as_millis()).ok()?;
    Some(Limit {
        max_age_ms: target_ms.saturating_add(round_ms).saturating_add(MIN_COPY_MS.max(target_ms / 10)),
        applies_from_ms: now_ms.saturating_add(round_ms).saturating_add(MIN_COPY_MS),
    })
}

impl Limit {
    fn or_unchanged(self, last: Option<Self>) -> Self {
        last.filter(|last| last.max_age_ms == self.max_age_ms).unwrap_or(self)
    }

    fn at(self, now_ms: i64) -> Option<i64> {
        (now_ms >= self.applies_from_ms).then_some(self.max_age_ms)
    }
}

/// The [history](crate::history) of the log that leads in `epoch`, from its last copied record on. The segment with that
/// record shows the earlier epochs.
fn last_epochs(log: &Log, epoch: LeaderEpoch, copied_to: Offset) -> Vec<LeaderEpochStart> {
    let epochs = log.leader_epochs();
    // A hole may hide an epoch, whose records would then count as truncated.
    if log.awaits_repair() || !log.has_all_epochs() || epochs.last().is_none_or(|last| last.epoch != epoch) {
        return Vec::new();
    }

    let first = epochs.partition_point(|entry| entry.start_offset < copied_to).saturating_sub(1);
    let first = first.max(epochs.len().saturating_sub(MAX_EPOCHS));
    epochs[first..].iter().map(|it| LeaderEpochStart { epoch: it.epoch.0, start_offset: it.start_offset.0 }).collect()
}

/// Whether rolled segments go to the store. Only then does the sweep keep the relay's objects until segments have their records.
fn copies_segments(partition: &Partition) -> bool {
    partition.settings().log.tiering.is_some_and(|tiering| !tiering.copy_disabled)
}

/// The largest timestamp of the batch with this offset.
fn timestamp_at(partition: &Partition, offset: Offset) -> Option<i64> {
    let slice = partition.read(offset, 1, true, Isolation::Uncommitted).ok()??.slice;
    let mut bytes = vec![0; slice.len];
    slice.file.read_exact_at(&mut bytes, slice.position).ok()?;
    Some(AnyBatch::first(&bytes).ok()?.max_timestamp())
}

impl Uploads {
    /// Uploads end in any order, also after an election.
    fn add(&mut self, epoch: LeaderEpoch, offsets: Range<Offset>) {
        if epoch > self.epoch {
            *self = Self { epoch, ranges: Vec::new() };
        }
        if epoch == self.epoch {
            self.ranges.push(offsets);
        }
    }

    /// How far the uploads continue a log that ends at `end`. Joins the ranges, and forgets those below it.
    fn continuation(&mut self, end: Offset) -> Offset {
        self.ranges.retain(|range| range.end > end);
        self.ranges.sort_unstable_by_key(|range| range.start);
        self.ranges.dedup_by(|next, joined| {
            let touches = next.start <= joined.end;
            if touches {
                joined.end = joined.end.max(next.end);
            }
            touches
        });
        self.ranges.first().filter(|first| first.start <= end).map_or(end, |first| first.end)
    }
}

impl Age {
    /// The age of the first of the `unstored` records.
    fn update(&mut self, unstored: Range<Offset>, now_ms: i64, read_timestamp: impl FnOnce() -> Option<i64>) -> i64 {
        if unstored.is_empty() {
            *self = Self { complete_ms: Some(now_ms), ..Self::default() };
            return 0;
        }

        if let Some((_, time_ms)) = self.awaited.take_if(|(offset, _)| *offset <= unstored.start) {
            self.complete_ms = Some(time_ms);
        }
        let (_, latest_ms) = *self.awaited.get_or_insert((unstored.end, now_ms));

        self.timestamp.take_if(|(offset, _)| *offset != unstored.start);
        if self.timestamp.is_none() && self.complete_ms.is_none_or(|time_ms| now_ms - time_ms > MAX_ESTIMATE_MS) {
            self.timestamp = Some((unstored.start, read_timestamp().unwrap_or(-1)));
        }

        let timestamp = self.timestamp.map(|(_, timestamp)| timestamp).filter(|timestamp| *timestamp >= 0);
        let written_ms = timestamp.max(self.complete_ms).map_or(latest_ms, |time_ms| time_ms.min(latest_ms));
        (now_ms - written_ms).max(0)
    }
}

impl Collector for RecoveryPoints {
    fn collect(&self, out: &mut Exposition) {
        #[derive(Default)]
        struct Exposure {
            records: i64,
            age_ms: i64,
        }

        let mut topics = BTreeMap::<_, Exposure>::new();
        for Reading { topic, has_relay, point, .. } in self.readings.lock().values() {
            let exposure = topics.entry((topic.clone(), *has_relay)).or_default();
            exposure.records += point.high_watermark - point.offset;
            exposure.age_ms = exposure.age_ms.max(point.age_ms);
        }

        for ((topic, has_relay), Exposure { records, age_ms }) in topics {
            let labels = Labels::new("topic", &topic).with("relay", has_relay);
            out.gauge("milena_remote_rpo_records", "Committed records of the led partitions that the store lacks.")
                .sample(&labels, records);
            out.gauge("milena_remote_rpo_seconds", "Age of the oldest committed record that the store lacks.")
                .sample(&labels, age_ms as f64 / 1e3);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_epochs_uploads_continue_the_segments_up_to_their_first_gap() {
        for (case, uploaded, expected) in [
            ("none", &[][..], 10),
            ("in any order", &[(1, 20..30), (1, 10..20)], 30),
            ("across the segments' end", &[(1, 0..5), (1, 5..15)], 15),
            ("a failed one", &[(1, 10..20), (1, 21..30)], 20),
            ("that is repeated", &[(1, 10..20), (1, 21..30), (1, 15..25)], 30),
            ("a gap at the start", &[(1, 11..20)], 10),
            ("an election", &[(1, 10..90), (2, 20..30)], 10),
            ("a late one of the previous epoch", &[(2, 10..20), (1, 20..90)], 20),
        ] {
            let mut uploads = Uploads::default();
            for (epoch, offsets) in uploaded {
                uploads.add(LeaderEpoch(*epoch), Offset(offsets.start)..Offset(offsets.end));
            }
            assert_eq!(uploads.continuation(Offset(10)), Offset(expected), "{case}");
        }
    }

    #[test]
    fn a_limit_applies_once_a_copy_under_it_can_have_ended() {
        let mut last = None;
        for (case, now_ms, max_age_ms, expected) in [
            ("newly tiered", 0, 600, None),
            ("before the first copy", 49, 600, None),
            ("after it", 50, 600, Some(600)),
            ("a lower segment.ms", 60, 56, None),
            ("after the next copy", 110, 56, Some(56)),
        ] {
            let limit = Limit { max_age_ms, applies_from_ms: now_ms + 50 }.or_unchanged(last);
            assert_eq!(limit.at(now_ms), expected, "{case}");
            last = Some(limit);
        }
    }

    #[test]
    fn a_timestamp_counts_within_what_the_leader_has_seen() {
        let mut age = Age::default();
        for (case, second, unstored, timestamp, expected) in [
            ("a record from before the election", 100, 0..5, 40, 60),
            ("its segment is copied", 200, 5..9, 190, 10),
            ("nothing is missing", 300, 9..9, 0, 0),
            ("a backfill", 310, 9..12, 1, 10),
            ("nothing is missing again", 400, 12..12, 0, 0),
            ("a clock that is ahead", 410, 12..13, 900, 0),
            ("it does not stop the age", 450, 12..20, 900, 40),
            ("no timestamp", 500, 13..20, -1, 90),
        ] {
            let unstored = Offset(unstored.start)..Offset(unstored.end);
            assert_eq!(age.update(unstored, second * 1000, || Some(timestamp * 1000)), expected * 1000, "{case}");
        }
    }
}
