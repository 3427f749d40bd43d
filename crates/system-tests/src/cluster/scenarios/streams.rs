//! Kafka Streams with `group.protocol=streams` and exactly-once processing, while instances and coordinators are killed.

use anyhow::{Context, Result, ensure};
use milena_testkit::ready;
use milena_testkit::wait::{poll, wait_for};
use serde_json::{Value, json};

use super::stage::Stage;
use crate::cluster::workload::INTERNAL_TOPICS;
use crate::compat::streams::WordCount;

const GROUP: &str = "word-count";
/// A group with one silent member. Only a disagreement between coordinators can change it.
const IDLE_GROUP: &str = "idle";
/// The coordinators' replicas in each round. The first is killed, and the second takes over.
const ROUNDS: [[i32; 3]; 2] = [[1, 2, 3], [2, 1, 3]];
/// Two instances with two threads each.
const MEMBERS: usize = 4;
const STATEFUL_TASKS: usize = 3;

pub(super) fn run(stage: &mut Stage<'_>) -> Result<String> {
    configure(stage, GROUP, &[("streams.session.timeout.ms", "10000"), ("streams.num.standby.replicas", "1")])?;
    configure(stage, IDLE_GROUP, &[("streams.session.timeout.ms", "3600000")])?;
    // One part of the input precedes the rounds, and one follows them, so that no instance exits early.
    let parts = 2 + ROUNDS.len();
    let mut app = WordCount::on_cluster(&stage.cluster, parts)?;
    app.feed(0)?;
    let mut survivor = app.run("survivor", "survivor")?;
    survivor.wait_for("the first part is committed", app.committed(1, parts))?;
    let mut idle = None;
    for (part, replicas) in (1..).zip(ROUNDS) {
        let [coordinator, successor, _] = replicas;
        let victim = app.run("victim", "victim")?;
        for topic in INTERNAL_TOPICS {
            let partitions = stage.cluster.wait_for_partitions(topic, "a full ISR", |_, state| state.is_in_sync())?;
            stage.move_to(topic, &vec![&replicas[..]; partitions.len()])?;
        }
        wait_for("both instances", || expect_stable(stage, coordinator, MEMBERS, STATEFUL_TASKS))?;
        check_idle_group(stage, coordinator, &mut idle)?;
        let mut feeder = app.start_feeding(part)?;
        survivor.wait_for("the part is under way", app.committed(100 * part + 1, 100 * parts))?;
        victim.kill()?;
        stage.cluster.node_mut(coordinator).kill()?;
        feeder.finish()?;
        wait_for("the survivor to have all tasks", || expect_stable(stage, successor, MEMBERS / 2, 0))?;
        check_idle_group(stage, successor, &mut idle)?;
        stage.restore()?;
    }
    app.feed(parts - 1)?;
    survivor.finish()?;
    app.check()
}

fn configure(stage: &Stage<'_>, group: &str, configs: &[(&str, &str)]) -> Result<()> {
    let configs: Vec<_> = configs.iter().map(|(name, value)| json!({"name": name, "value": value})).collect();
    let resource = json!({"resourceType": 32, "resourceName": group, "configs": configs});
    let response = stage.cluster.call("IncrementalAlterConfigs", 1, &json!({"resources": [resource]}))?;
    ensure!(response["responses"][0]["errorCode"] == 0, "{response}");
    Ok(())
}

fn stable_group(stage: &Stage<'_>, broker: i32, group: &str) -> Result<Value> {
    let mut response = stage.cluster.node(broker).client()?.call(
        "StreamsGroupDescribe",
        1,
        &json!({"groupIds": [group], "includeTopologyDescription": true}),
    )?;
    ensure!(response["groups"][0]["groupState"] == "Stable", "{response}");
    Ok(response["groups"][0].take())
}

fn expect_stable(stage: &Stage<'_>, broker: i32, members: usize, standbys: usize) -> Result<()> {
    let group = stable_group(stage, broker, GROUP)?;
    let found = group["members"].as_array().context("no members")?;
    let tasks = found.iter().filter_map(|member| member["assignment"]["standbyTasks"][0]["partitions"].as_array());
    ensure!((found.len(), tasks.flatten().count()) == (members, standbys), "{group}");
    // A new Kafka coordinator does not ask for a description that an earlier one has stored.
    let is_kafka = *stage.cluster.node(broker).kind() == stage.plan.kinds.kafka;
    ensure!(is_kafka || group["topologyDescription"]["subtopologies"][1].is_object(), "{group}");
    Ok(())
}

/// Rejoins the idle group, and checks that its description is the `expected` one from the first call.
fn check_idle_group(stage: &Stage<'_>, broker: i32, expected: &mut Option<Value>) -> Result<()> {
    let subtopology =
        json!({"subtopologyId": "0", "sourceTopics": ["lines"], "stateChangelogTopics": [{"name": "idle-log"}]});
    let join = json!({
        "groupId": IDLE_GROUP, "memberId": "m", "rebalanceTimeoutMs": 60_000, "processId": "p",
        "topology": {"subtopologies": [subtopology]}, "activeTasks": [], "standbyTasks": [], "warmupTasks": [],
    });
    let mut client = stage.cluster.node(broker).client()?;
    ready::group_coordinator(&mut client, IDLE_GROUP)?;
    let heartbeat = || {
        let response = client.call("StreamsGroupHeartbeat", 1, &join)?;
        ensure!(response["errorCode"] == 0, "{response}");
        Ok(stable_group(stage, broker, IDLE_GROUP))
    };
    let mut found = poll("the idle group", heartbeat, Result::is_ok)??;
    // The join has compared the topology. After a load, Kafka describes it without the derived partition counts.
    found["topology"].take();
    let expected = expected.get_or_insert_with(|| found.clone());
    ensure!(found == *expected, "broker {broker} has {found}, expected {expected}");
    Ok(())
}
