//! Failures of one log directory out of two, by each kind of operation.

mod background_flush;
mod deletions;
mod mirror;
mod moves;
mod small_files;
mod space;
mod steps;
mod tiered;

use std::path::{Path, PathBuf};
use std::pin::pin;
use std::task::{Context, Waker};

use milena_io::{Fault, FaultKind, SimClock, SimDisk, StepKind};
use milena_metadata::directory_unassigned;
use milena_protocol::messages::{FeatureLevelRecord, RegisterBrokerRecord};
use milena_protocol::{ErrorCode, Uuid};
use milena_records::BatchBuilder;
use milena_runtime::Fatal;
use milena_types::{BrokerEpoch, Offset};

use super::*;
use crate::partition::{AppendError, Isolation, Partition, TopicIdentity};
use crate::testing::image::{id, image, topic};
use crate::testing::partitions::{NODE, led_by, settings};

const DIRS: [&str; 3] = ["/a", "/b", "/c"];

/// Three directories, the metadata log in the first, and a partition of the topic `t` in each.
struct Node {
    disk: SimDisk,
    storage: Storage,
    replicas: Replicas,
}

/// Locks the directories. Those in `broken` are unusable.
fn lock(disk: &SimDisk, broken: &[&str]) -> Result<Storage, LogError> {
    milena_testkit::wait::arm_watchdog();

    let id = |dir: &str, at| match broken.contains(&dir) {
        true => Err(LogError::BadFile { path: dir.into(), reason: "broken".into() }),
        false => Ok(id(at)),
    };
    let directories = DIRS.into_iter().zip(101..).map(|(dir, at)| (PathBuf::from(dir), id(dir, at))).collect();
    Storage::lock(
        &Env::threaded(Arc::new(SimClock::new(0)), Arc::new(disk.clone())),
        NODE,
        directories,
        Path::new(DIRS[0]),
    )
}

/// Opens partitions of `t`, each assigned to a directory. Returns the open ones, with their directories and end
/// offsets, and the offline ones.
fn open(storage: &Storage, partitions: &[(i32, Uuid)]) -> (Vec<(i32, usize, i64)>, Vec<i32>) {
    open_with(storage, partitions, &[])
}

fn open_with(
    storage: &Storage,
    partitions: &[(i32, Uuid)],
    configs: &[(&'static str, &'static str)],
) -> (Vec<(i32, usize, i64)>, Vec<i32>) {
    storage.scan_log_dirs().unwrap();
    storage.take_clean_markers();
    let topic = Arc::new(TopicIdentity { name: "t".into(), id: id(1) });
    let requested = |&(index, directory)| {
        let (topic, settings) = (Arc::clone(&topic), settings(configs));
        AssignedReplica { topic, index, leadership: led_by(1, 0, &[1]), settings, directory }
    };
    let opened = storage.open_all(partitions.iter().map(requested).collect(), 2).unwrap();
    let place = |it: &Arc<Partition>| (it.index, it.directory().index(), it.high_watermark().0);
    let mut open: Vec<_> = opened.partitions.iter().map(place).collect();
    open.sort_unstable();
    let mut offline: Vec<_> = opened.offline.iter().map(|(_, index)| *index).collect();
    offline.sort_unstable();
    (open, offline)
}

impl Node {
    /// Shuts down and returns the disk.
    fn stop(self) -> SimDisk {
        self.storage.close(&self.replicas, BrokerEpoch(5)).unwrap();
        self.disk
    }

    fn new() -> Self {
        Self::with_seed(7)
    }

    fn with_seed(seed: u64) -> Self {
        let disk = SimDisk::new(seed);
        let storage = lock(&disk, &[]).unwrap();
        storage.take_clean_markers();
        let node = Self { disk, storage, replicas: Replicas::default() };
        node.replicas.add((0..3).map(|index| Arc::new(node.create("t", index).unwrap())).collect());
        (0..3).for_each(|index| node.append(index).unwrap());
        node
    }

    fn create(&self, topic: &str, index: i32) -> Result<Partition, LogError> {
        let topic = Arc::new(TopicIdentity { name: topic.into(), id: id(topic.len() as u8) });
        let directory = directory_unassigned();
        self.storage.create(&AssignedReplica {
            topic,
            index,
            leadership: led_by(1, 0, &[1]),
            settings: settings(&[]),
            directory,
        })
    }

    fn append(&self, index: i32) -> Result<(), AppendError> {
        let mut builder = BatchBuilder::new();
        builder.push(0, None, Some(b"value"), &[]);
        let mut batch = builder.build().unwrap();
        self.partition(index).append_as_leader(&mut [&mut batch], &[], 0).map(|_| ())
    }

    fn partition(&self, index: i32) -> Arc<Partition> {
        Arc::clone(self.replicas.topics().by_name("t").unwrap().partition(index).unwrap())
    }

    fn fail(&self, kind: FaultKind, on: StepKind, path_contains: &str) {
        self.disk.fail(Fault { kind, on, path_contains: path_contains.to_owned(), times: u64::MAX });
    }

    fn has_changed(&self) -> bool {
        pin!(self.storage.changed()).poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    fn offline(&self) -> Vec<usize> {
        (0..3).filter(|&at| self.storage.directories()[at].is_offline()).collect()
    }

    fn fatal(&self) -> Option<Fatal> {
        self.storage.env().fatal().check().err()
    }
}

#[test]
fn partitions_are_put_where_the_fewest_are_and_an_offline_directory_gets_none() {
    let node = Node::new();
    let at = |index| node.partition(index).directory().index();
    assert_eq!([at(0), at(1), at(2)], [0, 1, 2]);
    node.fail(FaultKind::Io, StepKind::Create, "/b/u-0");
    node.storage.directories()[0].partitions.store(9, Ordering::Relaxed);
    let created: Vec<usize> = (0..2).map(|index| node.create("u", index).unwrap().directory().index()).collect();
    assert_eq!((created, node.offline()), (vec![2, 2], vec![1]));
}

#[test]
fn the_directories_of_new_partitions_are_collected_without_a_report_for_each() {
    let node = Node::new();
    assert!(!node.has_changed());
    assert_eq!(node.storage.take_assignments().len(), 3);
}

#[test]
fn a_failed_write_takes_its_directory_offline_and_the_others_continue() {
    let node = Node::new();
    node.fail(FaultKind::Io, StepKind::Write, "/b/");
    assert!(node.append(1).is_err());
    assert_eq!((node.offline(), node.fatal()), (vec![1], None));
    assert!(node.append(0).is_ok() && node.append(2).is_ok());
    node.disk.clear_faults();
    assert!(
        matches!(node.append(1), Err(AppendError::Log(LogError::Offline { .. }))),
        "nothing is acknowledged afterwards"
    );
}

#[test]
fn a_failed_read_takes_its_directory_offline() {
    let node = Node::new();
    let partition = node.partition(1);
    // More batches than the log caches positions for.
    (0..100).for_each(|_| node.append(1).unwrap());
    node.fail(FaultKind::Io, StepKind::Read, "/b/");
    assert!(partition.read(Offset(0), 1 << 20, true, Isolation::Uncommitted).is_err());
    assert_eq!(node.offline(), [1]);
    assert!(matches!(partition.read(Offset(1), 1 << 20, true, Isolation::Uncommitted), Err(LogError::Offline { .. })));
}

#[test]
fn a_checkpoint_or_a_fsync_that_fails_takes_its_directory_offline() {
    for (step, path) in [
        (StepKind::Write, "/b/recovery-point"),
        (StepKind::Sync, "/b/recovery-point"),
        (StepKind::Rename, "/b/recovery-point"),
        (StepKind::SyncDir, "/b"),
        (StepKind::Sync, "/b/t-1/partition.metadata"),
    ] {
        let node = Node::new();
        node.fail(FaultKind::Io, step, path);
        node.storage.sync_created();
        let _ = node.storage.checkpoint(&node.replicas, Checkpoint::RecoveryPoint);
        assert_eq!(node.offline(), [1], "{step:?} of {path}");
    }
}

#[test]
fn many_new_partitions_are_created_durable_by_one_fsync_for_each_directory_that_has_some() {
    let node = Node::new();
    node.storage.sync_created();
    node.storage.directories()[0].partitions.store(1000, Ordering::Relaxed);
    let created: Vec<PathBuf> = (0..200).map(|index| node.create("u", index).unwrap().log().dir().to_owned()).collect();
    let before = node.disk.steps();
    node.storage.sync_created();
    assert_eq!(node.disk.steps() - before, 2);
    node.disk.restart();
    assert!(created.iter().all(|dir| milena_log::read_topic_id(&node.disk, dir).unwrap().is_some()));
}

#[test]
fn a_full_disk_takes_nothing_offline_and_appends_succeed_when_there_is_space() {
    let node = Node::new();
    node.fail(FaultKind::NoSpace, StepKind::Write, "/b/");
    assert!(node.append(1).is_err());
    assert!(node.storage.checkpoint(&node.replicas, Checkpoint::HighWatermark).is_err());
    assert!(node.partition(1).read(Offset(0), 1 << 20, true, Isolation::Uncommitted).unwrap().is_some());
    assert_eq!(node.offline(), [0; 0]);
    node.disk.clear_faults();
    assert!(node.append(1).is_ok());
}

#[test]
fn partitions_of_a_failed_directory_return_a_storage_error() {
    let node = Node::new();
    let partition = node.partition(1);
    node.fail(FaultKind::Io, StepKind::Write, "/b/");
    let _ = node.append(1);
    assert_eq!(node.storage.offline_ids(), [id(102)]);
    assert!(node.storage.handle_failed_directories(&node.replicas, &Image::default()));
    assert!(!node.storage.handle_failed_directories(&node.replicas, &Image::default()));
    let topics = node.replicas.topics();
    let topic = topics.by_name("t").unwrap();
    let error = |index| topic.replica(index).err();
    assert_eq!([error(0), error(1), error(2)], [None, Some(ErrorCode::KAFKA_STORAGE_ERROR), None]);
    assert_eq!(error(3), Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
    assert!(partition.is_retired());
    assert_eq!(partition.retired_error(), ErrorCode::KAFKA_STORAGE_ERROR);
}

#[test]
fn a_replica_that_the_metadata_has_elsewhere_is_reported_lost_with_its_directory() {
    // The metadata has every partition in `/a`.
    let image = image(topic("t", 1, &[&[1], &[1], &[1]]));
    let reported = |failed: usize| {
        let node = Node::new();
        node.storage.take_assignments();
        node.storage.directories()[failed].fail(&"broken");
        node.storage.handle_failed_directories(&node.replicas, &image);
        node.storage.take_assignments().iter().map(|it| (it.index, it.directory)).collect::<Vec<_>>()
    };
    assert_eq!((reported(0), reported(1)), (vec![], vec![(1, directory_lost())]));
}

#[test]
fn a_failed_directory_gets_neither_checkpoints_nor_the_clean_marker() {
    let node = Node::new();
    node.fail(FaultKind::Io, StepKind::Write, "/b/t-1");
    let _ = node.append(1);
    node.disk.clear_faults();
    node.replicas.take_offline();
    let Node { disk, storage, replicas } = node;
    storage.close(&replicas, BrokerEpoch(5)).unwrap();
    let read = |path: &str| milena_log::read_file(&disk, Path::new(path)).unwrap();
    assert!(read("/a/.kafka_cleanshutdown").is_some() && read("/c/.kafka_cleanshutdown").is_some());
    assert_eq!(read("/b/.kafka_cleanshutdown"), None);
    assert_eq!(read("/b/recovery-point-offset-checkpoint").as_deref(), Some(&b""[..]));
    assert_eq!(read("/c/recovery-point-offset-checkpoint").as_deref(), Some(&b"0\n1\nt 2 1\n"[..]));
}

#[test]
fn a_directory_that_fails_to_close_costs_no_other_its_clean_marker() {
    let files = ["t-", "recovery-point", "replication-offset", "log-start-offset", ".kafka_cleanshutdown"];
    for (failing, file) in DIRS.into_iter().flat_map(|dir| files.map(|file| (dir, file))) {
        // Only an I/O error takes the directory offline.
        for kind in [FaultKind::Io, FaultKind::NoSpace] {
            let node = Node::new();
            node.fail(kind, StepKind::Write, &format!("{failing}/{file}"));
            let case = format!("{kind:?} in {failing}/{file}");
            assert!(node.storage.close(&node.replicas, BrokerEpoch(5)).is_err(), "{case}");

            for dir in DIRS {
                let marker = node.disk.metadata(&Path::new(dir).join(".kafka_cleanshutdown")).unwrap();
                assert_eq!(marker.is_some(), dir != failing, "{dir} after {case}");
            }
        }
    }
}

#[test]
fn losing_the_metadata_directory_or_the_last_one_is_fatal() {
    let node = Node::new();
    node.fail(FaultKind::Io, StepKind::Write, "/a/t-0");
    let _ = node.append(0);
    assert_eq!(node.fatal(), Some(Fatal::Metadata { dir: "/a".into() }));
    let directories = vec![(PathBuf::from("/x"), Ok(id(1))), (PathBuf::from("/y"), Ok(id(2)))];
    let disk = Arc::new(SimDisk::new(8));
    let storage =
        Storage::lock(&Env::threaded(Arc::new(SimClock::new(0)), disk), NODE, directories, Path::new("/z")).unwrap();
    storage.directories()[0].fail(&"broken");
    assert_eq!(storage.env().fatal().check().err(), None);
    storage.directories()[1].fail(&"broken");
    assert_eq!(storage.env().fatal().check().err(), Some(Fatal::All { last: "/y".into() }));
}

const T: [(i32, u8); 3] = [(0, 101), (1, 102), (2, 103)];

#[test]
fn a_directory_that_is_broken_at_the_start_leaves_its_partitions_offline() {
    let disk = Node::new().stop();
    let storage = lock(&disk, &["/b"]).unwrap();
    assert_eq!(storage.env().fatal().check().err(), None);
    let requested = T.map(|(index, at)| (index, id(at)));
    assert_eq!(open(&storage, &requested), (vec![(0, 0, 1), (2, 2, 1)], vec![1]));
    assert_eq!(storage.previous_broker_epoch(), None);
    assert!(lock(&Node::new().stop(), &["/a"]).unwrap().env().fatal().check().err().is_some(), "that of the metadata");
    assert!(lock(&Node::new().stop(), &DIRS).unwrap().env().fatal().check().err().is_some(), "all of them");
}

#[test]
fn a_directory_that_can_not_be_read_at_the_start_leaves_its_partitions_offline() {
    for (step, path) in [(StepKind::Read, "/b/"), (StepKind::Remove, "/b/.kafka_clean"), (StepKind::Rename, "/b/t-1")] {
        let disk = Node::new().stop();
        let storage = lock(&disk, &[]).unwrap();
        disk.fail(Fault { kind: FaultKind::Io, on: step, path_contains: path.into(), times: u64::MAX });
        // Partition 1 as found, and of another topic.
        let requested: Vec<_> = T.into_iter().filter(|(index, _)| step != StepKind::Rename || *index != 1).collect();
        let requested: Vec<_> = requested.into_iter().map(|(index, at)| (index, id(at))).collect();
        let (opened, offline) = open(&storage, &requested);
        assert_eq!(opened, [(0, 0, 1), (2, 2, 1)], "{step:?}");
        assert_eq!(offline.len(), requested.len() - 2);
        assert!(storage.directories()[1].is_offline());
    }
}

#[test]
fn a_missing_partition_is_created_in_its_assigned_directory_unless_one_is_offline() {
    let disk = Node::new().stop();
    let storage = lock(&disk, &[]).unwrap();
    let requested = [(0, id(101)), (1, id(102)), (2, id(103)), (3, id(103)), (4, id(99))];
    let (opened, offline) = open(&storage, &requested);
    assert_eq!((opened[3], opened[4].2, offline), ((3, 2, 0), 0, vec![]));
    drop(storage);
    disk.kill_process();
    let storage = lock(&disk, &["/c"]).unwrap();
    assert_eq!(open(&storage, &[(0, id(101)), (7, id(101))]), (vec![(0, 0, 1)], vec![7]));
}

#[test]
fn a_failed_scan_leaves_the_clean_markers() {
    let rejected = |dir: &str| {
        let disk = Node::new().stop();
        disk.create_dir(Path::new(dir)).unwrap();
        let storage = lock(&disk, &[]).unwrap();
        let rejected = storage.scan_log_dirs().unwrap_err().to_string();
        storage.unlock();
        for dir in DIRS {
            assert!(disk.metadata(&Path::new(dir).join(".kafka_cleanshutdown")).unwrap().is_some());
        }
        rejected
    };
    assert!(rejected("/a/t-1").contains("/a/t-1 and /b/t-1 are one partition"));
    assert!(rejected("/c/photos").contains("/c/photos"));
    assert!(rejected("/c/__cluster_metadata-0").contains("the metadata log belongs into /a"));
}

#[test]
fn a_cordoned_directory_gets_no_partitions_unless_all_are() {
    let node = Node::new();
    node.storage.cordon(&["/a".into(), "/b".into()]);
    assert!(node.has_changed());
    assert_eq!(node.storage.cordoned_ids(), [id(101), id(102)]);
    let created = |index| node.create("u", index).unwrap().directory().index();
    assert_eq!([created(0), created(1)], [2, 2]);
    node.storage.cordon(&["*".into()]);
    assert_eq!([created(2), created(3)], [0, 1]);
}

#[test]
fn a_directory_that_is_cordoned_after_it_was_requested_gets_no_partition() {
    let node = Node::new();
    let request = MoveRequest { topic: "u".into(), index: 0, directory: "/c".into() };
    assert_eq!(node.storage.alter_directories(&node.replicas, &[request]), [ErrorCode::REPLICA_NOT_AVAILABLE]);
    node.storage.cordon(&["/c".into()]);
    assert_eq!(node.create("u", 0).unwrap().directory().index(), 0);
}

#[test]
fn a_cordon_counts_once_the_directory_takes_no_partitions() {
    const WITH_CORDONS: i16 = 30;
    let node = Node::new();
    let effective = |feature_level, recorded: &[u8]| {
        let registration = RegisterBrokerRecord {
            broker_id: NODE.0,
            log_dirs: [101, 102, 103].map(id).to_vec().into(),
            cordoned_log_dirs: Some(recorded.iter().copied().map(id).collect()),
            ..Default::default()
        };
        let version = FeatureLevelRecord { name: "metadata.version".into(), feature_level };
        node.storage.effective_cordons(&image([version.into(), registration.into()]))
    };

    node.storage.cordon(&["/b".into()]);
    assert_eq!(effective(WITH_CORDONS, &[]), [1]);
    assert_eq!(effective(WITH_CORDONS - 1, &[]), [0; 0]);

    node.storage.cordon(&["*".into()]);
    assert_eq!(effective(WITH_CORDONS, &[]), [0; 0]);
    assert_eq!(effective(WITH_CORDONS, &[101, 102, 103]), [0, 1, 2]);

    node.storage.directories()[1].fail(&"broken");
    assert_eq!(effective(WITH_CORDONS, &[101, 103]), [0, 2]);
    node.storage.cordon(&[]);
    assert_eq!(effective(WITH_CORDONS, &[101, 103]), [0; 0]);
}

#[test]
fn two_directories_are_given_back_when_a_third_is_another_process() {
    let disk = SimDisk::new(3);
    let held = LogDirectory::open(Arc::new(disk.clone()), Path::new("/c")).unwrap();
    assert!(matches!(lock(&disk, &[]), Err(LogError::Locked { .. })));
    drop(held);
    assert!(lock(&disk, &[]).is_ok());
}

/// A retry of the record would be acknowledged at once.
#[test]
fn a_start_after_a_kill_or_a_failed_fsync_syncs_the_records_that_it_has_found() {
    for (seed, has_failed) in (0..8).zip([false, true].into_iter().cycle()) {
        let node = Node::with_seed(seed);
        node.disk.sync_dir(Path::new("/")).unwrap();
        node.storage.sync_created();
        if has_failed {
            let fault = Fault { kind: FaultKind::Io, on: StepKind::Sync, path_contains: "t-0/0".into(), times: 1 };
            node.disk.fail(fault);
            node.partition(0).flush(true).unwrap_err();
        }
        let directory = node.partition(0).directory().id;
        let Node { disk, storage, replicas } = node;
        drop((storage, replicas));

        let durable = [("flush.messages", "1")];
        assert_eq!(open_with(&lock(&disk, &[]).unwrap(), &[(0, directory)], &durable).0, [(0, 0, 1)]);
        disk.restart();
        assert_eq!(open(&lock(&disk, &[]).unwrap(), &[(0, directory)]).0, [(0, 0, 1)], "seed {seed}");
    }
}
