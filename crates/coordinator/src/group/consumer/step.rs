//! Processing of one member request: the subscription update, a new target assignment if needed, and the member's next
//! reconciliation step. All changes are computed on copies and written as records.

use std::collections::BTreeSet;
use std::sync::Arc;

use milena_protocol::messages::consumer_group_heartbeat_request::{
    ConsumerGroupHeartbeatRequest, TopicPartitions as OwnedPartitions,
};
use milena_protocol::{ErrorCode, Uuid};

use super::heartbeat::{check_epoch, is_static_member};
use super::member::{Member, Target};
use super::{ConsumerGroup, GroupWriter, Metadata, regex};
use crate::group::membership::{JOIN, LEAVE_TEMPORARILY, Partitions, check_size, unknown_member, unreleased_instance};
use crate::group::{GroupError, events};

/// The state of one request's processing.
pub(super) struct Step<'s> {
    group: &'s ConsumerGroup,
    metadata: &'s dyn Metadata,
    /// The group epoch after the request.
    pub(super) epoch: i32,
    /// Forces a group epoch bump, whatever the member's subscription.
    pub(super) is_upgraded: bool,
    /// The id of the member that a static member replaces.
    gone: Option<Arc<str>>,
    pub(super) writing: GroupWriter<'s>,
}

impl<'s> Step<'s> {
    pub(super) fn new(group: &'s ConsumerGroup, metadata: &'s dyn Metadata, writing: GroupWriter<'s>) -> Self {
        Self { group, metadata, epoch: group.epochs.group, is_upgraded: false, gone: None, writing }
    }

    /// Validates a heartbeat's member and returns its state before the request.
    pub(super) fn member(
        &mut self,
        id: &Arc<str>,
        request: &ConsumerGroupHeartbeatRequest<'_>,
        max_size: usize,
    ) -> Result<Member, GroupError> {
        let known = self.group.members.get(id);
        if known.is_none() {
            check_size::<ConsumerGroup>(self.group.members.len(), max_size)?;
        }
        let Some(instance) = request.instance_id.as_deref() else {
            let member = match known {
                Some(known) => known.clone(),
                None if request.member_epoch == JOIN => Member::new(Arc::clone(id)),
                None => return Err(unknown_member(self.writing.group, id)),
            };
            check_epoch(&member, request)?;
            return Ok(member);
        };
        let named = self.group.static_member(instance);
        if request.member_epoch != JOIN {
            let member = is_static_member(named, id, instance)?;
            check_epoch(member, request)?;
            return Ok(member.clone());
        }
        let Some(old) = named else { return Ok(known.cloned().unwrap_or_else(|| Member::new(Arc::clone(id)))) };
        if old.epoch != LEAVE_TEMPORARILY && old.classic.is_none() {
            return Err(unreleased_instance(instance, &old.id));
        }
        Ok(self.replace(old, id))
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
            named => is_static_member(named, id, instance).cloned().map_err(|error| error.code),
        }
    }

    /// Replaces a static member that rejoined with a new member id. It keeps its assignment.
    fn replace(&mut self, old: &Member, id: &Arc<str>) -> Member {
        let new = Member { id: Arc::clone(id), epoch: 0, previous_epoch: 0, ..old.clone() };
        self.writing.remove_member(&old.id);
        self.writing.member(&new);
        self.writing.target(id, self.group.targets.get(&old.id).unwrap_or(&Partitions::new()));
        self.writing.current(&new);
        self.gone = Some(Arc::clone(&old.id)).filter(|old| old != id);
        new
    }

    /// Writes the member's metadata if it changed. Bumps the group epoch if the subscription, the assignor or the topic
    /// metadata changed. Returns whether the member's subscription changed.
    pub(super) fn subscribe(&mut self, before: &Member, after: &Member) -> Result<bool, GroupError> {
        let is_new = !self.group.members.contains_key(&before.id) && self.gone.is_none();
        if is_new || before != after {
            self.writing.member(after);
        }
        let gone = self.gone.as_slice();
        let expression_changed = before.regex != after.regex;
        if expression_changed && !after.regex.is_empty() {
            regex::check(&after.regex)
                .map_err(|message| GroupError::new(ErrorCode::INVALID_REGULAR_EXPRESSION, message))?;
        }
        let is_used = |regex: &str| self.group.members_with(Some(after), gone).any(|member| member.regex == regex);
        if expression_changed && !before.regex.is_empty() && !is_used(&before.regex) {
            self.writing.remove_regex(&before.regex);
        }
        let known_expression = self.group.regexes.contains_key(&after.regex) || after.regex.is_empty();
        let default = self.metadata.assignors().into_iter().next().unwrap_or_default();
        let old_assignor = ConsumerGroup::assignor(self.group.members.values()).unwrap_or(&default);
        let new_assignor = ConsumerGroup::assignor(self.group.members_with(Some(after), gone)).unwrap_or(&default);
        let names_changed = before.names != after.names;
        let subscription_changed = names_changed || (expression_changed && known_expression);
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
            let hash = self.group.hash_of(self.group.members_with(Some(after), gone), self.metadata);
            bumps |= hash != self.group.epochs.metadata_hash;
            if bumps {
                self.epoch = self.group.epochs.group + 1;
                self.writing.epoch(self.epoch, hash);
                events::rebalance_started::<ConsumerGroup>(self.writing.group, self.epoch, reason);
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
        let owner_is_member = |owner: &Arc<str>| *owner == member.id || self.gone.as_ref() == Some(owner);
        let is_free = |topic, partition| self.group.owners.get(&(topic, partition)).is_none_or(owner_is_member);
        let topics: BTreeSet<Uuid> = self.group.topics_of(member).filter_map(|name| self.metadata.id(name)).collect();
        let to =
            Target { epoch, partitions: &partitions, topics: &topics, subscription_changed, is_free: &is_free, owned };
        let after = member.reconciled(&to);
        if after != *member {
            self.writing.current(&after);
        }
        after
    }

    /// Whether the group's expressions need resolving, given the member's state `after` the heartbeat.
    pub(super) fn is_lookup_due(&self, after: &Member, now_ms: i64) -> bool {
        regex::is_due(self.group, after, self.gone.as_slice(), self.metadata, now_ms)
    }

    /// Returns the assignment epoch and the member's target assignment, recomputing them if due.
    fn target(&mut self, member: &Member, now_ms: i64) -> (i32, Partitions) {
        let group = self.group;
        if !group.epochs.is_assignment_due::<ConsumerGroup>(self.writing.group, self.epoch, self.metadata, now_ms) {
            let id = self.gone.as_ref().unwrap_or(&member.id);
            return (group.epochs.target, group.targets.get(id).cloned().unwrap_or_default());
        }
        let mut targets = group.assign(member, self.gone.as_slice(), self.metadata);
        for (id, target) in &targets {
            if group.targets.get(id) != Some(target) {
                self.writing.target(id, target);
            }
        }
        self.writing.target_epoch(self.epoch, now_ms);
        events::target_assignment_computed(self.writing.group, self.epoch, targets.len());
        (self.epoch, targets.remove(&member.id).unwrap_or_default())
    }
}
