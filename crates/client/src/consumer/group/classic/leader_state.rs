//! The leader of a classic group tracks the metadata of all subscribed topics, assigns their partitions, and triggers a
//! rebalance when the metadata changes.

use std::collections::BTreeSet;

use milena_protocol::messages::JoinGroupResponse;
use milena_protocol::messages::sync_group_request::SyncGroupRequestAssignment;

use crate::consumer::group::assignor::{self, Assignor, Participant, Topics};
use crate::consumer::group::wire;
use crate::error::Error;

/// The leader's state until the next generation. Empty for other members.
#[derive(Debug, Default)]
pub(super) struct LeaderState {
    /// The topics that any member subscribes to.
    topics: BTreeSet<String>,
    /// The metadata of `topics`, or `None` if it has not been fetched in this generation.
    known: Option<Topics>,
    /// The metadata that the assignment was computed from.
    assigned: Option<Topics>,
}

/// Decodes the members of a JoinGroup response. An undecodable subscription counts as empty.
pub(super) fn participants(response: &JoinGroupResponse<'_>) -> Vec<Participant> {
    let participant =
        |member: &milena_protocol::messages::join_group_response::JoinGroupResponseMember<'_>| Participant {
            id: member.member_id.to_string(),
            instance: member.group_instance_id.as_deref().map(str::to_owned),
            subscription: wire::read_subscription(&member.metadata).unwrap_or_default(),
        };
    response.members.iter().map(participant).collect()
}

impl LeaderState {
    pub(super) fn begin(&mut self, members: &[Participant]) {
        self.topics = members.iter().flat_map(|member| member.subscription.topics.iter().cloned()).collect();
        (self.known, self.assigned) = (self.topics.is_empty().then(Topics::new), None);
    }

    pub(super) fn end(&mut self) {
        *self = Self::default();
    }

    pub(super) fn topics(&self) -> &BTreeSet<String> {
        &self.topics
    }

    pub(super) fn knows_topics(&self) -> bool {
        self.known.is_some()
    }

    /// Stores new topic metadata. Returns whether the assignment is now out of date.
    pub(super) fn refresh(&mut self, topics: &Topics) -> bool {
        let of_group = topics.iter().filter(|(name, _)| self.topics.contains(*name));
        let known: Topics = of_group.map(|(name, racks)| (name.clone(), racks.clone())).collect();
        let changed = self.assigned.as_ref().is_some_and(|assigned| *assigned != known);
        self.known = Some(known);
        changed
    }

    pub(super) fn assign(
        &mut self,
        assignor: Assignor,
        members: &[Participant],
    ) -> Result<Vec<SyncGroupRequestAssignment<'static>>, Error> {
        let known = self.known.clone().unwrap_or_default();
        let assignment = assignor::assign(assignor, &known, members);
        self.assigned = Some(known);
        let of_member = |(member, partitions): (String, Vec<_>)| {
            let assignment = wire::write_assignment(&partitions)?.into();
            Ok(SyncGroupRequestAssignment { member_id: member.into(), assignment })
        };
        assignment.into_iter().map(of_member).collect()
    }
}
