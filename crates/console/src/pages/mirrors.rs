//! The state of mirrors and of their topics. Only `milena mirror` changes them.

use askama::Template;
use milena_http::Response;
use milena_operations::doctor::{Finding, Findings, Level, check_mirrors};
use milena_operations::mirror::{MirrorReport, Report, TopicReport};

use crate::context::{Context, Pager};
use crate::error::Result;
use crate::figures::{Figure, UNKNOWN};

#[derive(Template)]
#[template(path = "mirrors.html")]
struct MirrorsPage<'a> {
    cx: &'a Context,
    report: &'a Report,
    problems: Vec<Finding>,
    topics: &'a [&'a TopicReport],
    pager: Pager,
}

/// The class of a state's badge.
fn tone(state: &str) -> &'static str {
    match state {
        "following" => "ok",
        "halted" | "unreachable" => "error",
        "paused" | "frozen" | "promoting" => "warning",
        _ => "note",
    }
}

/// The badge of a mirror in which only some topics have halted.
fn partial_halt(report: &Report, mirror: &MirrorReport) -> Option<String> {
    let total = report.topics_of(mirror).count();
    let halted = report.topics_of(mirror).filter(|topic| topic.halts().next().is_some()).count();
    (1..total).contains(&halted).then(|| format!("{} of {} topics halted", halted.grouped(), total.grouped()))
}

fn complete_as_of(mirror: &MirrorReport) -> Option<i64> {
    mirror.sync.as_ref()?.complete_as_of_ms
}

fn mirror_of(topic: &TopicReport) -> &str {
    topic.origin.as_ref().map_or(UNKNOWN, |origin| &origin.mirror)
}

pub(crate) async fn list(cx: &Context) -> Result<Response> {
    let report = cx.cluster().mirrors().await?;
    let mut findings = Findings::default();
    check_mirrors(&report, &mut findings);
    findings.all.retain(|finding| finding.level != Level::Ok);
    let matches = cx.search();
    let mut topics: Vec<_> = report.topics.values().filter(|it| matches(&it.name) || matches(mirror_of(it))).collect();
    topics.sort_by_cached_key(|topic| (topic.halts().next().is_none(), topic.state));
    let (topics, pager) = cx.paginate(&topics);
    cx.live_page("Mirrors", &MirrorsPage { cx, report: &report, problems: findings.all, topics, pager })
}
