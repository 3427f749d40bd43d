//! The survey and the engine alone. A segment has one byte for each offset.

mod scheduling;

use milena_log::LocalSegment;
use milena_replica::partition::TieredLog;

use super::*;
use crate::catalog::Segments;
use crate::lifecycle::engine::{Engine, Facts, Job, Lane, Now, Outcome, Role, Timing};
use crate::lifecycle::survey::{Policy, Survey};
use crate::lineage::tests::{epochs, segment};

/// A leader's log from offset 0, with local segments between `bounds`.
fn log(entries: &[(i32, i64)], bounds: &[i64]) -> TieredLog {
    let local = |it: &[i64]| LocalSegment {
        base_offset: Offset(it[0]),
        end_offset: Offset(it[1]),
        size: it[1].abs_diff(it[0]),
    };
    let log_end = Offset(bounds[bounds.len() - 1]);
    TieredLog {
        is_leader: true,
        has_all_epochs: true,
        local_log_start: Offset(bounds[0]),
        last_stable_offset: log_end,
        log_end,
        epochs: epochs(entries),
        segments: bounds.windows(2).map(local).collect(),
        ..TieredLog::default()
    }
}

fn policy(overrides: Overrides<'_>) -> Policy {
    Policy::of(id(1), &tiered_settings(overrides)).unwrap()
}

fn unfinished(segment: RemoteSegment) -> RemoteSegment {
    RemoteSegment { state: SegmentState::CopyStarted, ..segment }
}

fn at(seconds: u64) -> Now {
    Now { monotonic: Duration::from_secs(seconds), wall_ms: 1000 * seconds as i64 }
}

fn engine() -> Engine {
    let interval = Duration::from_secs(30);
    let sweep_interval = Duration::from_secs(3600);
    Engine::new(Timing { interval, backoff: interval / 30, max_backoff: interval, jitter: 1.0, sweep_interval }, at(0))
}

#[test]
fn a_followers_highest_remote_offset_ends_at_the_first_offset_without_a_whole_copy() {
    let log = TieredLog { is_leader: false, ..log(&[(0, 0), (2, 15)], &[0, 40]) };
    for (case, second, highest) in [
        ("overlap", segment(&[(0, 5), (2, 15)], 25), 29),
        ("gap", segment(&[(0, 11), (2, 15)], 20), 9),
        ("unfinished", unfinished(segment(&[(0, 10), (2, 15)], 20)), 9),
        ("diverged", segment(&[(0, 10)], 20), 9),
    ] {
        let segments = Segments::from_iter([segment(&[(0, 0)], 10), second, segment(&[(2, 20)], 30)]);
        let role = Role::Replica(policy(&[("retention.bytes", "0")]));
        let effects = engine().step(at(0), &Facts { role, log: &log, segments: Some(&segments), losses: 0 });
        assert_eq!(effects.highest_remote_offset, Some(Some(Offset(highest))), "{case}");
        assert!(effects.jobs.is_empty() && effects.status.is_none(), "{case}");
    }
}

#[test]
fn candidates_end_at_the_last_stable_offset_and_at_the_copy_lag() {
    let log = TieredLog { last_stable_offset: Offset(39), ..log(&[(0, 0)], &[0, 10, 20, 30, 40, 45]) };
    let segments = Segments::from_iter([segment(&[(0, 0)], 15)]);
    for (ms, bytes, expected) in [
        ("0", "99", &[(10, None), (20, None)][..]),
        ("7", "0", &[(10, None), (20, None)]),
        ("7", "25", &[(10, None), (20, Some(7))]),
        ("-1", "16", &[(10, None)]),
        ("-1", "-1", &[]),
    ] {
        let policy = policy(&[("remote.copy.lag.ms", ms), ("remote.copy.lag.bytes", bytes), ("retention.ms", "-1")]);
        let candidates = Survey::new(&log, &segments).candidates(&policy);
        let candidates: Vec<_> = candidates.iter().map(|it| (it.segment.base_offset.0, it.min_age_ms)).collect();
        assert_eq!(candidates, expected, "{ms} {bytes}");
    }
}

#[test]
fn retention_counts_each_offset_once() {
    // The leader does not know its highest remote offset yet.
    let log = log(&[(0, 0), (2, 15)], &[10, 20, 30, 40]);
    let segments = Segments::from_iter([
        segment(&[(0, 0)], 10),
        segment(&[(0, 2)], 8),
        segment(&[(0, 5), (2, 15)], 30),
        unfinished(segment(&[(2, 30)], 40)),
        segment(&[(1, 15)], 90),
    ]);
    for (overrides, start) in [
        (&[("retention.bytes", "31")][..], 0),
        (&[("retention.bytes", "30")], 10),
        (&[("retention.bytes", "11")], 10),
        (&[("retention.bytes", "0")], 30),
        (&[("retention.ms", "91")], 0),
        (&[("retention.ms", "90")], 10),
        (&[("retention.ms", "9223372036854775807")], 0),
        (&[("retention.ms", "1"), ("retention.bytes", "1"), ("cleanup.policy", "")], 0),
    ] {
        assert_eq!(Survey::new(&log, &segments).retained_from(&policy(overrides), 100), Offset(start), "{overrides:?}");
    }
}

#[test]
fn leftovers_go_once_they_are_replaced_and_other_lineages_once_they_expire() {
    let log = TieredLog { log_start: Offset(10), ..log(&[(2, 10)], &[10, 60]) };
    for (case, other, is_garbage) in [
        ("replaced", unfinished(segment(&[(2, 12)], 20)), true),
        ("not replaced", unfinished(segment(&[(2, 12)], 21)), false),
        ("half deleted", RemoteSegment { state: SegmentState::DeleteStarted, ..segment(&[(2, 50)], 60) }, true),
        ("foreign and expired", segment(&[(1, 20)], 30), true),
        ("foreign", segment(&[(1, 20)], 60), false),
    ] {
        let segments = Segments::from_iter([segment(&[(2, 5)], 20), other]);
        let count = Survey::new(&log, &segments).garbage(&policy(&[("retention.ms", "50")]), 100).count();
        assert_eq!(count, usize::from(is_garbage), "{case}");
    }
}

#[test]
fn a_broker_takes_over_a_deletion_only_if_those_before_it_make_no_progress() {
    let mut engine = engine();
    for (seconds, remaining, jobs) in [(0, 3, 0), (10, 2, 0), (19, 2, 0), (20, 2, 1)] {
        let segments: Segments = (0..remaining).map(|start| segment(&[(0, start)], start + 1)).collect();
        let facts =
            Facts { role: Role::Deleted { rank: 1 }, log: &TieredLog::default(), segments: Some(&segments), losses: 0 };
        assert_eq!(engine.step(at(seconds), &facts).jobs.len(), jobs, "{seconds}");
    }
}

#[test]
fn one_step_plans_the_whole_backlog_of_100_000_segments() {
    let entries: Vec<_> = (0..100_000).map(|epoch| (epoch, i64::from(epoch))).collect();
    let segments: Segments = entries.iter().map(|&entry| segment(&[entry], entry.1 + 1)).collect();
    let log = TieredLog { log_start: Offset(50_000), ..log(&entries[50_000..], &Vec::from_iter(100_000..=110_001)) };
    let facts = Facts { role: Role::Replica(policy(&[])), log: &log, segments: Some(&segments), losses: 0 };
    let mut engine = engine();
    assert_eq!(engine.step(at(0), &facts).jobs, [(Lane::History, Job::CatchUp)]);
    engine.finish(at(0), Lane::History, &Outcome::Done);
    let jobs = engine.step(at(0), &facts).jobs;
    assert!(
        matches!(&jobs[..], [(_, Job::Copy(new)), (_, Job::Delete(old))] if new.len() == 10_000 && old.len() == 50_000)
    );
}

#[test]
fn a_segment_is_as_old_as_the_later_of_its_timestamps_and_its_write() {
    let log = log(&[(0, 0)], &[10, 20]);
    for (max_timestamp_ms, event_timestamp_ms, ages_from_write, start) in [
        (-1, 50, false, 0),
        (-1, 49, false, 10),
        (0, 50, false, 10),
        (0, 50, true, 0),
        (50, 0, true, 0),
        (49, 49, true, 10),
    ] {
        let segments =
            Segments::from_iter([RemoteSegment { max_timestamp_ms, event_timestamp_ms, ..segment(&[(0, 0)], 10) }]);
        let policy = Policy { ages_from_write, ..policy(&[("retention.ms", "50")]) };
        assert_eq!(Survey::new(&log, &segments).retained_from(&policy, 100), Offset(start));
    }
}

#[test]
fn only_the_bytes_from_the_log_start_on_count_towards_retention() {
    let segments = Segments::from_iter([segment(&[(0, 0)], 10)]);
    for (log_start, percent) in [(0, 60), (4, 52), (10, 40), (20, 20)] {
        let log = TieredLog { log_start: Offset(log_start), ..log(&[(0, 0)], &[10, 20, 30]) };
        let status = Survey::new(&log, &segments).status(&policy(&[("retention.bytes", "50")]), 0);
        assert_eq!((status.retention_percent, status.known_segments), (percent, 1), "{log_start}");
    }
}

#[test]
fn a_log_that_was_never_copied_has_no_highest_remote_offset() {
    let log = TieredLog { log_start: Offset(10), ..log(&[(0, 10)], &[10, 20]) };
    assert_eq!(Survey::new(&log, &Segments::default()).highest_remote_offset(), None);
}

#[test]
fn an_unfinished_copy_with_offsets_of_a_gap_is_not_redundant() {
    let log = log(&[(0, 0)], &[30, 40]);
    let segments = Segments::from_iter([segment(&[(0, 0)], 10), segment(&[(0, 20)], 30)]);
    for (start, end, is_redundant) in [(5, 10, true), (5, 11, false), (19, 25, false), (20, 25, true)] {
        let copy = unfinished(segment(&[(0, start)], end));
        assert_eq!(Survey::new(&log, &segments).is_redundant(&copy), is_redundant, "{start}..{end}");
    }
}
