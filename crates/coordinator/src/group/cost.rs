//! The events of groups that are certain to take a small, bounded amount of work.

use milena_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;

use super::classic::ClassicGroup;
use super::consumer::ConsumerGroup;
use super::map::Group;
use super::share::ShareGroup;
use super::streams::StreamsGroup;
use super::{After, GroupSettings, Groups, Request};
use crate::cost::{MAX_CHEAP_ITEMS, are_few};
use crate::engine::Now;

impl Groups {
    pub(super) fn is_cheap_request(&self, request: &Request<'_>, settings: &GroupSettings, now: Now) -> bool {
        let metadata = &*settings.metadata;
        match request {
            Request::Heartbeat(request) => self
                .groups
                .get::<ConsumerGroup>(&request.group_id)
                .is_none_or(|group| group.is_cheap_heartbeat(request)),
            Request::ConsumerHeartbeat(heartbeat) => self.is_steady(heartbeat, settings, now),
            Request::ShareHeartbeat(heartbeat) => {
                let group = self.groups.get::<ShareGroup>(&heartbeat.request.group_id);
                group.is_some_and(|group| group.is_steady(heartbeat, metadata))
            }
            Request::StreamsHeartbeat(heartbeat) => {
                let group = self.groups.get::<StreamsGroup>(&heartbeat.request.group_id);
                group.is_some_and(|group| heartbeat.is_small() && group.is_steady(heartbeat, metadata))
            }

            Request::Commit { request, .. } | Request::CommitInTransaction { request, .. } => {
                are_few(request.topics.iter().map(|topic| topic.partitions.len()))
            }
            Request::Fetch { group, .. } => self.is_cheap_to_fetch(group),

            Request::List { from, .. } => are_few(self.groups.starting_at(from).map(|(_, group)| group.len())),
            Request::Describe(id) => self.groups.get(id).is_none_or(ClassicGroup::is_small),
            Request::DescribeConsumers(id) => self.groups.get(id).is_none_or(ConsumerGroup::is_small),
            Request::DescribeShare(id) | Request::SharePartitions(id) => {
                self.groups.get(id).is_none_or(ShareGroup::is_small)
            }
            Request::DescribeStreams { id, with_description } => {
                self.groups.get::<StreamsGroup>(id).is_none_or(|group| !with_description && group.is_small())
            }
            _ => false,
        }
    }

    fn is_cheap_to_fetch(&self, request: &OffsetFetchRequestGroup<'_>) -> bool {
        match &request.topics {
            Some(topics) => are_few(topics.iter().map(|topic| topic.partition_indexes.len())),
            None => are_few(self.offsets.of_group(&request.group_id).into_iter().flatten().map(|(_, all)| all.len())),
        }
    }

    pub(super) fn is_cheap_continuation(&self, after: &After) -> bool {
        let is_small = |id: &str| !matches!(self.groups.any(id), Some(Group::Classic(group)) if !group.is_small());
        match after {
            // After a commit, these only pass on a response that is built already.
            After::Nothing
            | After::Commit(..)
            | After::Reply(..)
            | After::Joined(_)
            | After::Created(_)
            | After::Left(..) => true,
            After::PendingHeartbeat(pending) => pending.is_cheap(),
            After::ShareState(change, after) => {
                change.partitions.len() <= MAX_CHEAP_ITEMS && self.is_cheap_continuation(after)
            }
            After::Assigned(assigned) => is_small(&assigned.group),
            After::Replaced(replaced) => is_small(&replaced.group),
            After::Downgraded(..) => false,
        }
    }
}
