//! Decides what becomes of the records that a truncation removes: a replica drops them, or keeps them in `*.cut` files.
//!
//! A clean election chooses a leader that has every committed record, so records that this leader lacks were never
//! committed and may be dropped. Each rule that keeps records is a reason to doubt that. The first rule that
//! matches applies:
//!
//! | Case | [`Fate`] |
//! |---|---|
//! | The target does not fit the log, or the replica leads and this is no rejoin | `Refuse` |
//! | The log has no records, or the remote tier has them all | `Drop` |
//! | A mirror's rejoin truncates the records, or they are from an epoch before the last rejoin | `Keep` |
//! | The records begin below this replica's high watermark | `ReportLost` |
//! | The leader has other records in the same epoch, or its epoch is below that of the last record | `Keep` |
//! | The remote tier contradicts the records of an elected replica | `Keep` |
//! | Damaged batches precede the records, and must go with them | `Keep` |
//! | This replica had acknowledged records with acks=1 when a fencing ended its leadership | `Keep` |
//! | There may have been an unclean election since the preceding record | `Keep` |
//! | Any other | `Drop` |
//!
//! The high watermark alone cannot decide, because a follower learns of a commit later than the leader. So the
//! controller marks an unclean election by a *step*: it raises the leader epoch by 1,000. [`may_span_step`] takes a
//! rise of 500 or more for one.
//!
//! # Example
//!
//! A follower has the offsets 0 to 119, all of leader epoch 4, and its high watermark is 100. It fetches from 120, and
//! a new leader responds with the offset at which epoch 4 ends in its own log.
//!
//! | New leader's epoch | Epoch 4 ends at | Result |
//! |---|---|---|
//! | 5 | 110 | 110 to 119 are dropped: the election was clean, so they were never committed |
//! | 1004 | 110 | 110 to 119 are kept: the old leader may have committed them without this follower's knowledge |
//! | 1004 | 90 | 90 to 119 are kept, and 90 to 99 are reported as lost: they are known to be committed |

use milena_metadata::may_span_step;
use milena_types::{LeaderEpoch, Offset};

/// Why a log is truncated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::partition) enum Reason {
    /// The leader's epochs or offsets require it.
    Leader,
    /// The leader has other records in the same epoch.
    Fork,
    /// An operator makes the topic a mirror again, and its source lacks the records.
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
    /// The first offset to remove. Equal to `end` if the next history has deleted all offsets of the log, so that they
    /// cannot be compared.
    pub start: Offset,
    /// The log end offset.
    pub end: Offset,
    /// The target is possible for this log.
    pub fits: bool,
    pub is_leader: bool,
    /// The log has no records, or the remote tier has them all.
    pub is_empty: bool,
    /// This replica's high watermark. It lags, by up to a checkpoint's interval after a crash.
    pub high_watermark: Offset,
    /// The leader epoch of the record before `start`, if it is known. The later records' epochs may be from a history
    /// that a rollback has lost, in which a step would hide the leader's.
    pub previous_epoch: Option<LeaderEpoch>,
    /// The leader epoch of the last record, if its format has one.
    pub last_epoch: Option<LeaderEpoch>,
    /// The partition's current leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// Damaged batches before `start` go with the records, because a log cannot end in a hole.
    pub follows_hole: bool,
    /// The end of the records that this replica had acknowledged with acks=1 when it was deposed early.
    pub keep_to: Offset,
    /// The epoch of the log's last rejoin point. Compaction and retention may have made the leader truncate lower.
    pub rejoined_in: Option<LeaderEpoch>,
}

/// What becomes of [`DivergedRecords`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::partition) enum Fate {
    /// Every leader since had all committed records, so these were never committed, are deleted, or are remote.
    Drop,
    /// The records may have been acknowledged, and move to `*.cut` files.
    Keep,
    /// Some records are known to be committed. All move to `*.cut` files, and the loss is reported.
    ReportLost,
    /// The log stays as it is.
    Refuse,
}

impl DivergedRecords {
    /// Applies the rules in the table of this module, in their order.
    pub(super) fn fate(self) -> Fate {
        // A rejoin precedes the replica's next role.
        if !self.fits || (self.is_leader && self.reason != Reason::Rejoin) {
            return Fate::Refuse;
        }

        if self.is_empty {
            return Fate::Drop;
        }
        // A rejoin removes committed records on purpose, so they are not reported as lost.
        if self.reason == Reason::Rejoin || self.last_epoch < self.rejoined_in {
            return Fate::Keep;
        }
        if self.start < self.high_watermark {
            return Fate::ReportLost;
        }

        // An epoch is written twice, or the leader's is lower than a record's, when the cluster has lost its history.
        let is_rolled_back = self.reason == Reason::Fork || self.last_epoch > Some(self.leader_epoch);
        // No leader vouches that the records beside a remote segment were never committed.
        let is_unvouched = self.reason == Reason::RemoteCheck && self.start < self.end;
        let was_acknowledged = self.start < self.keep_to;
        let may_be_unclean = may_span_step(self.previous_epoch.unwrap_or(LeaderEpoch(0)), self.leader_epoch);
        if is_rolled_back || is_unvouched || self.follows_hole || was_acknowledged || may_be_unclean {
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
