//! Resets a group's offsets. The preview's form holds the new offsets, so exactly those are committed.

use std::collections::BTreeSet;

use askama::Template;
use milena_client::TopicPartition;
use milena_client::admin::GroupDescription;
use milena_http::Response;
use milena_operations::reset::{self, ResetTarget};
use milena_operations::{abbreviate, groups};

use super::groups::named_group;
use crate::cluster::PerPartition;
use crate::context::{Context, redirect};
use crate::error::{PageError, Result};
use crate::figures::Figure;
use crate::params::position;

#[derive(Template)]
#[template(path = "reset.html")]
struct ResetPage<'a> {
    cx: &'a Context,
    group: &'a GroupDescription,
    topics: BTreeSet<&'a str>,
    plan: Option<Result<Vec<OffsetChange>>>,
}

struct OffsetChange {
    partition: TopicPartition,
    current: Option<i64>,
    new: i64,
}

impl OffsetChange {
    fn effect(&self) -> String {
        match self.current.map(|current| self.new - current) {
            None => "first offset".to_owned(),
            Some(0) => "unchanged".to_owned(),
            Some(skipped @ 1..) => format!("skips {}", skipped.grouped()),
            Some(negative) => format!("replays {}", (-negative).grouped()),
        }
    }
}

pub(crate) async fn preview(cx: &Context) -> Result<Response> {
    let group = named_group(cx).await?;
    let committed = groups::committed(cx.admin(), &group.id, group.kind).await?;
    let topics = committed.keys().map(|it| &*it.topic).chain(cx.params.all("topic")).collect();
    let plan = match cx.params.get("to") {
        Some(to) => Some(plan(cx, &committed, to).await),
        None => None,
    };
    cx.page("Reset offsets", &ResetPage { cx, group: &group, topics, plan })
}

async fn plan(cx: &Context, committed: &PerPartition, to: &str) -> Result<Vec<OffsetChange>> {
    let target = match to.parse() {
        Ok(shift) if to.starts_with(['+', '-']) => ResetTarget::Shift(shift),
        _ => position(to)?.into(),
    };
    let mut partitions = Vec::new();
    for name in cx.params.all("topic").collect::<BTreeSet<_>>() {
        let topic =
            cx.client().topic(name, false).await.map_err(|error| PageError::invalid(format!("{name}: {error}")))?;
        partitions.extend(topic.partitions.iter().map(|it| TopicPartition::new(name, it.index)));
    }
    if partitions.is_empty() {
        return Err(PageError::invalid("Select at least one topic."));
    }
    let planned = reset::plan(cx.admin(), committed, partitions, &target).await.map_err(PageError::invalid)?;
    let change = |(partition, new)| OffsetChange { current: committed.get(&partition).copied(), partition, new };
    Ok(planned.offsets.into_iter().map(change).collect())
}

pub(crate) async fn apply(cx: &Context) -> Result<Response> {
    let group = named_group(cx).await?;
    if !group.members.is_empty() {
        return Err(PageError::invalid("The group has members. Stop them before you reset its offsets."));
    }
    let offsets =
        cx.params.all("offset").map(parse_offset).collect::<Option<PerPartition>>().filter(|it| !it.is_empty());
    let offsets = offsets.ok_or_else(|| PageError::invalid("Each field `offset` must be topic:partition:offset."))?;
    let outcomes = groups::alter_offsets(cx.admin(), &group.id, group.kind, &offsets).await?;
    let failed: Vec<_> =
        outcomes.into_iter().filter_map(|(at, result)| Some(format!("{at}: {}", result.err()?))).collect();
    if !failed.is_empty() {
        let (count, total) = (failed.len(), offsets.len());
        return Err(PageError::invalid(format!("{count} of {total} offsets were not reset. {}", abbreviate(failed))));
    }
    redirect("/group", &[("id", &group.id), ("done", "Offsets reset")])
}

fn parse_offset(field: &str) -> Option<(TopicPartition, i64)> {
    let (topic, numbers) = field.split_once(':')?;
    let (partition, offset) = numbers.split_once(':')?;
    Some((TopicPartition::new(topic, partition.parse().ok()?), offset.parse().ok().filter(|offset| *offset >= 0)?))
}
