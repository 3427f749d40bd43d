//! A replica's role, as the controller assigns it.

use milena_types::{BrokerId, LeaderEpoch, Offset};

/// The controller's decision about a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leadership {
    /// The leader, if there is one.
    pub leader: Option<BrokerId>,
    /// Grows with every change of leader.
    pub leader_epoch: LeaderEpoch,
    /// The in-sync replicas, including the leader.
    pub isr: Vec<BrokerId>,
}

/// What a [`Leadership`] changed for a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transition {
    /// The leader epoch is the same, or older and ignored. The ISR may have changed.
    SameEpoch,
    /// The replica leads in a new epoch, which starts at its log end offset.
    Leader,
    /// Another broker or none leads in a new epoch.
    Follower,
}

/// One broker's replica of a partition.
#[derive(Debug, Clone)]
pub struct ReplicaState {
    id: BrokerId,
    /// `None` until the first leadership is applied.
    leader_epoch: Option<LeaderEpoch>,
    leader: Option<BrokerId>,
    /// Whether the ISR has members other than this replica.
    has_isr_peers: bool,
}

impl ReplicaState {
    /// The replica on broker `id`. It knows no leader yet.
    pub fn new(id: BrokerId) -> Self {
        Self { id, leader_epoch: None, leader: None, has_isr_peers: false }
    }

    /// Applies the controller's decision. The leader epoch never decreases.
    ///
    /// # Panics
    /// If one epoch has two leaders.
    pub fn apply(&mut self, leadership: &Leadership) -> Transition {
        let Leadership { leader, leader_epoch, isr } = leadership;
        if Some(*leader_epoch) < self.leader_epoch {
            return Transition::SameEpoch;
        }
        self.has_isr_peers = isr.iter().any(|member| *member != self.id);
        if Some(*leader_epoch) == self.leader_epoch {
            assert_eq!(*leader, self.leader, "leader epoch {leader_epoch} has two leaders");
            return Transition::SameEpoch;
        }
        (self.leader, self.leader_epoch) = (*leader, Some(*leader_epoch));
        if self.is_leader() { Transition::Leader } else { Transition::Follower }
    }

    /// The partition's leader, if there is one.
    pub fn leader(&self) -> Option<BrokerId> {
        self.leader
    }

    /// Whether this replica is the leader.
    pub fn is_leader(&self) -> bool {
        self.leader == Some(self.id)
    }

    /// The offset up to which the high watermark may advance, as far as the other replicas are concerned. A record is
    /// committed when the whole ISR has it. Followers do not fetch, so only a leader that is alone in the ISR commits.
    pub fn high_watermark_limit(&self, high_watermark: Offset) -> Offset {
        if self.is_leader() && !self.has_isr_peers { Offset::MAX } else { high_watermark }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leadership(leader: i32, epoch: i32, isr: &[i32]) -> Leadership {
        let isr = isr.iter().copied().map(BrokerId).collect();
        Leadership { leader: BrokerId::from_wire(leader), leader_epoch: LeaderEpoch(epoch), isr }
    }

    #[test]
    fn the_role_follows_the_newest_leader_epoch() {
        let mut state = ReplicaState::new(BrokerId(1));
        assert_eq!(state.apply(&leadership(1, 0, &[1])), Transition::Leader);
        assert_eq!(state.apply(&leadership(1, 0, &[1])), Transition::SameEpoch);
        assert_eq!(state.apply(&leadership(2, 2, &[2])), Transition::Follower);
        assert_eq!(state.apply(&leadership(1, 1, &[1])), Transition::SameEpoch);
        assert_eq!(state.leader(), Some(BrokerId(2)));
        assert_eq!(state.apply(&leadership(-1, 3, &[])), Transition::Follower);
        assert_eq!(state.apply(&leadership(1, 4, &[1])), Transition::Leader);
        assert_eq!(state.apply(&leadership(1, 5, &[1])), Transition::Leader);
    }

    #[test]
    fn the_high_watermark_waits_for_the_other_members_of_the_isr() {
        let mut state = ReplicaState::new(BrokerId(1));
        let mut limit = |leadership| {
            state.apply(&leadership);
            state.high_watermark_limit(Offset(7))
        };
        assert_eq!(limit(leadership(1, 0, &[1, 2])), Offset(7));
        assert_eq!(limit(leadership(1, 0, &[1])), Offset::MAX);
        assert_eq!(limit(leadership(-1, 1, &[1])), Offset(7));
    }

    #[test]
    #[should_panic(expected = "two leaders")]
    fn one_epoch_has_one_leader() {
        let mut state = ReplicaState::new(BrokerId(1));
        state.apply(&leadership(1, 0, &[1]));
        state.apply(&leadership(2, 0, &[2]));
    }
}
