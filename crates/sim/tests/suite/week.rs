//! An ordinary week: the shipped defaults, no damage, and only events that Apache Kafka survives without harm, and power losses.
//!
//! The seed switches [features](features::ALL) on, and chooses one [event](events::ALL) for each day. Each evening the
//! cluster must be as it was in the morning, and report nothing. A day lasts until then, which is some seconds. A week
//! with an object store ends with [restores].

mod admin;
mod checks;
mod events;
mod features;
mod journal;
mod restores;

use std::rc::Rc;
use std::time::Duration;

use milena_client::Acks;
use milena_client::admin::NewTopic;
use milena_sim::{ClientFactory, ClientHost, LinkFault, Simulation, run, run_traced};
use milena_testkit::seeds;
use tokio::time::Instant;

use crate::cluster::replicas::check_identical;
use crate::topology::{Node, Quorum, Topology, active_controller, id};
use crate::watcher::{Partitions, Watcher};
use crate::workload::ClientKind;
use events::Event;
use features::{Feature, Stream, Switch};
use journal::{Harm, Journal};

const DAYS: usize = 7;
const SECOND: Duration = Duration::from_secs(1);
/// A follower that was silent repeatedly stays out of the ISRs for up to five minutes.
const MAX_ISR_RETURN: Duration = Duration::from_secs(330);
/// The numbers of nodes, brokers and controllers.
const LAYOUTS: [(usize, usize, usize); 6] = [(3, 3, 3), (3, 3, 3), (3, 3, 3), (4, 4, 3), (4, 3, 1), (3, 3, 1)];

struct Week<'a> {
    sim: &'a mut Simulation,
    topology: Topology,
    /// Of all nodes.
    properties: String,
    watcher: Watcher,
    journal: Rc<Journal>,
    features: Vec<Box<dyn Feature>>,
    /// The topics that exist all week, and keep all their records.
    logs: Vec<&'static str>,
    /// The compacted ones that exist all week.
    tables: Vec<&'static str>,
    /// The topics whose replicas may delete segments that are in the object store.
    tiered: Vec<&'static str>,
    /// The topic that was first tiered today. It has all its old segments to upload.
    newly_tiered: Option<&'static str>,
    /// The partitions when all ISRs were last full.
    partitions: Partitions,
    /// The nodes that today's event has hit.
    victims: Vec<Node>,
    /// All nodes have crashed at once.
    has_crashed: bool,
    lost_power_at: Option<Instant>,
    /// The clients that must finish today.
    tasks: Vec<ClientHost<()>>,
}

impl<'a> Week<'a> {
    fn start(sim: &'a mut Simulation, switches: &[&Switch]) -> Self {
        let (nodes, brokers, controllers) = sim.pick(&LAYOUTS);
        let quorum = sim.pick(&[Quorum::Static, Quorum::Dynamic]);
        let topology = Topology::new(nodes, brokers, controllers, quorum).with_shipped_copies();
        sim.record(format_args!("features: {:?}", Vec::from_iter(switches.iter().map(|switch| switch.name))));
        let properties = Vec::from_iter(switches.iter().flat_map(|switch| switch.properties).copied());
        let properties = format!("log.dirs=/data\n{}", properties.join("\n"));
        topology.start(sim, &properties);

        let mut week = Self {
            watcher: Watcher::start(sim, topology.brokers),
            sim,
            topology,
            properties,
            journal: Rc::default(),
            features: Vec::new(),
            logs: Vec::new(),
            tables: Vec::new(),
            tiered: Vec::new(),
            newly_tiered: None,
            partitions: Partitions::new(),
            victims: Vec::new(),
            has_crashed: false,
            lost_power_at: None,
            tasks: Vec::new(),
        };
        week.await_full_isr();
        week.journal.offsets.start_readers(week.sim, topology.brokers);
        for switch in switches {
            let feature = (switch.start)(&mut week);
            week.features.push(feature);
        }

        // The clients create the internal topics, and the groups form.
        week.sim.run_for(4 * SECOND);
        week.await_full_isr();
        week
    }

    fn pass_day(&mut self, event: &Event) {
        self.sim.record(format_args!("today: {}", event.name));
        self.newly_tiered = None;
        self.each_feature(|feature, week| feature.prepare(week, event));
        (event.run)(self);

        self.await_tasks();
        self.check_recovery();
        self.victims.clear();
        self.check_reports();
    }

    fn finish(&mut self) -> &Journal {
        self.journal.is_over.set(true);
        while let Some(feature) = self.features.pop() {
            feature.finish(self);
        }
        for (_, stale) in self.journal.offsets.finish(self.sim, Duration::ZERO) {
            self.journal.report(Harm::StaleOffset, stale);
        }

        self.await_full_isr();
        for (partition, state) in &self.partitions {
            check_identical(self.sim, partition, &state.replicas, self.tiered.contains(&&*partition.0));
        }
        self.check_reports();
        self.check_files();
        &self.journal
    }

    fn each_feature(&mut self, call: impl Fn(&mut dyn Feature, &mut Self)) {
        let mut features = std::mem::take(&mut self.features);
        for feature in &mut features {
            call(feature.as_mut(), self);
        }
        self.features = features;
    }

    /// Runs a client beside today's event.
    fn spawn_task(&mut self, name: &str, task: impl AsyncFnOnce(ClientFactory) + 'static) {
        self.tasks.push(self.sim.spawn(name, task));
    }

    fn await_tasks(&mut self) {
        for task in self.tasks.drain(..) {
            self.sim.join(task);
        }
    }

    fn await_full_isr(&mut self) {
        self.partitions = self.watcher.await_full_isr_within(self.sim, MAX_ISR_RETURN);
    }

    fn chance(&mut self, percent: u64) -> bool {
        self.sim.random_below(100) < percent
    }

    fn client_kind(&mut self) -> ClientKind {
        self.sim.pick(&[ClientKind::Java, ClientKind::Java, ClientKind::Milena])
    }
}

fn run_week(sim: &mut Simulation, days: usize) {
    let switches = Vec::from_iter(features::ALL.iter().filter(|switch| sim.random_below(100) < switch.percent));
    let mut week = Week::start(sim, &switches);
    for _ in 1..days {
        let event = events::choose(week.sim);
        week.pass_day(event);
    }

    // A start examines the files that the week has left.
    week.pass_day(&events::ROLLING_RESTART);
    week.finish().harms.expect_none("the week was worse than on Kafka");
    if week.properties.contains(features::STORE) {
        week.end_with_restores();
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn an_ordinary_week_is_no_worse_than_on_kafka() {
    crate::run_all_seeds(seeds(16), |seed| format!("seed {seed}"), |sim, _| run_week(sim, DAYS));
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn the_same_seed_gives_the_same_trace_of_a_week() {
    for seed in seeds(1) {
        let trace = || run_traced(seed, |sim| run_week(sim, 2));
        assert_eq!(trace().first_difference(&trace()), None);
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn the_checks_detect_the_harm_of_a_cut_that_outlasts_the_session() {
    run(0, |sim| {
        let mut week = Week::start(sim, &[]);
        let mut brokers = week.topology.brokers.to_vec();
        brokers.sort_by_key(|node| *node == active_controller(week.sim));
        week.create(NewTopic {
            assignments: vec![brokers.iter().map(|node| id(node)).collect()],
            ..NewTopic::named("t")
        });
        let stream = Stream::start(&mut week, "t", 1, Acks::Leader);
        week.features.push(stream);
        week.sim.run_for(2 * SECOND);

        for other in week.topology.nodes {
            week.sim.disturb_link(brokers[0], other, LinkFault::Hold);
        }
        week.sim.run_for(12 * SECOND);
        week.sim.repair_links();
        week.await_full_isr();

        let found = week.finish().harms.kinds();
        assert_eq!(found, [Harm::LostRecord, Harm::CutFile, Harm::DamageReport, Harm::DoctorFinding]);
    });
}
