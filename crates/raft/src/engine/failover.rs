//! Fast failover: evidence that the quorum has no leader brings the next election forward. It changes only when a
//! pre-vote is requested or granted, so wrong evidence cannot depose a leader that a majority still fetches from.

use std::time::Duration;

use super::{Raft, Role, Step};

/// Time for the other voters to get the same evidence.
pub(super) const FIRST_DELAY: Duration = Duration::from_millis(10);
/// The voters stand in the order of their ids, this far apart, so that they do not split the vote.
const DELAY_PER_VOTER: Duration = Duration::from_millis(40);

impl Raft {
    pub(super) fn hasten_election(&mut self, step: &Step<'_>) {
        if !self.config.fast_failover || self.legacy_voter.is_some_and(|id| step.log.voters().get(id).is_some()) {
            return;
        }
        let ids = step.log.voters().iter().map(|voter| voter.key.id);
        let rank = ids.filter(|id| *id < self.local.id && Some(*id) != self.election.leader_id).count();
        let deadline = match &mut self.role {
            Role::Follower(follower) => {
                follower.has_fetched = false;
                &mut follower.deadline
            }
            Role::Unattached { deadline } => deadline,
            Role::Candidate(ballot) => &mut ballot.deadline,
            Role::Resigned(resigned) => &mut resigned.deadline,
            Role::Starting | Role::Prospective(_) | Role::Leader(_) => return,
        };
        *deadline = (step.now + FIRST_DELAY + DELAY_PER_VOTER * rank as u32).min(*deadline);
    }
}
