//! Decides what becomes of the records that a follower truncates.

use milena_metadata::may_span_step;
use milena_types::{LeaderEpoch, Offset};

/// The records of a follower that its leader lacks.
#[derive(Debug, Clone, Copy)]
pub(super) struct Tail {
    pub start: Offset,
    /// The follower's. It lags, by up to a checkpoint's interval after a crash.
    pub high_watermark: Offset,
    /// The leader epoch of the record before them, if it is known. Their own epochs may be from a history that a
    /// rollback has lost, in which a step would hide the leader's.
    pub previous_epoch: Option<LeaderEpoch>,
    /// The leader epoch of the last record, if its format has one.
    pub last_epoch: Option<LeaderEpoch>,
    pub leader_epoch: LeaderEpoch,
    /// The leader has other records in the same epoch.
    pub is_forked: bool,
    /// Damaged batches before `start` go with them, because a log cannot end in a hole.
    pub follows_hole: bool,
    /// The end of the records that this replica had acknowledged with acks=1 when it was deposed early.
    pub keep_to: Offset,
    /// The epoch of the log's last cut. Compaction and retention may have made the leader's cut end lower.
    pub rejoined_in: Option<LeaderEpoch>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    /// Every leader since had all committed records, so these were never committed.
    Drop,
    /// They may have been acknowledged, and move to `*.cut` files.
    Keep,
    /// Some are known to be committed. They move to `*.cut` files, and the loss is reported.
    ReportLost,
}

impl Tail {
    pub(super) fn fate(self) -> Fate {
        let is_rolled_back = self.is_forked || self.last_epoch > Some(self.leader_epoch);
        if self.last_epoch < self.rejoined_in {
            Fate::Keep
        } else if self.start < self.high_watermark {
            Fate::ReportLost
        } else if is_rolled_back
            || self.follows_hole
            || self.start < self.keep_to
            || may_span_step(self.previous_epoch.unwrap_or(LeaderEpoch(0)), self.leader_epoch)
        {
            Fate::Keep
        } else {
            Fate::Drop
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Fate::*;
    use super::*;

    #[test]
    fn only_records_that_cannot_have_been_committed_are_dropped() {
        for (start, [previous, last, leader], is_forked, fate) in [
            (10, [3, 4, 5], false, Drop),
            (11, [5, 5, 5], false, Drop),
            (10, [3, 4, 502], false, Drop),
            (10, [1003, 1003, 1004], false, Drop),
            (10, [-1, -1, 499], false, Drop),
            (10, [3, 4, 1003], false, Keep),
            (10, [3, 1003, 1004], false, Keep),
            (10, [-1, -1, 1000], false, Keep),
            (10, [3, 6, 5], false, Keep),
            (10, [3, 4, 5], true, Keep),
            (10, [i32::MAX - 1, i32::MAX - 1, i32::MAX], false, Keep),
            (9, [3, 4, 5], false, ReportLost),
            (9, [3, 4, 1003], true, ReportLost),
        ] {
            let tail = Tail {
                start: Offset(start),
                high_watermark: Offset(10),
                previous_epoch: LeaderEpoch::from_wire(previous),
                last_epoch: LeaderEpoch::from_wire(last),
                leader_epoch: LeaderEpoch(leader),
                is_forked,
                follows_hole: false,
                keep_to: Offset(start),
                rejoined_in: LeaderEpoch::from_wire(last),
            };
            assert_eq!(tail.fate(), fate, "{tail:?}");
            let acknowledged = Tail { keep_to: Offset(start + 1), ..tail };
            assert_eq!(acknowledged.fate(), if fate == Drop { Keep } else { fate }, "{acknowledged:?}");
            assert_eq!(Tail { follows_hole: true, ..tail }.fate(), acknowledged.fate(), "{tail:?}");
            assert_eq!(Tail { rejoined_in: None, ..tail }.fate(), fate, "{tail:?}");
            assert_eq!(Tail { rejoined_in: Some(LeaderEpoch(last + 1)), ..tail }.fate(), Keep, "{tail:?}");
        }
    }
}
