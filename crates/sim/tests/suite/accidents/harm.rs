//! Accidents in which a recovery could do harm: wrong small files, nodes that go back in time, small disks and a hasty
//! operator. A run is one drill, these faults mixed with the other random ones, the operator's remedies, and the checks.

mod drills;
mod planted;

use std::sync::atomic::{AtomicUsize, Ordering};

use milena_operations::recovery::Impact;
use milena_sim::{Crash, Simulation, run_traced};
use milena_testkit::{each_seed, seeds_from};

use super::drills::Layout;
use super::rollback::{METHODS, Method};
use super::writes::{BULK, WriteId};
use super::{Accidents, BROKERS, run_seeds};
use crate::load::pause;
use crate::topology::Node;
use drills::DRILLS;

/// The share of the runs in which a rollback may exempt `__consumer_offsets` from most checks. It is rounded up to whole runs.
const MAX_EXEMPT_PERCENT: usize = 5;
/// The scrubber begins a pass 10 s after the start or the last pass.
const SCRUB_MS: u64 = 11_000;
/// Longer than a broker's session.
const SESSION_MS: u64 = 3200;

impl<'a> Accidents<'a> {
    fn start_attended(sim: &'a mut Simulation, seed: u64, layout: Layout, is_tiered: bool) -> Self {
        let properties = format!(
            "log.flush.start.offset.checkpoint.interval.ms=1000
            log.index.interval.bytes=300
            metadata.max.idle.interval.ms={}
            replica.high.watermark.checkpoint.interval.ms={}",
            sim.pick(&[0, 0, 0, 500]),
            sim.pick(&[1000, 5000]),
        );
        let mut cluster = Self::start(sim, seed, layout, is_tiered, &properties);
        cluster.topology.nodes.iter().for_each(|node| cluster.sim.allow_exits(node));
        cluster.write(2);
        cluster
    }

    fn inject_harmful_fault(&mut self) {
        self.during_burst(|cluster, node, broker, _| match cluster.sim.random_below(9) {
            0..3 => {
                cluster.interrupt(node);
                cluster.change_file(node, "");
            }
            3 if !cluster.backups.is_empty() => {
                let method = cluster.sim.pick(&METHODS);
                cluster.back_up(method);
            }
            4 | 5 if !cluster.backups.is_empty() => {
                let nodes = cluster.some_nodes();
                cluster.roll_back(&nodes);
            }
            3..7 if !cluster.small_disks.is_empty() => cluster.flip_record_bit(broker, BULK),
            3..6 => cluster.change_file(broker, ""),
            _ => {
                pause(cluster.sim, SESSION_MS);
                _ = cluster.follow_advice();
                cluster.recover();
            }
        });
    }

    fn interrupt(&mut self, node: Node) {
        match self.sim.random_below(4) {
            0 => self.sim.crash_node(node, Crash::Kill),
            1 => self.lose_power(node),
            _ => self.stop(node),
        }
    }

    fn some_nodes(&mut self) -> Vec<Node> {
        let mut nodes = self.shuffled(self.topology.nodes);
        nodes.truncate(1 + self.sim.random_below(nodes.len() as u64) as usize);
        nodes
    }

    /// Ends the faults, gives the nodes the time to act on all that they can find, and runs the checks.
    fn settle_and_check(&mut self) {
        self.end_faults();
        self.attend();
        let is_scrubbed = !self.changed_files.is_empty() && self.sim.random_below(2) == 0;
        self.wait(if is_scrubbed { SCRUB_MS } else { SESSION_MS });
        let health = self.attend();
        for loss in health.reports.conditions.iter().filter(|it| it.impact() == Impact::Loss) {
            if !self.oracle.may_have_lost(&loss.partition.topic) {
                self.fail(&format!("a loss is reported without a cause: {loss}"));
            }
        }
        if let Some(lasting) = &self.oracle.lasting_topics {
            let exists = |topic: &str| health.partitions.keys().any(|name| *name.topic == *topic);
            self.writer.ledger.borrow_mut().topics.retain(|topic, _| lasting.contains(topic) || exists(topic));
            self.writer.restart(self.sim);
        }
        self.oracle.settled_from = Some(WriteId(self.writer.ledger.borrow().writes.len()));
        let any = self.sim.pick(&BROKERS);
        self.promote(self.last_victim.filter(|node| BROKERS.contains(node)).unwrap_or(any), health);
        self.check();
    }
}

/// Returns whether `__consumer_offsets` was exempt from most checks.
fn run_harm(sim: &mut Simulation, seed: u64) -> bool {
    let (name, layout, drill) = DRILLS[seed as usize % DRILLS.len()];
    sim.record(format_args!("drill: {name}"));
    // Each drill has tiered topics in every third of its runs.
    let is_tiered = seed as usize / DRILLS.len() % 3 == 2;
    let mut cluster = Accidents::start_attended(sim, seed, layout, is_tiered);
    let faults = [0, 3, 0, 6, 4][seed as usize / DRILLS.len() % 5];
    drill(&mut cluster);
    // A rollback excuses much, so many runs have none.
    if faults > 0 && cluster.backups.is_empty() && cluster.sim.random_below(3) == 0 {
        cluster.back_up(Method::AtOnce);
    }
    for _ in 0..faults {
        if cluster.sim.random_below(3) == 0 { cluster.inject_fault() } else { cluster.inject_harmful_fault() }
    }
    cluster.settle_and_check();
    cluster.has_torn_offsets
}

fn check_seeds(seeds: impl Iterator<Item = u64>) {
    let seeds = Vec::from_iter(seeds);
    let exempt = AtomicUsize::new(0);
    run_seeds(seeds.iter().copied(), &DRILLS, |sim, seed| {
        if run_harm(sim, seed) {
            exempt.fetch_add(1, Ordering::Relaxed);
        }
    });

    let exempt = exempt.into_inner();
    println!("{exempt} of {} runs did not check the committed offsets", seeds.len());
    assert!(exempt <= (seeds.len() * MAX_EXEMPT_PERCENT).div_ceil(100), "more than {MAX_EXEMPT_PERCENT} % are exempt");
}

#[test]
fn no_drill_does_harm() {
    check_seeds(crate::fixed_seeds(DRILLS.len()));
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn recovery_does_no_harm() {
    let drills = DRILLS.len() as u64;
    check_seeds(seeds_from(drills, 4 * drills));
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn the_same_seed_gives_the_same_trace_of_an_operator() {
    each_seed(1, |seed| {
        let trace = || run_traced(seed, |sim| _ = run_harm(sim, seed));
        assert_eq!(trace().first_difference(&trace()), None, "two runs of seed {seed} differ");
    });
}
