//! Decides whether a compacted log may have missed a tombstone or a marker. The source keeps those for `delete.retention.ms`
//! at least, so it depends on when the log last had all of the source's records. The age of its records says nothing about that.
//!
//! | recorded fact | the log was complete |
//! |---|---|
//! | the source was promoted from this log, which reaches the promotion offset | at that promotion, before which the source took no writes |
//! | this log was promoted from the source, and reaches its last checkpoint | at the checkpoint's time |
//! | neither | at an unknown time, so a tombstone may be gone |
//!
//! For example, the last record is a week old, and the source was promoted an hour ago. With a retention of a day, the log is kept.

use milena_config::mirror::Checkpoint;
use milena_types::LeaderEpoch;

/// The state of the tombstones and markers that the source has written after a log's end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tombstones {
    Retained,
    MayBeGone,
}

/// The facts about one partition.
#[derive(Debug, Clone, Default)]
pub(super) struct Completeness {
    pub log_end: i64,
    /// The offset and the time of the source's promotion, if it has copied this log.
    pub source_promotion: Option<(i64, i64)>,
    /// The last checkpoint, if this log has copied the source.
    pub checkpoint: Option<Checkpoint>,
    /// The epoch of this log's last rejoin, which has voided the earlier checkpoints.
    pub rejoined_in: Option<LeaderEpoch>,
}

impl Completeness {
    /// When the log is last known to have had all that the source had.
    pub(super) fn time_ms(&self) -> Option<i64> {
        let promoted = self.source_promotion.filter(|(offset, _)| *offset <= self.log_end);
        let is_valid = |it: &&Checkpoint| Some(it.leader_epoch) >= self.rejoined_in && it.log_end.0 <= self.log_end;
        let copied_ms = self.checkpoint.as_ref().filter(is_valid).and_then(|it| it.complete_ms);
        promoted.map(|(_, time_ms)| time_ms).max(copied_ms)
    }

    /// `retention_ms` is the source's `delete.retention.ms`, if that is known.
    pub(super) fn tombstones(&self, retention_ms: Option<i64>, now_ms: i64) -> Tombstones {
        match self.time_ms().zip(retention_ms) {
            Some((time_ms, retention_ms)) if now_ms.saturating_sub(time_ms) < retention_ms => Tombstones::Retained,
            _ => Tombstones::MayBeGone,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Tombstones::{MayBeGone, Retained};
    use super::*;

    #[test]
    fn only_a_recorded_time_within_the_retention_rules_out_a_missed_tombstone() {
        for (case, source_promotion, checkpoint, retention_ms, expected) in [
            ("nothing is recorded", None, "", Some(100), MayBeGone),
            ("a recent promotion", Some((10, 901)), "", Some(100), Retained),
            ("an old promotion", Some((10, 900)), "", Some(100), MayBeGone),
            ("the source has copied more than is left", Some((11, 999)), "", Some(100), MayBeGone),
            ("an unknown retention", Some((10, 999)), "", None, MayBeGone),
            ("a recent checkpoint", None, "leader=7 end=10 complete=901 source=", Some(100), Retained),
            ("an old checkpoint", None, "leader=7 end=10 complete=900 source=", Some(100), MayBeGone),
            ("a checkpoint without a time", None, "leader=7 end=10 source=", Some(100), MayBeGone),
            ("a checkpoint of a longer log", None, "leader=7 end=11 complete=999 source=", Some(100), MayBeGone),
            ("a checkpoint before a rejoin", None, "leader=6 end=10 complete=999 source=", Some(100), MayBeGone),
            ("the later fact counts", Some((10, 901)), "leader=7 end=5 complete=1 source=", Some(100), Retained),
        ] {
            let checkpoint = Checkpoint::parse(checkpoint);
            let facts = Completeness { log_end: 10, source_promotion, checkpoint, rejoined_in: Some(LeaderEpoch(7)) };
            assert_eq!(facts.tombstones(retention_ms, 1000), expected, "{case}");
        }
    }
}
