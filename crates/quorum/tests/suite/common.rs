//! Test helpers that format a directory and open its metadata log.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use milena_io::{Disk, FileExt, OpenMode, SimDisk};
use milena_metadata::{MetadataVersion, Update, VersionedRecord, bootstrap_features};
use milena_protocol::messages::{
    ConfigRecord, FeatureLevelRecord, PartitionRecord, ProducerIdsRecord, RemoveTopicRecord, TopicRecord,
};
use milena_protocol::{MetadataRecord, Uuid};
use milena_quorum::{
    KRAFT_VERSIONS, MetadataLog, MetadataLogOptions, Now, QuorumError, SnapshotId, write_bootstrap_snapshot,
};
use milena_raft::{ReplicaKey, Voter, VoterEndpoint, VoterSet};
use milena_types::BrokerId;

pub(crate) const NOW: i64 = 1_796_068_410_000;

/// How the voters are found, as in `storage format`.
#[derive(Clone, Copy)]
pub(crate) enum QuorumMode {
    StaticVoters,
    Standalone,
    NoInitialControllers,
}

pub(crate) fn endpoint() -> VoterEndpoint {
    VoterEndpoint { name: "CONTROLLER".to_owned(), host: "127.0.0.1".to_owned(), port: 29093 }
}

/// Writes the bootstrap snapshot of node 1.
pub(crate) fn format(disk: &Arc<dyn Disk>, dir: &Path, mode: QuorumMode, release: Option<MetadataVersion>) {
    let key = ReplicaKey { id: BrokerId(1), directory_id: uuid(9) };
    let voter = Voter { key, endpoints: vec![endpoint()], kraft_versions: KRAFT_VERSIONS };
    let (kraft_version, voters) = match mode {
        QuorumMode::StaticVoters => (0, None),
        QuorumMode::Standalone => (1, Some(VoterSet::new([voter]))),
        QuorumMode::NoInitialControllers => (1, None),
    };
    let records = bootstrap_features(release, &BTreeMap::new()).unwrap().into_iter().map(|(name, feature_level)| {
        VersionedRecord::new(FeatureLevelRecord { name: name.into(), feature_level }.into(), 0)
    });
    write_bootstrap_snapshot(&**disk, dir, kraft_version, voters, records, NOW).unwrap();
}

pub(crate) fn log_options(dir: &Path) -> MetadataLogOptions {
    MetadataLogOptions::new(dir.to_owned(), BrokerId(1), uuid(9), MetadataLogOptions::static_voter_ids([BrokerId(1)]))
}

pub(crate) fn open(disk: &Arc<dyn Disk>, dir: &Path) -> Result<MetadataLog, QuorumError> {
    MetadataLog::open(disk.clone(), log_options(dir), NOW)
}

/// The time for an only voter, which has no timeouts.
pub(crate) fn at(wall_ms: i64) -> Now {
    Now { monotonic: Duration::ZERO, wall_ms }
}

/// Appends, flushes and loads records.
pub(crate) fn commit(
    log: &mut MetadataLog,
    records: &[VersionedRecord<'_>],
    now_ms: i64,
) -> Result<Vec<Update>, QuorumError> {
    log.append(records)?;
    let flushed = log.flush(at(now_ms));
    let updates = log.load_committed()?;
    flushed.map(|()| updates)
}

pub(crate) fn uuid(n: u64) -> Uuid {
    let mut bytes = [0x42; 16];
    bytes[8..].copy_from_slice(&n.to_be_bytes());
    Uuid::from_bytes(bytes)
}

/// A new topic with partitions led by broker 1, and one configuration.
pub(crate) fn topic(name: &str, id: Uuid, partitions: i32) -> Vec<VersionedRecord<'static>> {
    let mut records = vec![
        VersionedRecord::new(MetadataRecord::Topic(TopicRecord { name: name.to_owned().into(), topic_id: id }), 0),
        config(name, "retention.ms", "1000"),
    ];
    for partition_id in 0..partitions {
        let record = PartitionRecord {
            partition_id,
            topic_id: id,
            replicas: vec![1].into(),
            isr: vec![1].into(),
            leader: 1,
            leader_epoch: 0,
            partition_epoch: 0,
            directories: vec![uuid(9)].into(),
            ..PartitionRecord::default()
        };
        records.push(VersionedRecord::new(MetadataRecord::Partition(record), 2));
    }
    records
}

pub(crate) fn config(topic: &str, name: &str, value: &str) -> VersionedRecord<'static> {
    let record = ConfigRecord {
        resource_type: 2,
        resource_name: topic.to_owned().into(),
        name: name.to_owned().into(),
        value: Some(value.to_owned().into()),
    };
    VersionedRecord::new(MetadataRecord::Config(record), 0)
}

pub(crate) fn remove_topic(id: Uuid) -> VersionedRecord<'static> {
    VersionedRecord::new(MetadataRecord::RemoveTopic(RemoveTopicRecord { topic_id: id }), 0)
}

pub(crate) fn producer_ids(broker_epoch: i64, next_producer_id: i64) -> VersionedRecord<'static> {
    let record = ProducerIdsRecord { broker_id: 1, broker_epoch, next_producer_id };
    VersionedRecord::new(MetadataRecord::ProducerIds(record), 0)
}

/// Names of all topics, with their numbers of partitions.
pub(crate) fn topics(log: &MetadataLog) -> Vec<(String, usize)> {
    log.image().topics().iter().map(|t| (t.name.to_string(), t.partitions.len())).collect()
}

pub(crate) const DIR: &str = "/d";

pub(crate) fn sim(mode: QuorumMode) -> (SimDisk, Arc<dyn Disk>) {
    let sim = SimDisk::new(11);
    let disk: Arc<dyn Disk> = Arc::new(sim.clone());
    format(&disk, Path::new(DIR), mode, None);
    (sim, disk)
}

pub(crate) fn reopen(disk: &Arc<dyn Disk>) -> MetadataLog {
    open(disk, Path::new(DIR)).unwrap()
}

pub(crate) fn file(disk: &Arc<dyn Disk>, name: &str) -> Vec<u8> {
    let path = Path::new(DIR).join("__cluster_metadata-0").join(name);
    disk.open(&path, OpenMode::Read).unwrap().read_all(1 << 30).unwrap()
}

pub(crate) fn maybe_snapshot(log: &mut MetadataLog, now_ms: i64) -> Result<Option<SnapshotId>, QuorumError> {
    log.is_snapshot_due(now_ms).then(|| log.snapshot(now_ms)).transpose()
}
