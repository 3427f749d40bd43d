use super::Symptom::*;
use super::*;

const IDS: [BrokerId; 2] = [BrokerId(2), BrokerId(3)];
const WAIT: Duration = Duration::from_millis(500);
const MAX_LAG: Duration = Duration::from_secs(30);
const NEVER: u32 = u32::MAX;

/// A leader that appends all the time. Only broker 2 copies or has a probed symptom.
#[derive(Default)]
struct Leader {
    followers: Followers,
    is_copying: bool,
    is_idle: bool,
    probed: Option<Symptom>,
}

impl Leader {
    /// Each follower fetches at once, and then with its period. Returns the first tick at which broker 2 could leave an
    /// ISR with broker 3, or may return.
    fn run(&mut self, periods: [u32; 2], limit: u32) -> Option<u32> {
        (0..limit).find(|tick| {
            for (id, _) in IDS.into_iter().zip(periods).filter(|(_, period)| tick % period == 0) {
                self.followers.on_fetch(id, BrokerEpoch(1), WAIT);
                self.followers.on_response(id, self.is_copying && id == IDS[0]);
            }
            let is_excluded = !self.followers.excluded().is_empty();
            let behind = IDS.map(|id| Behind { id, is_awaited: !is_excluded || id != IDS[0], has_fetched: true });
            let behind = if self.is_idle && *tick > 0 { &[][..] } else { &behind };
            let recovered = self.followers.tick(behind, |id| self.probed.filter(|_| id == IDS[0]));
            let may_leave = self.followers.sick().iter().any(|sick| sick.better == [IDS[1]]);
            if is_excluded { recovered == [IDS[0]] } else { may_leave }
        })
    }

    /// Returns the probation in seconds.
    fn exclude_at(&mut self, seconds: u64) -> Option<u64> {
        self.followers.on_fetch(IDS[0], BrokerEpoch(1), WAIT);
        let sick = Sick { id: IDS[0], symptom: Silent, better: Vec::new() };
        self.followers.exclude(&sick, Duration::from_secs(seconds), MAX_LAG).map(|time| time.as_secs())
    }
}

#[test]
fn a_follower_leaves_only_if_it_alone_is_silent_or_slow() {
    for (periods, is_copying, probed, leaves) in [
        ([NEVER, 1], false, None, Some((20, Silent))),
        ([NEVER, 10], false, None, Some((20, Silent))),
        ([NEVER, NEVER], false, None, None),
        ([17, 1], false, None, Some((145, Slow))),
        ([17, 17], false, None, None),
        ([11, 10], false, None, None),
        ([10, 1], false, None, None),
        ([60, 1], true, None, None),
        ([NEVER, 1], true, None, Some((100, Silent))),
        ([NEVER, 1], true, Some(Silent), Some((5, Silent))),
        ([17, 1], true, Some(Slow), Some((5, Slow))),
        ([1, 1], false, Some(Slow), None),
        ([1, 1], false, Some(Silent), None),
    ] {
        let mut leader = Leader { is_copying, probed, ..Leader::default() };
        let left = leader.run(periods, 1000).map(|tick| (tick, leader.followers.sick()[0].symptom));
        assert_eq!(left, leaves, "{periods:?}, {is_copying}, {probed:?}");
    }
}

#[test]
fn a_follower_that_responds_to_probes_gets_four_times_the_leaders_fsync() {
    for (own_ms, periods, probed, leaves) in [
        (0, [40, 10], None, Some(20)),
        (500, [40, 10], None, None),
        (500, [NEVER, 10], None, Some(60)),
        (500, [NEVER, 10], Some(Silent), Some(5)),
        (10, [NEVER, 10], None, Some(20)),
    ] {
        let mut leader = Leader { probed, ..Leader::default() };
        leader.followers.set_own_sync_time(Duration::from_millis(own_ms));
        assert_eq!(leader.run(periods, 1000), leaves, "{own_ms}, {periods:?}, {probed:?}");
    }
}

#[test]
fn a_follower_that_no_commit_waits_for_is_not_timed() {
    let mut leader = Leader { is_idle: true, ..Leader::default() };
    assert_eq!(leader.run([NEVER, 1], 1000), None);
    assert!(leader.followers.is_idle());
}

#[test]
fn the_time_in_which_the_leader_holds_a_fetch_or_sends_its_response_does_not_count() {
    for (takes_bytes, silent_at) in [(false, Some(114)), (true, None)] {
        let mut followers = Followers::default();
        followers.on_fetch(IDS[0], BrokerEpoch(1), WAIT);
        let progress = takes_bytes.then(|| Arc::clone(followers.on_response(IDS[0], false).unwrap()));
        let found = (0..1000).find(|_| {
            progress.iter().for_each(|flag| flag.store(true, Ordering::Relaxed));
            followers.tick(&[Behind { id: IDS[0], is_awaited: true, has_fetched: true }], |_| None);
            followers.well().is_empty()
        });
        assert_eq!(found, silent_at);
    }
}

#[test]
fn the_time_for_a_copy_ends_with_the_next_fetch_and_not_with_the_response_to_an_abandoned_one() {
    for (fetches_again, silent_at) in [(false, 100), (true, 20)] {
        let mut followers = Followers::default();
        followers.on_fetch(IDS[0], BrokerEpoch(1), WAIT);
        followers.on_response(IDS[0], true);
        if fetches_again {
            followers.on_fetch(IDS[0], BrokerEpoch(1), WAIT);
        }
        followers.on_response(IDS[0], false);
        let found = (0..1000).find(|_| {
            followers.tick(&[Behind { id: IDS[0], is_awaited: true, has_fetched: true }], |_| None);
            followers.well().is_empty()
        });
        assert_eq!(found, Some(silent_at));
    }
}

#[test]
fn an_excluded_follower_returns_after_prompt_fetches() {
    for (period, is_idle, returns) in
        [(1, false, Some(199)), (10, true, Some(204)), (7, false, Some(277)), (17, false, None), (NEVER, true, None)]
    {
        let mut leader = Leader { is_idle, ..Leader::default() };
        leader.exclude_at(0);
        assert_eq!(leader.run([period, 1], 1000), returns, "{period}, {is_idle}");
    }
}

#[test]
fn the_probation_doubles_until_ten_good_minutes_or_a_restart() {
    let mut leader = Leader::default();
    let probations = [0, 1, 2, 3, 4, 5, 604, 1204].map(|seconds| {
        let probation = leader.exclude_at(seconds).unwrap();
        assert_eq!(leader.exclude_at(seconds), None);
        leader.followers.release(IDS[0], Duration::from_secs(seconds));
        probation
    });
    assert_eq!(probations, [10, 20, 40, 80, 160, 300, 300, 10]);
    leader.exclude_at(1205);
    assert_eq!([1, 2].map(|epoch| leader.followers.on_fetch(IDS[0], BrokerEpoch(epoch), WAIT)), [true, false]);
}

#[test]
fn a_follower_that_has_never_fetched_gets_time_only_while_it_responds_to_probes() {
    for (probed, leaves_at) in [(None, 99), (Some(Silent), 4)] {
        let mut followers = Followers::default();
        followers.on_fetch(IDS[1], BrokerEpoch(1), 20 * WAIT);
        let found = (0..1000).find(|_| {
            followers.tick(&[Behind { id: IDS[0], is_awaited: true, has_fetched: false }], |id| {
                probed.filter(|_| id == IDS[0])
            });
            followers.sick().iter().any(|sick| sick.better == [IDS[1]])
        });
        assert_eq!(found, Some(leaves_at));
    }
}

#[test]
fn after_both_were_silent_the_second_follower_has_a_second_to_return_too() {
    let mut leader = Leader::default();
    assert_eq!(leader.run([NEVER, NEVER], 60), None);

    let behind = IDS.map(|id| Behind { id, is_awaited: true, has_fetched: true });
    let leaves = (1..100).find(|_| {
        leader.followers.on_fetch(IDS[1], BrokerEpoch(1), WAIT);
        leader.followers.tick(&behind, |_| None);
        leader.followers.sick()[0].better == [IDS[1]]
    });
    assert_eq!(leaves, Some(SILENT));
}

#[test]
fn a_leader_that_is_cut_off_blames_neither_follower() {
    for (probed, is_copying, has_queued) in
        [(None, false, false), (None, true, false), (None, false, true), (Some(Silent), false, false)]
    {
        let mut followers = Followers::default();
        IDS.into_iter().for_each(|id| _ = followers.on_fetch(id, BrokerEpoch(1), WAIT));
        followers.on_response(IDS[0], false);

        let behind = IDS.map(|id| Behind { id, is_awaited: true, has_fetched: true });
        for tick in 0..200 {
            // The response to broker 3's held Fetch goes into the socket's buffer. Another Fetch may have waited behind it.
            if tick == ticks(WAIT) {
                if has_queued {
                    followers.on_fetch(IDS[1], BrokerEpoch(1), WAIT);
                }
                followers.on_response(IDS[1], is_copying).unwrap().store(true, Ordering::Relaxed);
            }
            followers.tick(&behind, |_| probed);
            assert!(
                followers.sick().iter().all(|sick| sick.better.is_empty()),
                "{probed:?}, {is_copying}, {has_queued}, {tick}"
            );
        }
        assert_eq!(followers.sick().len(), 2);
    }
}

#[test]
fn a_follower_that_no_commit_awaited_during_a_cut_shows_nothing_when_it_returns_first() {
    let mut followers = Followers::default();
    for id in IDS {
        followers.on_fetch(id, BrokerEpoch(1), WAIT);
        followers.on_response(id, false);
    }
    let behind = [Behind { id: IDS[0], is_awaited: true, has_fetched: true }];
    (0..3 * SILENT).for_each(|_| _ = followers.tick(&behind, |_| None));

    let leaves_at = (1..100).find(|_| {
        followers.on_fetch(IDS[1], BrokerEpoch(1), WAIT);
        followers.tick(&behind, |_| None);
        followers.sick().iter().any(|sick| sick.better == [IDS[1]])
    });
    assert_eq!(leaves_at, Some(SILENT));
}
