//! Kafka, or an earlier build of Milena, starts on the files that recovery has written.

use anyhow::{Context, Result, ensure};
use milena_testkit::cluster::METADATA_TOPIC;
use milena_testkit::server::Server;
use milena_testkit::wait::wait_for;
use serde_json::json;

use super::crashes::expect_waiting;
use super::ledger::{Ledger, MIN_ISR, SPREAD, committed_offset};
use crate::cluster::requests::{Replica, records, serving_leaders};
use crate::cluster::scenarios::ALL;
use crate::cluster::scenarios::stage::Stage;
use crate::cluster::{logs, quorum};

/// Every node changes its implementation. Each replica then serves the records of the earlier scenarios, and the
/// coordinators their offsets.
pub(super) fn repaired_directories(stage: &mut Stage<'_>) -> Result<String> {
    let metadata = stage.cluster.call("Metadata", 12, &json!({"topics": null}))?;
    let topics = metadata["topics"].as_array().into_iter().flatten().filter(|topic| topic["isInternal"] == false);
    let mut tables = Vec::new();
    let mut offsets = Vec::new();
    for topic in topics.filter_map(|topic| topic["name"].as_str()) {
        let states = stage.cluster.wait_for_partitions(topic, "a full ISR", |_, state| state.is_in_sync())?;
        for (leader, state) in serving_leaders(&stage.cluster, topic)?.into_iter().zip(states) {
            let table = leader.table(&stage.cluster)?;
            tables.extend(state.replicas.into_iter().map(|broker| (Replica { broker, ..leader }, table.clone())));
        }
        offsets.push((topic, wait_for("the coordinator", || committed_offset(&stage.cluster, topic))?.1));
    }
    ensure!(!tables.is_empty(), "another scenario must run first");
    let other = stage.plan.kinds.other();
    for id in stage.cluster.node_ids() {
        if stage.cluster.node(id).kind() != other {
            let node = stage.stop(id)?;
            node.set_kind(other.clone());
            node.start()?;
        }
    }
    wait_for("the same records and offsets", || {
        for (replica, table) in &tables {
            ensure!(replica.table(&stage.cluster)? == *table, "{replica:?} serves other records");
        }
        for (group, offset) in &offsets {
            ensure!(committed_offset(&stage.cluster, group)?.1 == *offset, "{group} has lost offset {offset}");
        }
        Ok(format!("{} replicas", tables.len()))
    })
}

/// The nodes change their implementation while elections wait. Their controllers and brokers load a snapshot of that state.
pub(super) fn waiting_election(stage: &mut Stage<'_>) -> Result<String> {
    let mut ledger = Ledger::create(stage, SPREAD, &[MIN_ISR])?;
    stage.cluster.lose_power()?;
    stage.cluster.start_brokers(&[2, 3])?;
    expect_waiting(stage)?;
    quorum::force_snapshot(&stage.cluster)?;
    stage.cluster.kill_all()?;
    [2, 3].into_iter().try_for_each(|id| expect_change_in_snapshot(stage.cluster.node(id)))?;
    stage.cluster.nodes_mut().for_each(|node| node.set_kind(stage.plan.kinds.other().clone()));
    stage.cluster.start_brokers(ALL)?;
    stage.wait_for_leaders(&ledger.topic)?;
    ledger.expect_served(&stage.cluster, ledger.count)?;
    ledger.append(&stage.cluster)?;
    ledger.expect_recovery(stage, ledger.count)
}

/// A snapshot stores the replicas that have left the ELR as a PartitionChangeRecord, which Kafka's snapshots never hold.
fn expect_change_in_snapshot(node: &Server) -> Result<()> {
    // The frame version and the record type.
    const PREFIX: &str = "hex:0105";
    let dir = logs::partition_dir(node, METADATA_TOPIC, 0).context("no metadata log")?;
    let path = logs::files(&dir, "checkpoint")?.pop().context("no snapshot")?;
    let records = records(&std::fs::read(&path)?)?;
    let mut values = records.iter().filter_map(|record| record["v"].as_str());
    ensure!(values.any(|value| value.starts_with(PREFIX)), "{} has no PartitionChangeRecord", path.display());
    Ok(())
}
