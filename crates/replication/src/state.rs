//! A replica's role, as the controller assigns it.

use milena_types::{BrokerId, LeaderEpoch, Offset, PartitionEpoch};

use crate::leader::Leader;

/// The controller's decision about a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leadership {
    /// The leader, if there is one.
    pub leader: Option<BrokerId>,
    /// Grows with every change of leader.
    pub leader_epoch: LeaderEpoch,
    /// Grows with every change.
    pub partition_epoch: PartitionEpoch,
    /// The assigned replicas, including those that a reassignment adds or removes.
    pub replicas: Vec<BrokerId>,
    /// The in-sync replicas, including the leader.
    pub isr: Vec<BrokerId>,
}

/// What a [`Leadership`] changes for a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transition {
    /// The leader epoch is the same, or older and ignored. The replicas and the ISR may have changed.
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
    leader_id: Option<BrokerId>,
    leading: Option<Leader>,
}

impl ReplicaState {
    /// The replica on broker `id`. It knows no leader yet.
    pub fn new(id: BrokerId) -> Self {
        Self { id, leader_epoch: None, leader_id: None, leading: None }
    }

    /// What [`apply`](Self::apply) would change.
    pub fn transition(&self, leadership: &Leadership) -> Transition {
        if Some(leadership.leader_epoch) <= self.leader_epoch {
            Transition::SameEpoch
        } else if leadership.leader == Some(self.id) {
            Transition::Leader
        } else {
            Transition::Follower
        }
    }

    /// Applies the controller's decision. The leader epoch never decreases.
    ///
    /// # Panics
    /// If one epoch has two leaders.
    pub fn apply(&mut self, leadership: &Leadership, log_end: Offset) {
        let (transition, epoch) = (self.transition(leadership), leadership.leader_epoch);
        if transition != Transition::SameEpoch {
            (self.leader_id, self.leader_epoch) = (leadership.leader, Some(epoch));
            self.leading = (transition == Transition::Leader).then(|| Leader::new(self.id, leadership, log_end));
        } else if Some(epoch) == self.leader_epoch {
            assert_eq!(leadership.leader, self.leader_id, "leader epoch {epoch} has two leaders");
            self.leading.iter_mut().for_each(|leader| leader.apply(leadership));
        }
    }

    /// The partition's leader, if there is one.
    pub fn leader(&self) -> Option<BrokerId> {
        self.leader_id
    }

    /// This replica's state as the leader, if it is.
    #[inline]
    pub fn leading(&mut self) -> Option<&mut Leader> {
        self.leading.as_mut()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A partition with the replicas 1, 2 and 3.
    pub(crate) fn leadership(leader: i32, epoch: i32, isr: &[i32]) -> Leadership {
        Leadership {
            leader: BrokerId::from_wire(leader),
            leader_epoch: LeaderEpoch(epoch),
            partition_epoch: PartitionEpoch(0),
            replicas: BrokerId::list_from_wire(&[1, 2, 3]).to_vec(),
            isr: BrokerId::list_from_wire(isr).to_vec(),
        }
    }

    #[test]
    fn the_role_follows_the_newest_leader_epoch() {
        let mut state = ReplicaState::new(BrokerId(1));
        let mut apply = |leadership| {
            let transition = state.transition(&leadership);
            state.apply(&leadership, Offset(0));
            (transition, BrokerId::to_wire(state.leader()), state.leading().is_some())
        };
        assert_eq!(apply(leadership(1, 0, &[1])), (Transition::Leader, 1, true));
        assert_eq!(apply(leadership(1, 0, &[1])), (Transition::SameEpoch, 1, true));
        assert_eq!(apply(leadership(2, 2, &[2])), (Transition::Follower, 2, false));
        assert_eq!(apply(leadership(1, 1, &[1])), (Transition::SameEpoch, 2, false));
        assert_eq!(apply(leadership(-1, 3, &[])), (Transition::Follower, -1, false));
        assert_eq!(apply(leadership(1, 4, &[1])), (Transition::Leader, 1, true));
        assert_eq!(apply(leadership(1, 5, &[1])), (Transition::Leader, 1, true));
    }

    #[test]
    #[should_panic(expected = "two leaders")]
    fn one_epoch_has_one_leader() {
        let mut state = ReplicaState::new(BrokerId(1));
        state.apply(&leadership(1, 0, &[1]), Offset(0));
        state.apply(&leadership(2, 0, &[2]), Offset(0));
    }
}
