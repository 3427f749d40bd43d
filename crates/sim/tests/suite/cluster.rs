//! Clusters of three to six nodes under load and random faults, with replication factor 3 and `min.insync.replicas=2`.

pub(crate) mod cleanup;
mod faults;
pub(crate) mod operations;
pub(crate) mod replicas;

use std::fmt::Write;
use std::rc::Rc;
use std::time::Duration;

use milena_sim::{ClientHost, Crash, QuorumStatus, Simulation, run, run_traced};
use milena_testkit::history::{LEASE, expect_none};
use milena_testkit::{each_seed, parallel, seeds};

use crate::history::{INVOICES, ORDERS, PAYMENTS};
use crate::load::{Load, SETTINGS, pause};
use crate::registry::load::RegistryLoad;
use crate::share::{self, ShareLoad};
use crate::topology::{Node, Quorum, Topology};
use crate::watcher::Watcher;
use crate::{relay, tiered, workload};

/// The numbers of nodes, brokers and controllers. Consecutive seeds take them in turn.
const LAYOUTS: [(usize, usize, usize); 8] =
    [(3, 3, 3), (5, 5, 5), (6, 3, 3), (4, 3, 1), (3, 3, 3), (5, 4, 3), (5, 3, 5), (3, 3, 1)];
pub(crate) const LOG_DIRS: [&str; 2] = ["/data", "/second"];

const TIERED_TOPICS: &[&str] = &[ORDERS, PAYMENTS, INVOICES, cleanup::EXPIRING, cleanup::TRIMMED];

/// Timeouts that some faults exceed and others do not. The leader trims the metadata log past a node that is down for a
/// few seconds, and a snapshot takes several requests.
pub(crate) const PROPERTIES: &str = "\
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
    controller.quorum.election.timeout.ms=400
    controller.quorum.election.backoff.max.ms=400
    controller.quorum.fetch.timeout.ms=1000
    controller.quorum.request.timeout.ms=1000
    controller.quorum.fetch.snapshot.max.bytes=1000
    log.retention.check.interval.ms=500
    metadata.log.segment.ms=1000
    metadata.max.retention.bytes=1
";

/// As in [`PROPERTIES`].
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(300);

/// Kafka's default, with which no write waits for a sync.
pub(crate) const NO_SYNCS: &str = "log.flush.interval.messages=9223372036854775807";

/// With the short lag most crashes find a resume point, and with the default most records are unflushed.
pub(crate) fn flush_lag_ms(seed: u64) -> &'static str {
    if seed % 7 < 3 { "1000" } else { "30000" }
}

struct Cluster<'a> {
    sim: &'a mut Simulation,
    topology: Topology,
    /// Whether records are fsynced before they are acknowledged, so that any number of brokers may lose power.
    fsync: bool,
    /// Empty in a cluster without tiered storage.
    tiered_topics: &'a [&'a str],
    watcher: Watcher,
    load: Load,
    share_load: Option<ShareLoad>,
    /// For how long a lease can outlast the session. `None` without fast failover, where any read of offsets may be stale.
    lease_overhang: Option<Duration>,
    /// The nodes whose clocks are wrong.
    skewed: Vec<Node>,
    /// The administrative operation that runs beside the faults.
    operation: Option<ClientHost<()>>,
    /// The topics whose creation was acknowledged, and that are never deleted.
    created: operations::CreatedTopics,
    cleanup_writes: cleanup::SharedWrites,
}

impl<'a> Cluster<'a> {
    /// Starts the nodes and the load. Half of the static quorums have the features of Kafka 3.9: no eligible leader
    /// replicas, and the older protocols for groups and transactions.
    fn start(sim: &'a mut Simulation, seed: u64, tiered_topics: &'a [&str], overrides: &str) -> Self {
        let (nodes, brokers, controllers) = LAYOUTS[seed as usize % LAYOUTS.len()];
        let quorum = [Quorum::Static, Quorum::Dynamic, Quorum::AutoJoin][seed as usize % 3];
        let release = if quorum == Quorum::Static { sim.pick(&["3.9", "4.4"]) } else { "4.4" };
        let topology = Topology { release, ..Topology::new(nodes, brokers, controllers, quorum) };
        let protocol = if release == "3.9" { "classic" } else { sim.pick(&["classic", "consumer", "consumer"]) };
        let fsync = sim.random_below(4) != 0;
        let log_dirs = LOG_DIRS[..sim.pick(&[1, 1, 2])].join(",");
        let has_fast_failover = sim.pick(&[true, true, true, false]);
        // With the longer session and lag, silent brokers are replaced before their timeouts.
        let session = Duration::from_millis(sim.pick(&[1500, 3500]));
        let varied = [
            ("log.dirs", &*log_dirs),
            ("milena.log.flush.lag.ms", flush_lag_ms(seed)),
            ("milena.fast.failover.enable", &has_fast_failover.to_string()),
            ("broker.session.timeout.ms", &session.as_millis().to_string()),
            ("replica.lag.time.max.ms", sim.pick(&["1000", "3000"])),
            ("controller.quorum.fetch.max.bytes", sim.pick(&["1", "1048576"])),
        ];
        sim.record(format_args!("{protocol} groups, fsync: {fsync}, {varied:?}"));
        let mut properties = PROPERTIES.to_owned() + share::PROPERTIES;
        if !fsync {
            writeln!(properties, "{NO_SYNCS}").unwrap();
        }
        SETTINGS.iter().chain(&varied).for_each(|(key, value)| writeln!(properties, "{key}={value}").unwrap());
        if !tiered_topics.is_empty() {
            properties += tiered::PROPERTIES;
        }
        topology.start(sim, &(properties + overrides));
        sim.block_on(async move |clients| operations::await_voters(&clients, topology).await);
        // At most one voter is removed at a time, which leaves the majority of an odd number the same.
        sim.require_majority(controllers / 2 + 1);
        sim.block_on(workload::create_topics);
        sim.block_on(cleanup::create_topics);
        if !tiered_topics.is_empty() {
            tiered::enable(sim, tiered_topics);
        }
        // A share group doubles the cost of a run.
        let has_share_group = seed % 7 == 1 && release == "4.4";
        let share_load = has_share_group.then(|| ShareLoad::start(sim, [ORDERS, PAYMENTS][seed as usize % 2]));
        let (watcher, load) = (Watcher::start(sim, topology.brokers), Load::start(sim, protocol));
        if has_fast_failover {
            let offsets = Rc::clone(&load.history.borrow().offsets);
            offsets.start_readers(sim, topology.brokers);
            offsets.start_committer(sim);
        }
        Self {
            sim,
            topology,
            fsync,
            tiered_topics,
            watcher,
            load,
            share_load,
            // The session counts from the last heartbeat, and the lease from the last fetch.
            lease_overhang: has_fast_failover.then_some((LEASE + HEARTBEAT_INTERVAL).saturating_sub(session)),
            skewed: Vec::new(),
            operation: None,
            created: Default::default(),
            cleanup_writes: Default::default(),
        }
    }

    fn with_faults(mut self, count: usize) -> Self {
        for _ in 0..count {
            pause(self.sim, 1500);
            self.inject_fault();
        }
        self
    }

    fn await_operation(&mut self) {
        // A new replica of a tiered topic starts from the store.
        if !self.tiered_topics.is_empty() {
            tiered::repair_store(self.sim, self.topology.brokers);
        }
        if let Some(host) = self.operation.take() {
            self.sim.join(host);
        }
    }

    /// Waits until all nodes run, and all replicas are in their ISRs.
    fn await_full_isr(&mut self) {
        self.await_operation();
        self.topology.nodes.iter().for_each(|node| self.sim.await_running(node));
        self.watcher.await_full_isr(self.sim);
    }

    /// Drains the load, and checks the history and the replicas after a last power loss. Returns the topics that
    /// have removed records.
    fn finish(mut self) -> Vec<&'static str> {
        self.await_full_isr();
        let Self { sim, topology, tiered_topics, watcher, load, share_load, created, cleanup_writes, .. } = self;
        let history = load.finish(sim);
        watcher.await_full_isr(sim);
        let broker = sim.pick(topology.brokers);
        sim.crash_node(broker, Crash::PowerLoss);
        sim.start_node(broker);
        sim.await_running(broker);
        let partitions = watcher.await_full_isr(sim);
        let logs = sim.block_on(workload::read_logs);
        history.borrow().check(&logs);
        if let Some(lease_overhang) = self.lease_overhang {
            expect_none(history.borrow().offsets.finish(sim, lease_overhang)).unwrap();
        }
        if let Some(share_load) = share_load {
            share_load.finish(sim, &logs, &watcher);
        }
        for topic in created.take() {
            assert!(partitions.keys().any(|(name, _)| *name == topic), "the created topic {topic} is lost");
        }
        for (partition, state) in &partitions {
            replicas::check_identical(sim, partition, &state.replicas, tiered_topics.contains(&&*partition.0));
        }
        replicas::check_metadata_logs(sim, topology.nodes);
        let cleaned = sim.block_on(async move |clients| cleanup::check(&clients, cleanup_writes.take()).await);
        if tiered_topics.contains(&ORDERS) {
            tiered::await_remote(sim, ORDERS, 0);
            tiered::check_deletion(sim, ORDERS, topology.brokers);
        }
        cleaned
    }
}

fn run_with_faults(sim: &mut Simulation, seed: u64, faults: usize, tiered_topics: &[&str]) -> Vec<&'static str> {
    Cluster::start(sim, seed, tiered_topics, "").with_faults(faults).finish()
}

fn run_with_relay(sim: &mut Simulation, seed: u64, faults: usize) {
    let tiered_topics = if seed.is_multiple_of(2) { TIERED_TOPICS } else { &[PAYMENTS] };
    let cluster = Cluster::start(sim, seed, tiered_topics, relay::UNDER_FAULTS);
    relay::flip(cluster.sim, &workload::TOPICS);
    cluster.with_faults(faults).finish();
    relay::check_used(sim);
}

/// One short run of the next test, so that `cargo test` has a cluster under faults too.
#[test]
fn a_cluster_loses_nothing_under_a_few_faults() {
    run(0, |sim| drop(run_with_faults(sim, 0, 3, &[])));
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_cluster_loses_nothing_under_faults_and_its_replicas_are_identical() {
    let runs = parallel::map(parallel::cores(), seeds(32), |seed| {
        let mut result = None;
        run(seed, |sim| result = Some((run_with_faults(sim, seed, 8, &[]), sim.quorum())));
        result.unwrap()
    });
    let (cleaned, quorums): (Vec<_>, Vec<_>) = runs.into_iter().unzip();
    let cleaned = cleaned.concat();
    let has_trimmed = |quorum: &QuorumStatus| quorum.log_start_offset.0 > 0 && quorum.fetched_snapshots > 0;
    assert!(quorums.len() == 1 || quorums.iter().any(has_trimmed), "no run has fetched a metadata snapshot");
    for topic in cleanup::TOPICS {
        assert!(quorums.len() == 1 || cleaned.contains(&topic), "no run has removed a record of {topic}");
    }
}

/// The history has the acknowledged records, the transactions, and the offsets that a copying group has committed.
#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_power_loss_of_all_nodes_loses_nothing() {
    each_seed(8, |seed| {
        run(seed, |sim| {
            let mut cluster = Cluster::start(sim, seed, &[], "log.flush.interval.messages=1\n");
            for cut in 0..4 {
                cluster.load.burst(cluster.sim);
                pause(cluster.sim, 1500);

                // The last writes of these cuts never reach the disks, so they must not be acknowledged.
                if cut % 2 == 1 {
                    cluster.topology.nodes.iter().for_each(|node| cluster.sim.hang_fsyncs(node, Some("")));
                    cluster.load.burst(cluster.sim);
                    cluster.sim.run_for(Duration::from_millis(200));
                }
                cluster.topology.nodes.iter().for_each(|node| cluster.sim.crash_node_now(node, Crash::PowerLoss));
                cluster.topology.nodes.iter().for_each(|node| cluster.sim.start_node(node));
                cluster.await_full_isr();
            }
            cluster.finish();
        });
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_cluster_loses_nothing_under_faults_of_its_nodes_and_its_object_store() {
    each_seed(4, |seed| {
        run(seed, |sim| drop(run_with_faults(sim, seed, 8, TIERED_TOPICS)));
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_cluster_with_the_relay_loses_nothing_under_faults() {
    each_seed(6, |seed| run(seed, |sim| run_with_relay(sim, seed, 8)));
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn the_same_seed_gives_the_same_trace_of_the_relay() {
    let trace = || run_traced(0, |sim| run_with_relay(sim, 0, 1));
    assert_eq!(trace().first_difference(&trace()), None);
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn the_schema_registry_gives_out_no_id_twice_and_no_stale_version_under_faults() {
    each_seed(4, |seed| {
        run(seed, |sim| {
            let cluster = Cluster::start(sim, seed, &[], "");
            let load = RegistryLoad::start(cluster.sim, cluster.topology.brokers);
            let mut cluster = cluster.with_faults(8);
            cluster.await_full_isr();
            load.finish(cluster.sim);
        });
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn the_same_seed_gives_the_same_trace_of_a_cluster() {
    each_seed(4, |seed| {
        let tiered_topics = if seed % 4 == 3 { TIERED_TOPICS } else { &[] };
        let [first, second] =
            [seed; 2].map(|seed| run_traced(seed, |sim| drop(run_with_faults(sim, seed, 4, tiered_topics))));
        if let Some(difference) = first.first_difference(&second) {
            panic!("two runs of seed {seed} differ:\n{difference}");
        }
    });
}
