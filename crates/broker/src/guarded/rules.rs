//! The resources in the coordinators' requests and replies. A new variant does not compile until it has a rule here.
#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

use std::sync::Arc;

use milena_acl::{Caller, Operation, ResourceType, kind};
use milena_coordinator::group::{self, GroupError, Groups};
use milena_coordinator::transaction::{self, Transactions};
use milena_protocol::{ErrorCode, Uuid};

use super::GuardedMetadata;
use crate::coordinators::CoordinatorEngine;

/// The access rules of an engine that serves clients.
pub(crate) trait AccessRules: CoordinatorEngine {
    /// The resource type of its keys.
    type Key;
    type ListFilter;

    fn listing(filter: Arc<Self::ListFilter>, from: Arc<str>) -> Self::Request<'static>;

    /// The key that a request is about; `None` for a listing, and for the broker's own requests.
    fn key<'r>(request: &'r Self::Request<'_>) -> Option<&'r str>;

    /// Fails with TOPIC_AUTHORIZATION_FAILED if a request names a denied topic.
    fn check_topics(request: &Self::Request<'_>, caller: &Caller, metadata: &GuardedMetadata) -> Result<(), ErrorCode>;

    /// A reply without the keys and topics that `caller` may not see.
    fn visible(reply: Self::Reply, caller: &Caller) -> Self::Reply;
}

fn require(
    caller: &Caller,
    operation: Operation,
    mut topics: impl Iterator<Item: AsRef<str>>,
) -> Result<(), ErrorCode> {
    topics.try_for_each(|name| caller.check(operation, ResourceType::Topic, name.as_ref()))
}

impl AccessRules for Groups {
    type Key = kind::Group;
    type ListFilter = group::ListFilter;

    fn listing(filter: Arc<Self::ListFilter>, from: Arc<str>) -> Self::Request<'static> {
        group::Request::List { filter, from }
    }

    fn key<'r>(request: &'r group::Request<'_>) -> Option<&'r str> {
        use group::Request::*;
        Some(match request {
            Join(it) => &it.request.group_id,
            Sync(it) => &it.group_id,
            Heartbeat(it) => &it.group_id,
            Leave(it) => &it.group_id,
            ConsumerHeartbeat(it) => &it.request.group_id,
            ShareHeartbeat(it) => &it.request.group_id,
            StreamsHeartbeat(it) => &it.request.group_id,
            UpdateDescription(it) => &it.request.group_id,
            Commit { request, .. } | CommitInTransaction { request, .. } => &request.group_id,
            Fetch { group, .. } => &group.group_id,
            DeleteOffsets(it) => &it.group_id,
            Describe(id) | DescribeConsumers(id) | DescribeShare(id) | DescribeStreams { id, .. } | Delete(id) => id,
            SharePartitions(id) | AlterShareOffsets(id, _) | DeleteShareOffsets(id, _) => id,
            List { .. } | ShareStateChanged(_) | TopicsDeleted(_) => return None,
        })
    }

    fn check_topics(
        request: &group::Request<'_>,
        caller: &Caller,
        metadata: &GuardedMetadata,
    ) -> Result<(), ErrorCode> {
        use group::Request::*;
        let read = |id: Uuid| match metadata.image(caller).topic_by_id(Operation::Read, id) {
            // A topic that has just been deleted must not fail the others.
            Ok(_) | Err(ErrorCode::UNKNOWN_TOPIC_ID) => Ok(()),
            Err(denial) => Err(denial),
        };
        match request {
            // The engine resolves a regex subscription with the `Caller` in the request.
            ConsumerHeartbeat(it) => {
                require(caller, Operation::Describe, it.request.subscribed_topic_names.iter().flatten())
            }
            ShareHeartbeat(it) => {
                require(caller, Operation::Describe, it.request.subscribed_topic_names.iter().flatten())
            }
            StreamsHeartbeat(it) => require(caller, Operation::Describe, it.topics()),
            Commit { request, .. } | CommitInTransaction { request, .. } => {
                require(caller, Operation::Read, request.topics.iter().map(|it| &it.name))
            }
            Fetch { group, .. } => {
                require(caller, Operation::Describe, group.topics.iter().flatten().map(|it| &it.name))
            }
            DeleteOffsets(it) => require(caller, Operation::Read, it.topics.iter().map(|it| &it.name)),
            AlterShareOffsets(_, changes) => changes.iter().map(|it| it.topic).try_for_each(read),
            DeleteShareOffsets(_, topics) => topics.iter().copied().try_for_each(read),
            // As in Kafka, the topics in classic subscriptions and in topology descriptions need no rights.
            Join(_) | Sync(_) | UpdateDescription(_) => Ok(()),
            Heartbeat(_)
            | Leave(_)
            | Describe(_)
            | DescribeConsumers(_)
            | DescribeShare(_)
            | DescribeStreams { .. }
            | SharePartitions(_)
            | Delete(_)
            | List { .. }
            | ShareStateChanged(_)
            | TopicsDeleted(_) => Ok(()),
        }
    }

    fn visible(mut reply: group::Reply, caller: &Caller) -> group::Reply {
        use group::Reply::*;
        let checked = match &mut reply {
            List(_) if caller.may_on_cluster(Operation::Describe) => Ok(()),
            List(groups) => {
                groups.entries.retain(|group| caller.may(Operation::Describe, ResourceType::Group, &group.group_id));
                Ok(())
            }
            Fetch(fetched) => {
                fetched.topics.retain(|(name, _)| caller.may_describe_topic(name));
                Ok(())
            }
            DescribeConsumers(group) => {
                let assignments = group.members.iter().flat_map(|it| [&it.assignment, &it.target_assignment]);
                let topics = assignments.flat_map(|it| &it.topic_partitions);
                require(caller, Operation::Describe, topics.map(|it| &it.topic_name))
            }
            DescribeShare(group) => {
                let topics = group.members.iter().flat_map(|it| &it.assignment.topic_partitions);
                require(caller, Operation::Describe, topics.map(|it| &it.topic_name))
            }
            DescribeStreams(group) => {
                let topics = group.topology.iter().flat_map(|it| it.subtopologies.iter().flatten()).flat_map(|it| {
                    let internal = it.repartition_source_topics.iter().chain(&it.state_changelog_topics);
                    it.source_topics.iter().chain(&it.repartition_sink_topics).chain(internal.map(|it| &it.name))
                });
                require(caller, Operation::Describe, topics)
            }
            // As in Kafka, the right on the group covers classic subscriptions and a member's own assignment.
            Join(_) | Sync(_) | Describe(_) | ConsumerHeartbeat(_) | ShareHeartbeat(_) | StreamsHeartbeat(_) => Ok(()),
            // Topic ids, which only a `GuardedImage` resolves.
            SharePartitions(_) => Ok(()),
            // These have no topics but those of their requests.
            Commit(_) | DeleteOffsets(_) | ShareState(_) | Heartbeat(_) | Leave(_) | Delete(_) | Done | Rejected(_) => {
                Ok(())
            }
        };
        let message = "The group is assigned topics that the client may not describe.";
        checked.map_or_else(|denial| Rejected(GroupError::new(denial, message)), |()| reply)
    }
}

impl AccessRules for Transactions {
    type Key = kind::TransactionalId;
    type ListFilter = transaction::ListFilter;

    fn listing(filter: Arc<Self::ListFilter>, from: Arc<str>) -> Self::Request<'static> {
        transaction::Request::List { filter, from }
    }

    fn key<'r>(request: &'r transaction::Request<'_>) -> Option<&'r str> {
        use transaction::Request::*;
        match request {
            Init(it) => Some(it.id),
            End(it) => Some(it.id),
            Add { id, .. } | Verify { id, .. } | Describe(id) => Some(id),
            List { .. } | Abort { .. } | Marked { .. } | MarkersFailed { .. } => None,
        }
    }

    fn check_topics(request: &transaction::Request<'_>, caller: &Caller, _: &GuardedMetadata) -> Result<(), ErrorCode> {
        use transaction::Request::*;
        match request {
            Add { partitions, .. } | Verify { partitions, .. } => {
                require(caller, Operation::Write, partitions.iter().map(|(topic, _)| topic))
            }
            Init(_) | End(_) | Describe(_) | List { .. } | Abort { .. } | Marked { .. } | MarkersFailed { .. } => {
                Ok(())
            }
        }
    }

    fn visible(mut reply: transaction::Reply, caller: &Caller) -> transaction::Reply {
        use transaction::Reply::*;
        match &mut reply {
            Listed(listed) => listed
                .entries
                .retain(|it| caller.may(Operation::Describe, ResourceType::TransactionalId, &it.transactional_id)),
            Described(described) => described.topics.retain(|it| caller.may_describe_topic(&it.topic)),
            Producer(_) | ProducerIdRequired | Done(_) | Verified(_) => {}
        }
        reply
    }
}
