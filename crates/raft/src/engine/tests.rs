//! Single transitions. The tests of `quorum` run whole quorums.

use milena_protocol::Uuid;

use super::*;
use crate::message::Vote;
use crate::voters::{Voter, VoterEndpoint, VoterSet};

/// A log whose records all have one epoch.
struct TestLog {
    end: OffsetAndEpoch,
    voters: VoterSet,
}

impl LogView for TestLog {
    fn start_offset(&self) -> Offset {
        Offset::ZERO
    }

    fn end(&self) -> OffsetAndEpoch {
        self.end
    }

    fn epoch_end(&self, epoch: LeaderEpoch) -> Option<OffsetAndEpoch> {
        Some(if epoch >= self.end.epoch { self.end } else { OffsetAndEpoch::ZERO })
    }

    fn latest_snapshot(&self) -> Option<OffsetAndEpoch> {
        None
    }

    fn voters(&self) -> &VoterSet {
        &self.voters
    }

    fn last_voter_change(&self) -> Option<(Offset, &VoterSet)> {
        None
    }
}

fn key(id: i32) -> ReplicaKey {
    ReplicaKey { id: BrokerId(id), directory_id: Uuid::ZERO }
}

fn end(end_offset: i64, epoch: i32) -> OffsetAndEpoch {
    OffsetAndEpoch { end_offset: Offset(end_offset), epoch: LeaderEpoch(epoch) }
}

fn voted(epoch: i32) -> ElectionState {
    ElectionState { epoch: LeaderEpoch(epoch), leader_id: None, voted: Some(key(1)) }
}

fn leads(epoch: i32) -> ElectionState {
    ElectionState { epoch: LeaderEpoch(epoch), leader_id: Some(BrokerId(1)), voted: None }
}

/// Node 1. Every voter's port is its id.
struct Replica {
    raft: Raft,
    log: TestLog,
    now: Duration,
}

impl Replica {
    fn new(voters: &[i32], stored: ElectionState, end: OffsetAndEpoch) -> Self {
        let endpoint = |id| VoterEndpoint { name: String::new(), host: String::new(), port: id as u16 };
        let voter = |id: &i32| Voter { key: key(*id), endpoints: vec![endpoint(*id)], kraft_versions: (0, 1) };
        let log = TestLog { end, voters: VoterSet::new(voters.iter().map(voter)) };
        Self { raft: Raft::new(key(1), RaftConfig::default(), stored, Box::new(|| 0)), log, now: Duration::ZERO }
    }

    fn poll(&mut self) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.raft.poll(self.now, &self.log, &mut effects);
        effects
    }

    fn respond(&mut self, port: u16, result: Result<Reply, ErrorCode>) -> Vec<Effect> {
        let (leader, mut effects) = (CurrentLeader { epoch: self.raft.epoch(), id: None, address: None }, Vec::new());
        let from = Address { host: String::new(), port };
        self.raft.on_response(self.now, &self.log, &from, Response { leader, result }, &mut effects);
        effects
    }

    /// One of two voters, which has sent its pre-vote request to the other.
    fn prospective(end: OffsetAndEpoch) -> Self {
        let mut replica = Self::new(&[1, 2], ElectionState::default(), end);
        replica.poll();
        replica.now = Duration::from_secs(1);
        assert_eq!(replica.poll(), [], "a pre-vote changes nothing on disk");
        assert!(matches!(replica.poll()[..], [Effect::Send(_, Request::Vote(Vote { pre_vote: true, .. }))]));
        replica
    }
}

#[test]
fn a_sole_voter_votes_for_itself_on_disk_before_it_leads() {
    let effects = Replica::new(&[1], ElectionState::default(), end(0, 0)).poll();
    let lead = Effect::Lead { granting_voters: vec![BrokerId(1)] };
    assert_eq!(effects, [Effect::Persist(voted(1)), Effect::Persist(leads(1)), lead]);
}

#[test]
fn a_restarted_leader_leads_the_next_epoch() {
    assert_eq!(Replica::new(&[1], leads(4), end(10, 4)).poll()[0], Effect::Persist(voted(5)));
}

#[test]
fn a_crash_after_the_vote_costs_one_epoch() {
    assert_eq!(Replica::new(&[1], voted(5), end(10, 4)).poll()[1], Effect::Persist(leads(6)));
}

#[test]
fn without_a_quorum_state_the_epoch_comes_from_the_log() {
    assert_eq!(Replica::new(&[1], ElectionState::default(), end(10, 9)).poll()[0], Effect::Persist(voted(10)));
}

#[test]
fn nothing_is_committed_before_a_record_of_the_leaders_own_epoch() {
    let mut replica = Replica::new(&[1], leads(1), end(20, 1));
    replica.poll();
    replica.poll();
    assert_eq!((replica.raft.high_watermark(), replica.raft.is_caught_up()), (Offset(0), false));
    replica.log.end = end(21, 2);
    replica.poll();
    assert_eq!((replica.raft.high_watermark(), replica.raft.is_caught_up()), (Offset(21), true));
}

#[test]
fn a_majority_that_has_only_records_of_an_earlier_epoch_commits_nothing() {
    let mut replica = Replica::prospective(end(20, 1));
    replica.respond(2, Ok(Reply::Vote(true)));
    replica.poll();
    replica.respond(2, Ok(Reply::Vote(true)));
    let (epoch, max_wait) = (LeaderEpoch(2), Duration::ZERO);
    let fetch = Fetch { replica: key(2), epoch, log_end: end(20, 1), high_watermark: None, max_wait, max_bytes: 1 };
    replica.raft.on_request(replica.now, &replica.log, RequestId(1), Request::Fetch(fetch), &mut Vec::new());
    replica.poll();
    assert_eq!(replica.raft.progress(replica.now, &replica.log)[0].1.end_offset, Offset(20));
    assert_eq!(replica.raft.high_watermark(), Offset(0));
}

#[test]
fn a_resigned_leader_commits_nothing() {
    let mut replica = Replica::new(&[1], ElectionState::default(), end(0, 0));
    replica.poll();
    let mut effects = Vec::new();
    (0..2).for_each(|_| replica.raft.shut_down(replica.now, &replica.log, &mut effects));
    assert_eq!(effects, [Effect::StopLeading]);
    replica.log.end = end(5, 1);
    assert_eq!((replica.poll(), replica.raft.high_watermark()), (vec![], Offset(0)));
}

#[test]
fn one_voter_of_three_and_a_node_outside_the_voters_stay_unattached() {
    for ids in [&[1, 2, 3][..], &[2], &[]] {
        let mut replica = Replica::new(ids, ElectionState::default(), end(10, 3));
        assert_eq!(replica.poll(), []);
        assert!(matches!(replica.raft.role, Role::Unattached { .. }) && replica.raft.epoch() == LeaderEpoch(3));
    }
}

#[test]
fn a_voter_without_pre_vote_makes_this_replica_a_candidate() {
    let mut replica = Replica::prospective(end(0, 0));
    assert_eq!(replica.respond(2, Err(ErrorCode::UNSUPPORTED_VERSION)), [Effect::Persist(voted(1))]);
}

#[test]
fn a_voter_of_another_directory_is_another_voter() {
    let other = ReplicaKey { id: BrokerId(1), directory_id: "VUK78uoJyllVz-GqkcCBCA".parse().unwrap() };
    let voters = VoterSet::new([Voter { key: other, endpoints: vec![], kraft_versions: (0, 1) }]);
    assert!(voters.is_only_voter(other));
    assert!(!voters.is_only_voter(key(1)));
}

fn request_pre_vote(replica: &mut Replica, epoch: i32) -> Response {
    let vote = Vote { candidate: key(3), voter: None, epoch: LeaderEpoch(epoch), log_end: end(0, 0), pre_vote: true };
    let mut effects = Vec::new();
    replica.raft.on_request(replica.now, &replica.log, RequestId(1), Request::Vote(vote), &mut effects);
    let Some(Effect::Respond(_, response)) = effects.pop() else { panic!("no response") };
    response
}

fn follower_of_2() -> Replica {
    let mut replica = Replica::new(&[1, 2, 3], ElectionState { leader_id: Some(BrokerId(2)), ..leads(1) }, end(0, 0));
    replica.raft.config.fast_failover = true;
    replica.poll();
    replica.poll();
    replica
}

#[test]
fn a_response_names_no_leader_without_its_address() {
    let mut replica = follower_of_2();
    replica.now = Duration::from_secs(2);
    replica.poll();
    let leader = request_pre_vote(&mut replica, 0).leader;
    assert_eq!((leader.id, leader.address), (None, None));
}

#[test]
fn a_follower_uses_the_address_at_which_the_leader_responds_until_the_advertised_one_works() {
    let served = Ok(Reply::Records { high_watermark: None, log_start_offset: Offset::ZERO });
    let mut replica = follower_of_2();
    replica.raft.config.bootstrap_servers = vec![Address { host: String::new(), port: 9 }];
    for _ in 0..3 {
        replica.respond(2, Err(ErrorCode::BROKER_NOT_AVAILABLE));
        replica.poll();
        replica.respond(9, served);
        replica.now += Duration::from_secs(1);
        replica.poll();
        assert_eq!(replica.raft.current_leader().address.unwrap().port, 9);
    }
    replica.respond(2, served);
    assert_eq!(replica.raft.current_leader().address.unwrap().port, 2);
}

#[test]
fn a_follower_that_loses_records_on_a_detour_returns_to_the_advertised_address() {
    let mut replica = follower_of_2();
    replica.raft.config.bootstrap_servers = vec![Address { host: String::new(), port: 9 }];
    replica.respond(2, Err(ErrorCode::BROKER_NOT_AVAILABLE));
    replica.poll();
    replica.respond(9, Ok(Reply::Records { high_watermark: None, log_start_offset: Offset::ZERO }));
    assert_eq!(replica.raft.current_leader().address.unwrap().port, 9);
    replica.raft.on_records_lost(replica.now, &replica.log, &mut Vec::new());
    assert_eq!(replica.raft.current_leader().address.unwrap().port, 2);
}

#[test]
fn a_voter_that_knows_the_epoch_of_a_rebuilt_quorum_stands_only_with_its_log() {
    let epoch = rebuilt_epoch(LeaderEpoch(7)).unwrap();
    for (log_end, stands) in [(end(0, 0), false), (end(900, 5000), false), (end(900, epoch.0), true)] {
        let mut replica = Replica::new(&[1, 2, 3], ElectionState { epoch, ..ElectionState::default() }, log_end);
        replica.poll();
        replica.now = Duration::from_secs(60);
        replica.poll();
        assert_eq!(matches!(replica.raft.role, Role::Prospective(_)), stands, "{log_end:?}");
    }
}

#[test]
fn one_request_cannot_exhaust_the_epochs() {
    assert_eq!(request_pre_vote(&mut follower_of_2(), i32::MAX - 1).result, Err(ErrorCode::INVALID_REQUEST));
}

#[test]
fn a_refused_snapshot_fetch_is_evidence_too() {
    let mut replica = follower_of_2();
    replica.respond(2, Ok(Reply::Snapshot(end(5, 1))));
    replica.poll();
    assert_eq!(request_pre_vote(&mut replica, 1).result, Ok(Reply::Vote(false)));
    replica.respond(2, Err(ErrorCode::BROKER_NOT_AVAILABLE));
    assert_eq!(request_pre_vote(&mut replica, 1).result, Ok(Reply::Vote(true)));
}

#[test]
fn a_lost_election_is_not_repeated_early_beside_a_voter_without_pre_votes() {
    let mut replica = Replica::prospective(end(0, 0));
    replica.raft.config.fast_failover = true;
    replica.respond(2, Err(ErrorCode::UNSUPPORTED_VERSION));
    replica.poll();
    replica.respond(2, Ok(Reply::Vote(false)));
    replica.poll();
    assert_eq!(replica.raft.next_deadline(), Some(Duration::from_secs(2)));
}

#[test]
fn a_leader_that_ends_before_the_last_committed_batch_causes_a_rollback_at_once() {
    let records = |end| Reply::Records { high_watermark: Some(Offset(end)), log_start_offset: Offset::ZERO };
    for (reply, effect) in [
        (Reply::Diverging(end(5, 1)), Effect::RollBack(Offset(5))),
        (records(8), Effect::RollBack(Offset(8))),
        (records(9), Effect::Compare(Offset(8))),
    ] {
        let mut replica = Replica::new(&[2], ElectionState { leader_id: Some(BrokerId(2)), ..leads(1) }, end(10, 1));
        replica.raft.restore_committed(Offset(10), Some(end(8, 1)));
        replica.poll();
        replica.poll();
        assert_eq!(replica.respond(2, Ok(reply)), [effect]);
    }
}

#[test]
fn a_stored_leader_is_named_only_once_it_has_served_a_fetch() {
    let mut replica = follower_of_2();
    assert_eq!(request_pre_vote(&mut replica, 0).leader.id, None);
    replica.respond(2, Ok(Reply::Records { high_watermark: None, log_start_offset: Offset::ZERO }));
    assert_eq!(request_pre_vote(&mut replica, 0).leader.id, Some(BrokerId(2)));
}

/// Has heard its leader at time zero.
fn served_follower() -> Replica {
    let mut replica = follower_of_2();
    replica.respond(2, Ok(Reply::Records { high_watermark: None, log_start_offset: Offset::ZERO }));
    replica.poll();
    replica
}

impl Replica {
    fn block(&mut self, time: Duration) {
        self.raft.on_blocked(self.now, self.now + time);
        self.now += time;
    }

    /// Polls at each deadline until it requests pre-votes, and returns that time in ms.
    fn await_pre_vote(&mut self) -> u128 {
        self.poll();
        while !matches!(self.raft.role, Role::Prospective(_)) {
            self.now = self.raft.next_deadline().unwrap();
            self.poll();
        }
        self.now.as_millis()
    }
}

#[test]
fn a_follower_extends_the_fetch_timeout_by_the_wait_for_its_disk() {
    for (wait_ms, timeout_ms) in [(0, 2000), (99, 2000), (250, 2250), (3000, 5000), (60_000, 62_000)] {
        let mut replica = served_follower();
        replica.block(Duration::from_millis(wait_ms));
        assert_eq!(replica.await_pre_vote(), timeout_ms);
    }
}

#[test]
fn a_follower_whose_disk_is_slow_at_the_timeout_gives_the_leader_time_for_its_own() {
    for (probe_ms, timeout_ms) in [(250, 3000), (3000, 14_000), (60_000, 82_000)] {
        let mut replica = served_follower();
        replica.now = Duration::from_secs(2);
        replica.poll();
        replica.block(Duration::from_millis(probe_ms));
        assert_eq!(replica.await_pre_vote(), timeout_ms);
    }
}

#[test]
fn a_response_or_a_refused_connection_ends_the_extension() {
    let served = Ok(Reply::Records { high_watermark: None, log_start_offset: Offset::ZERO });
    for (result, timeout_ms) in [(served, 3000), (Err(ErrorCode::BROKER_NOT_AVAILABLE), 1010)] {
        let mut replica = served_follower();
        replica.block(Duration::from_secs(1));
        replica.respond(2, result);
        assert_eq!(replica.await_pre_vote(), timeout_ms);
    }
}

#[test]
fn a_candidate_leaves_its_epoch_early_only_after_a_rejection() {
    for (result, timeout_ms) in [(Ok(Reply::Vote(false)), 2000), (Err(ErrorCode::NETWORK_EXCEPTION), 21_000)] {
        let mut replica = Replica::prospective(end(0, 0));
        replica.respond(2, Ok(Reply::Vote(true)));
        replica.poll();
        replica.respond(2, result);
        assert_eq!(replica.await_pre_vote(), timeout_ms);
    }
}

#[test]
fn a_vote_in_a_new_epoch_is_persisted_once_before_the_response() {
    let mut replica = follower_of_2();
    let vote = Vote { candidate: key(3), voter: None, epoch: LeaderEpoch(2), log_end: end(0, 0), pre_vote: false };
    let mut effects = Vec::new();
    replica.raft.on_request(replica.now, &replica.log, RequestId(1), Request::Vote(vote), &mut effects);

    assert_eq!(effects[0], Effect::Persist(ElectionState { voted: Some(key(3)), ..voted(2) }));
    assert!(matches!(effects[1..], [Effect::Respond(_, Response { result: Ok(Reply::Vote(true)), .. })]));
}
