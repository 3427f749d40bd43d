//! Moves partitions between brokers 1 and 2, in both directions at once.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use milena_testkit::batch::{Batch, Record};
use milena_testkit::cluster::Resource;
use milena_testkit::history::{Anomaly, Violations};
use milena_testkit::wait::wait_for;

use super::log_dirs;
use super::stage::{Stage, leaders};
use crate::cluster::logs::{self, ReplicaLog};
use crate::cluster::requests::{Replica, TIMESTAMP};

const SOURCES: [&[i32]; 2] = [&[1], &[2]];
const TARGETS: [&[i32]; 2] = [&[2], &[1]];
const RATES: [&str; 2] = ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];
/// A fetch carries one batch. A throttle lets one fetch pass in each quota window of 11 s, however low its rate.
const BATCH_BYTES: usize = 600_000;
const BATCHES: usize = 6;

/// A throttle on either side holds a move back while an unthrottled one completes. Then one move is cancelled, and the
/// other completes without the throttle, while its new replica also moves to another log directory.
pub(super) fn throttled(stage: &mut Stage<'_>) -> Result<String> {
    let cluster = &stage.cluster;
    let [by_leader, by_follower, free] = ["leader", "follower", "free"].map(|side| format!("{}-{side}", stage.topic));
    let mut originals = Vec::new();
    for (topic, configs) in [
        (&by_leader, &[("leader.replication.throttled.replicas", "0:1,1:2")][..]),
        (&by_follower, &[("follower.replication.throttled.replicas", "0:2,1:1")]),
        (&free, &[]),
    ] {
        originals = fill(stage, topic, configs)?;
    }
    set_rates(stage, Some("1000"))?;
    for topic in [&by_leader, &by_follower] {
        (0..).zip(TARGETS).try_for_each(|(partition, target)| cluster.reassign(topic, partition, Some(target)))?;
    }
    stage.move_to(&free, &TARGETS)?;
    for topic in [&by_leader, &by_follower] {
        let states = cluster.wait_for_partitions(topic, "agreement", |_, _| true)?;
        ensure!(states.iter().all(|state| state.replicas.len() == 2 && state.isr.len() == 1), "{topic}: {states:?}");
    }

    (0..2).try_for_each(|partition| cluster.reassign(&by_leader, partition, None))?;
    cluster.wait_for_partitions(&by_leader, "the cancellation", |index, state| state.replicas == SOURCES[index])?;
    let moves = (0..2).map(|partition| {
        move_to_other_dir(stage, Replica { broker: TARGETS[partition][0], topic: &by_follower, partition })
    });
    let destinations = moves.collect::<Result<Vec<_>>>()?;
    set_rates(stage, None)?;
    cluster.wait_for_partitions(&by_follower, "the completion", |index, state| state.replicas == TARGETS[index])?;
    destinations.iter().try_for_each(|dir| log_dirs::wait_for_move(dir))?;

    for (topic, holders, others) in
        [(&by_leader, SOURCES, TARGETS), (&by_follower, TARGETS, SOURCES), (&free, TARGETS, SOURCES)]
    {
        stage.wait_for_leaders(topic)?;
        for (partition, original) in originals.iter().enumerate() {
            let log = ReplicaLog::read(cluster, holders[partition][0], topic, partition)?;
            let changed = format!("{topic}-{partition} has changed on broker {}", log.broker);
            ensure!(log.bytes == original.bytes, Violations(vec![(Anomaly::LostWrite, changed)]));
            wait_for("the deletion of the removed replica", || {
                let dir = logs::partition_dir(cluster.node(others[partition][0]), topic, partition);
                ensure!(dir.is_none(), "{dir:?} exists");
                Ok(())
            })?;
        }
    }
    Ok(String::new())
}

/// Creates a topic on the source brokers and fills it, always with the same batches. Returns its logs.
fn fill(stage: &Stage<'_>, topic: &str, configs: &[(&str, &str)]) -> Result<Vec<ReplicaLog>> {
    stage.create_topic(topic, &SOURCES, configs)?;
    let batch = Batch::new(TIMESTAMP, vec![Record::text(0, 0, "key", &"v".repeat(BATCH_BYTES))]);
    let fill = |leader: Replica<'_>| {
        (0..BATCHES).try_for_each(|_| leader.write_batch(&stage.cluster, &batch).map(drop))?;
        ReplicaLog::read(&stage.cluster, leader.broker, topic, leader.partition)
    };
    leaders(topic).into_iter().map(fill).collect()
}

/// Sets or removes both throttles, in bytes per second.
fn set_rates(stage: &Stage<'_>, rate: Option<&str>) -> Result<()> {
    [1, 2]
        .into_iter()
        .try_for_each(|id| stage.cluster.alter_configs(Resource::Broker(id), &RATES.map(|key| (key, rate))))
}

/// Starts to move a replica to its broker's other log directory. Returns the partition directory that it will have.
fn move_to_other_dir(stage: &Stage<'_>, replica: Replica<'_>) -> Result<PathBuf> {
    let (broker, Replica { topic, partition, .. }) = (stage.cluster.node(replica.broker), replica);
    let current =
        wait_for("the new replica", || logs::partition_dir(broker, topic, partition).context("no directory"))?;
    let other =
        broker.log_dirs().into_iter().find(|dir| !current.starts_with(dir)).context("a second log directory")?;
    log_dirs::start_move(stage, replica, &other)
}
