//! Tiered topics in a simulated cluster, and the faults of their object store.

mod behind;
mod deleted;
mod metadata;
mod quiet;
mod truncated;
mod unclean;

use std::time::Duration;

use milena_client::TopicPartition;
use milena_client::admin::{ConfigChange, ConfigResource, OffsetSpec};
use milena_objects::Faults;
use milena_sim::{Crash, Simulation};

use crate::topology::Node;
use crate::workload::client;

/// The simulated store stands in for the URL.
pub(crate) const PROPERTIES: &str = "
    milena.remote.backup.interval.ms=5000
    milena.remote.storage.url=file:///bucket
    milena.remote.sweep.age.ms=5000
    remote.log.manager.task.interval.ms=400
    remote.log.manager.task.retry.backoff.max.ms=2000
    rlmm.config.remote.log.metadata.topic.num.partitions=1
";
/// Only the active segment stays local.
pub(crate) const CONFIGS: [(&str, &str); 3] =
    [("local.retention.bytes", "1"), ("remote.storage.enable", "true"), ("segment.ms", "300")];
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Tiers existing topics.
pub(crate) fn enable(sim: &mut Simulation, topics: &[&str]) {
    configure(sim, topics, &CONFIGS);
}

pub(crate) fn configure(sim: &mut Simulation, topics: &[&str], configs: &[(&str, &str)]) {
    let changes = Vec::from_iter(configs.iter().map(|&(key, value)| ConfigChange::Set(key.into(), value.into())));
    let changes = topics.iter().map(|topic| (ConfigResource::topic(*topic), changes.clone())).collect();
    let altered = sim.block_on(async |clients| client(&clients).admin().alter_configs(changes, false).await);
    altered.unwrap().into_iter().for_each(|(_, outcome)| outcome.unwrap());
}

/// Changes how the store treats one broker or all of them, until the next change.
pub(crate) fn disturb_store(sim: &mut Simulation, brokers: &[Node]) {
    let delays = Faults { max_delay: Duration::from_millis(sim.pick(&[5, 30, 30, 700])), ..Faults::default() };
    let faults = match sim.random_below(8) {
        0 => Faults::outage(),
        1 => Faults { hang_percent: 20, ..delays },
        2 | 3 => Faults { failure_percent: 10, lost_reply_percent: 10, ..delays },
        // As for a follower with the wrong bucket.
        4 => Faults { spoiled_percent: 100, ..delays },
        5 => Faults { spoiled_percent: 20, ..delays },
        _ => delays,
    };
    let one = [sim.pick(brokers)];
    sim.pick(&[&one, brokers, brokers]).iter().for_each(|broker| sim.set_store_faults(broker, faults.clone()));
}

pub(crate) fn repair_store(sim: &mut Simulation, brokers: &[Node]) {
    brokers.iter().for_each(|broker| sim.set_store_faults(broker, Faults::delay(Duration::from_millis(1))));
}

/// Waits until the leader of a topic's first partition has `offset` only in the store.
pub(crate) fn await_remote(sim: &mut Simulation, topic: &'static str, offset: i64) {
    sim.block_on(async move |clients| {
        let admin = client(&clients).admin();
        let spec = (TopicPartition::new(topic, 0), OffsetSpec::EarliestLocal);
        while !admin.list_offsets(vec![spec.clone()]).await.remove(0).1.is_ok_and(|local| local.offset > Some(offset)) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    });
}

/// The keys of a topic's objects.
pub(crate) fn keys(sim: &Simulation, topic: &str) -> Vec<String> {
    let prefix = format!("{topic}-");
    sim.store().keys().into_iter().filter(|key| key.starts_with(&prefix)).collect()
}

/// Deletes a topic while a broker crashes, and waits until the store has nothing of it.
pub(crate) fn check_deletion(sim: &mut Simulation, topic: &'static str, brokers: &[Node]) {
    assert!(!keys(sim, topic).is_empty(), "{topic} has no remote segment");
    disturb_store(sim, brokers);
    sim.block_on(async move |clients| client(&clients).admin().delete_topics(&[topic.to_owned()]).await).unwrap();
    let broker = sim.pick(brokers);
    sim.crash_node(broker, Crash::Kill);
    sim.start_node(broker);
    repair_store(sim, brokers);
    sim.run_until("the objects of a deleted topic are gone", |sim| keys(sim, topic).is_empty());
}
