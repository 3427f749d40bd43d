//! ConsumerGroupHeartbeat: a member joins, changes its subscription, and reconciles to its target assignment.
//!
//! A heartbeat's changes are computed on a copy of the member and written as records. The group changes when the
//! records are replayed, and the response is sent when they are committed.

use std::collections::BTreeSet;
use std::sync::Arc;

use milena_acl::Caller;
use milena_protocol::messages::ConsumerGroupHeartbeatRequest;
use milena_protocol::messages::consumer_group_heartbeat_response::{
    Assignment, ConsumerGroupHeartbeatResponse, TopicPartitions,
};
use milena_protocol::{ErrorCode, Str};

use super::member::{Member, Owned};
use super::migrate::{Downgraded, write};
use super::step::Step;
use super::{ConsumerGroup, GroupWriter, Metadata, member_id};
use crate::engine::Ticket;
use crate::group::api::{ConsumerHeartbeat, Reply};
use crate::group::classic::ClassicGroup;
use crate::group::expire::group_key;
use crate::group::map::Group;
use crate::group::membership::{
    JOIN, LEAVE, LEAVE_TEMPORARILY, MemberState, Protocol, check_ids, check_instance, fenced_epoch,
};
use crate::group::{After, GroupCx, GroupError, Groups, State, Timer};
use crate::records::Records;

/// A heartbeat response that waits for its records to commit.
#[derive(Debug)]
pub struct PendingHeartbeat {
    pub(super) ticket: Ticket,
    pub(super) response: ConsumerGroupHeartbeatResponse<'static>,
    /// The group whose regular expressions are resolved after the commit, and the caller whose permissions apply.
    pub(super) resolve: Option<(Arc<str>, Caller)>,
}

impl PendingHeartbeat {
    /// Whether only the response is left to send.
    pub(in crate::group) fn is_cheap(&self) -> bool {
        self.resolve.is_none()
    }
}

impl Groups {
    /// Handles ConsumerGroupHeartbeat.
    pub(in crate::group) fn consumer_heartbeat(
        &mut self,
        ticket: Ticket,
        heartbeat: &ConsumerHeartbeat<'_>,
        cx: &mut GroupCx<'_, '_>,
    ) {
        if let Err(error) = check(heartbeat, cx) {
            return cx.reply(ticket, Reply::ConsumerHeartbeat(rejected(error)));
        }

        let request = &heartbeat.request;
        if let Some((id, member)) = self.unchanged_member(heartbeat, &*cx.settings().metadata, cx.now().wall_ms) {
            ConsumerGroup::start_session(id, &member.id, cx);
            let response = response(id, member, is_full_request(request), &*cx.settings().metadata);
            return cx.reply_when_committed(ticket, Reply::ConsumerHeartbeat(response));
        }

        self.refresh_consumer_group(&request.group_id, &*cx.settings().metadata);
        let mut records = cx.records();
        let outcome = match request.member_epoch {
            LEAVE | LEAVE_TEMPORARILY => self.handle_consumer_leave(request, &mut records, cx),
            _ => self.handle_consumer_heartbeat(heartbeat, &mut records, cx),
        };
        let Outcome { response, resolve, downgraded } = match outcome {
            Ok(outcome) => outcome,
            Err(error) => return cx.reply(ticket, Reply::ConsumerHeartbeat(rejected(error))),
        };

        let resolve = resolve.map(|group| (group, heartbeat.caller.clone()));
        // The response depends on earlier writes, so it waits for their commit even if `records` is empty.
        write(records, downgraded, After::PendingHeartbeat(PendingHeartbeat { ticket, response, resolve }), cx);
    }

    /// Completes a heartbeat after its records have committed or failed.
    pub(in crate::group) fn complete_heartbeat(
        &mut self,
        pending: PendingHeartbeat,
        outcome: Result<(), ErrorCode>,
        cx: &mut GroupCx<'_, '_>,
    ) {
        match outcome {
            Ok(()) => {
                cx.reply(pending.ticket, Reply::ConsumerHeartbeat(pending.response));
                if let Some((group, caller)) = pending.resolve {
                    self.start_resolution(&group, caller, cx);
                }
            }
            Err(error) => cx.reply(pending.ticket, Reply::ConsumerHeartbeat(rejected(error.into()))),
        }
    }

    /// Returns the group that a heartbeat works on if the id has no consumer group yet: a new one, which replaces an
    /// empty classic group, or the upgrade of a classic group with members. If the consumer group exists, the result is
    /// an empty placeholder.
    fn new_consumer_group(
        &mut self,
        id: &Arc<str>,
        joins: bool,
        records: &mut Records,
        cx: &mut GroupCx<'_, '_>,
    ) -> Result<ConsumerGroup, GroupError> {
        if !matches!(self.groups.any(id), None | Some(Group::Classic(_))) {
            self.groups.require::<ConsumerGroup>(id)?;
            return Ok(ConsumerGroup::default());
        }

        match self.group(id) {
            // A member that arrives from a mirror's source joins again. GROUP_ID_NOT_FOUND would be fatal to it.
            Some(classic) if !joins && classic.is_simple() => Err(ErrorCode::UNKNOWN_MEMBER_ID.into()),
            _ if !joins => {
                Err(GroupError::new(ErrorCode::GROUP_ID_NOT_FOUND, format!("Consumer group {id} not found.")))
            }
            Some(classic) if !classic.is_empty() => ConsumerGroup::upgraded(classic, records, cx),
            Some(classic) if classic.is_recorded() => {
                records.remove(&group_key(id));
                Ok(ConsumerGroup::default())
            }
            _ => Ok(ConsumerGroup::default()),
        }
    }

    /// Handles the heartbeat of a member that joins or stays, and adds the resulting changes to `records`.
    fn handle_consumer_heartbeat(
        &mut self,
        heartbeat: &ConsumerHeartbeat<'_>,
        records: &mut Records,
        cx: &mut GroupCx<'_, '_>,
    ) -> Result<Outcome, GroupError> {
        let request = &heartbeat.request;
        let id: Arc<str> = Arc::from(&*request.group_id);

        // A group that this heartbeat creates or upgrades is not in the map until its records are replayed.
        let in_rebalance = self.groups.get::<ClassicGroup>(&id).is_some_and(|classic| classic.state() != State::Stable);
        let new = self.new_consumer_group(&id, request.member_epoch == JOIN, records, cx)?;
        let member_id = member_id(&request.member_id, cx);
        let metadata = Arc::clone(&cx.settings().metadata);
        let now_ms = cx.now().wall_ms;
        let group = self.groups.get::<ConsumerGroup>(&id).unwrap_or(&new);

        // Update the member, bump the group epoch if necessary, and move the member one step towards its target.
        let mut step = Step::new(group, &*metadata, GroupWriter::new(&id, records));
        // If the classic group was rebalancing, its last assignment is incomplete and must be recomputed.
        step.is_upgraded = in_rebalance && !new.is_empty();
        let before = step.member(&member_id, request, cx.settings().consumer_max_size)?;
        let updated_member = updated_member(&before, heartbeat);
        let subscription_changed = step.subscribe(&before, &updated_member)?;
        let after = step.reconcile(&updated_member, subscription_changed, now_ms, request.topic_partitions.as_deref());
        let is_bumped = step.epoch != group.epochs.group;
        let resolve = step.is_lookup_due(&after, now_ms).then(|| Arc::clone(&id));

        // Without a bump, the stored hash is valid for this metadata version, and later heartbeats need not compute it.
        // After a bump the write of the new hash may still fail, so the next heartbeat compares again.
        if !is_bumped && let Some(group) = self.groups.get_mut::<ConsumerGroup>(&id) {
            group.compared_version = Some(metadata.version());
        }

        ConsumerGroup::start_session(&id, &member_id, cx);
        let timer = Timer::Revocation { group: Arc::clone(&id), member: member_id };
        if after.state != MemberState::Unrevoked {
            cx.cancel_timer(&timer);
        } else if after != updated_member {
            // Only a reconciliation step restarts the timer. Otherwise heartbeats alone would extend the deadline.
            cx.set_timer(timer, after.rebalance_timeout_ms.into());
        }

        let sends_assignment = is_full_request(request) || after.assigned != before.assigned;
        Ok(Outcome { response: response(&id, &after, sends_assignment, &*metadata), resolve, downgraded: None })
    }
}

fn response(
    group: &str,
    member: &Member,
    sends_assignment: bool,
    metadata: &dyn Metadata,
) -> ConsumerGroupHeartbeatResponse<'static> {
    ConsumerGroupHeartbeatResponse {
        member_id: Some(member.id.to_string().into()),
        member_epoch: member.epoch,
        heartbeat_interval_ms: ConsumerGroup::heartbeat_interval_ms(group, metadata),
        assignment: sends_assignment.then(|| assignment(&member.assigned)),
        ..Default::default()
    }
}

/// The result of a heartbeat.
pub(super) struct Outcome {
    pub(super) response: ConsumerGroupHeartbeatResponse<'static>,
    /// The group whose regular expressions are resolved afterwards.
    pub(super) resolve: Option<Arc<str>>,
    /// Set if the heartbeat downgrades the group to a classic group.
    pub(super) downgraded: Option<Downgraded>,
}

/// Returns the member updated from its heartbeat. A null field, or a timeout of -1, keeps the previous value.
/// `steady::is_up_to_date` compares the same fields.
fn updated_member(before: &Member, heartbeat: &ConsumerHeartbeat<'_>) -> Member {
    let request = &heartbeat.request;
    let mut after = before.clone();
    let text = |text: &Option<Str<'_>>| text.as_deref().map(str::to_owned);

    if let Some(names) = &request.subscribed_topic_names {
        after.names = Arc::new(names.iter().map(ToString::to_string).collect::<BTreeSet<_>>());
    }
    if let Some(regex) = text(&request.subscribed_topic_regex) {
        after.regex = regex;
    }

    if request.rebalance_timeout_ms != -1 {
        after.rebalance_timeout_ms = request.rebalance_timeout_ms;
    }
    after.instance = text(&request.instance_id).or(after.instance);
    after.rack = text(&request.rack_id).or(after.rack);
    after.assignor = text(&request.server_assignor).or(after.assignor);

    heartbeat.client_id.clone_into(&mut after.client_id);
    heartbeat.client_host.clone_into(&mut after.client_host);
    // A member that has used the classic protocol changes its protocol with this heartbeat.
    after.classic = None;
    after
}

/// Whether this is a full heartbeat, which carries all member state and always gets the assignment in its response.
pub(super) fn is_full_request(request: &ConsumerGroupHeartbeatRequest<'_>) -> bool {
    let subscribes = request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some();
    request.member_epoch == JOIN
        || (request.rebalance_timeout_ms != -1 && subscribes && request.topic_partitions.is_some())
}

/// Validates the request's fields, in the same order as Kafka.
fn check(heartbeat: &ConsumerHeartbeat<'_>, cx: &GroupCx<'_, '_>) -> Result<(), GroupError> {
    let request = &heartbeat.request;
    let invalid = |message: &str| Err(GroupError::invalid(message));
    let ids = [
        ("MemberId", heartbeat.requires_member_id.then_some(&request.member_id)),
        ("GroupId", Some(&request.group_id)),
        ("InstanceId", request.instance_id.as_ref()),
        ("RackId", request.rack_id.as_ref()),
    ];
    check_ids(heartbeat.client_id, &ids)?;

    match request.member_epoch {
        JOIN if request.rebalance_timeout_ms == -1 => {
            return invalid("RebalanceTimeoutMs must be provided in first request.");
        }
        JOIN if request.topic_partitions.as_ref().is_none_or(|owned| !owned.is_empty()) => {
            return invalid("TopicPartitions must be empty when (re-)joining.");
        }
        JOIN if request.subscribed_topic_names.is_none() && request.subscribed_topic_regex.is_none() => {
            return invalid("Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining.");
        }
        JOIN => {}
        LEAVE_TEMPORARILY.. if request.member_id.trim().is_empty() => return invalid("MemberId can't be empty."),
        LEAVE_TEMPORARILY if request.instance_id.is_none() => return invalid("InstanceId can't be null."),
        LEAVE_TEMPORARILY.. => {}
        _ => return invalid("MemberEpoch is invalid."),
    }

    match request.server_assignor.as_deref() {
        Some(name) if !cx.settings().metadata.assignors().iter().any(|known| known == name) => {
            let known = cx.settings().metadata.assignors().join(", ");
            let message = format!("ServerAssignor {name} is not supported. Supported assignors: {known}.");
            Err(GroupError::new(ErrorCode::UNSUPPORTED_ASSIGNOR, message))
        }
        _ => Ok(()),
    }
}

/// Checks the member epoch. The previous epoch is accepted if the member owns only partitions assigned to it, because
/// the last response may have been lost.
pub(super) fn check_epoch(member: &Member, request: &ConsumerGroupHeartbeatRequest<'_>) -> Result<(), GroupError> {
    let received = request.member_epoch;
    if received == JOIN {
        return Ok(());
    }

    let owned = request.topic_partitions.as_deref();
    let is_response_lost = received < member.epoch && received == member.previous_epoch && member.has_all(owned);
    // A member in a state that this release does not know is fenced, unless it reports that it owns nothing.
    let is_state_known = member.state != MemberState::Unknown || owned.is_some_and(<[_]>::is_empty);
    if is_state_known && (received == member.epoch || is_response_lost) {
        return Ok(());
    }
    Err(fenced_epoch(received, member.epoch))
}

/// Returns the static member `named` if its member id is `id`.
pub(super) fn check_static_member<'m>(
    named: Option<&'m Member>,
    id: &str,
    instance: &str,
) -> Result<&'m Member, GroupError> {
    check_instance(named.map(|member| (&member.id, member)), id, instance)
}

fn assignment(assigned: &Owned) -> Assignment<'static> {
    let topics = assigned.iter().map(|(topic_id, partitions)| TopicPartitions {
        topic_id: *topic_id,
        partitions: partitions.keys().copied().collect::<Vec<_>>().into(),
    });
    Assignment { topic_partitions: topics.collect() }
}

/// A heartbeat error response.
fn rejected(error: GroupError) -> ConsumerGroupHeartbeatResponse<'static> {
    ConsumerGroupHeartbeatResponse { error_code: error.code.0, error_message: error.message, ..Default::default() }
}
