use super::*;
use crate::state::tests::leadership;

const MAX_LAG: Duration = Duration::from_secs(30);

/// Broker 1 leads the replicas 1, 2 and 3 from offset 10 on.
fn leader(isr: &[i32]) -> Leader {
    Leader::new(BrokerId(1), &leadership(1, 0, isr), Offset(10))
}

fn request(id: i32, offset: i64) -> FollowerFetch {
    let (broker_epoch, offset) = (Some(BrokerEpoch(100 + i64::from(id))), Offset(offset));
    FollowerFetch {
        id: BrokerId(id),
        broker_epoch,
        is_eligible: true,
        offset,
        log_start: Offset(id.into()),
        released: None,
    }
}

fn fetch(leader: &mut Leader, request: FollowerFetch, [high_watermark, log_end]: [i64; 2], seconds: u64) -> bool {
    let log = LogOffsets { high_watermark: Offset(high_watermark), log_end: Offset(log_end) };
    leader.on_fetch(request, log, Duration::from_secs(seconds), MAX_LAG)
}

fn check_lag(leader: &mut Leader, log_end: i64, seconds: u64) -> bool {
    leader.check_lag(Offset(log_end), Duration::from_secs(seconds), MAX_LAG, |_| true)
}

fn proposed(leader: &Leader) -> Vec<i32> {
    leader.proposal().unwrap().isr.iter().map(|(id, _)| id.0).collect()
}

fn accept(leader: &mut Leader) {
    let sent = leader.proposal().unwrap().clone();
    let (partition_epoch, isr) = (sent.partition_epoch.next(), sent.isr.iter().map(|(id, _)| *id).collect());
    leader.on_alter_partition(&sent, &AlterPartitionOutcome::Accepted { partition_epoch, isr });
}

#[test]
fn the_high_watermark_waits_for_the_slowest_member_and_stands_still_under_min_isr() {
    let mut leader = leader(&[1, 2, 3]);
    fetch(&mut leader, request(2, 20), [10, 20], 0);
    assert_eq!(leader.high_watermark_limit(2), Offset::MIN, "broker 3 has not fetched");
    fetch(&mut leader, request(3, 15), [10, 20], 0);
    assert_eq!([2, 9].map(|min_isr| leader.high_watermark_limit(min_isr)), [Offset(15); 2]);
    leader.apply(&leadership(1, 0, &[1]));
    assert_eq!([1, 2].map(|min_isr| leader.high_watermark_limit(min_isr)), [Offset::MAX, Offset::MIN]);
}

#[test]
fn a_follower_joins_when_it_is_eligible_and_has_reached_the_high_watermark_and_the_epoch_start() {
    let mut leader = leader(&[1, 2]);
    assert!(!fetch(&mut leader, request(3, 9), [5, 20], 0));
    assert!(!fetch(&mut leader, request(3, 11), [12, 20], 0));
    assert!(!fetch(&mut leader, FollowerFetch { is_eligible: false, ..request(3, 12) }, [12, 20], 0));
    assert!(fetch(&mut leader, request(3, 12), [12, 20], 0));
    assert_eq!(leader.proposal().unwrap().isr[2], (BrokerId(3), Some(BrokerEpoch(103))));
    fetch(&mut leader, request(2, 20), [12, 20], 0);
    assert_eq!(leader.high_watermark_limit(1), Offset(12), "a proposed member counts");
    let sent = leader.proposal().unwrap().clone();
    leader.on_alter_partition(&sent, &AlterPartitionOutcome::Rejected);
    assert_eq!((leader.high_watermark_limit(1), leader.proposal()), (Offset(20), None));
}

#[test]
fn a_lagging_member_counts_until_the_controller_has_removed_it() {
    let mut leader = leader(&[1, 2, 3]);
    fetch(&mut leader, request(3, 10), [10, 10], 0);
    for second in 0..=31 {
        // Always one fetch behind a busy leader.
        fetch(&mut leader, request(2, 10 + second), [10, 11 + second], second as u64);
        assert_eq!(check_lag(&mut leader, 11 + second, second as u64), second == 31);
    }
    assert_eq!((proposed(&leader), leader.high_watermark_limit(2)), (vec![1, 2], Offset(10)));
    accept(&mut leader);
    assert_eq!(leader.high_watermark_limit(2), Offset(41));
    leader.apply(&leadership(1, 0, &[1, 2, 3]));
    assert!(!leader.is_in_sync(BrokerId(3)), "that metadata is older than the response");
}

#[test]
fn a_silent_member_stays_while_it_has_the_whole_log_and_leaves_if_it_never_fetched() {
    let mut leader = leader(&[1, 2, 3]);
    fetch(&mut leader, request(2, 10), [10, 10], 0);
    assert_eq!([100, 130, 131].map(|second| check_lag(&mut leader, 10, second)), [false, false, true]);
    assert_eq!(proposed(&leader), [1, 2]);
}

#[test]
fn the_high_watermark_waits_for_a_follower_that_is_about_to_join_until_it_is_fenced() {
    let mut leader = leader(&[1]);
    fetch(&mut leader, request(2, 0), [20, 20], 0);
    assert_eq!(leader.high_watermark_limit(1), Offset::MAX);
    fetch(&mut leader, request(2, 20), [30, 30], 1);
    assert_eq!((leader.high_watermark_limit(1), leader.proposal()), (Offset(20), None));
    leader.check_lag(Offset(30), Duration::from_secs(2), MAX_LAG, |_| false);
    assert_eq!(leader.high_watermark_limit(1), Offset::MAX);
}

#[test]
fn only_a_newer_partition_epoch_ends_a_proposal() {
    let mut leader = leader(&[1]);
    fetch(&mut leader, request(2, 10), [10, 10], 0);
    leader.apply(&leadership(1, 0, &[1]));
    let sent = leader.proposal().unwrap().clone();
    leader.apply(&Leadership { partition_epoch: PartitionEpoch(2), ..leadership(1, 0, &[1]) });
    let late =
        AlterPartitionOutcome::Accepted { partition_epoch: PartitionEpoch(1), isr: vec![BrokerId(1), BrokerId(2)] };
    leader.on_alter_partition(&sent, &late);
    assert_eq!((leader.isr(), leader.proposal()), (&[BrokerId(1)][..], None));
}

#[test]
fn followers_report_their_log_start_and_serve_the_offsets_that_they_have() {
    let (mut leader, both) = (leader(&[1, 2, 3]), [BrokerId(2), BrokerId(3)]);
    fetch(&mut leader, request(3, 15), [10, 20], 0);
    assert_eq!(leader.followers_log_start(|_| true), Some(Offset(-1)));
    assert_eq!(leader.followers_log_start(|id| id.0 == 3), Some(Offset(3)));
    fetch(&mut leader, request(2, 12), [10, 20], 0);
    let chosen = [1, 2, 3, 15, 16].map(|offset| BrokerId::to_wire(leader.most_caught_up(&both, Offset(offset))));
    assert_eq!(chosen, [-1, 2, 3, 3, -1]);
}

#[test]
fn a_lost_follower_is_neither_awaited_nor_proposed() {
    let mut leader = leader(&[1]);
    fetch(&mut leader, request(3, 5), [10, 10], 0);
    fetch(&mut leader, request(3, 10), [15, 20], 1);
    assert_eq!(leader.high_watermark_limit(1), Offset(10));
    leader.apply(&Leadership { lost: vec![BrokerId(3)], ..leadership(1, 0, &[1]) });
    assert_eq!(leader.high_watermark_limit(1), Offset::MAX);
    assert!(!fetch(&mut leader, request(3, 20), [20, 20], 2));
    leader.apply(&leadership(1, 0, &[1]));
    assert!(fetch(&mut leader, request(3, 20), [20, 20], 3));
}

#[test]
fn only_a_follower_that_holds_up_a_commit_is_left_behind() {
    let mut leader = leader(&[1, 2, 3]);
    assert!(leader.behind(Offset(20)).map(|it| it.has_fetched).eq([false, false]));
    fetch(&mut leader, request(2, 20), [10, 20], 0);
    fetch(&mut leader, request(3, 15), [10, 20], 0);
    assert!(leader.behind(Offset(20)).eq([Behind { id: BrokerId(3), is_awaited: true, has_fetched: true }]));
    let attempts = [(2, true), (3, false), (3, true), (3, true)];
    assert_eq!(
        attempts.map(|(id, is_spare)| leader.leave_behind(BrokerId(id), Offset(20), |_| is_spare)),
        [false, false, true, false]
    );
    assert_eq!((proposed(&leader), leader.high_watermark_limit(2)), (vec![1, 2], Offset(15)));
    accept(&mut leader);
    assert!(leader.behind(Offset(20)).eq([Behind { id: BrokerId(3), is_awaited: false, has_fetched: true }]));

    fetch(&mut leader, request(2, 30), [20, 30], 1);
    fetch(&mut leader, request(3, 20), [30, 40], 1);
    assert_eq!(leader.high_watermark_limit(2), Offset(20), "it is joining");
    assert!(leader.leave_behind(BrokerId(3), Offset(40), |_| true));
    assert_eq!((leader.proposal(), leader.high_watermark_limit(2)), (None, Offset(30)));
}

#[test]
fn a_relayed_follower_lags_only_behind_the_released_offset() {
    for (released_ahead, stays) in [(Some(10), true), (Some(11), false), (None, false)] {
        let mut leader = leader(&[1, 2]);
        for second in 0..100 {
            let offset = 10 + 10 * second as i64;
            let released = released_ahead.map(|ahead| Offset(offset + ahead));
            fetch(&mut leader, FollowerFetch { released, ..request(2, offset) }, [offset, offset + 15], second);
            check_lag(&mut leader, offset + 15, second);
        }
        assert_eq!(leader.proposal().is_none(), stays, "{released_ahead:?}");
    }
}

#[test]
fn a_parked_follower_lags_from_its_last_request_before_the_log_has_grown() {
    // The time of that request, whether a fetch is recorded before the next check, and when the follower leaves.
    for (last_request, fetches_first, leaves_at) in
        [(100, false, 131), (100, true, 131), (80, false, 111), (5, false, 101)]
    {
        let mut leader = leader(&[1, 2]);
        let session = SessionClock::default();
        fetch(&mut leader, request(2, 10), [10, 10], 0);
        assert!(leader.park(BrokerId(2), Offset(2)..Offset(10), &session));
        assert!(!check_lag(&mut leader, 10, 1));
        session.set(Duration::from_secs(last_request));
        if fetches_first {
            fetch(&mut leader, request(2, 10), [10, 11], 101);
        }
        let left_at = (101..200).find(|&second| {
            let has_left = check_lag(&mut leader, 11, second);
            // Its other partitions go on.
            session.set(Duration::from_secs(second));
            has_left
        });
        assert_eq!(left_at, Some(leaves_at));
    }
}

#[test]
fn a_follower_is_not_parked_while_its_next_fetch_would_be_news() {
    for (isr, start, end, is_parked) in [(2, 2, 10, true), (3, 2, 10, false), (2, 5, 10, false), (2, 2, 11, false)] {
        let mut leader = leader(&[1, isr]);
        fetch(&mut leader, request(2, 10), [10, 10], 0);
        assert_eq!(leader.park(BrokerId(2), Offset(start)..Offset(end), &SessionClock::default()), is_parked);
    }
}
