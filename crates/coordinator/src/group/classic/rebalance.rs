//! The rebalance of a classic group: members join, the leader assigns, and members fetch their assignments.

use std::fmt::Arguments;
use std::sync::Arc;

use milena_protocol::ErrorCode;
use milena_protocol::messages::{JoinGroupResponse, SyncGroupResponse};

use super::{ClassicGroup, InitialRebalance, Member, State};
use crate::engine::Ticket;
use crate::group::api::Reply;
use crate::group::events::Timeout;
use crate::group::{GroupCx, Timer, events, stamp};
use crate::records::Records;

impl ClassicGroup {
    /// Starts the session timers after loading. A group above the size limit is rebalanced, so that members can commit
    /// offsets before some are rejected.
    pub(in crate::group) fn loaded(&mut self, cx: &mut GroupCx<'_, '_>) {
        for member in self.members.keys() {
            self.renew_session(member, cx);
        }
        if self.members.len() > cx.settings().max_size {
            // No member has joined yet, so the rebalance cannot complete here.
            self.prepare_rebalance(format_args!("the group has more members than group.max.size"), cx);
        }
    }

    fn enter(&mut self, state: State, cx: &GroupCx<'_, '_>) {
        self.state = state;
        self.state_since = stamp(cx.now());
    }

    fn join_timer(&self) -> Timer {
        Timer::Join(Arc::clone(&self.id))
    }

    fn sync_timer(&self) -> Timer {
        Timer::Sync(Arc::clone(&self.id))
    }

    /// The largest rebalance timeout of all members, ms.
    fn rebalance_timeout_ms(&self) -> i32 {
        self.members.values().map(|member| member.rebalance_timeout_ms).max().unwrap_or(0).max(0)
    }

    fn all_have_joined(&self) -> bool {
        self.members.len() == self.awaiting_joins && self.pending_joins.is_empty()
    }

    /// Starts or advances a rebalance. Returns the group's record if the group became empty.
    pub(in crate::group) fn rebalance(&mut self, reason: Arguments<'_>, cx: &mut GroupCx<'_, '_>) -> Option<Records> {
        match self.state {
            State::PreparingRebalance => self.maybe_complete_join(cx),
            State::Empty | State::CompletingRebalance | State::Stable => self.prepare_rebalance(reason, cx),
        }
    }

    /// Enters PreparingRebalance and waits for members to join. Returns the group's record if the group became empty.
    pub(in crate::group) fn prepare_rebalance(
        &mut self,
        reason: Arguments<'_>,
        cx: &mut GroupCx<'_, '_>,
    ) -> Option<Records> {
        events::classic_rebalance_started(&self.id, self.generation, reason);

        // The current generation's sync phase ends, whether it is complete or not.
        if self.state == State::CompletingRebalance {
            self.reject_assignment(ErrorCode::REBALANCE_IN_PROGRESS, cx);
        }
        self.pending_syncs.clear();
        cx.cancel_timer(&self.sync_timer());

        let was_empty = self.state == State::Empty;
        self.enter(State::PreparingRebalance, cx);

        // A group that was empty waits for further members, so that those that start together share one rebalance.
        if was_empty {
            let delay_ms = cx.settings().initial_rebalance_delay_ms;
            let remaining_ms = (self.rebalance_timeout_ms() - delay_ms).max(0);
            self.initial = Some(InitialRebalance { delay_ms, remaining_ms, member_added: false });
            cx.set_timer(self.join_timer(), delay_ms.into());
            return None;
        }

        if self.all_have_joined() {
            return self.complete_join(cx);
        }
        cx.set_timer(self.join_timer(), self.rebalance_timeout_ms().into());
        None
    }

    /// Completes the join phase if all members have joined, except during the initial rebalance delay.
    pub(in crate::group) fn maybe_complete_join(&mut self, cx: &mut GroupCx<'_, '_>) -> Option<Records> {
        let complete = self.state == State::PreparingRebalance && self.initial.is_none() && self.all_have_joined();
        if complete { self.complete_join(cx) } else { None }
    }

    /// Completes the join phase after a member's removal if all others have joined, even during the initial delay.
    pub(in crate::group) fn after_removal(&mut self, cx: &mut GroupCx<'_, '_>) -> Option<Records> {
        let complete = self.state == State::PreparingRebalance && self.all_have_joined();
        if complete { self.complete_join(cx) } else { None }
    }

    /// Handles the join timer: extends the initial delay or completes the join phase.
    pub(in crate::group) fn join_timeout(&mut self, cx: &mut GroupCx<'_, '_>) -> Option<Records> {
        if self.state != State::PreparingRebalance {
            return None;
        }

        // The initial delay is extended while members keep joining, until the rebalance timeout is used up.
        let max_delay_ms = cx.settings().initial_rebalance_delay_ms;
        let timer = self.join_timer();
        if let Some(initial) = &mut self.initial
            && initial.member_added
            && initial.remaining_ms != 0
        {
            let delay_ms = max_delay_ms.min(initial.remaining_ms);
            let remaining_ms = (initial.remaining_ms - initial.delay_ms).max(0);
            *initial = InitialRebalance { delay_ms, remaining_ms, member_added: false };
            cx.set_timer(timer, delay_ms.into());
            return None;
        }

        self.complete_join(cx)
    }

    /// Begins the next generation with the members that have joined. Static members stay even when they have not.
    fn complete_join(&mut self, cx: &mut GroupCx<'_, '_>) -> Option<Records> {
        cx.cancel_timer(&self.join_timer());
        self.initial = None;

        let late = self.members.values().filter(|member| member.join.is_none() && member.instance.is_none());
        let late: Vec<_> = late.map(|member| Arc::clone(&member.id)).collect();
        for member in late {
            events::member_expired(&self.id, &member, Timeout::Join);
            self.remove(&member);
            self.end_session(&member, cx);
        }

        if !self.elect_joined_leader() && !self.members.is_empty() {
            // No member has joined. Unresponsive members are removed when their sessions expire.
            cx.set_timer(self.join_timer(), self.rebalance_timeout_ms().into());
            return None;
        }

        self.generation = self.generation.wrapping_add(1);
        self.protocol_name = self.select_protocol();
        self.subscribed = self.read_subscriptions();
        self.pending_syncs.clear();
        events::classic_rebalance_completed(&self.id, self.generation, self.members.len());

        // No leader will submit an assignment for an empty generation, so its record is written here.
        if self.members.is_empty() {
            self.enter(State::Empty, cx);
            let mut records = cx.records();
            self.put(|_| &[], &mut records);
            return Some(records);
        }

        self.enter(State::CompletingRebalance, cx);
        self.respond_to_joins(cx);
        cx.set_timer(self.sync_timer(), self.rebalance_timeout_ms().into());
        None
    }

    /// Ensures that the leader is a member that has joined. Returns false if none has.
    fn elect_joined_leader(&mut self) -> bool {
        let has_joined = |member: &Member| member.join.is_some();
        let Some(leader) = &self.leader else { return false };
        if self.members.get(leader).is_some_and(has_joined) {
            return true;
        }

        let Some(joined) = self.members.values().find(|member| has_joined(member)) else { return false };
        self.leader = Some(Arc::clone(&joined.id));
        true
    }

    /// Completes all pending JoinGroup requests, and expects a SyncGroup from every member.
    fn respond_to_joins(&mut self, cx: &mut GroupCx<'_, '_>) {
        for id in self.member_ids() {
            let response = self.joined(&id);
            self.respond_to_join(&id, response, cx);
            self.renew_session(&id, cx);
            if let Some(member) = self.members.get_mut(&id) {
                member.is_new = false;
            }
            self.pending_syncs.insert(id);
        }
    }

    /// The JoinGroup response for a member of this generation.
    pub(in crate::group) fn joined(&self, member: &str) -> JoinGroupResponse<'static> {
        JoinGroupResponse {
            generation_id: self.generation,
            protocol_type: self.protocol_type().map(|name| name.to_owned().into()),
            protocol_name: self.protocol_name().map(|name| name.to_owned().into()),
            leader: self.leader().map(|leader| leader.to_string()).unwrap_or_default().into(),
            member_id: member.to_owned().into(),
            members: if self.is_leader(member) { self.members_for_leader() } else { Vec::new() },
            ..Default::default()
        }
    }

    /// Parks a member's JoinGroup. An earlier pending one, from another connection, gets REBALANCE_IN_PROGRESS.
    pub(in crate::group) fn await_join(&mut self, member: &str, ticket: Ticket, cx: &mut GroupCx<'_, '_>) {
        self.respond_to_join(member, join_error(member, ErrorCode::REBALANCE_IN_PROGRESS), cx);
        if let Some(member) = self.members.get_mut(member) {
            member.join = Some(ticket);
            self.awaiting_joins += 1;
        }
    }

    /// Completes a member's pending JoinGroup, if any.
    pub(in crate::group) fn respond_to_join(
        &mut self,
        member: &str,
        response: JoinGroupResponse<'static>,
        cx: &mut GroupCx<'_, '_>,
    ) {
        if let Some(ticket) = self.members.get_mut(member).and_then(|member| member.join.take()) {
            self.awaiting_joins -= 1;
            cx.reply(ticket, Reply::Join(response));
        }
    }

    /// Parks a member's SyncGroup. An earlier pending one, from another connection, gets REBALANCE_IN_PROGRESS.
    pub(in crate::group) fn await_sync(&mut self, member: &str, ticket: Ticket, cx: &mut GroupCx<'_, '_>) {
        if let Some(before) = self.members.get_mut(member).and_then(|member| member.sync.replace(ticket)) {
            cx.reply(before, Reply::Sync(sync_error(ErrorCode::REBALANCE_IN_PROGRESS)));
        }
    }

    /// The followers' pending SyncGroup requests.
    pub(in crate::group) fn waiting_followers(&self) -> impl Iterator<Item = Ticket> {
        self.members.values().filter(|member| !self.is_leader(&member.id)).filter_map(|member| member.sync)
    }

    /// Completes a member's pending SyncGroup. Returns whether there was one.
    pub(in crate::group) fn respond_to_sync(
        &mut self,
        member: &str,
        response: SyncGroupResponse<'static>,
        cx: &mut GroupCx<'_, '_>,
    ) -> bool {
        let Some(ticket) = self.members.get_mut(member).and_then(|member| member.sync.take()) else { return false };
        cx.reply(ticket, Reply::Sync(response));
        true
    }

    /// Records that a member has sent SyncGroup.
    pub(in crate::group) fn note_synced(&mut self, member: &str, cx: &mut GroupCx<'_, '_>) {
        self.pending_syncs.remove(member);
        if self.pending_syncs.is_empty() {
            cx.cancel_timer(&self.sync_timer());
        }
    }

    /// Handles the sync timer: removes the members that have not sent SyncGroup.
    pub(in crate::group) fn sync_timeout(&mut self, cx: &mut GroupCx<'_, '_>) -> Option<Records> {
        let late = std::mem::take(&mut self.pending_syncs);
        if late.is_empty() || !matches!(self.state, State::CompletingRebalance | State::Stable) {
            return None;
        }

        for member in late {
            events::member_expired(&self.id, &member, Timeout::Sync);
            self.remove(&member);
            self.end_session(&member, cx);
        }
        self.prepare_rebalance(format_args!("members did not send SyncGroup in time"), cx)
    }

    /// Applies the assignment, completes all pending SyncGroup requests and enters Stable.
    pub(in crate::group) fn complete_assignment(
        &mut self,
        mut assignment: impl FnMut(&str) -> Vec<u8>,
        cx: &mut GroupCx<'_, '_>,
    ) {
        for id in self.member_ids() {
            if let Some(member) = self.members.get_mut(&id) {
                member.assignment = assignment(&id);
            }
            let response = self.assigned_to(&id);
            if self.respond_to_sync(&id, response, cx) {
                self.renew_session(&id, cx);
            }
        }
        self.enter(State::Stable, cx);
    }

    /// Clears the assignment and fails all pending SyncGroup requests with `error`.
    pub(in crate::group) fn reject_assignment(&mut self, error: ErrorCode, cx: &mut GroupCx<'_, '_>) {
        for id in self.member_ids() {
            if let Some(member) = self.members.get_mut(&id) {
                member.assignment.clear();
            }
            if self.respond_to_sync(&id, sync_error(error), cx) {
                self.renew_session(&id, cx);
            }
        }
    }

    /// The SyncGroup response with a member's assignment.
    pub(in crate::group) fn assigned_to(&self, member: &str) -> SyncGroupResponse<'static> {
        SyncGroupResponse {
            protocol_type: self.protocol_type().map(|name| name.to_owned().into()),
            protocol_name: self.protocol_name().map(|name| name.to_owned().into()),
            assignment: self.member(member).map(|member| member.assignment.clone()).unwrap_or_default().into(),
            ..Default::default()
        }
    }
}

/// A JoinGroup error response.
pub(in crate::group) fn join_error(member: &str, error: ErrorCode) -> JoinGroupResponse<'static> {
    JoinGroupResponse {
        error_code: error.0,
        generation_id: -1,
        member_id: member.to_owned().into(),
        protocol_type: None,
        protocol_name: None,
        ..Default::default()
    }
}

/// A SyncGroup error response.
pub(in crate::group) fn sync_error(error: ErrorCode) -> SyncGroupResponse<'static> {
    SyncGroupResponse { error_code: error.0, protocol_type: None, protocol_name: None, ..Default::default() }
}
