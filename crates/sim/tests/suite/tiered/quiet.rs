//! A tiered partition that gets no further record is copied at `segment.ms`.

use std::time::Duration;

use milena_client::{Record, TopicPartition};
use milena_objects::Faults;
use milena_operations::recovery::Reports;
use milena_operations::tiers::RecoveryPoint;
use milena_sim::{Crash, Simulation, run};
use milena_testkit::each_seed;

use super::unclean::{TOPIC, start, start_cluster};
use super::{configure, keys, repair_store};
use crate::topology::{Node, id};
use crate::watcher::Watcher;
use crate::workload::client;

const SEGMENT_AGE: Duration = Duration::from_secs(40);
/// For the leader to notice the age, to copy the segment and to report that.
const MARGIN: Duration = Duration::from_secs(5);
/// The distances of a timestamp from the time of its write.
const SKEWS_MS: [i64; 3] = [0, -3_000_000, 3_000_000];

#[derive(Debug, Clone, Copy)]
enum Event {
    None,
    Restart,
    Crash,
    Election,
}

fn start_quiet(sim: &mut Simulation, replication_factor: usize) -> &'static [Node] {
    let topology = start_cluster(sim, replication_factor, false, "auto.leader.rebalance.enable=false");
    let segment_ms = SEGMENT_AGE.as_millis().to_string();
    configure(sim, &[TOPIC], &[("segment.ms", &segment_ms), ("local.retention.bytes", "-2")]);
    Watcher::start(sim, topology.brokers).await_full_isr(sim);
    sim.run_for(MARGIN);
    topology.brokers
}

fn write(sim: &mut Simulation, skew_ms: i64) {
    sim.block_on(async move |clients| {
        let producer = client(&clients).producer().build().unwrap();
        let record = Record::to(TOPIC).value("v").timestamp(clients.env().now_ms() + skew_ms);
        producer.send(&record).await.unwrap().await.unwrap();
    });
}

fn recovery_point(sim: &mut Simulation, brokers: &[Node]) -> RecoveryPoint {
    let running = Vec::from_iter(brokers.iter().filter(|node| !sim.is_down(node)).map(|node| id(node)));
    let mut reports = sim.block_on(async move |clients| Reports::read(&client(&clients).admin(), &running).await);
    reports.remote.partitions.remove(&TopicPartition::new(TOPIC, 0)).unwrap().recovery_point.unwrap()
}

fn check_copy(sim: &mut Simulation, skew_ms: i64, event: Event) {
    sim.record(format_args!("a skew of {skew_ms} ms, and the event {event:?}"));
    let brokers = start_quiet(sim, if matches!(event, Event::Election) { 2 } else { 1 });
    write(sim, skew_ms);
    let due = sim.elapsed() + SEGMENT_AGE;

    sim.run_for(SEGMENT_AGE / 2);
    match event {
        Event::None => {}
        Event::Restart | Event::Election => sim.stop_node(brokers[0]),
        Event::Crash => sim.crash_node_now(brokers[0], Crash::Kill),
    }
    if !matches!(event, Event::Election) {
        start(sim, brokers[0]);
    }

    // Neither the roll nor the reported age follows a wrong timestamp.
    sim.run_for(due - MARGIN / 2 - sim.elapsed());
    let early = recovery_point(sim, brokers);
    assert!(early.offset == 0 && (30_000..40_000).contains(&early.age_ms), "{early:?}");

    sim.run_for(due + MARGIN - sim.elapsed());
    assert_eq!(recovery_point(sim, brokers).offset, 1);

    let copied = keys(sim, TOPIC);
    sim.run_for(SEGMENT_AGE + MARGIN);
    assert_eq!(keys(sim, TOPIC), copied, "an empty segment was copied");
}

#[test]
fn a_quiet_partition_is_copied_at_its_segments_age_also_by_the_next_leader() {
    run(0, |sim| check_copy(sim, SKEWS_MS[2], Event::Election));
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_quiet_partition_is_copied_in_time_whatever_its_timestamps_and_its_leaders_fate() {
    const EVENTS: [Event; 4] = [Event::None, Event::Restart, Event::Crash, Event::Election];
    each_seed(12, |seed| run(seed, |sim| check_copy(sim, SKEWS_MS[seed as usize % 3], EVENTS[seed as usize % 4])));
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn the_rpo_exceeds_its_limit_only_while_the_store_lacks_a_due_segment() {
    run(0, |sim| {
        let brokers = start_quiet(sim, 1);
        sim.set_store_faults(brokers[0], Faults::outage());
        write(sim, 0);
        for is_late in [false, true] {
            sim.run_for(SEGMENT_AGE);
            let point = recovery_point(sim, brokers);
            assert_eq!(point.age_ms > point.max_age_ms, is_late, "{point:?}");
        }

        repair_store(sim, brokers);
        sim.run_for(2 * MARGIN);
        assert_eq!(recovery_point(sim, brokers).age_ms, 0);
    });
}
