//! One of several clusters: its nodes and their files.

mod requests;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use milena_io::{Disk, FileExt, OpenMode};
use milena_protocol::messages::DescribeLogDirsRequest;
use milena_records::batches;
use milena_rpc::Peer;
use milena_sim::{ClientFactory, ClientHost, Crash, PORT, Simulation};

use super::await_value;
use crate::cluster::PROPERTIES;
use crate::cluster::replicas::{Extent, await_identical};
use crate::load::SETTINGS;
use crate::topology::{Node, Quorum, Topology};
use crate::watcher::{Partitions, Watcher};
use crate::workload;

const NODES: [&[Node]; 4] = [
    &["node-1.a", "node-2.a", "node-3.a", "node-4.a"],
    &["node-1.b", "node-2.b", "node-3.b", "node-4.b"],
    &["node-1.c", "node-2.c", "node-3.c", "node-4.c"],
    &["node-1.d"],
];

pub(super) struct Site {
    pub(super) domain: &'static str,
    /// All are brokers, and the last three are controllers.
    pub(super) nodes: &'static [Node],
    pub(super) watcher: Watcher,
}

impl Site {
    pub(super) fn start(sim: &mut Simulation, index: usize, size: usize, properties: &str) -> Self {
        Self::start_release(sim, index, size, properties, "4.4")
    }

    pub(super) fn start_release(
        sim: &mut Simulation,
        index: usize,
        size: usize,
        properties: &str,
        release: &'static str,
    ) -> Self {
        Self::start_with_shipped_timeouts(sim, index, size, &[PROPERTIES, properties].concat(), release)
    }

    pub(super) fn start_with_shipped_timeouts(
        sim: &mut Simulation,
        index: usize,
        size: usize,
        properties: &str,
        release: &'static str,
    ) -> Self {
        let nodes = &NODES[index][..size];
        let factor = size.min(3);
        let min_isr = size.min(2);
        let settings = SETTINGS.map(|(key, value)| format!("{key}={value}\n")).concat();
        let properties = format!(
            "{settings}
            log.dirs=/data
            metadata.max.idle.interval.ms=0
            auto.create.topics.enable=false
            default.replication.factor={factor}
            offsets.topic.replication.factor={factor}
            transaction.state.log.replication.factor={factor}
            share.coordinator.state.topic.replication.factor={factor}
            share.coordinator.state.topic.num.partitions=1
            min.insync.replicas={min_isr}
            transaction.state.log.min.isr={min_isr}
            share.coordinator.state.topic.min.isr={min_isr}
            {properties}"
        );
        Topology { release, ..Topology::of(nodes, size, factor, Quorum::Static) }.start(sim, &properties);
        Self { domain: nodes[0].split_once('.').unwrap().1, nodes, watcher: Watcher::start(sim, nodes) }
    }

    pub(super) fn node(&self, id: i32) -> Node {
        self.nodes[id as usize - 1]
    }

    pub(super) fn spawn<T: 'static>(
        &self,
        sim: &mut Simulation,
        run: impl AsyncFnOnce(ClientFactory) -> T + 'static,
    ) -> ClientHost<T> {
        sim.spawn(&format!("{}.{}", std::any::type_name_of_val(&run), self.domain), run)
    }

    pub(super) fn block_on<T: 'static>(
        &self,
        sim: &mut Simulation,
        run: impl AsyncFnOnce(ClientFactory) -> T + 'static,
    ) -> T {
        let host = self.spawn(sim, run);
        sim.join(host)
    }

    pub(super) fn await_full_isr(&self, sim: &mut Simulation) -> Partitions {
        self.nodes.iter().for_each(|node| sim.await_running(node));
        self.watcher.await_full_isr(sim)
    }

    /// Kills all nodes, so that they rebuild their state from their files.
    pub(super) fn restart(&self, sim: &mut Simulation) {
        self.nodes.iter().for_each(|node| sim.crash_node_now(node, Crash::Kill));
        self.nodes.iter().for_each(|node| sim.start_node(node));
        self.await_full_isr(sim);
    }

    /// Checks that the replicas of each partition are identical, and that none reports a loss or damage.
    pub(super) fn check_replicas(&self, sim: &mut Simulation) {
        self.check_replicas_except(sim, None);
    }

    /// As [`Self::check_replicas`], but a loss may be reported with this text.
    pub(super) fn check_replicas_except(&self, sim: &mut Simulation, excused: Option<&str>) {
        let is_note = |(kind, description): &(String, String)| match kind.as_str() {
            "kept" | "repaired" | "unclean-election" => true,
            "lost" => excused.is_some_and(|text| description.contains(text)),
            _ => false,
        };
        self.await_full_isr(sim);
        await_value(sim, |sim| self.conditions(sim), |conditions| conditions.iter().all(is_note));
        for (partition, state) in self.await_full_isr(sim) {
            let nodes = Vec::from_iter(state.replicas.iter().map(|id| self.node(*id)));
            let is_trimmed = !workload::TOPICS.contains(&&*partition.0);
            let log_start = if is_trimmed { self.starts(sim, &partition.0)[partition.1 as usize] } else { 0 };
            let extent = if is_trimmed { Extent::Readable } else { Extent::Whole };
            await_identical(sim, &partition, log_start, &nodes, extent);
        }
    }

    /// The kind and the description of each condition.
    fn conditions(&self, sim: &mut Simulation) -> Vec<(String, String)> {
        let nodes = self.nodes;
        sim.block_on(async move |clients| {
            let request =
                DescribeLogDirsRequest { topics: Some(Vec::new()), include_recovery: true, ..Default::default() };
            let mut all = Vec::new();
            for node in nodes {
                let mut peer = Peer::new(clients.connector(), "test".to_owned(), Duration::from_secs(10));
                let response = peer.call(node, PORT, &request, 4).await.unwrap();
                let conditions = response.decode().unwrap().conditions.unwrap();
                all.extend(conditions.iter().map(|it| (it.kind.to_string(), format!("{node}: {it:?}"))));
            }
            all
        })
    }
}

/// The offsets and keys of the records in a replica's `*.cut` files.
pub(super) fn cut_records(sim: &Simulation, node: Node, topic: &str, partition: i32) -> BTreeSet<(i64, String)> {
    let disk = sim.disk(node);
    let dir = Path::new("/data").join(format!("{topic}-{partition}"));
    let mut records = BTreeSet::new();
    for file in disk.list(&dir).unwrap_or_default().iter().filter(|file| file.name.ends_with(".cut")) {
        let content = disk.open(&dir.join(&file.name), OpenMode::Read).unwrap().read_all(u64::MAX).unwrap();
        for batch in batches(&content).map_while(Result::ok).filter(|it| !it.is_control() && it.verify_crc().is_ok()) {
            for record in batch.plain_records().unwrap().map(Result::unwrap) {
                records.insert((record.offset(&batch), String::from_utf8_lossy(record.key.unwrap()).into_owned()));
            }
        }
    }
    records
}
