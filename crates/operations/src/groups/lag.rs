//! The lag of a group, and the offsets that give no reliable lag.

use milena_client::TopicPartition;

use crate::abbreviate;

/// A group's progress in a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionLag {
    /// The partition.
    pub partition: TopicPartition,
    /// The committed offset, or the start offset of a share group.
    pub committed: Option<i64>,
    /// The log start offset, if it is [needed](Self::needs_start).
    pub start: Option<i64>,
    /// The high watermark.
    pub end: Option<i64>,
    /// The offsets that are left to consume. Negative if the committed offset is beyond the end.
    pub lag: Option<i64>,
    /// The age of the oldest unread record. For a share group it is a lower bound.
    pub behind_ms: Option<i64>,
    /// The client id of a member that the partition is assigned to.
    pub client: Option<String>,
}

impl PartitionLag {
    pub(super) fn new(partition: TopicPartition, committed: Option<i64>) -> Self {
        Self { partition, committed, start: None, end: None, lag: None, behind_ms: None, client: None }
    }

    /// Sets the high watermark, and the lag unless the broker has reported one.
    pub fn set_end(&mut self, end: Option<i64>) {
        self.end = end;
        self.lag = self.lag.or_else(|| end?.checked_sub(self.committed?));
    }

    /// Whether [`problem`](Self::problem) depends on the log start offset.
    pub fn needs_start(&self) -> bool {
        self.end.is_some_and(|end| self.committed.unwrap_or(0) < end)
    }

    /// Why a member that starts now would not resume where the group has stopped.
    pub fn problem(&self) -> Option<OffsetProblem> {
        let start = self.start.unwrap_or(0);
        let end = self.end?;
        match self.committed {
            // Many clients commit nothing before their first record.
            None if start < end => Some(OffsetProblem::Uncommitted),
            Some(offset) if offset > end => Some(OffsetProblem::BeyondEnd),
            Some(offset) if offset < start => Some(OffsetProblem::BeforeStart),
            _ => None,
        }
    }

    /// Whether a committed offset lacks its end. A partition without one may be that of a topic which the user cannot describe.
    pub fn lacks_end(&self) -> bool {
        self.committed.is_some() && self.end.is_none()
    }

    /// Whether the partition may have unread records that its lag does not count.
    pub fn is_unknown(&self) -> bool {
        match self.problem() {
            Some(OffsetProblem::Uncommitted | OffsetProblem::BeyondEnd) => true,
            Some(OffsetProblem::BeforeStart) | None => false,
        }
    }
}

/// Why a group has no valid position in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OffsetProblem {
    /// The partition has records, and the group has no offset in it.
    Uncommitted,
    /// Records were deleted before the group had committed them.
    BeforeStart,
    /// The log was truncated, or the offset belongs to another log.
    BeyondEnd,
}

impl OffsetProblem {
    /// All problems, in the order of reports.
    pub const ALL: [Self; 3] = [Self::Uncommitted, Self::BeforeStart, Self::BeyondEnd];

    /// The description in reports.
    pub const fn text(self) -> &'static str {
        match self {
            Self::Uncommitted => "no committed offset",
            Self::BeforeStart => "an offset before the start of the log",
            Self::BeyondEnd => "an offset beyond the end of the log",
        }
    }

    /// Names the partitions with this problem, if there are any.
    pub fn partitions(self, lags: &[PartitionLag]) -> Option<String> {
        let affected = lags.iter().filter(|it| it.problem() == Some(self));
        Some(abbreviate(affected.map(|it| &it.partition))).filter(|names| !names.is_empty())
    }
}

/// A phrase for each problem of a group's offsets, such as "no committed offset in orders-0".
pub fn offset_problems(lags: &[PartitionLag]) -> Vec<String> {
    let describe = |problem: OffsetProblem| Some(format!("{} in {}", problem.text(), problem.partitions(lags)?));
    OffsetProblem::ALL.into_iter().filter_map(describe).collect()
}

/// The sum of the known lags, if there are any. It is never zero if one [is unknown](PartitionLag::is_unknown).
pub fn total_lag<'a>(lags: impl IntoIterator<Item = &'a PartitionLag>) -> Option<i64> {
    let mut total = None;
    let mut has_unknown = false;
    for partition in lags {
        has_unknown |= partition.is_unknown();
        if let Some(lag) = partition.lag {
            total = Some(lag.max(0).saturating_add(total.unwrap_or(0)));
        }
    }
    total.filter(|total| *total > 0 || !has_unknown)
}
