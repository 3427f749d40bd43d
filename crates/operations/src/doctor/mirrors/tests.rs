use milena_protocol::Uuid;

use super::*;
use crate::mirror::Mirror;

const HEALTHY: &str = "ok: m has an RPO of 2 s; lag in offsets: 6";

/// The findings for the mirror `m` of the topic `t`, which is healthy before `change`.
fn found(state: &str, change: impl FnOnce(&mut MirrorReport, &mut TopicReport)) -> Vec<String> {
    lines(&report(state, change))
}

fn report(state: &str, change: impl FnOnce(&mut MirrorReport, &mut TopicReport)) -> Report {
    let settings =
        Mirror { name: "m".into(), cluster_id: "c".into(), bootstrap_servers: "old:1".into(), ..Default::default() };
    let sync = SyncReport { now_ms: 2000, complete_as_of_ms: Some(0), ..Default::default() };
    let mut mirror = MirrorReport { settings, sync: Some(sync), ..Default::default() };
    mirror.settings.is_promoted = matches!(state, "promoting" | "promoted");
    let keys = [("milena.mirror".to_owned(), format!("{state} mirror=m foreign=0..9 cluster=c"))].into();
    let mut topic = TopicReport::new("t", Uuid::default(), 2, keys).unwrap();
    let led =
        PartitionReport { leader: Some(1), end: Some(4), source_end: Some(7), is_current: true, ..Default::default() };
    topic.partitions.fill(led);
    change(&mut mirror, &mut topic);
    Report { mirrors: [("m".into(), mirror)].into(), topics: [("t".into(), topic)].into(), ..Default::default() }
}

fn lines(report: &Report) -> Vec<String> {
    let mut findings = Findings::default();
    check_mirrors(report, &mut findings);
    assert!(findings.all.iter().flat_map(|it| &it.advice).all(|advice| !advice.contains("MIRROR")));
    findings.all.iter().map(|it| format!("{}: {}", it.level.name(), it.message)).collect()
}

#[test]
fn an_old_or_unknown_complete_time_is_a_warning_and_an_unknown_lag_is_not_zero() {
    let at = |now_ms| {
        found("following", |mirror, _| {
            let sync = mirror.sync.as_mut().unwrap();
            sync.now_ms = now_ms;
            sync.held_back_by = Some("t-1".into());
        })
    };
    assert_eq!(at(300_000), ["ok: m has an RPO of 300 s; lag in offsets: 6"]);
    assert_eq!(at(300_001), ["warning: m has an RPO of 300 s; lag in offsets: 6; held back: t-1"]);
    let unknown = found("copying", |mirror, topic| {
        mirror.sync = None;
        topic.partitions[1].is_current = false;
    });
    assert_eq!(unknown, ["warning: m has an unknown RPO; lag in offsets: unknown"]);
}

#[test]
fn a_mirror_that_misses_records_does_not_pass() {
    let halted = PartitionReport { halt: Some("differs".into()), problem: Some("x".into()), ..Default::default() };
    assert_eq!(
        found("following", |_, t| t.partitions.fill(halted)),
        ["error: m has halted in t-0, t-1 (t-0: differs)"]
    );
    let failing = found("following", |_, t| t.partitions[1].problem = Some("denied".into()));
    assert_eq!(failing, ["warning: m cannot copy t-1: denied"]);
    let skipped = found("following", |_, t| t.partitions[1].skipped_offsets = 1);
    assert_eq!(skipped, ["warning: m has skipped offsets in t-1: 1 in all"]);
    let stranded = |count| found("promoted", |_, t| t.sync.stranded_offsets = Some(count));
    assert_eq!(stranded(1), ["error: m has left offsets of promoted topics at the source: t (1)"]);
    assert_eq!(stranded(0), ["note: m is promoted"]);
}

#[test]
fn a_lost_source_is_an_error_unless_the_mirror_is_paused_or_promoted() {
    let lost = |state, is_paused| {
        report(state, |mirror, _| {
            mirror.source_problems.insert(2, "refused".into());
            mirror.settings.is_paused = is_paused;
        })
    };
    let error = ["error: m has an RPO of 2 s, and broker 2 cannot read old:1: refused"];
    assert_eq!(lines(&lost("following", false)), error);
    assert_eq!(lines(&Report { topics: BTreeMap::new(), ..lost("following", false) }), error);
    assert_eq!(lines(&lost("following", true)), ["warning: m is paused, and has an RPO of 2 s"]);
    assert_eq!(lines(&lost("promoted", false)), ["note: m is promoted"]);
}

#[test]
fn a_topic_whose_producers_wait_is_named_with_the_cause() {
    for (leader, is_sealed, cause) in [
        (None, false, "t-1: no leader reports it"),
        (Some(1), false, "t-1: its last records are not committed"),
        (Some(1), true, "the controller"),
    ] {
        let promoting = found("promoting", |_, topic| {
            topic.partitions[0].is_sealed = true;
            topic.partitions[1] = PartitionReport { leader, is_sealed, ..Default::default() };
        });
        assert_eq!(promoting, [format!("warning: m is promoting t, and waits for {cause}")]);
    }
    let frozen = Report { mirrors: BTreeMap::new(), ..report("frozen", |_, _| ()) };
    assert_eq!(lines(&frozen), ["warning: frozen topics: t"]);
}

#[test]
fn only_expected_notices_let_a_mirror_pass() {
    let noticed = |kind: &str, resources: &[&str]| {
        let notice = |&resource: &&str| Notice { kind: kind.into(), resource: resource.into(), detail: "why".into() };
        found("following", |mirror, _| mirror.sync.as_mut().unwrap().notices = resources.iter().map(notice).collect())
    };
    assert_eq!(noticed("group-active", &["g", "h"]), ["note: m reports group-active g and others: why", HEALTHY]);
    assert_eq!(noticed("topic-exists", &["u"]), ["warning: m reports topic-exists u: why"]);
    assert_eq!(noticed("acls-failed", &[""]), ["warning: m reports acls-failed: why"]);
}

#[test]
fn a_node_without_mirroring_is_an_error_until_all_is_promoted() {
    let mixed = |report| lines(&Report { unsupported_nodes: vec![9], ..report });
    assert_eq!(mixed(report("following", |_, _| ())), [HEALTHY, "error: nodes without mirroring: 9"]);
    assert_eq!(mixed(report("promoted", |_, _| ())), ["note: m is promoted"]);
    assert!(mixed(Report::default()).is_empty());
}

#[test]
fn the_transactions_of_frozen_and_promoted_topics_are_local() {
    let states = ["frozen", "copying", "following", "promoting", "promoted"];
    assert_eq!(states.map(|state| is_mirrored(&report(state, |_, _| ()), "t")), [false, true, true, true, false]);
}
