//! Partitions on a simulated disk, for unit tests.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use milena_config::{BrokerConfig, Settings};
use milena_io::SimDisk;
use milena_isr::FollowerFetch;
use milena_log::{Log, LogDirectory, OpenParams};
use milena_records::BatchBuilder;
use milena_runtime::{Env, FatalErrors};
use milena_types::{BrokerId, LeaderEpoch, Offset, PartitionEpoch};

use super::image::{id, image, topic_config};
use crate::directory::{Directory, DirectoryHealth};
use crate::partition::{CommitTicket, FetchEpochs, FetchRecorded, Flusher, Leadership, Partition, TopicIdentity};
use crate::replicas::Replicas;
use crate::settings::PartitionSettings;

/// The broker that hosts all partitions here.
pub const NODE: BrokerId = BrokerId(1);
/// Leader epoch of all partitions here.
pub const EPOCH: i32 = 3;

/// A leadership of this broker id, epoch and ISR. The replicas are the ISR.
pub fn led_by(leader: i32, epoch: i32, isr: &[i32]) -> Leadership {
    let (leader, isr) = (BrokerId::from_wire(leader), BrokerId::list_from_wire(isr).to_vec());
    Leadership {
        leader,
        leader_epoch: LeaderEpoch(epoch),
        partition_epoch: PartitionEpoch(0),
        replicas: isr.clone(),
        isr,
        lost: Vec::new(),
        is_recovering: false,
    }
}

/// The topic `t`, with a partition for each entry. An entry has the timestamps of its records, batch by batch.
pub fn topic(partitions: &[&[&[i64]]]) -> Replicas {
    topic_on(&Arc::new(SimDisk::new(0)), partitions)
}

/// As [`topic`], on this disk.
pub fn topic_on(disk: &Arc<SimDisk>, partitions: &[&[&[i64]]]) -> Replicas {
    let replicas = Replicas::default();
    let identity = Arc::new(TopicIdentity { name: "t".into(), id: id(1) });
    let partitions = (0..).zip(partitions).map(|(index, batches)| partition(disk, &identity, index, batches));
    replicas.add(partitions.collect());
    replicas
}

/// An empty partition of any topic, on a disk of its own. The topic's id ends with `last`.
pub fn partition_of(name: &str, last: u8, index: i32) -> Arc<Partition> {
    partition(&Arc::new(SimDisk::new(0)), &Arc::new(TopicIdentity { name: name.into(), id: id(last) }), index, &[])
}

/// The directory that the partitions are in.
pub(crate) fn directory(disk: &Arc<SimDisk>) -> Arc<Directory> {
    let root = Path::new("/");
    let files = LogDirectory::unlocked(Arc::<SimDisk>::clone(disk), root);
    Arc::new(Directory::new(&Env::real(), files, id(101), 0, &DirectoryHealth::new(root, &FatalErrors::default())))
}

/// The settings of a topic, with these overrides.
pub fn settings(overrides: &[(&'static str, &'static str)]) -> Arc<PartitionSettings> {
    settings_on(&Settings::new(), overrides)
}

/// As [`settings`], for a tiered topic on a broker with a store.
pub fn tiered_settings(overrides: &[(&'static str, &'static str)]) -> Arc<PartitionSettings> {
    let mut broker = Settings::new();
    broker.override_flag("remote.log.storage.system.enable=true").unwrap();
    broker.override_flag("transaction.partition.verification.enable=false").unwrap();
    settings_on(&broker, &[&[("remote.storage.enable", "true")], overrides].concat())
}

fn settings_on(broker: &Settings, overrides: &[(&'static str, &'static str)]) -> Arc<PartitionSettings> {
    // An append is committed at once, unless a test asks for a durable topic.
    let mut broker = broker.clone();
    broker.override_flag(&format!("log.flush.interval.messages={}", i64::MAX)).unwrap();
    let config = BrokerConfig::load(&broker).unwrap();
    let records = overrides.iter().map(|&(name, value)| topic_config("t", name, value));
    PartitionSettings::of_topic(&config, &image(records), "t")
}

fn partition(disk: &Arc<SimDisk>, identity: &Arc<TopicIdentity>, index: i32, batches: &[&[i64]]) -> Arc<Partition> {
    let settings = settings(&[]);
    let params = OpenParams {
        clean: true,
        recovery_point: Offset(0),
        log_start_offset: Offset(0),
        cleaned_to: Offset(0),
        now_ms: 0,
    };
    let directory = directory(disk);
    let (disk, dir) = (Arc::<SimDisk>::clone(disk), format!("/{}-{index}", identity.name));
    let (log, _) = Log::open(disk, Path::new(&dir), Arc::clone(&settings.log), params).unwrap();
    let flusher = Arc::new(Flusher::new(&Env::real()));
    let partition = Partition::new(Arc::clone(identity), index, directory, (log, Offset(0)), NODE, settings, &flusher);
    partition.apply_leadership(&led_by(1, EPOCH, &[1])).unwrap();
    let partition = Arc::new(partition);
    for timestamps in batches {
        append(&partition, timestamps);
    }
    partition
}

/// Appends a batch of records with these timestamps.
pub fn append(partition: &Arc<Partition>, timestamps: &[i64]) -> CommitTicket {
    let mut builder = BatchBuilder::new();
    for &timestamp in timestamps {
        builder.push(timestamp, None, Some(b"value"), &[]);
    }
    let mut batch = builder.build().unwrap();
    partition.append_as_leader(&mut [&mut batch], &[], 0).unwrap().1
}

/// Records a fetch of follower `id`, whose log is `log_start..offset`.
pub fn follower_fetch(partition: &Partition, id: i32, offset: i64, log_start: i64) -> FetchRecorded {
    let (id, offset, log_start) = (BrokerId(id), Offset(offset), Offset(log_start));
    let fetch = FollowerFetch { id, broker_epoch: None, is_eligible: true, offset, log_start, released: None };
    partition.record_follower_fetch(fetch, FetchEpochs::default(), Duration::ZERO, Duration::MAX).unwrap()
}

impl Partition {
    /// Lets a test change the log in any way, and publishes its start offsets.
    pub fn change_log<T>(&self, change: impl FnOnce(&mut Log) -> T) -> T {
        let mut log = self.log_mut();
        let changed = change(&mut log);
        self.publish_log_start(&mut log);
        changed
    }

    /// Lets a test change the log without the partition's knowledge.
    pub fn bare_log(&self) -> impl std::ops::DerefMut<Target = Log> {
        self.log_mut()
    }
}
