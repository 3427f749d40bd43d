//! Removal of members that leave or time out.

use std::sync::Arc;

use milena_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};

use super::heartbeat::{Outcome, check_static_member};
use super::member::{Member, Owned};
use super::migrate::{Downgraded, write};
use super::{Change, ConsumerGroup, GroupWriter};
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
        let id = &Arc::<str>::from(&*request.group_id);
        let member_id = &*request.member_id;
        let group = self.groups.require::<ConsumerGroup>(id)?;
        let member = match request.instance_id.as_deref() {
            Some(instance) => check_static_member(group.static_member(instance), member_id, instance)?,
            None => group.members.get(member_id).ok_or_else(|| unknown_member(id, member_id))?,
        };

        let downgraded = if request.member_epoch == LEAVE_TEMPORARILY {
            let left = Member { epoch: LEAVE_TEMPORARILY, revoking: Owned::new(), ..member.clone() };
            GroupWriter::new(id, records).current(&left);
            None
        } else {
            events::member_left(id, &member.id);
            group.drop_members(id, &[member], "left", records, cx)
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
    /// Removes a member whose timer has fired, unless the deadline does not apply to its current state and protocol.
    pub(in crate::group) fn member_timeout(
        &self,
        id: &Arc<str>,
        member: &Arc<str>,
        timeout: Timeout,
        cx: &mut GroupCx<'_, '_>,
    ) {
        let Some(known) = self.members.get(member) else { return };
        let is_late = match timeout {
            Timeout::Session => true,
            Timeout::Revocation => known.state == MemberState::Unrevoked && known.classic.is_none(),
            Timeout::Join | Timeout::Sync => known.classic.is_some(),
        };
        if !is_late {
            return;
        }

        events::member_expired(id, member, timeout);
        let mut records = cx.records();
        let downgraded = self.drop_members(id, &[known], "expired", &mut records, cx);
        write(records, downgraded, After::Nothing, cx);
    }

    /// Writes the removal of the members in `gone`, which must not be empty. Downgrades the group if only
    /// classic-protocol members remain. `reason` is the verb for the log message.
    pub(super) fn drop_members(
        &self,
        id: &Arc<str>,
        gone: &[&Member],
        reason: &str,
        records: &mut Records,
        cx: &mut GroupCx<'_, '_>,
    ) -> Option<Downgraded> {
        debug_assert!(!gone.is_empty(), "no member of group {id} has {reason}");

        let mut writer = GroupWriter::new(id, records);
        if self.may_downgrade_without(gone, cx.settings()) {
            return Some(self.downgrade_without(id, gone, &mut writer, cx));
        }

        for member in gone {
            writer.remove_member(&member.id);
            cancel_timers(id, &member.id, cx);
        }

        let change = Change { removed: gone, added: None };
        let (unused, _) = self.subscriptions.expression_changes(change);
        let is_used = |regex: &String| self.subscriptions.has_expression(regex) && !unused.contains(regex);
        for regex in self.subscriptions.resolved().keys().filter(|regex| !is_used(regex)) {
            writer.remove_regex(regex);
        }

        let epoch = self.epochs.group + 1;
        writer.epoch(epoch, self.subscriptions.hash(change, &*cx.settings().metadata));
        events::rebalance_started::<ConsumerGroup>(id, epoch, format_args!("member {} {reason}", gone[0].id));

        // An empty group has nothing to assign. The timestamp 0 exempts its next member from the assignment interval.
        if self.members.len() == gone.len() {
            writer.target_epoch(epoch, 0);
        }
        None
    }
}
