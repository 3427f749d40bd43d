//! Decides from a report whether a planned promotion would lose nothing.
//!
//! A forced promotion waits for none of this. For both kinds, the controller then checks the topics' states: see
//! `controller/src/mirrors/transition.rs`.
//!
//! A planned promotion fails at once if the mirror is paused, or a selected topic has a halted partition, because
//! waiting cannot help ([`obstacles`]). Otherwise it waits until:
//!
//! 1. the brokers can read the source, and one has reported on the group offsets ([`source_problems`]);
//! 2. no selected topic has failed, or is left out because its name exists here ([`taken_names`]);
//! 3. each topic is `following` with a lag of 0, and its source neither grows nor has an open transaction
//!    ([`backlog`]);
//! 4. no topic lacks old records that the source still retains;
//! 5. the source has taken no record in these topics for 5 s since the command began, and the group offsets from the
//!    end of that time are here ([`is_quiet`]);
//! 6. for a whole mirror, the mirror itself is complete as of the command's start, so the source has no further topic.
//!
//! # Example
//!
//! The command begins at 10 s. The source has ended at offset 7 since 1 s, and the copy ends there too. The
//! quiet time before the command does not count, so the topic is ready once it is complete as of 15 s. If the
//! source takes offset 7 at 12 s, the copy must reach 8, and the 5 s begin again with the first reading of that end.

use std::time::Duration;

use super::Promotion;
use crate::abbreviate;
use crate::mirror::selection::filter;
use crate::mirror::{MirrorError, MirrorReport, Notice, NoticeKind, Report, State, SyncReport, TopicReport};

/// For how long the source must have taken no record, counted from the start of the promotion at the earliest.
const QUIET_MS: i64 = 5000;

/// The conditions that are not met. `elapsed` is the time from the start of the promotion to the request for the report.
/// Without it, the conditions that depend on the start count as met.
pub(super) fn pending(
    promotion: &Promotion,
    report: &Report,
    elapsed: Option<Duration>,
) -> Result<Vec<String>, MirrorError> {
    if promotion.is_stored(report)? || promotion.is_forced {
        return Ok(Vec::new());
    }

    let mirror = report.mirror(&promotion.mirror)?;
    let mut topics = promotion.select(report)?;
    topics.retain(|topic| topic.state.is_mirrored());
    MirrorError::check(&obstacles(mirror, &topics))?;

    // The other conditions need current readings of the source.
    let mut pending = source_problems(mirror);
    let Some(sync) = &mirror.sync else { return Ok(pending) };
    if !pending.is_empty() {
        pending.push("if the source is lost, `promote --force` fails over without it".to_owned());
        return Ok(pending);
    }

    pending.extend(taken_names(mirror, &promotion.topics));
    let failed = |notice: &Notice| format!("topic {}: {}", notice.resource, notice.detail);
    pending.extend(selected_notices(mirror, NoticeKind::TopicFailed, &promotion.topics, failed));
    pending.extend(topics.iter().filter_map(|topic| backlog(topic)));
    pending.extend(topics.iter().filter_map(|topic| topic.missing_history()));

    let began_ms = elapsed.map(|elapsed| began_ms(sync, elapsed));
    let unconfirmed = abbreviate(topics.iter().filter(|topic| !is_quiet(topic, began_ms)).map(|topic| &topic.name));
    if pending.is_empty() && !unconfirmed.is_empty() {
        pending.push(format!("the source must take no record for {} s in {unconfirmed}", QUIET_MS / 1000));
        pending.extend(sync.held_back_by.clone());
    }

    // Only the mirror's own time shows that the source has no further topic.
    if pending.is_empty() && promotion.topics.is_empty() && sync.complete_as_of_ms < began_ms {
        pending.push(held_back(sync));
    }
    Ok(pending)
}

/// Why the copy is not complete as of the start of the wait, which was `elapsed` before the request for the report.
pub(super) fn incomplete(report: &Report, name: &str, elapsed: Duration) -> Result<Vec<String>, MirrorError> {
    let mirror = report.mirror(name)?;
    let topics: Vec<_> = report.topics_of(mirror).filter(|topic| topic.state.is_mirrored()).collect();
    if topics.is_empty() && mirror.settings.is_promoted {
        return Ok(Vec::new());
    }
    MirrorError::check(&obstacles(mirror, &topics))?;

    let mut pending = source_problems(mirror);
    pending.extend(taken_names(mirror, &[]));
    pending.extend(topics.into_iter().filter(|topic| topic.state == State::Copying).filter_map(backlog));
    if let Some(sync) = &mirror.sync
        && sync.complete_as_of_ms < Some(began_ms(sync, elapsed))
    {
        pending.push(held_back(sync));
    }
    Ok(pending)
}

/// The start of the command by the broker's clock. The travel time of the request can only make it later.
fn began_ms(sync: &SyncReport, elapsed: Duration) -> i64 {
    sync.now_ms - elapsed.as_millis() as i64
}

/// The conditions that only an operator can change.
fn obstacles(mirror: &MirrorReport, topics: &[&TopicReport]) -> Vec<String> {
    let name = &mirror.settings.name;
    let paused = mirror.settings.is_paused.then(|| format!("mirror {name} is paused; `resume` it first"));
    let halts = topics.iter().filter_map(|topic| {
        let (index, reason) = topic.halts().next()?;
        Some(format!(
            "{}-{index} has halted, so it needs `rejoin`, `promote --force` or its deletion: {reason}",
            topic.name
        ))
    });
    paused.into_iter().chain(halts).collect()
}

/// Why the state of the source is unknown. The list is never empty if there is no [`SyncReport`].
fn source_problems(mirror: &MirrorReport) -> Vec<String> {
    let silent = mirror.sync.is_none().then(|| "no broker has reported on the group offsets".to_owned());
    mirror.problems().chain(silent).collect()
}

/// The selected topics of the source that are not copied, because this cluster has a topic of the same name.
fn taken_names(mirror: &MirrorReport, patterns: &[String]) -> Vec<String> {
    let remedy = "`rejoin` it, or leave it out with `alter --exclude`";
    let taken = |notice: &Notice| format!("topic {} is not copied, because it exists here; {remedy}", notice.resource);
    selected_notices(mirror, NoticeKind::TopicExists, patterns, taken)
}

/// One condition for each notice of a kind that names a selected topic, or may stand for one.
fn selected_notices(
    mirror: &MirrorReport,
    kind: NoticeKind,
    patterns: &[String],
    condition: impl Fn(&Notice) -> String,
) -> Vec<String> {
    let selection = filter(patterns);
    // A name in full is that of a copy, so it is not taken. Only the copy's new partitions can fail.
    let may_be_hidden =
        kind == NoticeKind::TopicFailed || patterns.is_empty() || patterns.iter().any(|it| it.contains('*'));

    let mut conditions = Vec::new();
    for notice in mirror.notices().iter().filter(|notice| notice.known_kind() == Some(kind)) {
        if notice.resource.is_empty() && may_be_hidden {
            let remedy = "exclude some from the mirror, or upgrade the brokers";
            conditions.push(format!("a broker does not name all topics that are not copied ({notice}); {remedy}"));
        } else if !notice.resource.is_empty() && selection.matches(&notice.resource) {
            conditions.push(condition(notice));
        }
    }
    conditions
}

fn held_back(sync: &SyncReport) -> String {
    sync.held_back_by.clone().unwrap_or_else(|| "the source's latest offsets are not copied yet".to_owned())
}

/// The first reason why the source has, or may get, records that are not here.
fn backlog(topic: &TopicReport) -> Option<String> {
    let name = &topic.name;
    let named = |indexes: &[i32]| abbreviate(indexes.iter().map(|index| format!("{name}-{index}")));
    let sync = &topic.sync;
    Some(match topic.lag() {
        None => match topic.partitions.iter().find_map(|partition| partition.problem.as_ref()) {
            Some(problem) => format!("the lag of topic {name} is unknown: {problem}"),
            None => format!("the lag of topic {name} is unknown"),
        },
        Some(0) if topic.state == State::Copying => format!("topic {name} is not marked as following yet"),
        Some(lag) if topic.state == State::Copying => format!("topic {name} is still copying, with a lag of {lag}"),
        _ if !sync.growing.is_empty() => format!("the source still takes writes in {}", named(&sync.growing)),
        _ if !sync.in_transaction.is_empty() => {
            format!("the source has an open transaction in {}", named(&sync.in_transaction))
        }
        Some(0) => return None,
        Some(lag) => format!("topic {name} has a lag of {lag}"),
    })
}

/// Whether the source has taken no record for [`QUIET_MS`] since `began_ms`. End offsets only rise, so they were
/// the same at every moment between two readings that agree.
fn is_quiet(topic: &TopicReport, began_ms: Option<i64>) -> bool {
    let Some(began_ms) = began_ms else { return true };
    let readings = topic.sync.quiet_since_ms.zip(topic.sync.complete_as_of_ms);
    readings.is_some_and(|(first, last)| last - first.max(began_ms) >= QUIET_MS)
}

#[cfg(test)]
mod tests {
    use milena_protocol::Uuid;

    use super::*;
    use crate::mirror::PartitionReport;

    /// Just enough for a promotion that began at 10,000 ms.
    fn ready() -> (MirrorReport, TopicReport) {
        let keys = [("milena.mirror".to_owned(), "following mirror=m foreign=0..9 cluster=".to_owned())];
        let mut topic = TopicReport::new("t", Uuid::ONE, 2, keys.into_iter().collect()).unwrap();
        topic.partitions.fill(PartitionReport {
            end: Some(7),
            source_end: Some(7),
            is_current: true,
            ..Default::default()
        });
        topic.sync.quiet_since_ms = Some(1000);
        topic.sync.complete_as_of_ms = Some(15_000);
        let sync = SyncReport { now_ms: 16_000, complete_as_of_ms: Some(10_000), ..Default::default() };
        let mut mirror = MirrorReport { sync: Some(sync), ..Default::default() };
        mirror.settings.name = "m".to_owned();
        (mirror, topic)
    }

    type Edit = fn(&mut MirrorReport, &mut TopicReport);

    fn verdict(edit: Edit, promotion: Promotion) -> String {
        let (mut mirror, mut topic) = ready();
        edit(&mut mirror, &mut topic);
        let mut report = Report { is_supported: true, ..Default::default() };
        report.mirrors.insert("m".to_owned(), mirror);
        report.topics.insert("t".to_owned(), topic);
        match pending(&Promotion { mirror: "m".to_owned(), ..promotion }, &report, Some(Duration::from_secs(6))) {
            Ok(pending) => pending.join("; "),
            Err(error) => format!("refused: {error}"),
        }
    }

    fn notify(mirror: &mut MirrorReport, kind: &str, topic: &str) {
        let notice = Notice { kind: kind.to_owned(), resource: topic.to_owned(), detail: "why".to_owned() };
        mirror.sync.as_mut().unwrap().notices.push(notice);
    }

    #[test]
    fn each_condition_holds_back_a_planned_promotion_and_none_a_forced_one() {
        let cases: [(Edit, &str); 15] = [
            (|_, topic| topic.sync.complete_as_of_ms = Some(14_999), "no record for 5 s in t"),
            (|_, topic| topic.sync.quiet_since_ms = Some(10_001), "no record for 5 s in t"),
            (|_, topic| topic.sync.quiet_since_ms = None, "no record for 5 s in t"),
            (|_, topic| topic.sync.growing = vec![1], "still takes writes in t-1"),
            (|_, topic| topic.sync.in_transaction = vec![0], "open transaction in t-0"),
            (|_, topic| topic.state = State::Copying, "not marked as following"),
            (|_, topic| topic.partitions[1].source_end = Some(8), "a lag of 1"),
            (|_, topic| topic.partitions[1].missing_offsets = Some(3), "t lacks 3 offsets"),
            (|_, topic| topic.partitions[1].is_current = false, "unknown"),
            (|_, topic| topic.partitions[0] = PartitionReport::default(), "unknown"),
            (|_, topic| topic.partitions[1].halt = Some("why".to_owned()), "refused: t-1 has halted"),
            (|mirror, _| mirror.settings.is_paused = true, "refused: mirror m is paused"),
            (|mirror, _| mirror.sync = None, "no broker has reported"),
            (|mirror, _| mirror.source_problems = [(2, "why".to_owned())].into(), "broker 2"),
            (|mirror, _| notify(mirror, "topic-failed", "t"), "topic t: why"),
        ];
        assert_eq!(verdict(|_, _| {}, Promotion::default()), "");
        for (edit, expected) in cases {
            let planned = verdict(edit, Promotion { topics: vec!["t".to_owned()], ..Default::default() });
            assert!(planned.contains(expected), "{expected}: {planned}");
            assert_eq!(verdict(edit, Promotion { is_forced: true, ..Default::default() }), "");
        }
    }

    #[test]
    fn a_list_that_an_earlier_release_has_cut_holds_back_a_pattern() {
        let edits: [Edit; 2] =
            [|mirror, _| notify(mirror, "topic-exists", ""), |mirror, _| notify(mirror, "topic-failed", "")];
        let of = |pattern: &str| Promotion { topics: vec![pattern.to_owned()], ..Default::default() };
        for edit in edits {
            assert!(verdict(edit, of("t*")).contains("does not name all topics"));
        }
        assert_eq!(verdict(edits[0], of("t")), "");
    }

    #[test]
    fn a_missing_topic_holds_back_the_whole_mirror_but_no_other_topic() {
        let edits: [Edit; 3] = [
            |mirror, _| notify(mirror, "topic-exists", "other"),
            |mirror, _| notify(mirror, "topic-failed", "other"),
            |mirror, _| mirror.sync.as_mut().unwrap().complete_as_of_ms = Some(9999),
        ];
        for edit in edits {
            assert_ne!(verdict(edit, Promotion::default()), "");
            assert_eq!(verdict(edit, Promotion { topics: vec!["t".to_owned()], ..Default::default() }), "");
        }
    }
}
