//! Four brokers lose one under the load of real clients, and `cluster heal --watch` replaces its replicas.

use std::fs::{File, read_to_string};
use std::process::Command;

use anyhow::{Result, ensure};
use milena_testkit::server::Kind;
use milena_testkit::server::process::Process;
use milena_testkit::wait::wait_for;
use rustix::process::Signal;

use super::faults::start_workload;
use super::stage::Stage;
use crate::cluster::workload::INTERNAL_TOPICS;

const LOST: i32 = 3;

pub(super) fn run(stage: &mut Stage<'_>) -> Result<String> {
    let Kind::Milena(binary) = &stage.plan.kinds.milena else { unreachable!("it is the binary under test") };
    let mut workload = start_workload(stage)?;
    let log = stage.cluster.node(1).dir().join("heal.log");
    let mut command = Command::new(binary);
    command
        .args("cluster heal --execute --watch --after 5s --throttle 50MB -b".split(' '))
        .arg(stage.cluster.bootstrap());
    let mut healer = Process::spawn(command.stdout(File::create(&log)?))?;

    stage.cluster.node_mut(LOST).kill()?;
    wait_for("the healing", || {
        let lines = read_to_string(&log)?;
        ensure!(lines.contains(&format!("all replicas of broker {LOST} are replaced")), "{lines}");
        Ok(())
    })?;
    for topic in INTERNAL_TOPICS.into_iter().chain([stage.topic.as_str()]) {
        stage
            .cluster
            .wait_for_partitions(topic, "three replicas", |_, it| it.replicas.len() == 3 && it.is_in_sync())?;
    }
    wait_for("the removal of the throttles", || expect_no_throttle(stage))?;

    healer.signal(Signal::TERM)?;
    let status = healer.wait()?;
    ensure!(status.success(), "the loop ended with {status}");

    workload.wait_for_progress("after the healing")?;
    workload.finish(&stage.cluster)
}

fn expect_no_throttle(stage: &Stage<'_>) -> Result<()> {
    let Kind::Milena(binary) = &stage.plan.kinds.milena else { unreachable!("it is the binary under test") };
    for kind in ["topics", "brokers"] {
        let mut command = Command::new(binary);
        command.args(["kafka-configs", "--describe", "--entity-type", kind, "--bootstrap-server"]);
        let output = command.arg(stage.cluster.bootstrap()).output()?;
        ensure!(
            output.status.success() && !String::from_utf8_lossy(&output.stdout).contains("throttled"),
            "{output:?}"
        );
    }
    Ok(())
}
