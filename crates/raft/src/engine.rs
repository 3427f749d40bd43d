//! The state machine of one replica. It decides epochs, votes, leadership and the high watermark. The driver persists
//! the election state and writes records to the log.

use milena_types::{BrokerId, LeaderEpoch, Offset};

use crate::election::ElectionState;
use crate::voters::{ReplicaKey, VoterSet};

/// An input to the state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The replica starts. `stored` is the content of the file `quorum-state`. `log_epoch` is the epoch of the last
    /// record in the log or its newest snapshot.
    Start {
        /// The stored election; `None` without a file.
        stored: Option<ElectionState>,
        /// Epoch at the log's end, 0 when it is empty.
        log_epoch: LeaderEpoch,
    },
    /// The election of the last [`Effect::Persist`] is on disk.
    Persisted {
        /// The current log end offset, at which a new leader's epoch starts.
        log_end_offset: Offset,
    },
    /// Everything below this offset is on disk.
    Flushed {
        /// Log end offset, exclusive.
        end_offset: Offset,
    },
    /// This replica must give up leadership.
    Resign,
}

/// An action for the driver. Effects must be executed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Write the election to disk and report [`Event::Persisted`]. Nothing else may be done before that.
    Persist(ElectionState),
    /// This replica leads. The first thing appended in the epoch is a control batch with a LeaderChange of these voters.
    Lead {
        /// The epoch, which every batch carries.
        epoch: LeaderEpoch,
        /// Ids of all voters.
        voters: Vec<BrokerId>,
        /// Ids of the voters that voted for this replica.
        granting_voters: Vec<BrokerId>,
    },
    /// Everything below this offset is committed.
    AdvanceHighWatermark(Offset),
    /// Leadership has ended; nothing may be appended any more.
    StopLeading,
}

/// The states of a replica, named as in Kafka.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// Knows an epoch, but no leader.
    Unattached {
        /// Known epoch.
        epoch: LeaderEpoch,
    },
    /// Requests votes, including its own.
    Candidate {
        /// The epoch it wants to lead.
        epoch: LeaderEpoch,
    },
    /// Leads the quorum.
    Leader {
        /// The epoch it leads.
        epoch: LeaderEpoch,
        /// Offset of the epoch's first record; `None` until the election is on disk.
        epoch_start_offset: Option<Offset>,
        /// The high watermark; `None` until a record of this epoch is committed.
        high_watermark: Option<Offset>,
    },
    /// Has given up leadership, or was the leader before a restart.
    Resigned {
        /// The epoch it led.
        epoch: LeaderEpoch,
    },
}

impl State {
    /// The epoch of the state.
    pub fn epoch(&self) -> LeaderEpoch {
        match *self {
            Self::Unattached { epoch }
            | Self::Candidate { epoch }
            | Self::Leader { epoch, .. }
            | Self::Resigned { epoch } => epoch,
        }
    }
}

/// One replica of the quorum.
#[derive(Clone, Debug)]
pub struct Quorum {
    local: ReplicaKey,
    voters: VoterSet,
    state: State,
}

impl Quorum {
    /// A replica that has not started.
    pub fn new(local: ReplicaKey, voters: VoterSet) -> Self {
        Self { local, voters, state: State::Unattached { epoch: LeaderEpoch(0) } }
    }

    /// The current state.
    pub fn state(&self) -> State {
        self.state
    }

    /// The voters.
    pub fn voters(&self) -> &VoterSet {
        &self.voters
    }

    /// Replaces the voter set.
    ///
    /// # Panics
    /// When this replica is not in the new set.
    pub fn change_voters(&mut self, voters: VoterSet) {
        assert!(voters.contains(self.local), "{:?} is not in {voters:?}", self.local);
        self.voters = voters;
    }

    /// The high watermark, if this replica is the leader and has established one.
    pub fn high_watermark(&self) -> Option<Offset> {
        match self.state {
            State::Leader { high_watermark, .. } => high_watermark,
            _ => None,
        }
    }

    /// Handles an event and returns the effects to execute.
    ///
    /// # Panics
    /// When an event cannot happen in the current state: the driver and the machine disagree.
    pub fn on(&mut self, event: Event) -> Vec<Effect> {
        match event {
            Event::Start { stored, log_epoch } => self.start(stored, log_epoch),
            Event::Persisted { log_end_offset } => self.persisted(log_end_offset),
            Event::Flushed { end_offset } => self.flushed(end_offset),
            Event::Resign => self.resign(),
        }
    }

    fn start(&mut self, stored: Option<ElectionState>, log_epoch: LeaderEpoch) -> Vec<Effect> {
        let stored = stored.unwrap_or_default();
        self.state = if stored.epoch < log_epoch {
            // The log's epoch shows that the file lost a write. No vote can have been cast since in an epoch this
            // replica knows.
            State::Unattached { epoch: log_epoch }
        } else if stored.leader_id == Some(self.local.id) {
            // A restarted leader never resumes leadership in its old epoch.
            State::Resigned { epoch: stored.epoch }
        } else {
            State::Unattached { epoch: stored.epoch }
        };
        if self.voters.is_only_voter(self.local) { self.become_candidate() } else { Vec::new() }
    }

    /// Becomes a candidate in the next epoch. The vote for itself must be on disk before it counts.
    fn become_candidate(&mut self) -> Vec<Effect> {
        let epoch =
            self.state.epoch().0.checked_add(1).map(LeaderEpoch).expect("the epoch cannot overflow in practice");
        self.state = State::Candidate { epoch };
        vec![Effect::Persist(ElectionState { epoch, leader_id: None, voted: Some(self.local) })]
    }

    fn persisted(&mut self, log_end_offset: Offset) -> Vec<Effect> {
        match self.state {
            State::Candidate { epoch } if self.voters.is_only_voter(self.local) => {
                self.state = State::Leader { epoch, epoch_start_offset: None, high_watermark: None };
                let election = ElectionState { epoch, leader_id: Some(self.local.id), voted: None };
                vec![Effect::Persist(election)]
            }
            State::Leader { epoch, epoch_start_offset: None, .. } => {
                self.state = State::Leader { epoch, epoch_start_offset: Some(log_end_offset), high_watermark: None };
                let voters: Vec<BrokerId> = self.voters.iter().map(|v| v.key.id).collect();
                vec![Effect::Lead { epoch, voters, granting_voters: vec![self.local.id] }]
            }
            state => panic!("an election was persisted in state {state:?}, which persists none"),
        }
    }

    /// With a single voter, everything flushed is committed, but only once it includes a record of the leader's own
    /// epoch.
    fn flushed(&mut self, end_offset: Offset) -> Vec<Effect> {
        let State::Leader { epoch_start_offset: Some(start), ref mut high_watermark, .. } = self.state else {
            return Vec::new();
        };
        if end_offset <= start || high_watermark.is_some_and(|hw| hw >= end_offset) {
            return Vec::new();
        }
        *high_watermark = Some(end_offset);
        vec![Effect::AdvanceHighWatermark(end_offset)]
    }

    fn resign(&mut self) -> Vec<Effect> {
        match self.state {
            State::Leader { epoch, .. } => {
                self.state = State::Resigned { epoch };
                vec![Effect::StopLeading]
            }
            _ => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::voters::Voter;
    use milena_protocol::Uuid;

    fn quorum(ids: &[i32]) -> Quorum {
        let key = |id| ReplicaKey { id, directory_id: Uuid::ZERO };
        let voter = |id: &i32| Voter { key: key(BrokerId(*id)), endpoints: vec![], kraft_versions: (0, 1) };
        Quorum::new(key(BrokerId(1)), VoterSet::new(ids.iter().map(voter)))
    }

    fn local() -> ReplicaKey {
        ReplicaKey { id: BrokerId(1), directory_id: Uuid::ZERO }
    }

    #[test]
    fn a_sole_voter_votes_for_itself_on_disk_before_it_leads() {
        let mut q = quorum(&[1]);
        let effects = q.on(Event::Start { stored: None, log_epoch: LeaderEpoch(0) });
        let vote = ElectionState { epoch: LeaderEpoch(1), leader_id: None, voted: Some(local()) };
        assert_eq!(effects, [Effect::Persist(vote)]);
        let leads = ElectionState { epoch: LeaderEpoch(1), leader_id: Some(BrokerId(1)), voted: None };
        assert_eq!(q.on(Event::Persisted { log_end_offset: Offset(0) }), [Effect::Persist(leads)]);
        let lead =
            Effect::Lead { epoch: LeaderEpoch(1), voters: vec![BrokerId(1)], granting_voters: vec![BrokerId(1)] };
        assert_eq!(q.on(Event::Persisted { log_end_offset: Offset(0) }), [lead]);
    }

    fn leader(stored: ElectionState, log_end_offset: Offset) -> Quorum {
        let mut q = quorum(&[1]);
        q.on(Event::Start { stored: Some(stored), log_epoch: stored.epoch });
        q.on(Event::Persisted { log_end_offset });
        q.on(Event::Persisted { log_end_offset });
        q
    }

    #[test]
    fn a_restarted_leader_leads_the_next_epoch() {
        let mut q = quorum(&[1]);
        let stored = ElectionState { epoch: LeaderEpoch(4), leader_id: Some(BrokerId(1)), voted: None };
        let effects = q.on(Event::Start { stored: Some(stored), log_epoch: LeaderEpoch(4) });
        let vote = ElectionState { epoch: LeaderEpoch(5), leader_id: None, voted: Some(local()) };
        assert_eq!(effects, [Effect::Persist(vote)]);
    }

    #[test]
    fn a_crash_after_the_vote_costs_one_epoch() {
        let stored = ElectionState { epoch: LeaderEpoch(5), leader_id: None, voted: Some(local()) };
        assert_eq!(leader(stored, Offset(10)).state().epoch(), LeaderEpoch(6));
    }

    #[test]
    fn without_a_quorum_state_the_epoch_comes_from_the_log() {
        let mut q = quorum(&[1]);
        let effects = q.on(Event::Start { stored: None, log_epoch: LeaderEpoch(9) });
        assert!(matches!(effects[..], [Effect::Persist(ElectionState { epoch: LeaderEpoch(10), .. })]));
    }

    #[test]
    fn nothing_is_committed_before_a_record_of_the_leaders_own_epoch() {
        let mut q =
            leader(ElectionState { epoch: LeaderEpoch(1), leader_id: Some(BrokerId(1)), voted: None }, Offset(20));
        assert_eq!(q.on(Event::Flushed { end_offset: Offset(20) }), []);
        assert_eq!(q.high_watermark(), None);
        assert_eq!(q.on(Event::Flushed { end_offset: Offset(21) }), [Effect::AdvanceHighWatermark(Offset(21))]);
        assert_eq!(q.on(Event::Flushed { end_offset: Offset(21) }), []);
        assert_eq!(q.high_watermark(), Some(Offset(21)));
    }

    #[test]
    fn a_resigned_leader_commits_nothing() {
        let mut q = leader(ElectionState::default(), Offset(0));
        assert_eq!(q.on(Event::Resign), [Effect::StopLeading]);
        assert_eq!(q.on(Event::Flushed { end_offset: Offset(5) }), []);
        assert_eq!(q.on(Event::Resign), []);
    }

    #[test]
    fn one_voter_of_three_and_a_node_outside_the_voters_stay_unattached() {
        for ids in [&[1, 2, 3][..], &[2], &[]] {
            let mut q = quorum(ids);
            assert_eq!(q.on(Event::Start { stored: None, log_epoch: LeaderEpoch(3) }), []);
            assert_eq!(q.state(), State::Unattached { epoch: LeaderEpoch(3) });
        }
    }

    #[test]
    fn a_voter_of_another_directory_is_another_voter() {
        let directory_id = "VUK78uoJyllVz-GqkcCBCA".parse().unwrap();
        let key = ReplicaKey { id: BrokerId(1), directory_id };
        let voters = VoterSet::new([Voter { key, endpoints: vec![], kraft_versions: (0, 1) }]);
        assert!(voters.is_only_voter(key));
        assert!(!voters.is_only_voter(local()));
    }
}
