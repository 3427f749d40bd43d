//! Who may lead a partition next, and the pause of its writes while its leadership returns to the preferred replica.

use std::sync::atomic::Ordering;

use milena_isr::CommitTicket;
use milena_types::{BrokerId, LeaderEpoch};

use super::role::{RETURNING, confirmed};
use super::{Drain, Partition};

/// The handover of a partition to its next leader.
#[derive(Debug, Clone, Copy)]
pub struct HandoverView<'a> {
    partition: &'a Partition,
}

impl Partition {
    /// The handover to the next leader.
    pub fn handover(&self) -> HandoverView<'_> {
        HandoverView { partition: self }
    }
}

impl HandoverView<'_> {
    /// The leader epoch and its [successors](milena_isr::Leader::successors); `None` unless this broker leads.
    pub fn successors(self) -> Option<(LeaderEpoch, Vec<BrokerId>)> {
        let partition = self.partition;
        let min_isr = partition.settings().min_isr;
        partition.state.lock().leading().map(|leader| (partition.leader_epoch(), leader.successors(min_isr)))
    }

    /// Rejects the writes of producers until [`end`](Self::end), provided that this broker leads and `successor` is in an ISR
    /// that can commit. Returns the ticket of all earlier writes.
    pub fn begin(self, successor: BrokerId) -> Option<CommitTicket> {
        let partition = self.partition;
        let log = partition.log.lock();
        if !partition.state.lock().leading()?.is_in_sync(successor) || partition.role.is_under_min_isr() {
            return None;
        }

        partition.role.handovers.fetch_or(RETURNING, Ordering::Relaxed);
        Some(CommitTicket { leader_epoch: partition.leader_epoch(), end_offset: log.log_end_offset() })
    }

    /// Call before the controller is asked. Returns false if a [write with acks=0](Drain::note_acks_0) has called
    /// the handover off.
    pub fn confirm(self) -> bool {
        !Drain::would_lose_writes(self.partition) && self.partition.role.confirm_handover(RETURNING)
    }

    /// Takes writes again whenever this broker leads.
    pub fn end(self) {
        self.partition.role.handovers.fetch_and(!(RETURNING | confirmed(RETURNING)), Ordering::Relaxed);
    }
}
