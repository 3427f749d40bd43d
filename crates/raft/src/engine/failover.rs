//! Fast failover: evidence that the quorum has no leader brings the next election forward. It changes only when a
//! pre-vote is requested or granted, so wrong evidence cannot depose a leader that a majority still fetches from.

use std::time::Duration;

use super::{Raft, Role, Step};

/// Time for the other voters to get the same evidence.
pub(super) const FIRST_DELAY: Duration = Duration::from_millis(10);
/// The voters stand in the order of their ids, this far apart, so that they do not split the vote.
const DELAY_PER_VOTER: Duration = Duration::from_millis(40);

impl Raft {
    /// How long this voter lets those with lower ids go first; `None` without fast failover.
    fn turn(&self, step: &Step<'_>) -> Option<Duration> {
        if !self.config.fast_failover || self.legacy_voter.is_some_and(|id| step.log.voters().get(id).is_some()) {
            return None;
        }

        let ids = step.log.voters().iter().map(|voter| voter.key.id);
        let rank = ids.filter(|id| *id < self.local.id && Some(*id) != self.election.leader_id).count();
        Some(DELAY_PER_VOTER * rank as u32)
    }

    /// When to give up on a leader that was heard just now. All voters get its last response at the same time.
    pub(super) fn fetch_deadline(&self, step: &Step<'_>) -> Duration {
        step.now + self.config.fetch_timeout + self.turn(step).unwrap_or_default()
    }

    /// Starts an election after the fetch timeout, unless this voter must probe its own disk first.
    pub(super) fn on_leader_timeout(&mut self, step: &mut Step<'_>) {
        if self.probe_disk(step) {
            return;
        }

        // Only the first timeout counts. A leader that has responded since may be needed for a majority.
        if matches!(&self.role, Role::Follower(follower) if follower.has_fetched) {
            self.silent_leader = self.turn(step).and(self.election.leader_id);
        }
        self.become_prospective(step);
    }

    /// Brings the role's deadline forward to this voter's turn. Does nothing without fast failover.
    pub(super) fn hasten_election(&mut self, step: &Step<'_>) {
        let Some(turn) = self.turn(step) else { return };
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

        *deadline = (step.now + FIRST_DELAY + turn).min(*deadline);
        self.is_hastened = true;
    }
}
