//! When the engine starts, repeats and withholds its jobs.

use milena_config::mirror::RejoinPoint;
use milena_types::LeaderEpoch;

use super::*;
use crate::lifecycle::engine::DELETE_BATCH;

fn facts<'a>(log: &'a TieredLog, segments: &'a Segments) -> Facts<'a> {
    Facts { role: Role::Replica(policy(&[])), log, segments: Some(segments), losses: 0 }
}

/// A segment for each offset.
fn singles(offsets: impl IntoIterator<Item = i64>) -> Segments {
    offsets.into_iter().map(|start| segment(&[(0, start)], start + 1)).collect()
}

fn caught_up(facts: &Facts<'_>) -> Engine {
    let mut engine = engine();
    assert_eq!(engine.step(at(0), facts).jobs, [(Lane::History, Job::CatchUp)]);
    engine.finish(at(0), Lane::History, &Outcome::Done);
    engine
}

#[test]
fn nothing_is_deleted_until_each_stranded_segment_is_cut() {
    let cuts = vec![RejoinPoint { epoch: LeaderEpoch(9), offset: Offset(2) }];
    let log = TieredLog { log_start: Offset(5), cuts, ..log(&[(9, 5)], &[5, 6]) };
    let mut engine = caught_up(&facts(&log, &singles(0..3)));
    for (now, segments, expected, outcome, why) in [
        (1, 3, "cut 1", Outcome::Failed("no space".to_owned()), "one is stranded"),
        (2, 3, "cut 1", Outcome::Superseded, "the attempt has failed"),
        (30, 3, "cut 1", Outcome::Done, "the attempt has not ended"),
        (30, 3, "delete 3", Outcome::Done, "it is cut"),
        (60, 4, "cut 2", Outcome::Done, "a deposed leader has added one"),
        (60, 4, "delete 4", Outcome::Done, "both are cut"),
    ] {
        let jobs = engine.step(at(now), &facts(&log, &singles(0..segments))).jobs;
        let started = match &jobs[..] {
            [(Lane::Delete, Job::Cut(segments))] => format!("cut {}", segments.len()),
            [(Lane::Delete, Job::Delete(segments))] => format!("delete {}", segments.len()),
            other => panic!("{why}: {other:?}"),
        };
        assert_eq!(started, expected, "{why}");
        engine.finish(at(now), Lane::Delete, &outcome);
    }
}

#[test]
fn retries_are_short_and_back_off_and_the_backlog_follows_a_success_at_once() {
    let log = TieredLog { log_start: Offset(150), ..log(&[(0, 150)], &[150, 160, 170, 180]) };
    let segments = singles(0..150);
    let facts = facts(&log, &segments);
    let mut engine = caught_up(&facts);
    let failed = || Outcome::Failed("no route".to_owned());
    for (now, sizes, failing_ms, outcome, deadline) in [
        (1, &[2, 150][..], 0, Outcome::Superseded, 2),
        (2, &[2, 150], 0, failed(), 3),
        (3, &[1, DELETE_BATCH], 1000, failed(), 5),
        (5, &[1, DELETE_BATCH], 3000, Outcome::Done, 30),
        (5, &[2, 150], 0, Outcome::Done, 30),
        (29, &[], 0, Outcome::Done, 30),
        (30, &[2, 150], 0, Outcome::Done, 60),
    ] {
        let effects = engine.step(at(now), &facts);
        let started = effects.jobs.iter().map(|(_, job)| match job {
            Job::Copy(candidates) => candidates.len(),
            Job::Delete(segments) => segments.len(),
            other => panic!("{other:?}"),
        });
        assert_eq!(Vec::from_iter(started), sizes, "at {now}");
        assert_eq!(effects.status.unwrap().failing_ms, failing_ms, "at {now}");
        effects.jobs.iter().for_each(|(lane, _)| _ = engine.finish(at(now), *lane, &outcome));
        assert_eq!(engine.next_deadline(at(now)), at(deadline).monotonic, "at {now}");
    }
}

#[test]
fn gaps_are_reported_once_the_store_is_searched_and_each_is_searched_once() {
    let log = log(&[(0, 0)], &[7, 10]);
    let segments = singles([0, 2, 4, 6]);
    let facts = facts(&log, &segments);
    let mut engine = caught_up(&facts);
    let effects = engine.step(at(0), &facts);
    assert_eq!(effects.jobs, [(Lane::History, Job::Recover)]);
    assert!(effects.status.unwrap().failure.is_none());
    engine.finish(at(0), Lane::History, &Outcome::Done);
    let effects = engine.step(at(0), &facts);
    assert_eq!(effects.jobs, []);
    assert!(effects.status.unwrap().failure.unwrap().message.starts_with("offsets 1 to 1 "));
}

#[test]
fn a_gap_that_retention_reaches_is_no_failure() {
    let log = log(&[(0, 0)], &[3, 10]);
    let segments = singles([0, 2]);
    let facts = Facts { role: Role::Replica(policy(&[("retention.bytes", "8")])), ..facts(&log, &segments) };
    let mut engine = caught_up(&facts);
    assert_eq!(engine.step(at(0), &facts).jobs, [(Lane::History, Job::Recover)]);
    engine.finish(at(0), Lane::History, &Outcome::Done);
    let effects = engine.step(at(0), &facts);
    assert_eq!(effects.jobs, [(Lane::Expire, Job::RaiseLogStart(Offset(1)))]);
    assert!(effects.status.unwrap().failure.is_none());
}

#[test]
fn a_follower_catches_up_until_the_catalog_is_replayed() {
    let log = TieredLog { is_leader: false, ..log(&[(0, 0)], &[0, 10]) };
    let effects = engine().step(at(0), &Facts { segments: None, ..facts(&log, &singles([])) });
    assert_eq!(effects.jobs, [(Lane::History, Job::CatchUp)]);
    assert_eq!(effects.highest_remote_offset, None);
}

#[test]
fn no_offset_counts_as_copied_while_a_purge_runs() {
    let log = log(&[(0, 0)], &[0, 10]);
    let segments = singles(0..2);
    let enabled = facts(&log, &segments);
    let mut engine = engine();
    let status = engine.step(at(0), &Facts { role: Role::Disabled, ..enabled }).status.unwrap();
    assert_eq!((status.delete_lag.segments, status.known_segments), (2, 2));
    assert_eq!(engine.step(at(0), &enabled).highest_remote_offset, None);
    engine.finish(at(0), Lane::Copy, &Outcome::Superseded);
    assert_eq!(engine.step(at(0), &enabled).highest_remote_offset, Some(Some(Offset(1))));
}

#[test]
fn a_broker_that_has_taken_over_a_deletion_does_not_wait_for_its_own_progress() {
    let log = TieredLog::default();
    let mut engine = engine();
    for (now, remaining, count) in [(0, 3, 0), (5, 3, 1), (6, 2, 1)] {
        let segments = singles(0..remaining);
        let jobs = engine.step(at(now), &Facts { role: Role::Deleted { rank: 0 }, ..facts(&log, &segments) }).jobs;
        assert_eq!(jobs.len(), count, "at {now}");
        jobs.iter().for_each(|(lane, _)| _ = engine.finish(at(now), *lane, &Outcome::Superseded));
    }
}
