//! Broker 1 as a follower of mock leaders, in simulated time.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use milena_config::{BrokerConfig, Settings};
use milena_io::{Clock, SimDisk};
use milena_log::{Checkpoint, Log};
use milena_metadata::{Image, METADATA_VERSION};
use milena_protocol::MetadataRecord;
use milena_protocol::messages::{FeatureLevelRecord, PartitionChangeRecord, PartitionRecord};
use milena_runtime::Env;
use milena_types::{BrokerEpoch, Offset};
use tokio::time::{Instant, sleep};

use super::leader::{Leaders, read};
use crate::fetcher::Fetchers;
use crate::partition::{Partition, TopicIdentity, leadership};
use crate::replicas::Replicas;
use crate::settings::{LiveConfig, PartitionSettings};
use crate::storage::{AssignedReplica, Storage};
use crate::testing::image::{broker, id, image};
use crate::testing::partitions::NODE;

pub(super) const BROKER_EPOCH: i64 = 77;

#[derive(Debug)]
struct TokioClock(Instant);

impl Clock for TokioClock {
    fn now_ms(&self) -> i64 {
        self.monotonic().as_millis() as i64
    }

    fn monotonic(&self) -> Duration {
        self.0.elapsed()
    }
}

pub(super) struct World {
    pub disk: SimDisk,
    pub storage: Arc<Storage>,
    pub replicas: Arc<Replicas>,
    pub config: LiveConfig,
    pub fetchers: Fetchers,
    pub leaders: Leaders,
    image: Image,
}

pub(super) fn config(overrides: &[&str]) -> Arc<BrokerConfig> {
    let mut settings = Settings::new();
    overrides.iter().for_each(|setting| settings.override_flag(setting).unwrap());
    Arc::new(BrokerConfig::load(&settings).unwrap())
}

pub(super) fn metadata_version(feature_level: i16) -> MetadataRecord<'static> {
    FeatureLevelRecord { name: METADATA_VERSION.into(), feature_level }.into()
}

/// The topic `t`. The first replica of each partition leads it in epoch 0.
pub(super) fn topic(partitions: &[&[i32]]) -> Vec<MetadataRecord<'static>> {
    let in_first_epoch = |record| match record {
        MetadataRecord::Partition(record) => PartitionRecord { leader_epoch: 0, partition_epoch: 0, ..record }.into(),
        other => other,
    };
    crate::testing::image::topic("t", 1, partitions).into_iter().map(in_first_epoch).collect()
}

/// Runs a test with these broker settings and the log directories `/a` and `/b`.
pub(super) fn run(seed: u64, overrides: &[&str], test: impl AsyncFnOnce(&mut World)) {
    milena_testkit::wait::arm_watchdog();

    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let (disk, leaders) = (SimDisk::new(seed), Leaders::default());
        let env = Env::simulated(Arc::new(TokioClock(Instant::now())), Arc::new(disk.clone()), seed);
        let env = env.with_connector(Arc::new(leaders.clone()));
        let directories = vec![("/a".into(), Ok(id(101))), ("/b".into(), Ok(id(111)))];
        let storage = Arc::new(Storage::lock(&env, NODE, directories, Path::new("/metadata")).unwrap());
        let (replicas, config) = (Arc::<Replicas>::default(), Arc::new(ArcSwap::new(config(overrides))));
        let epoch = || Some(BrokerEpoch(BROKER_EPOCH));
        let fetchers = Fetchers::new(Arc::clone(&storage), Arc::clone(&replicas), Arc::clone(&config), epoch);
        let image = image([metadata_version(33), broker(1, false), broker(2, false), broker(3, false)]);
        let mut world = World { disk, storage, replicas, config, fetchers, leaders, image };
        test(&mut world).await;
        world.fetchers.stop().await;
        assert_eq!(env.fatal().check(), Ok(()), "seed {seed}");
    });
}

/// Waits for a condition, and returns the simulated time that it took.
pub(super) async fn until(what: &str, mut condition: impl FnMut() -> bool) -> Duration {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < Duration::from_secs(60), "timed out waiting until {what}");
        sleep(Duration::from_millis(1)).await;
    }
    start.elapsed()
}

/// The batches from `offset` on.
fn batches(log: &Log, mut offset: Offset) -> Vec<u8> {
    let mut all = Vec::new();
    while offset < log.log_end_offset() {
        let bytes = read(log, offset, 1);
        let batch = milena_records::AnyBatch::first(&bytes).unwrap();
        offset = Offset(batch.last_offset() + 1);
        all.extend_from_slice(batch.bytes());
    }
    all
}

impl World {
    /// Applies records about the topic `t` as the broker's publisher does.
    pub(super) fn apply(&mut self, records: &[MetadataRecord<'static>]) {
        self.image = self.image.apply(records).unwrap().0;
        let settings = PartitionSettings::of_topic(&self.config.load(), &self.image, "t");
        for (index, registration) in (0..).zip(&self.image.topics().get("t").unwrap().partitions) {
            let leadership = leadership(registration);
            if let Some(partition) = self.replicas.topics().by_id(id(1)).and_then(|topic| topic.partition(index)) {
                partition.apply_leadership(&leadership).unwrap();
                partition.set_settings(Arc::clone(&settings));
                continue;
            }
            let (topic, settings) = (Arc::new(TopicIdentity { name: "t".into(), id: id(1) }), Arc::clone(&settings));
            let new = AssignedReplica { topic, index, leadership, settings, directory: id(101) };
            self.replicas.add(vec![Arc::new(self.storage.create(&new).unwrap())]);
        }
        self.fetchers.update_all(&self.image);
    }

    /// Starts the next leader epoch of a partition, with the leader alone in the ISR.
    pub(super) fn elect(&mut self, partition_id: i32, leader: i32) {
        let isr = Some(vec![leader].into());
        self.apply(
            &[PartitionChangeRecord { topic_id: id(1), partition_id, leader, isr, ..Default::default() }.into()],
        );
    }

    pub(super) fn partition(&self, index: i32) -> Arc<Partition> {
        Arc::clone(self.replicas.topics().by_id(id(1)).unwrap().partition(index).unwrap())
    }

    /// The log start offset, the high watermark and the log end offset.
    pub(super) fn offsets(&self, index: i32) -> (i64, i64, i64) {
        let partition = self.partition(index);
        let end = partition.log().log_end_offset();
        (partition.log_start_offset().0, partition.high_watermark().0, end.0)
    }

    /// Waits until a partition has the same batches as that of `leader`.
    pub(super) async fn caught_up(&self, leader: i32, index: i32) -> Duration {
        let partition = self.partition(index);
        let is_same = || {
            let (ours, theirs) = (partition.log(), self.leaders.partition(leader, index));
            let start = ours.local_log_start_offset().max(theirs.log.log_start_offset());
            ours.log_end_offset() == theirs.log.log_end_offset() && batches(&ours, start) == batches(&theirs.log, start)
        };
        until(&format!("{partition} equals the log of broker {leader}"), is_same).await
    }

    /// The offset of partition 0 in a checkpoint of `/a`.
    pub(super) fn checkpointed(&self, which: Checkpoint) -> Option<i64> {
        self.storage.directories()[0].files.read_checkpoint(which).unwrap().get("t", 0).map(|offset| offset.0)
    }
}
