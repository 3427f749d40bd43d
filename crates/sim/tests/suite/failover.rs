//! How long a cluster with default timeouts takes no writes after it loses a node, in simulated time.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use milena_client::admin::{CommittedOffset, NewTopic};
use milena_client::{Client, Record, TopicPartition};
use milena_sim::{ClientFactory, Crash, LinkFault, Simulation, run};
use milena_testkit::seeds;
use tokio::time::{Instant, sleep};

use crate::topology::{Node, Quorum, Topology, active_controller, id};
use crate::watcher::Watcher;

const TOPIC: &str = "probes";
/// Transactional ids and groups that map to three different partitions.
const KEYS: [&str; 3] = ["a", "b", "c"];
/// Each broker leads one partition of every topic.
const PROPERTIES: &str = "\
    log.dirs=/data
    num.partitions=3
    offsets.topic.num.partitions=3
    transaction.state.log.num.partitions=3
";
/// Turns off the early fencing of silent brokers, but not that of dead ones.
const LONGER_SESSION: &str = "broker.session.timeout.ms=9001";
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// A tenth of Kafka's time.
const MAX_FAILOVER: Duration = Duration::from_millis(1100);
/// A coordinator moves only when the lease of its broker has run out.
const MAX_LEASE: Duration = Duration::from_secs(2);
/// `broker.session.timeout.ms` less `broker.heartbeat.interval.ms`.
const MIN_TIME_TO_FENCE: Duration = Duration::from_secs(7);
/// `controller.quorum.fetch.timeout.ms` less the time that a fetch waits.
const MIN_TIME_TO_ELECT: Duration = Duration::from_millis(1400);

/// When each probe began the last operation that it has completed.
type Probes = Rc<RefCell<BTreeMap<(&'static str, i32), Instant>>>;

struct Cluster<'a> {
    sim: &'a mut Simulation,
    topology: Topology,
    watcher: Watcher,
    probes: Probes,
}

impl<'a> Cluster<'a> {
    fn start(sim: &'a mut Simulation, topology: Topology, properties: &str) -> Self {
        topology.start(sim, &format!("{PROPERTIES}{properties}"));
        sim.block_on(async |clients| {
            let admin = clients.build(Client::builder()).admin();
            admin.create_topics(vec![NewTopic::named(TOPIC)], false).await.unwrap();
        });
        let probes = Probes::default();
        for partition in 0..3 {
            let probes = Rc::clone(&probes);
            sim.spawn("probes", async move |clients| run_probes(&clients, partition, &probes).await);
        }
        let mut cluster = Self { watcher: Watcher::start(sim, topology.brokers), sim, topology, probes };
        cluster.await_probes();
        let partitions = cluster.watcher.await_full_isr(cluster.sim);
        let leaders = BTreeSet::from_iter(partitions.iter().map(|((topic, _), state)| (topic, state.leader)));
        assert_eq!(leaders.len(), 9, "the leaders are not spread: {partitions:?}");
        crate::load::pause(cluster.sim, 2000);
        cluster
    }

    /// A broker that is the active controller, or one that is not.
    fn broker(&self, is_active: bool) -> Node {
        self.topology.brokers.iter().find(|node| (**node == active_controller(self.sim)) == is_active).unwrap()
    }

    /// Waits until every probe has begun and completed an operation, and returns how long each took to get there.
    fn await_probes(&mut self) -> BTreeMap<(&'static str, i32), Duration> {
        let (start, mut times) = (Instant::now(), BTreeMap::new());
        self.sim.run_until("all probes succeed", |_| {
            for (probe, _) in self.probes.borrow().iter().filter(|(_, began)| **began > start) {
                times.entry(*probe).or_insert_with(|| start.elapsed());
            }
            times.len() == 9
        });
        times
    }

    /// Writes resume at once. Transactions and commits may also wait for `lease`.
    fn check_fast_failover(&mut self, lease: Duration) {
        let times = self.await_probes();
        println!("failover in {:?}", times.values().max().unwrap());
        let limit = |probe| if probe == "write" { MAX_FAILOVER } else { MAX_FAILOVER + lease };
        assert!(times.iter().all(|((probe, _), time)| *time <= limit(*probe)), "{times:?}");
    }

    /// Checks that the quorum and the controller wait for their timeouts before they replace `node`.
    fn check_slow_failover(&mut self, node: Node) {
        let (start, leader) = (Instant::now(), self.sim.quorum().leader);
        self.sim.run_for(MIN_TIME_TO_ELECT);
        assert_eq!(self.sim.quorum().leader, leader);
        self.sim.run_until("the broker is fenced", |_| self.watcher.has_seen_fenced(id(node)));
        let elapsed = start.elapsed();
        assert!((MIN_TIME_TO_FENCE..Duration::from_secs(16)).contains(&elapsed), "fenced after {elapsed:?}");
    }
}

/// Writes, runs transactions and commits offsets, with the client's default settings.
async fn run_probes(clients: &ClientFactory, partition: i32, probes: &Probes) {
    let (client, key) = (|| clients.build(Client::builder()), KEYS[partition as usize]);
    let record = Record::to(TOPIC).partition(partition).value("probe");
    let producer = client().producer().build().unwrap();
    let write = async || _ = producer.send(&record).await.unwrap().await.unwrap();
    let producer = client().producer().transactional_id(key).build().unwrap();
    let transact = async || {
        let transaction = producer.begin().await.unwrap();
        transaction.send(&record).await.unwrap();
        transaction.commit().await.unwrap();
    };
    let mut consumer = client().consumer().group_id(key).auto_commit(false).build().unwrap();
    let offsets = [(TopicPartition::new(TOPIC, partition), CommittedOffset::at(0))];
    let commit = async || consumer.commit_offsets(&offsets).await.unwrap();
    tokio::join!(
        repeat(("write", partition), probes, write),
        repeat(("transaction", partition), probes, transact),
        repeat(("commit", partition), probes, commit),
    );
}

async fn repeat(probe: (&'static str, i32), probes: &Probes, mut operation: impl AsyncFnMut()) {
    loop {
        let began = Instant::now();
        operation().await;
        probes.borrow_mut().insert(probe, began);
        sleep(PROBE_INTERVAL.saturating_sub(began.elapsed())).await;
    }
}

/// Runs `test` on three combined nodes, with the active controller and with another node.
fn with_each_role(rounds: u64, properties: &str, test: impl Fn(&mut Cluster<'_>, Node) + Sync) {
    for seed in seeds(2 * rounds) {
        run(seed, |sim| {
            let quorum = sim.pick(&[Quorum::Static, Quorum::Dynamic]);
            let mut cluster = Cluster::start(sim, Topology::new(3, 3, 3, quorum), properties);
            let node = cluster.broker(seed % 2 == 1);
            test(&mut cluster, node);
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn after_a_kill_writes_resume_at_once_and_transactions_and_commits_after_the_lease() {
    with_each_role(4, "", |cluster, node| {
        cluster.sim.crash_node(node, Crash::Kill);
        cluster.check_fast_failover(MAX_LEASE);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn failover_is_as_fast_when_the_killed_node_has_returned_from_a_pause() {
    with_each_role(2, "", |cluster, node| {
        cluster.sim.set_suspended(node, true);
        cluster.sim.run_for(Duration::from_secs(5));
        assert!(cluster.watcher.has_seen_fenced(id(node)));
        cluster.sim.set_suspended(node, false);

        cluster.sim.run_for(Duration::from_secs(30));
        let partitions = cluster.watcher.await_full_isr(cluster.sim);
        assert!(partitions.iter().any(|((topic, _), state)| topic == TOPIC && state.leader == id(node)));

        // This may make it the active controller, whose successor has only the word of the peers.
        let active = active_controller(cluster.sim);
        if active != node && cluster.sim.pick(&[false, true]) {
            cluster.sim.stop_node(active);
            cluster.sim.start_node(active);
            cluster.sim.await_running(active);
            cluster.watcher.await_full_isr(cluster.sim);
            cluster.sim.run_for(Duration::from_secs(5));
        }

        // After that restart it may have several coordinators, and a transaction backs off at each.
        cluster.sim.crash_node(node, Crash::Kill);
        cluster.check_fast_failover(MAX_LEASE + Duration::from_secs(1));
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn failover_is_as_fast_when_a_separate_controller_dies_with_the_broker() {
    for seed in seeds(2) {
        run(seed, |sim| {
            let mut cluster = Cluster::start(sim, Topology::new(6, 3, 3, Quorum::Dynamic), "");
            for node in [cluster.broker(false), active_controller(cluster.sim)] {
                cluster.sim.crash_node_now(node, Crash::Kill);
            }
            cluster.check_fast_failover(MAX_LEASE);
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn with_a_longer_session_a_node_without_power_gets_kafkas_timeouts() {
    with_each_role(1, LONGER_SESSION, |cluster, node| {
        cluster.sim.crash_node(node, Crash::PowerLoss);
        cluster.check_slow_failover(node);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_node_whose_connections_close_and_that_is_then_silent_is_not_taken_for_dead() {
    with_each_role(1, LONGER_SESSION, |cluster, node| {
        for peer in cluster.topology.nodes {
            cluster.sim.disturb_link(peer, node, LinkFault::Hold);
        }
        cluster.sim.crash_node_now(node, Crash::Kill);
        cluster.check_slow_failover(node);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn without_fast_failover_a_killed_node_gets_kafkas_timeouts() {
    with_each_role(1, "milena.fast.failover.enable=false", |cluster, node| {
        cluster.sim.crash_node(node, Crash::Kill);
        cluster.check_slow_failover(node);
        cluster.await_probes();
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_dropped_connection_fences_no_broker_and_causes_no_election() {
    with_each_role(1, "", |Cluster { sim, watcher, .. }, node| {
        let (partitions, quorum, connections) = (watcher.await_full_isr(sim), sim.quorum(), sim.connections(node));
        assert!(!connections.is_empty());
        for connection in connections {
            sim.reset_connection(connection);
            sim.run_for(Duration::from_millis(200));
        }
        sim.run_for(Duration::from_secs(3));
        // Every broker leads partitions, so fencing one raises a leader epoch.
        assert_eq!((watcher.await_full_isr(sim), sim.quorum()), (partitions, quorum));
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_restarted_broker_registers_at_once() {
    for (crash, downtime_ms) in [(None, 0), (Some(Crash::Kill), 0), (Some(Crash::Kill), 500)] {
        with_each_role(1, "", |cluster, node| {
            match crash {
                Some(crash) => cluster.sim.crash_node(node, crash),
                None => cluster.sim.stop_node(node),
            }
            cluster.sim.run_for(Duration::from_millis(downtime_ms));
            let start = Instant::now();
            cluster.sim.start_node(node);
            cluster.sim.await_running(node);
            let elapsed = start.elapsed();
            assert!(elapsed <= MAX_FAILOVER, "the start {downtime_ms} ms after {crash:?} took {elapsed:?}");
            cluster.check_fast_failover(Duration::ZERO);
        });
    }
}
