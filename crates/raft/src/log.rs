//! The engine's view of the replicated log.

use milena_types::{LeaderEpoch, Offset};

use crate::voters::VoterSet;

/// The end of a log, of an epoch in it, or of a snapshot. It orders by offset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct OffsetAndEpoch {
    /// First offset that is not contained.
    pub end_offset: Offset,
    /// Leader epoch of the last record contained.
    pub epoch: LeaderEpoch,
}

impl OffsetAndEpoch {
    /// The end of an empty log.
    pub const ZERO: Self = Self { end_offset: Offset::ZERO, epoch: LeaderEpoch(0) };

    /// The key by which elections order logs.
    pub fn rank(self) -> (LeaderEpoch, Offset) {
        (self.epoch, self.end_offset)
    }

    /// Whether a log with this end is at least as up to date as one that ends at `other`.
    pub fn reaches(self, other: Self) -> bool {
        self.rank() >= other.rank()
    }
}

/// The in-memory state of a replica's log. On a controller, everything that it describes is fsynced.
pub trait LogView {
    /// The first offset in the log.
    fn start_offset(&self) -> Offset;

    /// The end of the log, or of the snapshot that it starts at if it is empty.
    fn end(&self) -> OffsetAndEpoch;

    /// The end of the largest epoch with records that is not above `epoch`, or [`OffsetAndEpoch::ZERO`] if there is no
    /// such epoch. `None` if that end lies in the deleted part of the log.
    fn epoch_end(&self, epoch: LeaderEpoch) -> Option<OffsetAndEpoch>;

    /// The newest snapshot, other than the bootstrap snapshot.
    fn latest_snapshot(&self) -> Option<OffsetAndEpoch>;

    /// The voters at the log's end. A voter set takes effect when it is appended, before it is committed (KIP-853).
    fn voters(&self) -> &VoterSet;

    /// The end offset of the last change of the voters, and the voters before it, unless a snapshot covers the change.
    fn last_voter_change(&self) -> Option<(Offset, &VoterSet)>;

    /// Whether intact records beyond the log's end were kept when it was truncated at damage.
    fn has_kept_records(&self) -> bool {
        false
    }
}
