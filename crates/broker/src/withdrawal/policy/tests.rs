//! The boundaries of each rule, without a broker.

use milena_metadata::Image;
use milena_protocol::messages::PartitionChangeRecord;
use milena_replica::testing::image::{broker, id, image, topic};

use super::Cause::*;
use super::*;

/// A partition on the brokers 1 to 4, of which the last is fenced.
fn state(leader: i32, isr: &[i32], elr: &[i32], is_lost: bool) -> Image {
    let change = PartitionChangeRecord {
        topic_id: id(1),
        partition_id: 0,
        leader,
        isr: Some(isr.to_vec().into()),
        eligible_leader_replicas: Some(elr.to_vec().into()),
        directories: Some(vec![if is_lost { directory_lost() } else { id(101) }, id(102), id(103), id(104)].into()),
        ..Default::default()
    };
    image((1..=4).map(|id| broker(id, id == 4)).chain(topic("t", 1, &[&[1, 2, 3, 4]])).chain([change.into()]))
}

/// That of broker 1, under Kafka's controller.
fn replica(image: &Image) -> Replica<'_> {
    let partition = image.topics().get_by_id(id(1)).unwrap().partition(0).unwrap();
    Replica { broker: BrokerId(1), partition, cluster: image.cluster(), elects_on_return: false }
}

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[test]
fn each_cause_withdraws_a_replica_only_if_enough_others_can_serve() {
    let all = [Blocked, DiskFull, Damaged, BelowFloor, Slow, Unreachable];
    for (leader, isr, causes) in [
        (1, &[1, 2, 3][..], &all[..]),
        (1, &[1, 2, 4], &[Blocked, DiskFull, Damaged, BelowFloor, Unreachable]),
        (1, &[1, 4], &[Unreachable]),
        (2, &[1, 2, 3], &[Blocked, DiskFull]),
        (2, &[1, 2, 4], &[]),
        (2, &[2, 3], &[Blocked, DiskFull, Damaged, BelowFloor, Slow]),
        (2, &[2, 4], &[Blocked, DiskFull]),
        (-1, &[], &[]),
    ] {
        let image = state(leader, isr, &[], false);
        let replica = Replica { elects_on_return: true, ..replica(&image) };
        let found = Vec::from_iter(all.into_iter().filter(|cause| replica.should_be_lost(*cause, 2)));
        assert_eq!(found, causes, "leader {leader} of {isr:?}");
    }
}

#[test]
fn a_disk_is_the_slowest_from_250_ms_and_four_times_the_time_of_every_other_in_sync_replica() {
    // The times of the brokers 2 and 3, by the number of the directory. Their replicas are in 102 and 103.
    type Times = &'static [(u8, u64)];
    let rows: [(u64, &[i32], Times, Times, bool); 11] = [
        (250, &[1, 2, 3], &[(102, 1)], &[(103, 62)], true),
        (249, &[1, 2, 3], &[(102, 1)], &[(103, 1)], false),
        (2000, &[1, 2, 3], &[(102, 500)], &[(103, 500)], true),
        (2000, &[1, 2, 3], &[(102, 1)], &[(103, 501)], false),
        (2000, &[1, 2, 3], &[(102, 2000)], &[(103, 2000)], false),
        (2000, &[1, 2, 3], &[(102, 1)], &[], false),
        (2000, &[1, 2], &[(102, 1)], &[(103, 2000)], true),
        (2000, &[1], &[(102, 1)], &[(103, 1)], false),
        (2000, &[1, 2], &[(102, 1), (7, 2000)], &[], true),
        (2000, &[1, 2], &[(7, 1), (8, 2000)], &[], false),
        (2000, &[1, 2, 4], &[(102, 1)], &[(103, 1)], false),
    ];
    for (own, isr, second, third, is_slowest) in rows {
        let times = |times: Times| Vec::from_iter(times.iter().map(|&(it, ms)| (id(it), Duration::from_millis(ms))));
        let peers = [(BrokerId(2), times(second)), (BrokerId(3), times(third))].into();
        let found = replica(&state(1, isr, &[], false)).has_slowest_disk(Duration::from_millis(own), &peers);
        assert_eq!(found, is_slowest, "{own} ms in {isr:?} beside {peers:?}");
    }
}

#[test]
fn a_replica_on_a_slow_disk_is_lost_only_while_its_isr_can_spare_it() {
    for (leader, isr, min_isr, is_lost) in [
        (1, &[1, 2, 3][..], 2, true),
        (1, &[1, 2, 3], 3, false),
        (1, &[1, 2], 1, false),
        (1, &[1, 2, 4], 1, false),
        (2, &[1, 2, 3], 2, true),
        (2, &[2, 3], 2, true),
        (2, &[2], 1, false),
        (-1, &[], 1, false),
    ] {
        let found = replica(&state(leader, isr, &[], false)).should_be_lost(SlowDisk, min_isr);
        assert_eq!(found, is_lost, "leader {leader} of {isr:?}, min ISR {min_isr}");
    }
}

#[test]
fn a_lost_replica_is_relieved_while_its_successors_directory_has_half_a_floor_to_spare() {
    let image = state(2, &[2], &[], true);
    let directory = |number, free| PeerDirectory { id: id(number), free, floor: 100, is_full: false };
    for (free, is_relieved) in [(150, false), (151, true)] {
        let peers = [(BrokerId(2), vec![directory(7, 0), directory(102, free)])].into();
        assert_eq!(replica(&image).can_be_relieved(&peers), is_relieved, "{free}");
    }
}

#[test]
fn the_backoff_doubles_for_one_cause_and_delays_no_other() {
    let mut history = History::default();
    let mut now = 0;
    for (cause, backoff) in [5, 10, 20, 40, 80, 160, 320, 600].map(|it| (Slow, it)).into_iter().chain([(Damaged, 5)]) {
        history.withdrew(cause, at(now));
        assert!(history.may_withdraw(Blocked, at(now)));
        now += backoff;
        assert_eq!([now - 1, now].map(|now| history.may_withdraw(cause, at(now))), [false, true], "{backoff}");
    }
}

#[test]
fn a_silence_begins_again_with_each_fetch() {
    let mut history = History::default();
    for (now, fetched, silence) in [(3, Some(1), 0), (7, Some(1), 4), (9, Some(8), 0), (10, None, 0), (11, Some(8), 0)]
    {
        let last_fetch = fetched.map(|seconds| (LeaderEpoch(0), Some(at(seconds))));
        assert_eq!(history.silence(last_fetch, at(now)), at(silence), "at {now}");
    }
}

#[test]
fn a_replica_that_was_lost_requests_one_election_in_its_turn() {
    let leaderless = |is_lost| state(-1, &[], &[2, 1], is_lost);
    for (case, was_lost, image, can_serve, elects_on_return, times) in [
        ("returned", true, leaderless(false), true, false, &[11][..]),
        ("never lost", false, leaderless(false), true, false, &[]),
        ("still lost", true, leaderless(true), true, false, &[]),
        ("still faulty", true, leaderless(false), false, false, &[]),
        ("the controller elects", true, leaderless(false), true, true, &[]),
        ("not eligible", true, state(-1, &[], &[2], false), true, false, &[]),
        ("another leads", true, state(2, &[2, 1], &[], false), true, false, &[]),
    ] {
        let mut history = History::default();
        assert!(!history.needs_election(&replica(&leaderless(was_lost)), false, at(0)));
        let replica = Replica { elects_on_return, ..replica(&image) };
        let requests = (1..30).filter(|now| history.needs_election(&replica, can_serve, at(*now)));
        assert_eq!(Vec::from_iter(requests), times, "{case}");
    }
}

#[test]
fn a_history_lasts_while_a_backoff_an_election_or_an_eligible_replica_needs_it() {
    for (was_lost, now, elr, is_over) in
        [(false, 5, &[][..], true), (true, 5, &[], false), (false, 4, &[], false), (false, 5, &[2], false)]
    {
        let history = History { was_lost, backoff_ends: at(5), ..History::default() };
        assert_eq!(
            history.is_over(&replica(&state(1, &[1], elr, false)), at(now)),
            is_over,
            "{was_lost} {now} {elr:?}"
        );
    }
}
