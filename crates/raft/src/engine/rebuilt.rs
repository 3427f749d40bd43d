//! Fences the voters of a quorum that has been rebuilt without them.
//!
//! A rebuilt quorum starts far above every former epoch, so it rejects the requests of the former voters. Its response
//! gives them its epoch, in which a majority of them could elect a leader that deposes the real one. The distance
//! between that epoch and their logs stops them from standing, until they have fetched the rebuilt log and its voters.

use milena_types::LeaderEpoch;

use super::Raft;
use crate::log::LogView;

/// The snapshot of a rebuilt quorum has a multiple of this as its epoch. Elections never skip half as many.
pub const REBUILD_EPOCH_STEP: i32 = 1 << 26;

/// The epoch of a quorum that replaces one whose replicas are known to have reached `highest`, unless it overflows.
pub fn rebuilt_epoch(highest: LeaderEpoch) -> Option<LeaderEpoch> {
    let steps = highest.0.checked_add(REBUILD_EPOCH_STEP / 4 * 3)? / REBUILD_EPOCH_STEP + 1;
    steps.checked_mul(REBUILD_EPOCH_STEP).map(LeaderEpoch)
}

impl Raft {
    /// Whether the quorum has been rebuilt since the last record of this replica's log.
    pub fn predates_rebuild(&self, log: &dyn LogView) -> bool {
        self.epoch().0.saturating_sub(log.end().epoch.0) >= REBUILD_EPOCH_STEP / 2
    }
}
