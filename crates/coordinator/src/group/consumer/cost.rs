//! The requests about a consumer group, other than its own heartbeat, that are cheap.

use std::collections::{BTreeMap, BTreeSet};

use milena_protocol::messages::HeartbeatRequest;

use super::ConsumerGroup;
use crate::cost::are_few;
use crate::group::membership::MemberState;

impl ConsumerGroup {
    /// Whether it is cheap to list the members with their topics and partitions.
    pub(in crate::group) fn is_small(&self) -> bool {
        let members = self.members.values().flat_map(|member| {
            let owned = member.assigned.values().chain(member.revoking.values());
            owned.map(BTreeMap::len).chain([member.names.len()])
        });
        are_few(members) && are_few(self.targets.values().flat_map(BTreeMap::values).map(BTreeSet::len))
    }

    /// Whether a classic Heartbeat is cheap. That of a member that waits for partitions checks the owner of each.
    pub(in crate::group) fn is_cheap_heartbeat(&self, request: &HeartbeatRequest<'_>) -> bool {
        self.members.get(&*request.member_id).is_none_or(|member| member.state != MemberState::Unreleased)
    }
}
