//! The quorum under metadata load, with default timeouts, while the fsyncs of some or all voters are slow.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use milena_client::admin::NewTopic;
use milena_protocol::messages::IncrementalAlterConfigsRequest;
use milena_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use milena_rpc::Peer;
use milena_sim::{ClientFactory, Crash, PORT, Simulation, run};
use milena_testkit::seeds;
use tokio::time::{Instant, sleep};

use crate::topology::{Node, Quorum, Topology, active_controller, id};
use crate::watcher::Watcher;
use crate::workload::client;

const TOPIC: &str = "t";
const TOPIC_RESOURCE: i8 = 2;
const CHANGE_INTERVAL: Duration = Duration::from_millis(200);
/// Several sessions of a broker.
const A_WHILE: Duration = Duration::from_secs(30);
/// An election, the first commit of its leader and a fencing take about 20 fsyncs, one after the other.
const MAX_FAILOVER_FSYNCS: u32 = 30;

/// Which disks are slow.
#[derive(Debug, Clone, Copy)]
enum Slow {
    Leader,
    /// By its position among the followers.
    Follower(usize),
    Followers,
    All,
}

struct Cluster<'a> {
    sim: &'a mut Simulation,
    watcher: Watcher,
    /// The first active controller. It also leads the topic.
    leader: Node,
    followers: Vec<Node>,
    /// The number of committed changes of the topic's config.
    changes: Rc<Cell<u64>>,
}

impl<'a> Cluster<'a> {
    fn start(sim: &'a mut Simulation) -> Self {
        let topology = Topology::new(3, 3, 3, sim.pick(&[Quorum::Static, Quorum::Dynamic]));
        topology.start(sim, "log.dirs=/data\n");
        let leader = active_controller(sim);
        let followers = Vec::from_iter(topology.nodes.iter().copied().filter(|node| *node != leader));

        let assignments = vec![vec![id(leader), id(followers[0]), id(followers[1])]];
        sim.block_on(async move |clients| {
            let topic = NewTopic { assignments, ..NewTopic::named(TOPIC) };
            client(&clients).admin().create_topics(vec![topic], false).await.unwrap();
        });
        let watcher = Watcher::start(sim, topology.brokers);
        watcher.await_full_isr(sim);

        let changes = Rc::default();
        for &node in &followers {
            let changes = Rc::clone(&changes);
            sim.spawn("admin", async move |clients| change_configs(&clients, node, &changes).await);
        }
        crate::load::pause(sim, 2000);
        Self { sim, watcher, leader, followers, changes }
    }

    fn set_fsync_time(&self, slow: Slow, time: Duration) {
        self.sim.record(format_args!("fsyncs of {time:?} on {slow:?}"));
        let nodes = match slow {
            Slow::Leader => vec![self.leader],
            Slow::Follower(index) => vec![self.followers[index]],
            Slow::Followers => self.followers.clone(),
            Slow::All => [&self.followers[..], &[self.leader]].concat(),
        };
        for node in nodes {
            self.sim.disk(node).set_fsync_time(time);
        }
    }

    /// Checks that changes are committed during `period`, and that no controller or broker is replaced.
    fn check_calm(&mut self, period: impl FnOnce(&mut Self)) {
        let start = Instant::now();
        let quorum = self.sim.quorum();
        let changes = self.changes.get();

        period(self);

        assert_eq!(self.sim.quorum(), quorum, "the quorum has held an election");
        assert!(self.changes.get() > changes + self.followers.len() as u64, "no change was committed");
        self.watcher.check_no_false_alarm(start, None);
    }

    /// Waits until the other brokers know a new leader of the topic.
    fn await_failover(&mut self, limit: Duration) {
        let start = Instant::now();
        let has_moved = |node: &Node| ![-1, id(self.leader)].contains(&self.watcher.partition(node, TOPIC).leader);
        let is_done = self.sim.run_at_most(limit, |_| self.followers.iter().all(has_moved));
        assert!(is_done, "no failover within {limit:?}: {:?}", self.sim.quorum());
        println!("failover in {:?} of {limit:?}", start.elapsed());
    }
}

async fn change_configs(clients: &ClientFactory, broker: Node, changes: &Cell<u64>) {
    let mut peer = Peer::new(clients.connector(), "admin".to_owned(), A_WHILE);
    for value in 1_000_000 * id(broker).. {
        let value = Some(value.to_string().into());
        let config = AlterableConfig { name: "retention.ms".into(), config_operation: 0, value };
        let resource =
            AlterConfigsResource { resource_type: TOPIC_RESOURCE, resource_name: TOPIC.into(), configs: vec![config] };
        let request =
            IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false, ..Default::default() };

        if let Ok(response) = peer.call(broker, PORT, &request, 1).await
            && response.decode().unwrap().responses[0].error_code == 0
        {
            changes.set(changes.get() + 1);
        }
        sleep(CHANGE_INTERVAL).await;
    }
}

/// Runs `test` on a new cluster for each case. Its number is the time of an fsync, in ms.
fn with_each(cases: &[(Slow, u64)], test: impl Fn(&mut Cluster<'_>, Duration) + Sync) {
    for seed in seeds(cases.len() as u64) {
        let (slow, fsync_ms) = cases[seed as usize % cases.len()];
        let fsync_time = Duration::from_millis(fsync_ms);
        run(seed, |sim| {
            let mut cluster = Cluster::start(sim);
            cluster.set_fsync_time(slow, fsync_time);
            test(&mut cluster, fsync_time);
        });
    }
}

fn check_no_election(cases: &[(Slow, u64)]) {
    with_each(cases, |cluster, _| cluster.check_calm(|cluster| cluster.sim.run_for(A_WHILE)));
}

fn check_failover(crash: Crash, cases: &[(Slow, u64)]) {
    with_each(cases, |cluster, fsync_time| {
        crate::load::pause(cluster.sim, 5000);
        cluster.sim.crash_node_now(cluster.leader, crash);

        let detection = match crash {
            Crash::Kill => Duration::from_secs(1),
            Crash::PowerLoss => Duration::from_secs(4) + 10 * fsync_time,
        };
        cluster.await_failover(detection + MAX_FAILOVER_FSYNCS * fsync_time);
        cluster.check_calm(|cluster| cluster.sim.run_for(A_WHILE));
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn slow_followers_keep_their_leader() {
    check_no_election(&[(Slow::Follower(0), 5000), (Slow::Followers, 2500)]);
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_leader_whose_fsyncs_fit_the_fetch_timeout_stays() {
    check_no_election(&[(Slow::Leader, 250), (Slow::Leader, 1400)]);
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_leader_that_is_no_slower_than_its_followers_stays() {
    check_no_election(&[(Slow::All, 250), (Slow::All, 1000), (Slow::All, 3000)]);
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn sudden_stalls_of_a_shared_disk_cause_no_election() {
    with_each(&[(Slow::All, 0)], |cluster, _| {
        cluster.check_calm(|cluster| {
            for stall in [2, 3, 4, 5].map(Duration::from_secs) {
                // Every fsync returns when the stall ends.
                let end = Instant::now() + stall;
                while Instant::now() < end {
                    cluster.set_fsync_time(Slow::All, end - Instant::now());
                    cluster.sim.run_for(Duration::from_millis(100));
                }
                cluster.set_fsync_time(Slow::All, Duration::ZERO);
                cluster.sim.run_for(Duration::from_secs(12));
            }
        });
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_leader_whose_disk_alone_exceeds_the_fetch_timeout_is_replaced_once() {
    with_each(&[(Slow::Leader, 4000)], |cluster, fsync_time| {
        cluster.sim.run_for(fsync_time);
        let successor = cluster.sim.quorum().leader;
        assert_ne!(active_controller(cluster.sim), cluster.leader);

        cluster.sim.run_for(2 * A_WHILE);
        assert_eq!(cluster.sim.quorum().leader, successor);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn slow_voters_replace_a_killed_controller() {
    check_failover(Crash::Kill, &[(Slow::All, 250), (Slow::All, 1000), (Slow::All, 2000)]);
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_slow_and_a_fast_voter_replace_a_killed_controller() {
    check_failover(Crash::Kill, &[(Slow::Follower(0), 1500), (Slow::Follower(1), 1500)]);
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn slow_voters_replace_a_silent_controller() {
    check_failover(Crash::PowerLoss, &[(Slow::All, 250), (Slow::All, 1000), (Slow::Follower(0), 1000)]);
}
