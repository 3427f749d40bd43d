//! Classic, consumer, share and Streams groups.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use askama::Template;
use milena_client::TopicPartition;
use milena_client::admin::{GroupDescription, GroupListing};
use milena_http::Response;
use milena_operations::groups::{self, PartitionLag, total_lag};

use crate::chart::{Chart, Line};
use crate::context::{Context, Pager, redirect};
use crate::error::{PageError, Result, single};
use crate::figures::{Figure, Unit};
use crate::history::{Points, Sample};

#[derive(Template)]
#[template(path = "groups.html")]
struct GroupsPage<'a> {
    cx: &'a Context,
    rows: Vec<GroupRow<'a>>,
    pager: Pager,
}

struct GroupRow<'a> {
    listing: &'a GroupListing,
    topics: Vec<&'a str>,
    lag: Option<i64>,
    line: Line,
}

pub(crate) async fn list(cx: &Context) -> Result<Response> {
    let (all, matches) = (cx.cluster().groups().await?, cx.search());
    let has_type =
        |listing: &GroupListing| cx.params.get("type").is_none_or(|it| it.eq_ignore_ascii_case(kind(listing)));
    let mut groups: Vec<_> = all.iter().filter(|it| matches(&it.listing.id) && has_type(&it.listing)).collect();
    if cx.params.is("sort", "lag") {
        groups.sort_by_cached_key(|group| Reverse(total_lag(&group.partitions)));
    }
    let (groups, pager) = cx.paginate(&groups);
    let rows = groups.iter().map(|group| {
        let mut topics: Vec<_> = group.partitions.iter().map(|it| &*it.partition.topic).collect();
        topics.dedup();
        let lag = total_lag(&group.partitions);
        GroupRow {
            listing: &group.listing,
            topics,
            lag,
            line: Line::spark(&record_lag(cx, &group.listing.id, "", lag)),
        }
    });
    cx.live_page("Groups", &GroupsPage { cx, rows: rows.collect(), pager })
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
    let (lags, pager) = cx.paginate(&lags);
    let rows = lags.iter().map(|it| (it, Line::spark(&record_lag(cx, &group.id, &it.partition.to_string(), it.lag))));
    cx.live_page(&group.id, &GroupPage { cx, group: &group, problems, charts, rows: rows.collect(), pager })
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
