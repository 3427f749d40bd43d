//! What a restore would bring back if all disks were lost at this moment.

use std::sync::Arc;

use milena_io::{SimClock, SimDisk};
use milena_objects::MemoryStore;
use milena_remote::history::History;
use milena_remote::layout::{Layout, SegmentStore};
use milena_remote::lineage::Lineage;
use milena_remote::rebuild::{Search, state_after};
use milena_remote::relay::tail::{self, Export, Mode, RelayedRecords};
use milena_remote::segment::TopicIdPartition;
use milena_remote::stranded::Cuts;
use milena_runtime::Env;
use milena_sim::{Crash, LinkFault};
use milena_testkit::each_seed;
use milena_types::Offset;

use super::*;
use crate::cluster::replicas;
use crate::load::pause;

type Batches = std::collections::BTreeMap<i64, Vec<u8>>;

struct Restores<'a> {
    zones: Zones<'a>,
    writer: Writer,
    partition: TopicIdPartition,
    cluster: milena_protocol::Uuid,
    /// Each log as it was before its replica could truncate it.
    logs: Vec<Batches>,
}

impl<'a> Restores<'a> {
    /// The fourth broker is the controller, and has no replica.
    fn start(sim: &'a mut Simulation, properties: &str, configs: &[(&str, &str)]) -> Self {
        let mut zones = Zones::start(sim, 4, &format!("auto.leader.rebalance.enable=false\n{properties}"));
        zones.create(TOPIC, &[[1, 2, 3]], &[configs, &[("remote.storage.enable", "true")]].concat());
        let topics = zones.admin(async |admin| admin.list_topics().await).unwrap();
        let [topic_id, cluster] =
            [TOPIC, "__remote_log_metadata"].map(|name| topics.iter().find(|it| it.name == name).unwrap().id);
        let partition = TopicIdPartition { topic_id, partition: 0, topic: TOPIC.into() };
        Self { writer: zones.write(TOPIC, 1, "all"), zones, partition, cluster, logs: Vec::new() }
    }

    fn note_logs(&mut self) {
        let read = |id| replicas::read(self.zones.sim.disk(node(id)), &(TOPIC.to_owned(), 0)).batches;
        self.logs.extend([1, 2, 3].map(read));
    }

    /// Restores a copy of the bucket, checks the result, and returns the age of the oldest acknowledged record that it lacks.
    fn loss(&mut self) -> Duration {
        self.note_logs();
        let now = Instant::now();
        let (batches, end) = self.restore_copy();
        assert!(self.logs.iter().any(|log| log.range(..end).eq(&batches)), "no leader had the log that ends at {end}");
        self.age_at(end, now)
    }

    fn restore_copy(&mut self) -> (Batches, i64) {
        let sim = &mut *self.zones.sim;
        let copy = MemoryStore::default();
        sim.store().keys().iter().for_each(|key| copy.insert(key, sim.store().object(key).unwrap()));
        let partition = self.partition.clone();
        let cluster = self.cluster;
        sim.block_on(async move |_| restore(copy, &partition, cluster).await)
    }

    /// The age of the first acknowledged record from `end` on.
    fn age_at(&self, end: i64, now: Instant) -> Duration {
        let writes = self.writer.acknowledged.borrow();
        writes.iter().find(|write| write.offset >= end).map_or(Duration::ZERO, |write| now - write.sent)
    }

    fn expect_last_seconds(&mut self, count: usize) {
        for _ in 0..count {
            pause(self.zones.sim, 4000);
            let loss = self.loss();
            assert!(loss < 6 * SECOND, "{loss:?}");
        }
    }
}

/// Stores the tail, and reads the partition's batches and its end from the segments alone.
async fn restore(bucket: MemoryStore, partition: &TopicIdPartition, cluster: milena_protocol::Uuid) -> (Batches, i64) {
    let env = Env::simulated(Arc::new(SimClock::new(0)), Arc::new(SimDisk::new(0)), 0);
    let store = SegmentStore::new(&env, Arc::new(bucket), Layout::default());
    let search = async || {
        let segments = Search::default().run(&store, partition, |_| true).await.unwrap().segments;
        let state = state_after(&store, Cuts::default().newest(&History::default(), &segments)?.segment).await.unwrap();
        Some((segments, state))
    };
    let mut tail = RelayedRecords::after(Offset::ZERO, search().await.map(|(_, state)| state));
    let objects = tail::list(&store, cluster, SECOND).await.unwrap();
    let tails = vec![((partition.topic_id, 0), &mut tail)];
    assert!(tail::find(&store, objects, tails, SECOND, || {}).await.unwrap().is_empty());
    if !tail.offsets().is_empty() {
        let mut export = Export::new(&env, &store, vec![(partition, &tail)], Mode::Store { buffer_bytes: 0 }, SECOND);
        assert!(export.next_ended().await.unwrap().1.unwrap().fault.is_none());
    }
    let Some((segments, state)) = search().await else { return (Batches::new(), tail.offsets().end.0) };
    assert_eq!(state.next_offset(), tail.offsets().end);
    let mut batches = Batches::new();
    for segment in &segments {
        assert!(Lineage::new(state.epochs(), state.next_offset()).contains(segment));
        let bytes = store.read_log(&store.manifest(segment).await.unwrap(), 0..segment.size.into()).await.unwrap();
        let offsets = milena_records::batches(&bytes).flatten().flat_map(|it| it.base_offset()..=it.last_offset());
        assert!(offsets.eq(segment.start_offset.0..=segment.last_offset.0));
        batches.extend(milena_records::batches(&bytes).flatten().map(|it| (it.base_offset(), it.bytes().to_vec())));
    }
    (batches, state.next_offset().0)
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_restore_lacks_only_the_last_seconds_however_the_followers_got_the_records() {
    for properties in ["", "milena.relay.min.bytes=262144", "broker.rack=same", "milena.relay.retention.ms=10000"] {
        run(0, |sim| Restores::start(sim, properties, &[]).expect_last_seconds(12));
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn the_gap_closes_after_a_switch_an_outage_or_a_crash() {
    for cause in ["switch", "outage", "lost upload", "crash"] {
        run(0, |sim| {
            let properties = if cause == "crash" { "milena.relay.min.bytes=262144" } else { "" };
            let is_on = (cause != "switch").to_string();
            let mut restores = Restores::start(sim, properties, &[("milena.relay.enable", &is_on)]);
            let zones = &mut restores.zones;
            match cause {
                "switch" => zones.admin(async |admin| switch(&admin, TOPIC, true).await).unwrap(),
                "crash" => zones.sim.crash_node_now(node(1), Crash::Kill),
                _ => {
                    zones.disturb_store(zones.brokers, &Faults::outage());
                    zones.sim.run_for(if cause == "outage" { 12 * SECOND } else { SECOND / 2 });
                    zones.disturb_store(zones.brokers, &Faults::delay(STORE_DELAY));
                }
            }
            zones.sim.run_for(20 * SECOND);
            restores.expect_last_seconds(1);
        });
    }
}

/// The switch uses up the roll that a partition gets in five minutes.
#[test]
fn the_records_of_failed_uploads_and_of_a_pause_are_uploaded_again() {
    for (properties, seconds) in [("", 1), ("", 12), ("broker.rack=same", 20)] {
        run(0, |sim| {
            let mut restores = Restores::start(sim, properties, &[("milena.relay.enable", "false")]);
            let zones = &mut restores.zones;
            zones.admin(async |admin| switch(&admin, TOPIC, true).await).unwrap();
            zones.sim.run_for(12 * SECOND);

            zones.disturb_store(zones.brokers, &Faults::outage());
            zones.sim.run_for(seconds * SECOND);
            zones.disturb_store(zones.brokers, &Faults::delay(STORE_DELAY));
            zones.sim.run_for(8 * SECOND);
            restores.expect_last_seconds(1);
        });
    }
}

/// With one rack, the records wait for seconds, in which their segments are copied and leave the disk.
#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_short_local_retention_leaves_no_gap() {
    for retention in ["local.retention.bytes", "local.retention.ms"] {
        run(0, |sim| {
            let properties = "broker.rack=same\nlog.initial.task.delay.ms=0\nlog.retention.check.interval.ms=200";
            let mut restores = Restores::start(sim, properties, &[]);

            // A gap causes only one roll in five minutes. The short segments end at various times within a wait.
            for seconds in [7, 8, 9] {
                for (limit, segment_ms, seconds) in [("1", "500", seconds), ("-2", "600000", 12)] {
                    tiered::configure(restores.zones.sim, &[TOPIC], &[(retention, limit), ("segment.ms", segment_ms)]);
                    restores.zones.sim.run_for(seconds * SECOND);
                }
                let now = Instant::now();
                let (_, end) = restores.restore_copy();
                let loss = restores.age_at(end, now);
                assert!(loss < 6 * SECOND, "{retention}: {loss:?}");
            }
        });
    }
}

#[test]
fn an_old_object_stays_until_a_segment_has_its_records() {
    run(0, |sim| {
        let mut restores = Restores::start(sim, "milena.relay.retention.ms=10000", &[]);
        let no_copies = Faults { only: Some(Operation::Put), key_contains: "t-".into(), ..Faults::outage() };
        restores.zones.disturb_store(restores.zones.brokers, &no_copies);
        restores.zones.sim.run_for(15 * SECOND);
        restores.expect_last_seconds(1);

        restores.writer.stop(restores.zones.sim);
        restores.zones.disturb_store(restores.zones.brokers, &Faults::default());
        restores.zones.sim.run_for(15 * SECOND);
        assert_eq!((objects(restores.zones.sim), restores.loss()), (Vec::new(), Duration::ZERO));
    });
}

#[test]
fn a_stop_uploads_the_records_of_a_pause() {
    run(0, |sim| {
        let mut restores = Restores::start(sim, "", &[]);
        restores.zones.disturb_store(&[node(1)], &Faults::outage());
        restores.zones.sim.run_for(3 * SECOND);
        restores.writer.stop(restores.zones.sim);

        restores.zones.disturb_store(&[node(1)], &Faults::default());
        restores.zones.sim.stop_node(node(1));
        assert_eq!(restores.loss(), Duration::ZERO);
    });
}

#[test]
fn a_cluster_that_was_stopped_is_restored_whole() {
    run(0, |sim| {
        let mut restores = Restores::start(sim, "milena.relay.min.bytes=262144", &[]);
        restores.writer.stop(restores.zones.sim);
        assert!(restores.loss() > SECOND);
        restores.zones.disturb_store(&[node(1)], &Faults::delay(3 * SECOND));
        restores.zones.sim.stop_node(node(1));
        assert_eq!(restores.loss(), Duration::ZERO);
    });
}

/// A leader that is cut off goes on uploading records that never commit.
#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_restore_at_any_moment_is_a_prefix_of_a_log_that_a_leader_had() {
    each_seed(3, |seed| {
        run(seed, |sim| {
            let segment_ms = sim.pick(&["3000", "600000"]);
            let mut restores = Restores::start(sim, "", &[("segment.ms", segment_ms)]);
            for _ in 0..4 {
                let Zones { sim, brokers, watcher } = &mut restores.zones;
                let leader = node(watcher.partition(node(4), TOPIC).leader);
                tiered::disturb_store(sim, brokers);
                match sim.random_below(2) {
                    0 => sim.crash_node_now(leader, Crash::Kill),
                    _ => brokers.iter().for_each(|other| sim.disturb_link(other, leader, LinkFault::Hold)),
                }
                for _ in 0..6 {
                    pause(restores.zones.sim, 1500);
                    restores.loss();
                }
                let Zones { sim, watcher, .. } = &mut restores.zones;
                sim.crash_node_now(leader, Crash::Kill);
                sim.repair_links();
                sim.start_node(leader);
                watcher.await_full_isr(sim);
                restores.loss();
            }
            restores.zones.check_log(&restores.writer);
        });
    });
}
