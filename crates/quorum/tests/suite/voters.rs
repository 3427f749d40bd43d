//! Quorums of several voters: elections, failover and changes of the voter set, in simulated time.

use std::time::Duration;

use milena_quorum::MetadataLog;
use milena_raft::{Fetch, Request, RequestId, VoterSet};
use milena_types::BrokerId;

use crate::cluster::Cluster;
use crate::common::{topic, topics, uuid};

pub(crate) fn running(seed: u64, voters: usize, observers: usize, fast_failover: bool) -> (Cluster, usize) {
    let mut cluster = Cluster::new(seed, voters, observers);
    for replica in &mut cluster.replicas {
        (replica.options.raft.fast_failover, replica.options.raft.is_controller) = (fast_failover, true);
    }
    cluster.start_all();
    cluster.run_for(Duration::from_secs(5));
    cluster.commit(&topic("a", uuid(1), 1));
    cluster.run_until(Cluster::has_converged);
    let leader = cluster.leader().unwrap();
    (cluster, leader)
}

pub(crate) fn dynamic(voters: usize, observers: usize) -> (Cluster, usize) {
    let (mut cluster, leader) = running(1, voters, observers, true);
    let voters = VoterSet::new((0..voters).map(|index| cluster.log(index).local_voter()));
    cluster.drive(leader, |log, _| log.raise_kraft_version(1, voters));
    cluster.run_until(Cluster::has_converged);
    (cluster, leader)
}

fn time_to_successor(cluster: &mut Cluster, leader: usize) -> Duration {
    let start = cluster.time;
    cluster.run_until(|cluster| cluster.leader().is_some_and(|next| next != leader));
    cluster.time - start
}

#[test]
fn a_killed_leader_is_replaced_before_the_fetch_timeout_only_with_fast_failover() {
    for seed in 0..40 {
        let is_fast = seed % 4 > 0;
        let (mut cluster, leader) = running(seed, if seed < 20 { 3 } else { 5 }, 0, is_fast);
        // Some voters may get a record that the others lack.
        cluster.drive(leader, |log, _| log.append(&topic("b", uuid(2), 1)));
        cluster.run_for(Duration::from_millis(10));
        cluster.crash(leader, false);
        let time = time_to_successor(&mut cluster, leader);
        assert_eq!(time < Duration::from_secs(1), is_fast, "seed {seed}: {time:?}");
    }
}

#[test]
fn a_silent_leader_gets_the_fetch_timeout_and_loses_its_uncommitted_records() {
    let (mut cluster, leader) = running(1, 3, 0, true);
    cluster.isolate(leader);
    cluster.drive(leader, |log, _| log.append(&topic("lost", uuid(2), 1)));
    assert!(time_to_successor(&mut cluster, leader) >= Duration::from_millis(1500));
    cluster.run_until(|cluster| !cluster.log(leader).engine().is_leader());
    cluster.blocked.clear();
    cluster.run_until(Cluster::has_converged);
    assert_eq!(topics(cluster.log(leader)), [("a".to_owned(), 1)]);
}

#[test]
fn a_follower_that_returns_does_not_depose_the_leader() {
    let (mut cluster, leader) = running(1, 3, 0, true);
    let (follower, epoch) = ((leader + 1) % 3, cluster.log(leader).epoch());
    cluster.isolate(follower);
    cluster.run_for(Duration::from_secs(20));
    cluster.blocked.clear();
    cluster.run_until(Cluster::has_converged);
    assert_eq!(cluster.log(leader).active_epoch(), Some(epoch));
}

#[test]
fn a_second_voter_is_added_without_an_election_and_commits_its_own_addition() {
    let (mut cluster, leader) = dynamic(1, 1);
    let (voter, epoch) = (cluster.log(1).local_voter(), cluster.log(leader).epoch());
    cluster.drive(leader, |log, _| log.change_voters(log.voters().with(voter)));
    assert!(cluster.log(leader).high_watermark() < cluster.log(leader).end_offset());
    cluster.run_until(Cluster::has_converged);
    assert_eq!((cluster.log(leader).active_epoch(), cluster.log(1).voters().len()), (Some(epoch), 2));
}

#[test]
fn a_leader_that_removes_itself_hands_over_even_if_it_crashes_before_the_commit() {
    for (voters, crashes) in [(2, false), (2, true), (3, false)] {
        let (mut cluster, leader) = dynamic(voters, 0);
        if crashes {
            cluster.isolate(leader);
        }
        cluster.drive(leader, |log, _| log.change_voters(log.voters().without(BrokerId(leader as i32))));
        if crashes {
            cluster.crash(leader, true);
            cluster.blocked.clear();
            cluster.start(leader);
        }
        time_to_successor(&mut cluster, leader);
        cluster.run_until(Cluster::has_converged);
        assert!(cluster.running().all(|(_, log)| log.voters().len() == voters - 1));
    }
}

#[test]
fn an_upgrade_leaves_no_voter_listed_as_an_observer() {
    let (cluster, leader) = dynamic(3, 0);
    let log: &MetadataLog = cluster.log(leader);
    assert_eq!(log.engine().progress(cluster.time, log.view()).len(), 2);
}

#[test]
fn a_fetch_in_the_middle_of_a_batch_commits_none_of_it() {
    let (mut cluster, leader) = running(1, 3, 0, true);
    let mut log_end = cluster.log(leader).view().end();
    let committed = log_end.end_offset;
    log_end.end_offset += 1;
    cluster.drive(leader, |log, _| log.append(&topic("b", uuid(2), 3)));
    let replica = cluster.log((leader + 1) % 3).local_voter().key;
    let fetch =
        Fetch { replica, epoch: log_end.epoch, log_end, high_watermark: None, max_wait: Duration::ZERO, max_bytes: 1 };
    cluster.drive(leader, |log, now| log.on_request(now, RequestId(0), Request::Fetch(fetch)));
    assert_eq!(cluster.log(leader).high_watermark(), committed);
    cluster.run_until(Cluster::has_converged);
    assert_eq!(cluster.log(leader).active_epoch(), Some(log_end.epoch));
}
