//! Cuts a combined node off under the load of real clients, and checks their history.

use anyhow::{Context, Result, ensure};
use milena_testkit::cluster::{Cluster, PartitionState};
use milena_testkit::wait::{poll, wait_for};

use super::ALL;
use super::faults::{lead, start_workload};
use super::stage::Stage;
use crate::cluster::network::{CLIENTS, Network};
use crate::cluster::quorum;
use crate::cluster::requests::{ACKS_ALL, Replica};

/// The packets that a node loses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cut {
    /// All packets.
    Complete,
    /// Those to and from the other nodes. The clients still reach it.
    Peers,
    /// Those from the other nodes, which still receive its packets.
    Inbound,
    /// Those to and from the active controller. The third node reaches both.
    Controller,
}

/// Each cut, the node that it hits, and the active controller before it.
const CUTS: [(Cut, i32, i32); 6] = [
    (Cut::Complete, 2, 2),
    (Cut::Peers, 1, 1),
    (Cut::Controller, 1, 2),
    (Cut::Inbound, 2, 2),
    (Cut::Controller, 2, 1),
    (Cut::Peers, 2, 1),
];

/// The majority takes over from the node, which leads a partition and all coordinators. The node acknowledges nothing
/// meanwhile, and catches up afterwards.
pub(super) fn run(stage: &mut Stage<'_>) -> Result<String> {
    let network = stage.plan.network.context("the nodes run in namespaces")?;
    let probe = &format!("{}-probe", stage.topic);
    stage.create_topic(probe, &[&[1, 2, 3], &[2, 1, 3]], &[("min.insync.replicas", "2")])?;
    let mut workload = start_workload(stage)?;
    for (cut, node, controller) in CUTS {
        workload.slowed(|| quorum::elect(&mut stage.cluster, controller))?;
        lead(stage, &mut workload, node)?;
        stage.wait_for_leaders(probe)?;
        let old_leader = Replica { broker: node, topic: probe, partition: node as usize - 1 };
        let survived = apply(network, cut, node, controller).and_then(|()| match cut {
            Cut::Complete => workload.wait_for_progress("without the node"),
            // A client that still reaches the node may follow its stale metadata until the cut ends.
            Cut::Peers | Cut::Inbound => expect_takeover(&stage.cluster, old_leader),
            // If the third node wins an election, it does not fence the old leader, which then shrinks its ISR. A
            // follower lags only behind a new record.
            Cut::Controller => {
                old_leader.produce(&stage.cluster, "lag", 1, 1000)?;
                expect_write(&stage.cluster, old_leader, ALL)
            }
        });
        network.heal()?;
        survived.and_then(|()| stage.restore()).with_context(|| format!("{cut:?} cut of node {node}"))?;
    }
    workload.wait_for_progress("after the last cut")?;
    stage.expect_identical_replicas(probe, 0)?;
    workload.finish(&stage.cluster)
}

fn apply(network: &Network, cut: Cut, node: i32, controller: i32) -> Result<()> {
    let hosts = match cut {
        Cut::Complete => [peers(node), vec![CLIENTS]].concat(),
        Cut::Peers | Cut::Inbound => peers(node),
        Cut::Controller => vec![controller],
    };
    for host in hosts {
        network.cut(host, node)?;
        if cut != Cut::Inbound {
            network.cut(node, host)?;
        }
    }
    Ok(())
}

fn peers(node: i32) -> Vec<i32> {
    ALL.iter().copied().filter(|id| *id != node).collect()
}

fn expect_takeover(cluster: &Cluster, old_leader: Replica<'_>) -> Result<()> {
    expect_write(cluster, old_leader, &peers(old_leader.broker))?;
    let response = old_leader.produce(cluster, "stale", ACKS_ALL, 1000)?;
    ensure!(response["errorCode"] != 0, "the old leader acknowledged a write: {response}");
    wait_for("the node to stop leading the quorum", || {
        let described = cluster.quorum_of(&[old_leader.broker]);
        ensure!(described.is_err(), "{described:?}");
        Ok(())
    })
}

/// Waits until one of these brokers leads the partition of `replica` with a smaller ISR. It must acknowledge a write.
fn expect_write(cluster: &Cluster, replica: Replica<'_>, brokers: &[i32]) -> Result<()> {
    // Node 3 is always in the majority.
    let describe = || Ok(PartitionState::all(cluster.node(3), replica.topic)?.remove(replica.partition));
    let state = poll("a smaller ISR", describe, |state| !state.is_in_sync() && brokers.contains(&state.leader))?;
    let leader = Replica { broker: state.leader, ..replica };
    leader.wait_until_served(cluster)?;
    leader.write(cluster, "during").map(drop)
}
