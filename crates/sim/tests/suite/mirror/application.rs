//! The clients of `workload` and `cleanup`, which stop on one cluster and start on another.

use std::rc::Rc;

use milena_sim::{ClientHost, Simulation};

use super::site::Site;
use super::{await_value, checks};
use crate::cluster::cleanup;
use crate::history::{History, Logs, ORDERS, SharedHistory};
use crate::workload::{self, client};

/// More than the producers use between two starts.
const SEQUENCES_PER_START: u64 = 100_000;

pub(super) struct Application {
    /// Since the last failover.
    pub(super) history: SharedHistory,
    cleanup_writes: cleanup::SharedWrites,
    /// The first sequence number after the last failover. Earlier records may be lost or processed twice.
    exact_from: u64,
    protocol: &'static str,
    host: Option<ClientHost<()>>,
}

impl Application {
    pub(super) fn new(protocol: &'static str) -> Self {
        Self { history: Rc::default(), cleanup_writes: Rc::default(), exact_from: 0, protocol, host: None }
    }

    /// Starts the clients, and waits for progress of every producer.
    pub(super) fn start(&mut self, sim: &mut Simulation, site: &Site) {
        sim.record(format_args!("start the application on {}", site.domain));
        let before = self.history.take();
        self.history.replace(History {
            first_sequence: before.first_sequence + SEQUENCES_PER_START,
            progress: Default::default(),
            is_draining: true,
            stop_producing: false,
            stop_consuming: false,
            ..before
        });
        let history = Rc::clone(&self.history);
        let writes = Rc::clone(&self.cleanup_writes);
        let protocol = self.protocol;
        self.host = Some(site.spawn(sim, async move |clients| {
            let cleaning = async {
                let mut rng = clients.fork_rng();
                while !history.borrow().stop_producing {
                    cleanup::write_and_delete(&client(&clients), &mut rng, &writes).await;
                    workload::pause(&mut rng, 3000).await;
                }
            };
            tokio::join!(workload::run_without_tail(&clients, protocol, &history), cleaning);
        }));
        sim.run_until("every producer makes progress", |_| !self.history.borrow().progress[0].contains(&0));
        self.history.borrow_mut().is_draining = false;
    }

    /// The consumers stop wherever they are.
    pub(super) fn request_stop(&self) {
        let mut history = self.history.borrow_mut();
        history.stop_consuming = true;
        history.stop_producing = true;
        history.burst_started.notify_waiters();
    }

    pub(super) fn stop(&mut self, sim: &mut Simulation) {
        self.request_stop();
        sim.join(self.host.take().unwrap());
    }

    /// Forgets the acknowledgements of a cluster that was given up.
    pub(super) fn on_failover(&mut self) {
        let first_sequence = self.history.take().first_sequence;
        self.history.borrow_mut().first_sequence = first_sequence;
        self.exact_from = first_sequence + SEQUENCES_PER_START;
        self.cleanup_writes.take();
    }

    /// Runs the clients until they have processed everything, and checks their history.
    pub(super) fn check(&mut self, sim: &mut Simulation, site: &Site) {
        self.history.borrow_mut().copied.clear();
        self.start(sim, site);
        self.history.borrow_mut().stop_producing = true;
        self.history.borrow_mut().is_draining = true;
        sim.run_until("all producers have finished", |_| self.history.borrow().active_producers == 0);
        let mut logs = site.block_on(sim, workload::read_logs);
        let backlog = |_: &mut Simulation| {
            let copied = &self.history.borrow().copied;
            logs.keys().find(|(topic, index, offset)| topic == ORDERS && copied.get(index) <= Some(offset)).cloned()
        };
        await_value(sim, backlog, Option::is_none);
        self.keep_exact(&mut logs);
        self.history.borrow_mut().tailed = logs.clone();
        sim.run_until("the auditing group has skipped nothing", |_| self.history.borrow().has_consumed(&logs));
        self.stop(sim);

        let mut logs = site.block_on(sim, workload::read_logs);
        checks::no_output_is_lost(&logs).unwrap();
        self.keep_exact(&mut logs);
        self.keep_exact(&mut self.history.borrow_mut().audited);
        self.history.borrow().check(&logs);
        let writes = self.cleanup_writes.borrow().clone();
        site.block_on(sim, async |clients| cleanup::check(&clients, writes).await);
    }

    fn keep_exact(&self, logs: &mut Logs) {
        logs.retain(|_, id| id.sequence >= self.exact_from);
    }
}
