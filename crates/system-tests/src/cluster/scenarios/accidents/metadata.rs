//! Voters that have lost all or part of the metadata log.

use std::time::Duration;

use anyhow::Result;
use milena_testkit::cluster::{Cluster, METADATA_TOPIC};
use milena_testkit::wait::wait_for;

use super::ledger::{Ledger, MIN_ISR, OFFSETS_TOPIC, committed_offset};
use crate::cluster::logs::flip_bit;
use crate::cluster::quorum::{self, Marker};
use crate::cluster::requests::Replica;
use crate::cluster::scenarios::ALL;
use crate::cluster::scenarios::stage::Stage;

/// The time in which two voters would elect a leader. A correct cluster passes with any value.
const ELECTION_TIME: Duration = Duration::from_secs(8);

/// Only nodes 1 and 2 know a topic. Node 1 gets a new disk, and must not elect node 3 before node 2 is back.
pub(super) fn emptied_voter(stage: &mut Stage<'_>) -> Result<String> {
    // The coordinator's topic needs three brokers. Node 1 is to be its last leader.
    wait_for("the coordinator", || committed_offset(&stage.cluster, &stage.topic))?;
    stage.wait_for_leaders(OFFSETS_TOPIC)?;
    stage.move_to(OFFSETS_TOPIC, &[ALL; 3])?;
    stage.stop(3)?;
    stage.cluster.wait_for_partitions(OFFSETS_TOPIC, "a smaller ISR", |_, state| state.isr == [1, 2])?;
    let ledger = Ledger::create(stage, &[&[1, 2], &[2, 1]], &[MIN_ISR])?;
    stage.cluster.kill_all()?;
    stage.cluster.node_mut(1).replace_disks(&[])?;
    for id in [1, 3] {
        stage.cluster.node_mut(id).launch()?;
        wait_for("the controller listener", || stage.cluster.controller_client(id))?;
    }
    std::thread::sleep(ELECTION_TIME);
    // Only node 2 can become the controller, so nothing may be lost beside a Kafka node either.
    ledger.expect_recovery(stage, ledger.count)
}

/// A committed batch is damaged on the leader before a follower has fetched it, and then one on a stopped voter.
pub(super) fn damaged_log(stage: &mut Stage<'_>) -> Result<String> {
    let ledger = Ledger::create(stage, &[ALL], &[MIN_ISR])?;
    quorum::elect(&mut stage.cluster, 1)?;
    stage.stop(3)?;
    let damaged = Marker::commit(&stage.cluster)?;
    let last = Marker::commit(&stage.cluster)?;
    damage(&stage.cluster, 1, &damaged)?;
    stage.restore()?;
    last.wait_until_applied(&stage.cluster, 3)?;
    quorum::expect_identical_logs(&stage.cluster)?;

    let damaged = Marker::commit(&stage.cluster)?;
    let last = Marker::commit(&stage.cluster)?;
    last.wait_until_applied(&stage.cluster, 2)?;
    stage.stop(2)?;
    damage(&stage.cluster, 2, &damaged)?;
    stage.restore()?;
    last.wait_until_applied(&stage.cluster, 2)?;
    ledger.expect_recovery(stage, ledger.count)
}

fn damage(cluster: &Cluster, voter: i32, marker: &Marker) -> Result<()> {
    flip_bit(cluster, Replica { broker: voter, topic: METADATA_TOPIC, partition: 0 }, &marker.value)
}
