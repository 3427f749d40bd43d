//! Kafka cannot join a cluster with a read-only topic, and can replace all of its nodes after the promotion.

use anyhow::{Context, Result, ensure};
use milena_testkit::cluster::{CONTROLLER_ID, Cluster};
use milena_testkit::oracle;
use milena_testkit::server::Kind;
use milena_testkit::wait::poll;

use super::gaps;
use super::lab::Lab;
use super::programs::Library;
use super::site::Site;
use crate::cluster::logs::expect_identical;

pub(super) fn kafka_replaces_each_node(lab: &Lab) -> Result<()> {
    let node = |id: i32| {
        lab.milena("target").dir(&lab.dir.join(format!("target-{id}"))).set("default.replication.factor", "2")
    };
    let mut cluster = Cluster::start(node(CONTROLLER_ID), vec![node(1), node(2)])?;
    let target = Site { lab, addr: cluster.node(1).addr() };
    gaps::copy(target)?;

    let mut joining = cluster.create_broker(3, lab.kafka("target")?)?;
    joining.launch()?;
    poll("the rejection of Kafka", || Ok(joining.log_tail(200)), |log| log.contains("UNSUPPORTED_VERSION"))?;
    cluster.wait_for_brokers().context("Kafka has registered")?;
    drop(joining);

    gaps::promote(target)?;
    let mut expected = gaps::COPIED.to_vec();
    let mut lead = |cluster: &Cluster, replicas: [i32; 2], word: &'static str| {
        cluster.reassign("orders", 0, Some(&replicas))?;
        cluster.wait_for_partitions("orders", "the new order", |_, state| state.replicas == replicas)?;
        cluster.wait_for_preferred_leaders("orders")?;
        let leader = Site { lab, addr: cluster.node(replicas[0]).addr() };
        expected.push((leader.log("orders").write(word)?, word));
        gaps::expect_fillers_and_markers(leader.log("orders"))?;
        Library::Librdkafka.expect(leader, word, "classic", &expected)?;
        expect_identical(cluster, "orders", 0)
    };
    lead(&cluster, [1, 2], "promoted")?;
    let promoted_epoch = cluster.partitions("orders")?[0].leader_epoch;

    // Broker 2 replicates the whole log, and broker 1 recovers it from Milena's files.
    cluster.node_mut(2).stop()?;
    cluster.node_mut(2).replace_disks(&[])?;
    start_kafka(&mut cluster, 2)?;
    lead(&cluster, [1, 2], "kafka-follows")?;
    lead(&cluster, [2, 1], "kafka-leads")?;
    cluster.node_mut(1).kill()?;
    start_kafka(&mut cluster, 1)?;
    lead(&cluster, [1, 2], "kafka-recovers")?;
    cluster.node_mut(CONTROLLER_ID).stop()?;
    start_kafka(&mut cluster, CONTROLLER_ID)?;
    lead(&cluster, [2, 1], "kafka-controls")?;
    let epoch = cluster.partitions("orders")?[0].leader_epoch;
    ensure!(100_000 <= promoted_epoch && promoted_epoch < epoch, "the epoch went from {promoted_epoch} to {epoch}");
    // Kafka's controller validates all keys of a resource when one changes.
    target.run("kafka-configs --alter --topic orders --add-config retention.ms=123456789")?;
    target.run("kafka-configs --alter --broker-defaults --add-config log.retention.ms=123456789").map(drop)
}

fn start_kafka(cluster: &mut Cluster, id: i32) -> Result<()> {
    cluster.node_mut(id).set_kind(Kind::Kafka(oracle::jars()?));
    cluster.node_mut(id).start()?;
    cluster.wait_for_brokers()
}
