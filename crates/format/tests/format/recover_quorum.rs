//! Rebuilding a quorum: the choice of the copy, the skipped numbers, and a crash at every step.

use std::time::Duration;

use milena_format::{QuorumRecovery, RecoveryError};
use milena_metadata::VersionedRecord;
use milena_protocol::messages::{PartitionRecord, TopicRecord};
use milena_quorum::Now;
use milena_raft::{REBUILD_EPOCH_STEP, VoterSet};

use super::*;

fn open(disk: &Arc<dyn Disk>, dir: &str) -> MetadataLog {
    let id = load(disk, &[dir], 1).unwrap().id(Path::new(dir)).unwrap();
    MetadataLog::open(disk.clone(), MetadataLogOptions::new(dir.into(), BrokerId(1), id, VoterSet::default()), NOW)
        .unwrap()
}

/// Writes a metadata log with this many topics.
fn create_copy(disk: &Arc<dyn Disk>, dir: &str, cluster_id: &str, topics: u64) {
    let options = options(&[Path::new(dir)], QuorumMode::Standalone { endpoint: endpoint() });
    format(disk, &FormatOptions { cluster_id: cluster_id.to_owned(), ..options }, &mut SimRng::new(topics), NOW)
        .unwrap();
    let mut log = open(disk, dir);
    for number in 0..topics {
        let topic = TopicRecord { name: format!("t{number}").into(), topic_id: uuid(number) };
        let partition = PartitionRecord {
            topic_id: topic.topic_id,
            partition_id: 0,
            replicas: vec![1, 2].into(),
            isr: vec![1].into(),
            leader: 1,
            leader_epoch: 5,
            partition_epoch: 7,
            ..Default::default()
        };
        log.append(&[VersionedRecord::new(topic.into(), 0), VersionedRecord::new(partition.into(), 0)]).unwrap();
    }
    log.flush(Now { monotonic: Duration::ZERO, wall_ms: NOW }).unwrap();
    log.close().unwrap();
}

fn recover(disk: &Arc<dyn Disk>, others: &[&str]) -> Result<(), RecoveryError> {
    QuorumRecovery::plan(disk, Path::new("/d"), &Vec::from_iter(others.iter().map(Into::into)), None)?.execute(NOW)
}

#[test]
fn a_recovery_skips_all_counters_once_despite_a_crash_at_any_step() {
    for step in 1.. {
        let sim = SimDisk::new(step);
        let disk: Arc<dyn Disk> = Arc::new(sim.clone());
        create_copy(&disk, "/d", CLUSTER, 1);
        sim.crash_at(Some(sim.steps() + step));
        let is_complete = recover(&disk, &[]).is_ok();
        sim.crash_at(None);
        sim.restart();
        recover(&disk, &[]).unwrap();
        let log = open(&disk, "/d");
        assert_eq!(log.epoch().0, REBUILD_EPOCH_STEP + 1, "step {step}");
        assert!(log.end_offset().0 > 10_000_000_000);
        assert_eq!(log.image().next_producer_id(), 10_000_000_000_000);
        let partition = log.image().topics().get("t0").unwrap().partition(0).unwrap();
        assert_eq!([partition.leader_epoch.0, partition.partition_epoch.0], [10_000_005, 10_000_007]);
        assert!(partition.leader.is_none() && partition.isr.is_empty() && partition.last_known_elr.is_empty());
        if is_complete {
            assert!(step > 15, "a crash was tried at {step} steps only");
            break;
        }
    }
}

#[test]
fn a_longer_copy_replaces_a_rebuilt_log_only_until_that_is_used() {
    let (_, disk) = sim();
    for (dir, topics) in [("/d", 1), ("/e", 2), ("/f", 3)] {
        create_copy(&disk, dir, CLUSTER, topics);
    }
    recover(&disk, &[]).unwrap();
    for (other, recoveries) in [("/e", 1), ("/f", 2)] {
        recover(&disk, &[other]).unwrap();
        let log = open(&disk, "/d");
        assert_eq!(log.image().topics().len(), 2);
        assert_eq!(log.epoch().0, recoveries * REBUILD_EPOCH_STEP + 1);
    }
}

#[test]
fn a_recovery_skips_past_an_earlier_one_whose_log_is_lost() {
    let (_, disk) = sim();
    create_copy(&disk, "/d", CLUSTER, 1);
    recover(&disk, &[]).unwrap();
    let mut log = open(&disk, "/d");
    let mut second = log.local_voter();
    second.key.id = BrokerId(2);
    log.change_voters(log.voters().with(second)).unwrap();
    log.flush(Now { monotonic: Duration::ZERO, wall_ms: NOW }).unwrap();
    log.close().unwrap();
    disk.remove_dir_all(Path::new("/d/__cluster_metadata-0")).unwrap();
    recover(&disk, &[]).unwrap();
    let log = open(&disk, "/d");
    assert_eq!(log.image().next_producer_id(), 20_000_000_000_000);
    assert!(log.active_epoch().is_some());
}

#[test]
fn another_cluster_is_rejected_and_a_damaged_copy_counts_up_to_its_damage() {
    let (sim, disk) = sim();
    create_copy(&disk, "/d", CLUSTER, 2);
    create_copy(&disk, "/e", CLUSTER, 1);
    create_copy(&disk, "/other", "other", 3);
    assert!(matches!(recover(&disk, &["/other"]), Err(RecoveryError::Directory(DirectoryError::ClusterId { .. }))));
    assert!(matches!(recover(&disk, &["/none"]), Err(RecoveryError::NotFormatted(_))));
    sim.flip_bit(Path::new("/d/__cluster_metadata-0/00000000000000000000.log"), 70, 0);
    assert!(matches!(recover(&disk, &[]), Err(RecoveryError::NoMetadata(Some(_)))));
    recover(&disk, &["/e"]).unwrap();
    assert_eq!(open(&disk, "/d").image().topics().len(), 1);
}
