//! Starts the client hosts of a run, and drains them once the faults have ended.

use std::rc::Rc;
use std::time::Duration;

use milena_sim::{ClientHost, Simulation};
use tokio::time::Instant;

use crate::history::{History, SharedHistory};
use crate::offsets::Offsets;
use crate::workload::{self, ClientKind};

pub(crate) const CLIENT_HOSTS: [&str; 2] = ["clients-0", "clients-1"];

/// The longest time from the start of a burst to its fault.
const BURST_LEAD_MS: u64 = 60;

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
    ("log.roll.ms", "3000"),
    ("log.initial.task.delay.ms", "100"),
    ("log.cleaner.backoff.ms", "1000"),
    ("log.flush.offset.checkpoint.interval.ms", "1000"),
];

pub(crate) struct Load {
    pub(crate) history: SharedHistory,
    hosts: [ClientHost<()>; 2],
}

impl Load {
    /// `protocol` is the consumers' `group.protocol`.
    pub(crate) fn start(sim: &mut Simulation, protocol: &'static str) -> Self {
        Self::start_with(sim, protocol, [ClientKind::ShortTimeouts; 2], Rc::default())
    }

    /// As [`Self::start`], with a kind of clients for each host. They report their acknowledgements to `offsets`.
    pub(crate) fn start_with(
        sim: &mut Simulation,
        protocol: &'static str,
        kinds: [ClientKind; 2],
        offsets: Rc<Offsets>,
    ) -> Self {
        let history = SharedHistory::new(History { offsets, ..History::default() }.into());
        let hosts = [0, 1].map(|host| {
            let history = Rc::clone(&history);
            sim.spawn(CLIENT_HOSTS[host], async move |clients| {
                workload::run(&clients, kinds[host], host, protocol, &history).await
            })
        });
        Self { history, hosts }
    }

    /// Makes the producers busy for a moment, so that the next fault meets requests in flight.
    pub(crate) fn burst(&self, sim: &mut Simulation) {
        burst(sim, &self.history);
    }

    /// Waits for progress of every producer, stops them, and waits until the groups have read everything.
    pub(crate) fn finish(self, sim: &mut Simulation) -> SharedHistory {
        let Self { history, hosts } = self;
        let before = history.borrow().progress;
        history.borrow_mut().is_draining = true;
        history.borrow().burst_started.notify_waiters();
        sim.run_until("every producer makes progress after the faults", |_| {
            history.borrow().has_progressed_since(&before)
        });
        history.borrow_mut().stop_producing = true;
        sim.run_until("all producers have finished", |_| history.borrow().active_producers == 0);
        let logs = sim.block_on(workload::read_logs);
        sim.run_until("the consumer groups have caught up", |_| history.borrow().has_consumed(&logs));
        history.borrow_mut().stop_consuming = true;
        hosts.into_iter().for_each(|host| sim.join(host));
        history
    }
}

pub(crate) fn burst(sim: &mut Simulation, history: &SharedHistory) {
    history.borrow_mut().burst_end = Some(Instant::now() + Duration::from_millis(2 * BURST_LEAD_MS));
    history.borrow().burst_started.notify_waiters();
    pause(sim, BURST_LEAD_MS);
}

/// Lets a random time below `max_ms` pass.
pub(crate) fn pause(sim: &mut Simulation, max_ms: u64) {
    let ms = sim.random_below(max_ms);
    sim.run_for(Duration::from_millis(ms));
}
