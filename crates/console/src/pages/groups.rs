//! Classic, consumer, share and Streams groups.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use askama::Template;
use milena_client::admin::{GroupDescription, GroupListing};
use milena_client::{Topic, TopicPartition};
use milena_http::Response;
use milena_operations::groups::{self, PartitionLag, max_behind_ms, total_lag};
use milena_operations::share_waits::Waits;

use crate::chart::{Chart, Line};
use crate::context::{Context, Pager, redirect};
use crate::error::{PageError, Result, single};
use crate::figures::{Figure, Unit};
use crate::history::{Points, Sample};

#[derive(Template)]
#[template(path = "groups.html")]
struct GroupsPage<'a> {
    cx: &'a Context,
    topic: Option<Arc<Topic>>,
    rows: Vec<GroupRow<'a>>,
    pager: Pager,
}

struct GroupRow<'a> {
    listing: &'a GroupListing,
    topics: Vec<&'a str>,
    lag: Option<i64>,
    behind_ms: Option<i64>,
    line: Line,
}

/// As a topic's tab, it has the groups of that topic with their lag in it.
pub(crate) async fn list(cx: &Context) -> Result<Response> {
    let topic = cx.tab_topic().await?;
    let name = topic.as_ref().map(|topic| &*topic.name);
    let all = cx.cluster().groups().await?;

    let matches = cx.search();
    let has_type =
        |listing: &GroupListing| cx.params.get("type").is_none_or(|it| it.eq_ignore_ascii_case(kind(listing)));
    let selected = all.iter().filter(|it| matches(&it.listing.id) && has_type(&it.listing)).filter_map(|group| {
        let Some(name) = name else { return Some((&group.listing, &group.partitions[..])) };
        let mut by_topic = group.partitions.chunk_by(|one, other| one.partition.topic == other.partition.topic);
        Some((&group.listing, by_topic.find(|lags| *lags[0].partition.topic == *name)?))
    });
    let mut groups = Vec::from_iter(selected);
    if cx.params.is("sort", "lag") {
        groups.sort_by_cached_key(|(_, lags)| Reverse(total_lag(*lags)));
    } else if cx.params.is("sort", "behind") {
        groups.sort_by_cached_key(|(_, lags)| Reverse(max_behind_ms(*lags)));
    }

    let (groups, pager) = cx.paginate(&groups);
    let rows = groups.iter().map(|&(listing, lags)| {
        let mut topics: Vec<_> = lags.iter().map(|it| &*it.partition.topic).collect();
        topics.dedup();
        let lag = total_lag(lags);
        // No partition's name ends with a space.
        let series = name.map(|name| format!("{name} ")).unwrap_or_default();
        let line = Line::spark(&record_lag(cx, &listing.id, &series, lag));
        GroupRow { listing, topics, lag, behind_ms: max_behind_ms(lags), line }
    });
    cx.live_page(name.unwrap_or("Groups"), &GroupsPage { cx, topic: topic.clone(), rows: rows.collect(), pager })
}

/// A broker that reports no type has only classic groups.
fn kind(listing: &GroupListing) -> &str {
    if listing.kind.is_empty() { "classic" } else { &listing.kind }
}

/// `partition` is empty for the group's total.
fn record_lag(cx: &Context, group: &str, partition: &str, lag: Option<i64>) -> Points {
    cx.record(&["lag", partition, group], lag.filter(|lag| *lag >= 0).map(|lag| Sample::Gauge(lag as f64)))
}

#[derive(Template)]
#[template(path = "group.html")]
struct GroupPage<'a> {
    cx: &'a Context,
    group: &'a GroupDescription,
    problems: Vec<String>,
    waits: Option<Waits>,
    behind_ms: Option<i64>,
    charts: [Chart; 2],
    rows: Vec<(&'a PartitionLag, Line)>,
    pager: Pager,
}

/// The group that the request names.
pub(super) async fn named_group(cx: &Context) -> Result<GroupDescription> {
    let group = Box::pin(groups::describe(&cx.cluster().part(), cx.params.text("id"))).await?;
    // Brokers before 4.0 report an unknown group this way.
    if group.state == "Dead" { Err(PageError::not_found("The group does not exist.")) } else { Ok(group) }
}

pub(crate) async fn show(cx: &Context) -> Result<Response> {
    let group = named_group(cx).await?;
    let lags = groups::partition_lags(&cx.cluster().part(), &group).await?;
    let rate = |name: &'static str, offset: fn(&PartitionLag) -> Option<i64>| {
        let offsets = || lags.iter().filter_map(offset).map(|offset| offset as f64);
        (
            name,
            cx.record(&[name, &group.id], Some(Sample::Counter { total: offsets().sum(), parts: offsets().count() })),
        )
    };
    let rates = [rate("produced", |it| it.end), rate("committed", |it| it.committed)];
    let charts = [
        Chart::new(
            "Lag",
            "all partitions",
            Unit::Count,
            &[("records", record_lag(cx, &group.id, "", total_lag(&lags)))],
        ),
        Chart::new("Records per second", "all partitions", Unit::Count, &rates),
    ];
    let problems = groups::offset_problems(&lags);
    let waits = if group.kind == groups::SHARE { cx.cluster().waits(&group.id).await } else { None };
    let behind_ms = max_behind_ms(&lags);
    let (lags, pager) = cx.paginate(&lags);
    let rows = lags.iter().map(|it| (it, Line::spark(&record_lag(cx, &group.id, &it.partition.to_string(), it.lag))));
    cx.live_page(
        &group.id,
        &GroupPage { cx, group: &group, problems, waits, behind_ms, charts, rows: rows.collect(), pager },
    )
}

/// Partition numbers by topic.
pub(super) fn by_topic(partitions: &[TopicPartition]) -> BTreeMap<&str, Vec<i32>> {
    let mut topics = BTreeMap::<&str, Vec<i32>>::new();
    partitions.iter().for_each(|it| topics.entry(&it.topic).or_default().push(it.partition));
    topics.values_mut().for_each(|numbers| numbers.sort_unstable());
    topics
}

pub(crate) async fn delete(cx: &Context) -> Result<Response> {
    single(cx.admin().delete_groups(&[cx.params.text("id").to_owned()]).await?)?;
    redirect("/groups", &[("done", "Deleted")])
}
