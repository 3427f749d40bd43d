//! SyncGroup: the leader submits the assignment, and the followers fetch theirs.

use std::collections::BTreeMap;
use std::sync::Arc;

use milena_protocol::ErrorCode;
use milena_protocol::messages::SyncGroupRequest;

use super::api::Reply;
use super::classic::{ClassicGroup, State, sync_error};
use super::map::Group;
use super::{After, GroupCx, Groups, identity};
use crate::engine::Ticket;

/// The leader's assignment, waiting for its record to commit.
#[derive(Debug)]
pub struct Assigned {
    pub(super) group: Arc<str>,
    generation: i32,
    assignment: BTreeMap<String, Vec<u8>>,
}

impl Groups {
    pub(super) fn sync(&mut self, ticket: Ticket, request: &SyncGroupRequest<'_>, cx: &mut GroupCx<'_, '_>) {
        match self.groups.any(&request.group_id) {
            Some(Group::Consumer(_)) => return self.handle_classic_sync(ticket, request, cx),
            Some(Group::Share(_) | Group::Streams(_)) => {
                return cx.reply(ticket, Reply::Sync(sync_error(ErrorCode::INCONSISTENT_GROUP_PROTOCOL)));
            }
            Some(Group::Classic(_)) | None => {}
        }

        let Some(group) = self.group(&request.group_id).filter(|group| !group.is_empty()) else {
            return cx.reply(ticket, Reply::Sync(sync_error(ErrorCode::UNKNOWN_MEMBER_ID)));
        };
        if let Err(error) = group.check_sync(request) {
            return cx.reply(ticket, Reply::Sync(sync_error(error)));
        }

        let member = &*request.member_id;
        match group.state() {
            State::CompletingRebalance => {
                group.await_sync(member, ticket, cx);
                group.note_synced(member, cx);
                // The members get the first assignment once it is committed, so the log must not end with another.
                if group.is_leader(member) && group.begin_assignment() {
                    group.store_assignment(request, cx);
                }
            }
            State::Stable => {
                group.note_synced(member, cx);
                let response = group.assigned_to(member);
                cx.reply(ticket, Reply::Sync(response));
            }
            State::PreparingRebalance | State::Empty => {
                cx.reply(ticket, Reply::Sync(sync_error(ErrorCode::REBALANCE_IN_PROGRESS)));
            }
        }
    }

    /// Handles the outcome of the assignment's write, unless the group's state or generation has changed since.
    pub(super) fn assigned(&mut self, assigned: Assigned, outcome: Result<(), ErrorCode>, cx: &mut GroupCx<'_, '_>) {
        let Some(group) = self.group(&assigned.group) else { return };
        if group.state() != State::CompletingRebalance || group.generation() != assigned.generation {
            return;
        }

        match outcome {
            Ok(()) => {
                let mut assignment = assigned.assignment;
                group.complete_assignment(|member| assignment.remove(member).unwrap_or_default(), cx);
            }
            Err(error) => {
                group.reject_assignment(error, cx);
                let emptied = group.rebalance(format_args!("storing the assignment failed with {}", error.name()), cx);
                debug_assert!(emptied.is_none(), "a group with members is not empty");
            }
        }
    }
}

impl ClassicGroup {
    fn check_sync(&self, request: &SyncGroupRequest<'_>) -> Result<(), ErrorCode> {
        self.check_member(identity(&request.member_id, request.group_instance_id.as_deref()))?;
        if request.generation_id != self.generation() {
            return Err(ErrorCode::ILLEGAL_GENERATION);
        }

        let differs = |requested: Option<&str>, known: Option<&str>| {
            requested.zip(known).is_some_and(|(requested, known)| requested != known)
        };
        if differs(request.protocol_type.as_deref(), self.protocol_type())
            || differs(request.protocol_name.as_deref(), self.protocol_name())
        {
            return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
        }
        Ok(())
    }

    /// Writes the leader's assignment. The members get it in [`Groups::assigned`], once the record is committed.
    fn store_assignment(&self, request: &SyncGroupRequest<'_>, cx: &mut GroupCx<'_, '_>) {
        let assignment = request.assignments.iter();
        let assignment = assignment
            .map(|given| (given.member_id.to_string(), given.assignment.to_vec()))
            .collect::<BTreeMap<_, _>>();

        let mut records = cx.records();
        self.put(|member| assignment.get(&*member.id).map(Vec::as_slice).unwrap_or_default(), &mut records);
        let assigned = Assigned { group: Arc::clone(self.id()), generation: self.generation(), assignment };
        cx.write_state(records, After::Assigned(assigned));

        // The followers have waited for the leader. From here on they wait for the commit, so its timeout applies.
        for ticket in self.waiting_followers() {
            cx.await_commit(ticket);
        }
    }
}
