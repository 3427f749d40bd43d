//! StreamsGroupDescribe.

use std::collections::BTreeMap;

use milena_protocol::Str;
use milena_protocol::messages::streams_group_describe_response::{
    self as response, Assignment, DescribedGroup, Endpoint, KeyValue, Subtopology, TaskIds, TaskOffset, TopicInfo,
};
use milena_protocol::messages::streams_group_topology_value as record;

use super::member::{Member, Task, Tasks, by_role};
use super::{Description, StreamsGroup, Topology, assign};
use crate::group::membership::owned_str;

/// Values of TopologyDescriptionStatus.
const NOT_REQUESTED: i8 = 0;
const NOT_STORED: i8 = 1;
const AVAILABLE: i8 = 3;

impl StreamsGroup {
    pub(in crate::group) fn describe(&self, id: &str, with_description: bool) -> DescribedGroup<'static> {
        let (topology_description_status, topology_description) = match &self.description {
            _ if !with_description => (NOT_REQUESTED, None),
            Description::Stored(description) => (AVAILABLE, Some(description.clone())),
            Description::Missing | Description::TooLarge => (NOT_STORED, None),
        };

        DescribedGroup {
            group_id: owned_str(id),
            group_state: self.state().into(),
            group_epoch: self.epochs.group,
            assignment_epoch: self.epochs.target,
            topology: self.topology.as_ref().map(|topology| self.described_topology(topology)),
            members: self.members.iter().map(|(id, member)| self.described_member(id, member)).collect(),
            topology_description,
            topology_description_status,
            assignor_name: Some(assign::NAME.into()),
            ..Default::default()
        }
    }

    /// Describes the topology. Internal topics have their actual partition counts once a heartbeat has found it ready.
    fn described_topology(&self, topology: &Topology) -> response::Topology<'static> {
        let layout = self.layout.as_ref().filter(|layout| layout.problem.is_none());
        let topic = |topic: &record::TopicInfo<'static>| TopicInfo {
            name: topic.name.clone(),
            partitions: layout.and_then(|it| it.partitions.get(&*topic.name)).copied().unwrap_or(topic.partitions),
            replication_factor: topic.replication_factor,
            topic_configs: topic.topic_configs.iter().map(|it| key_value(&it.key, &it.value)).collect(),
        };
        let topics = |topics: &[record::TopicInfo<'static>]| {
            let mut topics: Vec<_> = topics.iter().map(topic).collect();
            topics.sort_by(|a, b| a.name.cmp(&b.name));
            topics
        };
        let sorted = |names: &[Str<'static>]| {
            let mut names = names.to_vec();
            names.sort();
            names
        };

        let subtopologies = topology.by_id().into_values().map(|it| Subtopology {
            subtopology_id: it.subtopology_id.clone(),
            source_topics: sorted(&it.source_topics),
            repartition_sink_topics: sorted(&it.repartition_sink_topics),
            state_changelog_topics: topics(&it.state_changelog_topics),
            repartition_source_topics: topics(&it.repartition_source_topics),
        });
        response::Topology { epoch: topology.epoch(), subtopologies: Some(subtopologies.collect()) }
    }

    fn described_member(&self, id: &str, member: &Member) -> response::Member<'static> {
        let metadata = &member.metadata;
        let offsets = self.offsets.get(id);

        response::Member {
            member_id: owned_str(id),
            member_epoch: member.epoch,
            instance_id: metadata.instance.as_ref().map(owned_str),
            rack_id: metadata.rack.as_ref().map(owned_str),
            client_id: owned_str(&metadata.client_id),
            client_host: owned_str(&metadata.client_host),
            topology_epoch: metadata.topology_epoch,
            process_id: owned_str(&metadata.process),
            user_endpoint: metadata
                .endpoint
                .as_ref()
                .map(|(host, port)| Endpoint { host: owned_str(host), port: *port }),
            client_tags: metadata.tags.iter().map(|(key, value)| key_value(key, value)).collect(),
            task_offsets: offsets.map(|offsets| task_offsets(&offsets.restored)).unwrap_or_default(),
            task_end_offsets: offsets.map(|offsets| task_offsets(&offsets.end)).unwrap_or_default(),
            assignment: assignment(&member.assigned),
            target_assignment: self.targets.get(id).map(assignment).unwrap_or_default(),
            is_classic: false,
        }
    }
}

fn key_value(key: &str, value: &str) -> KeyValue<'static> {
    KeyValue { key: owned_str(key), value: owned_str(value) }
}

fn task_offsets(offsets: &BTreeMap<Task, i64>) -> Vec<TaskOffset<'static>> {
    let entry = |(task, &offset): (&Task, &i64)| TaskOffset {
        subtopology_id: owned_str(&task.subtopology),
        partition: task.partition,
        offset,
    };
    offsets.iter().map(entry).collect()
}

fn assignment(tasks: &Tasks) -> Assignment<'static> {
    let [active_tasks, standby_tasks, warmup_tasks] =
        by_role(tasks, |id, all| TaskIds { subtopology_id: owned_str(id), partitions: all.into() });
    Assignment { active_tasks, standby_tasks, warmup_tasks }
}
