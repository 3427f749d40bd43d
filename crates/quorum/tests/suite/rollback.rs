//! Replicas return to earlier copies of their files, or find a wrong digit in a small one.

use std::path::{Path, PathBuf};
use std::time::Duration;

use milena_io::Disk;
use milena_log::{read_file, replace_file};
use milena_metadata::VersionedRecord;
use milena_protocol::messages::{RegisterBrokerRecord, RegisterControllerRecord, RemoveTopicRecord};
use milena_quorum::has_rollback_mark;
use milena_types::{LeaderEpoch, Offset};

use crate::cluster::{Cluster, Replica};
use crate::common::{DIR, NOW, producer_ids, topic, uuid};
use crate::damage::{FIELDS, LOG_DIR, assert_whole, batch_positions, flip, names};

type Files = Vec<(PathBuf, Vec<u8>)>;

fn files(replica: &Replica) -> Files {
    let in_log = names(replica, "").into_iter().map(|name| Path::new(LOG_DIR).join(name));
    let paths = in_log.chain([Path::new(DIR).join("metadata-log-checkpoint")]);
    paths.filter_map(|path| Some((path.clone(), read_file(&replica.sim, &path).unwrap()?))).collect()
}

fn restore(cluster: &mut Cluster, index: usize, backup: &Files) {
    cluster.crash(index, false);
    let replica = &cluster.replicas[index];
    files(replica).iter().for_each(|(path, _)| replica.sim.remove_file(path).unwrap());
    backup.iter().for_each(|(path, content)| replace_file(&replica.sim, path, content).unwrap());
}

/// These voters and a broker, with one topic.
fn started(voters: usize) -> Cluster {
    let mut cluster = Cluster::new(1, voters, 1);
    cluster.start_all();
    cluster.commit(&topic("a", uuid(1), 1));
    assert_whole(&mut cluster, 1);
    cluster
}

/// Voters 0 and 1 go back to before `history`, and elect a leader. Then voter 2 and the broker start.
fn roll_back_majority(history: impl FnOnce(&mut Cluster)) -> Cluster {
    let mut cluster = started(3);
    let backups = [0, 1].map(|index| files(&cluster.replicas[index]));
    history(&mut cluster);
    cluster.run_until(Cluster::has_converged);
    (0..4).for_each(|index| cluster.crash(index, false));
    cluster.run_for(Duration::from_secs(10));
    for (index, backup) in backups.iter().enumerate() {
        restore(&mut cluster, index, backup);
        cluster.start(index);
    }
    cluster.commit(&topic("new", uuid(2), 1));
    cluster.start_all();
    cluster
}

fn is_marked(replica: &Replica) -> bool {
    has_rollback_mark(&replica.sim, Path::new(DIR)).unwrap()
}

#[test]
fn routine_metadata_that_a_restored_majority_lacks_is_kept_and_its_replicas_follow() {
    for (elections, has_snapshot) in [(0, false), (0, true), (1, false), (4, true)] {
        let mut cluster = roll_back_majority(|cluster| {
            for _ in 0..elections {
                cluster.crash(cluster.leader().unwrap(), false);
                cluster.start_all();
                assert_whole(cluster, 1);
            }
            cluster.commit(&[producer_ids(1, 1000)]);
            assert_whole(cluster, 1);
            if has_snapshot {
                (2..4).for_each(|index| cluster.drive(index, |log, _| log.snapshot(NOW).map(drop)));
            }
        });
        assert_whole(&mut cluster, 2);
        for index in 2..4 {
            assert_eq!(cluster.log(index).image(), cluster.log(0).image());
            assert_eq!(names(&cluster.replicas[index], ".cut").len(), 1 + usize::from(has_snapshot));
            assert_eq!(names(&cluster.replicas[index], ".log.rollback-1.cut").len(), 1, "it must not return");
            assert!(is_marked(&cluster.replicas[index]));
            cluster.crash(index, true);
        }
        cluster.start_all();
        assert_whole(&mut cluster, 2);
    }
}

#[test]
fn a_voter_with_a_topic_that_a_restored_majority_lacks_stops_and_names_the_remedy() {
    let mut cluster = roll_back_majority(|cluster| cluster.commit(&topic("old", uuid(3), 1)));
    cluster.run_until(|cluster| cluster.replicas[2].error.is_some());
    let voter = &mut cluster.replicas[2];
    assert!(voter.error.take().unwrap().to_string().contains("move its __cluster_metadata-0"));
    assert!(is_marked(voter) && names(voter, ".cut").is_empty());
    restore(&mut cluster, 2, &Files::new());
    cluster.start(2);
    assert_whole(&mut cluster, 2);
    assert!(cluster.running().all(|(_, log)| log.deleted_topics().is_empty()));
}

#[test]
fn a_voter_with_damage_before_a_rollback_stops_with_its_log_unchanged() {
    for byte in FIELDS {
        let mut cluster = roll_back_majority(|cluster| cluster.commit(&[producer_ids(1, 1000)]));
        flip(&cluster.replicas[2], 2, byte);
        cluster.run_until(|cluster| cluster.replicas[2].error.is_some());
        let voter = &mut cluster.replicas[2];
        assert!(voter.error.take().unwrap().to_string().contains("move its"));
        assert!(names(voter, ".cut").is_empty());
    }
}

#[test]
fn a_broker_notices_that_a_restored_controller_has_reused_an_epoch() {
    let wrong_epochs = (1..=7).flat_map(|from_end| [12, 15].map(|byte| (3, Some((from_end, byte)))));
    for (batches, damage) in [(1, None), (3, None), (9, None)].into_iter().chain(wrong_epochs) {
        let mut cluster = started(1);
        let backup = files(&cluster.replicas[0]);
        restore(&mut cluster, 0, &backup);
        cluster.start(0);
        (1..=3).for_each(|n| cluster.commit(&topic(&format!("old{n}"), uuid(10 + n), 1)));
        assert_whole(&mut cluster, 4);
        cluster.crash(1, false);
        restore(&mut cluster, 0, &backup);
        cluster.start(0);
        (1..=batches).for_each(|n| cluster.commit(&topic(&format!("new{n}"), uuid(20 + n), 1)));
        cluster.start(1);
        if let Some((from_end, byte)) = damage {
            flip(&cluster.replicas[1], batch_positions(&cluster.replicas[1]).len() - from_end, byte);
        }
        assert_whole(&mut cluster, 1 + batches as usize);
        assert_eq!(cluster.log(1).image(), cluster.log(0).image());
    }
}

#[test]
fn a_wrong_digit_in_a_file_without_a_checksum_loses_no_metadata() {
    for (voters, index) in [(1, 0), (1, 1), (3, 0), (3, 1)] {
        let mut cluster = started(voters);
        cluster.crash(cluster.leader().unwrap(), false);
        cluster.start_all();
        cluster.commit(&topic("b", uuid(2), 1));
        assert_whole(&mut cluster, 2);
        let backups = Vec::from_iter(cluster.replicas.iter().map(files));
        for name in ["quorum-state", "leader-epoch-checkpoint"] {
            let (path, text) = backups[index].iter().find(|(path, _)| path.ends_with(name)).unwrap();
            let digits = (0..text.len()).filter(|at| text[*at].is_ascii_digit());
            for (at, digit) in digits.flat_map(|at| [b'0', b'1', b'9'].map(|digit| (at, digit))) {
                (0..=voters).for_each(|index| restore(&mut cluster, index, &backups[index]));
                cluster.run_for(Duration::from_millis(100));
                let mut wrong = text.clone();
                wrong[at] = digit;
                replace_file(&cluster.replicas[index].sim, path, &wrong).unwrap();
                println!("replica {index} of {voters} voters has {:?}", String::from_utf8_lossy(&wrong));
                cluster.start_all();
                if let Some(error) = cluster.replicas[index].error.take() {
                    assert!(error.to_string().contains(name), "{error}");
                    cluster.replicas[index].sim.remove_file(path).unwrap();
                    cluster.start(index);
                }
                assert_whole(&mut cluster, 2);
                assert!(!cluster.replicas.iter().any(is_marked));
            }
        }
    }
}

/// As [`roll_back_majority`], but the leader can only send a snapshot.
fn roll_back_to_snapshot(has_topic: bool, old_batches: i64) -> Cluster {
    let mut cluster = roll_back_majority(|cluster| {
        if has_topic {
            cluster.commit(&topic("old", uuid(3), 1));
        }
        (1..=old_batches).for_each(|n| cluster.commit(&[producer_ids(1, n)]));
        for replica in &mut cluster.replicas[..2] {
            replica.options.segment_ms = 1;
            replica.options.retention_bytes = 1;
        }
    });
    (2..4).for_each(|index| cluster.crash(index, false));
    let leader = cluster.leader().unwrap();
    for n in 1..4 {
        cluster.commit(&[producer_ids(1, n)]);
        cluster.drive(leader, |log, _| log.snapshot(NOW).map(drop));
    }
    assert!(cluster.log(leader).view().epoch_end(LeaderEpoch(2)).is_none());
    cluster.start_all();
    cluster
}

#[test]
fn a_snapshot_of_a_restored_majority_replaces_no_metadata_that_damage_hides() {
    for byte in FIELDS {
        let mut cluster = roll_back_to_snapshot(true, 50);
        flip(&cluster.replicas[2], 2, byte);
        cluster.run_until(|cluster| cluster.replicas[2].error.is_some());
        assert!(cluster.replicas[2].error.take().unwrap().to_string().contains("move its"));
    }
}

#[test]
fn a_snapshot_of_a_restored_majority_deletes_no_topic_and_replaces_only_routine_metadata() {
    for (has_topic, old_batches) in [(false, 50), (true, 50), (true, 0)] {
        let mut cluster = roll_back_to_snapshot(has_topic, old_batches);
        if has_topic && old_batches > 0 {
            cluster.run_until(|cluster| cluster.replicas[2].error.is_some());
            assert!(cluster.replicas[2].error.take().unwrap().to_string().contains("move its"));
        }
        assert_whole(&mut cluster, 2);
        assert!(cluster.running().all(|(_, log)| log.deleted_topics().is_empty()));
        assert_eq!(names(&cluster.replicas[3], ".cut").is_empty(), old_batches == 0);
    }
}

fn register_controller(cluster: &mut Cluster, controller_id: i32, incarnation: u64) {
    let record = RegisterControllerRecord { controller_id, incarnation_id: uuid(incarnation), ..Default::default() };
    cluster.commit(&[VersionedRecord::new(record.into(), 0)]);
}

fn register_broker(cluster: &mut Cluster, incarnation: u64) {
    cluster.run_until(|cluster| cluster.leader().is_some());
    let broker_epoch = cluster.log(cluster.leader().unwrap()).end_offset().0;
    let record =
        RegisterBrokerRecord { broker_id: 9, broker_epoch, incarnation_id: uuid(incarnation), ..Default::default() };
    cluster.commit(&[VersionedRecord::new(record.into(), 0)]);
}

/// Three registered voters that keep only the end of their logs, and a broker.
fn with_short_logs() -> Cluster {
    let mut cluster = Cluster::new(1, 3, 1);
    for replica in &mut cluster.replicas[..3] {
        replica.options.segment_ms = 1;
        replica.options.retention_bytes = 1;
    }
    cluster.start_all();
    (0..3).for_each(|id| register_controller(&mut cluster, id, 1));
    register_broker(&mut cluster, 1);
    assert_whole(&mut cluster, 0);
    cluster
}

/// Moves the start of the leader's log beyond `end`.
fn outrun(cluster: &mut Cluster, end: Offset) {
    let leader = cluster.leader().unwrap();
    while cluster.log(leader).log_start_offset() <= end {
        cluster.commit(&[producer_ids(1, cluster.log(leader).end_offset().0)]);
        cluster.drive(leader, |log, _| log.snapshot(NOW).map(drop));
    }
}

#[test]
fn a_snapshot_shows_a_deletion_only_if_no_other_voter_can_have_been_restored() {
    for (absent, restarted, is_deleted) in
        [(3, None, true), (2, Some(2), true), (2, Some(0), false), (3, Some(2), false)]
    {
        let mut cluster = with_short_logs();
        cluster.commit(&topic("a", uuid(1), 1));
        assert_whole(&mut cluster, 1);
        let end = cluster.log(absent).end_offset();
        cluster.crash(absent, false);
        cluster.commit(&[VersionedRecord::new(RemoveTopicRecord { topic_id: uuid(1) }.into(), 0)]);
        restarted.into_iter().for_each(|id| register_controller(&mut cluster, id, 2));
        outrun(&mut cluster, end);
        cluster.start(absent);
        assert_whole(&mut cluster, 0);
        assert_eq!(cluster.log(absent).deleted_topics().contains(&uuid(1)), is_deleted, "{absent} {restarted:?}");
    }
}

#[test]
fn the_registrations_in_a_snapshot_beyond_a_brokers_log_show_a_rollback() {
    for (is_restored, is_running) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut cluster = with_short_logs();
        let backups = [0, 1, 2].map(|index| files(&cluster.replicas[index]));
        cluster.commit(&topic("a", uuid(1), 9));
        assert_whole(&mut cluster, 1);
        let end = cluster.log(3).end_offset();
        if is_running {
            cluster.isolate(3)
        } else {
            cluster.crash(3, false)
        }
        cluster.run_for(Duration::from_secs(10));
        if is_restored {
            (0..3).for_each(|index| restore(&mut cluster, index, &backups[index]));
            (0..3).for_each(|index| cluster.start(index));
        }
        register_broker(&mut cluster, 2);
        outrun(&mut cluster, end);
        cluster.blocked.clear();
        if is_restored && is_running {
            cluster.run_until(|cluster| cluster.replicas[3].error.is_some());
            assert!(cluster.replicas[3].error.take().unwrap().to_string().contains("start this node again"));
        }
        cluster.start(3);
        assert_whole(&mut cluster, usize::from(!is_restored));
        assert_eq!(is_marked(&cluster.replicas[3]), is_restored);
        assert!(cluster.log(3).deleted_topics().is_empty());
        assert!(cluster.replicas[3].updates.iter().all(|update| update.loaded.delta.topics.deleted.is_empty()));
    }
}

#[test]
fn a_restored_quorum_skips_the_producer_ids_that_an_absent_broker_may_have_seen() {
    for (voters, brokers, allocated, skips) in
        [(1, 2, 1000, true), (3, 2, 1 << 32, true), (1, 1, 1000, false), (1, 2, 0, false)]
    {
        let mut cluster = started(voters);
        for broker_id in 0..brokers {
            cluster.commit(&[VersionedRecord::new(RegisterBrokerRecord { broker_id, ..Default::default() }.into(), 0)]);
        }
        if allocated > 0 {
            cluster.commit(&[producer_ids(1, allocated)]);
        }
        assert_whole(&mut cluster, 1);
        cluster.crash(voters, false);
        let backups = Vec::from_iter(cluster.replicas[..voters].iter().map(files));
        let [first, second] = [(); 2].map(|()| {
            (0..voters).for_each(|index| restore(&mut cluster, index, &backups[index]));
            cluster.run_for(Duration::from_secs(10));
            (0..voters).for_each(|index| cluster.start(index));
            cluster.run_until(|cluster| cluster.leader().is_some());
            cluster.log(cluster.leader().unwrap()).image().next_producer_id()
        });
        if skips {
            assert!(first >= allocated + 1_000_000 && second >= first + 1_000_000, "{first} {second}");
        } else {
            assert_eq!([first, second], [allocated; 2]);
        }
    }
}
