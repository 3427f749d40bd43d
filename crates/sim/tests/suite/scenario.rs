//! A run's phases: load with faults, recovery, and the final checks.

use std::rc::Rc;
use std::time::Duration;

use milena_sim::{Crash, Simulation};

use crate::history::SharedHistory;
use crate::workload;

const NODE: &str = "node-1";
const CLIENT_HOSTS: [&str; 2] = ["clients-0", "clients-1"];

/// Short intervals, so that checkpoints, compaction, snapshots and timeouts happen during a run.
const SETTINGS: [(&str, &str); 15] = [
    ("num.network.threads", "2"),
    ("offsets.topic.num.partitions", "2"),
    ("transaction.state.log.num.partitions", "2"),
    ("transaction.abort.timed.out.transaction.cleanup.interval.ms", "1000"),
    ("group.initial.rebalance.delay.ms", "100"),
    ("group.min.session.timeout.ms", "1000"),
    ("group.consumer.min.heartbeat.interval.ms", "100"),
    ("group.consumer.heartbeat.interval.ms", "300"),
    ("group.consumer.min.session.timeout.ms", "1000"),
    ("group.consumer.session.timeout.ms", "2000"),
    ("metadata.log.max.snapshot.interval.ms", "2000"),
    ("log.roll.ms", "1500"),
    ("log.initial.task.delay.ms", "100"),
    ("log.cleaner.backoff.ms", "500"),
    ("log.flush.offset.checkpoint.interval.ms", "1000"),
];

pub(crate) struct Scenario {
    /// Whether the node fsyncs records before it acknowledges them (`flush.messages=1`).
    pub(crate) fsync: bool,
    /// The worst crash that the node suffers. Every run ends with one.
    pub(crate) crash: Crash,
    pub(crate) faults: usize,
}

impl Scenario {
    pub(crate) fn run(&self, sim: &mut Simulation) {
        let flush = self.fsync.then_some(("log.flush.interval.messages", "1"));
        sim.add_node(NODE, &SETTINGS.into_iter().chain(flush).collect::<Vec<_>>());
        sim.start_node(NODE);
        sim.await_running(NODE);
        sim.block_on(workload::create_topics);

        let history = SharedHistory::default();
        let protocol = ["classic", "consumer"][sim.random_below(2) as usize];
        let hosts = [0, 1].map(|host| {
            let history = Rc::clone(&history);
            sim.spawn(CLIENT_HOSTS[host], async move |clients| workload::run(&clients, host, protocol, &history).await)
        });
        for _ in 0..self.faults {
            pause(sim, 2500);
            self.inject_fault(sim);
        }

        let before = history.borrow().progress;
        sim.run_until("every producer makes progress after the faults", || {
            history.borrow().has_progressed_since(&before)
        });
        history.borrow_mut().stop_producing = true;
        sim.run_until("all producers have finished", || history.borrow().active_producers == 0);
        let logs = sim.block_on(workload::read_logs);
        sim.run_until("the consumer groups have caught up", || history.borrow().has_consumed(&logs));
        history.borrow_mut().stop_consuming = true;
        hosts.into_iter().for_each(|host| sim.join(host));

        sim.crash_node(NODE, self.crash);
        sim.start_node(NODE);
        let logs = sim.block_on(workload::read_logs);
        history.borrow().check(&logs);
    }

    /// Injects one fault, and ends it.
    fn inject_fault(&self, sim: &mut Simulation) {
        let host = CLIENT_HOSTS[sim.random_below(2) as usize];
        match sim.random_below(8) {
            0 => sim.stop_node(NODE),
            1 => sim.crash_node(NODE, Crash::Kill),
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
                if fault == 6 {
                    sim.hold_link(NODE, host)
                } else {
                    sim.cut_link(NODE, host)
                }
                pause(sim, 4000);
                return sim.repair_link(NODE, host);
            }
        }
        pause(sim, 1000);
        sim.start_node(NODE);
    }
}

fn pause(sim: &mut Simulation, max_ms: u64) {
    let ms = sim.random_below(max_ms);
    sim.run_for(Duration::from_millis(ms));
}
