//! Starts the client hosts of a run, and drains them once the faults have ended.

use std::rc::Rc;
use std::time::Duration;

use milena_sim::{ClientHost, Simulation};

use crate::history::SharedHistory;
use crate::workload;

pub(crate) const CLIENT_HOSTS: [&str; 2] = ["clients-0", "clients-1"];

/// Short intervals, so that checkpoints, compaction, snapshots and timeouts happen during a run.
pub(crate) const SETTINGS: [(&str, &str); 15] = [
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

pub(crate) struct Load {
    pub(crate) history: SharedHistory,
    hosts: [ClientHost<()>; 2],
}

impl Load {
    /// `protocol` is the consumers' `group.protocol`.
    pub(crate) fn start(sim: &mut Simulation, protocol: &'static str) -> Self {
        let history = SharedHistory::default();
        let hosts = [0, 1].map(|host| {
            let history = Rc::clone(&history);
            sim.spawn(CLIENT_HOSTS[host], async move |clients| workload::run(&clients, host, protocol, &history).await)
        });
        Self { history, hosts }
    }

    /// Waits for progress of every producer, stops them, and waits until the groups have read everything.
    pub(crate) fn finish(self, sim: &mut Simulation) -> SharedHistory {
        let Self { history, hosts } = self;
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
        history
    }
}

/// Lets a random time below `max_ms` pass.
pub(crate) fn pause(sim: &mut Simulation, max_ms: u64) {
    let ms = sim.random_below(max_ms);
    sim.run_for(Duration::from_millis(ms));
}
