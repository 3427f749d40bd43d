//! The responses of a leader, compared between the implementations.

use anyhow::{Context, Result, ensure};
use milena_testkit::wait::wait_for;
use serde_json::json;

use super::stage::{Stage, expect, leaders};
use crate::cluster::requests::{
    self, ACKS_ALL, EARLIEST, LATEST, LONG_TIMEOUT_MS, NOT_ENOUGH_REPLICAS, NOT_LEADER_OR_FOLLOWER, REQUEST_TIMED_OUT,
    Replica,
};

const OFFSET_OUT_OF_RANGE: i64 = 1;
const FENCED_LEADER_EPOCH: i64 = 74;
const UNKNOWN_LEADER_EPOCH: i64 = 75;

/// A follower, and a broker without a replica, name the leader in their errors (KIP-951).
pub(super) fn hints(stage: &mut Stage<'_>) -> Result<String> {
    let (cluster, topic) = (&stage.cluster, stage.topic.as_str());
    stage.create_topic(topic, &[&[1], &[3]], &[])?;
    stage.move_to(topic, &[&[3, 1, 2], &[3]])?;
    let endpoint = json!([{"nodeId": 3, "host": "127.0.0.1", "port": cluster.node(3).addr().port(), "rack": "rack-3"}]);
    for (partition, state) in cluster.partitions(topic)?.iter().enumerate() {
        // Once the write is acknowledged, the followers have applied the new leader epoch.
        Replica { broker: 3, topic, partition }.write(cluster, "first")?;
        let others = [1, 2].map(|broker| Replica { broker, topic, partition });
        let leader = json!({"leaderId": 3, "leaderEpoch": state.leader_epoch});
        let hint = |code| json!({"errorCode": code, "currentLeader": leader, "nodeEndpoints": endpoint});
        let produced =
            stage.compare("Produce", others, |other| other.produce(cluster, "second", 1, LONG_TIMEOUT_MS))?;
        expect(&produced, &hint(NOT_LEADER_OR_FOLLOWER))?;
        let fetch = |epoch: i32| {
            stage.compare(&format!("Fetch in epoch {epoch}"), others, |other| {
                other.fetch_with(cluster, 0, |fetch| fetch.set_per_partition("currentLeaderEpoch", epoch))
            })
        };
        if partition == 0 {
            expect(&fetch(state.leader_epoch - 1)?, &hint(FENCED_LEADER_EPOCH))?;
            expect(&fetch(state.leader_epoch + 1)?, &json!({"errorCode": UNKNOWN_LEADER_EPOCH}))?;
        } else {
            expect(&fetch(state.leader_epoch)?, &hint(NOT_LEADER_OR_FOLLOWER))?;
        }
    }
    Ok(String::new())
}

/// A leader sends a consumer to the replica in its rack, and that follower serves it (KIP-392).
pub(super) fn closest_replica(stage: &mut Stage<'_>) -> Result<String> {
    let (cluster, topic) = (&stage.cluster, stage.topic.as_str());
    stage.create_topic(topic, &[&[1], &[2], &[3]], &[])?;
    stage.move_to(topic, &[&[1, 3], &[2, 3], &[3, 1, 2]])?;
    for (partition, broker) in [1, 2, 3].into_iter().enumerate() {
        Replica { broker, topic, partition }.write(cluster, "first")?;
    }
    let fetch = |replica: &Replica<'_>, rack: &str| replica.fetch_with(cluster, 0, |fetch| fetch.set("rackId", rack));
    wait_for("the redirection to rack-3", || {
        let response = stage.compare("a fetch from rack-3", leaders(topic), |leader| fetch(leader, "rack-3"))?;
        expect(&response, &json!({"errorCode": 0, "preferredReadReplica": 3, "records": ""}))
    })?;
    let own = stage.compare("a fetch from the leader's rack", leaders(topic), |leader| {
        fetch(leader, &format!("rack-{}", leader.broker))
    })?;
    for response in [own, stage.compare("a fetch from elsewhere", leaders(topic), |leader| fetch(leader, "other"))?] {
        expect(&response, &json!({"preferredReadReplica": -1}))?;
        ensure!(requests::values(&response)? == ["first"], "{response}");
    }
    let followers = [1, 2].map(|broker| Replica { broker, topic, partition: 2 });
    wait_for("the followers to learn the high watermark", || {
        let response = stage.compare("a fetch from a follower", followers, |follower| fetch(follower, "rack-3"))?;
        ensure!(requests::values(&response)? == ["first"], "{response}");
        expect(&response, &json!({"highWatermark": 1, "preferredReadReplica": -1}))
    })?;
    let beyond = stage.compare("a fetch beyond a follower's log", followers, |follower| follower.fetch(cluster, 5))?;
    expect(&beyond, &json!({"errorCode": OFFSET_OUT_OF_RANGE}))?;
    Ok(String::new())
}

/// A silent follower delays acks=all, leaves the ISR, and returns. Below `min.insync.replicas`, a write is rejected
/// before the append, and one that is already appended is not acknowledged.
pub(super) fn isr(stage: &mut Stage<'_>) -> Result<String> {
    let topic = &stage.topic.clone();
    let pair = leaders(topic);
    stage.create_topic(topic, &[&[1, 3], &[2, 3]], &[("min.insync.replicas", "2")])?;
    let in_sync = stage.compare("acks=all", pair, |one| one.produce(&stage.cluster, "a", ACKS_ALL, LONG_TIMEOUT_MS))?;
    expect(&in_sync, &json!({"errorCode": 0}))?;
    stage.cluster.node_mut(3).pause()?;
    let cluster = &stage.cluster;
    let late = stage.compare("acks=all with a silent follower", pair, |one| one.produce(cluster, "b", ACKS_ALL, 100));
    let pending = pair.map(|one| one.send(cluster, &requests::batch("c"), ACKS_ALL, LONG_TIMEOUT_MS));
    let is_complete = cluster.partitions(topic).is_ok_and(|all| all.iter().all(|state| state.is_in_sync()));
    ensure!(is_complete, "the ISR shrank before the writes");
    expect(&late?, &json!({"errorCode": REQUEST_TIMED_OUT}))?;

    cluster.wait_for_partitions(topic, "a smaller ISR", |_, state| state.isr == [state.leader])?;
    let listed = cluster.call("Metadata", 12, &json!({"topics": []}))?;
    ensure!(listed["brokers"][2].is_object(), "the follower was fenced before the leaders removed it");
    // A broker that serves a later topic has applied the smaller ISR.
    stage.create_topic(&format!("{topic}-later"), &[&[1], &[2]], &[])?;
    let rejected =
        stage.compare("acks=all below the minimum ISR", pair, |one| one.produce(cluster, "rejected", ACKS_ALL, 100))?;
    expect(&rejected, &json!({"errorCode": NOT_ENOUGH_REPLICAS}))?;
    let unreplicated = stage.compare("acks=1", pair, |one| one.produce(cluster, "d", 1, LONG_TIMEOUT_MS))?;
    expect(&unreplicated, &json!({"errorCode": 0, "baseOffset": 3}))?;
    let stalled = stage.compare("a fetch below the minimum ISR", pair, |one| one.fetch(cluster, 0))?;
    ensure!(stalled["highWatermark"] == 1 && requests::values(&stalled)? == ["a"], "{stalled}");
    let described = stage.compare("DescribeTopicPartitions", pair, |one| {
        cluster.node(one.broker).client()?.call("DescribeTopicPartitions", 0, &json!({"topics": [{"name": topic}]}))
    })?;
    // Kafka 3.9 does not track eligible leader replicas.
    let eligible = if stage.plan.kinds.is_oldest { json!([]) } else { json!([3]) };
    expect(&described["topics"][0]["partitions"][0], &json!({"eligibleLeaderReplicas": eligible}))?;

    stage.cluster.node_mut(3).resume()?;
    let mut pending = pending.into_iter();
    let completed = stage.compare("a pending write", pair, |_| pending.next().context("one for each")??.response())?;
    expect(&completed, &json!({"errorCode": 0, "baseOffset": 2}))?;
    stage.expect_identical_replicas(topic, 0)?;
    wait_for("the high watermark", || {
        let all = stage.compare("a fetch", pair, |one| one.fetch(&stage.cluster, 0))?;
        ensure!(requests::values(&all)? == ["a", "b", "c", "d"], "{all}");
        Ok(String::new())
    })
}

/// DeleteRecords completes when every live replica has moved its log start offset.
pub(super) fn delete_records(stage: &mut Stage<'_>) -> Result<String> {
    let topic = &stage.topic.clone();
    let pair = leaders(topic);
    stage.create_topic(topic, &[&[1, 2, 3], &[2, 1, 3]], &[])?;
    for leader in pair {
        (0..10).try_for_each(|number| leader.write(&stage.cluster, &number.to_string()).map(drop))?;
    }
    let delete = |stage: &Stage<'_>, offset, timeout_ms| {
        stage.compare("DeleteRecords", pair, |leader| leader.delete_records(&stage.cluster, offset, timeout_ms))
    };
    expect(&delete(stage, 3, LONG_TIMEOUT_MS)?, &json!({"errorCode": 0, "lowWatermark": 3}))?;
    expect(&delete(stage, 11, LONG_TIMEOUT_MS)?, &json!({"errorCode": OFFSET_OUT_OF_RANGE}))?;
    let followers = [Replica { broker: 2, ..pair[0] }, Replica { broker: 1, ..pair[1] }];
    let deleted =
        stage.compare("a fetch of deleted records", followers, |follower| follower.fetch(&stage.cluster, 2))?;
    expect(&deleted, &json!({"errorCode": OFFSET_OUT_OF_RANGE}))?;

    stage.cluster.node_mut(3).pause()?;
    let late = delete(stage, 6, 100);
    let listed = stage.cluster.call("Metadata", 12, &json!({"topics": []}))?;
    ensure!(listed["brokers"][2].is_object(), "the follower was fenced before the deletion");
    expect(&late?, &json!({"errorCode": REQUEST_TIMED_OUT}))?;
    stage.cluster.node_mut(3).resume()?;
    expect(&delete(stage, 6, LONG_TIMEOUT_MS)?, &json!({"errorCode": 0, "lowWatermark": 6}))?;

    stage.move_to(topic, &[&[2, 1, 3], &[1, 2, 3]])?;
    for leader in followers {
        let range = (leader.list_offset(&stage.cluster, EARLIEST)?, leader.list_offset(&stage.cluster, LATEST)?);
        ensure!(range == (6, 10), "the new leader {leader:?} has the offsets {range:?}");
    }
    Ok(String::new())
}
