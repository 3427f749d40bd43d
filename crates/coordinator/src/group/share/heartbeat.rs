//! ShareGroupHeartbeat and session timeouts. Changes are computed on copies, and apply when their records are replayed.

use std::collections::BTreeSet;
use std::sync::Arc;

use milena_protocol::ErrorCode;
use milena_protocol::messages::share_group_heartbeat_response::{Assignment, TopicPartitions};
use milena_protocol::messages::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};

use super::refresh::Refreshed;
use super::subscriptions::Change;
use super::{GroupWriter, Member, ShareGroup};
use crate::engine::Ticket;
use crate::group::events::{self, Timeout};
use crate::group::membership::{
    JOIN, LEAVE, Protocol, cancel_timers, check_ids, check_size, fenced_epoch, owned_str, unknown_member,
};
use crate::group::metadata::skip_unrelated_changes;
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
            member.names = Arc::new(names.iter().map(ToString::to_string).collect::<BTreeSet<_>>());
        }
        self.client_id.clone_into(&mut member.client_id);
        self.client_host.clone_into(&mut member.client_host);
        member
    }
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
        let known = self.groups.get_mut::<ShareGroup>(&id);
        // A cheap heartbeat must not catch up with the metadata, which can take long.
        let is_steady = known.as_ref().is_some_and(|group| group.is_steady(heartbeat, &*metadata));
        if let Some(group) = known.filter(|_| !is_steady) {
            group.catch_up(&*metadata);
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
        if is_steady {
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
        let refreshed = if is_current {
            Refreshed::default()
        } else {
            group.refresh(&id, &member_id, &member.names, &mut writer, cx)
        };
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

        // The replay of this heartbeat's records clears what they make untrue.
        if !is_current && let Some(group) = self.groups.get_mut::<ShareGroup>(&id) {
            group.findings = refreshed.findings;
            if refreshed.is_settled {
                group.settled_version = Some(metadata.version());
            }
        }
        Ok(())
    }

    pub(in crate::group) fn share_member_timeout(
        &mut self,
        id: &Arc<str>,
        member: &Arc<str>,
        timeout: Timeout,
        cx: &mut GroupCx<'_, '_>,
    ) {
        let Some(group) = self.groups.get_mut::<ShareGroup>(id) else { return };
        if timeout == Timeout::Session && group.members.contains_key(member) {
            events::member_expired(id, member, timeout);
            group.catch_up(&*cx.settings().metadata);
            group.remove_member(id, member, After::Nothing, cx);
        }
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

    /// Reads the subscribed topics that have changed, and keeps the group settled through the changes of other topics.
    fn catch_up(&mut self, metadata: &dyn Metadata) {
        let topics = &mut self.subscriptions.topics;
        topics.refresh(metadata);
        if let Some(version) = &mut self.settled_version {
            skip_unrelated_changes(version, metadata, |topic| topics.contains(topic));
        }
    }

    fn remove_member(&self, id: &Arc<str>, member: &Arc<str>, after: After, cx: &mut GroupCx<'_, '_>) {
        let mut records = cx.records();
        let mut writer = GroupWriter::new(id, &mut records);
        writer.remove_member(member);

        let epoch = self.epochs.group + 1;
        let change = Change { before: self.members.get(member).map(|member| &member.names), after: None };
        writer.epoch(epoch, self.subscriptions.hash(change, &*cx.settings().metadata));
        // An empty group has nothing to assign. The timestamp 0 exempts its next member from the assignment interval.
        if self.members.len() == 1 {
            writer.target_epoch(epoch, 0);
        }
        events::rebalance_started::<Self>(id, epoch, format_args!("member {member} was removed"));

        cancel_timers(id, member, cx);
        cx.write(records, after);
    }
}
