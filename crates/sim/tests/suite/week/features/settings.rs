//! An operator's changes to the topics of the other features: throttles, configs and log directories.

use milena_client::TopicPartition;
use milena_client::admin::{ConfigResource, ReplicaMove, ResourceType};
use milena_operations::throttle;

use super::Feature;
use super::policies::PROTECTION;
use crate::cluster::LOG_DIRS;
use crate::topology::id;
use crate::week::Week;
use crate::week::events::Event;
use crate::workload::ClientKind;

/// In bytes per second. It exceeds the clients' writes, so a replica can catch up.
const SUFFICIENT_RATE: &str = "80000";
/// Below the writes of any client. That is harmless on Kafka, as long as all replicas stay in sync.
const LOW_RATE: &str = "10";

/// Keys, each with its values.
type Choices = &'static [(&'static str, &'static [&'static str])];

const TOPIC_CONFIGS: Choices = &[
    ("compression.type", &["lz4", "producer"]),
    ("flush.messages", &["1", "1000"]),
    ("index.interval.bytes", &["100", "4096"]),
    ("message.timestamp.type", &["LogAppendTime", "CreateTime"]),
    ("min.insync.replicas", &["1"]),
    ("retention.ms", &["-1", "86400000"]),
    ("segment.ms", &["4000", "604800000"]),
];
const BROKER_CONFIGS: Choices = &[
    ("log.cleaner.threads", &["1", "2"]),
    ("message.max.bytes", &["1048588", "2000000"]),
    ("num.replica.fetchers", &["1", "2"]),
];

fn topics(week: &Week<'_>) -> Vec<&'static str> {
    [&week.logs[..], &week.tables].concat()
}

struct Throttles;

pub(super) fn start_throttles(week: &mut Week<'_>) -> Box<dyn Feature> {
    for topic in topics(week) {
        week.configure(ConfigResource::topic(topic), &throttle::REPLICAS.map(|key| (key, "*")));
    }
    Box::new(Throttles)
}

impl Feature for Throttles {
    fn prepare(&mut self, week: &mut Week<'_>, event: &Event) {
        let rate = if event.is_planned { SUFFICIENT_RATE } else { LOW_RATE };
        for broker in week.topology.brokers {
            week.configure(throttle::broker(id(broker)), &throttle::RATES.map(|key| (key, rate)));
        }
        week.await_tasks();
    }
}

pub(super) struct ConfigChanges;

impl Feature for ConfigChanges {
    fn act(&mut self, week: &mut Week<'_>) {
        let topics = topics(week);
        let (resource, choices) = if topics.is_empty() || week.chance(30) {
            (ConfigResource { kind: ResourceType::Broker, name: String::new() }, BROKER_CONFIGS)
        } else {
            (ConfigResource::topic(week.sim.pick(&topics)), TOPIC_CONFIGS)
        };

        let (key, values) = week.sim.pick(choices);
        let can_only_rise = key == "retention.ms" && week.properties.contains(PROTECTION);
        let value = if can_only_rise { "-1" } else { week.sim.pick(values) };
        week.configure(resource, &[(key, value)]);
    }
}

pub(super) struct LogDirMoves;

impl Feature for LogDirMoves {
    fn act(&mut self, week: &mut Week<'_>) {
        let node = week.sim.pick(week.topology.brokers);
        if week.sim.is_down(node) {
            return;
        }

        let to = week.sim.pick(&LOG_DIRS);
        week.sim.record(format_args!("move replicas of {node} to {to}"));
        let partitions = topics(week).into_iter().map(|topic| TopicPartition::new(topic, 0));
        let moves =
            partitions.map(|partition| ReplicaMove { partition, broker: id(node), to: to.to_owned() }).collect();
        week.spawn_task("log-dirs", async move |clients| {
            // The broker rejects the moves of the replicas that it lacks.
            let moved = ClientKind::Java.build(&clients).admin().alter_replica_log_dirs(moves).await;
            tracing::info!(?moved);
        });
    }
}
