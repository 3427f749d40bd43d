//! A topology in the current cluster: the partition counts of its internal topics, its tasks, and any missing topics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use milena_protocol::messages::streams_group_heartbeat_response::Status;
use milena_protocol::messages::streams_group_topology_value::{CopartitionGroup, Subtopology, TopicInfo};

use super::MAX_TASKS;
use super::member::Task;
use super::response::{StatusCode, summary};
use super::sizes::propagate;
use super::topology::{Topology, inputs, invalid_topology};
use crate::group::metadata::{hash_of, skip_unrelated_changes};
use crate::group::{GroupError, Metadata};

#[derive(Debug, Default)]
pub(super) struct Layout {
    /// The metadata version up to which the layout is known to be valid.
    pub(super) version: i64,
    pub(super) metadata_hash: i64,
    /// The partition counts of the topology's existing topics.
    pub(super) partitions: BTreeMap<String, i32>,
    /// Why no tasks can be assigned.
    pub(super) problem: Option<Status<'static>>,
    pub(super) missing_topics: Vec<CreatableTopic<'static>>,
    /// Empty if there is a problem.
    pub(super) subtopologies: BTreeMap<Arc<str>, TaskRange>,
}

/// The tasks of a subtopology.
#[derive(Debug)]
pub(super) struct TaskRange {
    pub(super) count: i32,
    is_stateful: bool,
}

enum Failure {
    /// No change of the cluster can make the topology usable.
    Invalid(String),
    /// Topics must be created or resized first.
    NotReady(StatusCode, String),
}

impl Layout {
    /// Derives the layout of a topology from the cluster's topics. Fails with STREAMS_INVALID_TOPOLOGY.
    pub(super) fn new(topology: &Topology, metadata: &dyn Metadata) -> Result<Self, GroupError> {
        let topics = topology.topics.iter();
        let partitions = topics
            .filter_map(|name| Some((name.clone(), metadata.topic(name)?.partitions())))
            .collect::<BTreeMap<_, _>>();
        let metadata_hash = hash_of(partitions.keys(), metadata);

        let mut layout = Self { version: metadata.version(), metadata_hash, partitions, ..Self::default() };
        match layout.derive(topology) {
            Ok(()) => {}
            Err(Failure::NotReady(code, detail)) => layout.problem = Some(code.with(detail)),
            Err(Failure::Invalid(problem)) => return Err(invalid_topology(problem)),
        }
        Ok(layout)
    }

    /// Keeps the layout valid through the changes of other topics.
    pub(super) fn skip_unrelated_changes(&mut self, topology: &Topology, metadata: &dyn Metadata) {
        skip_unrelated_changes(&mut self.version, metadata, |topic| topology.topics.contains(topic));
    }

    /// All tasks, each with the number of its standbys.
    pub(super) fn tasks(&self, standbys: usize) -> impl Iterator<Item = (Task, usize)> {
        self.subtopologies.iter().flat_map(move |(id, tasks)| {
            let standbys = if tasks.is_stateful { standbys } else { 0 };
            (0..tasks.count).map(move |partition| (Task { subtopology: Arc::clone(id), partition }, standbys))
        })
    }

    /// Fills in the tasks, or else the internal topics that must be created first.
    fn derive(&mut self, topology: &Topology) -> Result<(), Failure> {
        let sources = topology.subtopologies().flat_map(|it| &it.source_topics).map(|name| &**name);
        let missing = sources.filter(|name| !self.partitions.contains_key(*name)).collect::<BTreeSet<_>>();
        if !missing.is_empty() {
            return Err(Failure::NotReady(
                StatusCode::MissingSourceTopics,
                format!("Missing source topics: {}.", summary(missing)),
            ));
        }

        // A subtopology has one task per partition of its largest input. Its changelog topics need a partition
        // per task.
        let mut counts = Counts::of_repartition_topics(topology, &self.partitions)?;
        let mut subtopologies = BTreeMap::new();
        for it in topology.subtopologies() {
            let id = &*it.subtopology_id;
            let count = inputs(it).map(|topic| counts.get(topic)).max();
            let count = count.ok_or_else(|| Failure::Invalid(format!("subtopology {id} reads no topic")))?;
            counts.required.extend(it.state_changelog_topics.iter().map(|topic| (&*topic.name, count)));
            subtopologies.insert(id.into(), TaskRange { count, is_stateful: !it.state_changelog_topics.is_empty() });
        }
        if subtopologies.values().map(|tasks| i64::from(tasks.count)).sum::<i64>() > MAX_TASKS as i64 {
            return Err(Failure::Invalid(format!("it has more than {MAX_TASKS} tasks")));
        }

        let mut missing = BTreeMap::new();
        for topic in topology.internal_topics() {
            let name = &*topic.name;
            let required = if topic.partitions == 0 { counts.required[name] } else { topic.partitions };
            match self.partitions.get(name) {
                None => {
                    missing.insert(name, creatable(topic, required));
                }
                Some(count) if *count == required => {}
                Some(count) => {
                    let detail =
                        format!("Internal topic {name} has {count} partitions, but the topology needs {required}.");
                    return Err(Failure::NotReady(StatusCode::IncorrectlyPartitionedTopics, detail));
                }
            }
        }
        if !missing.is_empty() {
            let detail = format!("Missing internal topics: {}.", summary(missing.keys()));
            self.missing_topics = missing.into_values().collect();
            return Err(Failure::NotReady(StatusCode::MissingInternalTopics, detail));
        }

        self.subtopologies = subtopologies;
        Ok(())
    }
}

/// Partition counts by topic.
struct Counts<'t> {
    existing: &'t BTreeMap<String, i32>,
    /// The counts that the internal topics must have.
    required: BTreeMap<&'t str, i32>,
}

impl<'t> Counts<'t> {
    fn get(&self, topic: &str) -> i32 {
        self.existing.get(topic).or_else(|| self.required.get(topic)).copied().unwrap_or(0)
    }

    /// Unless the application fixes its size, a repartition topic is as large as the largest input of its writer, or as
    /// the topics that it is joined with.
    fn of_repartition_topics(topology: &'t Topology, existing: &'t BTreeMap<String, i32>) -> Result<Self, Failure> {
        let declared = topology.subtopologies().flat_map(|it| &it.repartition_source_topics);
        let declared = declared.map(|topic| (&*topic.name, topic.partitions)).collect::<BTreeMap<_, _>>();
        // A declared count of 0 leaves the size to the coordinator.
        let mut required = declared.clone();
        required.retain(|_, count| *count != 0);
        let fixed_counts = required.values().copied().collect::<BTreeSet<_>>();

        propagate(&topology.record.subtopologies, existing, &mut required);
        if let Some(topic) = declared.keys().find(|topic| !required.contains_key(*topic)) {
            return Err(Failure::Invalid(format!("no source topic leads to repartition topic {topic}")));
        }

        let mut counts = Self { existing, required };
        // The topics of a join need the same size. Source topics and fixed sizes decide it, or else the largest topic.
        let joins = topology.subtopologies().flat_map(|it| it.copartition_groups.iter().map(|group| joined(it, group)));
        for topics in joins {
            let (internal, external): (Vec<&str>, Vec<&str>) =
                topics.iter().partition(|topic| declared.contains_key(*topic));
            let fixed = internal.iter().filter(|topic| declared[*topic] != 0);
            let mut sizes = external.iter().chain(fixed).map(|topic| counts.get(topic)).collect::<BTreeSet<_>>();
            if external.is_empty() && !internal.is_empty() {
                // As in Kafka, a fixed size applies even if its topic is not part of this join.
                sizes.extend(&fixed_counts);
            }
            if sizes.len() > 1 {
                let topics = summary(topics.iter().map(|topic| format!("{topic} ({})", counts.get(topic))));
                let detail = format!("Copartitioned topics need the same partition count: {topics}.");
                return Err(Failure::NotReady(StatusCode::IncorrectlyPartitionedTopics, detail));
            }

            let size = sizes.pop_first().or_else(|| internal.iter().map(|topic| counts.get(topic)).max());
            if let Some(size) = size {
                for topic in internal {
                    counts.required.insert(topic, size);
                }
            }
        }
        Ok(counts)
    }
}

/// The topics of a copartition group.
fn joined<'t>(subtopology: &'t Subtopology<'static>, group: &CopartitionGroup<'_>) -> BTreeSet<&'t str> {
    let sources = group.source_topics.iter().filter_map(|at| subtopology.source_topics.get(*at as usize));
    let internal =
        group.repartition_source_topics.iter().filter_map(|at| subtopology.repartition_source_topics.get(*at as usize));
    sources.chain(internal.map(|topic| &topic.name)).map(|name| &**name).collect()
}

fn creatable(topic: &TopicInfo<'static>, num_partitions: i32) -> CreatableTopic<'static> {
    let configs = topic
        .topic_configs
        .iter()
        .map(|it| CreatableTopicConfig { name: it.key.clone(), value: Some(it.value.clone()) });
    CreatableTopic {
        name: topic.name.clone(),
        num_partitions,
        // A topology has 0 for the default, and CreateTopics has -1.
        replication_factor: if topic.replication_factor == 0 { -1 } else { topic.replication_factor },
        assignments: Vec::new(),
        configs: configs.collect(),
    }
}
