//! JoinGroup: admitting members and triggering rebalances.

use std::fmt::Arguments;
use std::sync::Arc;

use milena_protocol::ErrorCode;
use milena_protocol::messages::JoinGroupRequest;

use super::api::{GroupSettings, Join, Reply};
use super::classic::{ClassicGroup, Member, Protocols, State, join_error, sync_error};
use super::events::ClientReason;
use super::map::{Group, GroupType};
use super::{After, GroupCx, Groups, Timer, identity, stamp};
use crate::engine::Ticket;

/// How long a new member may wait in JoinGroup, ms. Such a member does not know its id, so it cannot send heartbeats.
const NEW_MEMBER_JOIN_TIMEOUT_MS: i32 = 5 * 60 * 1000;

/// Maximum length of a member id's prefix, bytes. With the UUID appended, the id must still fit a protocol string.
const MAX_NAME_BYTES: usize = i16::MAX as usize - "-00000000-0000-0000-0000-000000000000".len();

/// A new classic group, and the empty group of another type that it replaces, kept for a rollback if the write fails.
#[derive(Debug)]
pub struct Created {
    id: Arc<str>,
    replaced: Option<Group>,
}

/// A static member's previous state, kept to roll back the replacement if the write fails.
#[derive(Debug)]
pub struct Replaced {
    pub(super) group: Arc<str>,
    instance: String,
    old: Arc<str>,
    new: Arc<str>,
    protocols: Protocols,
    rebalance_timeout_ms: i32,
    session_timeout_ms: i32,
    skips_assignment: bool,
    leader_before: Option<Arc<str>>,
}

/// Validates the fields of a JoinGroup request.
///
/// # Errors
/// INVALID_GROUP_ID, INVALID_SESSION_TIMEOUT, or INVALID_REQUEST if the member id would not fit in a response.
pub fn check_join(request: &JoinGroupRequest<'_>, client_id: &str, settings: &GroupSettings) -> Result<(), ErrorCode> {
    if request.group_id.is_empty() {
        return Err(ErrorCode::INVALID_GROUP_ID);
    }
    if client_id.len().max(request.group_instance_id.as_deref().unwrap_or_default().len()) > MAX_NAME_BYTES {
        return Err(ErrorCode::INVALID_REQUEST);
    }
    let allowed = settings.min_session_timeout_ms..=settings.max_session_timeout_ms;
    if allowed.contains(&request.session_timeout_ms) { Ok(()) } else { Err(ErrorCode::INVALID_SESSION_TIMEOUT) }
}

impl Groups {
    /// Handles JoinGroup, and creates the classic group if necessary.
    pub(super) fn join(&mut self, ticket: Ticket, join: &Join<'_>, cx: &mut GroupCx<'_, '_>) {
        let member = &*join.request.member_id;
        if let Some(group) = self.group(&join.request.group_id) {
            group.handle_join(ticket, join, cx);
            return;
        }

        // A classic group can take the id of an empty consumer or Streams group, but never that of a share group.
        match self.groups.any(&join.request.group_id) {
            Some(Group::Consumer(group)) if !group.is_empty() => return self.handle_classic_join(ticket, join, cx),
            Some(group) if !group.is_empty() || matches!(group, Group::Share(_)) => {
                return cx.reply(ticket, Reply::Join(join_error("", ErrorCode::INCONSISTENT_GROUP_PROTOCOL)));
            }
            _ => {}
        }
        if !member.is_empty() {
            return cx.reply(ticket, Reply::Join(join_error(member, ErrorCode::UNKNOWN_MEMBER_ID)));
        }

        let id: Arc<str> = Arc::from(&*join.request.group_id);
        let mut group = ClassicGroup::new(Arc::clone(&id), stamp(cx.now()));
        let mut records = cx.records();
        if let Some(empty) = self.groups.any(&id) {
            empty.remove(&id, &mut records);
        }
        // The record describes the new, empty group, before any member has joined.
        group.put(|_| &[], &mut records);

        // The member joins before the record is committed. `not_created` rolls the group back if the write fails.
        group.handle_join(ticket, join, cx);
        let replaced = self.groups.insert(Arc::clone(&id), group.into_group());
        cx.write_state(records, After::Created(Box::new(Created { id, replaced })));
    }

    /// Rolls back the creation of a group whose record could not be written.
    pub(super) fn not_created(&mut self, created: Created, error: ErrorCode, cx: &mut GroupCx<'_, '_>) {
        let Created { id, replaced } = created;
        let Some(Group::Classic(mut group)) = self.groups.remove::<ClassicGroup>(&id) else { return };
        if let Some(replaced) = replaced {
            self.groups.insert(id, replaced);
        }

        for member in group.member_ids() {
            group.respond_to_join(&member, join_error("", error), cx);
            group.end_session(&member, cx);
        }
        cx.cancel_timer(&Timer::Join(Arc::clone(group.id())));
    }

    /// Completes a static member's replacement after the write, or rolls it back if the write failed.
    pub(super) fn replaced(&mut self, replaced: Replaced, outcome: Result<(), ErrorCode>, cx: &mut GroupCx<'_, '_>) {
        let Some(group) = self.group(&replaced.group) else { return };

        let leader_before = replaced.leader_before.as_deref().unwrap_or_default().to_owned();
        let mut response = group.joined(&replaced.new);
        match outcome {
            Ok(()) if replaced.skips_assignment => response.skip_assignment = group.is_leader(&replaced.new),
            // Report the previous leader id, so that the member does not compute a new assignment.
            Ok(()) => {
                response.leader = leader_before.into();
                response.members = Vec::new();
            }
            Err(error) => {
                response.error_code = error.0;
                response.leader = leader_before.into();
                response.member_id = "".into();
                response.members = Vec::new();
            }
        }
        group.respond_to_join(&replaced.new, response, cx);

        if outcome.is_err() {
            group.set_protocols(&replaced.new, replaced.protocols);
            if let Some(member) = group.member_mut(&replaced.new) {
                member.rebalance_timeout_ms = replaced.rebalance_timeout_ms;
                member.session_timeout_ms = replaced.session_timeout_ms;
            }
            group.replace_static(&replaced.instance, &replaced.new, Arc::clone(&replaced.old), cx);
            group.renew_session(&replaced.old, cx);
        }
    }
}

impl ClassicGroup {
    fn handle_join(&mut self, ticket: Ticket, join: &Join<'_>, cx: &mut GroupCx<'_, '_>) {
        let request = &join.request;
        let member = &*request.member_id;

        // A static member that has restarted takes the place of its former id.
        let instance = request.group_instance_id.as_deref().filter(|_| member.is_empty());
        let place = instance.and_then(|instance| self.static_member(instance)).map_or(member, |id| &**id);
        if !self.accepts(place, cx.settings().max_size) {
            self.remove(member);
            return cx.reply(ticket, Reply::Join(join_error("", ErrorCode::GROUP_MAX_SIZE_REACHED)));
        }
        if !self.supports(&request.protocol_type, &request.protocols) {
            return cx.reply(ticket, Reply::Join(join_error(member, ErrorCode::INCONSISTENT_GROUP_PROTOCOL)));
        }

        if member.is_empty() {
            return self.join_new(ticket, join, cx);
        }

        if self.is_pending(member) {
            // Pending ids are handed out only to dynamic members.
            if request.group_instance_id.is_some() {
                return cx.reply(ticket, Reply::Join(join_error("", ErrorCode::UNKNOWN_SERVER_ERROR)));
            }
            return self.add_joining(ticket, Arc::from(member), join, cx);
        }

        match self.check_member(identity(member, request.group_instance_id.as_deref())) {
            Ok(()) => self.join_again(ticket, request, cx),
            Err(error) => cx.reply(ticket, Reply::Join(join_error(member, error))),
        }
    }

    /// Whether the group's size limit admits this member.
    fn accepts(&self, member: &str, max_size: usize) -> bool {
        match self.state() {
            State::Empty => true,
            // Count only the members that have rejoined. The others may be rejected.
            State::PreparingRebalance => {
                self.member(member).is_some_and(|member| member.join.is_some()) || self.awaiting_joins() < max_size
            }
            State::CompletingRebalance | State::Stable => self.member(member).is_some() || self.len() < max_size,
        }
    }

    /// Handles a JoinGroup without a member id.
    fn join_new(&mut self, ticket: Ticket, join: &Join<'_>, cx: &mut GroupCx<'_, '_>) {
        let request = &join.request;
        let name = request.group_instance_id.as_deref().unwrap_or(join.client_id);
        let id: Arc<str> = format!("{name}-{}", hyphenated(&cx.random_id().to_bytes())).into();

        match request.group_instance_id.as_deref() {
            Some(instance) => match self.static_member(instance).cloned() {
                Some(old) => self.replace_static_member(ticket, instance, &old, id, join, cx),
                None => self.add_joining(ticket, id, join, cx),
            },
            None if join.requires_member_id => {
                self.add_pending(Arc::clone(&id));
                self.start_session(&id, request.session_timeout_ms, cx);
                cx.reply(ticket, Reply::Join(join_error(&id, ErrorCode::MEMBER_ID_REQUIRED)));
            }
            None => self.add_joining(ticket, id, join, cx),
        }
    }

    fn add_joining(&mut self, ticket: Ticket, id: Arc<str>, join: &Join<'_>, cx: &mut GroupCx<'_, '_>) {
        let request = &join.request;
        self.add(Member {
            id: Arc::clone(&id),
            instance: request.group_instance_id.as_deref().map(str::to_owned),
            client_id: join.client_id.to_owned(),
            client_host: join.client_host.to_owned(),
            rebalance_timeout_ms: request.rebalance_timeout_ms,
            session_timeout_ms: request.session_timeout_ms,
            protocol_type: request.protocol_type.to_string(),
            protocols: Protocols::of(&request.protocols),
            assignment: Vec::new(),
            join: Some(ticket),
            sync: None,
            is_new: true,
        });

        self.start_session(&id, NEW_MEMBER_JOIN_TIMEOUT_MS, cx);
        self.rebalance_with_members(format_args!("member {id} joined{}", ClientReason(&request.reason)), cx);
    }

    /// Handles a JoinGroup from a known member.
    fn join_again(&mut self, ticket: Ticket, request: &JoinGroupRequest<'_>, cx: &mut GroupCx<'_, '_>) {
        let member = &*request.member_id;
        let protocols = Protocols::of(&request.protocols);
        let unchanged = self.member(member).is_some_and(|member| member.protocols == protocols);

        let rejoins = match self.state() {
            State::Empty => return cx.reply(ticket, Reply::Join(join_error(member, ErrorCode::UNKNOWN_MEMBER_ID))),
            State::PreparingRebalance => true,
            // The member may just have missed the response.
            State::CompletingRebalance => !unchanged,
            // The leader rejoins to rebalance for changes that only it can see.
            State::Stable => !unchanged || self.is_leader(member),
        };
        if !rejoins {
            return cx.reply(ticket, Reply::Join(self.joined(member)));
        }

        self.update(member, protocols, request);
        self.await_join(member, ticket, cx);
        let reason = if unchanged { "as the leader" } else { "with changed metadata" };
        self.rebalance_with_members(
            format_args!("member {member} rejoined {reason}{}", ClientReason(&request.reason)),
            cx,
        );
    }

    fn update(&mut self, member: &str, protocols: Protocols, request: &JoinGroupRequest<'_>) {
        self.set_protocols(member, protocols);
        if let Some(member) = self.member_mut(member) {
            member.rebalance_timeout_ms = request.rebalance_timeout_ms;
            member.session_timeout_ms = request.session_timeout_ms;
        }
    }

    /// Gives a new member id to a static member that rejoined without one. A stable group whose protocol stays the same
    /// does not rebalance.
    fn replace_static_member(
        &mut self,
        ticket: Ticket,
        instance: &str,
        old: &Arc<str>,
        new: Arc<str>,
        join: &Join<'_>,
        cx: &mut GroupCx<'_, '_>,
    ) {
        let leader_before = self.leader().cloned();
        self.replace_static(instance, old, Arc::clone(&new), cx);

        // The previous values are needed for a rollback.
        let Some(member) = self.member(&new) else { return };
        let rebalance_timeout_ms = member.rebalance_timeout_ms;
        let session_timeout_ms = member.session_timeout_ms;
        let protocols = member.protocols.clone();

        self.renew_session(&new, cx);
        self.update(&new, Protocols::of(&join.request.protocols), &join.request);
        self.await_join(&new, ticket, cx);

        match self.state() {
            // No rebalance will record the new member id, so it is written here, and the response waits for it.
            State::Stable if self.keeps_protocol() => {
                let mut records = cx.records();
                self.put(|member| &member.assignment, &mut records);
                let replaced = Replaced {
                    group: Arc::clone(self.id()),
                    instance: instance.to_owned(),
                    old: Arc::clone(old),
                    new,
                    protocols,
                    rebalance_timeout_ms,
                    session_timeout_ms,
                    skips_assignment: join.skips_assignment,
                    leader_before,
                };
                cx.write_state(records, After::Replaced(replaced));
            }
            // The leader may be assigning to the old id.
            State::Stable | State::CompletingRebalance => {
                let emptied = self.prepare_rebalance(
                    format_args!("static member {instance} rejoined{}", ClientReason(&join.request.reason)),
                    cx,
                );
                debug_assert!(emptied.is_none(), "a group with a member is not empty");
            }
            State::PreparingRebalance | State::Empty => {
                let emptied = self.maybe_complete_join(cx);
                debug_assert!(emptied.is_none(), "a group with a member is not empty");
            }
        }
    }

    fn rebalance_with_members(&mut self, reason: Arguments<'_>, cx: &mut GroupCx<'_, '_>) {
        let emptied = self.rebalance(reason, cx);
        debug_assert!(emptied.is_none(), "a group with a member is not empty");
    }

    /// Changes a static member's id. Requests pending under the old id get FENCED_INSTANCE_ID.
    fn replace_static(&mut self, instance: &str, old: &str, new: Arc<str>, cx: &mut GroupCx<'_, '_>) {
        self.respond_to_join(old, join_error(old, ErrorCode::FENCED_INSTANCE_ID), cx);
        self.respond_to_sync(old, sync_error(ErrorCode::FENCED_INSTANCE_ID), cx);
        self.rename(instance, old, new);
    }
}

/// Formats an id like Java's `UUID.toString`.
fn hyphenated(id: &[u8; 16]) -> String {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    format!("{}-{}-{}-{}-{}", hex(&id[..4]), hex(&id[4..6]), hex(&id[6..8]), hex(&id[8..10]), hex(&id[10..]))
}
