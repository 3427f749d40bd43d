//! Voters that have lost records, and voters whose leader has.

use std::path::Path;
use std::time::Duration;

use milena_io::{Disk, OpenMode, Rng, SimRng};
use milena_quorum::{QuorumError, write_bootstrap_snapshot};
use milena_raft::{RaftError, VoterSet};

use crate::cluster::{Cluster, Replica};
use crate::common::{DIR, NOW, QuorumMode, format, producer_ids, topic, uuid};
use crate::damage::{LOG_DIR, assert_whole, batch_positions, flip, names, segment};
use crate::voters::{dynamic, running};

const LONG: Duration = Duration::from_secs(10);

fn empty(replica: &Replica) {
    replica.sim.remove_dir_all(Path::new(DIR)).unwrap();
    format(&replica.disk(), Path::new(DIR), QuorumMode::StaticVoters, None);
}

fn keep_batches(replica: &Replica, count: usize) {
    replica.sim.open(&segment(), OpenMode::Write).unwrap().truncate(batch_positions(replica)[count]).unwrap();
}

fn drop_last_batch(replica: &Replica) {
    keep_batches(replica, batch_positions(replica).len() - 1);
}

const LOSSES: [fn(&Replica); 5] = [
    empty,
    drop_last_batch,
    |replica| replica.sim.remove_dir_all(Path::new(LOG_DIR)).unwrap(),
    |replica| flip(replica, batch_positions(replica).len() - 1, 70),
    |replica| {
        flip(replica, 1, 70);
        drop_last_batch(replica);
    },
];

/// The leader and one follower commit a topic. That follower loses it, and returns before the leader.
fn assert_waits_for_the_last_copy((mut cluster, leader): (Cluster, usize), lose: impl Fn(&Replica)) {
    let [short, stale] = [1, 2].map(|step| (leader + step) % 3);
    cluster.crash(stale, false);
    cluster.commit(&topic("b", uuid(2), 1));
    cluster.crash(leader, false);
    cluster.crash(short, false);
    lose(&cluster.replicas[short]);
    cluster.start(stale);
    for power_loss in [false, true] {
        cluster.crash(short, power_loss);
        cluster.start(short);
        cluster.run_for(LONG);
        assert_eq!(cluster.leader(), None);
        assert_eq!(cluster.log(short).condition().awaited_voters, 1);
    }
    cluster.start(leader);
    assert_whole(&mut cluster, 2);
    cluster.crash(cluster.leader().unwrap(), false);
    cluster.commit(&topic("c", uuid(3), 1));
}

#[test]
fn an_emptied_voter_does_not_keep_a_leader_that_it_may_have_deposed() {
    let (mut cluster, leader) = running(1, 3, 0, true);
    let [emptied, silent] = [1, 2].map(|step| (leader + step) % 3);
    cluster.crash(silent, false);
    cluster.run_for(LONG);
    cluster.crash(emptied, false);
    empty(&cluster.replicas[emptied]);
    cluster.start(emptied);
    cluster.run_for(LONG);
    assert_eq!(cluster.leader(), None);
    cluster.start(silent);
    assert_whole(&mut cluster, 1);
}

#[test]
fn an_emptied_voter_is_served_only_after_another_has_confirmed_the_leader() {
    for has_fetched in [true, false] {
        let (mut cluster, mut leader) = running(1, 3, 0, true);
        let emptied = (leader + 1) % 3;
        cluster.crash(emptied, false);
        if !has_fetched {
            cluster.crash(leader, false);
            cluster.start(leader);
            cluster.commit(&topic("a2", uuid(2), 1));
            leader = cluster.leader().unwrap();
        }
        // The third voter has fetched a moment ago, and could have joined a later epoch since.
        cluster.isolate(3 - leader - emptied);
        empty(&cluster.replicas[emptied]);
        cluster.start(emptied);
        cluster.run_for(LONG);
        assert_eq!(cluster.log(emptied).end_offset().0, 0, "has fetched: {has_fetched}");
        cluster.blocked.clear();
        assert_whole(&mut cluster, if has_fetched { 1 } else { 2 });
    }
}

#[test]
fn emptied_voters_do_not_confirm_a_leader_for_each_other() {
    let (mut cluster, leader) = running(1, 5, 0, true);
    let [silent, emptied @ ..] = [1, 2, 3].map(|step| (leader + step) % 5);
    cluster.isolate(silent);
    for index in emptied {
        cluster.crash(index, false);
        empty(&cluster.replicas[index]);
        cluster.start(index);
    }
    cluster.run_for(LONG);
    assert_eq!(emptied.map(|index| cluster.log(index).end_offset().0), [0, 0]);
    cluster.blocked.clear();
    assert_whole(&mut cluster, 1);
}

#[test]
fn an_emptied_voter_rejoins_without_an_election() {
    for (voters, down) in [(3, None), (5, Some(2))] {
        let (mut cluster, leader) = running(1, voters, 0, true);
        let emptied = (leader + 1) % voters;
        let epoch = cluster.log(leader).engine().epoch();
        down.into_iter().for_each(|step| cluster.crash((leader + step) % voters, false));
        for _ in 0..2 {
            cluster.crash(emptied, false);
            empty(&cluster.replicas[emptied]);
            cluster.start(emptied);
            assert_whole(&mut cluster, 1);
        }
        assert_eq!(cluster.log(leader).engine().epoch(), epoch);
    }
}

#[test]
fn a_voter_that_has_lost_records_waits_for_the_voter_that_has_them() {
    for lose in LOSSES {
        assert_waits_for_the_last_copy(running(1, 3, 0, true), lose);
        assert_waits_for_the_last_copy(dynamic(3, 0), lose);
    }
}

#[test]
fn a_voter_that_is_formatted_with_the_same_initial_controllers_waits_too() {
    let (cluster, leader) = dynamic(3, 0);
    let voters = cluster.log(leader).voters().clone();
    assert_waits_for_the_last_copy((cluster, leader), |replica| {
        replica.sim.remove_dir_all(Path::new(DIR)).unwrap();
        write_bootstrap_snapshot(&replica.sim, Path::new(DIR), 1, Some(voters.clone()), [].into_iter(), NOW).unwrap();
    });
}

#[test]
fn one_intact_voter_restores_the_other_two() {
    for (seed, lose) in (0..20).zip(LOSSES.iter().cycle()) {
        let (mut cluster, _) = running(seed, 3, 0, true);
        (0..3).for_each(|index| cluster.crash(index, false));
        cluster.replicas[..2].iter().for_each(lose);
        cluster.start_all();
        assert_whole(&mut cluster, 1);
    }
}

#[test]
fn an_emptied_leader_and_two_voters_with_the_same_damage_elect_a_leader() {
    let (mut cluster, leader) = running(1, 3, 0, true);
    (2..4).for_each(|n| cluster.commit(&topic(&format!("t{n}"), uuid(n), 1)));
    cluster.run_until(Cluster::has_converged);
    for index in 0..3 {
        cluster.crash(index, false);
        let replica = &cluster.replicas[index];
        flip(replica, batch_positions(replica).len() - 2, 70);
    }
    empty(&cluster.replicas[leader]);
    cluster.start_all();
    assert_whole(&mut cluster, 1);
}

#[test]
fn random_losses_on_a_faulty_network_lose_no_batch_that_some_voter_has() {
    for seed in 0..24 {
        eprintln!("seed {seed}");
        let mut cluster = if seed % 2 == 0 { running(seed, 3, 0, true).0 } else { dynamic(3, 0).0 };
        for n in 2..5 {
            cluster.crash(cluster.leader().unwrap(), false);
            cluster.start_all();
            cluster.commit(&topic(&format!("t{n}"), uuid(n), 1));
            cluster.run_until(Cluster::has_converged);
        }
        let mut rng = SimRng::new(seed);
        let first = rng.below(3) as usize;
        let count = cluster.replicas.iter().map(|replica| batch_positions(replica).len()).min().unwrap();
        let mut intact = Vec::from_iter(0..count);
        (0..3).for_each(|index| cluster.crash(index, false));
        LOSSES[rng.below(5) as usize](&cluster.replicas[first]);
        for other in [1, 2].map(|step| &cluster.replicas[(first + step) % 3]) {
            flip(other, intact.remove(rng.below(intact.len() as u64) as usize), 70);
        }
        cluster.fault_percent = 10;
        for index in 0..3 {
            cluster.start(index);
            cluster.run_for(Duration::from_millis(rng.below(5000)));
        }
        assert_whole(&mut cluster, 4);
    }
}

#[test]
fn a_short_voter_elects_a_complete_one_without_the_third() {
    let (mut cluster, _) = running(1, 3, 0, true);
    (0..3).for_each(|index| cluster.crash(index, false));
    drop_last_batch(&cluster.replicas[0]);
    (0..2).for_each(|index| cluster.start(index));
    assert_whole(&mut cluster, 1);
}

#[test]
fn the_longest_log_leads_if_all_are_short_and_a_broker_keeps_its_copy() {
    let mut cluster = Cluster::new(1, 3, 1);
    cluster.start_all();
    (0..3).for_each(|n| cluster.commit(&topic(&format!("t{n}"), uuid(n), 1)));
    cluster.run_until(Cluster::has_converged);
    (0..4).for_each(|index| cluster.crash(index, false));
    [0, 0, 1, 2, 2].into_iter().for_each(|index| drop_last_batch(&cluster.replicas[index]));
    cluster.start_all();
    assert_whole(&mut cluster, 2);
    assert_eq!(names(&cluster.replicas[3], ".cut").len(), 1);
}

#[test]
fn a_topic_that_the_quorum_has_lost_does_not_count_as_deleted() {
    let mut cluster = Cluster::new(1, 3, 1);
    cluster.start_all();
    cluster.commit(&topic("lost", uuid(1), 9));
    cluster.run_until(Cluster::has_converged);
    (0..4).for_each(|index| cluster.crash(index, false));
    cluster.replicas[..3].iter().for_each(drop_last_batch);
    (0..3).for_each(|index| cluster.start(index));
    assert_whole(&mut cluster, 0);
    // The repair leaves the leader nothing but a snapshot to serve.
    let leader = cluster.leader().unwrap();
    flip(&cluster.replicas[leader], 1, 70);
    cluster.run_until(|cluster| cluster.log(leader).log_start_offset().0 > 0);
    cluster.start(3);
    assert_whole(&mut cluster, 0);
    assert!(cluster.log(3).deleted_topics().is_empty());
}

#[test]
fn two_of_three_found_a_cluster_even_if_both_crash_after_the_first_election() {
    let mut cluster = Cluster::new(1, 3, 0);
    (0..2).for_each(|index| cluster.start(index));
    cluster.run_until(|cluster| cluster.running().any(|(_, log)| log.engine().is_leader()));
    (0..2).for_each(|index| cluster.crash(index, true));
    (0..2).for_each(|index| cluster.start(index));
    assert_whole(&mut cluster, 0);
}

#[test]
fn a_first_voter_that_has_lost_the_addition_of_the_second_does_not_lead_alone() {
    let (mut cluster, first) = dynamic(1, 1);
    let count = batch_positions(&cluster.replicas[first]).len();
    let voter = cluster.log(1).local_voter();
    cluster.drive(first, |log, _| log.change_voters(log.voters().with(voter)));
    cluster.commit(&topic("b", uuid(2), 1));
    cluster.crash(first, false);
    keep_batches(&cluster.replicas[first], count);
    cluster.start(first);
    assert_whole(&mut cluster, 2);
}

/// Replica 0 runs as the only voter and has a topic. All three are configured as voters for their next start.
fn growing() -> Cluster {
    let mut cluster = Cluster::new(1, 3, 0);
    let all = cluster.replicas[0].options.static_voters.clone();
    cluster.replicas[0].options.static_voters = VoterSet::new(all.iter().take(1).cloned());
    cluster.start(0);
    cluster.commit(&topic("a", uuid(1), 1));
    cluster.replicas[0].options.static_voters = all;
    cluster
}

#[test]
fn a_static_quorum_grows_whether_its_first_voter_restarts_first_or_last() {
    for restarts_last in [false, true] {
        let mut cluster = growing();
        if restarts_last {
            cluster.start_all();
            cluster.run_until(Cluster::has_converged);
        }
        cluster.crash(0, false);
        cluster.run_for(LONG);
        cluster.start_all();
        assert_whole(&mut cluster, 1);
    }
}

#[test]
fn a_voter_stops_instead_of_following_a_quorum_that_was_founded_without_it() {
    for (was_alone, batches) in [(true, 0), (true, 20), (false, 0), (false, 20)] {
        let mut cluster = if was_alone { growing() } else { running(1, 3, 0, true).0 };
        (0..3).for_each(|index| cluster.crash(index, false));
        cluster.replicas[1..].iter().for_each(empty);
        // The later rounds move the new quorum past the old one's epoch.
        for round in 0..3 {
            (1..3).for_each(|index| cluster.crash(index, false));
            (1..3).for_each(|index| cluster.start(index));
            (0..=batches).for_each(|n| cluster.commit(&[producer_ids(1, 1000 * round + n + 1)]));
        }
        let before = batch_positions(&cluster.replicas[0]);
        for _ in 0..2 {
            cluster.start(0);
            cluster.run_until(|cluster| cluster.replicas[0].error.is_some());
            let error = cluster.replicas[0].error.take().unwrap();
            assert!(matches!(error, QuorumError::Raft(RaftError::DivergesBelowHighWatermark { .. })), "{error}");
            assert_eq!(batch_positions(&cluster.replicas[0]), before);
        }
    }
}
