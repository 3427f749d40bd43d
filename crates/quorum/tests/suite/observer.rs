//! A broker's replica of the metadata log, which follows a quorum of one.

use std::path::Path;
use std::time::Duration;

use milena_io::{Disk, OpenMode};
use milena_metadata::{ConfigResource, VersionedRecord};
use milena_protocol::messages::FeatureLevelRecord;
use milena_quorum::QuorumError;
use milena_raft::{OffsetAndEpoch, RaftError, Reply};
use milena_records::{BatchBuilder, BatchMut};
use milena_types::{BrokerId, LeaderEpoch, Offset};

use crate::cluster::{Cluster, address};
use crate::common::{DIR, config, file, producer_ids, remove_topic, topic, topics, uuid};

const LEADER: usize = 0;
const BROKER: usize = 1;
const SEGMENT: &str = "00000000000000000000.log";

/// A leader with the topic `a`, and a broker that has caught up.
fn following() -> Cluster {
    let mut cluster = Cluster::new(1, 1, 1);
    cluster.start_all();
    cluster.commit(&topic("a", uuid(1), 2));
    cluster.run_until(Cluster::has_converged);
    cluster
}

fn files(cluster: &Cluster, index: usize, suffix: &str) -> Vec<String> {
    let entries = cluster.replicas[index].sim.list(&Path::new(DIR).join("__cluster_metadata-0")).unwrap();
    entries.into_iter().map(|entry| entry.name).filter(|name| name.ends_with(suffix)).collect()
}

fn failure(cluster: &mut Cluster) -> QuorumError {
    cluster.run_until(|cluster| cluster.replicas[BROKER].error.is_some());
    cluster.replicas[BROKER].error.take().unwrap()
}

/// Makes the leader report `high_watermark` at most.
fn hold_high_watermark(cluster: &mut Cluster, limit: Offset) {
    cluster.tamper = Box::new(move |response, _| {
        if let Ok(Reply::Records { high_watermark, .. }) = &mut response.result {
            *high_watermark = Some(limit).min(*high_watermark);
        }
    });
}

#[test]
fn a_broker_finds_the_leader_and_copies_its_log() {
    let mut cluster = following();
    assert!(cluster.replicas[BROKER].updates.is_empty(), "nothing is published while catching up");
    cluster.commit(&topic("b", uuid(2), 1));
    cluster.run_until(Cluster::has_converged);
    let broker = &cluster.replicas[BROKER];
    assert!(matches!(&broker.updates[..], [update] if update.loaded.delta.topics.created.contains(&uuid(2))));
    assert_eq!(cluster.log(BROKER).image(), cluster.log(LEADER).image());
    assert_eq!(file(&broker.disk(), SEGMENT), file(&cluster.replicas[LEADER].disk(), SEGMENT));
    assert_eq!(
        String::from_utf8(file(&broker.disk(), "quorum-state")).unwrap(),
        r#"{"clusterId":"","leaderId":0,"leaderEpoch":1,"votedId":-1,"appliedOffset":0,"currentVoters":[],"data_version":0}"#
    );
}

#[test]
fn a_static_voter_is_reached_at_its_configured_address_whatever_it_reports() {
    let mut cluster = Cluster::new(1, 1, 1);
    cluster.replicas[BROKER].options.static_voters = cluster.replicas[LEADER].options.static_voters.clone();
    cluster.replicas[LEADER].options.raft.endpoints[0].host = "unknown".to_owned();
    // The second round has failed fetches, and a response that names the leader while they last.
    for _ in 0..2 {
        cluster.blocked.clear();
        cluster.start_all();
        cluster.commit(&[producer_ids(1, cluster.time.as_millis() as i64 + 1)]);
        cluster.run_until(Cluster::has_converged);
        assert_eq!(cluster.log(BROKER).engine().current_leader().address, Some(address(LEADER)));
        cluster.isolate(BROKER);
        cluster.run_for(Duration::from_secs(3));
    }
}

#[test]
fn an_idle_broker_sends_two_fetches_a_second_and_writes_nothing() {
    let mut cluster = following();
    let (requests, steps) = (cluster.requests, cluster.replicas[BROKER].sim.steps());
    cluster.run_for(Duration::from_secs(10));
    assert!((18..=21).contains(&(cluster.requests - requests)), "{}", cluster.requests - requests);
    assert_eq!(cluster.replicas[BROKER].sim.steps(), steps);
}

#[test]
fn a_broker_has_not_caught_up_before_it_reaches_the_leaders_high_watermark() {
    let mut cluster = Cluster::new(1, 1, 1);
    cluster.replicas[BROKER].options.raft.fetch_max_bytes = 200;
    cluster.start(LEADER);
    (0..10).for_each(|n| cluster.commit(&topic(&format!("t{n}"), uuid(n), 1)));
    cluster.start(BROKER);
    cluster.run_until(|cluster| cluster.log(BROKER).has_caught_up());
    assert_eq!(topics(cluster.log(BROKER)).len(), 10);
    assert!(cluster.requests > 10);
}

#[test]
fn a_restarted_broker_loads_its_log_only_after_the_leader_confirms_it() {
    let mut cluster = following();
    cluster.crash(LEADER, false);
    cluster.crash(BROKER, false);
    cluster.start(BROKER);
    let requests = cluster.requests;
    cluster.run_for(Duration::from_secs(10));
    let broker = cluster.log(BROKER);
    assert!(broker.end_offset() > Offset::ZERO && !broker.has_caught_up() && topics(broker).is_empty());
    assert!(cluster.requests - requests < 100, "failed requests back off");
    cluster.start(LEADER);
    cluster.run_until(Cluster::has_converged);
    assert_eq!((topics(cluster.log(BROKER)).len(), cluster.log(BROKER).epoch()), (1, LeaderEpoch(2)));
}

/// Restarts the leader with its log cut back to `len` bytes.
fn lose_tail(cluster: &mut Cluster, len: usize) {
    cluster.crash(LEADER, false);
    let path = Path::new(DIR).join("__cluster_metadata-0").join(SEGMENT);
    cluster.replicas[LEADER].sim.open(&path, OpenMode::Write).unwrap().truncate(len as u64).unwrap();
    cluster.start(LEADER);
}

#[test]
fn records_above_the_high_watermark_are_not_applied_and_can_be_truncated() {
    let mut cluster = following();
    let (end, len) = (cluster.log(LEADER).end_offset(), file(&cluster.replicas[LEADER].disk(), SEGMENT).len());
    hold_high_watermark(&mut cluster, end);
    cluster.commit(&topic("lost", uuid(2), 1));
    cluster.run_until(|cluster| cluster.log(BROKER).end_offset() > end);
    assert_eq!(topics(cluster.log(BROKER)).len(), 1);
    lose_tail(&mut cluster, len);
    cluster.tamper = Box::new(|_, _| {});
    cluster.commit(&topic("kept", uuid(3), 5));
    cluster.run_until(Cluster::has_converged);
    assert_eq!(topics(cluster.log(BROKER)), [("a".to_owned(), 2), ("kept".to_owned(), 5)]);
}

#[test]
fn divergence_below_the_high_watermark_is_fatal() {
    let mut cluster = following();
    let len = file(&cluster.replicas[LEADER].disk(), SEGMENT).len();
    cluster.commit(&topic("lost", uuid(2), 1));
    cluster.run_until(Cluster::has_converged);
    lose_tail(&mut cluster, len);
    assert!(matches!(failure(&mut cluster), QuorumError::Raft(RaftError::DivergesBelowHighWatermark { .. })));
}

#[test]
fn an_invalid_batch_is_never_appended() {
    let corruptions: [fn(&mut Vec<u8>); 4] = [
        |batch| batch[70] ^= 1,
        |batch| batch.truncate(30),
        |batch| BatchMut::parse(batch).unwrap().set_base_offset(1000),
        |batch| BatchMut::parse(batch).unwrap().set_partition_leader_epoch(9),
    ];
    for corrupt in corruptions {
        let mut cluster = following();
        let (end, requests) = (cluster.log(BROKER).end_offset(), cluster.requests);
        cluster.tamper = Box::new(move |_, payload| {
            if !payload.is_empty() {
                corrupt(payload)
            }
        });
        cluster.commit(&topic("b", uuid(2), 1));
        cluster.run_for(Duration::from_secs(1));
        assert!(cluster.log(BROKER).end_offset() == end && cluster.requests > requests + 2);
        cluster.tamper = Box::new(|_, _| {});
        cluster.run_until(Cluster::has_converged);
    }
}

#[test]
fn an_unknown_record_or_metadata_version_is_fatal() {
    let unsupported = FeatureLevelRecord { name: "metadata.version".into(), feature_level: 999 };
    let mut value = milena_protocol::Writer::new();
    VersionedRecord::new(unsupported.into(), 0).record.encode_framed(&mut value, 0).unwrap();
    for (value, expected) in [(value.into_bytes(), "999"), (vec![1, 99, 0, 0], "99")] {
        let mut cluster = following();
        let mut batch = BatchBuilder::new().base_offset(cluster.log(BROKER).end_offset().0).leader_epoch(1);
        batch.push(0, None, Some(&value), &[]);
        let batch = batch.build().unwrap();
        cluster.tamper = Box::new(move |_, payload| {
            if !payload.is_empty() {
                payload.clone_from(&batch)
            }
        });
        cluster.commit(&[producer_ids(1, 1000)]);
        let error = failure(&mut cluster).to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn another_cluster_id_or_the_leaders_node_id_is_fatal() {
    let mut cluster = Cluster::new(1, 1, 1);
    cluster.replicas[BROKER].cluster_id = "other";
    cluster.start_all();
    assert!(
        matches!(failure(&mut cluster), QuorumError::Raft(RaftError::OtherCluster { addresses }) if addresses == "h:0")
    );
    cluster.replicas[BROKER].cluster_id = "c";
    cluster.replicas[BROKER].options.node_id = BrokerId(0);
    cluster.start(BROKER);
    assert!(matches!(failure(&mut cluster), QuorumError::Raft(RaftError::DuplicateNodeId(BrokerId(0)))));
}

/// A cluster whose leader no longer has the part of its log that the broker lacks.
fn far_behind(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(seed, 1, 1);
    let options = &mut cluster.replicas[LEADER].options;
    (options.segment_bytes, options.retention_bytes, options.raft.fetch_snapshot_max_bytes) = (1024, 0, 333);
    cluster.start_all();
    cluster.commit(&[topic("a", uuid(1), 2), topic("b", uuid(2), 1)].concat());
    cluster.run_until(Cluster::has_converged);
    cluster.isolate(BROKER);
    cluster.commit(&[remove_topic(uuid(1)), config("b", "retention.ms", "7")]);
    for n in 1..=2 {
        (0..10).for_each(|m| cluster.commit(&[producer_ids(1, 1000 * (10 * n + m))]));
        cluster.drive(LEADER, |log, now| log.snapshot(now.wall_ms).map(drop));
    }
    assert_eq!(cluster.log(LEADER).log_start_offset(), Offset::ZERO, "the only voter does not trim its log");
    cluster.crash(LEADER, false);
    for name in files(&cluster, LEADER, ".log") {
        cluster.replicas[LEADER].sim.remove_file(&Path::new(DIR).join("__cluster_metadata-0").join(name)).unwrap();
    }
    cluster.start(LEADER);
    cluster.commit(&topic("a", uuid(3), 1));
    assert!(cluster.log(LEADER).log_start_offset() > cluster.log(BROKER).end_offset());
    cluster.blocked.clear();
    cluster
}

#[test]
fn a_broker_behind_the_log_start_fetches_a_snapshot_and_publishes_the_difference() {
    let mut cluster = far_behind(1);
    cluster.run_until(Cluster::has_converged);
    let [snapshot, next] = &cluster.replicas[BROKER].updates[..] else { panic!("not two updates") };
    let delta = &snapshot.loaded.delta;
    assert_eq!(delta.topics.deleted.keys().collect::<Vec<_>>(), [&uuid(1)]);
    assert_eq!(delta.configs, [ConfigResource::topic("a"), ConfigResource::topic("b")].into());
    assert!(delta.producer_ids && delta.topics.changed.is_empty() && delta.features.is_empty());
    assert_eq!(next.loaded.image, *cluster.log(LEADER).image());
    let names = files(&cluster, BROKER, ".checkpoint");
    assert_eq!(names.len(), 1);
    assert_eq!(file(&cluster.replicas[BROKER].disk(), &names[0]), file(&cluster.replicas[LEADER].disk(), &names[0]));
}

#[test]
fn a_snapshot_that_is_deleted_during_its_fetch_is_replaced_by_the_next() {
    let mut cluster = far_behind(1);
    cluster.run_until(|cluster| !files(cluster, BROKER, ".part").is_empty());
    cluster.drive(LEADER, |log, now| log.snapshot(now.wall_ms).map(drop));
    cluster.run_until(Cluster::has_converged);
    let end: OffsetAndEpoch = cluster.log(LEADER).view().end();
    assert_eq!(cluster.log(BROKER).view().latest_snapshot(), Some(end));
    assert_eq!(files(&cluster, BROKER, ".part"), [""; 0]);
}

#[test]
fn a_corrupt_snapshot_is_fatal_and_replaces_nothing() {
    let mut cluster = far_behind(1);
    let end = cluster.log(BROKER).end_offset();
    cluster.tamper = Box::new(|response, payload| {
        if let Ok(Reply::Chunk { position: 0, .. }) = response.result {
            payload[200] ^= 1;
        }
    });
    assert!(matches!(failure(&mut cluster), QuorumError::UnusableSnapshot { .. }));
    cluster.start(BROKER);
    assert_eq!((cluster.log(BROKER).end_offset(), files(&cluster, BROKER, ".checkpoint").len()), (end, 0));
}

#[test]
fn a_broker_recovers_from_a_power_loss_at_any_step_of_a_snapshot_fetch() {
    for step in 1.. {
        let mut cluster = far_behind(step);
        let sim = &cluster.replicas[BROKER].sim;
        sim.crash_at(Some(sim.steps() + step));
        cluster.run_until(Cluster::has_converged);
        if cluster.replicas[BROKER].log.is_some() {
            assert!(step > 10, "{step} crash points");
            break;
        }
        cluster.start(BROKER);
        cluster.run_until(Cluster::has_converged);
        assert_eq!(cluster.log(BROKER).image(), cluster.log(LEADER).image(), "crash at step {step}");
    }
}

#[test]
fn a_corrupt_or_missing_log_is_fetched_again() {
    let dir = Path::new(DIR).join("__cluster_metadata-0");
    for is_missing in [false, true] {
        let mut cluster = following();
        cluster.crash(BROKER, false);
        let sim = &cluster.replicas[BROKER].sim;
        if is_missing {
            sim.remove_dir_all(&dir).unwrap()
        } else {
            sim.flip_bit(&dir.join(SEGMENT), 200, 1)
        }
        cluster.start(BROKER);
        cluster.run_until(Cluster::has_converged);
        assert_eq!(cluster.log(BROKER).image(), cluster.log(LEADER).image());
    }
}

#[test]
fn a_broker_takes_snapshots_and_trims_its_log() {
    let mut cluster = Cluster::new(1, 1, 1);
    let options = &mut cluster.replicas[BROKER].options;
    (options.segment_bytes, options.retention_bytes, options.snapshot_max_bytes) = (1024, 0, 1000);
    cluster.start_all();
    for n in 0..20 {
        cluster.commit(&topic(&format!("t{n}"), uuid(n), 1));
        cluster.run_until(Cluster::has_converged);
    }
    assert!(cluster.log(BROKER).log_start_offset() > Offset::ZERO);
    assert!(files(&cluster, BROKER, ".log").len() <= 3 && files(&cluster, BROKER, ".deleted").is_empty());
    cluster.crash(BROKER, true);
    cluster.start(BROKER);
    cluster.run_until(Cluster::has_converged);
    assert_eq!(topics(cluster.log(BROKER)).len(), 20);
}

#[test]
fn a_broker_without_a_checkpoint_ignores_an_epoch_that_its_log_has_not_reached() {
    let mut cluster = following();
    cluster.crash(BROKER, false);
    let disk = cluster.replicas[BROKER].disk();
    let state = String::from_utf8(file(&disk, "quorum-state")).unwrap().replace("Epoch\":1", "Epoch\":4");
    let path = Path::new(DIR).join("__cluster_metadata-0/quorum-state");
    milena_io::FileExt::write_at(&*disk.open(&path, OpenMode::Write).unwrap(), state.as_bytes(), 0).unwrap();
    disk.remove_file(&Path::new(DIR).join("metadata-log-checkpoint")).unwrap();
    cluster.start_all();
    cluster.commit(&topic("b", uuid(2), 1));
    cluster.run_until(Cluster::has_converged);
    assert_eq!(cluster.log(BROKER).epoch(), LeaderEpoch(1));
}
