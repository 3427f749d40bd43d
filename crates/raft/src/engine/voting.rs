//! Elections: pre-votes (KIP-996), votes, and the announcements that begin and end an epoch.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_protocol::ErrorCode;
use milena_types::{BrokerId, LeaderEpoch, Offset};

use super::failover::FIRST_DELAY;
use super::slow_disk::MAX_PEER_WAIT;
use super::{Effect, Raft, RaftError, Role, Step};
use crate::election::ElectionState;
use crate::message::{BeginQuorumEpoch, CurrentLeader, EndQuorumEpoch, Reply, Request, Vote};
use crate::voters::{Address, ReplicaKey, VoterEndpoint};

/// Limit on how far a request can advance the epoch, so that a faulty one cannot exhaust the epochs. A replica that lags
/// further learns the epoch from a response.
const MAX_EPOCH_STEP: i32 = 1 << 20;

/// One round of pre-votes or votes.
#[derive(Debug)]
pub(super) struct Ballot {
    pub(super) deadline: Duration,
    started_at: Duration,
    /// Whether each voter that has responded granted its vote.
    votes: BTreeMap<BrokerId, bool>,
    /// Whether a voter has sent a rejection. In `votes`, one that is down counts as rejecting too.
    is_opposed: bool,
}

#[derive(Debug)]
pub(super) struct Resigned {
    pub(super) deadline: Duration,
    successors: Vec<ReplicaKey>,
    /// The voters that have yet to acknowledge EndQuorumEpoch.
    unacknowledged: Vec<Address>,
}

impl Raft {
    /// Whether this replica has resigned and has yet to notify some voter.
    pub fn is_resigning(&self) -> bool {
        matches!(&self.role, Role::Resigned(resigned) if !resigned.unacknowledged.is_empty())
    }

    pub(super) fn become_prospective(&mut self, step: &mut Step<'_>) {
        self.outbound.clear_discovery_backoffs();
        let ballot = self.new_ballot(step);
        self.transition(self.election, Role::Prospective(ballot), step);
        self.count_votes(step);
    }

    pub(super) fn become_candidate(&mut self, step: &mut Step<'_>) {
        let Some(epoch) = self.next_epoch(step) else { return };
        // The first election after a start may skip epochs: see `skip_epochs`.
        let epoch = epoch.max(self.first_epoch.unwrap_or(epoch));
        let ballot = self.new_ballot(step);
        let election = ElectionState { epoch, leader_id: None, voted: Some(self.local) };
        self.transition(election, Role::Candidate(ballot), step);

        // The only voter wins with its own vote.
        self.count_votes(step);
    }

    pub(super) fn become_resigned(&mut self, successors: Vec<ReplicaKey>, step: &mut Step<'_>) {
        let unacknowledged = self.peers(step.log).into_iter().map(|(_, address)| address).collect();
        let resigned = Resigned { deadline: self.election_deadline(step.now), successors, unacknowledged };
        self.transition(self.election, Role::Resigned(resigned), step);
    }

    /// Starts a round with this replica's own vote, unless it is being removed from the voters.
    fn new_ballot(&mut self, step: &Step<'_>) -> Ballot {
        let own = step.log.voters().contains(self.local).then_some((self.local.id, true));
        Ballot {
            deadline: self.election_deadline(step.now),
            started_at: step.now,
            votes: own.into_iter().collect(),
            is_opposed: false,
        }
    }

    fn next_epoch(&self, step: &mut Step<'_>) -> Option<LeaderEpoch> {
        let next = self.epoch().0.checked_add(1).map(LeaderEpoch);
        if next.is_none() {
            step.effects.push(Effect::Fail(RaftError::EpochOverflow));
        }
        next
    }

    /// Whether the count must wait. An incomplete voter briefly waits for every reachable voter, so that two emptied
    /// ones do not outrun the third.
    fn awaits_pre_votes(&mut self, step: &Step<'_>) -> bool {
        let (Role::Prospective(ballot), Some(_)) = (&self.role, &self.incomplete) else { return false };
        let is_pending = |(voter, address): &(ReplicaKey, Address)| {
            let error = self.outbound.last_error(address);
            !ballot.votes.contains_key(&voter.id) && error.is_none_or(|code| code == ErrorCode::NOT_LEADER_OR_FOLLOWER)
        };
        let deadline = ballot.started_at + self.config.election_timeout / 4;
        self.peers(step.log).iter().any(is_pending) && !self.is_due(deadline, step.now)
    }

    /// Acts on the ballot if it is won or lost.
    fn count_votes(&mut self, step: &mut Step<'_>) {
        // An incomplete voter may have learned of a longer log since it began to stand.
        if !self.covers_loss(step.log.end(), step) {
            return self.follow_or_detach(self.election, None, step);
        }
        if self.awaits_pre_votes(step) {
            return;
        }

        let (Role::Prospective(ballot) | Role::Candidate(ballot)) = &self.role else { return };
        let granting: Vec<_> = ballot.votes.iter().filter(|(_, granted)| **granted).map(|(id, _)| *id).collect();
        let voters = step.log.voters();
        let rejected = ballot.votes.len() - granting.len();

        // After a rejection, the silent leader counts as rejecting too, or a split vote would wait for the election
        // timeout. Not before: of two voters, the other one must still be asked.
        let is_awaited = |id: BrokerId| voters.get(id).is_some() && !ballot.votes.contains_key(&id);
        let rejecting = rejected + usize::from(rejected > 0 && self.silent_leader.is_some_and(is_awaited));

        let is_won = granting.len() >= voters.majority();
        let is_lost = voters.len() - rejecting < voters.majority();
        match self.role {
            Role::Candidate(_) if is_won => {
                // The voters will need as long for their first append as for their votes.
                self.disk_waits.record(step.now.saturating_sub(ballot.started_at));
                self.become_leader(granting, step);
            }
            Role::Candidate(_) if is_lost => self.hasten_election(step),
            Role::Prospective(_) if is_won => self.become_candidate(step),
            Role::Prospective(_) if is_lost => self.follow_or_detach(self.election, None, step),
            _ => {}
        }
    }

    pub(super) fn poll_ballot(&mut self, step: &mut Step<'_>) {
        // The wait of `awaits_pre_votes` may have ended without another response.
        if self.incomplete.is_some() && matches!(self.role, Role::Prospective(_)) {
            self.count_votes(step);
        }

        let (Role::Prospective(ballot) | Role::Candidate(ballot)) = &self.role else { return };
        let deadline = ballot.deadline;
        let pre_vote = matches!(self.role, Role::Prospective(_));
        let mut undecided = self.peers(step.log);
        undecided.retain(|(voter, _)| !ballot.votes.contains_key(&voter.id));

        // A pre-vote needs no fsync, so its deadline has no allowance for slow disks.
        let is_expired =
            if pre_vote { self.is_due(deadline, step.now) } else { self.has_timed_out(deadline, step.now) };
        if self.shutting_down || (is_expired && pre_vote) {
            return self.follow_or_detach(self.election, None, step);
        }
        if is_expired {
            return self.on_election_timeout(step);
        }

        for (voter, address) in undecided {
            let vote = Vote {
                candidate: self.local,
                voter: Some(voter),
                epoch: self.epoch(),
                log_end: step.log.end(),
                pre_vote,
            };
            self.try_send(&address, Request::Vote(vote), step);
        }
    }

    /// A new epoch resolves a split vote. Without a rejection it would only void the votes that are being fsynced, so the
    /// candidate keeps asking in this one.
    fn on_election_timeout(&mut self, step: &mut Step<'_>) {
        let deadline = self.election_deadline(step.now);
        match &mut self.role {
            Role::Candidate(ballot) if !ballot.is_opposed && step.now < ballot.started_at + MAX_PEER_WAIT => {
                ballot.deadline = deadline;
                ballot.votes.retain(|_, granted| *granted);
                self.is_hastened = false;
                self.deadline = Some(step.now);
            }
            _ => self.become_prospective(step),
        }
    }

    pub(super) fn on_vote_response(&mut self, vote: Vote, result: Result<Reply, ErrorCode>, step: &mut Step<'_>) {
        // A voter that responds is not silent, and one that responds to a pre-vote supports them.
        if let (Ok(_), Some(voter)) = (result, vote.voter) {
            if self.silent_leader == Some(voter.id) {
                self.silent_leader = None;
            }
            if vote.pre_vote && self.legacy_voter == Some(voter.id) {
                self.legacy_voter = None;
            }
        }
        if let Some(incomplete) = &mut self.incomplete {
            // Only a voter that knows of records or of a leader rejects a pre-vote.
            incomplete.has_history |= vote.pre_vote && result == Ok(Reply::Vote(false));
        }

        // A pre-vote must not count as a vote, nor the reverse.
        let ballot = match &mut self.role {
            Role::Prospective(ballot) if vote.pre_vote => ballot,
            Role::Candidate(ballot) if !vote.pre_vote => ballot,
            _ => return,
        };
        ballot.is_opposed |= result == Ok(Reply::Vote(false));

        // With fast failover, a voter that refuses connections counts as rejecting, so that a lost round ends
        // early.
        let is_down = self.config.fast_failover && result == Err(ErrorCode::BROKER_NOT_AVAILABLE);
        let result = if is_down { Ok(Reply::Vote(false)) } else { result };
        let voter = vote.voter.filter(|voter| step.log.voters().contains(*voter));
        match (result, voter) {
            (Ok(Reply::Vote(granted)), Some(voter)) => {
                ballot.votes.insert(voter.id, granted);
                self.count_votes(step);
            }
            // Kafka before 4.0 has no pre-vote.
            (Err(ErrorCode::UNSUPPORTED_VERSION), _) if vote.pre_vote => {
                self.legacy_voter = voter.map(|voter| voter.id);
                self.become_candidate(step);
            }
            _ => {}
        }
    }

    /// Handles a request for a vote or a pre-vote, and returns whether it is granted.
    pub(super) fn on_vote(&mut self, vote: Vote, step: &mut Step<'_>) -> Result<bool, ErrorCode> {
        let Vote { candidate, epoch, log_end, pre_vote, .. } = vote;
        // A candidate has no record of its new epoch yet. A pre-vote is requested in the old epoch.
        let is_possible = log_end.epoch < epoch || (pre_vote && log_end.epoch == epoch);
        if !is_possible || log_end.epoch < LeaderEpoch(0) || log_end.end_offset < Offset::ZERO {
            return Err(ErrorCode::INVALID_REQUEST);
        }

        self.observe_sender(candidate.id, CurrentLeader { epoch, id: None, address: None }, step)?;
        self.check_recipient(vote.voter)?;

        let is_up_to_date = log_end.reaches(step.log.end()) && self.covers_loss(log_end, step);
        let granted = match (&self.role, self.election) {
            (Role::Leader(_), _) => false,
            // A follower that trusts its leader rejects pre-votes, so that they cannot depose a working leader.
            (Role::Follower(follower), _) => pre_vote && !follower.has_fetched && is_up_to_date,
            _ if pre_vote => is_up_to_date,
            // There is one vote in an epoch, and the same candidate gets it again.
            (_, ElectionState { voted: Some(voted), .. }) => voted.matches(candidate),
            (_, ElectionState { leader_id, .. }) => leader_id.is_none() && is_up_to_date,
        };

        // The transition persists the vote before the response is sent.
        if granted && !pre_vote && self.election.voted.is_none() {
            let role = Role::Unattached { deadline: self.election_deadline(step.now) };
            self.transition(ElectionState { epoch, leader_id: None, voted: Some(candidate) }, role, step);
        }
        if granted && !pre_vote && log_end.end_offset == Offset::ZERO {
            // A founder of the cluster is new, and has lost nothing.
            self.incomplete = None;
        }

        if !is_up_to_date {
            self.on_outdated_candidate(candidate.id, step);
        }
        Ok(granted)
    }

    /// Handles the evidence of a candidate whose log is too short for this voter: the quorum may have no leader, and
    /// this voter may be the one that can win.
    fn on_outdated_candidate(&mut self, candidate: BrokerId, step: &Step<'_>) {
        // The candidate may have rejected this voter only because it still trusted the leader, so it is asked again.
        if let Role::Prospective(ballot) = &mut self.role
            && self.silent_leader.is_some()
        {
            ballot.votes.retain(|id, granted| *granted || *id != candidate);
        }

        let is_idle = matches!(self.role, Role::Unattached { .. } | Role::Resigned(_)) && self.election.voted.is_none();
        // This voter has stood while the others still trusted the leader.
        let was_early = self.silent_leader.is_some() && self.silent_leader == self.election.leader_id;
        if is_idle || was_early {
            self.hasten_election(step);
        }
    }

    pub(super) fn on_begin_epoch(&mut self, begin: &BeginQuorumEpoch, step: &mut Step<'_>) -> Result<(), ErrorCode> {
        self.observe_leader(begin.leader_id, begin.epoch, &begin.endpoints, step)?;
        self.check_recipient(begin.voter)
    }

    /// Brings the next election forward: to now for the first successor, and exponentially later for the others.
    pub(super) fn on_end_epoch(&mut self, end: &EndQuorumEpoch, step: &mut Step<'_>) -> Result<(), ErrorCode> {
        self.observe_leader(end.leader_id, end.epoch, &end.endpoints, step)?;

        if let Role::Follower(follower) = &mut self.role {
            let max = self.config.election_backoff_max;
            let position = end.successors.iter().position(|successor| successor.matches(self.local));
            let backoff = match position {
                Some(0) if self.config.fast_failover => FIRST_DELAY,
                Some(0) => Duration::ZERO,
                Some(position) => max / (1 << (end.successors.len() - position).min(16)),
                None => max,
            };

            follower.deadline = follower.deadline.min(step.now + backoff);
            follower.has_fetched = false;
            self.is_hastened |= position == Some(0);
        }
        Ok(())
    }

    fn observe_leader(
        &mut self,
        id: BrokerId,
        epoch: LeaderEpoch,
        endpoints: &[VoterEndpoint],
        step: &mut Step<'_>,
    ) -> Result<(), ErrorCode> {
        self.observe_sender(id, CurrentLeader { epoch, id: Some(id), address: self.config.address(endpoints) }, step)
    }

    /// Learns the epoch and leader of a request. A request that contradicts the known leader is rejected, and
    /// changes nothing.
    fn observe_sender(
        &mut self,
        sender: BrokerId,
        leader: CurrentLeader,
        step: &mut Step<'_>,
    ) -> Result<(), ErrorCode> {
        if sender < BrokerId(0)
            || sender == self.local.id
            || leader.epoch.0 >= self.epoch().0.saturating_add(MAX_EPOCH_STEP)
        {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        self.observe(leader, step).map_err(|_| ErrorCode::INVALID_REQUEST)
    }

    fn check_recipient(&self, voter: Option<ReplicaKey>) -> Result<(), ErrorCode> {
        if voter.is_none_or(|voter| voter.matches(self.local)) { Ok(()) } else { Err(ErrorCode::INVALID_VOTER_KEY) }
    }

    pub(super) fn poll_resigned(&mut self, step: &mut Step<'_>) {
        let Role::Resigned(resigned) = &self.role else { return };
        let deadline = resigned.deadline;
        let unacknowledged = resigned.unacknowledged.clone();
        let end = EndQuorumEpoch {
            leader_id: self.local.id,
            epoch: self.epoch(),
            successors: resigned.successors.clone(),
            endpoints: self.config.endpoints.clone(),
        };

        if !self.has_timed_out(deadline, step.now) {
            for address in unacknowledged {
                self.try_send(&address, Request::EndQuorumEpoch(end.clone()), step);
            }
        } else if let Some(epoch) = self.next_epoch(step) {
            // In its old epoch this replica would be named as the leader. It may stand at once, because it has
            // waited for an election timeout and for slow disks already.
            let election = ElectionState { epoch, leader_id: None, voted: None };
            self.transition(election, Role::Unattached { deadline: step.now }, step);
            self.is_hastened = true;
        }
    }

    /// A replica that is shutting down makes one attempt per voter.
    pub(super) fn on_end_epoch_response(&mut self, from: &Address, is_acknowledged: bool) {
        if let Role::Resigned(resigned) = &mut self.role
            && (is_acknowledged || self.shutting_down)
        {
            resigned.unacknowledged.retain(|address| address != from);
        }
    }
}
