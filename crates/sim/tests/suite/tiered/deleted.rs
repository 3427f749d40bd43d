//! Remote segments stay deleted after all brokers lose power.

use milena_client::TopicPartition;
use milena_client::admin::OffsetSpec;
use milena_sim::{Crash, run};

use super::unclean::{TOPIC, Writes, start, start_cluster};
use super::{POLL_INTERVAL, keys};
use crate::watcher::Watcher;
use crate::workload::client;

const PROPERTIES: &str = "
    auto.leader.rebalance.enable=false
    milena.log.flush.lag.ms=1500
    rlmm.config.remote.log.metadata.topic.replication.factor=1
";

/// Only the leader has checkpointed the new log start offset, and the follower is elected.
#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_power_loss_brings_back_no_segment_whose_objects_are_deleted() {
    for seed in 0..6 {
        run(seed, |sim| {
            let brokers = start_cluster(sim, 2, true, PROPERTIES).brokers;
            let watcher = Watcher::start(sim, brokers);
            let mut writes = Writes::default();
            writes.write_remote(sim);
            let offset = writes.write_remote(sim).len() as i64;
            sim.run_for(4 * POLL_INTERVAL);
            let first = keys(sim, TOPIC).remove(0);
            let before = vec![(TopicPartition::new(TOPIC, 0), offset)];
            sim.block_on(async |clients| client(&clients).admin().delete_records(before).await).remove(0).1.unwrap();
            sim.run_until("the first segment is deleted", |sim| sim.store().object(&first).is_none());
            brokers.iter().for_each(|broker| sim.crash_node_now(broker, Crash::PowerLoss));
            brokers[1..].iter().for_each(|broker| start(sim, broker));
            sim.run_until("the follower leads", |_| watcher.partition(brokers[1], TOPIC).leader == 2);
            start(sim, brokers[0]);
            sim.run_for(20 * POLL_INTERVAL);
            let spec = vec![(TopicPartition::new(TOPIC, 0), OffsetSpec::Earliest)];
            let earliest = sim.block_on(async |clients| client(&clients).admin().list_offsets(spec).await).remove(0).1;
            assert!(earliest.unwrap().offset > Some(0));
        });
    }
}
