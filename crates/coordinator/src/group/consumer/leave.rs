//! Removal of members that leave or time out.

use std::sync::Arc;

use milena_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};

use super::heartbeat::{Outcome, is_static_member};
use super::member::{Member, Owned};
use super::migrate::{Downgraded, write};
use super::{ConsumerGroup, GroupWriter};
use crate::group::events::{self, Timeout};
use crate::group::membership::{LEAVE_TEMPORARILY, MemberState, cancel_timers, unknown_member};
use crate::group::{After, GroupCx, GroupError, Groups};
use crate::records::Records;

impl Groups {
    /// Handles a leave heartbeat. A static member may leave temporarily and keeps its partitions until its session
    /// expires.
    pub(super) fn handle_consumer_leave(
        &self,
        request: &ConsumerGroupHeartbeatRequest<'_>,
        records: &mut Records,
        cx: &mut GroupCx<'_, '_>,
    ) -> Result<Outcome, GroupError> {
        let (id, member_id) = (&Arc::<str>::from(&*request.group_id), &*request.member_id);
        let group = self.groups.require::<ConsumerGroup>(id)?;
        let member = match request.instance_id.as_deref() {
            Some(instance) => is_static_member(group.static_member(instance), member_id, instance)?,
            None => group.members.get(member_id).ok_or_else(|| unknown_member(id, member_id))?,
        };
        let downgraded = if request.member_epoch == LEAVE_TEMPORARILY {
            let left = Member { epoch: LEAVE_TEMPORARILY, revoking: Owned::new(), ..member.clone() };
            GroupWriter::new(id, records).current(&left);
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
}

impl ConsumerGroup {
    pub(in crate::group) fn member_timeout(
        &self,
        id: &Arc<str>,
        member: &Arc<str>,
        timeout: Timeout,
        cx: &mut GroupCx<'_, '_>,
    ) {
        let is_late = |member: &Member| match timeout {
            Timeout::Session => true,
            Timeout::Revocation => member.state == MemberState::Unrevoked && member.classic.is_none(),
            Timeout::Join | Timeout::Sync => member.classic.is_some(),
        };
        if self.members.get(member).is_some_and(is_late) {
            events::member_expired(id, member, timeout);
            let mut records = cx.records();
            let downgraded = self.drop_members(id, &[Arc::clone(member)], "expired", &mut records, cx);
            write(records, downgraded, After::Nothing, cx);
        }
    }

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
        let mut writing = GroupWriter::new(id, records);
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
        writing.epoch(self.epochs.group + 1, hash);
        events::rebalance_started::<ConsumerGroup>(
            id,
            self.epochs.group + 1,
            format_args!("member {} {reason}", gone[0]),
        );
        if self.members.len() == gone.len() {
            writing.target_epoch(self.epochs.group + 1, 0);
        }
        None
    }
}
