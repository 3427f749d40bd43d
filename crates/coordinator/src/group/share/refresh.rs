//! The comparison of a group with the cluster metadata, which bumps its epoch, assigns, and initializes partitions.
//!
//! Each heartbeat compares until the group is settled. The steps that visit all partitions are kept as [`Findings`], so
//! they run once for each change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_protocol::Uuid;

use super::assign::{Assignee, assign};
use super::state::{StateChange, Then, state_timer};
use super::subscriptions::{Change, Names};
use super::{GroupWriter, ShareGroup};
use crate::group::membership::Partitions;
use crate::group::{GroupCx, Metadata, events};

/// What is known about the subscribed topics that have a metadata hash. The records that it depends on clear it.
#[derive(Debug, Clone, Default)]
pub(super) struct Findings {
    hash: i64,
    /// The ids and partition counts of the topics that need state.
    uninitialized: Arc<[(Uuid, i32)]>,
    /// Whether the target assignment was found to have exactly the initialized partitions.
    pub(super) is_assigned: bool,
}

/// The result of comparing a group with the cluster metadata.
#[derive(Default)]
pub(super) struct Refreshed {
    /// The assignment epoch and the member's part, if a target assignment was computed.
    pub(super) target: Option<(i32, Partitions)>,
    /// The subscribed partitions that need state, except those of topics with a change in flight.
    pub(super) initialization: Option<StateChange>,
    /// Whether all subscribed partitions are initialized and assigned.
    pub(super) is_settled: bool,
    pub(super) findings: Option<Findings>,
}

impl ShareGroup {
    /// Bumps the group epoch and computes a target assignment as needed, with the sender subscribed to `names`.
    pub(super) fn refresh(
        &self,
        id: &Arc<str>,
        sender: &Arc<str>,
        names: &Names,
        writer: &mut GroupWriter<'_>,
        cx: &GroupCx<'_, '_>,
    ) -> Refreshed {
        let metadata = &*cx.settings().metadata;
        let change = Change { before: self.members.get(sender).map(|member| &member.names), after: Some(names) };
        let mut findings = self.findings(change, metadata);

        // A topic whose timer is set has a change in flight, which must not overlap with another one.
        let idle = findings.uninitialized.iter().filter(|(topic, _)| !cx.has_timer(&state_timer(id, *topic)));
        let missing: Vec<_> = idle.flat_map(|topic| self.partitions.uninitialized(*topic)).collect();

        let reason = if change.before != change.after {
            Some("a member joined or changed its subscription")
        } else if findings.hash != self.epochs.metadata_hash {
            Some("the metadata of its subscribed topics changed")
        } else if missing.iter().any(|partition| self.partitions.initializing.contains_key(&partition.topic)) {
            // The higher state epoch fences the earlier attempt, which could otherwise reset a partition that
            // is in use.
            Some("the initialization of partitions is repeated")
        } else if self.epochs.target >= self.epochs.group && !findings.is_assigned {
            findings.is_assigned = self.is_assigned(metadata);
            (!findings.is_assigned).then_some("partitions were initialized")
        } else {
            None
        };
        let mut epoch = self.epochs.group;
        if let Some(reason) = reason {
            epoch += 1;
            writer.epoch(epoch, findings.hash);
            events::rebalance_started::<Self>(id, epoch, format_args!("{reason}"));
        }

        let mut target = None;
        if self.epochs.is_assignment_due::<Self>(id, epoch, metadata, cx.now().wall_ms) {
            target = Some((epoch, self.assign(sender, names, writer, metadata)));
            writer.target_epoch(epoch, cx.now().wall_ms);
            events::target_assignment_computed(id, epoch, self.len() + usize::from(change.before.is_none()));
        }

        let change =
            StateChange { group: Arc::clone(id), state_epoch: Some(epoch), partitions: missing, then: Then::Nothing };
        Refreshed {
            target,
            initialization: Some(change).filter(|change| !change.partitions.is_empty()),
            is_settled: findings.uninitialized.is_empty() && epoch <= self.epochs.target,
            findings: Some(findings),
        }
    }

    /// The findings for the subscribed topics after a change. They are new only if the metadata hash is.
    fn findings(&self, change: Change<'_>, metadata: &dyn Metadata) -> Findings {
        let hash = self.subscriptions.hash(change, metadata);
        if let Some(findings) = self.findings.as_ref().filter(|findings| findings.hash == hash) {
            return findings.clone();
        }

        let topics = self.subscriptions.existing(change, metadata).into_iter();
        let uninitialized = topics.filter(|topic| self.partitions.uninitialized(*topic).next().is_some()).collect();
        Findings { hash, uninitialized, is_assigned: false }
    }

    /// Whether the target assignment has exactly the initialized partitions of each subscribed topic.
    fn is_assigned(&self, metadata: &dyn Metadata) -> bool {
        let mut assigned = Partitions::new();
        for (topic, partitions) in self.targets.values().flatten() {
            assigned.entry(*topic).or_default().extend(partitions);
        }

        self.subscriptions.existing(Change::default(), metadata).iter().all(|(topic, _)| {
            assigned.get(topic).into_iter().flatten().eq(self.initialized().get(topic).into_iter().flatten())
        })
    }

    /// Writes the targets that change, and returns the sender's. Only initialized partitions are assigned.
    fn assign(
        &self,
        sender: &Arc<str>,
        names: &Names,
        writer: &mut GroupWriter<'_>,
        metadata: &dyn Metadata,
    ) -> Partitions {
        let mut members = self.members.iter().map(|(id, member)| (id, &member.names)).collect::<BTreeMap<_, _>>();
        members.insert(sender, names);

        // Equal names are one allocation, so its address finds their subscription without a comparison of the names.
        let mut subscriptions = Vec::new();
        let mut positions = BTreeMap::new();
        let mut assignees = Vec::with_capacity(members.len());
        for (id, names) in &members {
            let subscription = *positions.entry(Arc::as_ptr(names)).or_insert_with(|| {
                subscriptions.push(names.iter().filter_map(|name| metadata.id(name)).collect::<BTreeSet<_>>());
                subscriptions.len() - 1
            });
            assignees.push(Assignee { subscription, previous: self.targets.get(*id) });
        }

        let mut own = Partitions::new();
        for (id, target) in members.into_keys().zip(assign(&subscriptions, &assignees, self.initialized())) {
            if self.targets.get(id) != Some(&target) {
                writer.target(id, &target);
            }
            if id == sender {
                own = target;
            }
        }
        own
    }
}
