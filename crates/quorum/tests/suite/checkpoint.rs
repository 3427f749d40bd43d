//! `quorum-state` or `metadata-log-checkpoint` is lost, or one of them is older than the other.

use std::path::{Path, PathBuf};
use std::time::Duration;

use milena_io::Disk;
use milena_log::{read_file, replace_file};
use milena_quorum::Outgoing;
use milena_raft::{Reply, Request, RequestId, Vote};
use milena_types::LeaderEpoch;

use crate::cluster::{Cluster, Replica};
use crate::common::{DIR, topic, uuid};
use crate::damage::{LOG_DIR, assert_whole, names};
use crate::voters::running;

const LOSSES: [fn(&Replica); 2] = [damage_election, |replica| replica.sim.remove_file(&election()).unwrap()];

fn election() -> PathBuf {
    Path::new(LOG_DIR).join("quorum-state")
}

fn checkpoint() -> PathBuf {
    Path::new(DIR).join("metadata-log-checkpoint")
}

fn damage_election(replica: &Replica) {
    replica.sim.flip_bit(&election(), 0, 1);
}

/// Returns a function that restores the file.
fn back_up(replica: &Replica, path: PathBuf) -> impl FnOnce() + use<> {
    let sim = replica.sim.clone();
    let content = read_file(&sim, &path).unwrap().unwrap();
    move || replace_file(&sim, &path, &content).unwrap()
}

#[test]
fn a_bare_majority_and_its_broker_recover_without_their_election_state() {
    for lose in LOSSES {
        for (voters, started) in [(1, 0..2), (3, 1..4)] {
            let mut cluster = Cluster::new(1, voters, 1);
            started.clone().for_each(|index| cluster.start(index));
            cluster.commit(&topic("a", uuid(1), 1));
            cluster.run_until(Cluster::has_converged);
            started.clone().for_each(|index| cluster.crash(index, true));
            cluster.replicas[started.clone()].iter().for_each(lose);
            started.clone().for_each(|index| cluster.start(index));
            assert_whole(&mut cluster, 1);
            for replica in &cluster.replicas[started] {
                assert!(replica.sim.read_durable(&election()).unwrap().starts_with(b"{"));
            }
        }
    }
}

#[test]
fn a_voter_without_its_election_state_does_not_vote_twice_in_an_epoch() {
    for lose in LOSSES.into_iter().rev() {
        let (mut cluster, _) = running(1, 3, 0, true);
        let log_end = cluster.log(0).view().end();
        for (index, step, is_granted) in [(1, 1, true), (2, 1, false), (2, 2, true)] {
            let candidate = cluster.log(index).local_voter().key;
            let epoch = LeaderEpoch(log_end.epoch.0 + step);
            let vote = Vote { candidate, voter: None, epoch, log_end, pre_vote: false };
            let now = cluster.now();
            let log = cluster.replicas[0].log.as_mut().unwrap();
            log.on_request(now, RequestId(0), Request::Vote(vote)).unwrap();
            let Some(Outgoing::Response(_, response, _)) = log.take_outgoing().pop() else { panic!("no response") };
            assert_eq!(response.result, Ok(Reply::Vote(is_granted)));
            if is_granted {
                cluster.crash(0, true);
                lose(&cluster.replicas[0]);
                cluster.start(0);
            }
        }
    }
}

#[test]
fn a_voter_with_a_damaged_election_state_and_no_checkpoint_waits_like_an_emptied_one() {
    let (mut cluster, _) = running(1, 3, 0, true);
    (0..3).for_each(|index| cluster.crash(index, false));
    // The requests that are under way get lost.
    cluster.run_for(Duration::from_secs(1));
    damage_election(&cluster.replicas[0]);
    cluster.replicas[0].sim.remove_file(&checkpoint()).unwrap();
    for _ in 0..2 {
        cluster.crash(0, true);
        (0..2).for_each(|index| cluster.start(index));
        cluster.run_for(Duration::from_secs(10));
        assert_eq!(cluster.log(0).condition().awaited_voters, 1);
    }
    cluster.start(2);
    assert_whole(&mut cluster, 1);
}

#[test]
fn a_checkpoint_that_another_program_has_left_behind_is_ignored() {
    let mut cluster = Cluster::new(1, 3, 0);
    cluster.start_all();
    let restore = back_up(&cluster.replicas[0], checkpoint());
    cluster.commit(&topic("a", uuid(1), 1));
    cluster.run_until(Cluster::has_converged);
    (0..3).for_each(|index| cluster.crash(index, false));
    restore();
    (0..2).for_each(|index| cluster.start(index));
    assert_whole(&mut cluster, 1);
}

#[test]
fn the_uncommitted_tail_of_a_restored_backup_is_truncated() {
    let (mut cluster, leader) = running(1, 3, 0, true);
    cluster.isolate(leader);
    cluster.drive(leader, |log, _| log.append(&topic("lost", uuid(2), 1)));
    cluster.crash(leader, false);
    let replica = &cluster.replicas[leader];
    let backup = Vec::from_iter(names(replica, "").iter().map(|name| back_up(replica, Path::new(LOG_DIR).join(name))));
    cluster.blocked.clear();
    cluster.commit(&topic("b", uuid(3), 1));
    cluster.start(leader);
    assert_whole(&mut cluster, 2);
    cluster.crash(leader, false);
    backup.into_iter().for_each(|restore| restore());
    cluster.start(leader);
    assert_whole(&mut cluster, 2);
}

/// Clients may have used up the file descriptors.
#[test]
fn a_commit_does_not_open_the_checkpoint() {
    let (mut cluster, leader) = running(1, 3, 0, true);
    let sim = cluster.replicas[leader].sim.clone();
    let moved = Path::new(DIR).join("moved");
    sim.rename(&checkpoint(), &moved).unwrap();
    let before = read_file(&sim, &moved).unwrap();
    cluster.commit(&topic("b", uuid(2), 1));
    assert!(read_file(&sim, &moved).unwrap() != before);
}
