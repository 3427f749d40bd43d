//! Takes nodes down under the load of real clients, and checks their history.

use anyhow::{Context, Result, ensure};
use milena_testkit::cluster::CONTROLLER_ID;
use milena_testkit::server::Kind;

use super::ALL;
use super::stage::Stage;
use crate::cluster::workload::{INTERNAL_TOPICS, Workload};
use crate::test::Level;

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
    /// kill -9 of the broker and the controller, and a start of both.
    BounceWithController,
}

/// Kills and pauses each implementation while it leads a partition and all coordinators.
pub(super) fn faults(stage: &mut Stage<'_>) -> Result<String> {
    let mut faults = vec![(Fault::Kill, 2), (Fault::Pause, 1), (Fault::Pause, 2), (Fault::Kill, 1)];
    if stage.plan.level > Level::Quick {
        let kinds = [Fault::Kill, Fault::Pause, Fault::Restart, Fault::Bounce, Fault::BounceWithController];
        for mut random in milena_testkit::seeds(1).map(fastrand::Rng::with_seed) {
            let fault = |_| (kinds[random.usize(..kinds.len())], ALL[random.usize(..ALL.len())]);
            faults.extend((0..RANDOM_FAULTS).map(fault));
        }
    }
    let mut workload = start_workload(stage)?;
    for (fault, broker) in faults {
        let name = stage.cluster.node(broker).kind().name();
        let injected = lead(stage, &mut workload, broker).and_then(|()| inject(stage, &mut workload, fault, broker));
        injected.with_context(|| format!("{fault:?} of broker {broker} ({name})"))?;
    }
    workload.finish(&stage.cluster)
}

fn inject(stage: &mut Stage<'_>, workload: &mut Workload, fault: Fault, broker: i32) -> Result<()> {
    let node = stage.cluster.node_mut(broker);
    match fault {
        Fault::Pause => node.pause()?,
        Fault::Restart => node.stop().map(drop)?,
        Fault::Kill | Fault::Bounce | Fault::BounceWithController => node.kill().map(drop)?,
    }
    match fault {
        Fault::Kill | Fault::Pause | Fault::Restart => workload.wait_for_progress("without the broker")?,
        Fault::BounceWithController => stage.cluster.node_mut(CONTROLLER_ID).kill().map(drop)?,
        Fault::Bounce => {}
    }
    stage.restore()
}

/// Stops broker 1, starts the other implementation on its directories and configuration, and changes back. Each time,
/// the broker then leads a partition and all coordinators.
pub(super) fn swap(stage: &mut Stage<'_>) -> Result<String> {
    let (kinds, original) = (stage.plan.kinds, stage.plan.brokers[0].clone());
    let other = if original == kinds.kafka { &kinds.milena } else { &kinds.kafka };
    let mut workload = start_workload(stage)?;
    lead(stage, &mut workload, 1)?;
    for kind in [other, &original] {
        let node = stage.cluster.node_mut(1);
        let status = node.stop()?;
        // A JVM reports the signal that stopped it.
        ensure!(status.success() || matches!(node.kind(), Kind::Kafka(_)), "{status}:\n{}", node.log_tail(10));
        ensure!(node.data_dir().join(".kafka_cleanshutdown").exists(), "an unclean shutdown:\n{}", node.log_tail(10));
        node.set_kind(kind.clone());
        node.start()?;
        lead(stage, &mut workload, 1).with_context(|| format!("after the change to {}", kind.name()))?;
    }
    workload.finish(&stage.cluster)
}

fn start_workload(stage: &Stage<'_>) -> Result<Workload> {
    // The consumer group protocol is not enabled in Kafka 3.9.
    let protocol = if stage.plan.kinds.is_oldest { "classic" } else { "consumer" };
    Workload::start(&stage.cluster, stage.plan.programs, &stage.topic, protocol)
}

/// Makes a broker the leader of its data partition and of all coordinators, and lets the clients use it. If it fails,
/// the other one of brokers 1 and 2 takes the coordinators over.
fn lead(stage: &Stage<'_>, workload: &mut Workload, broker: i32) -> Result<()> {
    let replicas: Vec<_> = std::iter::once(broker).chain(ALL.iter().copied().filter(|id| *id != broker)).collect();
    for topic in INTERNAL_TOPICS {
        let partitions = stage.cluster.wait_for_partitions(topic, "a full ISR", |_, state| state.is_in_sync())?;
        stage.move_to(topic, &vec![&replicas[..]; partitions.len()])?;
    }
    stage.wait_for_leaders(workload.topic())?;
    workload.wait_for_progress(&format!("with broker {broker} as the coordinator"))
}
