//! Decides which offset to believe, because a checkpoint has no checksum.
//!
//! An offset that is too low costs work, and one that is too high costs records. So an offset holds only as far as a
//! second file confirms it. The checkpoint's copy is such a file, but Kafka and earlier releases write none, or leave an
//! outdated one.

use milena_log::Checkpoint;
use milena_types::Offset;

/// What the files state about one offset of a partition. A missing line states 0.
#[derive(Debug, Clone, Copy)]
pub(super) struct Votes {
    pub(super) checkpoint: Offset,
    /// `None` if the copy is unreadable, missing or [outdated](are_copies_outdated).
    pub(super) copy: Option<Offset>,
    /// For a log start offset, where the leader epochs begin. For any other, the recovery point.
    pub(super) bound: Option<Offset>,
    pub(super) is_clean: bool,
}

impl Votes {
    /// The offset to open the log with.
    pub(super) fn confirmed(self, which: Checkpoint) -> Offset {
        let bound = self.bound.unwrap_or(Offset::ZERO);
        let limit = match (which, self.copy) {
            (Checkpoint::LogStart, Some(copy)) if self.bound == Some(copy) => return copy,
            // The epochs are removed with their records, and only fsynced records are compacted.
            (Checkpoint::LogStart | Checkpoint::Cleaner, Some(copy)) => copy.max(bound),
            (Checkpoint::HighWatermark | Checkpoint::RecoveryPoint, Some(copy)) => copy,
            // A closed log has current epochs, and ends at its recovery point.
            (Checkpoint::LogStart | Checkpoint::HighWatermark, None) if self.is_clean => {
                self.bound.unwrap_or(Offset::MAX)
            }
            (_, None) => Offset::MAX,
        };
        self.checkpoint.min(limit)
    }

    /// Whether a log start offset holds although no file confirms it. Earlier releases acknowledge DeleteRecords
    /// long before they write the epochs.
    pub(super) fn is_doubtful(self) -> bool {
        self.copy.is_none() && !self.is_clean && self.checkpoint > self.bound.unwrap_or(Offset::ZERO)
    }
}

/// Whether a broker that writes no copies has appended to a partition. One wrong value cannot put two checkpoints
/// ahead of their copies. `offsets` returns the offset in a checkpoint and in its copy.
pub(super) fn are_copies_outdated(offsets: impl Fn(Checkpoint) -> (Offset, Option<Offset>)) -> bool {
    let is_ahead = |(checkpoint, copy): (Offset, Option<Offset>)| copy.is_some_and(|copy| checkpoint > copy);
    is_ahead(offsets(Checkpoint::RecoveryPoint)) && is_ahead(offsets(Checkpoint::HighWatermark))
}

#[cfg(test)]
mod tests {
    use Checkpoint::{Cleaner, HighWatermark, LogStart, RecoveryPoint};

    use super::*;

    fn votes(copy: Option<i64>, bound: Option<i64>, is_clean: bool) -> Votes {
        Votes { checkpoint: Offset(5), copy: copy.map(Offset), bound: bound.map(Offset), is_clean }
    }

    #[test]
    fn an_offset_holds_as_far_as_a_second_file_confirms_it() {
        // The checkpoint has 5. The copy, the bound, and the results after a clean shutdown and after a crash.
        let table = [
            (LogStart, Some(5), Some(0), [5, 5], "the epochs lag"),
            (LogStart, Some(3), Some(3), [3, 3], "too high"),
            (LogStart, Some(3), Some(1), [3, 3], "too high, and the epochs lag"),
            (LogStart, Some(3), None, [3, 3], "too high, without epochs"),
            (LogStart, Some(7), Some(7), [7, 7], "too low"),
            (LogStart, Some(7), Some(8), [5, 5], "no two agree"),
            (LogStart, Some(7), Some(5), [5, 5], "the copy is too high"),
            (LogStart, Some(3), Some(5), [5, 5], "Kafka has deleted records since"),
            (LogStart, Some(1), Some(3), [3, 3], "the same, and too high"),
            (LogStart, None, Some(7), [5, 5], "Kafka's checkpoint lags"),
            (LogStart, None, Some(3), [3, 5], "too high, or the epochs lagged at the crash"),
            (LogStart, None, None, [5, 5], "no records, or no flush yet"),
            (HighWatermark, Some(3), Some(9), [3, 3], "too high"),
            (HighWatermark, Some(7), Some(7), [5, 5], "either may be wrong"),
            (HighWatermark, None, Some(3), [3, 5], "above the recovery point"),
            (HighWatermark, None, None, [5, 5], "nothing contradicts it"),
            (RecoveryPoint, Some(3), Some(5), [3, 3], "too high"),
            (RecoveryPoint, Some(7), Some(5), [5, 5], "either may be wrong"),
            (RecoveryPoint, None, Some(5), [5, 5], "nothing contradicts it"),
            (Cleaner, Some(3), Some(9), [5, 5], "Kafka may have compacted since"),
            (Cleaner, Some(3), Some(4), [4, 4], "it would explain a gap from a power loss"),
            (Cleaner, Some(5), Some(0), [5, 5], "the recovery point is too low"),
            (Cleaner, Some(7), Some(7), [5, 5], "either may be wrong"),
            (Cleaner, None, Some(3), [5, 5], "Kafka compacts above its recovery point"),
        ];
        for (which, copy, bound, expected, why) in table {
            let confirmed = [true, false].map(|is_clean| votes(copy, bound, is_clean).confirmed(which).0);
            assert_eq!(confirmed, expected, "{which:?}: {why}");
        }
    }

    #[test]
    fn copies_are_outdated_if_two_checkpoints_are_ahead_of_them() {
        let table = [
            (Some(4), Some(4), true),
            (Some(4), Some(5), false),
            (Some(5), Some(4), false),
            (Some(6), Some(6), false),
            (None, Some(4), false),
        ];
        for (recovery_point, high_watermark, expected) in table {
            let copy = |which| if which == RecoveryPoint { recovery_point } else { high_watermark };
            assert_eq!(are_copies_outdated(|which| (Offset(5), copy(which).map(Offset))), expected);
        }
    }

    #[test]
    fn only_a_crash_without_a_copy_leaves_a_log_start_offset_open() {
        for (copy, epochs, expected) in [(None, 3, [false, true]), (None, 5, [false; 2]), (Some(3), 3, [false; 2])] {
            assert_eq!([true, false].map(|is_clean| votes(copy, Some(epochs), is_clean).is_doubtful()), expected);
        }
    }
}
