//! Session, join and sync timeouts of classic groups.

use milena_protocol::ErrorCode;

use super::classic::{ClassicGroup, State, join_error, sync_error};
use super::events::{self, Timeout};
use super::{After, GroupCx, Groups};
use crate::records::Records;

impl Groups {
    pub(super) fn session_timeout(&mut self, group: &str, member: &str, cx: &mut GroupCx<'_, '_>) {
        let emptied = self.group(group).and_then(|group| group.session_timeout(member, cx));
        write_emptied(emptied, cx);
    }

    pub(super) fn join_timeout(&mut self, group: &str, cx: &mut GroupCx<'_, '_>) {
        let emptied = self.group(group).and_then(|group| group.join_timeout(cx));
        write_emptied(emptied, cx);
    }

    pub(super) fn sync_timeout(&mut self, group: &str, cx: &mut GroupCx<'_, '_>) {
        let emptied = self.group(group).and_then(|group| group.sync_timeout(cx));
        write_emptied(emptied, cx);
    }
}

/// Writes the record of a group that became empty. The group has no members, so a failed write loses nothing.
pub(super) fn write_emptied(emptied: Option<Records>, cx: &mut GroupCx<'_, '_>) {
    if let Some(records) = emptied {
        cx.write_state(records, After::Nothing);
    }
}

impl ClassicGroup {
    /// Removes a member whose session has expired. Returns the group's record if the group became empty.
    fn session_timeout(&mut self, id: &str, cx: &mut GroupCx<'_, '_>) -> Option<Records> {
        // A member id that was handed out and never used may be all that the join phase still waits for.
        if self.is_pending(id) {
            self.remove(id);
            return self.after_removal(cx);
        }
        if self.member(id)?.is_awaiting_response() {
            return None;
        }

        events::member_expired(self.id(), id, Timeout::Session);
        self.respond_to_join(id, join_error("", ErrorCode::UNKNOWN_MEMBER_ID), cx);
        self.respond_to_sync(id, sync_error(ErrorCode::UNKNOWN_MEMBER_ID), cx);
        self.remove(id);

        match self.state() {
            State::Stable | State::CompletingRebalance => self.rebalance(format_args!("member {id} expired"), cx),
            State::PreparingRebalance => self.after_removal(cx),
            State::Empty => None,
        }
    }
}
