//! Machines that vanish or limp, with the default timeouts and in simulated time.

mod coordinators;
mod defaults;
mod dns;
mod false_alarms;
mod followers;
mod idle;
mod leaders;
mod neighbours;
mod returns;
mod slow_disks;
mod unreplicated;

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use milena_client::admin::NewTopic;
use milena_client::{Acks, Client, Record};
use milena_io::{Disk, FileExt, OpenMode};
use milena_sim::{Crash, Limp, LinkFault, PORT, Simulation, run};
use milena_testkit::seeds;
use tokio::time::{Instant, sleep};

use crate::load::pause;
use crate::topology::{Node, Quorum, Topology, active_controller, id};
use crate::watcher::{PartitionState, Watcher};

const SECOND: Duration = Duration::from_secs(1);
const LIMP: Limp = Limp { runs: Duration::from_millis(50), waits: Duration::from_millis(800) };
const WRITE_INTERVAL: Duration = Duration::from_millis(50);

/// A way in which a machine goes silent without closing a connection.
#[derive(Debug, Clone, Copy)]
enum Silence {
    Suspended,
    PowerLoss,
    CutOff,
    CannotSend,
    CannotReceive,
}

const SILENCES: [Silence; 5] =
    [Silence::Suspended, Silence::PowerLoss, Silence::CutOff, Silence::CannotSend, Silence::CannotReceive];

/// The times at which a client's operations were acknowledged, one after the other.
#[derive(Clone, Default)]
struct Acknowledged(Rc<RefCell<Vec<Instant>>>);

impl Acknowledged {
    async fn repeat(self, mut operation: impl AsyncFnMut(usize)) {
        for number in 0.. {
            operation(number).await;
            self.0.borrow_mut().push(Instant::now());
            sleep(WRITE_INTERVAL).await;
        }
    }

    /// The longest time without an acknowledgement while `duration` passes.
    fn longest_pause(&self, sim: &mut Simulation, duration: Duration) -> Duration {
        let start = Instant::now();
        sim.run_for(duration);
        let mut times = vec![start];
        times.extend(self.0.borrow().iter().filter(|time| **time > start).chain([&Instant::now()]));
        times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap()
    }

    fn count(&self) -> usize {
        self.0.borrow().len()
    }
}

fn value(number: usize) -> String {
    format!("<write {number}>")
}

struct Machines<'a> {
    sim: &'a mut Simulation,
    topology: Topology,
    watcher: Watcher,
}

impl<'a> Machines<'a> {
    fn start(sim: &'a mut Simulation, topology: Topology, properties: impl Fn(Node) -> String) -> Self {
        topology.start_each(sim, |node| format!("log.dirs=/data\n{}", properties(node)));
        Self { watcher: Watcher::start(sim, topology.brokers), sim, topology }
    }

    /// The brokers, with the active controller last.
    fn brokers<const N: usize>(&self) -> [Node; N] {
        let mut brokers: [Node; N] = self.topology.brokers.try_into().unwrap();
        brokers.sort_by_key(|node| *node == active_controller(self.sim));
        brokers
    }

    /// Creates a topic with one partition.
    fn create(&mut self, name: &str, replicas: &[Node]) {
        let topic =
            NewTopic { assignments: vec![replicas.iter().map(|node| id(node)).collect()], ..NewTopic::named(name) };
        self.sim.block_on(async |clients| {
            clients.build(Client::builder()).admin().create_topics(vec![topic], false).await.unwrap();
        });
        self.watcher.await_full_isr(self.sim);
        pause(self.sim, 2000);
    }

    /// Writes until the end of the run.
    fn write(&mut self, topic: &'static str, acks: Acks) -> Acknowledged {
        let writes = self.start_writing(topic, acks);
        self.sim.run_until("a write succeeds", |_| writes.count() > 0);
        writes
    }

    fn start_writing(&mut self, topic: &'static str, acks: Acks) -> Acknowledged {
        let writes = Acknowledged::default();
        let shared = writes.clone();
        self.sim.spawn("producer", async move |clients| {
            let producer = clients.build(Client::builder()).producer().acks(acks).build().unwrap();
            shared
                .repeat(async |number| {
                    _ = producer.send(&Record::to(topic).value(&value(number))).await.unwrap().await.unwrap()
                })
                .await;
        });
        writes
    }

    fn silence(&mut self, node: Node, silence: Silence) {
        match silence {
            Silence::Suspended => self.sim.set_suspended(node, true),
            Silence::PowerLoss => self.sim.crash_node_now(node, Crash::PowerLoss),
            Silence::CutOff => self.disturb(node, LinkFault::Hold),
            Silence::CannotSend => {
                self.topology.nodes.iter().for_each(|to| self.sim.disturb_link(node, to, LinkFault::Cut))
            }
            Silence::CannotReceive => {
                self.topology.nodes.iter().for_each(|from| self.sim.disturb_link(from, node, LinkFault::Cut))
            }
        }
    }

    /// Disturbs a node's links to the other nodes. Clients still reach it.
    fn disturb(&mut self, node: Node, fault: LinkFault) {
        for other in self.topology.nodes {
            self.sim.disturb_link(node, other, fault);
            self.sim.disturb_link(other, node, fault);
        }
    }

    /// Resets the connections that `from` has opened to `to`.
    fn reset(&mut self, from: Node, to: Node) {
        for connection in self.sim.connections_between(from, to) {
            self.sim.reset_connection(connection);
        }
    }

    /// Ends all faults of a node, and returns the time until all ISRs are full.
    fn heal(&mut self, node: Node) -> Duration {
        let start = Instant::now();
        self.sim.repair_links();
        self.sim.set_suspended(node, false);
        self.sim.set_limp(node, None);
        if self.sim.is_down(node) {
            self.sim.start_node(node);
        }
        self.watcher.await_full_isr(self.sim);
        start.elapsed()
    }

    /// The content of a replica's files with this suffix.
    fn files(&self, node: Node, topic: &str, suffix: &str) -> String {
        let dir = Path::new("/data").join(format!("{topic}-0"));
        let disk = self.sim.disk(node);
        let entries = disk.list(&dir).unwrap().into_iter().filter(|entry| entry.name.ends_with(suffix));
        let bytes = entries
            .flat_map(|entry| disk.open(&dir.join(entry.name), OpenMode::Read).unwrap().read_all(u64::MAX).unwrap());
        String::from_utf8_lossy(&Vec::from_iter(bytes)).into_owned()
    }

    /// Checks that a replica has each of the first `count` writes once, and that no broker has set any aside.
    fn check_stored_once(&self, node: Node, topic: &str, count: usize) {
        let log = self.files(node, topic, ".log");
        let wrong = Vec::from_iter((0..count).filter(|number| log.matches(&value(*number)).count() != 1));
        assert!(wrong.is_empty(), "the writes {wrong:?} to {topic} are missing or repeated");

        let replicas = self.watcher.partition(node, topic).replicas;
        let mut hosts = self.topology.brokers.iter().filter(|broker| replicas.contains(&id(broker)));
        assert!(hosts.all(|broker| self.files(broker, topic, ".cut").is_empty()));
    }

    /// The time until `observer` shows a topic's partition in this state.
    fn time_until(&mut self, observer: Node, topic: &str, holds: impl Fn(&PartitionState) -> bool) -> Duration {
        let start = Instant::now();
        self.sim.run_until("the partition has changed", |_| holds(&self.watcher.partition(observer, topic)));
        start.elapsed()
    }
}

/// Runs `test` on three combined nodes.
fn on_three(properties: &str, test: impl Fn(&mut Machines<'_>) + Sync) {
    on(Topology::new(3, 3, 3, Quorum::Static), |_| properties.to_owned(), test);
}

fn on(topology: Topology, properties: impl Fn(Node) -> String + Sync, test: impl Fn(&mut Machines<'_>) + Sync) {
    for seed in seeds(1) {
        run(seed, |sim| test(&mut Machines::start(sim, topology, &properties)));
    }
}

#[test]
fn a_restarted_node_is_ready_only_once_its_peers_reach_it() {
    for properties in ["", "milena.fast.failover.enable=false"] {
        on_three(properties, |cluster| {
            let [restarted, other, controller] = cluster.brokers();
            cluster.create("t", &[restarted, other, controller]);
            cluster.sim.stop_node(restarted);
            cluster.sim.set_stale_name(restarted, other);
            cluster.sim.start_node(restarted);
            cluster.watcher.await_full_isr(cluster.sim);
            assert!(!cluster.sim.run_at_most(5 * SECOND, |sim| sim.is_in_sync(restarted) || !sim.is_in_sync(other)));
            cluster.sim.repair_links();
            assert!(cluster.sim.run_at_most(2 * SECOND, |sim| sim.is_in_sync(restarted)));
        });
    }
}
