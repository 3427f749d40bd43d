//! Resets a group's offsets. The preview's form holds the new offsets, so exactly those are committed.

use std::collections::{BTreeMap, BTreeSet};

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

/// Starts the name of a field with one partition's position, such as `to:orders:0`.
const PARTITION_FIELD: &str = "to:";

#[derive(Template)]
#[template(path = "reset.html")]
struct ResetPage<'a> {
    cx: &'a Context,
    group: &'a GroupDescription,
    topics: BTreeSet<&'a str>,
    /// The partitions of those topics, each with its own position or an empty text.
    partitions: BTreeMap<TopicPartition, &'a str>,
    is_by_partition: bool,
    plan: Option<Result<Plan>>,
}

struct Plan {
    changes: Vec<OffsetChange>,
    warnings: Vec<String>,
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
    let topics = committed.keys().map(|it| &*it.topic).chain(cx.params.all("topic")).collect::<BTreeSet<_>>();
    let mut partitions = own_positions(cx)?;
    let is_by_partition = !partitions.is_empty();
    let is_submitted = is_by_partition || cx.params.has("to") || cx.params.has("topic");
    let plan = if is_submitted { Some(plan(cx, &committed, partitions.clone()).await) } else { None };
    for topic in cx.cluster().topics().await?.iter().filter(|it| topics.contains(&*it.name)) {
        for partition in &topic.partitions {
            partitions.entry(TopicPartition::new(&*topic.name, partition.index)).or_default();
        }
    }
    cx.page("Reset offsets", &ResetPage { cx, group: &group, topics, partitions, is_by_partition, plan })
}

fn own_positions(cx: &Context) -> Result<BTreeMap<TopicPartition, &str>> {
    let fields = cx.params.pairs().filter_map(|(name, to)| Some((name.strip_prefix(PARTITION_FIELD)?, to)));
    let invalid = |name| PageError::invalid(format!("`{name}` is not topic:partition."));
    fields.map(|(name, to)| Ok((parse_partition(name).ok_or_else(|| invalid(name))?, to))).collect()
}

/// Plans the partitions' own `positions`, and the common one for the other partitions of the selected topics.
async fn plan<'a>(
    cx: &'a Context,
    committed: &PerPartition,
    mut positions: BTreeMap<TopicPartition, &'a str>,
) -> Result<Plan> {
    let topic = async |name: &str| {
        cx.client().topic(name, false).await.map_err(|error| PageError::invalid(format!("{name}: {error}")))
    };
    for name in positions.keys() {
        if topic(&name.topic).await?.partition(name.partition).is_none() {
            return Err(PageError::invalid(format!("There is no partition {name}.")));
        }
    }
    if let Some(to) = cx.params.get("to") {
        for name in cx.params.all("topic").collect::<BTreeSet<_>>() {
            for partition in &topic(name).await?.partitions {
                positions.entry(TopicPartition::new(name, partition.index)).or_insert(to);
            }
        }
    }
    if positions.is_empty() {
        return Err(PageError::invalid("Select at least one topic and a position, or enter a partition's position."));
    }
    let mut by_position = BTreeMap::<&str, Vec<_>>::new();
    positions.into_iter().for_each(|(partition, to)| by_position.entry(to).or_default().push(partition));
    let mut offsets = PerPartition::new();
    let mut warnings = Vec::new();
    for (to, partitions) in by_position {
        let target = match to.parse() {
            Ok(shift) if to.starts_with(['+', '-']) => ResetTarget::Shift(shift),
            _ => position(to)?.into(),
        };
        let planned = reset::plan(cx.admin(), committed, partitions, &target).await.map_err(PageError::invalid)?;
        warnings.extend(planned.warnings(&target));
        offsets.extend(planned.offsets);
    }
    let change = |(partition, new)| OffsetChange { current: committed.get(&partition).copied(), partition, new };
    Ok(Plan { changes: offsets.into_iter().map(change).collect(), warnings })
}

pub(crate) async fn apply(cx: &Context) -> Result<Response> {
    let group = named_group(cx).await?;
    if !group.members.is_empty() {
        return Err(PageError::invalid("The group has members. Stop them before you reset its offsets."));
    }
    if !cx.params.has("offset") {
        return Err(PageError::invalid("Select at least one partition."));
    }
    let offsets = cx.params.all("offset").map(parse_offset).collect::<Option<PerPartition>>();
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
    let (partition, offset) = field.rsplit_once(':')?;
    Some((parse_partition(partition)?, offset.parse().ok().filter(|offset| *offset >= 0)?))
}

fn parse_partition(text: &str) -> Option<TopicPartition> {
    let (topic, partition) = text.split_once(':')?;
    Some(TopicPartition::new(topic, partition.parse().ok()?))
}
