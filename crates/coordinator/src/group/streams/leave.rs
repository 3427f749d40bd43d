//! Removal of members that leave or time out.

use std::sync::Arc;

use milena_protocol::messages::{
    StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse, StreamsGroupMetadataValue,
};

use super::{GroupWriter, Member, StreamsGroup, StreamsReply, Tasks};
use crate::engine::Ticket;
use crate::group::events::{self, Timeout};
use crate::group::membership::{JOIN, LEAVE_TEMPORARILY, cancel_timers, owned_str};
use crate::group::{After, GroupCx, GroupError, Groups, Reply};

impl Groups {
    pub(in crate::group) fn streams_member_timeout(
        &mut self,
        id: &Arc<str>,
        member: &Arc<str>,
        timeout: Timeout,
        cx: &mut GroupCx<'_, '_>,
    ) {
        let Some(group) = self.groups.get_mut::<StreamsGroup>(id) else { return };
        match group.members.get(member) {
            Some(known) if timeout == Timeout::Session || !known.revoking.is_empty() => {
                events::member_expired(id, member, timeout);
                group.remove_member(id, member, After::Nothing, cx);
            }
            Some(_) => {}
            // The records of its join were not written.
            None => group.forget(member),
        }
    }
}

impl StreamsGroup {
    /// Handles a leave heartbeat. A static member may leave temporarily, and keeps its tasks until its session expires.
    pub(super) fn leave(
        &mut self,
        ticket: Ticket,
        request: &StreamsGroupHeartbeatRequest<'_>,
        cx: &mut GroupCx<'_, '_>,
    ) -> Result<(), GroupError> {
        let id = Arc::<str>::from(&*request.group_id);
        let member_id = Arc::<str>::from(&*request.member_id);

        // A member that has been fenced can still stop the application.
        if request.shutdown_application && !self.is_empty() && self.shutdown_requester.is_none() {
            self.shutdown_requester = Some(Arc::clone(&member_id));
        }

        let member = self.member(&id, &member_id, request.instance_id.as_deref())?;
        let response = StreamsGroupHeartbeatResponse {
            member_id: owned_str(&member_id),
            member_epoch: request.member_epoch,
            ..Default::default()
        };
        let reply = StreamsReply { response, endpoints: None, missing_topics: Vec::new() };
        let after = After::Reply(ticket, Reply::StreamsHeartbeat(Box::new(reply)));

        if request.member_epoch == LEAVE_TEMPORARILY {
            let mut left = Member { epoch: LEAVE_TEMPORARILY, revoking: Tasks::new(), ..Member::clone(member) };
            for since in left.active_since.values_mut() {
                *since = JOIN;
            }
            let mut records = cx.records();
            GroupWriter::new(&id, &mut records).current(&member_id, &left);
            cx.write(records, after);
        } else {
            events::member_left(&id, &member_id);
            self.remove_member(&id, &member_id, after, cx);
        }
        Ok(())
    }

    fn remove_member(&self, id: &Arc<str>, member: &Arc<str>, after: After, cx: &mut GroupCx<'_, '_>) {
        let mut records = cx.records();
        let mut writer = GroupWriter::new(id, &mut records);
        writer.remove_member(member);

        let epoch = self.epochs.group + 1;
        writer.epoch(&StreamsGroupMetadataValue { epoch, ..self.recorded.clone() });
        // An empty group has nothing to assign. The timestamp 0 exempts its next member from the assignment interval.
        if self.members.len() == 1 {
            writer.target_epoch(epoch, 0);
        }
        events::rebalance_started::<Self>(id, epoch, format_args!("member {member} was removed"));

        cancel_timers(id, member, cx);
        cx.write(records, after);
    }

    /// Drops a member from memory. A request to shut down ends with the last member.
    pub(super) fn forget(&mut self, member: &str) {
        self.release(member);
        self.members.remove(member);
        self.offsets.remove(member);
        if self.is_empty() {
            self.shutdown_requester = None;
        }
    }
}
