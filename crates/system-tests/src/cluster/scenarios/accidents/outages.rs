//! Node 1 runs and sends heartbeats, but cannot serve a partition. The others take over until it can.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use milena_testkit::cluster::PartitionState;
use milena_testkit::server::process::Process;
use milena_testkit::wait::{poll, wait_for};
use serde_json::json;

use super::ledger::{Ledger, MIN_ISR};
use crate::cluster::logs;
use crate::cluster::requests::{ACKS_ALL, LONG_TIMEOUT_MS, Replica, batch};
use crate::cluster::scenarios::stage::Stage;
use crate::cluster::scenarios::{ALL, log_dirs};
use crate::small_disk::SmallDisk;
use crate::system;

/// The second log directory fills up under a follower and a new replica, and later under a leader, which needs a restart.
/// Without a floor, the appends themselves fail.
pub(super) fn full_disk(stage: &mut Stage<'_>) -> Result<String> {
    let disk = SmallDisk::mount()?;
    let dir = stage.stop(1)?.log_dirs().remove(1);
    stage.cluster.node_mut(1).set("milena.log.min.free.bytes", "0")?;
    let mounted = disk.path().join("data");
    system::run(Command::new("mv").arg(&dir).arg(&mounted))?;
    std::os::unix::fs::symlink(&mounted, &dir)?;
    let result = stage.restore().and_then(|()| fill_twice(stage, &disk, &dir));
    let stopped = stage.stop(1).map(drop);
    fs::remove_file(&dir)?;
    system::run(Command::new("mv").arg(&mounted).arg(&dir))?;
    let ledger = result?;
    stopped?;
    stage.cluster.node_mut(1).set("milena.log.min.free.bytes", "-1")?;
    stage.restore()?;
    expect_return(stage, &ledger.topic)?;
    ledger.expect_recovery(stage, ledger.count)
}

fn fill_twice(stage: &mut Stage<'_>, disk: &SmallDisk, dir: &Path) -> Result<Ledger> {
    let ledger = Ledger::create(stage, &[&[2, 1, 3]], &[MIN_ISR])?;
    let leader = Replica { broker: 2, topic: &ledger.topic, partition: 0 };
    log_dirs::wait_for_move(&log_dirs::start_move(stage, Replica { broker: 1, ..leader }, dir)?)?;
    let filler = disk.fill()?;
    let large = &"x".repeat(100_000);
    // A replica first uses up the space that it has reserved.
    let load = || {
        leader.write(&stage.cluster, large)?;
        Ok(PartitionState::all(stage.cluster.node(2), leader.topic)?.remove(0))
    };
    poll("the follower to leave the ISR", load, |state| state.isr == [2, 3])?;

    let topic = &format!("{}-new", stage.topic);
    // This request prefers the full directory for a replica that does not exist yet.
    let dirs = json!([{"path": dir, "topics": [{"name": topic, "partitions": [0]}]}]);
    stage.cluster.node(1).client()?.call("AlterReplicaLogDirs", 2, &json!({"dirs": dirs}))?;
    stage.create_topic(topic, &[ALL], &[MIN_ISR])?;
    Replica { broker: 1, topic, partition: 0 }.write(&stage.cluster, "in the other directory")?;
    fs::remove_file(filler)?;
    ledger.expect_recovery(stage, ledger.count)?;

    stage.move_to(leader.topic, &[ALL])?;
    disk.fill()?;
    let load = || Replica { broker: 1, ..leader }.produce(&stage.cluster, large, ACKS_ALL, LONG_TIMEOUT_MS);
    poll("a write to fail", load, |response| response["errorCode"] != 0)?;
    expect_handover(stage, leader.topic).map(|()| ledger)
}

/// A write of the leader does not return while strace holds it.
pub(super) fn hung_write(stage: &mut Stage<'_>) -> Result<String> {
    const CALLS: &str = "write,writev,pwrite64,pwritev,pwritev2";
    let ledger = Ledger::create(stage, &[ALL], &[MIN_ISR])?;
    let pid = stage.cluster.node(1).pid().context("node 1 runs")?;
    let dir = logs::partition_dir(stage.cluster.node(1), &ledger.topic, 0).context("no replica")?;
    let mut command = Command::new("strace");
    command.args(["-fqq", "-o/dev/null", &format!("-p{pid}"), "-P"]).args(logs::files(&dir, "log")?.pop());
    command.args([format!("--trace={CALLS}"), format!("--inject={CALLS}:delay_enter=600s")]);
    let strace = Process::spawn(&mut command)?;
    wait_for("strace to attach", || {
        fs::read_dir(format!("/proc/{pid}/task"))?.try_for_each(|thread| {
            let status = fs::read_to_string(thread?.path().join("status"))?;
            ensure!(!status.contains("TracerPid:\t0\n"), "a thread is not traced");
            Ok(())
        })
    })?;
    let leader = Replica { broker: 1, topic: &ledger.topic, partition: 0 };
    let hung = leader.send(&stage.cluster, &batch("hung"), ACKS_ALL, LONG_TIMEOUT_MS)?;
    expect_handover(stage, &ledger.topic)?;
    drop(strace);
    let response = hung.response()?;
    ensure!(response["errorCode"] != 0, "the old leader acknowledged a write: {response}");
    expect_return(stage, &ledger.topic)?;
    ledger.expect_recovery(stage, ledger.count)
}

/// The followers cannot reach the leader, but the controller can.
pub(super) fn unreachable_leader(stage: &mut Stage<'_>) -> Result<String> {
    let network = stage.plan.network.context("the nodes run in namespaces")?;
    let ledger = Ledger::create(stage, &[ALL], &[MIN_ISR])?;
    [2, 3].into_iter().try_for_each(|follower| network.cut(follower, 1))?;
    // A follower lags only behind a new record.
    let written = Replica { broker: 1, topic: &ledger.topic, partition: 0 }.produce(&stage.cluster, "lag", 1, 1000);
    let handed_over = written.and_then(|_| expect_handover(stage, &ledger.topic));
    network.heal()?;
    handed_over?;
    expect_return(stage, &ledger.topic)?;
    ledger.expect_recovery(stage, ledger.count)
}

/// Waits until nodes 2 and 3 are the ISR of partition 0, and writes to it. Node 1 gets no request.
fn expect_handover(stage: &Stage<'_>, topic: &str) -> Result<()> {
    let broker = wait_for("another leader", || {
        let state = PartitionState::all(stage.cluster.node(2), topic)?.remove(0);
        ensure!(state.leader > 1 && state.isr == [2, 3], "{state:?}");
        ensure!(PartitionState::all(stage.cluster.node(3), topic)?[0] == state, "the brokers disagree");
        Ok(state.leader)
    })?;
    let leader = Replica { broker, topic, partition: 0 };
    leader.wait_until_served(&stage.cluster)?;
    leader.write(&stage.cluster, "handed over").map(drop)
}

/// Node 1 must be able to lead again, with the record of [`expect_handover`].
fn expect_return(stage: &Stage<'_>, topic: &str) -> Result<()> {
    stage.wait_for_leaders(topic)?;
    let table = Replica { broker: 1, topic, partition: 0 }.table(&stage.cluster)?;
    ensure!(table.values().any(|value| value == "handed over"), "node 1 serves {table:?}");
    Ok(())
}
