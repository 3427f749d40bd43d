use milena_protocol::ErrorCode;
use milena_types::Offset;

use super::*;

const REFUSED: ErrorCode = ErrorCode::POLICY_VIOLATION;
const INVALID: ErrorCode = ErrorCode::INVALID_REQUEST;
const ORIGIN: &str = "mirror=m foreign=0..100 cluster=s";
const PROMOTED: &str = "mirror=m foreign=0..100 promotion=105 forced=false gap=0 cluster=s";

type Outcome = Result<(String, Option<i32>), ErrorCode>;

fn mirror(name: &str, cluster_id: &str) -> Mirror {
    Mirror { name: name.to_owned(), cluster_id: cluster_id.to_owned(), ..Mirror::default() }
}

fn current(state: &str, origin: &str) -> Current {
    let value = (!state.is_empty()).then(|| TopicMirror::parse(&format!("{state} {origin}")));
    Current { value, epoch: LeaderEpoch(109), is_halted: false, now_ms: 1800 }
}

fn to(state: &str) -> TopicChange<'_> {
    TopicChange { name: "t".into(), state: Some(state.into()), ..Default::default() }
}

fn outcome(current: Current, mirror: &Mirror, change: &TopicChange<'_>) -> Outcome {
    let next = next(current, mirror, change).map_err(|error| error.code)?;
    Ok((next.value.map(|value| value.to_string()).unwrap_or_default(), next.epoch.map(|epoch| epoch.0)))
}

fn value(state: &str, origin: &str, epoch: Option<i32>) -> (String, Option<i32>) {
    (format!("{state} {origin}").trim().to_owned(), epoch)
}

#[test]
fn only_the_listed_transitions_are_possible() {
    let rejoined = || ("copying", value("copying", "mirror=m foreign=110..100110 cluster=s", Some(100_110)));
    let resumed = || ("copying", value("copying", ORIGIN, Some(110)));
    let keeps = |state, origin| (state, value(state, origin, None));
    let promoting = (
        "promoting",
        value("promoting", &PROMOTED.replace("105", "110").replace("gap=0", "gap=0 time=1800"), Some(110)),
    );
    for (state, origin, allowed) in [
        ("", "", vec![keeps("frozen", "")]),
        ("frozen", "", vec![keeps("frozen", ""), keeps("", ""), rejoined()]),
        ("frozen", PROMOTED, vec![keeps("frozen", PROMOTED), ("", value("promoted", PROMOTED, None)), rejoined()]),
        ("of-a-later-release", ORIGIN, vec![keeps("frozen", ORIGIN), rejoined()]),
        ("copying", ORIGIN, vec![keeps("following", ORIGIN), resumed()]),
        ("following", ORIGIN, vec![promoting, resumed()]),
        ("promoting", PROMOTED, vec![keeps("promoted", PROMOTED)]),
        ("promoted", PROMOTED, vec![keeps("frozen", PROMOTED)]),
    ] {
        for target in ["", "frozen", "copying", "following", "promoting", "promoted"] {
            let expected = allowed.iter().find(|(it, _)| *it == target).map(|(_, next)| next.clone()).ok_or(REFUSED);
            assert_eq!(
                outcome(current(state, origin), &mirror("m", "s"), &to(target)),
                expected,
                "{state} to {target}"
            );
        }
        assert_eq!(outcome(current(state, origin), &mirror("m", "s"), &to("thawed")), Err(INVALID));
    }
}

#[test]
fn a_mirror_changes_only_its_own_topics() {
    for (state, change) in [
        ("copying", to("following")),
        ("following", to("promoting")),
        ("promoting", to("promoted")),
        ("copying", TopicChange::default()),
    ] {
        assert_eq!(outcome(current(state, ORIGIN), &mirror("other", "s"), &change), Err(INVALID));
    }
    assert_eq!(outcome(current("frozen", ""), &Mirror::default(), &to("copying")), Err(INVALID));
}

#[test]
fn only_force_promotes_a_lagging_or_halted_topic_or_leaves_a_gap() {
    for (state, is_halted, is_forced, gap, expected) in [
        ("copying", true, true, 0, Ok(())),
        ("following", false, true, MAX_GAP, Ok(())),
        ("following", true, false, 0, Err(REFUSED)),
        ("following", false, false, 1, Err(INVALID)),
        ("following", false, true, -1, Err(INVALID)),
        ("following", false, true, MAX_GAP + 1, Err(INVALID)),
    ] {
        let origin = format!("mirror=m foreign=0..100 promotion=110 forced=true gap={gap} time=1800 cluster=s");
        let change = TopicChange { is_forced, gap, ..to("promoting") };
        let outcome = outcome(Current { is_halted, ..current(state, ORIGIN) }, &mirror("m", "s"), &change);
        assert_eq!(outcome, expected.map(|()| value("promoting", &origin, Some(110))));
    }
}

#[test]
fn a_rejoin_keeps_the_foreign_epochs_while_they_cover_the_sources() {
    for (cluster, source_epoch, foreign, epoch) in [
        ("s", 99, "0..100", 110),
        ("s", 100, "110..100110", 100_110),
        ("s", 5000, "110..105000", 105_000),
        ("other", 99, "110..100110", 100_110),
    ] {
        let change = TopicChange { source_epoch, source_topic_id: Uuid::ONE, ..to("copying") };
        let origin = format!("mirror=n foreign={foreign} topic={} cluster={cluster}", Uuid::ONE);
        let outcome = outcome(current("following", ORIGIN), &mirror("n", cluster), &change);
        assert_eq!(outcome, Ok(value("copying", &origin, Some(epoch))));
    }
}

#[test]
fn leader_epochs_start_above_the_sources_and_never_overflow() {
    const LAST: i32 = (1 << 30) - 1;
    for (source_epoch, expected) in [
        (i32::MIN, Ok(100_000)),
        (-1, Ok(100_000)),
        (7, Ok(100_007)),
        (LAST - 100_000, Ok(LAST)),
        (LAST - 99_999, Err(REFUSED)),
        (i32::MAX, Err(REFUSED)),
    ] {
        let topic = MirroredTopic { name: "t".into(), source_epoch, ..Default::default() };
        let created = created(Some(&mirror("m", "s")), &topic).map_err(|error| error.code);
        assert_eq!(created.map(|value| first_epoch(Some(&value)).0), expected);
    }
    for target in ["copying", "promoting"] {
        let last = Current { epoch: LeaderEpoch(i32::MAX), ..current("following", ORIGIN) };
        assert_eq!(outcome(last, &mirror("m", "s"), &to(target)), Err(REFUSED));
    }
}

#[test]
fn internal_topics_are_neither_frozen_nor_mirrored() {
    let mut all = mirror("m", "s");
    all.set("topics", "*\n__*").unwrap();
    for name in
        ["__consumer_offsets", "__transaction_state", "__share_group_state", "__remote_log_metadata", "_schemas"]
    {
        let frozen = next(current("", ""), &all, &TopicChange { name: name.into(), ..to("frozen") });
        let created = created(Some(&all), &MirroredTopic { name: name.into(), ..Default::default() });
        assert_eq!([frozen.is_ok(), created.is_ok()], [name == "_schemas"; 2], "{name}");
    }
}

#[test]
fn a_rejoin_point_is_forgotten_only_if_a_later_one_covers_it_or_all_replicas_have_applied_it() {
    let points = |range: Range<i32>| range.map(|n| RejoinPoint { epoch: LeaderEpoch(n), offset: Offset(n.into()) });
    for (earlier, offset, is_in_sync, kept) in [
        (1..4, 4, false, Some(1..4)),
        (1..4, 3, false, Some(1..3)),
        (1..4, 0, false, Some(0..0)),
        (1..16, 50, false, Some(1..16)),
        (1..17, 16, false, Some(1..16)),
        (1..17, 50, true, Some(2..17)),
        (1..17, 50, false, None),
    ] {
        let new = RejoinPoint { epoch: LeaderEpoch(99), offset: Offset(offset) };
        let expected = kept.map(|kept| points(kept).chain([new]).collect::<Vec<_>>());
        assert_eq!(with_rejoin_point(points(earlier).collect(), new, is_in_sync).ok(), expected, "{offset}");
    }
}
