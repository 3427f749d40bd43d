//! A broker's lifecycle task with real logs, on a simulated disk, store and clock.

mod copying;
mod decisions;
mod deletion;
mod losses;

use milena_replica::partition::Deletion;
use std::path::Path;
use std::time::Duration;

use milena_config::{BrokerConfig, Settings};
use milena_io::{Clock, SimDisk};
use milena_objects::{Faults, MemoryStore, Operation};
use milena_protocol::MetadataRecord;
use milena_replica::partition::{Partition, TopicIdentity};
use milena_replica::storage::AssignedReplica;
use milena_replica::testing::image::{broker, id, image, topic};
use milena_replica::testing::partitions::{NODE, append, led_by, settings, tiered_settings};
use milena_runtime::{Env, Task};
use milena_types::{BrokerEpoch, Offset};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::*;
use crate::layout::Layout;
use crate::metrics::Status;
use crate::metrics::tests::sample;
use crate::ownership::Claim;
use crate::segment::{RemoteSegment, SegmentState, TopicIdPartition};

type Overrides<'a> = &'a [(&'static str, &'static str)];

const SWEEP_AGE: u64 = 100;

fn simulate(test: impl Future<Output = ()>) {
    milena_testkit::wait::arm_watchdog();

    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, test);
}

async fn pass(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

#[derive(Debug)]
struct Elapsed(Instant);

impl Clock for Elapsed {
    fn now_ms(&self) -> i64 {
        self.monotonic().as_millis() as i64
    }

    fn monotonic(&self) -> Duration {
        self.0.elapsed()
    }
}

impl Quorum for Arc<Mutex<Option<Image>>> {
    fn current_image(&self) -> LocalBoxFuture<'_, Result<Image, ErrorCode>> {
        Box::pin(async { self.lock().clone().ok_or(ErrorCode::REQUEST_TIMED_OUT) })
    }
}

/// Two brokers, and if it has a leader epoch the topic `t` with two partitions.
fn metadata(leader_epoch: Option<i32>) -> Image {
    let mut records = vec![broker(1, false), broker(2, false)];
    records.extend(topic(crate::catalog::TOPIC, 9, &[&[1]]));
    if let Some(leader_epoch) = leader_epoch {
        for mut record in topic("t", 1, &[&[1], &[1]]) {
            if let MetadataRecord::Partition(partition) = &mut record {
                partition.leader_epoch = leader_epoch;
            }
            records.push(record);
        }
    }
    image(records)
}

fn t(partition: i32) -> TopicIdPartition {
    TopicIdPartition { topic_id: id(1), partition, topic: "t".into() }
}

fn config(overrides: &[&str]) -> Arc<BrokerConfig> {
    let mut settings = Settings::new();
    let age = format!("milena.remote.sweep.age.ms={SWEEP_AGE}000");
    for flag in ["remote.log.manager.task.interval.ms=1000", &age].iter().chain(overrides) {
        settings.override_flag(flag).unwrap();
    }
    Arc::new(BrokerConfig::load(&settings).unwrap())
}

/// The parts that outlast a broker's process.
struct World {
    clock: Arc<Elapsed>,
    disk: SimDisk,
    objects: MemoryStore,
    catalog: Catalog,
}

struct Node {
    world: World,
    config: LiveConfig,
    storage: Arc<Storage>,
    replicas: Arc<Replicas>,
    /// Partition 0, which the methods refer to.
    partition: Arc<Partition>,
    images: watch::Sender<Image>,
    /// `None` while the controller is unreachable.
    committed: Arc<Mutex<Option<Image>>>,
    metrics: Arc<RemoteMetrics>,
    task: Task,
}

impl World {
    fn start(self, epoch: i32, overrides: Overrides<'_>) -> Node {
        let env = Env::simulated(self.clock.clone(), Arc::new(self.disk.clone()), epoch as u64);
        let storage = Arc::new(Storage::lock(&env, NODE, vec![("/a".into(), Ok(id(101)))], Path::new("/a")).unwrap());
        storage.scan_log_dirs().unwrap();
        storage.take_clean_markers();
        let assigned = [0, 1].map(|index| AssignedReplica {
            topic: Arc::new(TopicIdentity { name: "t".into(), id: id(1) }),
            index,
            leadership: led_by(1, epoch, &[1]),
            settings: tiered_settings(overrides),
            directory: id(101),
        });
        let replicas = Arc::new(Replicas::default());
        replicas.add(match epoch {
            0 => assigned.iter().map(|it| Arc::new(storage.create(it).unwrap())).collect(),
            _ => storage.open_all(assigned.into(), 1).unwrap().partitions,
        });
        let partition = Arc::clone(replicas.topics().by_id(id(1)).unwrap().partition(0).unwrap());
        let config: LiveConfig = Arc::new(config(&[]).into());
        let images = watch::Sender::new(metadata(Some(epoch)));
        let committed = Arc::new(Mutex::new(Some(metadata(Some(epoch)))));
        let metrics = Arc::default();
        let lifecycle = Lifecycle {
            config: Arc::clone(&config),
            storage: Arc::clone(&storage),
            replicas: Arc::clone(&replicas),
            images: images.subscribe(),
            quorum: Box::new(Arc::clone(&committed)),
            catalog: self.catalog.clone(),
            store: SegmentStore::new(&env, Arc::new(self.objects.clone()), Layout::default()),
            ownership: self.ownership(),
            metrics: Arc::clone(&metrics),
            max_upload_rate: None,
        };
        let task = env.spawn("lifecycle", |shutdown| lifecycle.run(shutdown)).unwrap();
        Node { world: self, config, storage, replicas, partition, images, committed, metrics, task }
    }

    fn ownership(&self) -> Ownership {
        Ownership::new(Arc::new(self.objects.clone()), "")
    }
}

/// Adds rolled segments of two records.
fn fill(partition: &Arc<Partition>, segments: usize, timestamp: i64) {
    for _ in 0..segments {
        append(partition, &[timestamp; 2]);
        partition.bare_log().roll(0).unwrap();
    }
}

impl Node {
    /// Has three rolled segments, with the offsets 0 to 5.
    fn new(overrides: Overrides<'_>) -> Self {
        let clock = Arc::new(Elapsed(Instant::now()));
        let objects = MemoryStore::new(0, clock.clone());
        let node = World { clock, disk: SimDisk::new(0), objects, catalog: Catalog::in_memory() }.start(0, overrides);
        fill(&node.partition, 3, 0);
        node
    }

    /// Has copied the three segments, and keeps only the last on its disk.
    async fn offloaded() -> Self {
        let node = Self::new(&[]);
        pass(3).await;
        let removal = node.partition.bare_log().begin_removal(2).unwrap();
        removal.sync().unwrap();
        node.partition.change_log(|log| log.remove_segments(removal, &mut Vec::new())).unwrap();
        assert_eq!(node.offsets(), [0, 4, 6]);
        node
    }

    async fn stop(self) -> World {
        self.task.stop().await;
        self.storage.close(&self.replicas, BrokerEpoch(5)).unwrap();
        self.world
    }

    fn publish(&self, image: Image) {
        *self.committed.lock() = Some(image.clone());
        self.images.send_replace(image);
    }

    fn elect(&self, leader: i32, epoch: i32, isr: &[i32]) {
        self.partition.apply_leadership(&led_by(leader, epoch, isr)).unwrap();
        self.publish(metadata(Some(epoch)));
    }

    fn configure(&self, overrides: Overrides<'_>) {
        self.partition.set_settings(tiered_settings(overrides));
    }

    fn delete_records(&self, before: i64) {
        self.partition.advance_start(Offset(before), Deletion::Expired).unwrap();
    }

    fn delete_topic(&self) {
        self.replicas.remove([id(1)]);
        self.publish(metadata(None));
    }

    fn fail(&self, only: Option<Operation>, faults: Faults) {
        self.world.objects.set_faults(Faults { only, ..faults });
    }

    /// Ends the faults, and waits for the longest back-off.
    async fn heal(&self) {
        self.fail(None, Faults::default());
        pass(40).await;
    }

    /// The log start, the local start and the log end.
    fn offsets(&self) -> [i64; 3] {
        let log = self.partition.tiering().tiered_log();
        [log.log_start.0, log.local_log_start.0, log.log_end.0]
    }

    fn segments(&self) -> Vec<RemoteSegment> {
        self.world.catalog.segments(&t(0)).unwrap().iter().map(|it| RemoteSegment::clone(it)).collect()
    }

    fn status(&self) -> Status {
        self.metrics.status(&t(0)).unwrap()
    }

    /// The keys of the segments' objects, by offset.
    fn keys(&self) -> Vec<String> {
        self.world.objects.keys().into_iter().filter(|key| key.starts_with(&format!("t-{}/0/", id(1)))).collect()
    }

    /// Asserts that the catalog and the store have exactly the finished segments with these start offsets.
    #[track_caller]
    fn assert_remote(&self, starts: &[i64]) {
        let known: Vec<_> = self.segments().iter().map(|it| (it.start_offset.0, it.state)).collect();
        let expected: Vec<_> = starts.iter().map(|start| (*start, SegmentState::CopyFinished)).collect();
        assert_eq!(known, expected, "{:?}", self.metrics.status(&t(0)));
        assert_eq!(self.keys().len(), 3 * starts.len(), "{:?}", self.keys());
    }
}
