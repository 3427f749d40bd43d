//! Decides what becomes of the records that a truncation removes.

use milena_metadata::may_span_step;
use milena_types::{LeaderEpoch, Offset};

/// Why a log is truncated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::partition) enum Reason {
    /// The leader's epochs or offsets require it.
    Leader,
    /// The leader has other records in the same epoch.
    Fork,
    /// An operator has given the records up, so that the topic is a mirror again.
    Rejoin,
    /// The remote tier is ahead of this elected replica.
    RemoteCheck,
}

impl Reason {
    pub(super) fn is_from_leader(self) -> bool {
        matches!(self, Self::Leader | Self::Fork)
    }
}

/// The records of a log that its next history may lack.
#[derive(Debug, Clone, Copy)]
pub(super) struct DivergedRecords {
    pub reason: Reason,
    /// Equal to `end` if that history has deleted all their offsets, so that they cannot be compared.
    pub start: Offset,
    pub end: Offset,
    /// The target is possible for this log.
    pub fits: bool,
    pub is_leader: bool,
    /// The log has no records, or the remote tier has them all.
    pub is_empty: bool,
    /// This replica's. It lags, by up to a checkpoint's interval after a crash.
    pub high_watermark: Offset,
    /// The leader epoch of the record before them, if it is known. Their own epochs may be from a history that a
    /// rollback has lost, in which a step would hide the leader's.
    pub previous_epoch: Option<LeaderEpoch>,
    /// The leader epoch of the last record, if its format has one.
    pub last_epoch: Option<LeaderEpoch>,
    pub leader_epoch: LeaderEpoch,
    /// Damaged batches before `start` go with them, because a log cannot end in a hole.
    pub follows_hole: bool,
    /// The end of the records that this replica had acknowledged with acks=1 when it was deposed early.
    pub keep_to: Offset,
    /// The epoch of the log's last rejoin point. Compaction and retention may have made the leader truncate lower.
    pub rejoined_in: Option<LeaderEpoch>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::partition) enum Fate {
    /// Every leader since had all committed records, so these were never committed, are deleted, or are remote.
    Drop,
    /// They may have been acknowledged, and move to `*.cut` files.
    Keep,
    /// Some are known to be committed. They move to `*.cut` files, and the loss is reported.
    ReportLost,
    /// The log stays as it is.
    Refuse,
}

impl DivergedRecords {
    pub(super) fn fate(self) -> Fate {
        // A rejoin precedes the replica's next role.
        if !self.fits || (self.is_leader && self.reason != Reason::Rejoin) {
            return Fate::Refuse;
        }

        // No leader vouches that the records beside a remote segment were never committed.
        let is_unvouched = self.reason == Reason::RemoteCheck && self.start < self.end;
        let is_rolled_back = self.reason == Reason::Fork || self.last_epoch > Some(self.leader_epoch);
        if self.is_empty {
            Fate::Drop
        } else if self.reason == Reason::Rejoin || self.last_epoch < self.rejoined_in {
            Fate::Keep
        } else if self.start < self.high_watermark {
            Fate::ReportLost
        } else if is_rolled_back
            || is_unvouched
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
            let tail = DivergedRecords {
                start: Offset(start),
                high_watermark: Offset(10),
                previous_epoch: LeaderEpoch::from_wire(previous),
                last_epoch: LeaderEpoch::from_wire(last),
                leader_epoch: LeaderEpoch(leader),
                reason: if is_forked { Reason::Fork } else { Reason::Leader },
                end: Offset(20),
                fits: true,
                is_leader: false,
                is_empty: false,
                follows_hole: false,
                keep_to: Offset(start),
                rejoined_in: LeaderEpoch::from_wire(last),
            };
            assert_eq!(tail.fate(), fate, "{tail:?}");
            let acknowledged = DivergedRecords { keep_to: Offset(start + 1), ..tail };
            assert_eq!(acknowledged.fate(), if fate == Drop { Keep } else { fate }, "{acknowledged:?}");
            assert_eq!(DivergedRecords { follows_hole: true, ..tail }.fate(), acknowledged.fate(), "{tail:?}");
            assert_eq!(DivergedRecords { reason: Reason::RemoteCheck, ..tail }.fate(), acknowledged.fate(), "{tail:?}");
            assert_eq!(DivergedRecords { reason: Reason::Rejoin, is_leader: true, ..tail }.fate(), Keep, "{tail:?}");
            assert_eq!(DivergedRecords { is_leader: true, ..tail }.fate(), Refuse, "{tail:?}");
            assert_eq!(DivergedRecords { fits: false, ..tail }.fate(), Refuse, "{tail:?}");
            assert_eq!(DivergedRecords { is_empty: true, start: tail.end, ..tail }.fate(), Drop, "{tail:?}");
            assert_eq!(DivergedRecords { rejoined_in: None, ..tail }.fate(), fate, "{tail:?}");
            assert_eq!(DivergedRecords { rejoined_in: Some(LeaderEpoch(last + 1)), ..tail }.fate(), Keep, "{tail:?}");
        }
    }
}
