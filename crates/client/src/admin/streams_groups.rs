//! Describing Streams groups (KIP-1071). Their offsets are ordinary committed offsets.

use std::fmt;

use milena_protocol::messages::{StreamsGroupDescribeRequest, streams_group_describe_response as described};
use milena_protocol::{ErrorCode, Str};

use super::{Admin, GroupDescription, GroupMember, TopicPartition};
use crate::call::Target;
use crate::coordinators::CoordinatorKind;
use crate::error::{Error, check};

/// A Streams group, its topology and its members.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamsGroupDescription {
    /// The group id, which is the `application.id`.
    pub id: String,
    /// The group state, such as `Stable` or `NotReady`.
    pub state: String,
    /// The group epoch.
    pub epoch: i32,
    /// The group epoch that the target assignment was computed for.
    pub assignment_epoch: i32,
    /// The name of the task assignor, if the broker reports it.
    pub assignor: Option<String>,
    /// The epoch of the topology, if the group has one.
    pub topology_epoch: Option<i32>,
    /// The parts of the topology.
    pub subtopologies: Vec<Subtopology>,
    /// The group's members.
    pub members: Vec<StreamsMember>,
}

/// A part of a topology, which has one task per input partition.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Subtopology {
    /// Its id in the topology.
    pub id: String,
    /// The application's topics that it reads.
    pub source_topics: Vec<String>,
    /// The internal topics that it reads.
    pub repartition_source_topics: Vec<String>,
    /// The internal topics that it writes for other subtopologies.
    pub repartition_sink_topics: Vec<String>,
    /// The topics that back its state stores.
    pub changelog_topics: Vec<String>,
}

/// A stream thread in a Streams group.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamsMember {
    /// The member id.
    pub id: String,
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    /// The member's `client.id`.
    pub client_id: String,
    /// The host that the member connects from.
    pub host: String,
    /// The id of the application instance that runs the member.
    pub process_id: String,
    /// The member epoch.
    pub epoch: i32,
    /// The epoch of the member's topology.
    pub topology_epoch: i32,
    /// Whether the member uses the classic protocol.
    pub is_classic: bool,
    /// The member's current tasks.
    pub assignment: TaskAssignment,
    /// The member's target tasks.
    pub target: TaskAssignment,
}

/// The tasks of a member, by role.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TaskAssignment {
    /// Tasks that process records.
    pub active: Vec<TaskId>,
    /// Tasks that keep a copy of the state.
    pub standby: Vec<TaskId>,
    /// Tasks that restore the state before they become active.
    pub warmup: Vec<TaskId>,
}

/// A Streams task. Displayed as in Kafka Streams, such as `0_3`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TaskId {
    /// The id of its subtopology.
    pub subtopology: String,
    /// The index of its input partitions.
    pub partition: i32,
}

impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}_{}", self.subtopology, self.partition)
    }
}

impl StreamsGroupDescription {
    /// The partitions of source and repartition topics that these tasks read.
    pub fn partitions_of(&self, tasks: &[TaskId]) -> Vec<TopicPartition> {
        let mut partitions = Vec::new();
        for task in tasks {
            let Some(part) = self.subtopologies.iter().find(|part| part.id == task.subtopology) else { continue };
            let topics = part.source_topics.iter().chain(&part.repartition_source_topics);
            partitions.extend(topics.map(|topic| TopicPartition::new(topic.as_str(), task.partition)));
        }
        partitions
    }

    pub(super) fn to_group(&self) -> GroupDescription {
        let member = |member: &StreamsMember| GroupMember {
            id: member.id.clone(),
            instance_id: member.instance_id.clone(),
            client_id: member.client_id.clone(),
            host: member.host.clone(),
            epoch: Some(member.epoch),
            assignment: self.partitions_of(&member.assignment.active),
            target: Some(self.partitions_of(&member.target.active)),
            upgraded: None,
        };
        GroupDescription {
            id: self.id.clone(),
            kind: "streams",
            protocol_type: "streams".to_owned(),
            state: self.state.clone(),
            assignor: self.assignor.clone().unwrap_or_default(),
            epoch: Some(self.epoch),
            assignment_epoch: Some(self.assignment_epoch),
            members: self.members.iter().map(member).collect(),
        }
    }
}

impl Admin {
    /// Describes a Streams group.
    ///
    /// # Errors
    /// `GROUP_ID_NOT_FOUND` when the group does not exist or has another type.
    pub async fn describe_streams_group(&self, id: &str) -> Result<StreamsGroupDescription, Error> {
        let request = StreamsGroupDescribeRequest { group_ids: vec![id.into()], ..Default::default() };
        let read = self.client.call(Target::Coordinator(CoordinatorKind::Group, id), &request).read(|response| {
            let group = response.groups.first().ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?;
            check(group.error_code, group.error_message.as_deref())?;
            let parts = group.topology.as_ref().and_then(|topology| topology.subtopologies.as_deref());
            Ok(StreamsGroupDescription {
                id: group.group_id.to_string(),
                state: group.group_state.to_string(),
                epoch: group.group_epoch,
                assignment_epoch: group.assignment_epoch,
                assignor: group.assignor_name.as_deref().map(str::to_owned),
                topology_epoch: group.topology.as_ref().map(|topology| topology.epoch),
                subtopologies: parts.unwrap_or_default().iter().map(subtopology).collect(),
                members: group.members.iter().map(member).collect(),
            })
        });
        read.await
    }
}

fn subtopology(part: &described::Subtopology<'_>) -> Subtopology {
    let owned = |names: &[Str<'_>]| names.iter().map(ToString::to_string).collect();
    let names = |topics: &[described::TopicInfo<'_>]| topics.iter().map(|topic| topic.name.to_string()).collect();
    Subtopology {
        id: part.subtopology_id.to_string(),
        source_topics: owned(&part.source_topics),
        repartition_source_topics: names(&part.repartition_source_topics),
        repartition_sink_topics: owned(&part.repartition_sink_topics),
        changelog_topics: names(&part.state_changelog_topics),
    }
}

fn member(member: &described::Member<'_>) -> StreamsMember {
    let assignment = |assignment: &described::Assignment<'_>| TaskAssignment {
        active: tasks(&assignment.active_tasks),
        standby: tasks(&assignment.standby_tasks),
        warmup: tasks(&assignment.warmup_tasks),
    };
    StreamsMember {
        id: member.member_id.to_string(),
        instance_id: member.instance_id.as_deref().map(str::to_owned),
        client_id: member.client_id.to_string(),
        host: member.client_host.to_string(),
        process_id: member.process_id.to_string(),
        epoch: member.member_epoch,
        topology_epoch: member.topology_epoch,
        is_classic: member.is_classic,
        assignment: assignment(&member.assignment),
        target: assignment(&member.target_assignment),
    }
}

fn tasks(ids: &[described::TaskIds<'_>]) -> Vec<TaskId> {
    let all = ids.iter().flat_map(|ids| {
        ids.partitions
            .iter()
            .map(|partition| TaskId { subtopology: ids.subtopology_id.to_string(), partition: *partition })
    });
    all.collect()
}
