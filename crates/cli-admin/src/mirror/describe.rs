//! `milena mirror list` and `describe`.

use std::time::Duration;

use anyhow::Result;
use milena_cli::output::{Output, Table, warn};
use milena_client::Admin;
use milena_config::secrets::HIDDEN;
use milena_operations::mirror::{Mirror, MirrorReport, Report, State, SyncReport, TopicReport, key, promote};
use milena_operations::{abbreviate, time};
use serde_json::{Map, Value, json};

use super::options::with_progress;

#[derive(clap::Args)]
pub(super) struct Describe {
    /// The mirror's name.
    mirror: String,
    /// Shows each partition.
    #[arg(long)]
    partitions: bool,
    /// First waits up to this long until the records and group offsets that the source has now are here.
    #[arg(long, value_name = "DURATION", value_parser = time::duration)]
    wait: Option<Duration>,
}

pub(super) async fn list(admin: &Admin, output: Output) -> Result<()> {
    let report = Report::read(admin).await?;
    report.check_support()?;
    warn_of_silent_brokers(&report);
    let columns = ["mirror", "source", "state", "topics", "lag", "complete_as_of"];
    let mut table = Table::new(columns).with_hidden_columns(&["complete_as_of_ms"]);
    for (name, mirror) in &report.mirrors {
        let complete_ms = mirror.sync.as_ref().and_then(|sync| sync.complete_as_of_ms);
        table.row([
            json!(name),
            json!(mirror.address()),
            json!(report.state_of(mirror)),
            json!(report.topics_of(mirror).count()),
            lag(output, report.lag_of(mirror), report.topics_of(mirror).any(|topic| topic.state.is_mirrored())),
            json!(complete_ms.map(time::format)),
            json!(complete_ms),
        ]);
    }
    output.table(&table);
    let frozen =
        abbreviate(report.topics.values().filter(|topic| topic.state == State::Frozen).map(|topic| &topic.name));
    if !frozen.is_empty() {
        output.note(&format!("frozen topics: {frozen}"));
    }
    Ok(())
}

impl Describe {
    pub(super) async fn run(&self, admin: &Admin, output: Output) -> Result<()> {
        let report = match self.wait {
            Some(limit) => promote::await_complete(admin, &self.mirror, &mut with_progress(limit)).await?,
            None => Report::read(admin).await?,
        };
        let mirror = report.mirror(&self.mirror)?;
        warn_of_silent_brokers(&report);
        let topics: Vec<_> = report.topics_of(mirror).collect();
        if !output.is_table() {
            output.value(&document(output, &report, mirror, &topics));
            return Ok(());
        }
        let Mirror { name, cluster_id, .. } = &mirror.settings;
        output.note(&format!(
            "mirror {name} of cluster {cluster_id} at {}: {}",
            mirror.address(),
            report.state_of(mirror)
        ));
        for (key, value) in settings(mirror) {
            output.note(&format!("  {key}={}", value.replace('\n', ",")));
        }
        if topics.iter().any(|topic| topic.state.is_mirrored() || topic.state == State::Promoting) {
            completeness_lines(mirror, &topics).iter().for_each(|line| output.note(line));
        }
        output.table(&topic_table(output, &topics));
        if self.partitions {
            output.table(&partition_table(output, &topics));
        }
        let notices = mirror.notice_lines(|_| true);
        mirror
            .problems()
            .chain(mirror.emptied_source().map(str::to_owned))
            .chain(topics.into_iter().flat_map(|topic| problems(mirror, topic)))
            .chain(notices)
            .for_each(|line| output.note(&line));
        Ok(())
    }
}

fn document(output: Output, report: &Report, mirror: &MirrorReport, topics: &[&TopicReport]) -> Value {
    let sync = mirror.sync.as_ref();
    let problems =
        mirror.source_problems.iter().map(|(broker, problem)| json!({ "broker": broker, "problem": problem }));
    let notices =
        mirror.notices().iter().map(|it| json!({ "kind": it.kind, "resource": it.resource, "detail": it.detail }));
    json!({
        "mirror": mirror.settings.name,
        "state": report.state_of(mirror),
        "source": mirror.address(),
        "source_cluster_id": mirror.settings.cluster_id,
        "lag": report.lag_of(mirror),
        "complete_as_of_ms": sync.and_then(|sync| sync.complete_as_of_ms),
        "held_back_by": sync.and_then(|sync| sync.held_back_by.as_ref()),
        "groups": sync.map(|sync| sync.groups),
        "acls": sync.map(|sync| sync.acls),
        "source_problems": Value::from_iter(problems),
        "source_emptied": mirror.emptied_source().is_some(),
        "notices": Value::from_iter(notices),
        "settings": Map::from_iter(settings(mirror).map(|(key, value)| (key.clone(), setting(key, value)))),
        "topics": topic_table(output, topics).value(),
        "partitions": partition_table(output, topics).value(),
    })
}

fn topic_table(output: Output, topics: &[&TopicReport]) -> Table {
    let columns = ["topic", "state", "partitions", "lag", "halted", "skipped_offsets", "stranded_offsets"];
    let mut table = Table::new(columns).with_hidden_columns(&["complete_as_of_ms"]);
    for topic in topics {
        table.row([
            json!(topic.name),
            state(output, topic),
            json!(topic.partitions.len()),
            lag(output, topic.lag(), topic.state.is_mirrored()),
            json!(topic.halts().count()),
            json!(topic.partitions.iter().map(|partition| partition.skipped_offsets).sum::<i64>()),
            json!(topic.sync.stranded_offsets),
            json!(topic.sync.complete_as_of_ms),
        ]);
    }
    table
}

fn partition_table(output: Output, topics: &[&TopicReport]) -> Table {
    let columns = ["topic", "partition", "leader", "end", "source_end", "lag"];
    let mut table = Table::new(columns).with_hidden_columns(&["halt", "problem"]);
    for topic in topics.iter().filter(|topic| topic.state.is_mirrored()) {
        for (index, it) in topic.partitions.iter().enumerate() {
            table.row([
                json!(topic.name),
                json!(index),
                json!(it.leader),
                json!(it.end),
                json!(it.source_end),
                lag(output, it.lag(), true),
                json!(it.halt),
                json!(it.problem),
            ]);
        }
    }
    table
}

/// Each halt, the first error, and the old records that are missing.
fn problems(mirror: &MirrorReport, topic: &TopicReport) -> impl Iterator<Item = String> {
    let name = &topic.name;
    let mut running = topic.partitions.iter().enumerate().filter(|(_, partition)| partition.halt.is_none());
    let error = running.find_map(|(index, it)| Some(format!("{name}-{index}: {}", it.problem.as_ref()?)));
    let remedy = topic.halts().next().map(|_| {
        if mirror.emptied_source().is_some() {
            return format!("  this may be the last copy; `promote {} --force` fails over", mirror.settings.name);
        }
        format!(
            "  `rejoin --topic {name}` follows the source again if that has the topic, \
             `promote --force --topic {name}` keeps this copy, and `milena topic delete {name}` discards it"
        )
    });
    let halts = topic.halts().map(move |(index, reason)| format!("{name}-{index} has halted: {reason}"));
    halts.chain(remedy).chain(error).chain(topic.missing_history())
}

/// The settings that nothing else shows.
fn settings(mirror: &MirrorReport) -> impl Iterator<Item = (&String, &String)> {
    let is_shown = |name: &str| {
        [key::BOOTSTRAP_SERVERS, key::CLUSTER_ID, key::SOURCE_EMPTIED].contains(&name)
            || name.starts_with(key::PROMOTED)
    };
    mirror.keys.iter().filter(move |(name, _)| !is_shown(name) && !Mirror::is_bookkeeping(name))
}

/// The value of a setting, unless it is secret.
pub(super) fn setting(name: &str, value: &str) -> Value {
    match name {
        _ if Mirror::is_secret(name) => json!(HIDDEN),
        key::TOPICS | key::EXCLUDED_TOPICS | key::GROUPS | key::EXCLUDED_GROUPS => value.lines().collect(),
        _ => json!(value),
    }
}

/// The mirror's own time leaves out the halted partitions, so their topics get a line of their own.
fn completeness_lines(mirror: &MirrorReport, topics: &[&TopicReport]) -> Vec<String> {
    let copies = topics.iter().filter(|topic| topic.state.is_mirrored());
    let (halted, running): (Vec<&&TopicReport>, Vec<_>) = copies.partition(|topic| topic.halts().next().is_some());

    let mut lines = Vec::new();
    if halted.is_empty() || !running.is_empty() {
        lines.push(completeness(mirror, mirror.sync.as_ref().and_then(|sync| sync.complete_as_of_ms)));
    }
    if let Some(time_ms) = halted.iter().map(|topic| topic.sync.complete_as_of_ms).min() {
        lines.push(format!("the halted topics are {}", completeness(mirror, time_ms)));
    }
    lines
}

/// The line with the RPO, and the time up to which the copy is complete.
pub(super) fn completeness(mirror: &MirrorReport, complete_as_of_ms: Option<i64>) -> String {
    let sync = SyncReport { complete_as_of_ms, ..mirror.sync.clone().unwrap_or_default() };
    let time = match sync.complete_as_of_ms.zip(sync.age_ms()) {
        Some((ms, age_ms)) => format!("{}, an RPO of {} s", time::format(ms), age_ms / 1000),
        None => "an unknown time".to_owned(),
    };
    format!(
        "complete as of {time}{}",
        sync.held_back_by.map(|cause| format!("; held back: {cause}")).unwrap_or_default()
    )
}

/// A topic keeps its state during a halt. In a table, that would look healthy.
pub(super) fn state(output: Output, topic: &TopicReport) -> Value {
    json!(if output.is_table() && topic.halts().next().is_some() { "halted" } else { topic.state.name() })
}

/// In a table, a dash could be read as no lag.
pub(super) fn lag(output: Output, lag: Option<i64>, is_mirrored: bool) -> Value {
    if lag.is_none() && is_mirrored && output.is_table() { json!("unknown") } else { json!(lag) }
}

fn warn_of_silent_brokers(report: &Report) {
    for broker in &report.unresponsive {
        warn(&format!("broker {broker} does not respond, so the lag of its partitions is unknown"));
    }
}
