use std::path::{Path, PathBuf};

use milena_io::{Disk, Fault, FaultKind, SimClock, SimDisk, StepKind};
use milena_log::Checkpoint;
use milena_peers::controller_channel::{ControllerChannel, ControllerTransport, TransportFuture};
use milena_peers::producer_ids::ProducerIds;
use milena_protocol::messages::{PartitionChangeRecord, RemoveTopicRecord};
use milena_protocol::{ErrorCode, MetadataRecord};
use milena_records::BatchBuilder;
use milena_replica::partition::Deletion;
use milena_replica::settings::PartitionSettings;
use milena_replica::storage::MoveRequest;
use milena_replica::testing::image::{id, image, topic, topic_config};
use milena_replica::testing::partitions::{NODE, led_by};
use milena_runtime::Env;
use milena_types::{BrokerEpoch, Offset};

use super::*;

const DIR: &str = "/data";

struct Unreachable;

impl ControllerTransport for Unreachable {
    fn send(&self, _: Vec<u8>) -> TransportFuture<'_> {
        Box::pin(async { Err(ErrorCode::NETWORK_EXCEPTION) })
    }
}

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
        milena_testkit::wait::arm_watchdog();

        disk.create_dir_all(Path::new(DIR)).unwrap();
        disk.sync_dir(Path::new("/")).unwrap();
        let env = Env::threaded(Arc::new(SimClock::new(0)), Arc::new(disk.clone()));
        let directories = vec![(PathBuf::from(DIR), Ok(id(101)))];
        let storage = Arc::new(Storage::lock(&env, NODE, directories, Path::new("/metadata")).unwrap());
        // Each append is then committed at once.
        let no_syncs = format!("log.flush.interval.messages={}", i64::MAX);
        let (metadata, replicas) = (MetadataCache::for_test(image([]), &[&no_syncs]), Arc::default());
        let producer_ids = ProducerIds::new(ControllerChannel::new(Arc::new(Unreachable), NODE));
        let coordinators = Coordinators::new(
            &env,
            Arc::clone(&metadata),
            Arc::clone(&replicas),
            Arc::default(),
            producer_ids,
            Box::new(|_| {}),
        );
        let (readers, recovered) = (env.pool("reader", 1), Arc::default());
        let bound = milena_net::BoundServer::bind(milena_net::NetConfig::default(), &env).unwrap();
        let (connections, listeners) = (bound.limits(), Listeners::new(&metadata.config(), &bound));
        let live = Arc::clone(metadata.live_config());
        let fetchers = Arc::new(Fetchers::new(Arc::clone(&storage), Arc::clone(&replicas), live, || None));
        let publisher = Publisher {
            mirrors: Arc::default(),
            failover: Arc::default(),
            metadata,
            replicas,
            storage,
            fetchers,
            coordinators,
            readers,
            connections,
            listeners,
            recovered,
        };
        Self { disk, publisher }
    }

    fn follow(&self, records: &[MetadataRecord<'static>]) {
        let (image, delta) = self.publisher.metadata.image().apply(records).unwrap();
        self.publisher.apply(Update { loaded: Loaded { image, delta }, kraft_version: 0 });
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
    partition.advance_start(Offset(3), Deletion::Expired).unwrap();
    partition.compaction().set_cleaned_to(Some(Offset(5)));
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
    storage.close(&replicas, BrokerEpoch(7)).unwrap();
    let stopped = Cluster::on(cluster.disk);
    for which in Checkpoint::ALL {
        assert_eq!(stopped.lines(which), [""; 0], "{which:?}");
    }
}

#[test]
fn stale_checkpoint_lines_are_removed_by_the_retry() {
    let cluster = checkpointed();
    cluster.fail(StepKind::Write, "offset-checkpoint");
    cluster.delete(1);
    cluster.publisher.storage.forget_deleted(&cluster.publisher.replicas);
    cluster.create(2, &[&[1]]);
    assert_eq!(cluster.lines(Checkpoint::HighWatermark), ["t 0 9"]);
    assert!(cluster.partition(0).is_none(), "it would inherit the log start offset after a crash");
    cluster.disk.clear_faults();
    cluster.publisher.retry_missing();
    assert!(cluster.partition(0).is_some());
    assert_eq!(cluster.lines(Checkpoint::HighWatermark), [""; 0]);
}

#[test]
fn a_start_removes_the_lines_of_an_earlier_topic_before_it_creates_a_partition() {
    let cluster = checkpointed();
    cluster.delete(1);
    cluster.disk.kill_process();
    let again = Cluster::on(cluster.disk.clone());
    let settings = PartitionSettings::of_topic(&again.publisher.metadata.config(), &image([]), "t");
    let topic = Arc::new(TopicIdentity { name: "t".into(), id: id(2) });
    let requested = AssignedReplica { topic, index: 0, leadership: led_by(1, 0, &[1]), settings, directory: id(101) };
    again.publisher.storage.scan_log_dirs().unwrap();
    again.publisher.storage.open_all(vec![requested], 1).unwrap();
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
fn a_clean_stop_fsyncs_each_log_where_syncfs_does_nothing() {
    for seed in 0..20 {
        let cluster = Cluster::on(SimDisk::new(seed));
        cluster.disk.ignore_syncfs();
        cluster.create(1, &[&[1][..]; 101]);
        cluster.append(9);
        let size = cluster.partition(0).unwrap().log().size();
        let Publisher { storage, replicas, .. } = cluster.publisher;
        storage.close(&replicas, BrokerEpoch(7)).unwrap();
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
    storage.close(&replicas, BrokerEpoch(7)).unwrap();
    assert!(milena_log::read_file(&cluster.disk, &Path::new(DIR).join(".kafka_cleanshutdown")).unwrap().is_some());
}

#[test]
fn a_move_is_retriable_only_for_a_partition_that_the_cluster_has() {
    let cluster = Cluster::new();
    cluster.create(1, &[&[1], &[2]]);
    let request = |(topic, index): (&str, i32)| MoveRequest { topic: topic.into(), index, directory: DIR.into() };
    let errors = cluster.publisher.alter_directories(&[("t", 0), ("t", 1), ("t", 2), ("t", -1), ("u", 0)].map(request));
    assert_eq!(errors[..2], [ErrorCode::NONE, ErrorCode::REPLICA_NOT_AVAILABLE]);
    assert_eq!(errors[2..], [ErrorCode::UNKNOWN_TOPIC_OR_PARTITION; 3]);

    cluster.delete(1);
    assert_eq!(cluster.publisher.alter_directories(&[request(("t", 0))]), [ErrorCode::UNKNOWN_TOPIC_OR_PARTITION]);
}

#[test]
fn a_partition_reports_why_it_rejects_writes() {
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
    storage.close(&replicas, BrokerEpoch(7)).unwrap();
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
fn partitions_that_could_not_be_created_are_created_when_there_is_space() {
    let cluster = Cluster::new();
    cluster.fail(StepKind::Write, "partition.metadata");
    cluster.create(1, &[&[1], &[1]]);
    assert!(cluster.partition(0).is_none() && cluster.publisher.storage.has_missing());
    cluster.publisher.retry_missing();
    assert!(cluster.partition(0).is_none() && cluster.publisher.storage.has_missing());
    cluster.disk.clear_faults();
    cluster.publisher.retry_missing();
    assert!(cluster.partition(0).is_some() && cluster.partition(1).is_some());
    assert!(!cluster.publisher.storage.has_missing());
    cluster.append(1);
}

#[test]
fn a_partition_that_keeps_failing_does_not_delay_the_retry_of_others() {
    let cluster = Cluster::new();
    cluster.fail(StepKind::Write, "partition.metadata");
    cluster.create(1, &[&[1], &[1]]);
    cluster.disk.clear_faults();
    cluster.fail(StepKind::Write, "t-0/partition.metadata");
    cluster.publisher.retry_missing();
    assert!(cluster.partition(0).is_none() && cluster.partition(1).is_some());
}

#[test]
fn the_election_of_a_poisoned_replica_fails_its_directory() {
    let cluster = Cluster::new();
    cluster.create(1, &[&[2, 1]]);
    cluster.partition(0).unwrap().log().poison();
    cluster.reassign(&[1, 2]);
    assert!(cluster.publisher.storage.directories()[0].is_offline());
}

#[test]
fn partitions_of_a_topic_that_was_deleted_meanwhile_are_not_created() {
    let cluster = Cluster::new();
    cluster.fail(StepKind::Write, "partition.metadata");
    cluster.create(1, &[&[1]]);
    cluster.delete(1);
    cluster.disk.clear_faults();
    cluster.publisher.retry_missing();
    assert!(cluster.partition(0).is_none() && !cluster.publisher.storage.has_missing());
    assert_eq!(cluster.disk.metadata(&Path::new(DIR).join("t-0")).unwrap(), None);
}

#[test]
fn a_recreated_topic_has_no_records_of_one_whose_directory_could_not_be_renamed() {
    let cluster = Cluster::new();
    cluster.create(1, &[&[1]]);
    cluster.append(9);
    cluster.fail(StepKind::Rename, "t-0");
    cluster.delete(1);
    cluster.disk.clear_faults();
    cluster.create(2, &[&[1]]);
    let partition = cluster.partition(0).unwrap();
    assert_eq!((partition.topic.id, partition.high_watermark()), (id(2), Offset(0)));
}

#[test]
fn a_topic_recreated_just_before_a_power_loss_has_no_old_records() {
    for seed in 0..300 * milena_testkit::rounds() {
        let cluster = Cluster::on(SimDisk::new(seed));
        cluster.checkpoint();
        cluster.create(1, &[&[1]]);
        cluster.append(9);
        cluster.delete(1);
        cluster.create(2, &[&[1]]);
        cluster.disk.restart();
        let again = Cluster::on(cluster.disk.clone());
        let settings = PartitionSettings::of_topic(&again.publisher.metadata.config(), &image([]), "t");
        let topic = Arc::new(TopicIdentity { name: "t".into(), id: id(2) });
        let requested =
            AssignedReplica { topic, index: 0, leadership: led_by(1, 0, &[1]), settings, directory: id(101) };
        again.publisher.storage.scan_log_dirs().unwrap();
        let opened = again.publisher.storage.open_all(vec![requested], 1).unwrap();
        assert_eq!(opened.partitions[0].high_watermark(), Offset(0), "seed {seed}");
    }
}

#[test]
fn only_the_leader_serves_a_partition_and_others_point_away() {
    let cluster = Cluster::new();
    cluster.create(1, &[&[1], &[2, 1], &[2]]);
    let errors = || {
        let topics = cluster.publisher.replicas.topics();
        [0, 1, 2, 3].map(|index| topics.by_name("t").unwrap().leader(index).err())
    };
    let (elsewhere, unknown) = (Some(ErrorCode::NOT_LEADER_OR_FOLLOWER), Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
    assert_eq!(errors(), [None, elsewhere, elsewhere, unknown]);
    let elect =
        |partition_id, leader| PartitionChangeRecord { topic_id: id(1), partition_id, leader, ..Default::default() };
    cluster.follow(&[elect(0, -1).into(), elect(1, 1).into()]);
    assert_eq!(errors(), [elsewhere, None, elsewhere, unknown]);
}

impl Cluster {
    /// Gives partition 0 these replicas, all in sync and led by the first.
    fn reassign(&self, replicas: &[i32]) {
        let (list, directories) =
            (|| Some(replicas.to_vec().into()), replicas.iter().map(|broker| id(100 + *broker as u8)));
        let (leader, directories) = (replicas[0], Some(directories.collect()));
        self.follow(&[PartitionChangeRecord {
            topic_id: id(1),
            partition_id: 0,
            leader,
            replicas: list(),
            isr: list(),
            directories,
            ..Default::default()
        }
        .into()]);
    }
}

#[test]
fn a_removed_replica_points_away_and_is_deleted() {
    let cluster = checkpointed();
    let (partition, elsewhere) = (cluster.partition(0).unwrap(), ErrorCode::NOT_LEADER_OR_FOLLOWER);
    cluster.reassign(&[2]);
    assert_eq!(cluster.publisher.replicas.topics().by_name("t").unwrap().replica(0).err(), Some(elsewhere));
    assert_eq!((partition.is_retired(), partition.retired_error()), (true, elsewhere));
    assert_eq!(cluster.disk.metadata(&Path::new(DIR).join("t-0")).unwrap(), None);
    assert!(partition.log().dir().to_string_lossy().ends_with("-delete"));
}

#[test]
fn a_replica_that_is_added_again_inherits_nothing() {
    let cluster = checkpointed();
    cluster.reassign(&[2]);
    cluster.reassign(&[2, 1]);
    let partition = cluster.partition(0).unwrap();
    assert_eq!(
        (partition.is_retired(), partition.is_leader(), partition.log().log_end_offset()),
        (false, false, Offset(0))
    );
    assert_eq!(Checkpoint::ALL.map(|which| cluster.lines(which).len()), [0; 4]);
}

#[test]
fn metadata_that_was_received_before_shutdown_is_applied() {
    let cluster = Cluster::new();
    cluster.create(1, &[&[1]]);
    let (image, delta) =
        cluster.publisher.metadata.image().apply(&[RemoveTopicRecord { topic_id: id(1) }.into()]).unwrap();
    let (sender, updates) = tokio::sync::mpsc::channel(1);
    assert!(sender.try_send(Update { loaded: Loaded { image, delta }, kraft_version: 0 }).is_ok());
    let run = |shutdown: milena_runtime::Shutdown| async move {
        shutdown.requested().await;
        cluster.publisher.run(updates, PublisherHandle::new().1, shutdown).await;
        cluster.disk
    };
    let disk = milena_runtime::block_on(|| Env::real().spawn("metadata", run).unwrap().stop()).unwrap();
    assert_eq!(disk.metadata(&Path::new(DIR).join("t-0")).unwrap(), None);
}

#[test]
fn a_log_that_stays_locked_takes_its_role_later_and_holds_up_no_other() {
    let cluster = Cluster::new();
    cluster.create(1, &[&[1, 2], &[1, 2]]);
    let partitions = [0, 1].map(|index| cluster.partition(index).unwrap());
    let depose =
        |partition_id| PartitionChangeRecord { topic_id: id(1), partition_id, leader: 2, ..Default::default() };
    let writing = partitions[0].log();
    cluster.follow(&[depose(0).into(), depose(1).into()]);
    assert!(partitions[0].is_leader() && !partitions[1].is_leader());
    drop(writing);
    cluster.publisher.retry_missing();
    assert!(!partitions[0].is_leader());
}

#[test]
fn a_new_leader_of_a_remote_partition_copies_nothing_and_needs_no_review() {
    let cluster = Cluster::new();
    let Publisher { replicas, storage, metadata, .. } = &cluster.publisher;
    cluster.create(1, &[&[2, 3], &[1]]);
    storage.review_marks(replicas, &metadata.image());
    let before = Arc::clone(&replicas.topics());
    cluster
        .follow(&[PartitionChangeRecord { topic_id: id(1), partition_id: 0, leader: 3, ..Default::default() }.into()]);
    assert!(Arc::ptr_eq(&before, &replicas.topics()));
    assert!(!storage.has_unreviewed_marks());
}

#[test]
fn a_review_visits_only_the_changed_and_the_leaderless_replicas() {
    let cluster = Cluster::new();
    let Publisher { replicas, storage, metadata, .. } = &cluster.publisher;
    let leaderless_in = |image: &Image| {
        assert!(storage.has_unreviewed_marks());
        storage.review_marks(replicas, image);
        Vec::from_iter(storage.leaderless().list().iter().map(|log| log.report.partition))
    };
    let depose = |partition_id| {
        let isr = Some(vec![2].into());
        [PartitionChangeRecord { topic_id: id(1), partition_id, leader: -1, isr, ..Default::default() }.into()]
    };
    cluster.create(1, &[&[1, 2], &[1, 2], &[1, 2]]);
    assert!(leaderless_in(&metadata.image()).is_empty());
    cluster.follow(&depose(0));
    assert_eq!(leaderless_in(&metadata.image()), [0]);
    cluster.follow(&depose(1));
    // No delta has announced this change, so only a visit finds it.
    let (unannounced, _) = metadata.image().apply(&depose(2)).unwrap();
    assert_eq!(leaderless_in(&unannounced), [0, 1]);
    storage.request_review();
    assert_eq!(leaderless_in(&unannounced), [0, 1, 2]);
    cluster.delete(1);
    assert!(leaderless_in(&metadata.image()).is_empty());
}

#[test]
fn a_rejoin_cuts_the_log_and_its_checkpoints_before_the_new_epoch_begins() {
    let cluster = checkpointed();
    let Some(MetadataRecord::Partition(mut raised)) = topic("t", 1, &[&[1]]).pop() else { panic!("no partition") };
    raised.leader_epoch = 100;
    cluster.follow(&[
        MetadataRecord::Partition(raised),
        topic_config("t", "milena.mirror", "copying mirror=m foreign=9..100 cluster=c"),
        topic_config("t", "milena.mirror.cut.0", "100:0"),
    ]);
    assert_eq!(cluster.partition(0).unwrap().log_end_offset(), Offset(0));
    assert_eq!(Checkpoint::ALL.map(|which| cluster.lines(which).join("")), ["t 0 0", "", "t 0 0", "t 0 0"]);
}
