//! A share group of real clients, while its members and brokers are killed and its server roles move between brokers 1 and 2.

mod history;
mod members;

use anyhow::{Context, Result, ensure};
use milena_testkit::client::RawClient;
use milena_testkit::cluster::{Cluster, Resource};
use milena_testkit::ready;
use milena_testkit::wait::wait_for;
use serde_json::{Value, json};

use super::stage::Stage;
use crate::cluster::logs;
use members::{Library, Members};

const OFFSETS_TOPIC: &str = "__consumer_offsets";
const STATE_TOPIC: &str = "__share_group_state";
const PARTITIONS: usize = 3;

#[derive(Debug)]
struct Round {
    group_coordinator: i32,
    share_coordinator: i32,
    leader: i32,
    killed_member: Library,
    /// The other one of brokers 1 and 2 takes its roles over.
    killed_broker: i32,
}

/// Each broker calls the other's share coordinator, and each role fails over in both directions.
const ROUNDS: [Round; 3] = [
    Round { group_coordinator: 1, share_coordinator: 2, leader: 1, killed_member: Library::Go, killed_broker: 2 },
    Round { group_coordinator: 2, share_coordinator: 1, leader: 2, killed_member: Library::Java, killed_broker: 2 },
    Round { group_coordinator: 1, share_coordinator: 1, leader: 1, killed_member: Library::Python, killed_broker: 1 },
];

/// The group has the name of the topic.
pub(super) fn run(stage: &mut Stage<'_>) -> Result<String> {
    let topic = stage.topic.clone();
    // The faults must not take a record to its delivery limit.
    let configs = [("share.auto.offset.reset", Some("earliest")), ("share.delivery.count.limit", Some("10"))];
    stage.cluster.alter_configs(Resource::Group(&topic), &configs)?;
    stage.create_topic(&topic, &[&[1, 2, 3], &[2, 1, 3], &[3, 2, 1]], &[("min.insync.replicas", "2")])?;
    let mut members = Members::start(&stage.cluster, stage.plan.programs()?, &topic)?;
    members.wait_for_progress(&stage.cluster, "at the start")?;
    for round in &ROUNDS {
        run_round(stage, &mut members, round).with_context(|| format!("{round:?}"))?;
    }
    members.wait_for_progress(&stage.cluster, "after the last fault")?;
    let replicas = logs::settled(&stage.cluster, &topic)?;
    let logs = replicas.iter().map(|replicas| replicas[0].records()).collect::<Result<Vec<_>>>()?;
    wait_for("the group to finish every record", || expect_offsets(&stage.cluster, &topic, &topic, ("lag", 0)))?;
    let summary = history::check(&members.finish()?, &logs)?;
    for internal in [STATE_TOPIC, OFFSETS_TOPIC] {
        stage.expect_identical_replicas(internal, 0).context(internal)?;
    }
    Ok(summary)
}

fn run_round(stage: &mut Stage<'_>, members: &mut Members<'_>, round: &Round) -> Result<()> {
    let roles = [
        (OFFSETS_TOPIC, round.group_coordinator),
        (STATE_TOPIC, round.share_coordinator),
        (&stage.topic, round.leader),
    ];
    for (topic, broker) in roles {
        let partitions = stage.cluster.wait_for_partitions(topic, "a full ISR", |_, state| state.is_in_sync())?;
        members.write_backlog(&stage.cluster)?;
        stage.move_to(topic, &vec![&[broker, 3 - broker, 3][..]; partitions.len()])?;
    }
    members.wait_for_progress(&stage.cluster, "after the moves")?;
    administer_offsets(&stage.cluster, &stage.topic)?;
    members.write_backlog(&stage.cluster)?;
    members.kill_and_restart(round.killed_member)?;
    members.wait_for_progress(&stage.cluster, "after the kill of a member")?;
    members.write_backlog(&stage.cluster)?;
    stage.cluster.node_mut(round.killed_broker).kill()?;
    members.wait_for_progress(&stage.cluster, "without the broker")?;
    stage.restore()
}

/// Has the group coordinator initialize, read and delete the state of a second group.
fn administer_offsets(cluster: &Cluster, topic: &str) -> Result<()> {
    let group = format!("{topic}-idle");
    let partitions: Value = (0..PARTITIONS).map(|index| json!({"partitionIndex": index, "startOffset": 2})).collect();
    let changes = [
        ("AlterShareGroupOffsets", json!({"topicName": topic, "partitions": partitions}), 2),
        ("DeleteShareGroupOffsets", json!({"topicName": topic}), -1),
    ];
    changes.iter().try_for_each(|(api, entry, expected)| {
        let response = coordinator(cluster, &group)?.call(api, 0, &json!({"groupId": group, "topics": [entry]}))?;
        wait_for(api, || expect_offsets(cluster, &group, topic, ("startOffset", *expected))).context(response)
    })
}

/// Checks a field of every partition of a group.
fn expect_offsets(cluster: &Cluster, group: &str, topic: &str, (field, value): (&str, i64)) -> Result<()> {
    let topics = json!([{"topicName": topic, "partitions": Vec::from_iter(0..PARTITIONS)}]);
    let body = json!({"groups": [{"groupId": group, "topics": topics}]});
    let response = coordinator(cluster, group)?.call("DescribeShareGroupOffsets", 1, &body)?;
    let topics = response["groups"][0]["topics"].as_array().into_iter().flatten();
    let partitions: Vec<_> = topics.filter_map(|topic| topic["partitions"].as_array()).flatten().collect();
    for index in 0..PARTITIONS {
        let found = partitions.iter().find(|found| found["partitionIndex"] == index && found["errorCode"] == 0);
        ensure!(found.is_some_and(|found| found[field] == value), "expected {field} {value} in {response}");
    }
    Ok(())
}

/// Connects to a group's coordinator. One broker coordinates all groups.
fn coordinator(cluster: &Cluster, group: &str) -> Result<RawClient> {
    let coordinator = cluster.wait_for_partitions(OFFSETS_TOPIC, "a leader", |_, state| state.leader > 0)?[0].leader;
    let mut client = cluster.node(coordinator).client()?;
    ready::group_coordinator(&mut client, group)?;
    Ok(client)
}
