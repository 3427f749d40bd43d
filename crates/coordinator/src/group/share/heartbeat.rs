//! ShareGroupHeartbeat and session timeouts. Changes are computed on copies, and apply when their records are replayed.

use std::sync::Arc;

use milena_ordered::CollectOrdered;
use milena_protocol::messages::share_group_heartbeat_response::{Assignment, TopicPartitions};
use milena_protocol::messages::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use milena_protocol::{ErrorCode, Uuid};

use super::assign::{Assignee, assign};
use super::state::{StateChange, Then, state_timer};
use super::{GroupWriter, Member, ShareGroup};
use crate::engine::Ticket;
use crate::group::events::{self, Timeout};
use crate::group::membership::{
    JOIN, LEAVE, Partitions, Protocol, cancel_timers, check_ids, check_size, fenced_epoch, owned_str, unknown_member,
};
use crate::group::metadata::{hash_of, skip_unrelated_changes};
use crate::group::record::listed;
use crate::group::{After, GroupCx, GroupError, Groups, Metadata, Reply};

/// Maximum length of a member id, UTF-16 units: that of a UUID with hyphens.
const MAX_MEMBER_ID_LENGTH: usize = 36;

/// A ShareGroupHeartbeat request with its context.
#[derive(Debug)]
pub struct ShareHeartbeat<'r> {
    /// The request.
    pub request: &'r ShareGroupHeartbeatRequest<'r>,
    /// The client id from the request header.
    pub client_id: &'r str,
    /// The client's address in Kafka's format, with a leading slash.
    pub client_host: &'r str,
}

impl ShareHeartbeat<'_> {
    /// Validates the request's fields. Any broker does this, before it looks up the coordinator.
    ///
    /// # Errors
    /// INVALID_REQUEST.
    pub fn check(&self) -> Result<(), GroupError> {
        let ShareGroupHeartbeatRequest { group_id, member_id, rack_id, .. } = self.request;
        if !(1..=MAX_MEMBER_ID_LENGTH).contains(&member_id.encode_utf16().count()) {
            return Err(ErrorCode::INVALID_REQUEST.into());
        }
        check_ids(
            self.client_id,
            &[("MemberId", Some(member_id)), ("GroupId", Some(group_id)), ("RackId", rack_id.as_ref())],
        )?;

        match self.request.member_epoch {
            JOIN if self.request.subscribed_topic_names.as_ref().is_none_or(Vec::is_empty) => {
                Err(GroupError::invalid("A joining member must subscribe to a topic."))
            }
            LEAVE.. => Ok(()),
            _ => Err(GroupError::invalid("MemberEpoch is invalid.")),
        }
    }

    /// Whether the heartbeat is certain to leave the member's subscription and other fields as they are.
    fn keeps(&self, member: &Member) -> bool {
        self.request.subscribed_topic_names.is_none()
            && self.request.rack_id.as_deref().is_none_or(|rack| member.rack.as_deref() == Some(rack))
            && self.client_id == member.client_id
            && self.client_host == member.client_host
    }

    /// Returns the member updated from this heartbeat. A null field keeps the previous value.
    fn applied_to(&self, before: &Member) -> Member {
        let mut member = before.clone();
        member.rack = self.request.rack_id.as_deref().map(str::to_owned).or(member.rack);
        if let Some(names) = &self.request.subscribed_topic_names {
            member.names = names.iter().map(ToString::to_string).collect_set();
        }
        self.client_id.clone_into(&mut member.client_id);
        self.client_host.clone_into(&mut member.client_host);
        member
    }
}

/// The result of comparing a group with the cluster metadata.
#[derive(Default)]
struct Refreshed {
    /// The assignment epoch and the member's part, if a target assignment was computed.
    target: Option<(i32, Partitions)>,
    /// The subscribed partitions that need state, except those of topics with a change in flight.
    initialization: Option<StateChange>,
    /// Whether all subscribed partitions are initialized and assigned.
    is_settled: bool,
}

impl Groups {
    /// Handles ShareGroupHeartbeat.
    pub(in crate::group) fn share_heartbeat(
        &mut self,
        ticket: Ticket,
        heartbeat: &ShareHeartbeat<'_>,
        cx: &mut GroupCx<'_, '_>,
    ) -> Result<(), GroupError> {
        let request = heartbeat.request;
        let id = Arc::<str>::from(&*request.group_id);
        let member_id = Arc::<str>::from(&*request.member_id);
        let metadata = Arc::clone(&cx.settings().metadata);
        if let Some(ShareGroup { settled_version: Some(version), members, .. }) = self.groups.get_mut(&id) {
            skip_unrelated_changes(version, &*metadata, |topic| members.values().any(|it| it.names.contains(topic)));
        }

        // A new group or member is not in the map until its records are replayed.
        let new_group = ShareGroup::default();
        let new_member = Member::default();
        let creates = request.member_epoch == JOIN && self.groups.any(&id).is_none();
        let group = if creates { &new_group } else { self.groups.require::<ShareGroup>(&id)? };
        let before = group.check_member(request, cx.settings().share_max_size)?.unwrap_or(&new_member);

        let mut response = ShareGroupHeartbeatResponse {
            member_id: Some(owned_str(&member_id)),
            member_epoch: LEAVE,
            ..Default::default()
        };
        if request.member_epoch == LEAVE {
            events::member_left(&id, &member_id);
            group.remove_member(&id, &member_id, After::Reply(ticket, Reply::ShareHeartbeat(response)), cx);
            return Ok(());
        }

        response.heartbeat_interval_ms = ShareGroup::heartbeat_interval_ms(&id, &*metadata);
        ShareGroup::start_session(&id, &member_id, cx);
        if group.is_steady(heartbeat, &*metadata) {
            response.member_epoch = before.epoch;
            cx.reply_when_committed(ticket, Reply::ShareHeartbeat(response));
            return Ok(());
        }

        let mut records = cx.records();
        let mut writer = GroupWriter::new(&id, &mut records);
        let mut member = heartbeat.applied_to(before);
        if member != *before {
            writer.member(&member_id, &member);
        }

        // A settled group needs no comparison with the metadata, unless the sender has changed its subscription.
        let is_current = member.names == before.names && group.settled_version == Some(metadata.version());
        let refreshed =
            if is_current { Refreshed::default() } else { group.refresh(&id, &member_id, &member, &mut writer, cx) };
        let (epoch, target) = match &refreshed.target {
            Some((epoch, target)) => (*epoch, Some(target)),
            None => (group.epochs.target, group.targets.get(&member_id)),
        };

        // The member takes its target at once. The target may be older than the subscription, or name a deleted topic.
        if !is_current || epoch != member.epoch {
            member.assigned = target.cloned().unwrap_or_default();
            member.assigned.retain(|topic, _| metadata.name(*topic).is_some_and(|name| member.names.contains(&name)));
        }
        if epoch != member.epoch {
            member.previous_epoch = member.epoch;
            member.epoch = epoch;
        }
        if member.epoch != before.epoch || member.assigned != before.assigned {
            writer.current(&member_id, &member);
        }

        response.member_epoch = member.epoch;
        if request.subscribed_topic_names.is_some() || member.assigned != before.assigned {
            let topics =
                member.assigned.iter().map(|(id, all)| TopicPartitions { topic_id: *id, partitions: listed(all) });
            response.assignment = Some(Assignment { topic_partitions: topics.collect() });
        }

        let reply = Reply::ShareHeartbeat(response);
        match refreshed.initialization {
            Some(change) => group.begin(change, Some((ticket, reply)), records, cx),
            None => cx.write(records, After::Reply(ticket, reply)),
        }

        // The replay of any record of this heartbeat clears the version again.
        if refreshed.is_settled
            && let Some(group) = self.groups.get_mut::<ShareGroup>(&id)
        {
            group.settled_version = Some(metadata.version());
        }
        Ok(())
    }
}

impl ShareGroup {
    /// Whether a heartbeat only renews its sender's session.
    pub(in crate::group) fn is_steady(&self, heartbeat: &ShareHeartbeat<'_>, metadata: &dyn Metadata) -> bool {
        let request = heartbeat.request;
        let Some(member) = self.members.get(&*request.member_id) else { return false };
        request.member_epoch == member.epoch
            && member.epoch == self.epochs.target
            && self.settled_version == Some(metadata.version())
            && heartbeat.keeps(member)
    }

    /// Returns the sender of a heartbeat, or `None` for a new member. The previous epoch is accepted, because the last
    /// response may have been lost.
    fn check_member(
        &self,
        request: &ShareGroupHeartbeatRequest<'_>,
        max_size: usize,
    ) -> Result<Option<&Member>, GroupError> {
        match (self.members.get(&*request.member_id), request.member_epoch) {
            (Some(member), epoch) if [JOIN, LEAVE, member.epoch, member.previous_epoch].contains(&epoch) => {
                Ok(Some(member))
            }
            (Some(member), epoch) => Err(fenced_epoch(epoch, member.epoch)),
            (None, JOIN) => check_size::<Self>(self.members.len(), max_size).map(|()| None),
            (None, _) => Err(unknown_member(&request.group_id, &request.member_id)),
        }
    }

    /// Bumps the group epoch and computes a target assignment as needed, with the updated sender as a member.
    fn refresh(
        &self,
        id: &Arc<str>,
        sender_id: &Arc<str>,
        sender: &Member,
        writer: &mut GroupWriter<'_>,
        cx: &GroupCx<'_, '_>,
    ) -> Refreshed {
        let metadata = &*cx.settings().metadata;
        let mut members = self.members.iter().collect_map();
        let before = members.insert(sender_id, sender);
        let names = members.values().flat_map(|member| &member.names).collect_set();
        let topics = names.into_iter().filter_map(|name| Some((name, metadata.topic(name)?))).collect_map();
        let hash = hash_of(topics.keys().copied(), metadata);

        // A topic whose timer is set has a change in flight, which must not overlap with another one.
        let mut missing: Vec<_> = topics.values().flat_map(|topic| self.partitions.uninitialized(topic)).collect();
        let is_initialized = missing.is_empty();
        missing.retain(|partition| !cx.has_timer(&state_timer(id, partition.topic)));

        let reason = if before.is_none_or(|before| before.names != sender.names) {
            Some("a member joined or changed its subscription")
        } else if hash != self.epochs.metadata_hash {
            Some("the metadata of its subscribed topics changed")
        } else if missing.iter().any(|partition| self.partitions.initializing.contains_key(&partition.topic)) {
            // The higher state epoch fences the earlier attempt, which could otherwise reset a partition that
            // is in use.
            Some("the initialization of partitions is repeated")
        } else if self.epochs.target >= self.epochs.group && topics.values().any(|topic| !self.is_assigned(topic.id)) {
            Some("partitions were initialized")
        } else {
            None
        };
        let mut epoch = self.epochs.group;
        if let Some(reason) = reason {
            epoch += 1;
            writer.epoch(epoch, hash);
            events::rebalance_started::<Self>(id, epoch, format_args!("{reason}"));
        }

        // Only initialized partitions are assigned.
        let mut own_target = None;
        if self.epochs.is_assignment_due::<Self>(id, epoch, metadata, cx.now().wall_ms) {
            let assignees = members.iter().map(|(id, member)| Assignee {
                topics: member.names.iter().filter_map(|name| Some(topics.get(name)?.id)).collect_set(),
                previous: self.targets.get(*id),
            });
            let targets = assign(&assignees.collect::<Vec<_>>(), self.initialized());
            for (member, target) in members.keys().zip(targets) {
                if self.targets.get(*member) != Some(&target) {
                    writer.target(member, &target);
                }
                if *member == sender_id {
                    own_target = Some((epoch, target));
                }
            }
            writer.target_epoch(epoch, cx.now().wall_ms);
            events::target_assignment_computed(id, epoch, members.len());
        }

        let change =
            StateChange { group: Arc::clone(id), state_epoch: Some(epoch), partitions: missing, then: Then::Nothing };
        Refreshed {
            target: own_target,
            initialization: Some(change).filter(|change| !change.partitions.is_empty()),
            is_settled: is_initialized && epoch <= self.epochs.target,
        }
    }

    /// Whether the target assignment has exactly the initialized partitions of a topic.
    fn is_assigned(&self, topic: Uuid) -> bool {
        let assigned = self.targets.values().filter_map(|target| target.get(&topic)).flatten().collect_set();
        assigned.into_iter().eq(self.initialized().get(&topic).into_iter().flatten())
    }

    pub(in crate::group) fn member_timeout(
        &self,
        id: &Arc<str>,
        member: &Arc<str>,
        timeout: Timeout,
        cx: &mut GroupCx<'_, '_>,
    ) {
        if timeout == Timeout::Session && self.members.contains_key(member) {
            events::member_expired(id, member, timeout);
            self.remove_member(id, member, After::Nothing, cx);
        }
    }

    fn remove_member(&self, id: &Arc<str>, member: &Arc<str>, after: After, cx: &mut GroupCx<'_, '_>) {
        let mut records = cx.records();
        let mut writer = GroupWriter::new(id, &mut records);
        writer.remove_member(member);

        let epoch = self.epochs.group + 1;
        let names = self.members.iter().filter(|(id, _)| *id != member).flat_map(|(_, member)| &member.names);
        writer.epoch(epoch, hash_of(names, &*cx.settings().metadata));
        // An empty group has nothing to assign. The timestamp 0 exempts its next member from the assignment interval.
        if self.members.len() == 1 {
            writer.target_epoch(epoch, 0);
        }
        events::rebalance_started::<Self>(id, epoch, format_args!("member {member} was removed"));

        cancel_timers(id, member, cx);
        cx.write(records, after);
    }
}
