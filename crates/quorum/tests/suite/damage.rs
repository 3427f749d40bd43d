//! Damaged segments and snapshots are repaired, whether startup, a fetch or the scrubber finds them.

use std::path::{Path, PathBuf};

use milena_io::Disk;
use milena_records::batches;

use crate::cluster::{Cluster, Replica};
use crate::common::{file, topic, topics, uuid};

pub(crate) const LOG_DIR: &str = "/d/__cluster_metadata-0";
const SEGMENT: &str = "00000000000000000000.log";
const TOPICS: usize = 6;
const BROKER: usize = 3;
/// Bytes of a batch's base offset, length, epoch, magic and records.
pub(crate) const FIELDS: [u64; 8] = [1, 7, 9, 11, 12, 15, 16, 70];

pub(crate) fn segment() -> PathBuf {
    Path::new(LOG_DIR).join(SEGMENT)
}

pub(crate) fn names(replica: &Replica, suffix: &str) -> Vec<String> {
    let entries = replica.sim.list(Path::new(LOG_DIR)).unwrap();
    entries.into_iter().map(|entry| entry.name).filter(|name| name.ends_with(suffix)).collect()
}

pub(crate) fn batch_positions(replica: &Replica) -> Vec<u64> {
    let bytes = file(&replica.disk(), SEGMENT);
    let sizes = batches(&bytes).map(|batch| batch.unwrap().size() as u64);
    sizes.scan(0, |end, size| Some(std::mem::replace(end, *end + size))).collect()
}

pub(crate) fn flip(replica: &Replica, batch: usize, byte: u64) {
    replica.sim.flip_bit(&segment(), batch_positions(replica)[batch] + byte, 1);
}

fn flip_snapshot(replica: &Replica) {
    replica.sim.flip_bit(&Path::new(LOG_DIR).join(names(replica, ".checkpoint").pop().unwrap()), 200, 1);
}

/// Waits until every running replica is repaired, and checks that none has stopped or lacks a topic.
#[track_caller]
pub(crate) fn assert_whole(cluster: &mut Cluster, topic_count: usize) {
    cluster.run_until(|cluster| {
        cluster.replicas.iter().for_each(|replica| assert!(replica.error.is_none(), "{:?}", replica.error));
        let mut conditions = cluster.running().map(|(_, log)| log.condition());
        cluster.has_converged() && conditions.all(|condition| !condition.is_damaged && !condition.is_incomplete)
    });
    cluster.running().for_each(|(_, log)| assert_eq!(topics(log).len(), topic_count));
}

fn assert_files_intact(cluster: &mut Cluster, topic_count: usize) {
    assert_whole(cluster, topic_count);
    crash_all(cluster);
    cluster.start_all();
    assert_whole(cluster, topic_count);
    assert!(cluster.running().all(|(_, log)| log.condition().damage_found == 0));
}

fn crash_all(cluster: &mut Cluster) {
    (0..=BROKER).for_each(|index| cluster.crash(index, false));
}

/// Three voters and a broker, of which the first `started` run and have all topics.
fn filled(started: usize) -> Cluster {
    let mut cluster = Cluster::new(1, 3, 1);
    (0..started).for_each(|index| cluster.start(index));
    (0..TOPICS as u64).for_each(|n| cluster.commit(&topic(&format!("t{n}"), uuid(n), 1)));
    cluster.run_until(Cluster::has_converged);
    cluster
}

fn snapshot_all(cluster: &mut Cluster) {
    (0..=BROKER).for_each(|index| cluster.drive(index, |log, now| log.snapshot(now.wall_ms).map(drop)));
}

#[test]
fn stopped_voters_that_are_damaged_in_three_places_lose_nothing() {
    for byte in FIELDS {
        for places in [[0, 3, 5, 2], [7, 6, 5, 7]] {
            let mut cluster = filled(4);
            crash_all(&mut cluster);
            cluster.replicas.iter().zip(places).for_each(|(replica, batch)| flip(replica, batch, byte));
            cluster.start_all();
            assert_files_intact(&mut cluster, TOPICS);
        }
    }
}

#[test]
fn a_power_loss_at_any_step_of_a_repair_loses_nothing() {
    for step in 1.. {
        let mut cluster = filled(3);
        crash_all(&mut cluster);
        cluster.replicas.iter().zip([2, 5, 5]).for_each(|(replica, batch)| flip(replica, batch, 70));
        let sim = cluster.replicas[0].sim.clone();
        sim.crash_at(Some(sim.steps() + step));
        cluster.start_all();
        cluster.run_until(|cluster| cluster.replicas[0].log.as_ref().is_none_or(|log| !log.condition().is_incomplete));
        if cluster.replicas[0].log.is_some() {
            assert!(step > 10, "{step} crash points");
            break;
        }
        cluster.start(0);
        assert_whole(&mut cluster, TOPICS);
    }
}

#[test]
fn damage_below_a_snapshot_costs_none_of_the_later_records() {
    let mut cluster = filled(4);
    snapshot_all(&mut cluster);
    cluster.commit(&topic("later", uuid(99), 1));
    crash_all(&mut cluster);
    cluster.replicas.iter().for_each(|replica| flip(replica, 3, 70));
    cluster.start_all();
    assert_files_intact(&mut cluster, TOPICS + 1);
}

#[test]
fn the_scrubber_repairs_segments_and_snapshots_from_memory() {
    for byte in FIELDS {
        let mut cluster = filled(4);
        cluster.replicas.iter().for_each(|replica| flip(replica, 3, byte));
        cluster.run_until(|cluster| cluster.running().all(|(_, log)| log.condition().damage_found == 1));
        cluster.replicas.iter().for_each(flip_snapshot);
        cluster.run_until(|cluster| cluster.running().all(|(_, log)| log.condition().damage_found == 2));
        assert_files_intact(&mut cluster, TOPICS);
    }
}

#[test]
fn a_leader_serves_a_new_snapshot_in_place_of_damage_to_the_voter_that_it_needs() {
    for has_snapshot in [false, true] {
        let mut cluster = filled(2);
        let leader = cluster.leader().unwrap();
        let epoch = cluster.log(leader).epoch();
        if has_snapshot {
            snapshot_all(&mut cluster);
            flip_snapshot(&cluster.replicas[leader]);
        } else {
            flip(&cluster.replicas[leader], 3, 70);
        }
        cluster.crash(1 - leader, false);
        cluster.start(2);
        cluster.commit(&topic("later", uuid(99), 1));
        assert_eq!(cluster.log(leader).active_epoch(), Some(epoch));
        assert_files_intact(&mut cluster, TOPICS + 1);
    }
}

#[test]
fn damage_in_records_that_are_not_loaded_yet_is_fetched_again() {
    let mut cluster = filled(4);
    crash_all(&mut cluster);
    cluster.start_all();
    cluster.replicas.iter().zip(2..).for_each(|(replica, batch)| flip(replica, batch, 70));
    assert_files_intact(&mut cluster, TOPICS);
}

#[test]
fn the_unconfirmed_image_ends_before_damage() {
    for byte in FIELDS {
        let mut cluster = filled(4);
        cluster.crash(BROKER, false);
        cluster.start(BROKER);
        let topic_count = || cluster.log(BROKER).unconfirmed_image().topics().iter().count();
        assert_eq!(topic_count(), TOPICS);
        let broker = &cluster.replicas[BROKER];
        flip(broker, batch_positions(broker).len() - 2, byte);
        assert_eq!(topic_count(), TOPICS - 2, "byte {byte}");
    }
}

#[test]
fn a_replica_whose_only_snapshot_is_damaged_fetches_another() {
    let mut cluster = filled(2);
    snapshot_all(&mut cluster);
    cluster.start_all();
    cluster.commit(&topic("later", uuid(99), 1));
    cluster.run_until(Cluster::has_converged);
    crash_all(&mut cluster);
    cluster.replicas[1..].iter().for_each(flip_snapshot);
    cluster.start_all();
    assert_files_intact(&mut cluster, TOPICS + 1);
}
