//! One Kafka broker and two of Milena tier a topic under the load of real clients, with new replicas and kills.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use milena_testkit::cluster::{Cluster, Resource};
use milena_testkit::history::{self, Entry, Event};
use milena_testkit::oracle;
use milena_testkit::requests::fetch_all;
use milena_testkit::server::{Kind, Options};
use milena_testkit::wait::{poll, wait_for};

use super::stores::{self, METADATA_TOPIC, await_segments};
use super::topic::{Topic, read_committed};
use crate::cluster::logs::{self, ReplicaLog};
use crate::cluster::workload::{ASSIGNMENT, INTERNAL_TOPICS, Programs, Timeouts, Workload};
use crate::storage::binary;
use crate::system;

const TOPIC: &str = "mixed";
const KAFKA: i32 = 1;

pub(super) fn run(milena: &Options) -> Result<()> {
    let libs = &oracle::jars()?;
    let programs = Programs::build()?;
    let program = binary(milena)?;
    let store = tempfile::tempdir()?;
    let kafka = stores::directory(Options::new(Kind::Kafka(libs.to_owned())), store.path(), 3)?;
    let milena = stores::directory(milena.clone(), store.path(), 3)?;
    let from_last_tiered = milena.clone().set("follower.fetch.last.tiered.offset.enable", "true");
    let mut cluster = Cluster::start(milena.clone(), vec![kafka, milena.clone(), from_last_tiered])?;
    let result = under_load(&mut cluster, milena.kind(), &programs)
        .and_then(|history| check(&cluster, &history))
        .and_then(|()| verify(&cluster, program))
        .and_then(|()| expire(&cluster, store.path()));
    result.with_context(|| format!("the store is {}, and {}", store.keep().display(), cluster.keep()))?;
    Ok(())
}

fn under_load(cluster: &mut Cluster, tested: &Kind, programs: &Programs) -> Result<Vec<Entry>> {
    let mut workload = Workload::start(cluster, tested, programs, TOPIC, "consumer", Timeouts::Short)?;
    let configs = [("remote.storage.enable", "true"), ("local.retention.bytes", "1")];
    cluster.alter_configs(Resource::Topic(TOPIC), &configs.map(|(key, value)| (key, Some(value))))?;
    await_local_deletions(cluster)?;
    // Kafka has copied partition 0, and Milena partition 1. The kills make the new replicas leaders.
    for (partition, broker) in [(0, 2), (0, 3), (1, KAFKA)] {
        let replaced = workload.slowed(|| replace_replica(cluster, partition, broker));
        replaced.with_context(|| format!("a new replica of partition {partition} on broker {broker}"))?;
    }
    for broker in [2, KAFKA] {
        cluster.node_mut(broker).kill()?;
        workload.wait_for_progress(&format!("without broker {broker}"))?;
        // The broker returns below the local start of its leaders.
        await_local_deletions(cluster)?;
        workload.slowed(|| {
            cluster.node_mut(broker).start()?;
            let mut topics = [TOPIC, METADATA_TOPIC].into_iter().chain(INTERNAL_TOPICS);
            topics.try_for_each(|topic| cluster.wait_for_preferred_leaders(topic).map(drop))
        })?;
        workload.wait_for_progress(&format!("after the return of broker {broker}"))?;
    }
    await_local_deletions(cluster)?;
    workload.stop(cluster)
}

/// Waits until each running replica has deleted the segment that is now active.
fn await_local_deletions(cluster: &Cluster) -> Result<()> {
    let mut active = Vec::new();
    for broker in cluster.running_brokers() {
        for partition in 0..ASSIGNMENT.len() {
            let dir = logs::partition_dir(broker, TOPIC, partition).context("a replica has no directory")?;
            active.extend(logs::files(&dir, "log")?.pop());
        }
    }
    let left = || Ok(Vec::from_iter(active.iter().filter(|segment| segment.exists())));
    poll("the deletion of copied segments", left, Vec::is_empty).map(drop)
}

fn replace_replica(cluster: &Cluster, partition: usize, broker: i32) -> Result<()> {
    let others: Vec<_> = ASSIGNMENT[partition].iter().copied().filter(|id| *id != broker).collect();
    assign(cluster, partition, &others)?;
    let dir = || Ok(logs::partition_dir(cluster.node(broker), TOPIC, partition));
    poll("the removal of the replica", dir, Option::is_none)?;
    assign(cluster, partition, ASSIGNMENT[partition])
}

fn assign(cluster: &Cluster, partition: usize, replicas: &[i32]) -> Result<()> {
    cluster.reassign(TOPIC, partition as i32, Some(replicas))?;
    cluster.wait_for_partitions(TOPIC, "the assignment", |at, state| at != partition || state.replicas == replicas)?;
    cluster.wait_for_preferred_leaders(TOPIC).map(drop)
}

/// Each broker leads each partition and serves it from offset 0. A read_committed consumer then receives the same records
/// as those that followed the end of the log.
fn check(cluster: &Cluster, history: &[Entry]) -> Result<()> {
    let mut partitions = Vec::new();
    for (partition, replicas) in ASSIGNMENT.into_iter().enumerate() {
        let consumed = BTreeSet::from_iter(history.iter().filter_map(|entry| match &entry.event {
            Event::Read(at, _) if at.partition == partition => Some(at.offset),
            _ => None,
        }));
        let end = consumed.last().context("the consumers read nothing")? + 1;
        let mut replicas = replicas.to_vec();
        let mut served = Vec::new();
        for _ in 0..replicas.len() {
            replicas.rotate_left(1);
            assign(cluster, partition, &replicas)?;
            let broker = replicas[0];
            let client = &mut cluster.node(broker).client()?;
            let committed = ReplicaLog { broker, bytes: read_committed(client, TOPIC, partition as i32, 0..end)? };
            let offsets = committed.records()?.into_iter().map(|(offset, _)| offset).collect();
            let differing = Vec::from_iter(consumed.symmetric_difference(&offsets));
            ensure!(differing.is_empty(), "partition {partition} on broker {broker} differs at {differing:?}");
            let bytes = wait_for("all records", || fetch_all(client, TOPIC, partition as i32))?;
            served.push(ReplicaLog { broker, bytes });
        }
        partitions.push(served);
    }
    history::expect_none(logs::check_logs(&partitions, history)?)
}

/// Only a Milena leader verifies remote segments, so Kafka gives up partition 0 meanwhile.
fn verify(cluster: &Cluster, binary: &Path) -> Result<()> {
    assign(cluster, 0, &[2, 3, KAFKA])?;
    Topic::open(cluster.node(2).addr(), TOPIC)?;
    system::run(Command::new(binary).args(["log", "verify", "--topic", TOPIC, "-b", &cluster.bootstrap()]))?;
    assign(cluster, 0, ASSIGNMENT[0])
}

/// Each leader deletes the segments of both implementations.
fn expire(cluster: &Cluster, store: &Path) -> Result<()> {
    let topic = Topic::open(cluster.node(KAFKA).addr(), TOPIC)?;
    topic.configure(&[("retention.ms", "1")])?;
    await_segments(store, &topic.id, &[])
}
