//! The metadata files of a log directory.

use std::path::Path;
use std::sync::Arc;

use crate::common::*;
use milena_io::{Disk, Fault, FaultKind, FileExt, OpenMode, RealDisk, StepKind};
use milena_log::{
    Checkpoint, CheckpointOffsets, CleanMarker, DirKind, Log, LogDirectory, LogError, MetaProperties, OpenParams,
    read_topic_id, write_topic_id,
};
use milena_types::{BrokerEpoch, BrokerId, LeaderEpoch, Offset};

fn directory() -> LogDirectory {
    LogDirectory::open(Arc::new(disk(1)), Path::new("/data")).unwrap()
}

fn content(directory: &LogDirectory, name: &str) -> String {
    let file = directory.disk().open(&directory.path().join(name), OpenMode::Read).unwrap();
    String::from_utf8(file.read_all(1 << 20).unwrap()).unwrap()
}

#[test]
fn checkpoints_are_kafkas_text_and_survive_a_power_loss() {
    let disk = disk(1);
    let directory = LogDirectory::open(Arc::new(disk.clone()), Path::new("/data")).unwrap();
    assert_eq!(directory.read_checkpoint(Checkpoint::LogStart).unwrap(), CheckpointOffsets::default());
    let mut offsets = CheckpointOffsets::default();
    offsets.insert("b", 0, Offset(7));
    offsets.insert("a", 12, Offset(1 << 40));
    directory.write_checkpoint(Checkpoint::RecoveryPoint, &offsets).unwrap();
    disk.restart();
    let directory = LogDirectory::open(Arc::new(disk), Path::new("/data")).unwrap();
    assert_eq!(content(&directory, "recovery-point-offset-checkpoint"), "0\n2\na 12 1099511627776\nb 0 7\n");
    let read = directory.read_checkpoint(Checkpoint::RecoveryPoint).unwrap();
    assert_eq!((&read, read.get("a", 12), read.get("a", 0)), (&offsets, Some(Offset(1 << 40)), None));
    directory.create_checkpoints(&Checkpoint::ALL).unwrap();
    assert_eq!(directory.read_checkpoint(Checkpoint::Cleaner).unwrap(), CheckpointOffsets::default());
    directory.write_checkpoint(Checkpoint::RecoveryPoint, &CheckpointOffsets::default()).unwrap();
    assert_eq!(content(&directory, "recovery-point-offset-checkpoint"), "0\n0\n");
}

#[test]
fn the_clean_marker_is_taken_once() {
    let directory = directory();
    assert_eq!(directory.take_clean_marker().unwrap(), None);
    directory.write_clean_marker(Some(BrokerEpoch(14))).unwrap();
    assert_eq!(content(&directory, ".kafka_cleanshutdown"), "{\"version\":0,\"brokerEpoch\":14}");
    assert_eq!(directory.take_clean_marker().unwrap(), Some(CleanMarker { broker_epoch: Some(BrokerEpoch(14)) }));
    assert_eq!(directory.take_clean_marker().unwrap(), None);
    directory.disk().open(&directory.path().join(".kafka_cleanshutdown"), OpenMode::Create).unwrap();
    assert_eq!(directory.take_clean_marker().unwrap(), Some(CleanMarker { broker_epoch: None }));
}

#[test]
fn a_locked_directory_is_rejected_until_it_is_unlocked() {
    for disk in [Arc::new(disk(1)) as Arc<dyn Disk>, Arc::new(RealDisk::new())] {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("data");
        let directory = LogDirectory::open(Arc::clone(&disk), &path).unwrap();
        assert!(matches!(LogDirectory::open(Arc::clone(&disk), &path), Err(LogError::Locked { .. })));
        directory.unlock().unwrap();
        assert_eq!(disk.metadata(&path.join(".lock")).unwrap(), None);
        LogDirectory::open(disk, &path).unwrap();
    }
}

#[test]
fn partitions_are_listed_and_other_directories_rejected() {
    let directory = directory();
    for name in ["t-1", "__cluster_metadata-0", "remote-log-index-cache", "u-0.00ff-delete"] {
        directory.disk().create_dir(&directory.path().join(name)).unwrap();
    }
    let partitions = directory.partitions().unwrap();
    let found: Vec<_> =
        partitions.iter().map(|dir| (dir.name.topic.as_str(), dir.name.partition, dir.name.kind)).collect();
    assert_eq!(found, [("t", 1, DirKind::Current), ("u", 0, DirKind::Delete)]);
    directory.disk().create_dir(&directory.path().join("lost+found")).unwrap();
    assert!(matches!(directory.partitions(), Err(LogError::BadFile { .. })));
}

#[test]
fn meta_properties_are_written_and_read() {
    let directory = directory();
    assert_eq!(directory.meta_properties().unwrap(), None);
    let meta = MetaProperties {
        version: 1,
        cluster_id: Some("MkU3OEVBNTcwNTJENDM2Qg".to_owned()),
        node_id: Some(BrokerId(1)),
        directory_id: Some("VUK78uoJyllVz-GqkcCBCA".to_owned()),
    };
    directory.write_meta_properties(&meta, 0).unwrap();
    assert_eq!(directory.meta_properties().unwrap(), Some(meta));
}

#[test]
fn the_topic_id_is_kept_beside_the_log() {
    let disk = disk(1);
    let dir = Path::new("/data");
    assert_eq!(read_topic_id(&disk, dir).unwrap(), None);
    write_topic_id(&disk, dir, "AAAAAAAAAAAAAAAAAAAAAQ").unwrap();
    let text = disk.open(&dir.join("partition.metadata"), OpenMode::Read).unwrap().read_all(100).unwrap();
    assert_eq!(text, b"version: 0\ntopic_id: AAAAAAAAAAAAAAAAAAAAAQ");
    assert_eq!(read_topic_id(&disk, dir).unwrap().as_deref(), Some("AAAAAAAAAAAAAAAAAAAAAQ"));
    for id in ["", "AAAAAAAAAAAAAAAAAAAAAA", "AAAAAAAAAAAAAAAAAAAA=="] {
        assert!(write_topic_id(&disk, dir, id).is_err(), "{id}");
    }
}

#[test]
fn a_linked_partition_loses_its_segments_and_its_link_as_in_kafka() {
    let temp = tempfile::tempdir().unwrap();
    let (target, data) = (temp.path().join("elsewhere"), temp.path().join("data"));
    let directory = LogDirectory::open(Arc::new(RealDisk::new()), &data).unwrap();
    std::fs::create_dir_all(target.join("sub")).unwrap();
    let segment = ["log", "index", "timeindex", "txnindex", "snapshot"].map(|suffix| format!("{:020}.{suffix}", 5));
    for name in segment.iter().map(String::as_str).chain(["note.txt", "partition.metadata", "sub/f"]) {
        std::fs::write(target.join(name), "x").unwrap();
    }
    for (link, to) in [("t-0.00ff-delete", &target), ("u-0.00ff-delete", &temp.path().join("gone"))] {
        std::os::unix::fs::symlink(to, data.join(link)).unwrap();
        directory.remove_partition(&data.join(link)).unwrap();
        assert!(!data.join(link).is_symlink());
    }
    let left: Vec<_> = directory.disk().list(&target).unwrap().into_iter().map(|entry| entry.name).collect();
    assert_eq!(left, ["note.txt", "partition.metadata", "sub"]);
}

/// One append that spans three segments runs out of descriptors from each of its steps on, its rollback included.
#[test]
fn an_append_without_descriptors_leaves_nothing_visible_and_succeeds_later() {
    let kinds = [StepKind::Truncate, StepKind::Sync, StepKind::SyncDir];
    let sent = |sequence| sent_by(7, 0, sequence, batch(1, 1500, 10));
    let append_five = |log: &mut Log| {
        let mut batches: Vec<_> = (1..6).map(sent).collect();
        log.append(&mut batches.iter_mut().map(Vec::as_mut_slice).collect::<Vec<_>>(), &[], LeaderEpoch(0), 0)
    };
    let mut failures = 0;
    for (step, also) in (1..30).flat_map(|step| kinds.map(|kind| (step, kind))) {
        let disk = disk(1);
        let (mut log, _) = open(&disk, &small(), true, 0);
        append(&mut log, sent(0));
        disk.fail_at(Some((disk.steps() + step, FaultKind::OutOfFiles)));
        disk.fail(Fault { kind: FaultKind::OutOfFiles, on: also, path_contains: String::new(), times: u64::MAX });
        let Err(error) = append_five(&mut log) else { continue };
        failures += 1;
        assert!(error.is_out_of_files() && !log.is_poisoned(), "step {step}, {also:?}: {error}");
        assert_eq!(read_from(&log, 0, 1 << 20).len(), sent(0).len(), "step {step}, {also:?}");
        disk.clear_faults();
        disk.fail_at(None);
        let appended = append_five(&mut log).unwrap();
        assert_eq!((appended.first_offset, appended.last_offset, appended.rejected.len()), (Offset(1), Offset(5), 0));
        log.close().unwrap();
        let (log, _) = open(&disk, &small(), false, 0);
        assert_eq!((log.log_end_offset(), read_from(&log, 0, 1 << 20).len()), (Offset(6), 6 * sent(0).len()));
    }
    assert!(failures > 20, "{failures}");
}

#[test]
fn threads_close_all_logs_durably_but_the_one_that_fails() {
    let disk = disk(1);
    let directory = LogDirectory::open(Arc::new(disk.clone()), Path::new("/data")).unwrap();
    let path = |index| directory.path().join(format!("t-{index}"));
    let zero = Offset::ZERO;
    let params = OpenParams { clean: true, recovery_point: zero, log_start_offset: zero, cleaned_to: zero, now_ms: 0 };
    let open = |index| Log::open(Arc::new(disk.clone()), &path(index), Arc::default(), params).unwrap().0;
    let mut logs = Vec::from_iter((0..700).map(open));
    (1..).zip(&mut logs).for_each(|(count, log)| _ = append(log, batch(count, 10, 0)));
    disk.fail(Fault { kind: FaultKind::Io, on: StepKind::Write, path_contains: "t-400/".to_owned(), times: 1 });
    assert!(directory.close_logs(&mut Vec::from_iter(&mut logs), 3).is_err());
    for (index, log) in (0..).zip(&logs) {
        let has_snapshot = disk.list_durable(&path(index)).contains(&format!("{:020}.snapshot", index + 1));
        assert_eq!([log.recovery_point() == Offset(index + 1), has_snapshot], [index != 400; 2], "{index}");
    }
}
