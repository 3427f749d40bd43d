//! All nodes end at once, and some have lost their last records.

use std::fs;

use anyhow::{Context, Result, ensure};
use milena_testkit::server::{Kind, Server};
use milena_testkit::wait::{poll, wait_for};
use serde_json::json;

use super::ledger::{Ledger, MIN_ISR, OFFSETS_TOPIC, SPREAD, STEP};
use crate::cluster::logs;
use crate::cluster::scenarios::stage::Stage;

/// The records that must survive if the best replica has `best`. Kafka may elect the shortest, which has one step.
fn guaranteed(stage: &Stage<'_>, best: i64) -> i64 {
    if stage.plan.layout.is_all_milena() { best } else { STEP }
}

/// Node 1 loses its tail. The nodes in `first` return before the third.
pub(super) fn short_replica(stage: &mut Stage<'_>, first: &[i32]) -> Result<String> {
    let mut ledger = Ledger::create(stage, SPREAD, &[MIN_ISR])?;
    let synced = ledger.sync_point(&stage.cluster, 1)?;
    ledger.append(&stage.cluster)?;
    stage.cluster.kill_all()?;
    synced.lose_tail()?;
    stage.cluster.start_brokers(first)?;
    ledger.expect_recovery(stage, guaranteed(stage, ledger.count))
}

/// Only the processes have died, so two nodes go on without the third. Kafka waits for the last leader.
pub(super) fn two_return(stage: &mut Stage<'_>) -> Result<String> {
    let mut ledger = Ledger::create(stage, SPREAD, &[MIN_ISR])?;
    stage.cluster.kill_all()?;
    stage.cluster.start_brokers(&[2, 3])?;
    if stage.plan.layout.is_all_milena() {
        wait_for_isr_without_node_1(stage)?;
        ledger.append(&stage.cluster)?;
    }
    ledger.expect_recovery(stage, ledger.count)
}

fn wait_for_isr_without_node_1(stage: &Stage<'_>) -> Result<()> {
    for topic in [&stage.topic, OFFSETS_TOPIC] {
        stage.cluster.wait_for_partitions(topic, "an ISR of the running replicas", |_, state| {
            state.leader > 1 && !state.isr.contains(&1) && state.isr.len() + 1 == state.replicas.len()
        })?;
    }
    Ok(())
}

/// The elections wait for the only complete replica, and its return ends the wait.
pub(super) fn power_loss(stage: &mut Stage<'_>) -> Result<String> {
    let ledger = lose_two_tails(stage, |_| Ok(()))?;
    ledger.expect_recovery(stage, guaranteed(stage, ledger.count))
}

/// The operator gives up on the complete replica, and the longer of the others wins. The complete one returns after all,
/// and keeps the records that it has to truncate.
pub(super) fn recover_command(stage: &mut Stage<'_>) -> Result<String> {
    let ledger = lose_two_tails(stage, wait_for_checkpoint)?;
    stage.milena(&["cluster", "recover"], 0)?;
    expect_waiting(stage)?;
    stage.milena(&["cluster", "recover", "--execute"], 0)?;
    let count = guaranteed(stage, 2 * STEP);
    ledger.expect_served(&stage.cluster, count)?;
    let summary = ledger.expect_recovery(stage, count)?;
    if let Kind::Milena(_) = stage.cluster.node(1).kind() {
        let dir = logs::partition_dir(stage.cluster.node(1), &ledger.topic, 0).context("no replica")?;
        ensure!(!logs::files(&dir, "cut")?.is_empty(), "{} has not kept its committed records", dir.display());
        let health = stage.milena(&["cluster", "health"], 0)?;
        let mut conditions = health["conditions"].as_array().into_iter().flatten();
        ensure!(conditions.any(|it| it["topic"] == ledger.topic && it["kind"] == "kept"), "{health}");
    }
    Ok(summary)
}

/// Waits until node 1 will know after a restart that all records of partition 0 are committed.
fn wait_for_checkpoint(stage: &Stage<'_>) -> Result<()> {
    let dir = logs::partition_dir(stage.cluster.node(1), &stage.topic, 0).context("no replica")?;
    let read = || Ok(fs::read_to_string(dir.with_file_name("replication-offset-checkpoint")).unwrap_or_default());
    let line = format!("{} 0 {}\n", stage.topic, 3 * STEP);
    poll("the high watermark's checkpoint", read, |text| text.contains(&line)).map(drop)
}

/// A power loss leaves one step of records on node 2, up to two on node 3 and all three on node 1, which stays down.
fn lose_two_tails(stage: &mut Stage<'_>, before_loss: fn(&Stage<'_>) -> Result<()>) -> Result<Ledger> {
    let mut ledger = Ledger::create(stage, SPREAD, &[MIN_ISR])?;
    let mut synced = [ledger.sync_point(&stage.cluster, 2)?, ledger.sync_point(&stage.cluster, 3)?];
    ledger.append(&stage.cluster)?;
    // Beside Kafka the first live replica may win, and `cluster recover` holds no election that a shorter one would win.
    if stage.plan.layout.is_all_milena() {
        synced[1] = ledger.sync_point(&stage.cluster, 3)?;
    }
    ledger.append(&stage.cluster)?;
    before_loss(stage)?;
    stage.cluster.lose_power()?;
    synced.iter().try_for_each(|point| point.lose_tail())?;
    stage.cluster.start_brokers(&[2, 3])?;
    expect_waiting(stage)?;
    Ok(ledger)
}

/// Among Milena nodes, `cluster health` must report that each partition of the scenario waits for node 1.
pub(super) fn expect_waiting(stage: &Stage<'_>) -> Result<()> {
    if !stage.plan.layout.is_all_milena() {
        return Ok(());
    }
    wait_for("the elections to wait for node 1", || {
        let health = stage.milena(&["cluster", "health"], 1)?;
        let elections = health["waiting_elections"].as_array().into_iter().flatten();
        let waiting = elections.filter(|it| it["topic"] == stage.topic && it["awaited"] == json!([1]));
        ensure!(waiting.count() == SPREAD.len(), "{health}");
        Ok(())
    })
}

/// Node 1 has been out of every ISR when the others lose power. They do not wait for it.
pub(super) fn node_gone(stage: &mut Stage<'_>) -> Result<String> {
    let mut ledger = Ledger::create(stage, &[SPREAD, &[&[1, 2], &[3, 1]]].concat(), &[])?;
    stage.cluster.node_mut(1).kill()?;
    wait_for_isr_without_node_1(stage)?;
    ledger.append(&stage.cluster)?;
    for broker in stage.cluster.running_brokers().filter(|broker| matches!(broker.kind(), Kind::Milena(_))) {
        wait_for_departure_of_node_1(broker, &stage.topic)?;
    }
    stage.cluster.lose_power()?;
    stage.cluster.start_brokers(&[2, 3])?;
    wait_for_isr_without_node_1(stage)?;
    ledger.append(&stage.cluster)?;
    ledger.expect_recovery(stage, ledger.count)
}

/// Waits until a broker will know after a restart that node 1 was offline. It records that for all partitions at once.
fn wait_for_departure_of_node_1(broker: &Server, topic: &str) -> Result<()> {
    let dir = logs::partition_dir(broker, topic, 0).context("no replica")?;
    let metadata = fs::read_to_string(dir.join("partition.metadata"))?;
    let line = format!("offline {} 0 1 ", metadata.split_whitespace().last().context("no topic id")?);
    let read = || Ok(fs::read_to_string(broker.data_dir().join("replica-evidence-checkpoint"))?);
    poll("the departure's checkpoint", read, |text| text.contains(&line)).map(drop)
}

/// With one or two replicas, a kill loses nothing. After a power loss that shortens every replica, they go on from there.
pub(super) fn few_replicas(stage: &mut Stage<'_>) -> Result<String> {
    let brokers = 1..=stage.plan.layout.brokers.len() as i32;
    let mut replicas: Vec<&[i32]> = vec![&[1], &[1, 2], &[3, 1]];
    replicas.retain(|ids| ids.iter().all(|id| brokers.contains(id)));
    let mut ledger = Ledger::create(stage, &replicas, &[])?;
    stage.cluster.kill_all()?;
    ledger.expect_recovery(stage, ledger.count)?;

    let synced = brokers.map(|broker| ledger.sync_point(&stage.cluster, broker)).collect::<Result<Vec<_>>>()?;
    ledger.append(&stage.cluster)?;
    stage.cluster.lose_power()?;
    synced.iter().try_for_each(|point| point.lose_tail())?;
    ledger.count = synced[0].count;
    ledger.expect_recovery(stage, ledger.count)?;
    ledger.append(&stage.cluster)?;
    ledger.expect_recovery(stage, ledger.count)
}
