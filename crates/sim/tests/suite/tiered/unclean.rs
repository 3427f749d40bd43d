//! A tiered partition whose one or two replicas diverge, win unclean elections and lose their files. Records may be lost,
//! but every offset from 0 on stays readable, in one lineage.

use std::collections::BTreeMap;
use std::path::Path;

use milena_client::admin::NewTopic;
use milena_client::{OffsetReset, Record, SeekTo, TopicPartition};
use milena_io::Disk;
use milena_sim::{ClientFactory, Crash, Simulation, run};
use milena_testkit::each_seed;
use tokio::time::timeout;

use super::{await_remote, check_deletion, disturb_store, enable, repair_store};
use crate::load::pause;
use crate::topology::{Node, Quorum, Topology, id};
use crate::watcher::Watcher;
use crate::workload::{CLOSE_TIMEOUT, POLL_TIMEOUT, client};

pub(super) const TOPIC: &str = "t";
/// The third broker never fails, so copies go on while only one replica runs.
pub(super) const PROPERTIES: &str = "
    log.dirs=/data
    log.initial.task.delay.ms=100
    rlmm.config.remote.log.metadata.topic.min.isr=1
    unclean.leader.election.interval.ms=1000
";

/// Each record's value is its number in the order of sending.
#[derive(Default)]
pub(super) struct Writes {
    sent: u32,
    /// The offset of each acknowledged record.
    offsets: BTreeMap<u32, i64>,
}

impl Writes {
    /// Writes over a few segments. A write that fails is given up.
    pub(super) fn write(&mut self, sim: &mut Simulation) {
        for _ in 0..4 {
            let number = self.sent;
            self.sent += 1;
            let offset =
                sim.block_on(async move |clients| timeout(CLOSE_TIMEOUT, send(&clients, number)).await.ok()?);
            sim.record(format_args!("record {number} is at {offset:?}"));
            let Some(offset) = offset else { return };
            self.offsets.insert(number, offset);
            pause(sim, 500);
        }
    }

    /// Writes to a healthy cluster until the first new record is only in the store. Returns the log up to that record.
    pub(super) fn write_remote(&mut self, sim: &mut Simulation) -> Vec<u32> {
        let number = self.sent;
        self.write(sim);
        sim.run_for(POLL_TIMEOUT);
        self.write(sim);
        let offset = self.offsets[&number];
        await_remote(sim, TOPIC, offset);
        let log = self.read(sim);
        assert_eq!(log[offset as usize..], Vec::from_iter(number..self.sent));
        log[..=offset as usize].to_vec()
    }

    pub(super) fn read(&self, sim: &mut Simulation) -> Vec<u32> {
        let log = sim.block_on(read);
        let acknowledged = log.iter().zip(0..).filter(|(number, _)| self.offsets.contains_key(number));
        assert!(acknowledged.clone().map(|(number, _)| number).is_sorted(), "lineages are mixed: {log:?}");
        acknowledged.for_each(|(number, offset)| assert_eq!(self.offsets[number], offset, "{number} in {log:?}"));
        log
    }
}

pub(super) async fn send(clients: &ClientFactory, number: u32) -> Option<i64> {
    let producer = client(clients).producer().build().unwrap();
    producer.send(&Record::to(TOPIC).value(&number.to_be_bytes())).await.ok()?.await.ok()?.offset
}

pub(super) async fn read(clients: ClientFactory) -> Vec<u32> {
    let partitions = [TopicPartition::new(TOPIC, 0)];
    let mut consumer = client(&clients).consumer().offset_reset(OffsetReset::None).build().unwrap();
    let end = consumer.end_offsets(&partitions).await.remove(0).1.unwrap();
    consumer.assign(partitions.clone());
    consumer.seek(&partitions[0], SeekTo::Offset(0)).unwrap();
    let mut log = Vec::new();
    while log.len() < end as usize {
        for record in consumer.poll(POLL_TIMEOUT).await.unwrap().iter().flatten() {
            assert_eq!(record.offset, log.len() as i64, "an offset was skipped");
            log.push(u32::from_be_bytes(record.value.unwrap().try_into().unwrap()));
        }
    }
    log
}

/// Takes one replica down, perhaps with some of its files, and starts the other. A sole replica restarts.
fn inject_fault(sim: &mut Simulation, topology: Topology, down: Node, up: Node) {
    let crash = sim.pick(&[Crash::Kill, Crash::PowerLoss]);
    sim.crash_node(down, crash);
    let dir = Path::new("/data/t-0");
    let disk = sim.disk(down).clone();
    match sim.random_below(8) {
        0 => sim.format_node(down, topology.release, topology.joining_mode()),
        1 => sim.record(format_args!("remove the replica: {:?}", disk.remove_dir_all(dir))),
        2 => {
            sim.record(format_args!("remove its epochs: {:?}", disk.remove_file(&dir.join("leader-epoch-checkpoint"))))
        }
        _ => {}
    }
    start(sim, up);
}

pub(super) fn start(sim: &mut Simulation, node: Node) {
    if sim.is_down(node) {
        sim.start_node(node);
        sim.await_running(node);
    }
}

/// Starts a cluster whose first brokers have the topic.
pub(super) fn start_cluster(
    sim: &mut Simulation,
    replication_factor: usize,
    is_unclean: bool,
    overrides: &str,
) -> Topology {
    let topology = Topology::new(4, 3, 1, Quorum::Static);
    topology.start(sim, &[crate::cluster::PROPERTIES, super::PROPERTIES, PROPERTIES, overrides].concat());
    let replicas = &topology.brokers[..replication_factor];
    let configs = [("min.insync.replicas", "1"), ("unclean.leader.election.enable", &is_unclean.to_string())];
    let topic = NewTopic {
        assignments: vec![replicas.iter().copied().map(id).collect()],
        configs: configs.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
        ..NewTopic::named(TOPIC)
    };
    sim.block_on(async |clients| client(&clients).admin().create_topics(vec![topic], false).await).unwrap();
    enable(sim, &[TOPIC]);
    topology
}

fn run_unclean(sim: &mut Simulation, replication_factor: usize, overrides: &str) {
    let topology = start_cluster(sim, replication_factor, true, overrides);
    let replicas = &topology.brokers[..replication_factor];
    let watcher = Watcher::start(sim, topology.brokers);
    let mut writes = Writes::default();
    let remote = writes.write_remote(sim);
    for round in 0..5 {
        disturb_store(sim, replicas);
        let down = replicas[round % replicas.len()];
        inject_fault(sim, topology, down, replicas[(round + 1) % replicas.len()]);
        writes.write(sim);
        if sim.random_below(3) == 0 {
            start(sim, down);
        }
        writes.write(sim);
    }
    repair_store(sim, replicas);
    replicas.iter().for_each(|node| start(sim, node));
    watcher.await_full_isr(sim);
    let log = writes.read(sim);
    assert!(log.starts_with(&remote), "the remote records {remote:?} are not in {log:?}");
    writes.write_remote(sim);
    let log = writes.read(sim);
    for node in replicas {
        sim.stop_node(node);
        start(sim, node);
        watcher.await_full_isr(sim);
        assert_eq!(writes.read(sim), log, "after a restart of {node}");
    }
    check_deletion(sim, TOPIC, replicas);
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn every_offset_stays_readable_after_unclean_elections_and_lost_disks() {
    each_seed(6, |seed| {
        run(seed, |sim| run_unclean(sim, [2, 2, 1][seed as usize % 3], ""));
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn the_relay_leaves_every_offset_readable_after_unclean_elections() {
    each_seed(2, |seed| run(seed, |sim| run_unclean(sim, 2, crate::relay::UNDER_FAULTS)));
}
