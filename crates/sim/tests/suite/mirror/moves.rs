//! An application moves between clusters under random faults, which also interrupt every command.

use std::rc::Rc;
use std::time::Duration;

use milena_client::Target;
use milena_config::mirror::State;
use milena_records::Batch;
use milena_sim::{LinkFault, Simulation, run, run_traced};
use milena_testkit::each_seed;
use tokio::time::{sleep, timeout};

use super::application::Application;
use super::checks::{self, Batches};
use super::faults::{Faults, delay_some_partitions};
use super::link::{Link, Report};
use super::observer::Observer;
use super::operator::Command;
use super::site::{Site, cut_records};
use crate::cluster::cleanup::{self, COMPACTED, EXPIRING, TRIMMED};
use crate::cluster::{flush_lag_ms, replicas};
use crate::history::{INVOICES, Logs, ORDERS, PAYMENTS};
use crate::load::{burst, pause};
use crate::watcher::PartitionId;
use crate::workload::{self, client};

const TOPICS: &[&str] = &[ORDERS, PAYMENTS, INVOICES, COMPACTED, EXPIRING, TRIMMED];
/// Longer than a planned promotion takes without faults.
const MAX_TRANSITION_DELAY: Duration = Duration::from_secs(15);

struct Run<'a> {
    sim: &'a mut Simulation,
    application: Application,
    fsync: bool,
}

/// Starts `N` clusters, and the application on the first.
fn start<const N: usize>(sim: &mut Simulation, seed: u64) -> (Run<'_>, [Site; N]) {
    let fsync = sim.random_below(2) == 0;
    let protocol = sim.pick(&["classic", "consumer"]);
    let sites: [Site; N] = std::array::from_fn(|index| {
        let properties = format!(
            "log.flush.interval.messages={}\nmilena.log.flush.lag.ms={}\nmilena.fast.failover.enable={}",
            if fsync { 1 } else { i64::MAX },
            flush_lag_ms(seed),
            sim.pick(&[true, true, false]),
        );
        sim.record(format_args!("{protocol} groups, {properties:?}"));
        let size = sim.pick(&[3, 3, 4]);
        let release = if protocol == "classic" { sim.pick(&["3.9", "4.4"]) } else { "4.4" };
        Site::start_release(sim, index, size, &properties, release)
    });
    sites[0].block_on(sim, workload::create_topics);
    sites[0].block_on(sim, cleanup::create_topics);
    let mut application = Application::new(protocol);
    application.start(sim, &sites[0]);
    (Run { sim, application, fsync }, sites)
}

impl Run<'_> {
    fn faults<'a>(&self, link: Link<'a>) -> Faults<'a> {
        Faults { link, fsync: self.fsync, spares_source: false }
    }

    fn inject_faults(&mut self, link: Link<'_>, count: usize) {
        for _ in 0..count {
            pause(self.sim, 2000);
            burst(self.sim, &self.application.history);
            self.faults(link).inject(self.sim);
        }
    }

    /// Runs a command with a fault at its start, or just after it has changed a topic's state. If it fails, it must
    /// succeed once the clusters are healthy.
    fn interrupt(&mut self, faults: Faults<'_>, command: Command) {
        let link = faults.link;
        let name = link.source.domain;
        let transition = link.target.spawn(self.sim, async move |clients| {
            let client = client(&clients);
            let state = async || Report::read(&client, Target::Any, name).await.ok().map(|it| it.state(ORDERS));
            let before = state().await;
            let changed = async {
                while state().await == before {
                    sleep(Duration::from_millis(40)).await;
                }
            };
            _ = timeout(MAX_TRANSITION_DELAY, changed).await;
        });
        let host = link.spawn(self.sim, command);
        if self.sim.random_below(2) == 0 {
            pause(self.sim, 150);
            faults.inject(self.sim);
        }
        if !host.has_finished() {
            self.sim.run_until("the state changes", |_| transition.has_finished() || host.has_finished());
            faults.inject(self.sim);
        }
        if let Err(error) = self.sim.join(host) {
            self.sim.record(format_args!("{command:?} has failed: {error}"));
            link.target.await_full_isr(self.sim);
            if !faults.spares_source {
                link.source.await_full_isr(self.sim);
            }
            link.run(self.sim, command);
        }
    }

    fn create(&mut self, link: Link<'_>) {
        self.interrupt(self.faults(link), Command::Create(&[]));
    }

    /// Makes the cluster that the application has left a mirror. Its stranded records must be in `*.cut` files.
    fn rejoin(&mut self, link: Link<'_>) {
        let before = link.target.block_on(self.sim, workload::read_logs);
        let kept = link.source.block_on(self.sim, workload::read_logs);
        self.application.start(self.sim, link.source);
        link.run(self.sim, Command::Create(&[]));
        // The application deletes old records on purpose, and may have done so already.
        self.interrupt(self.faults(link), Command::RejoinDeleting(TOPICS));
        link.await_state(self.sim, TOPICS, State::Following);
        link.target.await_full_isr(self.sim);
        for ((topic, index, offset), id) in
            before.iter().filter(|(at, id)| at.0 == ORDERS && kept.get(*at) != Some(*id))
        {
            let is_saved =
                |node: &&'static str| cut_records(self.sim, node, topic, *index).contains(&(*offset, id.to_key()));
            assert!(link.target.nodes.iter().any(is_saved), "offset {offset} of {topic}-{index} is in no cut file");
        }
    }

    /// Lets the mirror follow under faults, promotes it, and checks the application on the target.
    fn move_application(&mut self, link: Link<'_>, faults: usize, is_forced: bool) {
        link.await_state(self.sim, TOPICS, State::Following);
        let observer = Observer::start(self.sim, link, Rc::clone(&self.application.history));
        self.inject_faults(link, faults);
        if is_forced {
            self.fail_over(link);
        } else {
            self.cut_over(link);
        }
        link.await_state(self.sim, TOPICS, State::Promoted);
        let (read, samples) = observer.finish(self.sim);
        let [source, target] = self.compare(link, is_forced);
        checks::is_subset(&read, &target).unwrap();
        checks::is_subset(&target, &source).unwrap();
        assert!(!read.is_empty() && !samples.is_empty(), "the observer has read nothing");
        samples.iter().for_each(|sample| assert_eq!(sample.check(&target), Ok(()), "{sample:?}"));
        if is_forced {
            self.application.on_failover();
        } else {
            checks::is_subset(&source, &target).unwrap();
            for group in ["copy", "audit"] {
                assert_eq!(link.target.committed(self.sim, group), link.source.committed(self.sim, group), "{group}");
            }
        }
        self.application.check(self.sim, link.target);
        link.target.check_replicas(self.sim);
        link.run(self.sim, Command::Delete);
    }

    fn cut_over(&mut self, link: Link<'_>) {
        self.application.stop(self.sim);
        if self.sim.random_below(2) == 0 {
            self.interrupt(self.faults(link.reversed()), Command::Freeze(TOPICS));
        }
        self.interrupt(self.faults(link), Command::Promote);
    }

    /// The source takes writes after the link has failed, and may then fail too.
    fn fail_over(&mut self, link: Link<'_>) {
        let faults = Faults { spares_source: true, ..self.faults(link) };
        link.source.await_full_isr(self.sim);
        delay_some_partitions(self.sim, link);
        for _ in 0..2 {
            pause(self.sim, 2000);
            burst(self.sim, &self.application.history);
        }
        link.disturb(self.sim, LinkFault::Cut);
        pause(self.sim, 1000);
        if self.sim.random_below(2) == 0 {
            link.source.nodes.iter().for_each(|node| faults.crash(self.sim, node));
        }
        self.application.request_stop();
        let gap = self.sim.pick(&[0, 0, 3, 1000]);
        self.interrupt(faults, Command::Force { gap });
        self.faults(link).end(self.sim);
        self.application.stop(self.sim);
    }

    /// Compares the files up to the promotion. Returns the committed records of both clusters, so it fails if a
    /// transaction hangs.
    fn compare(&mut self, link: Link<'_>, is_forced: bool) -> [Logs; 2] {
        let [source, target] = [link.source, link.target].map(|site| leaders_batches(self.sim, site));
        let report = link.reports(self.sim).remove(0);
        for ((partition, source), (_, target)) in source.iter().zip(&target) {
            let epoch = report.topics[&partition.0].origin.as_ref().unwrap().promotion.unwrap().epoch.0;
            let end_of = |log: &Batches, epoch| {
                let mut batches = log.values().map(|bytes| Batch::parse(bytes).unwrap());
                batches.rfind(|it| it.partition_leader_epoch() < epoch).map_or(0, |it| it.next_offset())
            };
            let end = end_of(target, epoch);
            assert_eq!(checks::same_batches(source, target, end), Ok(()), "{partition:?}");
            // A transaction without records may time out later, and its coordinator then writes a marker.
            let is_whole = source.range(end..).all(|(_, bytes)| Batch::parse(bytes).unwrap().is_control());
            assert!(is_forced || is_whole, "{partition:?} was promoted at {end} of {}", end_of(source, i32::MAX));
        }
        [link.source, link.target].map(|site| site.block_on(self.sim, workload::read_logs))
    }
}

fn leaders_batches(sim: &mut Simulation, site: &Site) -> Vec<(PartitionId, Batches)> {
    site.check_replicas(sim);
    let partitions = site.await_full_isr(sim).into_iter().filter(|(id, _)| workload::TOPICS.contains(&&*id.0));
    partitions.map(|(id, state)| (id.clone(), replicas::read(sim.disk(site.node(state.leader)), &id).batches)).collect()
}

/// Moves the application to the other cluster once for each of `forced`.
fn move_back_and_forth(sim: &mut Simulation, seed: u64, faults: usize, forced: &[bool]) {
    let (mut run, [a, b]) = start(sim, seed);
    let mut link = Link { source: &a, target: &b };
    run.create(link);
    run.move_application(link, faults, forced[0]);
    for is_forced in &forced[1..] {
        link = link.reversed();
        run.rejoin(link);
        run.move_application(link, faults, *is_forced);
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_planned_promotion_loses_and_repeats_nothing() {
    each_seed(1, |seed| run(seed, |sim| move_back_and_forth(sim, seed, 6, &[false])));
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_forced_promotion_loses_no_output_and_leaves_no_transaction_open() {
    each_seed(1, |seed| run(seed, |sim| move_back_and_forth(sim, seed, 4, &[true])));
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn an_application_moves_away_and_back_up_to_three_times() {
    each_seed(1, |seed| {
        // Consecutive seeds have different sequences of planned and forced moves.
        let moves = [2, 6, 4][seed as usize % 3];
        let forced = Vec::from_iter((0..moves).map(|bit| ((seed ^ 0b01_1001) >> bit) & 1 == 1));
        run(seed, |sim| move_back_and_forth(sim, seed, 1, &forced));
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_mirror_of_a_mirror_follows_through_the_promotion_of_its_source() {
    each_seed(1, |seed| {
        run(seed, |sim| {
            let (mut run, [a, b, c]) = start(sim, seed);
            let first = Link { source: &a, target: &b };
            let second = Link { source: &b, target: &c };
            run.create(first);
            run.create(second);
            run.inject_faults(second, 2);
            run.move_application(first, 2, seed % 2 == 0);
            run.application.start(run.sim, &b);
            run.move_application(second, 2, seed % 4 >= 2);
        });
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn the_same_seed_gives_the_same_trace_of_two_clusters() {
    each_seed(1, |seed| {
        let forced = &[true, false][..=seed as usize % 2];
        let [first, second] = [seed; 2].map(|seed| run_traced(seed, |sim| move_back_and_forth(sim, seed, 1, forced)));
        if let Some(difference) = first.first_difference(&second) {
            panic!("two runs of seed {seed} differ:\n{difference}");
        }
    });
}
