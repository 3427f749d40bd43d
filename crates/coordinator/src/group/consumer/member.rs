//! A consumer group member: its subscription, its current assignment, and reconciliation to its target assignment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_protocol::Uuid;
use milena_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;

use crate::group::classic::Protocols;
use crate::group::membership::{MemberState, Partitions};

/// Partitions, each with the member epoch in which it was assigned.
pub(in crate::group) type Owned = BTreeMap<Uuid, BTreeMap<i32, i32>>;

/// Topic names. They are shared, so that a copy of a member costs only its partitions.
pub(super) type Names = Arc<BTreeSet<String>>;

/// Additional state of a classic-protocol member.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(in crate::group) struct ClassicSide {
    pub(in crate::group) session_timeout_ms: i32,
    pub(in crate::group) protocols: Protocols,
}

/// The coordinator's state for one member.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(in crate::group) struct Member {
    pub(in crate::group) id: Arc<str>,
    pub(in crate::group) instance: Option<String>,
    pub(super) rack: Option<String>,
    pub(in crate::group) client_id: String,
    pub(in crate::group) client_host: String,
    /// Subscribed topic names, whether the topics exist or not.
    pub(super) names: Names,
    /// The subscribed regular expression, or empty.
    pub(super) regex: String,
    pub(in crate::group) rebalance_timeout_ms: i32,
    pub(super) assignor: Option<String>,
    /// `None` if the member uses the consumer protocol.
    pub(in crate::group) classic: Option<ClassicSide>,
    pub(super) epoch: i32,
    pub(super) previous_epoch: i32,
    pub(super) state: MemberState,
    pub(super) assigned: Owned,
    /// Partitions pending revocation.
    pub(super) revoking: Owned,
}

/// The inputs of a reconciliation step.
pub(super) struct Target<'t> {
    /// Epoch of the assignment.
    pub(super) epoch: i32,
    /// The member's target assignment.
    pub(super) partitions: &'t Partitions,
    /// The topics of the member's current and target assignments that exist and that it subscribes to.
    pub(super) topics: &'t BTreeSet<Uuid>,
    /// Whether this request changed the subscription.
    pub(super) subscription_changed: bool,
    /// Whether no other member owns a partition.
    pub(super) is_free: &'t dyn Fn(Uuid, i32) -> bool,
    /// The partitions that the member reports as owned.
    pub(super) owned: Option<&'t [TopicPartitions<'t>]>,
}

impl Member {
    /// Creates a joining member.
    pub(super) fn new(id: Arc<str>) -> Self {
        Self { id, rebalance_timeout_ms: -1, ..Self::default() }
    }

    /// The subscribed regular expression, if there is one.
    pub(super) fn expression(&self) -> Option<&String> {
        Some(&self.regex).filter(|regex| !regex.is_empty())
    }

    /// Whether every partition in `owned` is assigned to the member. False if `owned` is `None`.
    pub(super) fn has_all(&self, owned: Option<&[TopicPartitions<'_>]>) -> bool {
        owned.is_some_and(|owned| {
            owned.iter().all(|topic| {
                let assigned = self.assigned.get(&topic.topic_id);
                assigned
                    .is_some_and(|assigned| topic.partitions.iter().all(|partition| assigned.contains_key(partition)))
            })
        })
    }

    /// Whether the member has no step to take towards the target of `epoch`: it is there, or it is still revoking.
    pub(super) fn is_at_rest(&self, epoch: i32, owned: Option<&[TopicPartitions<'_>]>) -> bool {
        match self.state {
            MemberState::Stable => self.epoch == epoch,
            MemberState::Unrevoked => still_owns(&self.revoking, owned),
            MemberState::Unreleased | MemberState::Unknown => false,
        }
    }

    /// Returns the member after one reconciliation step towards its target.
    pub(super) fn reconciled(&self, to: &Target<'_>) -> Self {
        if self.is_at_rest(to.epoch, to.owned) {
            self.revoke_unsubscribed(to)
        } else if self.state == MemberState::Unknown {
            self.step(to.epoch, to)
        } else {
            self.step(self.epoch, to)
        }
    }

    /// Revokes the partitions of unsubscribed topics immediately, without waiting for a new target assignment.
    fn revoke_unsubscribed(&self, to: &Target<'_>) -> Self {
        let mut next = self.clone();
        let is_unsubscribed = |topic: &Uuid| !to.topics.contains(topic);
        if !to.subscription_changed || !self.assigned.keys().any(is_unsubscribed) {
            return next;
        }

        for (topic, partitions) in self.assigned.iter().filter(|(topic, _)| is_unsubscribed(topic)) {
            next.assigned.remove(topic);
            next.revoking.entry(*topic).or_default().extend(partitions);
        }

        if still_owns(&next.revoking, to.owned) {
            next.state = MemberState::Unrevoked;
        } else {
            next.revoking = Owned::new();
        }
        next.enter(self.epoch);
        next
    }

    /// Revokes the partitions that are not in the target, and stays in `epoch_while_revoking` until the member has
    /// released them. With nothing left to revoke, the member enters the target's epoch and gets its free partitions.
    fn step(&self, epoch_while_revoking: i32, to: &Target<'_>) -> Self {
        // The target may be older than the subscription, so only its subscribed topics count.
        let targeted = |topic: &Uuid| to.partitions.get(topic).filter(|_| to.topics.contains(topic));

        let mut assigned = Owned::new();
        let mut revoking = Owned::new();
        for (topic, partitions) in &self.assigned {
            for (partition, since) in partitions {
                let keeps = targeted(topic).is_some_and(|targeted| targeted.contains(partition));
                let side = if keeps { &mut assigned } else { &mut revoking };
                side.entry(*topic).or_default().insert(*partition, *since);
            }
        }

        let mut next = self.clone();
        if !revoking.is_empty() && still_owns(&revoking, to.owned) {
            next.state = MemberState::Unrevoked;
            next.assigned = assigned;
            next.revoking = revoking;
            next.enter(epoch_while_revoking);
            return next;
        }

        let mut waits_for_release = false;
        for topic in to.partitions.keys() {
            for partition in targeted(topic).into_iter().flatten() {
                if self.assigned.get(topic).is_some_and(|own| own.contains_key(partition)) {
                    continue;
                }
                if (to.is_free)(*topic, *partition) {
                    assigned.entry(*topic).or_default().insert(*partition, to.epoch);
                } else {
                    waits_for_release = true;
                }
            }
        }

        next.state = if waits_for_release { MemberState::Unreleased } else { MemberState::Stable };
        next.assigned = assigned;
        next.revoking = Owned::new();
        next.enter(to.epoch);
        next
    }

    fn enter(&mut self, epoch: i32) {
        self.previous_epoch = self.epoch;
        self.epoch = epoch;
    }
}

/// Whether the member still owns any partition in `revoking`. True if it does not report its owned partitions.
fn still_owns(revoking: &Owned, owned: Option<&[TopicPartitions<'_>]>) -> bool {
    let Some(owned) = owned else { return true };
    owned.iter().any(|topic| {
        let revoking = revoking.get(&topic.topic_id);
        revoking.is_some_and(|revoking| topic.partitions.iter().any(|partition| revoking.contains_key(partition)))
    })
}
