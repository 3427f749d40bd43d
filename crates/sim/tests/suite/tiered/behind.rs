//! A replica that is behind the remote tier is elected, because the leader has lost its disk.

use milena_io::{Fault, FaultKind, StepKind};
use milena_sim::{Crash, Simulation, run};

use super::unclean::{Writes, start, start_cluster};
use crate::topology::Node;
use crate::watcher::Watcher;

const LEADER: Node = "node-1";
const BEHIND: Node = "node-2";

fn keeps_the_remote_records(is_unclean: bool, take_down: fn(&mut Simulation)) {
    run(0, |sim| {
        let topology = start_cluster(sim, 2, is_unclean);
        let watcher = Watcher::start(sim, topology.brokers);
        let mut writes = Writes::default();
        writes.write_remote(sim);
        take_down(sim);
        let remote = writes.write_remote(sim);
        sim.crash_node_now(LEADER, Crash::Kill);
        sim.format_node(LEADER, topology.release, topology.joining_mode());
        [BEHIND, LEADER].into_iter().for_each(|node| start(sim, node));
        watcher.await_full_isr(sim);
        let log = writes.read(sim);
        assert!(log.starts_with(&remote), "the remote records {remote:?} are not in {log:?}");
    });
}

#[test]
fn an_intact_replica_continues_after_the_remote_tier() {
    keeps_the_remote_records(false, |sim| sim.stop_node(BEHIND));
}

#[test]
fn a_start_without_space_does_not_hide_a_power_loss() {
    keeps_the_remote_records(true, |sim| {
        // The stop fsyncs the log, which then shows no sign of the power loss.
        sim.stop_node(BEHIND);
        start(sim, BEHIND);
        sim.crash_node_now(BEHIND, Crash::PowerLoss);
        let path_contains = "remote-check-pending".to_owned();
        sim.fail_disk(BEHIND, Fault { kind: FaultKind::NoSpace, on: StepKind::Create, path_contains, times: u64::MAX });
        start(sim, BEHIND);
        sim.crash_node_now(BEHIND, Crash::Kill);
    });
}
