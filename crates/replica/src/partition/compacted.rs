//! Decides what a follower records before it appends batches that its leader may have compacted, and whether it must
//! copy its log afresh.
//!
//! A follower has a key's value at offset 5, and ends at 10. If the key's tombstone at 12 has expired on the leader, the
//! follower would keep the value for good: its records are *stale*. They are not if it has copied them from a log that
//! was already compacted past 12.
//!
//! Before an append, [`CatchUp::step`] chooses one [`Step`]: to ask the leader for its [`CompactionReport`] first, to
//! append, or to mark the log as stale. In the example, a report with `expired_to` 13 marks the offsets below
//! 10 as stale.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use milena_log::{Compacted, DamageKind, Grace, Log, LogError};
use milena_types::Offset;

use super::Partition;
use super::follower::{FetchPosition, Fetched, FollowerError};

/// How far a leader's log is compacted. No tombstone or marker expires while a replica is out of the ISR, so this holds
/// until the follower has caught up.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CompactionReport {
    /// See [`Compacted::sparse_to`].
    pub sparse_to: Offset,
    /// See [`Compacted::expired_to`].
    pub expired_to: Offset,
    /// See [`Compacted::unrecorded_to`].
    pub unrecorded_to: Offset,
    /// The log has no value that a tombstone below this offset deletes.
    pub clean_to: Offset,
}

/// What a follower knows of its leader's compaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LeaderCompaction {
    /// `None` from Kafka and earlier releases.
    pub report: Option<CompactionReport>,
    /// The [follower's](Log::caught_up_ms), when it asked.
    pub caught_up_ms: i64,
    /// Whether the follower has checked its log against this leader's report, and has copied only from it since.
    pub is_compared: bool,
}

/// A follower that is about to append a response.
#[derive(Debug, Clone, Copy)]
struct CatchUp {
    own: Compacted,
    log_end: Offset,
    is_empty: bool,
    has_open_transaction: bool,
    /// Tombstones that were written up to this time may have expired, ms since 1970. `None` unless the topic is compacted.
    horizon_ms: Option<i64>,
    leader: Option<LeaderCompaction>,
    high_watermark: Offset,
    /// The log end offset after the append.
    next_offset: Offset,
    has_gap: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// The response can't be judged without the leader's report.
    AskLeader,
    /// The log records this state, and takes the response.
    Append(Compacted),
    /// As `Append`, and the log's earlier records are marked as stale, so that the repair replaces them.
    CopyAfresh(Compacted),
}

impl CatchUp {
    fn step(mut self) -> Step {
        // A copy that begins, or goes on from another leader, must know how clean its source is.
        let is_copying = self.horizon_ms.is_some()
            && self.log_end < self.high_watermark
            && (self.is_empty || self.log_end < self.own.copied_clean_to);
        if self.is_empty {
            self.own = Compacted { rewritten_to: self.own.rewritten_to, ..Compacted::default() };
        }

        let compacted = match self.leader {
            None if self.has_gap || is_copying => return Step::AskLeader,
            None => self.own,
            Some(LeaderCompaction { report: None, caught_up_ms, .. }) => self.estimate(caught_up_ms),
            Some(LeaderCompaction { report: Some(leader), caught_up_ms, is_compared }) => {
                let inherited = self.inherit(leader);
                if !is_compared && self.has_missed_expiry(leader, caught_up_ms) {
                    return Step::CopyAfresh(Compacted {
                        copied_clean_to: leader.clean_to,
                        may_be_stale: false,
                        ..inherited
                    });
                }
                inherited
            }
        };

        // Kafka goes on removing tombstones while a follower catches up, so an earlier copy would have to be repeated.
        if compacted.may_be_stale && self.next_offset >= self.high_watermark {
            return Step::CopyAfresh(Compacted { may_be_stale: false, ..compacted });
        }
        Step::Append(compacted)
    }

    /// Whether a tombstone or a marker that this log needs may have expired on the leader.
    fn has_missed_expiry(&self, leader: CompactionReport, caught_up_ms: i64) -> bool {
        let Some(horizon_ms) = self.horizon_ms.filter(|_| !self.is_empty) else { return false };

        // Even a clean log needs the markers of the records that it still has, and markers do not expire in order.
        let unaffected_to =
            if self.has_open_transaction { self.log_end } else { self.log_end.max(self.own.copied_clean_to) };
        leader.expired_to > unaffected_to || (leader.unrecorded_to > unaffected_to && caught_up_ms <= horizon_ms)
    }

    /// The log's state once it has records from a leader with this report.
    fn inherit(&self, leader: CompactionReport) -> Compacted {
        let mut own = self.own;
        own.sparse_to = own.sparse_to.max(leader.sparse_to);
        own.expired_to = own.expired_to.max(leader.expired_to);
        own.unrecorded_to = own.unrecorded_to.max(leader.unrecorded_to);
        own.copied_clean_to = if self.is_empty { leader.clean_to } else { own.copied_clean_to.min(leader.clean_to) };

        // The leader may have compacted further since its report.
        if self.has_gap && self.horizon_ms.is_some() && self.next_offset > own.sparse_to {
            own.sparse_to = self.end_of_gaps();
        }
        own
    }

    /// The log's state under a leader that sends no report. Only the gaps and the time of the absence are known then.
    fn estimate(&self, caught_up_ms: i64) -> Compacted {
        let mut own = Compacted { copied_clean_to: Offset::ZERO, ..self.own };
        if self.has_gap && self.next_offset > own.unrecorded_to.min(own.sparse_to) {
            own.unrecorded_to = own.unrecorded_to.max(self.end_of_gaps());
            own.sparse_to = own.sparse_to.max(self.end_of_gaps());
        }
        own.may_be_stale |= self.has_gap && !self.is_empty && Some(caught_up_ms) <= self.horizon_ms;
        own
    }

    /// In a compacted topic, one fsync covers the gaps of the next responses too.
    fn end_of_gaps(&self) -> Offset {
        if self.horizon_ms.is_some() { self.next_offset.max(self.high_watermark) } else { self.next_offset }
    }
}

/// Tombstones may take this much, or a tenth of their log, beyond their delete horizon.
const MIN_GRACED_BYTES: u64 = 64 << 20;

/// The state of [`CompactionView`].
pub(super) struct CompactionState {
    /// The first dirty offset; -1 while nothing is compacted.
    cleaned_to: AtomicI64,
    /// The last cleaning's [`graced_bytes`](milena_log::CleanStats::graced_bytes).
    graced_bytes: AtomicU64,
}

impl CompactionState {
    pub(super) fn new() -> Self {
        Self { cleaned_to: AtomicI64::new(-1), graced_bytes: AtomicU64::new(0) }
    }
}

/// How far the partition's log is compacted.
#[derive(Clone, Copy)]
pub struct CompactionView<'a> {
    partition: &'a Partition,
    compaction: &'a CompactionState,
}

impl Partition {
    /// See [`CompactionView`].
    #[inline]
    pub fn compaction(&self) -> CompactionView<'_> {
        CompactionView { partition: self, compaction: &self.compaction }
    }
}

impl CompactionView<'_> {
    /// First offset that is not compacted; `None` while nothing is.
    pub fn cleaned_to(self) -> Option<Offset> {
        Offset::from_wire(self.compaction.cleaned_to.load(Ordering::Acquire))
    }

    /// Sets the first dirty offset. The caller writes the checkpoint.
    pub fn set_cleaned_to(self, offset: Option<Offset>) {
        self.compaction.cleaned_to.store(Offset::to_wire(offset), Ordering::Release);
        self.partition.log.note_use();
    }

    /// The grace for the next cleaning's tombstones. They must not fill the disk, and a session store has very many.
    pub(crate) fn grace(self) -> Grace {
        let partition = self.partition;
        if partition.directory().is_short_of_space() {
            return Grace::default();
        }

        let limit = MIN_GRACED_BYTES.max(partition.log().size() / 10);
        let excess_bytes = partition.compaction.graced_bytes.load(Ordering::Relaxed).saturating_sub(limit);
        Grace { period_ms: partition.settings().compaction.grace_ms, excess_bytes }
    }

    pub(crate) fn set_graced_bytes(self, bytes: u64) {
        self.partition.compaction.graced_bytes.store(bytes, Ordering::Relaxed);
    }

    /// How far the log is compacted, for a follower.
    pub fn report(self) -> CompactionReport {
        let log = self.partition.observe_log();
        let Compacted { sparse_to, expired_to, copied_clean_to, .. } = log.compacted();
        let cleaned_to = self.cleaned_to().unwrap_or(Offset::ZERO);
        let end = log.log_end_offset();
        CompactionReport {
            sparse_to: sparse_to.max(cleaned_to).min(end),
            expired_to: expired_to.min(end),
            unrecorded_to: log.unrecorded_to(),
            clean_to: cleaned_to.max(copied_clean_to).min(end),
        }
    }

    /// Whether compaction may have removed the record at `offset`, whatever `cleanup.policy` is now.
    pub(crate) fn may_be_compacted(self, log: &Log, offset: Offset) -> bool {
        offset < log.compacted().sparse_to || Some(offset) < self.cleaned_to()
    }

    /// Durably records the leader's compaction before its response is appended. Returns false if the leader must be
    /// asked for it first.
    pub(crate) fn adopt(
        self,
        from: &FetchPosition,
        fetched: &Fetched<'_>,
        has_gap: bool,
        leader: Option<LeaderCompaction>,
        now_ms: i64,
    ) -> Result<bool, FollowerError> {
        let partition = self.partition;
        let mut log = partition.follower().lock_at(from)?;
        let settings = partition.settings();
        let is_empty = log.local_log_start_offset() == from.offset;
        if is_empty {
            log.note_caught_up(now_ms);
        }

        let catch_up = CatchUp {
            own: log.compacted(),
            log_end: from.offset,
            is_empty,
            has_open_transaction: log.first_unstable_offset().is_some(),
            horizon_ms: settings.log.compact.then(|| now_ms.saturating_sub(settings.compaction.delete_retention_ms)),
            leader,
            high_watermark: fetched.high_watermark,
            next_offset: fetched.batches.offsets().map_or(from.offset, |offsets| offsets.end),
            has_gap,
        };
        let recorded = match catch_up.step() {
            Step::AskLeader => return Ok(false),
            Step::Append(compacted) => log.set_compacted(compacted),
            Step::CopyAfresh(compacted) => {
                tracing::warn!(%partition, "tombstones or markers that this replica has missed may have expired; the log will be copied afresh");
                self.mark_stale_in(&mut log, from.offset).and_then(|()| log.set_compacted(compacted))
            }
        };

        if let Err(error) = recorded {
            partition.note_error(&error);
            partition.resign_if_full(&error);
            return Err(error.into());
        }
        Ok(true)
    }

    /// Durably marks the records below `end` as [stale](DamageKind::Stale).
    pub(crate) fn mark_stale(self, end: Offset) -> Result<(), LogError> {
        self.mark_stale_in(&mut self.partition.log_mut(), end)
    }

    fn mark_stale_in(self, log: &mut Log, end: Offset) -> Result<(), LogError> {
        log.add_damage(log.local_log_start_offset()..end, DamageKind::Stale);
        self.partition.repair().report_damage(log);
        log.save_damage()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The next response has a gap, and leaves the follower behind.
    fn at(log_end: i64, own: Compacted, leader: Option<LeaderCompaction>) -> CatchUp {
        CatchUp {
            own,
            log_end: Offset(log_end),
            is_empty: log_end == 0,
            has_open_transaction: false,
            horizon_ms: Some(1000),
            leader,
            high_watermark: Offset(100),
            next_offset: Offset(log_end + 10),
            has_gap: true,
        }
    }

    fn reported([expired_to, clean_to]: [i64; 2]) -> Option<LeaderCompaction> {
        let clean_to = Offset(clean_to);
        let report =
            CompactionReport { sparse_to: clean_to, expired_to: Offset(expired_to), clean_to, ..Default::default() };
        asked(Some(report), 0)
    }

    fn asked(report: Option<CompactionReport>, caught_up_ms: i64) -> Option<LeaderCompaction> {
        Some(LeaderCompaction { report, caught_up_ms, is_compared: false })
    }

    /// Appends ten offsets from each leader. Returns the log ends at which the log is copied afresh.
    fn copies(start: i64, leaders: &[Option<LeaderCompaction>], has_open_transaction: bool) -> Vec<i64> {
        let mut own = Compacted::default();
        let mut copies = Vec::new();
        let mut previous = None;
        for (log_end, leader) in (start..).step_by(10).zip(leaders) {
            let leader = leader.map(|it| LeaderCompaction { is_compared: previous.replace(it) == Some(it), ..it });
            own = match (CatchUp { has_open_transaction, ..at(log_end, own, leader) }).step() {
                Step::AskLeader => panic!("the leader was asked"),
                Step::Append(next) => next,
                Step::CopyAfresh(next) => {
                    copies.push(log_end);
                    next
                }
            };
            assert!(own.sparse_to >= Offset(log_end + 10), "a gap is not recorded");
        }
        copies
    }

    #[test]
    fn a_log_is_copied_afresh_only_if_it_has_missed_an_expiry() {
        for (start, leaders, is_open, expected, why) in [
            (0, [[50, 80]; 3], true, &[][..], "a new replica"),
            (50, [[50, 80]; 3], true, &[], "it has had every expired tombstone"),
            (10, [[0, 0]; 3], true, &[], "nothing has expired"),
            (49, [[50, 80]; 3], false, &[49], "it has missed the last one"),
            (10, [[50, 80]; 3], true, &[10], "one copy is enough"),
            (0, [[50, 80], [80, 90], [50, 80]], false, &[], "the first leader had applied those tombstones"),
            (0, [[50, 80], [80, 90], [80, 90]], true, &[10], "the second leader may lack the marker"),
            (0, [[50, 80], [50, 90], [50, 90]], true, &[10], "a marker may expire after a later tombstone"),
            (0, [[50, 0]; 3], false, &[], "its only source has copied a gap, and has not compacted"),
            (0, [[50, 0], [50, 80], [50, 80]], false, &[10], "that source still had the value"),
            (0, [[50, 80], [81, 90], [81, 90]], false, &[10], "the first leader still had the value"),
            (0, [[50, 80], [0, 0], [50, 80]], false, &[20], "the second leader still had the value"),
        ] {
            assert_eq!(copies(start, &leaders.map(reported), is_open), expected, "{why}");
        }
    }

    #[test]
    fn under_kafka_a_follower_that_is_behind_for_too_long_copies_once_when_it_has_caught_up() {
        for (caught_up_ms, expected) in [(1001, &[][..]), (1000, &[90])] {
            assert_eq!(copies(0, &[asked(None, caught_up_ms); 10], false), expected);
        }
    }

    #[test]
    fn where_the_leader_has_no_record_the_time_of_the_absence_decides() {
        let report = CompactionReport { unrecorded_to: Offset(50), ..Default::default() };
        for (start, caught_up_ms, expected) in [(10, 1001, &[][..]), (10, 1000, &[10]), (50, 1000, &[]), (0, 1000, &[])]
        {
            assert_eq!(copies(start, &[asked(Some(report), caught_up_ms); 3], false), expected);
        }
    }

    #[test]
    fn the_leader_is_asked_only_at_a_gap_or_during_the_copy_of_a_compacted_log() {
        for (log_end, has_gap, is_compact, asks) in [
            (60, true, false, true),
            (60, false, true, false),
            (40, false, true, true),
            (0, false, true, true),
            (0, false, false, false),
        ] {
            let own = Compacted { copied_clean_to: Offset(50), ..Compacted::default() };
            let catch_up = CatchUp { has_gap, horizon_ms: is_compact.then_some(0), ..at(log_end, own, None) };
            assert_eq!(catch_up.step() == Step::AskLeader, asks, "{catch_up:?}");
        }
    }

    #[test]
    fn a_gap_that_the_leader_does_not_explain_is_not_recorded_as_compaction() {
        let catch_up = CatchUp { horizon_ms: None, ..at(10, Compacted::default(), reported([0, 0])) };
        assert_eq!(catch_up.step(), Step::Append(Compacted::default()));
    }
}
