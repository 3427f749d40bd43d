//! Brokers that join the cluster, or must not, and a controller that goes away. Further brokers are of broker 2's kind.

use anyhow::{Context, Result, ensure};
use milena_testkit::cluster::CONTROLLER_ID;
use milena_testkit::server::{Kind, Options};
use milena_testkit::wait::wait_for;
use serde_json::json;

use super::stage::{Stage, expect, leaders};
use crate::cluster::quorum::expect_snapshot;
use crate::cluster::requests::{self, ACKS_ALL, LONG_TIMEOUT_MS};

/// The most lines that Milena may log about one reason for which it cannot join.
const MAX_LOG_LINES: usize = 3;

/// Replication continues without the controller. An ISR change waits for it.
pub(super) fn controller_restart(stage: &mut Stage<'_>) -> Result<String> {
    let topic = &stage.topic.clone();
    let pair = leaders(topic);
    stage.create_topic(topic, &[&[1, 2, 3], &[2, 1, 3]], &[("min.insync.replicas", "2")])?;
    stage.cluster.node_mut(CONTROLLER_ID).kill()?;
    pair.iter().try_for_each(|leader| leader.write(&stage.cluster, "without a controller").map(drop))?;
    stage.cluster.node_mut(3).pause()?;
    let pending = pair.map(|leader| leader.send(&stage.cluster, &requests::batch("late"), ACKS_ALL, LONG_TIMEOUT_MS));
    stage.cluster.node_mut(CONTROLLER_ID).start()?;
    for write in pending {
        expect(&write?.response()?, &json!({"errorCode": 0, "baseOffset": 1}))?;
    }
    stage.cluster.node_mut(3).resume()?;
    stage.move_to(topic, &[&[2, 1, 3], &[1, 2, 3]])?;
    stage.expect_identical_replicas(topic, 0)?;
    Ok(String::new())
}

/// A new broker starts from the controller's snapshot, takes a replica, and leaves in a controlled shutdown.
pub(super) fn late_broker(stage: &mut Stage<'_>) -> Result<String> {
    let (cluster, topic) = (&stage.cluster, stage.topic.as_str());
    stage.create_topic(topic, &[&[1][..]; 100], &[])?;
    leaders(topic)[0].write(cluster, "first")?;
    wait_for("a snapshot of the controller", || expect_snapshot(cluster.node(CONTROLLER_ID)))?;
    let mut broker = cluster.create_broker(4, options(stage))?;
    broker.start()?;
    let joined = expect_snapshot(&broker).and_then(|_| {
        cluster.reassign(topic, 0, Some(&[1, 4]))?;
        cluster.wait_for_partitions(topic, "the new replica", |index, state| index > 0 || state.isr == [1, 4])?;
        broker.stop()?;
        cluster.wait_for_partitions(topic, "its removal from the ISR", |_, state| state.isr == [1])
    });
    joined.with_context(|| broker.log_tail(10))?;
    cluster.call("DeleteTopics", 5, &json!({"topicNames": [topic], "timeoutMs": 10_000}))?;
    expect(&cluster.call("UnregisterBroker", 0, &json!({"brokerId": 4}))?, &json!({"errorCode": 0}))?;
    Ok(String::new())
}

pub(super) fn wrong_cluster_id(stage: &mut Stage<'_>) -> Result<String> {
    expect_rejection(stage, 5, options(stage).cluster_id("anotherclusterAAAAAAAg"), "cluster id")
}

pub(super) fn duplicate_node_id(stage: &mut Stage<'_>) -> Result<String> {
    expect_rejection(stage, 1, options(stage), "duplicate")
}

/// A broker that cannot register logs the reason and exits with an error, and the cluster does not notice it.
fn expect_rejection(stage: &Stage<'_>, id: i32, options: Options, reason: &str) -> Result<String> {
    let brokers = || anyhow::Ok(stage.cluster.call("Metadata", 12, &json!({"topics": []}))?["brokers"].take());
    let before = brokers()?;
    let mut broker = stage.cluster.create_broker(id, options.set("initial.broker.registration.timeout.ms", "10000"))?;
    broker.launch()?;
    let status = broker.wait_for_exit()?;
    ensure!(status.code() == Some(1), "it ended with {status}:\n{}", broker.log_tail(10));
    ensure!(brokers()? == before, "the brokers have changed from {before}");
    let lines = broker.log().to_lowercase().replace('_', " ").lines().filter(|line| line.contains(reason)).count();
    ensure!(lines > 0, "it gave up without logging the reason:\n{}", broker.log_tail(10));
    ensure!(matches!(broker.kind(), Kind::Kafka(_)) || lines <= MAX_LOG_LINES, "it logged:\n{}", broker.log_tail(20));
    Ok(String::new())
}

fn options(stage: &Stage<'_>) -> Options {
    Options::new(stage.cluster.node(2).kind().clone())
}
