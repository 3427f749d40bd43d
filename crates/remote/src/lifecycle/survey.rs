//! Compares a log with its remote segments: which offsets are copied, missing and expired. Each function is linear in
//! the number of segments.

use std::ops::Range;
use std::sync::Arc;

use milena_config::mirror::Retention;
use milena_log::{LocalSegment, TieringConfig};
use milena_protocol::Uuid;
use milena_replica::partition::TieredLog;
use milena_replica::settings::PartitionSettings;
use milena_types::Offset;

use crate::catalog::Segments;
use crate::lineage::Lineage;
use crate::metrics::{Amount, Status};
use crate::rehearsal::is_rehearsed;
use crate::segment::{RemoteSegment, SegmentState};

/// The settings of a tiered topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Policy {
    pub tiering: TieringConfig,
    pub retention_ms: Option<i64>,
    pub retention_bytes: Option<u64>,
    pub ages_from_write: bool,
}

impl Policy {
    /// `None` if the topic is not tiered.
    pub(super) fn of(topic_id: Uuid, settings: &PartitionSettings) -> Option<Self> {
        let config = &settings.log;
        // An empty `cleanup.policy` means infinite retention.
        let limit = |value: i64| (config.delete && value >= 0).then_some(value);
        let mut tiering = config.tiering?;
        tiering.copy_disabled |= is_rehearsed(topic_id);
        Some(Self {
            tiering,
            // The segments of a mirror's copy go when the source's log start has passed them, and if it is protected,
            // they are also old enough.
            retention_ms: limit(config.retention_ms)
                .filter(|_| settings.retention() != Retention::Source || settings.is_protected),
            retention_bytes: limit(config.retention_bytes).map(i64::unsigned_abs),
            ages_from_write: config.ages_from_write,
        })
    }

    fn is_too_old(&self, segment: &RemoteSegment, now_ms: i64) -> bool {
        let mut timestamp = segment.max_timestamp_ms;
        if self.ages_from_write || timestamp < 0 {
            timestamp = timestamp.max(segment.event_timestamp_ms);
        }
        self.retention_ms.is_some_and(|limit| now_ms.saturating_sub(timestamp) > limit)
    }
}

/// A local segment that may be copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Candidate {
    pub segment: LocalSegment,
    /// The age that its records must have, unless it is due in any case.
    pub min_age_ms: Option<i64>,
}

/// The offsets that a remote segment adds to those of the earlier ones.
struct Extent<'a> {
    segment: &'a RemoteSegment,
    offsets: Range<Offset>,
}

impl Extent<'_> {
    /// Its share of the segment's size, so that overlapping copies count once.
    fn bytes(&self) -> u64 {
        let all = self.segment.last_offset.0.abs_diff(self.segment.start_offset.0);
        let own = self.offsets.end.0.abs_diff(self.offsets.start.0);
        (u128::from(self.segment.size) * u128::from(own) / (u128::from(all) + 1)) as u64
    }
}

/// A log and its remote segments at one moment.
pub(super) struct Survey<'a> {
    log: &'a TieredLog,
    segments: &'a Segments,
    extents: Vec<Extent<'a>>,
    /// The offsets from the log start on that neither tier has, in ascending order.
    pub gaps: Vec<Range<Offset>>,
    /// The first local offset without a copy.
    pub copied_to: Offset,
}

impl<'a> Survey<'a> {
    pub(super) fn new(log: &'a TieredLog, segments: &'a Segments) -> Self {
        let local_start = log.local_log_start;
        let mut survey = Self { log, segments, extents: Vec::new(), gaps: Vec::new(), copied_to: log.log_start };
        for (segment, shared) in survey.readable() {
            // A new replica cannot start after a segment that diverges, so its local offsets are copied again.
            let end = if shared.end > segment.last_offset { shared.end } else { shared.end.min(local_start) };
            survey.skip_to(shared.start.min(local_start));
            if shared.start > survey.copied_to {
                break;
            }
            if end > survey.copied_to {
                survey.extents.push(Extent { segment, offsets: survey.copied_to..end });
                survey.copied_to = end;
            }
        }
        survey.skip_to(local_start);
        survey
    }

    fn skip_to(&mut self, offset: Offset) {
        if offset > self.copied_to {
            self.gaps.push(self.copied_to..offset);
            self.copied_to = offset;
        }
    }

    pub(super) fn lineage(&self) -> Lineage<'a> {
        Lineage::new(&self.log.epochs, self.log.log_end)
    }

    /// The finished segments that have records of the log, with their offsets.
    fn readable(&self) -> impl Iterator<Item = (&'a RemoteSegment, Range<Offset>)> + use<'a> {
        let lineage = self.lineage();
        let finished = self.segments.iter_from(self.log.log_start).filter(|it| it.state == SegmentState::CopyFinished);
        finished.filter_map(move |segment| Some((&**segment, lineage.shared(segment)?)))
    }

    /// As in Kafka, it outlasts the expiry of all segments.
    pub(super) fn highest_remote_offset(&self) -> Option<Offset> {
        let last = Some(self.copied_to - 1);
        if self.copied_to > self.log.log_start { last } else { last.min(self.log.highest_remote_offset) }
    }

    /// The rolled segments with offsets that are not copied.
    fn uncopied(&self) -> &'a [LocalSegment] {
        let rolled = &self.log.segments[..self.log.segments.len().saturating_sub(1)];
        &rolled[rolled.partition_point(|segment| segment.end_offset <= self.copied_to)..]
    }

    /// The segments to copy, oldest first.
    pub(super) fn candidates(&self, policy: &Policy) -> Vec<Candidate> {
        let TieringConfig { copy_disabled, copy_lag_ms, copy_lag_bytes, .. } = policy.tiering;
        let mut following: u64 = self.uncopied().iter().chain(self.log.segments.last()).map(|it| it.size).sum();
        let candidate = |&segment: &LocalSegment| {
            following -= segment.size;
            let is_due = copy_lag_ms == 0 || u64::try_from(copy_lag_bytes).is_ok_and(|lag| following >= lag);
            let may_copy = !copy_disabled && segment.end_offset <= self.log.last_stable_offset;
            let min_age_ms = (!is_due).then_some(copy_lag_ms);
            (may_copy && (is_due || copy_lag_ms > 0)).then_some(Candidate { segment, min_age_ms })
        };
        self.uncopied().iter().map_while(candidate).collect()
    }

    /// The size of both tiers. As in Kafka, a partly copied local segment is left out.
    fn total_bytes(&self) -> u64 {
        let local = self.log.segments.iter().filter(|it| it.base_offset.max(self.log.log_start) >= self.copied_to);
        let local = local.filter(|it| it.end_offset > self.log.log_start);
        self.extents.iter().map(Extent::bytes).chain(local.map(|segment| segment.size)).sum()
    }

    /// The first offset that exists and that retention keeps.
    pub(super) fn retained_from(&self, policy: &Policy, now_ms: i64) -> Offset {
        let log = self.log;
        let mut start = self.gaps.first().filter(|gap| gap.start == log.log_start).map_or(log.log_start, |gap| gap.end);
        let mut remaining = self.total_bytes();
        // A new leader's high watermark may be below the end of the copies.
        let committed = log.last_stable_offset.max(log.local_log_start);
        for extent in self.extents.iter().take_while(|extent| extent.offsets.end <= committed) {
            remaining -= extent.bytes();
            let is_excess = policy.retention_bytes.is_some_and(|limit| remaining >= limit);
            let may_expire = log.expiry_limit.is_none_or(|limit| extent.offsets.end <= limit);
            let is_expired = may_expire && policy.is_too_old(extent.segment, now_ms);
            if !is_excess && !is_expired {
                break;
            }
            start = extent.offsets.end;
        }
        start
    }

    /// The largest timestamp of the segment at `retained_from`, if only that keeps it and the later ones. The age of the
    /// copy rules out a producer whose clock is just a little ahead.
    pub(super) fn future_timestamp(&self, retained_from: Offset, policy: &Policy, now_ms: i64) -> Option<i64> {
        let oldest = self.extents.iter().find(|extent| extent.offsets.end > retained_from)?.segment;
        let is_overdue = now_ms.saturating_sub(oldest.event_timestamp_ms) > policy.retention_ms?;
        (is_overdue && oldest.max_timestamp_ms > now_ms).then_some(oldest.max_timestamp_ms)
    }

    /// Whether each offset of `segment` is below the log start or has a finished copy.
    pub(super) fn is_redundant(&self, segment: &RemoteSegment) -> bool {
        let next_gap = self.gaps.get(self.gaps.partition_point(|gap| gap.end <= segment.start_offset));
        segment.last_offset < next_gap.map_or(self.copied_to, |gap| gap.start)
    }

    /// The segments to delete, oldest first.
    pub(super) fn garbage(&self, policy: &Policy, now_ms: i64) -> impl Iterator<Item = &'a Arc<RemoteSegment>> {
        self.segments.iter().filter(move |segment| {
            // Another unclean election may bring a foreign lineage back, so that is kept until it expires.
            let is_abandoned = policy.is_too_old(segment, now_ms) && self.lineage().shared(segment).is_none();
            match segment.state {
                // Its writer may yet finish it, and a replica would then rely on it.
                SegmentState::CopyStarted => is_abandoned || self.is_redundant(segment),
                SegmentState::CopyFinished => is_abandoned || segment.last_offset < self.log.log_start,
                SegmentState::DeleteStarted | SegmentState::DeleteFinished => true,
            }
        })
    }

    pub(super) fn status(&self, policy: &Policy, now_ms: i64) -> Status {
        let percent = |bytes: u64, limit: Option<u64>| (100 * bytes).checked_div(limit.unwrap_or(0)).unwrap_or(0);
        let local_bytes = self.log.segments.iter().map(|segment| segment.size).sum();
        Status {
            remote: Amount::of(self.readable().map(|(segment, _)| segment.size.into())),
            copy_lag: Amount::of(self.uncopied().iter().filter(|_| !policy.tiering.copy_disabled).map(|it| it.size)),
            delete_lag: Amount::of(self.garbage(policy, now_ms).map(|segment| segment.size.into())),
            is_gated: self.log.awaits_remote_check,
            known_segments: self.segments.len() as u64,
            retention_percent: percent(self.total_bytes(), policy.retention_bytes),
            local_retention_percent: percent(local_bytes, policy.tiering.local_retention_bytes.try_into().ok()),
            ..Status::default()
        }
    }
}
