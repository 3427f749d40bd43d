//! Classic-protocol members of a consumer group. These members send JoinGroup, SyncGroup, Heartbeat and LeaveGroup as
//! usual, but the coordinator assigns. A member's generation is its member epoch. Each reconciliation step takes
//! another JoinGroup.

use std::collections::BTreeSet;
use std::sync::Arc;

use milena_protocol::ErrorCode;
use milena_protocol::messages::leave_group_request::MemberIdentity;
use milena_protocol::messages::{
    HeartbeatRequest, JoinGroupResponse, LeaveGroupRequest, SyncGroupRequest, SyncGroupResponse,
};

use super::embedded::{self, Subscription};
use super::member::{ClassicSide, Member};
use super::migrate::write;
use super::step::Step;
use super::{ConsumerGroup, GroupWriter, member_id};
use crate::engine::Ticket;
use crate::group::api::{Join, Reply};
use crate::group::classic::{CONSUMER, Identity, Protocols, join_error, sync_error};
use crate::group::membership::{MemberState, start_session_of};
use crate::group::{After, GroupCx, Groups, Timer, events, identity, leave};

/// A JoinGroup response that waits for its records to commit.
#[derive(Debug)]
pub struct Joined {
    ticket: Ticket,
    group: Arc<str>,
    member: Arc<str>,
    response: JoinGroupResponse<'static>,
    session_timeout_ms: i32,
    rebalance_timeout_ms: i32,
}

impl Groups {
    /// Handles JoinGroup for a non-empty consumer group.
    pub(in crate::group) fn handle_classic_join(&mut self, ticket: Ticket, join: &Join<'_>, cx: &mut GroupCx<'_, '_>) {
        if let Err((member, error)) = self.classic_join(ticket, join, cx) {
            cx.reply(ticket, Reply::Join(join_error(&member, error)));
        }
    }

    /// Admits the member and takes its next reconciliation step. An error comes with the member id for the response,
    /// which is usually empty.
    fn classic_join(
        &mut self,
        ticket: Ticket,
        join: &Join<'_>,
        cx: &mut GroupCx<'_, '_>,
    ) -> Result<(), (Arc<str>, ErrorCode)> {
        let request = &join.request;
        let rejected = |error| (Arc::from(""), error);
        self.refresh_consumer_group(&request.group_id, &*cx.settings().metadata);
        let (id, group) =
            self.groups.get_key_value::<ConsumerGroup>(&request.group_id).expect("the caller has checked");

        let member_id = member_id(&request.member_id, cx);
        let protocols = Protocols::of(&request.protocols);
        group.check_classic_join(&member_id, join, &protocols, cx).map_err(rejected)?;
        let is_new = request.member_id.is_empty();
        if is_new && join.requires_member_id && request.group_instance_id.is_none() {
            return Err((member_id, ErrorCode::MEMBER_ID_REQUIRED));
        }

        let metadata = Arc::clone(&cx.settings().metadata);
        let mut records = cx.records();
        let mut step = Step::new(group, &*metadata, GroupWriter::new(id, &mut records));
        let before = step.classic_member(&member_id, request.group_instance_id.as_deref(), is_new).map_err(rejected)?;

        let (_, preferred) = protocols.iter().next().unwrap_or_default();
        let subscription =
            Subscription::read(preferred).ok_or_else(|| rejected(ErrorCode::INCONSISTENT_GROUP_PROTOCOL))?;
        let updated_member = updated_member(&before, join, &subscription, protocols);
        let subscription_changed = step.subscribe(&before, &updated_member).map_err(|error| rejected(error.code))?;
        let owned = subscription.owned(&*metadata);

        // A static member that replaces the last consumer-protocol member downgrades the group instead of reconciling.
        let replaced = request.group_instance_id.as_deref().and_then(|instance| group.static_member(instance));
        let downgrades = replaced.is_some_and(|replaced| group.may_downgrade_replacing(replaced, cx.settings()));
        let (after, downgraded) = if downgrades {
            // The member's generation becomes that of the classic group.
            let after = Member { epoch: group.epochs.group, ..updated_member };
            let downgraded = group.downgrade_replacing(id, &after, subscription_changed, &mut step.writer, cx);
            (after, Some(downgraded))
        } else {
            (step.reconcile(&updated_member, subscription_changed, cx.now().wall_ms, Some(&owned)), None)
        };

        let joined = Joined {
            ticket,
            group: Arc::clone(id),
            member: Arc::clone(&after.id),
            response: joined(&after),
            session_timeout_ms: request.session_timeout_ms,
            rebalance_timeout_ms: request.rebalance_timeout_ms,
        };
        write(records, downgraded, After::Joined(joined), cx);
        Ok(())
    }

    /// Completes a JoinGroup after its records have committed or failed.
    pub(in crate::group) fn classic_joined(
        &self,
        joined: Joined,
        outcome: Result<(), ErrorCode>,
        cx: &mut GroupCx<'_, '_>,
    ) {
        let Joined { ticket, group, member, response, .. } = joined;
        if let Err(error) = outcome {
            return cx.reply(ticket, Reply::Join(join_error("", error)));
        }

        // After a downgrade, the classic group's own timers apply.
        if self.groups.get::<ConsumerGroup>(&group).is_some() {
            cx.cancel_timer(&Timer::ClassicJoin { group: Arc::clone(&group), member: Arc::clone(&member) });
            start_session_of(&group, &member, joined.session_timeout_ms.into(), cx);
            cx.set_timer(Timer::ClassicSync { group, member }, joined.rebalance_timeout_ms.into());
        }
        cx.reply(ticket, Reply::Join(response));
    }

    /// Handles SyncGroup in a consumer group. Returns the member's assignment as of its last JoinGroup.
    pub(in crate::group) fn handle_classic_sync(
        &self,
        ticket: Ticket,
        request: &SyncGroupRequest<'_>,
        cx: &mut GroupCx<'_, '_>,
    ) {
        let response = self.classic_sync(request, cx).unwrap_or_else(sync_error);
        if response.error_code == 0 {
            cx.reply_when_committed(ticket, Reply::Sync(response));
        } else {
            cx.reply(ticket, Reply::Sync(response));
        }
    }

    fn classic_sync(
        &self,
        request: &SyncGroupRequest<'_>,
        cx: &mut GroupCx<'_, '_>,
    ) -> Result<SyncGroupResponse<'static>, ErrorCode> {
        let sender = identity(&request.member_id, request.group_instance_id.as_deref());
        let (id, group) =
            self.groups.get_key_value::<ConsumerGroup>(&request.group_id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        let (member, classic) = group.classic_member(sender, request.generation_id)?;

        let (name, subscription) = classic.protocols.iter().next().unwrap_or_default();
        let differs = |requested: Option<&str>, known: &str| requested.is_some_and(|requested| requested != known);
        if differs(request.protocol_type.as_deref(), CONSUMER) || differs(request.protocol_name.as_deref(), name) {
            return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }

        // A member behind the assignment epoch must rejoin, unless it has partitions to revoke: it learns which from
        // this response.
        if group.epochs.target > member.epoch && member.state != MemberState::Unrevoked {
            expect_join(id, member, cx);
            return Err(ErrorCode::REBALANCE_IN_PROGRESS);
        }

        cx.cancel_timer(&Timer::ClassicSync { group: Arc::clone(id), member: Arc::clone(&member.id) });
        start_session_of(id, &member.id, classic.session_timeout_ms.into(), cx);

        let assigned = member.assigned.iter().map(|(topic, own)| (*topic, own.keys().copied().collect()));
        let text = |text: &Option<milena_protocol::Str<'_>>| text.as_deref().map(|text| text.to_owned().into());
        Ok(SyncGroupResponse {
            protocol_type: text(&request.protocol_type),
            protocol_name: text(&request.protocol_name),
            assignment: embedded::assignment(subscription, assigned, &*cx.settings().metadata).into(),
            ..Default::default()
        })
    }

    /// Handles Heartbeat in a consumer group. Returns REBALANCE_IN_PROGRESS when the member needs to rejoin.
    pub(in crate::group) fn handle_classic_heartbeat(
        &self,
        request: &HeartbeatRequest<'_>,
        cx: &mut GroupCx<'_, '_>,
    ) -> Result<(), ErrorCode> {
        let sender = identity(&request.member_id, request.group_instance_id.as_deref());
        let (id, group) =
            self.groups.get_key_value::<ConsumerGroup>(&request.group_id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        let (member, classic) = group.classic_member(sender, request.generation_id)?;
        start_session_of(id, &member.id, classic.session_timeout_ms.into(), cx);

        if !group.has_next_step(member) && !group.waits_for_assignment(id, cx) {
            return Ok(());
        }
        expect_join(id, member, cx);
        Err(ErrorCode::REBALANCE_IN_PROGRESS)
    }

    /// Handles LeaveGroup in a consumer group, for members of either protocol.
    pub(in crate::group) fn handle_classic_leave(
        &mut self,
        ticket: Ticket,
        request: &LeaveGroupRequest<'_>,
        cx: &mut GroupCx<'_, '_>,
    ) {
        self.refresh_consumer_group(&request.group_id, &*cx.settings().metadata);
        let Some((id, group)) = self.groups.get_key_value::<ConsumerGroup>(&request.group_id) else { return };

        let mut gone = Vec::new();
        let mut gone_ids = BTreeSet::new();
        let mut left = Vec::with_capacity(request.members.len());
        for member in &request.members {
            let error = match group.leaving(member) {
                Ok(known) => {
                    if gone_ids.insert(&known.id) {
                        events::member_left(id, &known.id);
                        gone.push(known);
                    }
                    ErrorCode::NONE
                }
                Err(error) => error,
            };
            left.push(leave::member_response(member, error));
        }

        let response = leave::Response::new(left);
        if gone.is_empty() {
            return cx.reply_when_committed(ticket, Reply::Leave(response.or_failed(Ok(()))));
        }

        let mut records = cx.records();
        let downgraded = group.drop_members(id, &gone, "left", &mut records, cx);
        write(records, downgraded, After::Left(ticket, response), cx);
    }
}

/// Starts the timer within which the member must rejoin, unless it is already running.
fn expect_join(group: &Arc<str>, member: &Member, cx: &mut GroupCx<'_, '_>) {
    let timer = Timer::ClassicJoin { group: Arc::clone(group), member: Arc::clone(&member.id) };
    cx.set_timer_if_absent(timer, member.rebalance_timeout_ms.into());
}

/// Returns the member updated from its JoinGroup request.
fn updated_member(before: &Member, join: &Join<'_>, subscription: &Subscription, protocols: Protocols) -> Member {
    let request = &join.request;
    let mut after = before.clone();
    after.instance = request.group_instance_id.as_deref().map(str::to_owned).or(after.instance);
    after.rack = subscription.rack.clone().or(after.rack);
    if request.rebalance_timeout_ms != -1 {
        after.rebalance_timeout_ms = request.rebalance_timeout_ms;
    }

    after.names = Arc::new(subscription.topics.clone());
    after.regex = String::new();

    join.client_id.clone_into(&mut after.client_id);
    join.client_host.clone_into(&mut after.client_host);
    after.classic = Some(ClassicSide { session_timeout_ms: request.session_timeout_ms, protocols });
    after
}

/// The JoinGroup response, which names the member's first protocol as the group's protocol, and no leader.
fn joined(member: &Member) -> JoinGroupResponse<'static> {
    let protocol = member.classic.as_ref().and_then(|classic| classic.protocols.names().next()).map(str::to_owned);
    JoinGroupResponse {
        generation_id: member.epoch,
        protocol_type: Some(CONSUMER.into()),
        protocol_name: protocol.map(Into::into),
        member_id: member.id.to_string().into(),
        ..Default::default()
    }
}

impl ConsumerGroup {
    /// Whether a member of the classic protocol may join.
    fn check_classic_join(
        &self,
        member: &str,
        join: &Join<'_>,
        protocols: &Protocols,
        cx: &GroupCx<'_, '_>,
    ) -> Result<(), ErrorCode> {
        let settings = cx.settings();
        // A migration in either direction passes through a group with both protocols.
        if !settings.migration.upgrades && !settings.migration.downgrades {
            return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }
        let instance = join.request.group_instance_id.as_deref();
        self.check_size(member, instance, settings.consumer_max_size).map_err(|error| error.code)?;

        let supported_by_all = |name: &str| self.subscriptions.is_supported_by_all(name);
        let supported = &*join.request.protocol_type == CONSUMER && protocols.names().any(supported_by_all);
        if supported { Ok(()) } else { Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL) }
    }

    /// Looks up a request's classic-protocol member and checks its generation.
    fn classic_member(&self, sender: Identity<'_>, generation: i32) -> Result<(&Member, &ClassicSide), ErrorCode> {
        let member = self.identified(sender)?;
        let classic = member.classic.as_ref().ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        if member.epoch == generation { Ok((member, classic)) } else { Err(ErrorCode::ILLEGAL_GENERATION) }
    }

    fn identified(&self, sender: Identity<'_>) -> Result<&Member, ErrorCode> {
        let Some(instance) = sender.instance else {
            return self.members.get(sender.member).ok_or(ErrorCode::UNKNOWN_MEMBER_ID);
        };
        let member = self.static_member(instance).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        if *member.id == *sender.member { Ok(member) } else { Err(ErrorCode::FENCED_INSTANCE_ID) }
    }

    /// Resolves a LeaveGroup entry. An admin client identifies a static member by instance id alone.
    fn leaving(&self, named: &MemberIdentity<'_>) -> Result<&Member, ErrorCode> {
        let instance = named.group_instance_id.as_deref();
        match instance {
            Some(instance) if named.member_id.is_empty() => {
                self.static_member(instance).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)
            }
            _ => self.identified(identity(&named.member_id, instance)),
        }
    }

    /// Whether rejoining would advance the member's reconciliation.
    fn has_next_step(&self, member: &Member) -> bool {
        if member.epoch < self.epochs.target {
            return true;
        }
        match member.state {
            MemberState::Unrevoked => true,
            MemberState::Unreleased => !self.waits_for_others(member),
            MemberState::Stable | MemberState::Unknown => false,
        }
    }

    /// Whether a new assignment is due and no ConsumerGroupHeartbeat can trigger it, because all members are classic.
    fn waits_for_assignment(&self, id: &str, cx: &GroupCx<'_, '_>) -> bool {
        let metadata = &*cx.settings().metadata;
        let is_due = self.epochs.is_assignment_due::<ConsumerGroup>(id, self.epochs.group, metadata, cx.now().wall_ms);
        is_due && self.subscriptions.classic_members() == self.members.len()
    }

    /// Whether other members still own partitions of this member's target assignment.
    fn waits_for_others(&self, member: &Member) -> bool {
        let target = self.targets.get(&member.id).into_iter().flatten();
        let mut targeted = target.flat_map(|(topic, partitions)| partitions.iter().map(move |one| (*topic, *one)));
        targeted.any(|(topic, partition)| {
            let has = member.assigned.get(&topic).is_some_and(|own| own.contains_key(&partition));
            !has && self.owners.contains_key(&(topic, partition))
        })
    }
}
