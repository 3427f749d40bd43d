//! A replica that is behind the remote tier is elected, because the leader has lost its disk.

use std::path::Path;
use std::time::Duration;

use milena_io::{Disk, Fault, FaultKind, StepKind};
use milena_objects::Faults;
use milena_sim::{Crash, Simulation, run};

use super::repair_store;
use super::unclean::{Writes, start, start_cluster};
use crate::topology::Node;
use crate::watcher::Watcher;

const LEADER: Node = "node-1";
const BEHIND: Node = "node-2";
const MARK: &str = "/data/t-0/remote-check-pending";
/// Enough for an election and for the reports that follow it.
const SETTLE: Duration = Duration::from_secs(5);

fn keeps_the_remote_records(is_unclean: bool, take_down: fn(&mut Simulation), bring_back: fn(&mut Simulation)) {
    run(0, |sim| {
        let topology = start_cluster(sim, 2, is_unclean, "");
        let watcher = Watcher::start(sim, topology.brokers);
        let mut writes = Writes::default();
        writes.write_remote(sim);
        take_down(sim);
        let remote = writes.write_remote(sim);
        sim.crash_node_now(LEADER, Crash::Kill);
        sim.format_node(LEADER, topology.release, topology.joining_mode());
        start(sim, LEADER);
        bring_back(sim);
        watcher.await_full_isr(sim);
        let log = writes.read(sim);
        assert!(log.starts_with(&remote), "the remote records {remote:?} are not in {log:?}");
    });
}

fn stop(sim: &mut Simulation) {
    sim.stop_node(BEHIND);
}

fn restart(sim: &mut Simulation) {
    start(sim, BEHIND);
}

fn leave_no_space_for_the_mark(sim: &mut Simulation) {
    let path_contains = MARK.to_owned();
    sim.fail_disk(BEHIND, Fault { kind: FaultKind::NoSpace, on: StepKind::Create, path_contains, times: u64::MAX });
}

#[test]
fn an_intact_replica_continues_after_the_remote_tier() {
    keeps_the_remote_records(false, stop, restart);
}

#[test]
fn a_start_without_space_does_not_hide_a_power_loss() {
    let take_down = |sim: &mut Simulation| {
        // The stop fsyncs the log, which then shows no sign of the power loss.
        stop(sim);
        restart(sim);
        sim.crash_node_now(BEHIND, Crash::PowerLoss);
        leave_no_space_for_the_mark(sim);
        restart(sim);
        sim.crash_node_now(BEHIND, Crash::Kill);
    };
    keeps_the_remote_records(true, take_down, restart);
}

#[test]
fn a_kill_before_the_mark_does_not_skip_the_check() {
    keeps_the_remote_records(false, stop, |sim| {
        leave_no_space_for_the_mark(sim);
        restart(sim);
        sim.run_for(SETTLE);
        sim.crash_node_now(BEHIND, Crash::Kill);
        restart(sim);
    });
}

#[test]
fn the_next_leader_takes_over_an_unfinished_check() {
    keeps_the_remote_records(false, stop, |sim| {
        sim.set_store_faults(BEHIND, Faults::outage());
        restart(sim);
        sim.run_for(SETTLE);
        sim.crash_node_now(BEHIND, Crash::Kill);
        // Without the mark, it stands for another replica that is behind.
        sim.disk(BEHIND).remove_file(Path::new(MARK)).unwrap();
        repair_store(sim, &[BEHIND]);
        restart(sim);
    });
}
