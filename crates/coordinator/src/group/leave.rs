//! Heartbeat and LeaveGroup.

use std::sync::Arc;

use milena_protocol::ErrorCode;
use milena_protocol::messages::leave_group_request::MemberIdentity;
use milena_protocol::messages::leave_group_response::MemberResponse;
use milena_protocol::messages::{HeartbeatRequest, HeartbeatResponse, LeaveGroupRequest, LeaveGroupResponse};

use super::api::Reply;
use super::classic::{ClassicGroup, State, join_error, sync_error};
use super::consumer::ConsumerGroup;
use super::events::{self, ClientReason};
use super::{After, GroupCx, Groups, identity};
use crate::engine::Ticket;

/// The per-member results of a LeaveGroup request.
#[derive(Debug)]
pub struct Response(Vec<MemberResponse<'static>>);

impl Response {
    pub(super) fn new(members: Vec<MemberResponse<'static>>) -> Self {
        Self(members)
    }

    /// Returns the response, or an error response if the write failed.
    pub(super) fn or_failed(self, outcome: Result<(), ErrorCode>) -> LeaveGroupResponse<'static> {
        match outcome {
            Ok(()) => LeaveGroupResponse { members: self.0, ..Default::default() },
            Err(error) => LeaveGroupResponse { error_code: error.0, ..Default::default() },
        }
    }
}

impl Groups {
    pub(super) fn heartbeat(&mut self, ticket: Ticket, request: &HeartbeatRequest<'_>, cx: &mut GroupCx<'_, '_>) {
        let outcome = match self.groups.get::<ClassicGroup>(&request.group_id) {
            Some(group) => group.handle_heartbeat(request, cx),
            None => self.handle_classic_heartbeat(request, cx),
        };
        let error_code = outcome.err().unwrap_or(ErrorCode::NONE).0;
        cx.reply(ticket, Reply::Heartbeat(HeartbeatResponse { error_code, ..Default::default() }));
    }

    pub(super) fn leave(&mut self, ticket: Ticket, request: &LeaveGroupRequest<'_>, cx: &mut GroupCx<'_, '_>) {
        if self.groups.get::<ConsumerGroup>(&request.group_id).is_some() {
            return self.handle_classic_leave(ticket, request, cx);
        }
        let Some(group) = self.group(&request.group_id) else {
            let unknown =
                request.members.iter().map(|member| member_response(member, ErrorCode::UNKNOWN_MEMBER_ID)).collect();
            return cx.reply(ticket, Reply::Leave(Response(unknown).or_failed(Ok(()))));
        };

        let mut left = Vec::with_capacity(request.members.len());
        for member in &request.members {
            let outcome = group.remove_leaving_member(member, cx);
            left.push(member_response(member, outcome.err().unwrap_or(ErrorCode::NONE)));
        }

        // One rebalance covers all removed members. Its log line names the first of them.
        let first_removed = request.members.iter().zip(&left).find(|(_, outcome)| outcome.error_code == 0);
        let emptied = match first_removed {
            Some((member, _)) if group.state() != State::Empty => {
                let name = member.group_instance_id.as_ref().unwrap_or(&member.member_id);
                group.rebalance(format_args!("member {name} left{}", ClientReason(&member.reason)), cx)
            }
            _ => None,
        };

        let response = Response(left);
        match emptied {
            Some(records) => cx.write_state(records, After::Left(ticket, response)),
            None => cx.reply_when_committed(ticket, Reply::Leave(response.or_failed(Ok(())))),
        }
    }
}

impl ClassicGroup {
    fn handle_heartbeat(&self, request: &HeartbeatRequest<'_>, cx: &mut GroupCx<'_, '_>) -> Result<(), ErrorCode> {
        self.check_member(identity(&request.member_id, request.group_instance_id.as_deref()))?;
        if request.generation_id != self.generation() {
            return Err(ErrorCode::ILLEGAL_GENERATION);
        }

        match self.state() {
            State::Empty => Err(ErrorCode::UNKNOWN_MEMBER_ID),
            State::PreparingRebalance => {
                self.renew_session(&request.member_id, cx);
                Err(ErrorCode::REBALANCE_IN_PROGRESS)
            }
            State::CompletingRebalance | State::Stable => {
                self.renew_session(&request.member_id, cx);
                Ok(())
            }
        }
    }

    /// Removes a member that leaves or that an admin client removes.
    fn remove_leaving_member(
        &mut self,
        member: &MemberIdentity<'_>,
        cx: &mut GroupCx<'_, '_>,
    ) -> Result<(), ErrorCode> {
        let instance = member.group_instance_id.as_deref();
        let id: Arc<str> = if member.member_id.is_empty() {
            // An admin client identifies a static member by its instance id alone.
            let known = instance.and_then(|instance| self.static_member(instance)).cloned();
            known.ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?
        } else {
            if !self.is_pending(&member.member_id) {
                self.check_member(identity(&member.member_id, instance))?;
            }
            Arc::from(&*member.member_id)
        };

        self.end_session(&id, cx);
        self.respond_to_join(&id, join_error("", ErrorCode::UNKNOWN_MEMBER_ID), cx);
        self.respond_to_sync(&id, sync_error(ErrorCode::UNKNOWN_MEMBER_ID), cx);
        self.remove(&id);
        events::member_left(self.id(), &id);
        Ok(())
    }
}

pub(super) fn member_response(member: &MemberIdentity<'_>, error: ErrorCode) -> MemberResponse<'static> {
    MemberResponse {
        member_id: member.member_id.to_string().into(),
        group_instance_id: member.group_instance_id.as_deref().map(|instance| instance.to_owned().into()),
        error_code: error.0,
    }
}
