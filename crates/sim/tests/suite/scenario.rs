//! A run of a single node: load with faults, recovery, and the final checks.

use milena_sim::{Crash, LinkFault, Simulation};

use crate::cluster::NO_SYNCS;
use crate::load::{CLIENT_HOSTS, Load, SETTINGS, pause};
use crate::workload;

const NODE: &str = "node-1";

pub(crate) struct Scenario {
    /// Whether the node fsyncs records before it acknowledges them, as by default.
    pub(crate) fsync: bool,
    /// The worst crash that the node suffers. Every run ends with one.
    pub(crate) crash: Crash,
    pub(crate) faults: usize,
}

impl Scenario {
    pub(crate) fn run(&self, sim: &mut Simulation) {
        let opt_out = NO_SYNCS.split_once('=').filter(|_| !self.fsync);
        sim.add_node(NODE, &SETTINGS.into_iter().chain(opt_out).collect::<Vec<_>>());
        sim.start_node(NODE);
        sim.await_running(NODE);
        sim.block_on(workload::create_topics);

        let protocol = ["classic", "consumer"][sim.random_below(2) as usize];
        let load = Load::start(sim, protocol);
        for _ in 0..self.faults {
            pause(sim, 2500);
            load.burst(sim);
            self.inject_fault(sim, &load);
        }

        let history = load.finish(sim);

        sim.crash_node(NODE, self.crash);
        sim.start_node(NODE);
        let logs = sim.block_on(workload::read_logs);
        history.borrow().check(&logs);
    }

    /// Injects one fault, and ends it.
    fn inject_fault(&self, sim: &mut Simulation, load: &Load) {
        let host = CLIENT_HOSTS[sim.random_below(2) as usize];
        match sim.random_below(8) {
            0 => sim.stop_node(NODE),
            1 => sim.crash_node(NODE, Crash::Kill),
            // With writes that never reach the disk, and so must not be acknowledged.
            2 if self.fsync => {
                sim.hang_fsyncs(NODE, Some(""));
                load.burst(sim);
                pause(sim, 500);
                sim.crash_node_now(NODE, self.crash);
            }
            2 | 3 => sim.crash_node(NODE, self.crash),
            // During the shutdown.
            4 => {
                sim.request_stop(NODE);
                sim.crash_node(NODE, self.crash);
            }
            // During the recovery from another crash.
            5 => {
                sim.crash_node(NODE, Crash::Kill);
                sim.start_node(NODE);
                pause(sim, 20);
                sim.crash_node(NODE, self.crash);
            }
            fault => {
                let fault = if fault == 6 { LinkFault::Hold } else { LinkFault::Cut };
                sim.disturb_link(NODE, host, fault);
                sim.disturb_link(host, NODE, fault);
                pause(sim, 4000);
                return sim.repair_links();
            }
        }
        pause(sim, 1000);
        sim.start_node(NODE);
    }
}
