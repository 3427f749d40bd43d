//! The topology of a Streams application: its subtopologies and the topics that connect them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_protocol::ErrorCode;
use milena_protocol::messages::streams_group_topology_value::{CopartitionGroup, Subtopology, TopicConfig, TopicInfo};
use milena_protocol::messages::{StreamsGroupTopologyValue, streams_group_heartbeat_request as request};

use crate::group::GroupError;
use crate::group::membership::owned_str;
use crate::partition::java_bucket;

/// Limit on a topology's subtopologies plus their topics.
const MAX_ENTRIES: usize = 10_000;
/// Limit on a subtopology id, bytes. Every comparison of two tasks reads it.
const MAX_ID_BYTES: usize = 255;

#[derive(Debug)]
pub(super) struct Topology {
    /// The topology as it is stored, with the subtopologies in the order in which partition counts are derived.
    pub(super) record: StreamsGroupTopologyValue<'static>,
    /// The id of the subtopology that reads each topic.
    pub(super) readers: BTreeMap<String, Arc<str>>,
    /// The topics that each subtopology reads.
    pub(super) inputs: BTreeMap<Arc<str>, BTreeSet<String>>,
    /// The topics that the subtopologies read, and their changelog topics.
    pub(super) topics: BTreeSet<String>,
}

/// Copies the topology of a request or a record. The two are different types with the same fields.
macro_rules! copied {
    ($topology:expr) => {{
        let subtopologies = $topology.subtopologies.iter().map(|it| Subtopology {
            subtopology_id: owned_str(&it.subtopology_id),
            source_topics: it.source_topics.iter().map(owned_str).collect(),
            source_topic_regex: it.source_topic_regex.iter().map(owned_str).collect(),
            state_changelog_topics: copied!(topics it.state_changelog_topics),
            repartition_sink_topics: it.repartition_sink_topics.iter().map(owned_str).collect(),
            repartition_source_topics: copied!(topics it.repartition_source_topics),
            copartition_groups: Vec::from_iter(it.copartition_groups.iter().map(|group| CopartitionGroup {
                source_topics: group.source_topics.to_vec().into(),
                source_topic_regex: group.source_topic_regex.to_vec().into(),
                repartition_source_topics: group.repartition_source_topics.to_vec().into(),
            })),
        });
        Topology::new($topology.epoch, subtopologies.collect())
    }};
    (topics $topics:expr) => {
        Vec::from_iter($topics.iter().map(|topic| TopicInfo {
            name: owned_str(&topic.name),
            partitions: topic.partitions,
            replication_factor: topic.replication_factor,
            topic_configs: (topic.topic_configs.iter())
                .map(|it| TopicConfig { key: owned_str(&it.key), value: owned_str(&it.value) })
                .collect(),
        }))
    };
}

impl Topology {
    pub(super) fn from_request(topology: &request::Topology<'_>) -> Self {
        copied!(topology)
    }

    pub(super) fn from_record(topology: &StreamsGroupTopologyValue<'_>) -> Self {
        copied!(topology)
    }

    fn new(epoch: i32, mut subtopologies: Vec<Subtopology<'static>>) -> Self {
        // The first writer of a repartition topic decides its size, and Kafka visits subtopologies in the order
        // of a Java HashMap. In another order, a coordinator could reject the topics that a Kafka coordinator
        // has created.
        let count = subtopologies.len();
        subtopologies.sort_by_cached_key(|subtopology| java_bucket(&subtopology.subtopology_id, count));

        let mut readers = BTreeMap::new();
        let mut inputs_by_id = BTreeMap::new();
        let mut topics = BTreeSet::new();
        for subtopology in &subtopologies {
            let id = Arc::<str>::from(&*subtopology.subtopology_id);
            readers.extend(inputs(subtopology).map(|topic| (topic.to_owned(), Arc::clone(&id))));
            inputs_by_id.insert(id, inputs(subtopology).map(str::to_owned).collect::<BTreeSet<_>>());

            let changelogs = subtopology.state_changelog_topics.iter().map(|topic| &*topic.name);
            topics.extend(inputs(subtopology).chain(changelogs).map(str::to_owned));
        }
        Self { record: StreamsGroupTopologyValue { epoch, subtopologies }, readers, inputs: inputs_by_id, topics }
    }

    pub(super) fn epoch(&self) -> i32 {
        self.record.epoch
    }

    pub(super) fn subtopologies(&self) -> impl Iterator<Item = &Subtopology<'static>> {
        self.record.subtopologies.iter()
    }

    pub(super) fn by_id(&self) -> BTreeMap<&str, &Subtopology<'static>> {
        self.subtopologies().map(|subtopology| (&*subtopology.subtopology_id, subtopology)).collect()
    }

    /// The lengths of all lists in the topology.
    pub(super) fn sizes(&self) -> impl Iterator<Item = usize> {
        self.subtopologies().flat_map(|it| {
            let internal = it.repartition_source_topics.iter().chain(&it.state_changelog_topics);
            let external = it.source_topics.len() + it.repartition_sink_topics.len();
            [external].into_iter().chain(internal.map(|topic| topic.topic_configs.len()))
        })
    }

    /// The repartition and changelog topics, which the broker creates.
    pub(super) fn internal_topics(&self) -> impl Iterator<Item = &TopicInfo<'static>> {
        self.subtopologies().flat_map(|it| it.repartition_source_topics.iter().chain(&it.state_changelog_topics))
    }
}

/// The topics that a subtopology reads.
pub(super) fn inputs<'s>(subtopology: &'s Subtopology<'static>) -> impl Iterator<Item = &'s str> {
    let repartition = subtopology.repartition_source_topics.iter().map(|topic| &topic.name);
    subtopology.source_topics.iter().chain(repartition).map(|name| &**name)
}

/// All topics that a request's topology names.
pub(super) fn topic_names<'t>(topology: &'t request::Topology<'t>) -> impl Iterator<Item = &'t str> {
    topology.subtopologies.iter().flat_map(|it| {
        let internal = it.repartition_source_topics.iter().chain(&it.state_changelog_topics).map(|topic| &topic.name);
        it.source_topics.iter().chain(&it.repartition_sink_topics).chain(internal).map(|name| &**name)
    })
}

pub(super) fn invalid_topology(problem: impl std::fmt::Display) -> GroupError {
    GroupError::new(ErrorCode::STREAMS_INVALID_TOPOLOGY, format!("The topology is invalid: {problem}."))
}

/// The checks that need no cluster metadata. Kafka could not load or use a stored topology that fails them.
pub(super) fn check(topology: &request::Topology<'_>) -> Result<(), GroupError> {
    if topology.subtopologies.iter().any(|it| !it.source_topic_regex.is_empty()) {
        return Err(GroupError::invalid("Streams groups do not support topic patterns. Use group.protocol=classic."));
    }
    if topology.epoch < 0 {
        return Err(invalid_topology("its epoch is negative"));
    }
    if topology.subtopologies.len() + topic_names(topology).count() > MAX_ENTRIES {
        return Err(invalid_topology(format!("it has more than {MAX_ENTRIES} subtopologies and topics")));
    }

    check_distinct("subtopology", &mut topology.subtopologies.iter().map(|it| &*it.subtopology_id))?;
    for subtopology in &topology.subtopologies {
        check_subtopology(subtopology)?;
    }
    Ok(())
}

fn check_subtopology(subtopology: &request::Subtopology<'_>) -> Result<(), GroupError> {
    if subtopology.subtopology_id.len() > MAX_ID_BYTES {
        return Err(invalid_topology(format!("a subtopology id has more than {MAX_ID_BYTES} bytes")));
    }
    // A changelog topic gets one partition per task.
    if let Some(topic) = subtopology.state_changelog_topics.iter().find(|topic| topic.partitions != 0) {
        return Err(invalid_topology(format!("changelog topic {} sets a partition count", topic.name)));
    }

    for topics in [&subtopology.repartition_source_topics, &subtopology.state_changelog_topics] {
        check_distinct("topic", &mut topics.iter().map(|topic| &*topic.name))?;
        for topic in topics {
            check_distinct("config", &mut topic.topic_configs.iter().map(|config| &*config.key))?;
            if topic.partitions < 0 {
                return Err(invalid_topology(format!("topic {} has a negative partition count", topic.name)));
            }
        }
    }

    // A copartition group names its topics by their indexes in the subtopology's lists.
    let exist = |indexes: &[i16], count| indexes.iter().all(|index| usize::try_from(*index).is_ok_and(|it| it < count));
    for group in &subtopology.copartition_groups {
        if !exist(&group.source_topics, subtopology.source_topics.len())
            || !exist(&group.repartition_source_topics, subtopology.repartition_source_topics.len())
        {
            return Err(invalid_topology("a copartition group has a topic index that is out of range"));
        }
    }
    Ok(())
}

fn check_distinct(kind: &str, names: &mut dyn Iterator<Item = &str>) -> Result<(), GroupError> {
    let mut seen = BTreeSet::new();
    for name in names {
        if !seen.insert(name) {
            return Err(invalid_topology(format!("{kind} {name} appears twice")));
        }
    }
    Ok(())
}
