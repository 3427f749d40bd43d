//! The short version of the simulator's ordinary week: default timeouts in nodes and clients, no damage, and only demands
//! that Apache Kafka meets.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use milena_testkit::alarms::{reports_damage, reports_second_copy};
use milena_testkit::batch::{Batch, Record};
use milena_testkit::cluster::{Cluster, Resource};
use milena_testkit::server::{Kind, Server};
use milena_testkit::wait::{poll, wait_for};
use serde_json::{Value, json};

use super::ALL;
use super::faults::start_workload_with;
use super::stage::Stage;
use crate::cluster::logs::{self, ReplicaLog};
use crate::cluster::requests::{Replica, TIMESTAMP};
use crate::cluster::workload::{INTERNAL_TOPICS, Timeouts};

const TABLE: &str = "table";
const TABLE_ROWS: usize = 6;
const SCRATCH: &str = "scratch";
/// Long enough for an early failover, and half of Kafka's session.
const PAUSE: Duration = Duration::from_millis(4500);

pub(super) fn run(stage: &mut Stage<'_>) -> Result<String> {
    let topic = &stage.topic.clone();
    let mut workload = start_workload_with(stage, Timeouts::Default)?;

    workload.slowed(|| move_table(stage)).context("moving a table")?;
    workload.slowed(|| restart(stage)).context("restarting a node")?;
    workload.wait_for_progress("after the restart")?;

    // Each node is paused once, because one that has returned from an early failover has Kafka's timeouts.
    let controller = stage.cluster.wait_for_voters()?.leader;
    let mut brokers = [1, 2, 3];
    brokers.sort_by_key(|id| *id == controller);
    let [first, second, _] = brokers;

    // The records and offsets of a transaction get through, so only its commit waits for the paused coordinator.
    let [offsets, transactions] = INTERNAL_TOPICS;
    stage.move_all_to(transactions, &[first, second, controller])?;
    stage.move_all_to(offsets, &[controller, second, first])?;
    stage.move_all_to(topic, &[second, controller, first])?;
    throttle(&stage.cluster, topic, "100")?;
    for (id, role) in [(first, "transaction coordinator"), (controller, "controller and group coordinator")] {
        workload.wait_for_progress(&format!("before the pause of the {role}"))?;
        workload.between_transactions(|| pause(stage, id)).with_context(|| format!("pausing the {role}"))?;
    }
    workload.with_low_acks(|| pause(stage, second)).context("pausing the leader")?;

    let summary = workload.finish(&stage.cluster)?;
    let rows = Replica { broker: 3, topic: TABLE, partition: 0 }.table(&stage.cluster)?;
    ensure!(rows.len() == TABLE_ROWS + 1, "the table has {rows:?}");
    for id in ALL {
        expect_no_harm(stage.cluster.node(*id)).with_context(|| format!("node {id}"))?;
    }
    expect_no_finding(stage)?;
    Ok(summary)
}

/// Compacts a topic, ends its compaction, and moves it with its gaps to broker 3, under a throttle.
fn move_table(stage: &Stage<'_>) -> Result<()> {
    let cluster = &stage.cluster;
    let configs = [("cleanup.policy", "compact"), ("segment.ms", "100"), ("min.cleanable.dirty.ratio", "0")];
    stage.create_topic(TABLE, &[&[1, 2]], &configs)?;

    // The timestamps make each batch roll the segment.
    let leader = Replica { broker: 1, topic: TABLE, partition: 0 };
    let keys = (0..TABLE_ROWS).flat_map(|row| [format!("row-{row}"), "latest".to_owned()]);
    for (number, key) in (0..).zip(keys) {
        leader.write_batch(cluster, &Batch::new(TIMESTAMP + 1000 * number, vec![Record::text(0, 0, &key, "value")]))?;
    }
    wait_for("compaction", || {
        let records = ReplicaLog::read(cluster, 1, TABLE, 0)?.records()?;
        ensure!(records.len() == TABLE_ROWS + 2, "{records:?}");
        Ok(())
    })?;

    cluster.alter_configs(Resource::Topic(TABLE), &[("cleanup.policy", Some("delete"))])?;
    throttle(cluster, TABLE, "100000")?;
    stage.move_to(TABLE, &[&[3, 1, 2]])
}

/// Restarts broker 3. A topic with three replicas is created while it is stopped, and deleted after its return.
fn restart(stage: &mut Stage<'_>) -> Result<()> {
    stage.stop(3)?;
    stage.cluster.wait_for_brokers()?;
    stage.cluster.wait_for_voters()?;

    let topics = json!([{"name": SCRATCH, "numPartitions": 2, "replicationFactor": 3}]);
    let response = stage.cluster.call("CreateTopics", 7, &json!({"topics": topics, "timeoutMs": 60_000}))?;
    ensure!(response["topics"][0]["errorCode"] == 0, "{response}");

    stage.restore()?;
    stage.wait_for_leaders(SCRATCH)?;
    let response = stage.cluster.call("DeleteTopics", 5, &json!({"topicNames": [SCRATCH], "timeoutMs": 60_000}))?;
    ensure!(response["responses"][0]["errorCode"] == 0, "{response}");
    stage.wait_for_leaders(TABLE)
}

/// Limits the replicas of a topic that are not in sync to `rate` bytes per second.
fn throttle(cluster: &Cluster, topic: &str, rate: &str) -> Result<()> {
    cluster.alter_configs(Resource::Topic(topic), &[("leader.replication.throttled.replicas", Some("*"))])?;
    for id in ALL {
        cluster.alter_configs(Resource::Broker(*id), &[("leader.replication.throttled.rate", Some(rate))])?;
    }
    Ok(())
}

/// Pauses a node. All ISRs and leaders must then be as before, without an operator.
fn pause(stage: &mut Stage<'_>, id: i32) -> Result<()> {
    stage.cluster.node_mut(id).pause()?;
    std::thread::sleep(PAUSE);
    stage.cluster.node_mut(id).resume()?;

    stage.cluster.wait_for_voters()?;
    wait_for("full ISRs and the preferred leaders", || {
        for topic in INTERNAL_TOPICS.into_iter().chain([TABLE, &stage.topic]) {
            for state in stage.cluster.partitions(topic)? {
                ensure!(state.is_in_sync() && state.leader == state.replicas[0], "{topic} has {state:?}");
            }
        }
        Ok(())
    })
}

/// Checks a node's log and files.
fn expect_no_harm(node: &Server) -> Result<()> {
    // Kafka has other messages, and logs errors in an ordinary restart.
    if matches!(node.kind(), Kind::Milena(_)) {
        for line in node.log().lines() {
            let is_alarm = line.contains(" WARN ") && (reports_damage(line) || reports_second_copy(line));
            ensure!(!is_alarm && !line.contains(" ERROR "), "it has logged: {line}");
        }
    }

    for log_dir in node.log_dirs() {
        for entry in std::fs::read_dir(log_dir)? {
            // An entry may be a file, or the directory of a deleted replica that is gone by now.
            let cut = logs::files(&entry?.path(), "cut").unwrap_or_default();
            ensure!(cut.is_empty(), "it has cut records: {cut:?}");
        }
    }
    Ok(())
}

/// An error of `doctor` fails at once. A warning must pass, as that of a lagging voter does on a busy machine.
fn expect_no_finding(stage: &Stage<'_>) -> Result<()> {
    let warnings = || {
        let mut findings: Vec<Value> = serde_json::from_value(stage.milena(&["doctor"], 0)?)?;
        // The machine's disk may really be nearly full, and the data really is in a temporary folder.
        let is_of_machine = |finding: &Value| finding["check"] == "disk space" || finding["check"] == "paths";
        findings.retain(|finding| finding["level"] == "warning" && !is_of_machine(finding));
        Ok(findings)
    };
    poll("doctor to have no warning", warnings, Vec::is_empty).map(drop)
}
