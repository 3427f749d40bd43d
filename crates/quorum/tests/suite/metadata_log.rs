//! The metadata log over a simulated disk: its initial content, commits, snapshots and write failures.

use std::path::Path;
use std::sync::Arc;

use milena_io::{Disk, Fault, FaultKind, OpenMode, SimDisk, StepKind};
use milena_metadata::{ConfigResource, MetadataVersion, VersionedRecord};
use milena_protocol::MetadataRecord;
use milena_protocol::messages::BeginTransactionRecord;
use milena_quorum::{MetadataLog, MetadataLogOptions, QuorumError};
use milena_records::batches;
use milena_types::{BrokerId, LeaderEpoch, Offset};

use crate::common::{
    DIR, NOW, QuorumMode, at, commit, endpoint, file, format, log_options, open, producer_ids, remove_topic, reopen,
    sim, topic, topics, uuid,
};

/// Base offset, number of records, epoch and control flag of every batch of the log.
fn log_batches(disk: &Arc<dyn Disk>) -> Vec<(i64, i32, i32, bool)> {
    let bytes = file(disk, "00000000000000000000.log");
    let batch = |b: milena_records::Batch<'_>| (b.base_offset(), b.count(), b.partition_leader_epoch(), b.is_control());
    batches(&bytes).map(|b| batch(b.unwrap())).collect()
}

#[test]
fn a_new_static_quorum_starts_with_the_same_batches_as_kafka() {
    let (_, disk) = sim(QuorumMode::StaticVoters);
    let log = reopen(&disk);
    assert_eq!(log_batches(&disk), [(0, 1, 1, true), (1, 9, 1, false)]);
    assert_eq!((log.end_offset().0, log.high_watermark().0, log.epoch().0, log.kraft_version()), (10, 10, 1, 0));
    assert_eq!(log.image().features().metadata_version().level(), 33);
    assert_eq!(log.image().configs().value(&ConfigResource::default_broker(), "min.insync.replicas"), Some("1"));
    assert_eq!(
        String::from_utf8(file(&disk, "quorum-state")).unwrap(),
        r#"{"clusterId":"","leaderId":1,"leaderEpoch":1,"votedId":-1,"appliedOffset":0,"currentVoters":[{"voterId":1}],"data_version":0}"#
    );
    assert_eq!(file(&disk, "leader-epoch-checkpoint"), b"0\n1\n1 0\n");
    assert_eq!(file(&disk, "partition.metadata"), b"version: 0\ntopic_id: AAAAAAAAAAAAAAAAAAAAAQ");
    // The first batch is 91 bytes in Kafka.
    assert_eq!(batches(&file(&disk, "00000000000000000000.log")).next().unwrap().unwrap().size(), 91);
}

#[test]
fn a_fresh_dynamic_quorum_logs_its_version_and_voters_after_the_leader() {
    let (_, disk) = sim(QuorumMode::Standalone);
    let log = reopen(&disk);
    assert_eq!(log_batches(&disk), [(0, 3, 1, true), (3, 9, 1, false)]);
    assert_eq!((log.kraft_version(), log.voters().len()), (1, 1));
    assert!(
        String::from_utf8(file(&disk, "quorum-state"))
            .unwrap()
            .ends_with(r#""leaderEpoch":1,"votedId":-1,"votedDirectoryId":"AAAAAAAAAAAAAAAAAAAAAA","data_version":1}"#)
    );
    log.close().unwrap();
    // The second leader repeats neither the voters nor the bootstrap records.
    let log = reopen(&disk);
    assert_eq!(log_batches(&disk)[2..], [(12, 1, 2, true)]);
    assert_eq!((log.kraft_version(), log.epoch().0), (1, 2));
}

#[test]
fn a_kraft_version_upgrade_records_the_voter() {
    let (_, disk) = sim(QuorumMode::StaticVoters);
    let mut log = reopen(&disk);
    let local = milena_raft::Voter { endpoints: vec![endpoint()], ..log.local_voter() };
    log.raise_kraft_version(1, log.voters().with(local)).unwrap();
    assert_eq!(log.kraft_version(), 0, "not committed yet");
    let updates = commit(&mut log, &[], NOW).unwrap();
    assert!(matches!(&updates[..], [update] if update.kraft_version == 1 && update.loaded.delta.is_empty()));
    assert_eq!(log_batches(&disk)[2..], [(10, 2, 1, true)]);
    let key = log_options(Path::new(DIR)).directory_id;
    let voter =
        |log: &MetadataLog| log.voters().iter().map(|v| (v.key.directory_id, v.endpoints.clone())).collect::<Vec<_>>();
    assert_eq!((log.kraft_version(), voter(&log)), (1, vec![(key, vec![endpoint()])]));
    log.snapshot(NOW).unwrap();
    log.close().unwrap();
    let mut options = log_options(Path::new(DIR));
    options.static_voters = Default::default();
    let log = MetadataLog::open(disk, options, NOW).unwrap();
    assert_eq!((log.kraft_version(), voter(&log)), (1, vec![(key, vec![endpoint()])]));
}

#[test]
fn a_node_outside_the_voters_cannot_lead() {
    let (_, disk) = sim(QuorumMode::NoInitialControllers);
    let mut options = log_options(Path::new(DIR));
    options.static_voters = Default::default();
    let error = MetadataLog::open(disk.clone(), options.clone(), NOW).unwrap_err();
    assert!(matches!(error, QuorumError::NotAVoter { node_id: BrokerId(1), .. }), "{error}");
    options.static_voters = MetadataLogOptions::static_voter_ids([2, 3].map(BrokerId));
    let error = MetadataLog::open(disk, options, NOW).unwrap_err();
    assert!(error.to_string().contains("(voters: [2, 3])"), "{error}");
}

#[test]
fn the_layout_of_older_releases_is_read() {
    let (_, disk) = sim(QuorumMode::StaticVoters);
    let log_dir = Path::new(DIR).join("__cluster_metadata-0");
    // Older releases put the bootstrap records next to the log's directory, which they created at the first start.
    disk.rename(
        &log_dir.join("00000000000000000000-0000000000.checkpoint"),
        &Path::new(DIR).join("bootstrap.checkpoint"),
    )
    .unwrap();
    disk.remove_dir_all(&log_dir).unwrap();
    let log = reopen(&disk);
    assert_eq!(log.image().features().iter().count(), 6);
    assert_eq!(log_batches(&disk), [(0, 1, 1, true), (1, 9, 1, false)]);
}

#[test]
fn without_bootstrap_records_the_newest_metadata_version_is_written() {
    let (_, disk) = sim(QuorumMode::StaticVoters);
    disk.remove_dir_all(&Path::new(DIR).join("__cluster_metadata-0")).unwrap();
    let features: Vec<(String, i16)> =
        reopen(&disk).image().features().iter().map(|(name, level)| (name.to_owned(), level)).collect();
    assert_eq!(features, [("metadata.version".to_owned(), 33)]);
}

#[test]
fn a_metadata_version_without_transactions_starts_without_one() {
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
    format(&disk, Path::new(DIR), QuorumMode::StaticVoters, MetadataVersion::from_name("3.5").ok());
    reopen(&disk);
    assert_eq!(log_batches(&disk), [(0, 1, 1, true), (1, 1, 1, false)]);
}

#[test]
fn a_transaction_that_a_crash_left_open_is_aborted() {
    let (_, disk) = sim(QuorumMode::StaticVoters);
    let mut log = reopen(&disk);
    let begin = MetadataRecord::BeginTransaction(BeginTransactionRecord { name: None });
    commit(&mut log, &[VersionedRecord::new(begin, 0)], NOW).unwrap();
    let appended = commit(&mut log, &topic("a", uuid(1), 1), NOW).unwrap();
    assert!(appended.is_empty());
    assert_eq!(topics(&log), []);
    drop(log);
    let log = reopen(&disk);
    assert_eq!(topics(&log), []);
    assert_eq!(log_batches(&disk).len(), 6, "the leader change and the abort");
    drop(log);
    assert_eq!(topics(&reopen(&disk)), []);
}

#[test]
fn committed_records_survive_a_restart() {
    let (_, disk) = sim(QuorumMode::StaticVoters);
    let mut log = reopen(&disk);
    let appended = commit(&mut log, &topic("a", uuid(1), 3), NOW).unwrap();
    assert_eq!(log.end_offset().0, 15);
    assert_eq!(appended[0].loaded.delta.topics.created.len(), 1);
    commit(&mut log, &topic("b", uuid(2), 1), NOW).unwrap();
    commit(&mut log, &[remove_topic(uuid(2)), producer_ids(5, 1000)], NOW).unwrap();
    let image = log.image().clone();
    drop(log);
    let log = reopen(&disk);
    assert_eq!(topics(&log), [("a".to_owned(), 3)]);
    assert_eq!(log.image().topics(), image.topics());
    assert_eq!(log.image().next_producer_id(), 1000);
    assert_eq!(log.image().configs().topic("b"), None);
}

#[test]
fn a_snapshot_replaces_the_log_before_it() {
    let (_, disk) = sim(QuorumMode::Standalone);
    let mut log = reopen(&disk);
    commit(&mut log, &topic("a", uuid(1), 3), NOW).unwrap();
    let id = log.snapshot(NOW).unwrap();
    assert_eq!((id.end_offset, id.epoch), (Offset(17), LeaderEpoch(1)));
    commit(&mut log, &topic("b", uuid(2), 1), NOW).unwrap();
    let image = log.image().clone();
    log.close().unwrap();
    assert!(!file(&disk, "00000000000000000017-0000000001.checkpoint").is_empty());
    let log = reopen(&disk);
    assert_eq!(log.image().topics(), image.topics());
    assert_eq!(log.image().features(), image.features());
    assert_eq!(log.image().configs(), image.configs());
}

#[test]
fn snapshots_are_triggered_by_size_and_by_age() {
    let (_, disk) = sim(QuorumMode::StaticVoters);
    let mut options = log_options(Path::new(DIR));
    options.snapshot_max_bytes = 2000;
    let mut log = MetadataLog::open(disk, options, NOW).unwrap();
    assert_eq!(crate::common::maybe_snapshot(&mut log, NOW).unwrap(), None);
    commit(&mut log, &topic("a", uuid(1), 20), NOW).unwrap();
    assert!(crate::common::maybe_snapshot(&mut log, NOW).unwrap().is_some());
    assert_eq!(crate::common::maybe_snapshot(&mut log, NOW + 10_000_000).unwrap(), None, "nothing was appended since");
    commit(&mut log, &topic("b", uuid(2), 1), NOW).unwrap();
    assert_eq!(crate::common::maybe_snapshot(&mut log, NOW + 3_599_999).unwrap(), None);
    assert!(crate::common::maybe_snapshot(&mut log, NOW + 3_600_000).unwrap().is_some());
}

/// End offsets of the snapshots in the directory, except the bootstrap snapshot.
fn snapshots(disk: &Arc<dyn Disk>) -> Vec<i64> {
    let entries = disk.list(&Path::new(DIR).join("__cluster_metadata-0")).unwrap();
    let end = |name: &str| name.strip_suffix(".checkpoint").map(|name| name[..20].parse().unwrap());
    entries.iter().filter_map(|e| end(&e.name)).filter(|end| *end > 0).collect()
}

#[test]
fn old_snapshots_are_deleted_by_age_and_size_but_the_newest_is_kept() {
    let (_, disk) = sim(QuorumMode::StaticVoters);
    let mut options = log_options(Path::new(DIR));
    options.retention_ms = 1000;
    let mut log = MetadataLog::open(disk.clone(), options.clone(), NOW).unwrap();
    for n in 0..3 {
        commit(&mut log, &[producer_ids(1, 1000 * (n + 1))], NOW + 600 * n).unwrap();
        log.snapshot(NOW + 600 * n).unwrap();
    }
    assert_eq!(snapshots(&disk), [12, 13], "the first one is 1200 ms old");
    commit(&mut log, &[producer_ids(1, 5000)], NOW).unwrap();
    log.snapshot(NOW + 1_000_000).unwrap();
    assert_eq!(snapshots(&disk), [14]);
    drop(log);
    options.retention_bytes = 0;
    options.retention_ms = -1;
    let mut log = MetadataLog::open(disk.clone(), options, NOW).unwrap();
    log.snapshot(NOW).unwrap();
    assert_eq!(snapshots(&disk), [15]);
    assert_eq!(log.image().next_producer_id(), 5000);
}

#[test]
fn a_corrupt_snapshot_falls_back_to_an_older_one_and_the_log() {
    let (sim, disk) = sim(QuorumMode::StaticVoters);
    let mut log = reopen(&disk);
    commit(&mut log, &topic("a", uuid(1), 3), NOW).unwrap();
    log.snapshot(NOW).unwrap();
    commit(&mut log, &topic("b", uuid(2), 1), NOW).unwrap();
    let newest = log.snapshot(NOW).unwrap();
    drop(log);
    let name = format!("{DIR}/__cluster_metadata-0/{:020}-{:010}.checkpoint", newest.end_offset, newest.epoch);
    sim.flip_bit(Path::new(&name), 120, 3);
    assert_eq!(topics(&reopen(&disk)).len(), 2);
}

#[test]
fn a_corrupt_snapshot_without_the_log_before_it_is_an_error_that_names_the_file() {
    let (sim, disk) = sim(QuorumMode::StaticVoters);
    let mut log = reopen(&disk);
    commit(&mut log, &topic("a", uuid(1), 3), NOW).unwrap();
    log.snapshot(NOW).unwrap();
    drop(log);
    let dir = Path::new(DIR).join("__cluster_metadata-0");
    for name in ["00000000000000000000.log", "00000000000000000000.index", "00000000000000000000.timeindex"] {
        disk.remove_file(&dir.join(name)).unwrap();
    }
    sim.flip_bit(&dir.join("00000000000000000015-0000000001.checkpoint"), 120, 3);
    let error = open(&disk, Path::new(DIR)).unwrap_err().to_string();
    assert!(error.contains("00000000000000000015-0000000001.checkpoint"), "{error}");
}

#[test]
fn a_log_behind_its_snapshot_restarts_at_the_snapshots_end() {
    let (_, disk) = sim(QuorumMode::StaticVoters);
    let mut log = reopen(&disk);
    commit(&mut log, &topic("a", uuid(1), 3), NOW).unwrap();
    log.snapshot(NOW).unwrap();
    drop(log);
    let dir = Path::new(DIR).join("__cluster_metadata-0");
    disk.remove_file(&dir.join("00000000000000000000.log")).unwrap();
    let log = reopen(&disk);
    assert_eq!((log.log_start_offset().0, log.end_offset().0, log.epoch().0), (15, 16, 2));
    assert_eq!(topics(&log), [("a".to_owned(), 3)]);
    drop(log);
    assert_eq!(topics(&reopen(&disk)), [("a".to_owned(), 3)]);
}

#[test]
fn a_committed_record_that_contradicts_the_image_is_fatal() {
    let (_, disk) = sim(QuorumMode::StaticVoters);
    let mut log = reopen(&disk);
    assert!(matches!(commit(&mut log, &[remove_topic(uuid(1))], NOW), Err(QuorumError::Replay { .. })));
    assert!(matches!(commit(&mut log, &topic("a", uuid(1), 1), NOW), Err(QuorumError::Failed { .. })));
}

#[test]
fn a_failed_fsync_is_fatal() {
    let (sim, disk) = sim(QuorumMode::StaticVoters);
    let mut log = reopen(&disk);
    sim.fail(Fault { kind: FaultKind::Io, on: StepKind::Sync, path_contains: ".log".to_owned(), times: 1 });
    assert!(matches!(commit(&mut log, &topic("a", uuid(1), 1), NOW), Err(QuorumError::Log(_))));
    assert_eq!(topics(&log), []);
    assert!(matches!(commit(&mut log, &topic("b", uuid(2), 1), NOW), Err(QuorumError::Failed { .. })));
}

#[test]
fn the_batch_of_a_failed_fsync_reaches_the_disk_at_a_later_start() {
    let (sim, disk) = sim(QuorumMode::StaticVoters);
    let mut log = reopen(&disk);
    sim.fail(Fault { kind: FaultKind::Io, on: StepKind::Sync, path_contains: ".log".to_owned(), times: 2 });
    assert!(commit(&mut log, &topic("a", uuid(1), 1), NOW).is_err());
    drop(log);
    MetadataLog::open(Arc::clone(&disk), log_options(Path::new(DIR)), NOW).unwrap_err();

    commit(&mut reopen(&disk), &topic("b", uuid(2), 1), NOW).unwrap();
    sim.restart();
    assert_eq!(topics(&reopen(&disk)), [("a".to_owned(), 1), ("b".to_owned(), 1)]);
}

#[test]
fn a_full_disk_rejects_records_until_there_is_space() {
    let (sim, disk) = sim(QuorumMode::StaticVoters);
    let mut log = reopen(&disk);
    sim.fail(Fault { kind: FaultKind::NoSpace, on: StepKind::Write, path_contains: ".log".to_owned(), times: 1 });
    assert!(matches!(commit(&mut log, &topic("a", uuid(1), 1), NOW), Err(QuorumError::Log(e)) if e.is_disk_full()));
    assert_eq!(topics(&log), []);
    commit(&mut log, &topic("b", uuid(2), 1), NOW).unwrap();
    drop(log);
    assert_eq!(topics(&reopen(&disk)), [("b".to_owned(), 1)]);
}

#[test]
fn data_appended_by_another_process_is_not_overwritten() {
    let (_, disk) = sim(QuorumMode::StaticVoters);
    let mut log = reopen(&disk);
    commit(&mut log, &topic("first", uuid(1), 1), NOW).unwrap();
    let path = Path::new(DIR).join("__cluster_metadata-0/00000000000000000000.log");
    let foreign = disk.open(&path, OpenMode::Write).unwrap();
    foreign.write_vectored_at(&[std::io::IoSlice::new(b"foreign")], foreign.len().unwrap()).unwrap();
    let before = file(&disk, "00000000000000000000.log");
    assert!(commit(&mut log, &topic("second", uuid(2), 1), NOW).is_err());
    assert!(matches!(commit(&mut log, &topic("third", uuid(3), 1), NOW), Err(QuorumError::Failed { .. })));
    assert_eq!(file(&disk, "00000000000000000000.log"), before);
    assert_eq!(topics(&log), [("first".to_owned(), 1)]);
}

#[test]
fn thousands_of_records_are_split_into_batches() {
    let (_, disk) = sim(QuorumMode::StaticVoters);
    let mut log = reopen(&disk);
    let records = topic("a", uuid(1), 25_000);
    assert!(matches!(commit(&mut log, &records, NOW), Err(QuorumError::TooLarge { records: 25_002, .. })));
    log.append_split(&records).unwrap();
    commit(&mut log, &[], NOW).unwrap();
    assert_eq!(log.high_watermark().0, 10 + 25_002);
    assert_eq!(log_batches(&disk)[2..].iter().map(|b| b.1).collect::<Vec<_>>(), [10_000, 10_000, 5002]);
    log.snapshot(NOW).unwrap();
    drop(log);
    assert_eq!(topics(&reopen(&disk)), [("a".to_owned(), 25_000)]);
}

#[test]
fn appended_records_are_published_only_after_the_commit() {
    let (_, disk) = sim(QuorumMode::StaticVoters);
    let mut log = reopen(&disk);
    log.append(&topic("a", uuid(1), 1)).unwrap();
    assert_eq!((log.end_offset().0, log.high_watermark().0), (13, 10));
    assert!(log.load_committed().unwrap().is_empty());
    assert_eq!((topics(&log), log.snapshot(NOW).unwrap().end_offset), (vec![], Offset(10)));
    log.flush(at(NOW)).unwrap();
    assert_eq!((log.high_watermark().0, topics(&log)), (13, vec![]));
    assert_eq!(log.load_committed().unwrap().len(), 1);
    assert_eq!(topics(&log), [("a".to_owned(), 1)]);
}

#[test]
fn appends_share_a_batch_and_an_atomic_one_is_never_split() {
    let (_, disk) = sim(QuorumMode::StaticVoters);
    let mut log = reopen(&disk);
    for (id, partitions) in [(1, 3000), (2, 3000), (3, 6000)] {
        log.append(&topic(&format!("t{id}"), uuid(id), partitions)).unwrap();
        assert_eq!(log.has_full_batch(), id == 3);
    }
    assert_eq!(commit(&mut log, &[], NOW).unwrap().len(), 2);
    assert_eq!(log_batches(&disk)[2..].iter().map(|b| b.1).collect::<Vec<_>>(), [6004, 6002]);
}
