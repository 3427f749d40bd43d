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
    /// A static member may leave temporarily. It keeps its tasks until its session expires.
    pub(super) fn leave(
        &mut self,
        ticket: Ticket,
        request: &StreamsGroupHeartbeatRequest<'_>,
        cx: &mut GroupCx<'_, '_>,
    ) -> Result<(), GroupError> {
        let (id, member_id) = (Arc::<str>::from(&*request.group_id), Arc::<str>::from(&*request.member_id));
        // A member that has been fenced can still stop the application.
        if request.shutdown_application && !self.is_empty() {
            self.shutdown_requester.get_or_insert_with(|| Arc::clone(&member_id));
        }
        let member = self.member(&id, &member_id, request.instance_id.as_deref())?;
        let response = StreamsGroupHeartbeatResponse {
            member_id: owned_str(&member_id),
            member_epoch: request.member_epoch,
            ..Default::default()
        };
        let after = After::Reply(
            ticket,
            Reply::StreamsHeartbeat(Box::new(StreamsReply { response, missing_topics: Vec::new() })),
        );
        if request.member_epoch == LEAVE_TEMPORARILY {
            let mut left = Member { epoch: LEAVE_TEMPORARILY, revoking: Tasks::new(), ..member.clone() };
            left.active_since.values_mut().for_each(|since| *since = JOIN);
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
        let (mut records, epoch) = (cx.records(), self.epochs.group + 1);
        let mut writer = GroupWriter::new(id, &mut records);
        writer.remove_member(member);
        writer.epoch(&StreamsGroupMetadataValue { epoch, ..self.recorded.clone() });
        if self.members.len() == 1 {
            writer.target_epoch(epoch, 0);
        }
        events::rebalance_started::<Self>(id, epoch, format_args!("member {member} was removed"));
        cancel_timers(id, member, cx);
        cx.write(records, after);
    }

    pub(super) fn forget(&mut self, member: &str) {
        self.members.remove(member);
        self.offsets.remove(member);
        if self.is_empty() {
            self.shutdown_requester = None;
        }
    }
}
