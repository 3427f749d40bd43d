//! An ordinary week with a standby: two clusters, an application, and an operator who follows the manual.
//!
//! The seed chooses the clusters, and one [event](events::ALL) for each day. A [`model`] has the records that each
//! cluster must serve and may serve. Each evening the standby must become complete, and both must agree with the model.

mod application;
mod checks;
mod events;
mod halts;
mod model;
mod rejoin;
mod snapshot;
mod state;
mod steps;
mod switches;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use milena_config::mirror::key;
use milena_sim::{Simulation, run_traced};
use milena_testkit::seeds;

use super::link::Link;
use super::operator::{Command, Pairs};
use super::site::Site;
use crate::harms::Harms;
use crate::tiered;
use crate::topology::Node;
use application::Application;
use model::{Retention, Topics};

/// The working days. More seeds find more than longer ones.
const DAYS: usize = 5;
const SECOND: Duration = Duration::from_secs(1);
/// The sizes of the two clusters. Three nodes triple the cost of a week, so most clusters have one.
const LAYOUTS: [[usize; 2]; 8] = [[1, 1], [1, 1], [1, 1], [1, 1], [1, 1], [1, 1], [1, 3], [3, 1]];
/// Retention, compaction and snapshots happen within a day. The timeouts are the shipped ones.
const PROPERTIES: &str = "
    offsets.topic.num.partitions=1
    transaction.state.log.num.partitions=1
    num.network.threads=1
    group.share.min.heartbeat.interval.ms=100
    group.share.heartbeat.interval.ms=200
    log.retention.check.interval.ms=1000
    log.cleaner.min.cleanable.ratio=0.01
    log.flush.offset.checkpoint.interval.ms=60000
    metadata.log.max.snapshot.interval.ms=20000
    metadata.log.segment.ms=20000
    metadata.max.retention.bytes=1
    transaction.abort.timed.out.transaction.cleanup.interval.ms=10000
";
/// These follow [`tiered::PROPERTIES`].
const SLOWER_TIERING: &str = "
    milena.remote.backup.interval.ms=60000
    remote.log.manager.task.interval.ms=1000
";
/// In place of a week.
const SHORT_OFFSETS_RETENTION: &str = "
    offsets.retention.minutes=1
    offsets.retention.check.interval.ms=2000
";
const SET_RETENTION: (&str, &str) = ("topic.config.retention.ms", "604800000");
const OWN_RETENTION: (&str, &str) = (key::OWN_RETENTION, "true");
/// As in the manual, a mirror gets the address of one broker.
const ADDRESS_OF_A: (&str, &str) = (key::BOOTSTRAP_SERVERS, "node-1.a:9092");
const ADDRESS_OF_B: (&str, &str) = (key::BOOTSTRAP_SERVERS, "node-1.b:9092");
/// The mirrors that the second cluster may have. That of the first one always follows its source.
const STANDBY_MIRRORS: [(Retention, Pairs); 5] = [
    (Retention::Source, &[ADDRESS_OF_A]),
    (Retention::Source, &[ADDRESS_OF_A]),
    (Retention::Source, &[ADDRESS_OF_A]),
    (Retention::Set, &[ADDRESS_OF_A, SET_RETENTION]),
    (Retention::Own, &[ADDRESS_OF_A, SET_RETENTION, OWN_RETENTION]),
];

/// A broken promise of the manual.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Harm {
    LostRecord,
    /// A rejoin has deleted the only copy of a record, and no plan has named it.
    LostHistory,
    /// A rejoin has given up a committed record that the export lacks.
    NotExported,
    /// Producing the export would overwrite a later value.
    OutdatedExport,
    AbortedRecord,
    DeletedRecord,
    /// A cluster serves a record that was given up, or serves one at another offset.
    StrayRecord,
    MissingTopic,
    WrongOffset,
    /// A share group never gets a record, because it has acknowledged another at that offset.
    SkippedJob,
    StaleConfig,
    /// The mirror has overwritten an acknowledged config change.
    UndoneConfig,
    /// A halt that the manual does not announce.
    Halt,
    /// The copy goes on although the source has lost some of its records.
    MissedHalt,
    FailedCommand,
    ReplicaNotBack,
    LoggedError,
}

/// The week cannot go on, because of harm that is reported.
struct Stop;

/// A cluster, and what the operator knows about it.
struct Cluster<'a> {
    site: &'a Site,
    /// While it is the standby, these have only the records of which it may have the last copy.
    topics: Topics,
    /// The settings of its mirror of the other cluster.
    mirror: Pairs,
    retention: Retention,
    has_mirror: bool,
    /// The topics that have rejoined with `--keep-history`.
    kept: BTreeSet<&'static str>,
    /// Whether it has an object store.
    has_store: bool,
    /// By group and key, while it takes writes.
    group_configs: BTreeMap<(String, String), String>,
}

struct Week<'a> {
    sim: &'a mut Simulation,
    /// The cluster that the application uses.
    active: Cluster<'a>,
    standby: Cluster<'a>,
    application: Application,
    jobs: state::Jobs,
    /// A node that stays down during the following steps.
    absent: Option<Node>,
    /// A topic whose source has lost records today.
    diverged: Option<&'static str>,
    has_unclean_election: bool,
    /// The share of the operator's steps that meet a restart.
    restart_percent: u64,
    has_short_offsets_retention: bool,
    harms: &'a Harms<Harm>,
}

impl<'a> Cluster<'a> {
    fn new(site: &'a Site, has_store: bool, (retention, mirror): (Retention, Pairs)) -> Self {
        Self {
            site,
            topics: Topics::new(),
            mirror,
            retention,
            has_mirror: false,
            kept: BTreeSet::new(),
            has_store,
            group_configs: BTreeMap::new(),
        }
    }

    /// Who decides when a copy's records expire.
    fn retention_of(&self, topic: &str) -> Retention {
        if self.kept.contains(topic) { Retention::Own } else { self.retention }
    }
}

impl<'a> Week<'a> {
    fn run(&mut self, days: usize) -> Result<(), Stop> {
        if self.application.drops_tombstones_soon && self.chance(40) {
            self.begin_with_slow_copy()?;
        } else {
            self.start_application();
            self.create_mirror()?;
        }
        self.check_evening()?;
        self.tier(Role::Standby);

        for day in 1..=days {
            let is_hanging = self.has_short_offsets_retention && day == 1;
            let event = if is_hanging { &events::HANGING_TRANSACTION } else { events::choose(self.sim) };
            self.sim.record(format_args!("day {day}: {}", event.name));
            self.begin_day();
            (event.run)(self)?;

            self.end_transaction();
            self.check_evening()?;
        }
        self.check_end()
    }

    fn create_mirror(&mut self) -> Result<(), Stop> {
        self.standby.has_mirror = true;
        self.command(Command::Create(self.standby.mirror))
    }

    fn link(&self) -> Link<'a> {
        Link { source: self.active.site, target: self.standby.site }
    }

    fn cluster(&mut self, role: Role) -> &mut Cluster<'a> {
        match role {
            Role::Active => &mut self.active,
            Role::Standby => &mut self.standby,
        }
    }

    fn chance(&mut self, percent: u64) -> bool {
        self.sim.random_below(100) < percent
    }

    fn report(&self, harm: Harm, detail: &str) {
        self.sim.record(format_args!("{harm:?}: {detail}"));
        self.harms.report(harm, detail);
    }

    fn stop(&self, harm: Harm, detail: &str) -> Stop {
        self.report(harm, detail);
        Stop
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    Active,
    Standby,
}

fn run_week(sim: &mut Simulation, days: usize) {
    let sizes = sim.pick(&LAYOUTS);
    // Only a cluster of several nodes rebuilds replicas from the store.
    let stores = sizes.map(|size| sim.random_below(100) < if size == 1 { 20 } else { 60 });
    let has_short_offsets_retention = sizes == [1, 1] && sim.random_below(100) < 10;
    let mirror = sim.pick(&STANDBY_MIRRORS);
    sim.record(format_args!("object stores: {stores:?}; the retention of the standby: {:?}", mirror.0));

    let [a, b] = &[0, 1].map(|index| {
        let store = if stores[index] { &[tiered::PROPERTIES, SLOWER_TIERING].concat() } else { "" };
        let offsets = if has_short_offsets_retention { SHORT_OFFSETS_RETENTION } else { "" };
        let properties = [PROPERTIES, store, offsets].concat();
        let site = Site::start_with_shipped_timeouts(sim, index, sizes[index], &properties, "4.4");
        site.watcher.set_resting(true);
        site
    });
    let harms = Harms::default();
    let mut week = Week {
        active: Cluster::new(a, stores[0], (Retention::Source, &[ADDRESS_OF_B])),
        standby: Cluster::new(b, stores[1], mirror),
        application: Application::new(sim.random_below(100) < 20),
        jobs: state::Jobs::default(),
        absent: None,
        diverged: None,
        has_unclean_election: false,
        restart_percent: sim.pick(&[0, 10, 25]),
        has_short_offsets_retention,
        harms: &harms,
        sim,
    };

    _ = week.run(days);
    harms.expect_none("the week has done harm");
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_week_with_a_standby_loses_no_record_that_no_plan_has_named() {
    crate::run_all_seeds(seeds(12), |seed| format!("seed {seed}"), |sim, _| run_week(sim, DAYS));
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn the_same_seed_gives_the_same_trace_of_a_standby() {
    for seed in seeds(1) {
        let trace = || run_traced(seed, |sim| run_week(sim, 2));
        assert_eq!(trace().first_difference(&trace()), None);
    }
}
