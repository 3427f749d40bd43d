//! The controller's rules for one partition: fencing, elections, AlterPartition and eligible leader replicas (KIP-966).

use milena_types::{BrokerEpoch, BrokerId, LeaderEpoch, PartitionEpoch};

use super::id;
use crate::{AlterPartitionOutcome, IsrProposal, Leadership};

pub(super) const BROKERS: usize = 3;
pub(super) const MIN_ISR: usize = 2;

/// One version of the metadata.
#[derive(Clone)]
pub(super) struct Metadata {
    pub leadership: Leadership,
    eligible: Vec<BrokerId>,
    pub epochs: [BrokerEpoch; BROKERS],
    pub active: [bool; BROKERS],
}

pub(super) struct Controller {
    pub versions: Vec<Metadata>,
}

impl Controller {
    pub(super) fn new() -> Self {
        let replicas: Vec<_> = (0..BROKERS).map(id).collect();
        let (leader, leader_epoch, partition_epoch) = (Some(id(0)), LeaderEpoch(0), PartitionEpoch(0));
        let leadership = Leadership {
            leader,
            leader_epoch,
            partition_epoch,
            isr: replicas.clone(),
            replicas,
            lost: Vec::new(),
            is_recovering: false,
        };
        let (epochs, active) = ([BrokerEpoch(0); BROKERS], [true; BROKERS]);
        Self { versions: vec![Metadata { leadership, eligible: Vec::new(), epochs, active }] }
    }

    pub(super) fn current(&self) -> &Metadata {
        self.versions.last().unwrap()
    }

    /// The members of the ISR and of the ELR.
    pub(super) fn electable(&self) -> impl Iterator<Item = usize> {
        self.current().leadership.isr.iter().chain(&self.current().eligible).map(|id| id.0 as usize)
    }

    pub(super) fn fence(&mut self, broker: usize) {
        self.change(|next| next.active[broker] = false);
    }

    pub(super) fn unfence(&mut self, broker: usize) {
        if !self.current().active[broker] {
            self.change(|next| next.active[broker] = true);
        }
    }

    /// Registers a new incarnation, which is fenced at first.
    pub(super) fn register(&mut self, broker: usize, may_have_lost_records: bool) {
        self.fence(broker);
        self.change(|next| {
            next.epochs[broker].0 += 1;
            next.eligible.retain(|&member| !(may_have_lost_records && member == id(broker)));
        });
    }

    /// Begins a leader epoch, as an election of the preferred replica or the end of a reassignment does.
    pub(super) fn elect_another(&mut self, broker: usize) {
        if self.current().leadership.isr.contains(&id(broker)) {
            self.change(|Metadata { leadership, .. }| {
                (leadership.leader, leadership.leader_epoch) = (Some(id(broker)), leadership.leader_epoch.next())
            });
        }
    }

    /// `None` stands for the errors after which the leader waits for metadata.
    pub(super) fn alter_partition(
        &mut self,
        from: usize,
        broker_epoch: BrokerEpoch,
        proposal: &IsrProposal,
    ) -> Option<AlterPartitionOutcome> {
        let Metadata { leadership, epochs, active, .. } = self.current();
        let based_on = (proposal.leader_epoch, proposal.partition_epoch, broker_epoch);
        if based_on != (leadership.leader_epoch, leadership.partition_epoch, epochs[from]) {
            return None;
        }
        let is_eligible = |&(member, epoch): &(BrokerId, Option<BrokerEpoch>)| {
            active[member.0 as usize] && epoch.is_none_or(|epoch| epoch == epochs[member.0 as usize])
        };
        if !proposal.isr.iter().all(is_eligible) {
            return Some(AlterPartitionOutcome::Rejected);
        }
        self.change(|next| next.leadership.isr = proposal.isr.iter().map(|(member, _)| *member).collect());
        let Leadership { partition_epoch, isr, .. } = self.current().leadership.clone();
        Some(AlterPartitionOutcome::Accepted { partition_epoch, isr })
    }

    /// Makes a change, and derives the ISR, the leader, the ELR and the epochs from it.
    fn change(&mut self, change: impl FnOnce(&mut Metadata)) {
        let (before, mut next) = (self.current().clone(), self.current().clone());
        change(&mut next);
        let Metadata { leadership, eligible, active, .. } = &mut next;
        let is_active = |member: &BrokerId| active[member.0 as usize];
        leadership.isr.retain(is_active);
        if leadership.isr.is_empty() {
            leadership.isr.extend(eligible.iter().copied().find(is_active));
        }
        leadership.leader =
            leadership.leader.filter(|it| leadership.isr.contains(it)).or(leadership.isr.first().copied());
        eligible.extend(&before.leadership.isr);
        eligible.retain(|member| leadership.isr.len() < MIN_ISR && !leadership.isr.contains(member));
        if leadership.leader != before.leadership.leader {
            leadership.leader_epoch = before.leadership.leader_epoch.next();
        }
        if (&*leadership, &*eligible) != (&before.leadership, &before.eligible) {
            leadership.partition_epoch = leadership.partition_epoch.next();
        }
        self.versions.push(next);
    }
}
