//! Takes nodes down under the load of real clients, and checks their history.

use anyhow::{Context, Result, ensure};

use super::ALL;
use super::stage::Stage;
use crate::cluster::quorum;
use crate::cluster::workload::{INTERNAL_TOPICS, Timeouts, Workload};

/// The number of random faults that a full run adds for each seed.
const RANDOM_FAULTS: usize = 8;

#[derive(Debug, Clone, Copy)]
enum Fault {
    /// kill -9. The broker starts again once the clients have moved on.
    Kill,
    /// SIGSTOP, until the clients have moved on.
    Pause,
    /// A controlled shutdown and a start.
    Restart,
    /// kill -9, and a start at once.
    Bounce,
}

/// The nodes that a fault hits.
#[derive(Debug, Clone, Copy)]
enum Target {
    /// A broker that is not the active controller.
    Broker,
    /// A broker and the active controller. With combined nodes, they are the same node.
    BrokerAndController,
    AllNodes,
}

/// Kills and pauses each implementation while it leads a partition and all coordinators, and with several voters also
/// while it is the active controller.
pub(super) fn faults(stage: &mut Stage<'_>) -> Result<String> {
    use Fault::{Bounce, Kill, Pause, Restart};
    use Target::{AllNodes, Broker, BrokerAndController};
    let has_failover = stage.cluster.controller_ids().len() > 2;
    // Without a standby controller, the clients cannot move on until the controller is back.
    let widest = if has_failover { BrokerAndController } else { Broker };
    let mut faults = vec![(Kill, widest, 2), (Pause, widest, 1), (Pause, Broker, 2), (Kill, Broker, 1)];
    if has_failover {
        faults.extend([(Bounce, widest, 1), (Bounce, AllNodes, 2)]);
    }
    if stage.plan.has_random_faults {
        let kinds = [(Kill, widest), (Pause, widest), (Restart, widest), (Bounce, BrokerAndController)];
        for mut random in milena_testkit::seeds(1).map(fastrand::Rng::with_seed) {
            faults.extend((0..RANDOM_FAULTS).map(|_| {
                let (fault, target) = kinds[random.usize(..kinds.len())];
                (fault, if random.bool() { target } else { Broker }, ALL[random.usize(..ALL.len())])
            }));
        }
    }
    let mut workload = start_workload(stage)?;
    for (fault, target, broker) in faults {
        let name = stage.cluster.node(broker).kind().name();
        let injected = workload.slowed(|| choose_nodes(stage, target, broker)).and_then(|nodes| {
            lead(stage, &mut workload, broker)?;
            inject(stage, &mut workload, fault, &nodes)
        });
        injected.with_context(|| format!("{fault:?} of {target:?} with broker {broker} ({name})"))?;
    }
    workload.wait_for_progress("after the last fault")?;
    workload.finish(&stage.cluster)
}

/// Elects a controller that suits the target, and returns the ids of the target's nodes.
fn choose_nodes(stage: &mut Stage<'_>, target: Target, broker: i32) -> Result<Vec<i32>> {
    let cluster = &mut stage.cluster;
    let controllers = cluster.controller_ids();
    let controller = |broker: i32| controllers[(broker as usize - 1) % controllers.len()];
    let mut nodes = vec![broker];
    match target {
        Target::Broker if cluster.wait_for_voters()?.leader == broker => {
            quorum::elect(cluster, controller(broker + 1))?;
        }
        Target::Broker => {}
        Target::BrokerAndController => nodes.push(quorum::elect(cluster, controller(broker))?.leader),
        Target::AllNodes => nodes = cluster.node_ids(),
    }
    nodes.dedup();
    Ok(nodes)
}

fn inject(stage: &mut Stage<'_>, workload: &mut Workload, fault: Fault, nodes: &[i32]) -> Result<()> {
    for &id in nodes {
        match fault {
            Fault::Pause => stage.cluster.node_mut(id).pause()?,
            Fault::Restart => stage.stop(id).map(drop)?,
            Fault::Kill | Fault::Bounce => stage.cluster.node_mut(id).kill().map(drop)?,
        }
    }
    if !matches!(fault, Fault::Bounce) {
        workload.wait_for_progress("without the broker")?;
    }
    workload.slowed(|| stage.restore())
}

/// Changes broker 1 to the other implementation and back. Each time, it then leads a partition and all coordinators.
pub(super) fn swap(stage: &mut Stage<'_>) -> Result<String> {
    let mut workload = start_workload(stage)?;
    lead(stage, &mut workload, 1)?;
    for _ in 0..2 {
        let name = change_implementation(stage, &mut workload, 1)?;
        lead(stage, &mut workload, 1).with_context(|| format!("after the change to {name}"))?;
    }
    workload.finish(&stage.cluster)
}

/// Changes three combined nodes to the other implementation one by one, and back. After each change, the node leads a
/// partition and all coordinators. While a cluster that started with one implementation is mixed, the node in the
/// minority is the active controller, so every metadata record is committed by both implementations.
pub(super) fn roll(stage: &mut Stage<'_>) -> Result<String> {
    let mut workload = start_workload(stage)?;
    for (id, minority) in [(1, Some(1)), (2, Some(3)), (3, None)].repeat(2) {
        let name = change_implementation(stage, &mut workload, id)?;
        let elected = minority.map(|leader| workload.slowed(|| quorum::elect(&mut stage.cluster, leader))).transpose();
        let led = elected.and_then(|_| lead(stage, &mut workload, id));
        led.with_context(|| format!("after the change of node {id} to {name}"))?;
    }
    workload.finish(&stage.cluster)
}

/// Stops a broker, and starts the other implementation on its directories and configuration. Returns that one's name.
fn change_implementation(stage: &mut Stage<'_>, workload: &mut Workload, id: i32) -> Result<&'static str> {
    let kinds = stage.plan.kinds;
    workload.stop_reading_offsets();
    let node = stage.stop(id)?;
    ensure!(node.data_dir().join(".kafka_cleanshutdown").exists(), "an unclean shutdown:\n{}", node.log_tail(10));
    let other = if *node.kind() == kinds.milena { kinds.other() } else { &kinds.milena };
    node.set_kind(other.clone());
    workload.slowed(|| node.start())?;
    Ok(other.name())
}

pub(super) fn start_workload(stage: &Stage<'_>) -> Result<Workload> {
    start_workload_with(stage, Timeouts::Short)
}

pub(super) fn start_workload_with(stage: &Stage<'_>, timeouts: Timeouts) -> Result<Workload> {
    // The consumer group protocol is not enabled in Kafka 3.9.
    let protocol = if stage.plan.kinds.is_oldest { "classic" } else { "consumer" };
    Workload::start(&stage.cluster, &stage.plan.kinds.milena, stage.plan.programs()?, &stage.topic, protocol, timeouts)
}

/// Makes a broker the leader of its data partition and of all coordinators, and lets the clients use it. If it fails,
/// the other one of brokers 1 and 2 takes the coordinators over.
pub(super) fn lead(stage: &Stage<'_>, workload: &mut Workload, broker: i32) -> Result<()> {
    let replicas: Vec<_> = std::iter::once(broker).chain(ALL.iter().copied().filter(|id| *id != broker)).collect();
    for topic in INTERNAL_TOPICS {
        stage.move_all_to(topic, &replicas)?;
    }
    stage.wait_for_leaders(workload.topic())?;
    workload.wait_for_progress(&format!("with broker {broker} as the coordinator"))
}
