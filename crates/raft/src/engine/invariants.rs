//! The relations between a replica's role, its election state and its log.

use super::{Raft, Role};
use crate::log::LogView;

impl Raft {
    /// Checks the whole state, in builds with debug assertions.
    pub(super) fn assert_invariants(&self, log: &dyn LogView) {
        if !cfg!(debug_assertions) {
            return;
        }

        let Self { local, election, role, .. } = self;
        let is_elected = election.leader_id == Some(local.id);
        let fits_election = match role {
            Role::Starting | Role::Unattached { .. } => true,
            Role::Prospective(_) => self.config.is_controller,
            Role::Candidate(_) => election.voted == Some(*local) && election.leader_id.is_none(),
            Role::Follower(_) => election.leader_id.is_some() && !is_elected,
            Role::Leader(_) | Role::Resigned(_) => is_elected && self.config.is_controller,
        };
        assert!(fits_election, "node {} is {role:?} with {election:?}", local.id);

        let end = log.end();
        assert!(end.epoch <= election.epoch, "the log ends at {end:?}, after {election:?}");
        if let Role::Leader(leader) = role {
            assert!(leader.epoch_start_offset <= end.end_offset, "the leader's log was truncated to {end:?}");
        }
    }
}
