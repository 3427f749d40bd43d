//! Real power cuts under load, with the shipped settings. A cut takes the page cache, and a random half of what each
//! disk has not been told to flush.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::thread;

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use milena_testkit::batch::{Batch, Record, Stored};
use milena_testkit::client::RawClient;
use milena_testkit::cluster::{Cluster, Quorum};
use milena_testkit::oracle;
use milena_testkit::requests::{Produce, fetch_all};
use milena_testkit::server::{Kind, Options};
use milena_testkit::tool::Tool;
use milena_testkit::wait::{poll, wait_for};
use tempfile::TempDir;

use crate::loop_disk::{LoopDisk, Model};
use crate::storage::now;
use crate::{Part, Test};

const TOPIC: &str = "power";
const PARTITIONS: usize = 2_000;
const CUTS: usize = 10;
const DISK_BYTES: u64 = 4 << 30;
/// The connections to each broker.
const WRITERS: usize = 2;
/// Such a batch is synced in its segment, and the others in the journal.
const LARGE_BYTES: usize = 200_000;

pub(crate) fn tests() -> Vec<Test> {
    let tools = [Tool::Root, Tool::LoopDisks];
    vec![
        Test::new("power/ext4", Part::Clusters, &tools, |it| loses_nothing(it, "ext4")),
        Test::new("power/xfs", Part::Clusters, &tools, |it| loses_nothing(it, "xfs")),
        Test::new("power/kafka", Part::Clusters, &[&tools[..], &[Tool::Kafka]].concat(), replays_nothing_after_kafka),
    ]
}

/// The checksums of batches, by partition and offset.
type Batches = BTreeMap<(i32, i64), u32>;

/// Combined nodes, each on its own disk.
struct Site {
    cluster: Cluster,
    disks: Vec<LoopDisk>,
    random: Rng,
    _dir: TempDir,
}

fn loses_nothing(options: &Options, file_system: &str) -> Result<()> {
    let mut site = Site::start(options, file_system, 3, PARTITIONS)?;
    let mut acknowledged = Batches::new();
    for cut in 1..=CUTS {
        // Each partition's first sync is in place, and only the later ones use the journal.
        let batches = site.random.usize(PARTITIONS..4 * PARTITIONS);
        acknowledged.extend(site.write_and_cut(batches)?);
        site.cluster.start_brokers(&[1, 2, 3])?;

        let served = site.read()?;
        let lost = Vec::from_iter(acknowledged.iter().filter(|(at, crc)| served.get(at) != Some(crc)).map(|it| it.0));
        ensure!(lost.is_empty(), "cut {cut} has lost {} batches, such as {:?}", lost.len(), lost[0]);
    }

    ensure!(site.cluster.running_brokers().all(|node| node.log().contains("replayed the journal")), "no journal");
    println!("{CUTS} cuts on {file_system} have kept all {} acknowledged batches", acknowledged.len());
    Ok(())
}

/// Kafka lacks the batches that are only in the journal, and writes others in their place.
fn replays_nothing_after_kafka(options: &Options) -> Result<()> {
    let mut site = Site::start(options, "ext4", 1, 50)?;
    let acknowledged = site.write_and_cut(2_000)?;

    site.cluster.node_mut(1).set_kind(Kind::Kafka(oracle::jars()?));
    site.cluster.start_brokers(&[1])?;
    site.write_until(500, |_, _| Ok(()))?;
    let of_kafka = site.read()?;
    ensure!(
        acknowledged.iter().any(|(at, crc)| of_kafka.get(at).is_some_and(|it| it != crc)),
        "Kafka has replaced none"
    );
    site.cluster.kill_all()?;

    site.cluster.node_mut(1).set_kind(options.kind().clone());
    site.cluster.start_brokers(&[1])?;
    ensure!(site.read()? == of_kafka, "the start has changed Kafka's records:\n{}", site.cluster.node(1).log_tail(30));
    Ok(())
}

impl Site {
    fn start(options: &Options, file_system: &str, nodes: usize, partitions: usize) -> Result<Self> {
        let dir = TempDir::new()?;
        let homes = Vec::from_iter((1..=nodes).map(|id| dir.path().join(id.to_string())));
        let disks =
            homes.iter().map(|home| LoopDisk::mount(&home.join("data"), file_system, Model::Volatile, DISK_BYTES));
        let disks = disks.collect::<Result<_>>()?;

        let brokers = homes.iter().map(|home| options.clone().default_timeouts().dir(home)).collect();
        let cluster = Cluster::with_quorum(Quorum::Static, Vec::new(), brokers)?;
        let ids = [cluster.node_ids(), cluster.node_ids()].concat();
        let replicas = Vec::from_iter((0..partitions).map(|index| &ids[index % nodes..][..nodes]));
        cluster.create_topic(TOPIC, &replicas, &[("min.insync.replicas", &nodes.min(2).to_string())])?;
        Ok(Self { cluster, disks, random: Rng::with_seed(0), _dir: dir })
    }

    /// The address of each broker, with the partitions that it leads.
    fn leaders(&self) -> Result<Vec<(SocketAddr, Vec<i32>)>> {
        let partitions = self.cluster.wait_for_partitions(TOPIC, "a full ISR", |_, state| state.is_in_sync())?;
        let mut led = BTreeMap::<i32, Vec<i32>>::new();
        for (index, state) in (0..).zip(partitions) {
            led.entry(state.leader).or_default().push(index);
        }
        Ok(led.into_iter().map(|(id, partitions)| (self.cluster.node(id).addr(), partitions)).collect())
    }

    /// Cuts the power during the writes that follow this many batches, and restores it. The nodes stay down.
    fn write_and_cut(&mut self, count: usize) -> Result<Batches> {
        let mut random = self.random.fork();
        let acknowledged = self.write_until(count, |cluster, disks| {
            disks.iter().try_for_each(|disk| disk.cut_power(&mut random))?;
            // A node may have exited by now, because its disk has failed.
            cluster.nodes_mut().try_for_each(|node| node.kill().map(drop))
        })?;
        self.disks.iter_mut().try_for_each(LoopDisk::restore_power)?;
        Ok(acknowledged)
    }

    /// Calls `then` once `count` batches are acknowledged, while the writes go on. Returns all that were.
    fn write_until(
        &mut self,
        count: usize,
        then: impl FnOnce(&mut Cluster, &[LoopDisk]) -> Result<()>,
    ) -> Result<Batches> {
        let leaders = self.leaders()?;
        let progress = Progress::default();

        thread::scope(|scope| {
            for (addr, partitions) in leaders.iter().cycle().take(WRITERS * leaders.len()) {
                let progress = &progress;
                let random = self.random.fork();
                scope.spawn(move || write(*addr, partitions, random, progress));
            }

            let written = poll("the writes", || Ok(progress.acknowledged().len()), |done| *done >= count);
            let outcome = written.and_then(|_| then(&mut self.cluster, &self.disks));
            progress.is_over.store(true, Ordering::Relaxed);
            outcome
        })?;
        Ok(progress.acknowledged().clone())
    }

    fn read(&self) -> Result<Batches> {
        wait_for("all records", || {
            let mut batches = Batches::new();
            for (addr, partitions) in self.leaders()? {
                let mut client = RawClient::connect(addr)?;
                for partition in partitions {
                    let bytes = fetch_all(&mut client, TOPIC, partition)?;
                    batches.extend(Stored::split(&bytes)?.iter().map(|it| ((partition, it.base_offset()), it.crc())));
                }
            }
            Ok(batches)
        })
    }
}

/// What the writers share.
#[derive(Default)]
struct Progress {
    acknowledged: Mutex<Batches>,
    is_over: AtomicBool,
}

impl Progress {
    fn acknowledged(&self) -> MutexGuard<'_, Batches> {
        self.acknowledged.lock().expect("no writer panics")
    }
}

/// Writes to random partitions until the broker is gone, or the writes are over.
fn write(addr: SocketAddr, partitions: &[i32], mut random: Rng, progress: &Progress) -> Result<()> {
    let mut client = RawClient::connect(addr)?;
    while !progress.is_over.load(Ordering::Relaxed) {
        let (width, bytes) =
            if random.u8(..20) == 0 { (1, LARGE_BYTES) } else { (random.usize(1..40), random.usize(..2_000)) };
        let record = Record::text(0, 0, &random.u64(..).to_string(), &"x".repeat(bytes));
        let batch = Batch::new(now()?, vec![record]).build();
        let crc = Stored::split(&batch)?[0].crc();

        let request = Produce::each(TOPIC, random.choose_multiple(partitions.iter().copied(), width), &batch);
        let response = client.call("Produce", 9, &request.body())?;
        let answers = response["responses"][0]["partitionResponses"].as_array().context("no partitions")?;

        for answer in answers.iter().filter(|answer| answer["errorCode"] == 0) {
            let at = answer["index"].as_i64().zip(answer["baseOffset"].as_i64()).context("no offset")?;
            progress.acknowledged().insert((at.0 as i32, at.1), crc);
        }
    }
    Ok(())
}
