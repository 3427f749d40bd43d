//! Removal of members that leave or time out.

use std::sync::Arc;

use milena_protocol::ErrorCode;
use milena_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};

use super::heartbeat::{HeartbeatError, LEAVE_TEMPORARILY, Outcome, is_static_member};
use super::member::{Member, MemberState, Owned};
use super::migrate::{Downgraded, write};
use super::{ConsumerGroup, GroupWriter};
use crate::group::events::{self, Timeout};
use crate::group::{After, GroupCx, Groups, Timer};
use crate::records::Records;

impl Groups {
    /// Handles a leave heartbeat. A static member may leave temporarily and keeps its partitions until its session
    /// expires.
    pub(super) fn handle_consumer_leave(
        &self,
        request: &ConsumerGroupHeartbeatRequest<'_>,
        records: &mut Records,
        cx: &mut GroupCx<'_, '_>,
    ) -> Result<Outcome, HeartbeatError> {
        let (id, member_id) = (&*request.group_id, &*request.member_id);
        let not_found = || (ErrorCode::GROUP_ID_NOT_FOUND, format!("Group {id} not found."));
        let (id, group) = self.consumers.get_key_value(id).ok_or_else(not_found)?;
        let member = match request.instance_id.as_deref() {
            Some(instance) => is_static_member(group.static_member(instance), member_id, instance)?,
            None => {
                let unknown = || format!("Member {member_id} is not a member of group {id}.");
                group.members.get(member_id).ok_or_else(|| (ErrorCode::UNKNOWN_MEMBER_ID, unknown()))?
            }
        };
        let downgraded = if request.member_epoch == LEAVE_TEMPORARILY {
            let left = Member { epoch: LEAVE_TEMPORARILY, revoking: Owned::new(), ..member.clone() };
            GroupWriter { group: id, records }.current(&left);
            None
        } else {
            events::member_left(id, &member.id);
            group.drop_members(id, &[Arc::clone(&member.id)], "left", records, cx)
        };
        let response = ConsumerGroupHeartbeatResponse {
            member_id: Some(member.id.to_string().into()),
            member_epoch: request.member_epoch,
            ..Default::default()
        };
        Ok(Outcome { response, resolve: None, downgraded })
    }

    /// Removes a member whose session has expired.
    pub(in crate::group) fn consumer_session_timeout(&self, id: &str, member: &str, cx: &mut GroupCx<'_, '_>) {
        self.drop_late(id, member, Timeout::Session, |_| true, cx);
    }

    /// Removes a member that did not revoke its partitions in time.
    pub(in crate::group) fn revocation_timeout(&self, id: &str, member: &str, cx: &mut GroupCx<'_, '_>) {
        let is_late = |member: &Member| member.state == MemberState::UnrevokedPartitions && member.classic.is_none();
        self.drop_late(id, member, Timeout::Revocation, is_late, cx);
    }

    /// Removes a classic-protocol member that did not send JoinGroup or SyncGroup in time.
    pub(in crate::group) fn classic_timeout(&self, id: &str, member: &str, timeout: Timeout, cx: &mut GroupCx<'_, '_>) {
        self.drop_late(id, member, timeout, |member| member.classic.is_some(), cx);
    }

    fn drop_late(
        &self,
        id: &str,
        member: &str,
        timeout: Timeout,
        is_late: impl Fn(&Member) -> bool,
        cx: &mut GroupCx<'_, '_>,
    ) {
        let Some((id, group)) = self.consumers.get_key_value(id) else { return };
        if let Some(member) = group.members.get(member).filter(|member| is_late(member)) {
            events::member_expired(id, &member.id, timeout);
            let mut records = cx.records();
            let downgraded = group.drop_members(id, &[Arc::clone(&member.id)], "expired", &mut records, cx);
            write(records, downgraded, After::Nothing, cx);
        }
    }
}

impl ConsumerGroup {
    /// Writes the removal of the members in `gone`, which must not be empty. Downgrades the group if only
    /// classic-protocol members remain. `reason` is the verb for the log message.
    pub(super) fn drop_members(
        &self,
        id: &Arc<str>,
        gone: &[Arc<str>],
        reason: &str,
        records: &mut Records,
        cx: &mut GroupCx<'_, '_>,
    ) -> Option<Downgraded> {
        let mut writing = GroupWriter { group: id, records };
        if self.may_downgrade_without(gone, cx.settings()) {
            return Some(self.downgrade_without(id, gone, &mut writing, cx));
        }
        for member in gone {
            writing.remove_member(member);
            cancel_timers(id, member, cx);
        }
        let used = |regex: &str| self.members_with(None, gone).any(|member| member.regex == regex);
        for regex in self.regexes.keys().filter(|regex| !used(regex)) {
            writing.remove_regex(regex);
        }
        let hash = self.hash_of(self.members_with(None, gone), &*cx.settings().metadata);
        writing.epoch(self.epoch + 1, hash);
        events::consumer_rebalance_started(id, self.epoch + 1, format_args!("member {} {reason}", gone[0]));
        if self.members.len() == gone.len() {
            writing.target_epoch(self.epoch + 1, 0);
        }
        None
    }
}

/// Cancels all timers of a member.
pub(super) fn cancel_timers(group: &Arc<str>, member: &Arc<str>, cx: &mut GroupCx<'_, '_>) {
    let (group, member) = (|| Arc::clone(group), || Arc::clone(member));
    cx.cancel_timer(&Timer::ConsumerSession { group: group(), member: member() });
    cx.cancel_timer(&Timer::Revocation { group: group(), member: member() });
    cx.cancel_timer(&Timer::ClassicJoin { group: group(), member: member() });
    cx.cancel_timer(&Timer::ClassicSync { group: group(), member: member() });
}
