//! Processing of one member request: the subscription update, a new target assignment if needed, and the member's next
//! reconciliation step. All changes are computed on copies and written as records.

use std::collections::BTreeSet;
use std::sync::Arc;

use milena_protocol::messages::consumer_group_heartbeat_request::{
    ConsumerGroupHeartbeatRequest, TopicPartitions as OwnedPartitions,
};
use milena_protocol::{ErrorCode, Uuid};

use super::assign::{Assignees, assign};
use super::heartbeat::{check_epoch, check_static_member};
use super::member::{Member, Target};
use super::{Change, ConsumerGroup, GroupWriter, Metadata, regex};
use crate::group::membership::{JOIN, LEAVE_TEMPORARILY, Partitions, check_size, unknown_member, unreleased_instance};
use crate::group::{GroupError, events};

impl ConsumerGroup {
    /// Checks the size limit for a sender of either protocol. A static member keeps its place under a new member id.
    pub(super) fn check_size(&self, id: &str, instance: Option<&str>, max_size: usize) -> Result<(), GroupError> {
        if self.members.contains_key(id) || instance.is_some_and(|instance| self.static_member(instance).is_some()) {
            return Ok(());
        }
        check_size::<Self>(self.members.len(), max_size)
    }
}

/// The state of one request's processing.
pub(super) struct Step<'s> {
    group: &'s ConsumerGroup,
    metadata: &'s dyn Metadata,
    /// The group epoch after the request.
    pub(super) epoch: i32,
    /// Forces a group epoch bump, whatever the member's subscription.
    pub(super) is_upgraded: bool,
    /// The id of the member that a static member replaces.
    replaced: Option<Arc<str>>,
    pub(super) writer: GroupWriter<'s>,
}

impl<'s> Step<'s> {
    pub(super) fn new(group: &'s ConsumerGroup, metadata: &'s dyn Metadata, writer: GroupWriter<'s>) -> Self {
        Self { group, metadata, epoch: group.epochs.group, is_upgraded: false, replaced: None, writer }
    }

    /// Validates a heartbeat's member and returns its state before the request.
    pub(super) fn member(
        &mut self,
        id: &Arc<str>,
        request: &ConsumerGroupHeartbeatRequest<'_>,
        max_size: usize,
    ) -> Result<Member, GroupError> {
        self.group.check_size(id, request.instance_id.as_deref(), max_size)?;

        let known = self.group.members.get(id);
        let Some(instance) = request.instance_id.as_deref() else {
            let member = match known {
                Some(known) => known.clone(),
                None if request.member_epoch == JOIN => Member::new(Arc::clone(id)),
                None => return Err(unknown_member(self.writer.group, id)),
            };
            check_epoch(&member, request)?;
            return Ok(member);
        };

        let named = self.group.static_member(instance);
        if request.member_epoch != JOIN {
            let member = check_static_member(named, id, instance)?;
            check_epoch(member, request)?;
            return Ok(member.clone());
        }

        // A joining static member takes over its instance id only from a member that has left temporarily, or from one
        // that uses the classic protocol.
        let Some(old) = named else { return Ok(known.cloned().unwrap_or_else(|| Member::new(Arc::clone(id)))) };
        if old.epoch == LEAVE_TEMPORARILY || old.classic.is_some() {
            return Ok(self.replace(old, id));
        }
        // The holder itself joins again after it was fenced, or if the response to its join was lost.
        if old.id == *id { Ok(old.clone()) } else { Err(unreleased_instance(instance, &old.id)) }
    }

    /// Returns a JoinGroup's member in its state before the request. An unknown dynamic member is created. A static
    /// member without a member id replaces its previous incarnation.
    pub(super) fn classic_member(
        &mut self,
        id: &Arc<str>,
        instance: Option<&str>,
        is_new: bool,
    ) -> Result<Member, ErrorCode> {
        let known = || self.group.members.get(id).cloned().unwrap_or_else(|| Member::new(Arc::clone(id)));
        let Some(instance) = instance else { return Ok(known()) };
        match self.group.static_member(instance) {
            Some(old) if is_new => Ok(self.replace(old, id)),
            None if is_new => Ok(known()),
            named => check_static_member(named, id, instance).cloned().map_err(|error| error.code),
        }
    }

    /// Replaces a static member that rejoined with a new member id. The member keeps its assignment.
    fn replace(&mut self, old: &Member, id: &Arc<str>) -> Member {
        let new = Member { id: Arc::clone(id), epoch: 0, previous_epoch: 0, ..old.clone() };

        self.writer.remove_member(&old.id);
        self.writer.member(&new);
        self.writer.target(id, self.group.targets.get(&old.id).unwrap_or(&Partitions::new()));
        self.writer.current(&new);

        if old.id != *id {
            self.replaced = Some(Arc::clone(&old.id));
        }
        new
    }

    /// Writes the member's metadata if it changed. Bumps the group epoch if the subscription, the assignor or the topic
    /// metadata changed. Returns whether the member's subscription changed.
    pub(super) fn subscribe(&mut self, before: &Member, after: &Member) -> Result<bool, GroupError> {
        let is_new = !self.group.members.contains_key(&before.id) && self.replaced.is_none();
        if is_new || before != after {
            self.writer.member(after);
        }

        let subscriptions = &self.group.subscriptions;
        let removed = self.superseded(after);
        let change = Change { removed: &removed, added: Some(after) };
        let expression_changed = before.regex != after.regex;
        if expression_changed && !after.regex.is_empty() {
            regex::check(&after.regex)
                .map_err(|message| GroupError::new(ErrorCode::INVALID_REGULAR_EXPRESSION, message))?;
        }
        if subscriptions.expression_changes(change).0.contains(&before.regex) {
            self.writer.remove_regex(&before.regex);
        }

        // An unresolved expression bumps the group epoch only later, if its resolution finds topics for it.
        let is_resolved = subscriptions.resolved().contains_key(&after.regex) || after.regex.is_empty();
        let names_changed = before.names != after.names;
        let subscription_changed = names_changed || (expression_changed && is_resolved);

        let old_assignor = self.group.assignor(Change::default(), self.metadata);
        let new_assignor = self.group.assignor(change, self.metadata);
        let mut bumps = self.is_upgraded || subscription_changed || old_assignor != new_assignor;

        let member = &after.id;
        let reason = if self.is_upgraded {
            format_args!("the group changed to the consumer protocol")
        } else if is_new {
            format_args!("member {member} joined")
        } else if subscription_changed {
            format_args!("member {member} changed its subscription")
        } else if bumps {
            format_args!("the assignor changed to {new_assignor}")
        } else {
            format_args!("the metadata of its subscribed topics changed")
        };

        if bumps || self.group.compared_version != Some(self.metadata.version()) {
            let hash = subscriptions.hash(change, self.metadata);
            bumps |= hash != self.group.epochs.metadata_hash;
            if bumps {
                self.epoch = self.group.epochs.group + 1;
                self.writer.epoch(self.epoch, hash);
                events::rebalance_started::<ConsumerGroup>(self.writer.group, self.epoch, reason);
            }
        }

        Ok(names_changed || expression_changed)
    }

    /// Returns the member after its next reconciliation step. Computes a new target assignment first if one is due.
    pub(super) fn reconcile(
        &mut self,
        member: &Member,
        subscription_changed: bool,
        now_ms: i64,
        owned: Option<&[OwnedPartitions<'_>]>,
    ) -> Member {
        let (epoch, partitions) = self.target(member, now_ms);

        let owner_is_member = |owner: &Arc<str>| *owner == member.id || self.replaced.as_ref() == Some(owner);
        let is_free = |topic, partition| self.group.owners.get(&(topic, partition)).is_none_or(owner_is_member);
        let is_subscribed = |topic: &Uuid| {
            self.metadata.name(*topic).is_some_and(|name| self.group.subscriptions.is_topic_of(member, &name))
        };
        let topics =
            member.assigned.keys().chain(partitions.keys()).copied().filter(is_subscribed).collect::<BTreeSet<_>>();
        let to =
            Target { epoch, partitions: &partitions, topics: &topics, subscription_changed, is_free: &is_free, owned };

        let after = member.reconciled(&to);
        if after != *member {
            self.writer.current(&after);
        }
        after
    }

    /// Whether the group's expressions need resolving, given the member's state `after` the heartbeat.
    pub(super) fn is_lookup_due(&self, after: &Member, now_ms: i64) -> bool {
        let change = Change { removed: &self.superseded(after), added: Some(after) };
        self.group.is_resolution_due(change, self.metadata, now_ms)
    }

    /// The stored members whose place `member` takes: its own earlier state, and the static member that it replaces.
    fn superseded(&self, member: &Member) -> Vec<&'s Member> {
        self.replaced.iter().chain([&member.id]).filter_map(|id| self.group.members.get(id)).collect()
    }

    /// Returns the assignment epoch and the member's target assignment, recomputing them if due.
    fn target(&mut self, member: &Member, now_ms: i64) -> (i32, Partitions) {
        let group = self.group;
        if !group.epochs.is_assignment_due::<ConsumerGroup>(self.writer.group, self.epoch, self.metadata, now_ms) {
            let id = self.replaced.as_ref().unwrap_or(&member.id);
            return (group.epochs.target, group.targets.get(id).cloned().unwrap_or_default());
        }

        let change = Change { removed: &self.superseded(member), added: Some(member) };
        let members: Vec<_> = group.members_after(change).collect();
        // A static member that rejoins under a new id inherits the target of its old id.
        let previous =
            |member: &Member| group.targets.get(&member.id).or_else(|| group.targets.get(self.replaced.as_ref()?));
        let assignees = Assignees::of(&members, previous, &group.subscriptions, self.metadata);
        let targets = assign(&group.assignor(change, self.metadata), &assignees);

        let mut own_target = Partitions::new();
        for (assignee, target) in members.iter().zip(targets) {
            if group.targets.get(&assignee.id) != Some(&target) {
                self.writer.target(&assignee.id, &target);
            }
            if assignee.id == member.id {
                own_target = target;
            }
        }
        self.writer.target_epoch(self.epoch, now_ms);
        events::target_assignment_computed(self.writer.group, self.epoch, members.len());

        (self.epoch, own_target)
    }
}
