//! Which records in the store a later leader has truncated.
//!
//! The store keeps what former leaders have uploaded. Records of a later leader epoch show where those were cut off, but a
//! leader that has uploaded nothing leaves no such sign. So each backup has the last epochs of the log.
//!
//! For example, a segment has epoch 0 at the offsets 0 to 1499. In the backup, epoch 1000 begins at 500. A restore ends the
//! partition at 500, within that segment.

use std::ops::Range;

use milena_types::{LeaderEpoch, Offset};
use serde::{Deserialize, Serialize};

use crate::segment::RemoteSegment;

/// The last leader epochs of a leader's log with their start offsets, in ascending order and with none left out. An empty
/// history keeps all records.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct History(pub Vec<(i32, i64)>);

impl History {
    /// The epoch of that leader. The history says nothing about its records or those of its successors.
    pub fn latest(&self) -> Option<LeaderEpoch> {
        self.0.last().map(|(epoch, _)| LeaderEpoch(*epoch))
    }

    /// Up to where the log has kept these records of one epoch. `None` if it has none of them.
    pub fn kept_end(&self, epoch: LeaderEpoch, offsets: Range<Offset>) -> Option<Offset> {
        let next = self.0.partition_point(|(known, _)| *known <= epoch.0);
        let end = match self.0.get(next) {
            None => offsets.end,
            // The log goes from an earlier epoch straight to a later one.
            Some(_) if next > 0 && self.0[next - 1].0 != epoch.0 => offsets.start,
            Some((_, next_start)) => offsets.end.min(Offset(*next_start)),
        };
        (end > offsets.start).then_some(end)
    }

    /// The same for consecutive records up to `end`. `epochs` has the offset at which each of their epochs begins.
    pub fn kept_end_of_log(&self, epochs: &[(LeaderEpoch, Offset)], mut end: Offset) -> Option<Offset> {
        // Two logs that have an offset in the same epoch are equal up to it (KIP-101).
        for &(epoch, start) in epochs.iter().rev() {
            if let Some(kept_end) = self.kept_end(epoch, start..end) {
                return Some(kept_end);
            }
            end = end.min(start);
        }
        None
    }

    /// The same for the records of a segment up to `end`.
    pub(crate) fn kept_end_of_segment(&self, segment: &RemoteSegment, end: Offset) -> Option<Offset> {
        let epochs = Vec::from_iter(segment.epochs.iter().map(|entry| (entry.epoch, entry.start_offset)));
        self.kept_end_of_log(&epochs, end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lineage::tests::segment;
    use crate::stranded::Cuts;

    fn newest<'s>(
        history: &History,
        segments: impl IntoIterator<Item = &'s RemoteSegment>,
    ) -> Option<(&'s RemoteSegment, Offset)> {
        Cuts::default().newest(history, segments).map(|kept| (kept.segment, kept.end))
    }

    #[test]
    fn a_segment_is_kept_up_to_its_last_record_that_the_log_has() {
        let history = History(vec![(1, 10), (3, 20), (7, 40)]);
        for (case, segment, end) in [
            ("whole", segment(&[(1, 10), (3, 20)], 40), Some(40)),
            ("truncated within", segment(&[(3, 20)], 50), Some(40)),
            ("truncated before", segment(&[(3, 40)], 50), None),
            ("of a leader that the log has not followed", segment(&[(2, 15)], 18), None),
            ("ending with such a leader", segment(&[(3, 20), (4, 25)], 30), Some(25)),
            ("before the known epochs", segment(&[(0, 0)], 15), Some(10)),
            ("with a boundary that compaction moved", segment(&[(1, 10), (3, 22)], 30), Some(30)),
            ("of the latest leader", segment(&[(7, 40)], 90), Some(90)),
            ("of a later leader", segment(&[(3, 20), (8, 50)], 60), Some(60)),
        ] {
            assert_eq!(newest(&history, [&segment]).map(|(_, end)| end.0), end, "{case}");
            assert_eq!(newest(&History::default(), [&segment]), Some((&segment, segment.last_offset + 1)), "{case}");
        }
    }

    #[test]
    fn the_newest_segment_has_the_latest_kept_record_and_is_whole_if_possible() {
        let segments = [segment(&[(0, 0)], 90), segment(&[(0, 0)], 50), segment(&[(1, 20)], 30)];
        assert_eq!(newest(&History(vec![(0, 0), (2, 50)]), &segments), Some((&segments[1], Offset(50))));
        assert_eq!(newest(&History(vec![(0, 0), (2, 60)]), &segments), Some((&segments[0], Offset(60))));
    }
}
