use std::path::{Path, PathBuf};

use arc_swap::ArcSwap;
use milena_config::Settings;
use milena_io::{Disk, Fault, FaultKind, SimClock, SimDisk, StepKind};
use milena_log::Checkpoint;
use milena_protocol::MetadataRecord;
use milena_protocol::messages::RemoveTopicRecord;
use milena_records::BatchBuilder;

use super::*;
use crate::test_image::{id, image, topic};

const DIR: &str = "/data";

/// A publisher over one directory of a simulated disk, which follows an image.
struct Cluster {
    disk: SimDisk,
    publisher: Publisher,
}

impl Cluster {
    fn new() -> Self {
        Self::on(SimDisk::new(1))
    }

    fn on(disk: SimDisk) -> Self {
        disk.create_dir_all(Path::new(DIR)).unwrap();
        disk.sync_dir(Path::new("/")).unwrap();
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let directories = vec![(PathBuf::from(DIR), Ok(id(101)))];
        let storage = Storage::lock(shared, Arc::new(SimClock::new(0)), directories, Path::new("/metadata")).unwrap();
        let config = BrokerConfig::load(&Settings::new()).unwrap();
        let live = MetadataCache {
            image: ArcSwap::from_pointee(image([]).into()),
            config: ArcSwap::from_pointee(config),
            voting: Default::default(),
        };
        let live = Arc::new(live);
        let (replicas, storage) = (Arc::default(), Arc::new(storage));
        let clock = Arc::new(SimClock::new(0));
        let coordinators = Arc::new(Coordinators::new(Arc::clone(&live), clock, Arc::clone(&replicas)));
        let readers = ThreadPool::new("reader", 1);
        let connections = milena_net::Server::bind(milena_net::NetConfig::default()).unwrap().limits();
        let publisher = Publisher { node_id: 1, live, replicas, storage, coordinators, readers, connections };
        Self { disk, publisher }
    }

    fn follow(&self, records: &[MetadataRecord<'static>]) {
        let (image, delta) = self.publisher.live.image.load().apply(records).unwrap();
        self.publisher.follow(vec![Loaded { image, delta }]);
    }

    /// Creates the topic `t` with an id that ends with `last`.
    fn create(&self, last: u8, partitions: &[&[i32]]) {
        self.follow(&topic("t", last, partitions));
    }

    fn delete(&self, last: u8) {
        self.follow(&[RemoveTopicRecord { topic_id: id(last) }.into()]);
    }

    fn partition(&self, index: i32) -> Option<Arc<Partition>> {
        self.publisher.replicas.topics().by_name("t")?.partition(index).cloned()
    }

    fn append(&self, records: usize) {
        let mut builder = BatchBuilder::new();
        for _ in 0..records {
            builder.push(0, None, Some(b"value"), &[]);
        }
        let mut batch = builder.build().unwrap();
        self.partition(0).unwrap().append_as_leader(&mut [&mut batch], &[], 0).unwrap();
    }

    fn checkpoint(&self) {
        for which in Checkpoint::ALL {
            self.publisher.storage.checkpoint(&self.publisher.replicas, which).unwrap();
        }
    }

    /// A checkpoint's lines that begin with the topic's name.
    fn lines(&self, which: Checkpoint) -> Vec<String> {
        let path = Path::new(DIR).join(which.file_name());
        let bytes = milena_log::read_file(&self.disk, &path).unwrap().unwrap_or_default();
        let text = String::from_utf8(bytes).unwrap();
        text.lines().filter(|line| line.starts_with("t ")).map(str::to_owned).collect()
    }

    fn fail(&self, on: StepKind, path_contains: &str) {
        let path_contains = path_contains.to_owned();
        self.disk.fail(Fault { kind: FaultKind::NoSpace, on, path_contains, times: u64::MAX });
    }
}

/// A cluster whose checkpoints have offsets of the topic `t`.
fn checkpointed() -> Cluster {
    let cluster = Cluster::new();
    cluster.create(1, &[&[1]]);
    cluster.append(9);
    let partition = cluster.partition(0).unwrap();
    partition.flush(true).unwrap();
    partition.change_log_start(|log| log.set_log_start_offset(3)).unwrap();
    partition.set_cleaned_to(Some(5));
    cluster.checkpoint();
    assert_eq!(Checkpoint::ALL.map(|which| cluster.lines(which).join("")), ["t 0 8", "t 0 3", "t 0 9", "t 0 5"]);
    cluster
}

#[test]
fn a_deleted_topic_has_left_the_checkpoints_before_its_name_is_used_again() {
    let cluster = checkpointed();
    cluster.delete(1);
    cluster.create(2, &[&[1]]);
    for which in Checkpoint::ALL {
        assert_eq!(cluster.lines(which), [""; 0], "{which:?}");
    }
}

#[test]
fn a_deleted_topic_has_left_the_checkpoints_after_a_stop() {
    let cluster = checkpointed();
    cluster.delete(1);
    let Publisher { storage, replicas, .. } = cluster.publisher;
    Arc::into_inner(storage).unwrap().close(&replicas, 7).unwrap();
    let stopped = Cluster::on(cluster.disk);
    for which in Checkpoint::ALL {
        assert_eq!(stopped.lines(which), [""; 0], "{which:?}");
    }
}

#[test]
fn lines_that_could_not_be_taken_out_go_with_the_next_attempt() {
    let cluster = checkpointed();
    cluster.fail(StepKind::Write, "offset-checkpoint");
    cluster.delete(1);
    cluster.publisher.storage.forget_deleted(&cluster.publisher.replicas);
    cluster.create(2, &[&[1]]);
    assert_eq!(cluster.lines(Checkpoint::HighWatermark), ["t 0 9"]);
    assert!(cluster.partition(0).is_none(), "it would inherit the log start offset after a crash");
    cluster.disk.clear_faults();
    cluster.publisher.make_missing();
    assert!(cluster.partition(0).is_some());
    assert_eq!(cluster.lines(Checkpoint::HighWatermark), [""; 0]);
}

#[test]
fn a_start_removes_the_lines_of_an_earlier_topic_before_it_creates_a_partition() {
    let cluster = checkpointed();
    cluster.delete(1);
    cluster.disk.kill_process();
    let again = Cluster::on(cluster.disk.clone());
    let settings = PartitionSettings::of_topic(&again.publisher.live.config.load(), &image([]), "t");
    let topic = Arc::new(TopicIdentity { name: "t".into(), id: id(2) });
    let wanted = crate::storage::Wanted { topic, index: 0, leader_epoch: 0, settings, directory: id(101) };
    again.publisher.storage.scan_log_dirs().unwrap();
    again.publisher.storage.open_all(vec![wanted], 1).unwrap();
    assert_eq!(Checkpoint::ALL.map(|which| again.lines(which).len()), [0; 4]);
}

#[test]
fn deleting_a_topic_and_creating_another_writes_no_checkpoint() {
    let cluster = checkpointed();
    let count = || cluster.disk.trace().iter().filter(|step| step.contains("offset-checkpoint")).count();
    let before = count();
    cluster.delete(1);
    cluster.follow(&topic("other", 2, &[&[1]]));
    assert_eq!(count(), before);
}

#[test]
fn a_clean_stop_syncs_each_log_where_syncfs_does_nothing() {
    for seed in 0..20 {
        let cluster = Cluster::on(SimDisk::new(seed));
        cluster.disk.ignore_syncfs();
        cluster.create(1, &[&[1][..]; 101]);
        cluster.append(9);
        let size = cluster.partition(0).unwrap().log().size();
        let Publisher { storage, replicas, .. } = cluster.publisher;
        Arc::into_inner(storage).unwrap().close(&replicas, 7).unwrap();
        cluster.disk.restart();
        let read = |name: &str| milena_log::read_file(&cluster.disk, &Path::new(DIR).join(name)).unwrap();
        assert!(read(".kafka_cleanshutdown").is_some());
        assert_eq!(read("t-0/00000000000000000000.log").map(|log| log.len() as u64), Some(size), "seed {seed}");
        assert_eq!(
            milena_log::read_topic_id(&cluster.disk, &Path::new(DIR).join("t-100")).unwrap(),
            Some(id(1).to_string())
        );
        assert!(!cluster.disk.trace().iter().any(|step| step.contains("SyncFileSystem")));
    }
}

#[test]
fn a_new_partition_is_synced_later_when_no_descriptor_is_free() {
    let cluster = Cluster::new();
    cluster.create(1, &[&[1]]);
    cluster.disk.fail(Fault {
        kind: FaultKind::OutOfFiles,
        on: StepKind::SyncDir,
        path_contains: DIR.into(),
        times: 1,
    });
    cluster.publisher.storage.sync_created();
    let steps = cluster.disk.steps() as usize;
    cluster.publisher.storage.sync_created();
    assert!(cluster.disk.trace()[steps..].iter().any(|step| step.ends_with(&format!("SyncDir {DIR}"))));
    let Publisher { storage, replicas, .. } = cluster.publisher;
    Arc::into_inner(storage).unwrap().close(&replicas, 7).unwrap();
    assert!(milena_log::read_file(&cluster.disk, &Path::new(DIR).join(".kafka_cleanshutdown")).unwrap().is_some());
}

#[test]
fn a_partition_says_why_it_rejects_writes() {
    let cluster = Cluster::new();
    cluster.create(1, &[&[1]]);
    let partition = cluster.partition(0).unwrap();
    cluster.fail(StepKind::Write, ".log");
    let mut builder = BatchBuilder::new();
    builder.push(0, None, Some(b"value"), &[]);
    partition.append_as_leader(&mut [&mut builder.build().unwrap()], &[], 0).unwrap_err();
    assert!(partition.write_error().unwrap().contains("No space left"));
    cluster.disk.clear_faults();
    cluster.append(1);
    assert_eq!(partition.write_error(), None);
    partition.log().poison();
    assert!(partition.write_error().unwrap().contains("until the broker restarts"));
}

/// Shuts down after the step `fail` failed while a new partition was fsynced. Returns whether the directory is marked
/// clean.
fn marked_clean_after(fail: Option<StepKind>) -> bool {
    let cluster = Cluster::new();
    cluster.create(1, &[&[1]]);
    if let Some(step) = fail {
        cluster.fail(step, if step == StepKind::Sync { "partition.metadata" } else { DIR });
    }
    cluster.publisher.storage.sync_created();
    cluster.disk.clear_faults();
    let Publisher { storage, replicas, .. } = cluster.publisher;
    Arc::into_inner(storage).unwrap().close(&replicas, 7).unwrap();
    let marker = Path::new(DIR).join(".kafka_cleanshutdown");
    milena_log::read_file(&cluster.disk, &marker).unwrap().is_some()
}

#[test]
fn a_directory_whose_new_partitions_could_not_be_synced_is_not_marked_clean() {
    assert!(marked_clean_after(None));
    assert!(!marked_clean_after(Some(StepKind::Sync)));
    assert!(!marked_clean_after(Some(StepKind::SyncDir)));
}

#[test]
fn partitions_that_could_not_be_made_are_made_when_there_is_space() {
    let cluster = Cluster::new();
    cluster.fail(StepKind::Write, "partition.metadata");
    cluster.create(1, &[&[1], &[1]]);
    assert!(cluster.partition(0).is_none() && cluster.publisher.storage.has_missing());
    cluster.publisher.make_missing();
    assert!(cluster.partition(0).is_none() && cluster.publisher.storage.has_missing());
    cluster.disk.clear_faults();
    cluster.publisher.make_missing();
    assert!(cluster.partition(0).is_some() && cluster.partition(1).is_some());
    assert!(!cluster.publisher.storage.has_missing());
    cluster.append(1);
}

#[test]
fn partitions_of_a_topic_that_was_deleted_meanwhile_are_not_made() {
    let cluster = Cluster::new();
    cluster.fail(StepKind::Write, "partition.metadata");
    cluster.create(1, &[&[1]]);
    cluster.delete(1);
    cluster.disk.clear_faults();
    cluster.publisher.make_missing();
    assert!(cluster.partition(0).is_none() && !cluster.publisher.storage.has_missing());
    assert_eq!(cluster.disk.metadata(&Path::new(DIR).join("t-0")).unwrap(), None);
}

#[test]
fn a_topic_made_again_has_no_records_of_one_whose_files_could_not_be_moved_away() {
    let cluster = Cluster::new();
    cluster.create(1, &[&[1]]);
    cluster.append(9);
    cluster.fail(StepKind::Rename, "t-0");
    cluster.delete(1);
    cluster.disk.clear_faults();
    cluster.create(2, &[&[1]]);
    let partition = cluster.partition(0).unwrap();
    assert_eq!((partition.topic.id, partition.high_watermark()), (id(2), 0));
}

#[test]
fn a_topic_made_again_within_the_second_has_no_records_of_the_one_before_after_a_power_loss() {
    for seed in 0..300 * milena_testkit::rounds() {
        let cluster = Cluster::on(SimDisk::new(seed));
        cluster.checkpoint();
        cluster.create(1, &[&[1]]);
        cluster.append(9);
        cluster.delete(1);
        cluster.create(2, &[&[1]]);
        cluster.disk.restart();
        let again = Cluster::on(cluster.disk.clone());
        let settings = PartitionSettings::of_topic(&again.publisher.live.config.load(), &image([]), "t");
        let topic = Arc::new(TopicIdentity { name: "t".into(), id: id(2) });
        let wanted = crate::storage::Wanted { topic, index: 0, leader_epoch: 0, settings, directory: id(101) };
        again.publisher.storage.scan_log_dirs().unwrap();
        let opened = again.publisher.storage.open_all(vec![wanted], 1).unwrap();
        assert_eq!(opened.partitions[0].high_watermark(), 0, "seed {seed}");
    }
}
