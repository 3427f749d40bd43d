//! A replica's role, as the controller assigns it.
//!
//! A replica starts without a leader epoch. In each epoch that it learns of, it either leads, with a new
//! [`Leader`], or follows another broker or none.
//!
//! For example, broker 1 leads in epoch 4 and appends the offsets 100 to 104. If it also leads in epoch 5, the
//! ticket of that write is [carried over](ReplicaState::carry_over), and still waits for the high watermark 105.
//! If the next epoch that broker 1 learns of is 6, the write fails even if broker 1 leads again, because another
//! broker may have led in epoch 5.

use milena_types::{BrokerId, LeaderEpoch, Offset};

use crate::leader::Leader;
use crate::leadership::Leadership;
use crate::ticket::CommitTicket;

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
    /// Boxed, because most replicas follow.
    leading: Option<Box<Leader>>,
    /// The first of the consecutive epochs that this replica has led, up to the current one.
    leading_since: Option<LeaderEpoch>,
}

impl ReplicaState {
    /// The replica on broker `id`. It knows no leader yet.
    pub fn new(id: BrokerId) -> Self {
        Self { id, leader_epoch: None, leader_id: None, leading: None, leading_since: None }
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
        let epoch = leadership.leader_epoch;
        match self.transition(leadership) {
            Transition::Leader => {
                // Another broker may have led in an epoch that was skipped.
                let since = self.leading_since.filter(|_| self.leader_epoch.map(LeaderEpoch::next) == Some(epoch));
                self.leading_since = Some(since.unwrap_or(epoch));
                self.leading = Some(Box::new(Leader::new(self.id, leadership, log_end)));
            }
            Transition::Follower => {
                self.leading_since = None;
                self.leading = None;
            }
            Transition::SameEpoch if Some(epoch) < self.leader_epoch => return,
            Transition::SameEpoch => {
                assert_eq!(leadership.leader, self.leader_id, "leader epoch {epoch} has two leaders");
                if let Some(leader) = &mut self.leading {
                    leader.apply(leadership);
                }
            }
        }

        self.leader_id = leadership.leader;
        self.leader_epoch = Some(epoch);
    }

    /// Moves the ticket of an earlier epoch into the current one, if this replica has led ever since. A reassignment that
    /// removes a follower begins such an epoch.
    pub fn carry_over(&self, ticket: CommitTicket) -> Option<CommitTicket> {
        let since = self.leading_since?;
        let leader_epoch = self.leader_epoch?;
        (since..leader_epoch).contains(&ticket.leader_epoch).then_some(CommitTicket { leader_epoch, ..ticket })
    }

    /// The broker that hosts the replica.
    pub fn id(&self) -> BrokerId {
        self.id
    }

    /// The partition's leader, if there is one.
    pub fn leader(&self) -> Option<BrokerId> {
        self.leader_id
    }

    /// This replica's state as the leader, if it is.
    #[inline]
    pub fn leading(&mut self) -> Option<&mut Leader> {
        self.leading.as_deref_mut()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use milena_types::PartitionEpoch;

    use super::*;

    /// A partition with the replicas 1, 2 and 3.
    pub(crate) fn leadership(leader: i32, epoch: i32, isr: &[i32]) -> Leadership {
        Leadership {
            leader: BrokerId::from_wire(leader),
            leader_epoch: LeaderEpoch(epoch),
            partition_epoch: PartitionEpoch(0),
            replicas: BrokerId::list_from_wire(&[1, 2, 3]).to_vec(),
            isr: BrokerId::list_from_wire(isr).to_vec(),
            lost: Vec::new(),
            is_recovering: false,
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
    fn a_ticket_is_carried_over_only_consecutive_epochs_of_the_same_leader() {
        let carried = |epochs: &[(i32, i32)]| {
            let mut state = ReplicaState::new(BrokerId(1));
            epochs.iter().for_each(|&(leader, epoch)| state.apply(&leadership(leader, epoch, &[leader]), Offset(0)));
            state
                .carry_over(CommitTicket { leader_epoch: LeaderEpoch(0), end_offset: Offset(1) })
                .map(|it| it.leader_epoch.0)
        };
        assert_eq!(carried(&[(1, 0), (1, 1), (1, 2)]), Some(2));
        assert_eq!(
            [&[(1, 0)][..], &[(1, 0), (1, 2)], &[(1, 0), (2, 1)], &[(1, 0), (2, 1), (1, 2)]].map(carried),
            [None; 4]
        );
    }

    #[test]
    #[should_panic(expected = "two leaders")]
    fn one_epoch_has_one_leader() {
        let mut state = ReplicaState::new(BrokerId(1));
        state.apply(&leadership(1, 0, &[1]), Offset(0));
        state.apply(&leadership(2, 0, &[2]), Offset(0));
    }
}
