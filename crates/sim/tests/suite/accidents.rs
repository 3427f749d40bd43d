//! Three brokers under overlapping faults that destroy data. An acknowledged record must survive while any replica has it.
//!
//! A run is one drill, random faults, the end of all faults, and the checks. `MILENA_SEEDS=100..200` selects a range.

mod checks;
mod damage;
mod departures;
mod drills;
mod faults;
mod files;
mod harm;
mod operator;
mod oracle;
mod rollback;
mod small_files;
mod space;
mod writes;

use std::collections::BTreeSet;
use std::panic::RefUnwindSafe;
use std::time::Duration;

use milena_sim::{Simulation, run_traced};
use milena_testkit::{each_seed, seeds, seeds_from};

use crate::cluster::operations::await_voters;
use crate::cluster::{LOG_DIRS, NO_SYNCS, flush_lag_ms};
use crate::topology::{Node, Quorum, Topology};
use crate::{relay, tiered};
use drills::{DRILLS, Drill, Layout};
use files::METADATA_DIR;
use oracle::Oracle;
use rollback::ClusterBackup;
use small_files::ChangedFile;
use writes::{PLAIN, TRIMMED, Writer};

const BROKERS: [Node; 3] = ["node-1", "node-2", "node-3"];
/// The simulated time that a cluster has for each recovery. It covers two passes of the metadata log's scrubber.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(80);

/// Short timeouts keep a run short, and few periodic requests keep it cheap.
const PROPERTIES: &str = "\
    auto.create.topics.enable=false
    auto.leader.rebalance.enable=false
    broker.heartbeat.interval.ms=700
    broker.session.timeout.ms=3000
    controller.quorum.election.backoff.max.ms=400
    controller.quorum.election.timeout.ms=400
    controller.quorum.fetch.timeout.ms=1500
    controller.quorum.request.timeout.ms=1000
    controller.quorum.retry.backoff.ms=100
    controller.socket.timeout.ms=1500
    initial.broker.registration.timeout.ms=600000
    log.cleaner.backoff.ms=500
    log.cleaner.dedupe.buffer.size=1100000
    log.flush.offset.checkpoint.interval.ms=1000
    log.initial.task.delay.ms=100
    log.retention.check.interval.ms=1000
    log.segment.delete.delay.ms=500
    metadata.max.idle.interval.ms=0
    milena.log.scrubber.bytes.per.second=1048576
    milena.log.stall.timeout.ms=2000
    num.network.threads=1
    offsets.topic.num.partitions=1
    replica.fetch.backoff.ms=500
    replica.fetch.wait.max.ms=1000
    replica.high.watermark.checkpoint.interval.ms=1000
    replica.lag.time.max.ms=2000
    replica.socket.timeout.ms=2000
    request.timeout.ms=2000
    socket.connection.setup.timeout.ms=1000
    transaction.abort.timed.out.transaction.cleanup.interval.ms=1000
    transaction.state.log.num.partitions=1
";
const TRIMMED_METADATA: &str =
    "metadata.log.max.snapshot.interval.ms=2000\nmetadata.log.segment.ms=1000\nmetadata.max.retention.bytes=1\n";

struct Accidents<'a> {
    sim: &'a mut Simulation,
    topology: Topology,
    log_dirs: &'static [&'static str],
    /// Whether the topics [`PLAIN`] and [`TRIMMED`] are tiered.
    is_tiered: bool,
    oracle: Oracle,
    writer: Writer,
    full_disks: BTreeSet<Node>,
    /// The only voter that may lose metadata, so that every committed record keeps an intact copy.
    damaged_voter: Option<Node>,
    small_disks: BTreeSet<Node>,
    changed_files: Vec<ChangedFile>,
    backups: Vec<ClusterBackup>,
    /// The last node that has had a file changed or has gone back.
    last_victim: Option<Node>,
    /// Whether the operator has given up a voter's metadata.
    has_moved_metadata: bool,
    /// Whether a rollback has restored `__consumer_offsets` with a gap or an overlap, which exempts it from most checks.
    has_torn_offsets: bool,
}

impl<'a> Accidents<'a> {
    fn start(sim: &'a mut Simulation, seed: u64, layout: Layout, is_tiered: bool, overrides: &str) -> Self {
        let topology = layout.choose(sim);
        let (replicas, min_isr) = sim.pick(&[(3, 2), (3, 2), (3, 2), (3, 1), (2, 1), (2, 2)]);
        let log_dirs = &LOG_DIRS[..sim.pick(&[1, 1, 2])];
        let varied = [
            format!("log.dirs={}", log_dirs.join(",")),
            format!("log.roll.ms={}", sim.pick(&[300, 2000])),
            format!("metadata.log.dir={METADATA_DIR}"),
            format!("milena.log.flush.lag.ms={}", flush_lag_ms(seed)),
            format!("min.insync.replicas={min_isr}"),
            format!("offsets.topic.replication.factor={replicas}"),
            format!("transaction.state.log.min.isr={min_isr}"),
            format!("transaction.state.log.replication.factor={replicas}"),
            sim.pick(&["", "", "", NO_SYNCS, NO_SYNCS, NO_SYNCS]).to_owned(),
            sim.pick(&["", "", TRIMMED_METADATA]).to_owned(),
            if is_tiered { tiered::PROPERTIES } else { "" }.to_owned(),
            overrides.to_owned(),
        ];
        sim.record(format_args!("{varied:?}"));
        topology.start(sim, &(PROPERTIES.to_owned() + &varied.join("\n")));
        if topology.quorum == Quorum::AutoJoin {
            sim.block_on(async move |clients| await_voters(&clients, topology).await);
        }
        sim.require_majority(topology.controllers.len() / 2 + 1);
        let writer = Writer::start(sim, replicas);
        if is_tiered {
            tiered::enable(sim, &[PLAIN, TRIMMED]);
        }
        Self {
            sim,
            topology,
            log_dirs,
            is_tiered,
            oracle: Oracle::default(),
            writer,
            full_disks: BTreeSet::new(),
            damaged_voter: None,
            small_disks: BTreeSet::new(),
            changed_files: Vec::new(),
            backups: Vec::new(),
            last_victim: None,
            has_moved_metadata: false,
            has_torn_offsets: false,
        }
    }

    fn shuffled(&mut self, nodes: &[Node]) -> Vec<Node> {
        let mut nodes = nodes.to_vec();
        nodes.sort_by_cached_key(|_| self.sim.random_below(u64::MAX));
        nodes
    }

    fn wait(&mut self, ms: u64) {
        self.sim.run_for(Duration::from_millis(ms));
        self.oracle.observe(self.sim);
    }

    /// Writes bursts that are far enough apart to roll a segment.
    fn write(&mut self, bursts: usize) {
        for _ in 0..bursts {
            self.writer.burst(self.sim);
            self.wait(400);
        }
    }
}

fn run_accidents(sim: &mut Simulation, seed: u64, is_tiered: bool, overrides: &str) {
    let (name, layout, drill) = DRILLS[seed as usize % DRILLS.len()];
    sim.record(format_args!("drill: {name}"));
    let mut cluster = Accidents::start(sim, seed, layout, is_tiered, overrides);
    drill(&mut cluster);
    // A later fault can repair or excuse a drill's loss, so each drill also runs alone.
    let faults = [0, 3, 6, 4, 9][(seed as usize / DRILLS.len() + usize::from(is_tiered)) % 5];
    (0..faults).for_each(|_| cluster.inject_fault());
    cluster.end_faults();
    cluster.check();
}

#[test]
fn a_record_survives_each_drill() {
    run_seeds(crate::fixed_seeds(DRILLS.len()), &DRILLS, |sim, seed| run_accidents(sim, seed, false, ""));
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_record_survives_accidents_while_one_replica_has_it() {
    let drills = DRILLS.len() as u64;
    run_seeds(seeds_from(drills, 3 * drills), &DRILLS, |sim, seed| run_accidents(sim, seed, false, ""));
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_record_survives_accidents_in_either_tier() {
    run_seeds(seeds(DRILLS.len() as u64), &DRILLS, |sim, seed| run_accidents(sim, seed, true, ""));
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_record_survives_accidents_with_the_relay() {
    run_seeds(seeds(DRILLS.len() as u64), &DRILLS, |sim, seed| {
        run_accidents(sim, seed, true, relay::UNDER_FAULTS);
        relay::check_used(sim);
    });
}

fn run_seeds(
    seeds: impl Iterator<Item = u64>,
    drills: &[Drill],
    test: impl Fn(&mut Simulation, u64) + Sync + RefUnwindSafe,
) {
    crate::run_all_seeds(seeds, |seed| format!("seed {seed} ({})", drills[seed as usize % drills.len()].0), test);
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn the_same_seed_gives_the_same_trace_of_a_recovery() {
    each_seed(3, |seed| {
        let trace = || run_traced(seed, |sim| run_accidents(sim, seed, false, ""));
        assert_eq!(trace().first_difference(&trace()), None, "two runs of seed {seed} differ");
    });
}
