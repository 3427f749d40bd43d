//! The classic group's side of upgrades to, and downgrades from, a consumer group.

use std::sync::Arc;

use milena_protocol::ErrorCode;

use super::{CONSUMER, ClassicGroup, Member, State, join_error, sync_error};
use crate::engine::Now;
use crate::group::{GroupCx, stamp};

impl ClassicGroup {
    /// Creates a stable group of consumers in an existing generation. `members` must not be empty.
    pub(in crate::group) fn stable(id: Arc<str>, generation: i32, members: Vec<Member>, now: Now) -> Self {
        debug_assert!(!members.is_empty(), "group {id} has no members in generation {generation}");

        let mut group = Self::new(id, stamp(now));
        for member in members {
            group.add(member);
        }

        group.generation = generation;
        group.protocol_type = Some(CONSUMER.to_owned());
        group.protocol_name = group.select_protocol();
        group.subscribed = group.read_subscriptions();
        group.state = State::Stable;
        group
    }

    pub(in crate::group) fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    /// A member's metadata for this generation's protocol, falling back to the member's first protocol.
    pub(in crate::group) fn subscription(&self, member: &str) -> Option<&[u8]> {
        let protocols = &self.member(member)?.protocols;
        let agreed = self.protocol_name().and_then(|name| protocols.metadata(name));
        agreed.or_else(|| protocols.iter().next().map(|(_, metadata)| metadata))
    }

    /// Fails all pending JoinGroup and SyncGroup requests with `error`.
    pub(in crate::group) fn reject_waiting(&mut self, error: ErrorCode, cx: &mut GroupCx<'_, '_>) {
        for id in self.member_ids() {
            self.respond_to_join(&id, join_error(&id, error), cx);
            self.respond_to_sync(&id, sync_error(error), cx);
        }
    }
}
