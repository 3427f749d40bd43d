//! One controller and three brokers, with replication factor 3, `min.insync.replicas=2` and no fsync of records.

mod faults;
mod reassignment;
mod replicas;
mod watcher;

use std::fmt::Write;

use milena_sim::{ClientHost, Crash, PORT, Simulation, run};
use milena_testkit::seeds;

use crate::load::{Load, SETTINGS, pause};
use crate::workload;
use watcher::Watcher;

/// The brokers 1, 2 and 3.
const BROKERS: [&str; 3] = ["broker-1", "broker-2", "broker-3"];

/// Timeouts that some faults exceed and others do not.
const PROPERTIES: &str = "\
    log.dirs=/data
    controller.listener.names=CONTROLLER
    default.replication.factor=3
    min.insync.replicas=2
    broker.heartbeat.interval.ms=300
    broker.session.timeout.ms=1500
    leader.imbalance.check.interval.seconds=4
    replica.lag.time.max.ms=1000
    replica.fetch.backoff.ms=100
    replica.socket.timeout.ms=1500
    replica.high.watermark.checkpoint.interval.ms=1000
    request.timeout.ms=1500
    controller.socket.timeout.ms=1500
    socket.connection.setup.timeout.ms=1000
";

struct Cluster<'a> {
    sim: &'a mut Simulation,
    /// The node that runs the controller.
    controller: &'static str,
    watcher: Watcher,
    load: Load,
    reassignment: Option<ClientHost<()>>,
}

impl<'a> Cluster<'a> {
    /// Starts the nodes and the load. One run in four has the features of Kafka 3.9: static voters, no eligible leader
    /// replicas, and the older protocols for groups and transactions. In one of four, broker 3 is also the controller.
    fn start(sim: &'a mut Simulation) -> Self {
        let (release, protocol) = match sim.random_below(4) {
            0 => ("3.9", "classic"),
            1 => ("4.4", "classic"),
            _ => ("4.4", "consumer"),
        };
        let (controller_id, controller) = if sim.random_below(4) == 0 { (3, BROKERS[2]) } else { (100, "controller") };
        sim.record(format_args!("release {release}, {protocol} groups, the controller runs on {controller}"));
        let quorum =
            if release == "3.9" { format!("voters={controller_id}@") } else { "bootstrap.servers=".to_owned() };
        let mut common = format!("{PROPERTIES}controller.quorum.{quorum}{controller}:9093\n");
        SETTINGS.iter().for_each(|(key, value)| writeln!(common, "{key}={value}").unwrap());
        for (id, name) in [1, 2, 3, controller_id].into_iter().zip(nodes(controller)) {
            let (clients, quorum) = (format!("PLAINTEXT://{name}:{PORT}"), format!("CONTROLLER://{name}:9093"));
            let (roles, listeners) = match (BROKERS.contains(&name), name == controller) {
                (true, true) => ("broker,controller", format!("{clients},{quorum}")),
                (true, false) => ("broker", clients),
                (false, _) => ("controller", quorum),
            };
            let properties = format!("{common}process.roles={roles}\nnode.id={id}\nlisteners={listeners}");
            sim.add_cluster_node(name, &properties, release);
            sim.start_node(name);
        }
        BROKERS.into_iter().for_each(|name| sim.await_running(name));
        sim.block_on(workload::create_topics);
        let (watcher, load) = (Watcher::start(sim), Load::start(sim, protocol));
        Self { sim, controller, watcher, load, reassignment: None }
    }

    /// Waits until every partition has three replicas, all in the ISR.
    fn await_full_isr(&mut self) {
        if let Some(host) = self.reassignment.take() {
            self.sim.join(host);
        }
        BROKERS.into_iter().for_each(|name| self.sim.await_running(name));
        self.watcher.await_full_isr(self.sim);
    }

    /// Drains the load, and checks the history and the replicas after a last fault.
    fn finish(mut self, last_fault: impl FnOnce(&mut Simulation)) {
        self.await_full_isr();
        let Self { sim, watcher, load, .. } = self;
        let history = load.finish(sim);
        watcher.await_full_isr(sim);
        last_fault(sim);
        BROKERS.into_iter().for_each(|name| sim.await_running(name));
        watcher.await_full_isr(sim);
        let logs = sim.block_on(workload::read_logs);
        history.borrow().check(&logs);
        replicas::check_identical(sim, &watcher.partitions());
    }
}

/// All nodes, the controller last.
fn nodes(controller: &'static str) -> impl Iterator<Item = &'static str> {
    BROKERS.into_iter().filter(move |name| *name != controller).chain([controller])
}

fn run_with_faults(sim: &mut Simulation, faults: usize) {
    let mut cluster = Cluster::start(sim);
    for _ in 0..faults {
        pause(cluster.sim, 2500);
        cluster.inject_fault();
    }
    cluster.finish(|sim| {
        let broker = BROKERS[sim.random_below(3) as usize];
        sim.crash_node(broker, Crash::PowerLoss);
        sim.start_node(broker);
    });
}

#[test]
fn a_cluster_loses_nothing_under_faults_and_its_replicas_are_identical() {
    for seed in seeds(2) {
        run(seed, |sim| run_with_faults(sim, 8));
    }
}

#[test]
fn the_same_seed_gives_the_same_trace_of_a_cluster() {
    for seed in seeds(1) {
        let [first, second] = [seed; 2].map(|seed| run(seed, |sim| run_with_faults(sim, 3)));
        if let Some(difference) = first.first_difference(&second) {
            panic!("two runs of seed {seed} differ:\n{difference}");
        }
    }
}
