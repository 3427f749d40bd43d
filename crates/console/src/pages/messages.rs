//! A topic's records: seeking, paging, the live tail and the export.
//!
//! The fields `at` and `after` are cursors: one offset per selected partition, joined by dots. A page continues from
//! `at`. The live tail asks for the records from `after` on.

use std::sync::Arc;

use askama::Template;
use milena_client::admin::OffsetSpec;
use milena_client::{Topic, TopicPartition};
use milena_http::Response;
use milena_operations::time::Position;

use super::partition::named_partition;
use crate::cluster::PerPartition;
use crate::context::{Context, PAGE_ROWS, download};
use crate::error::{PageError, Result};
use crate::figures::Figure;
use crate::params::position;
use crate::records::export;
use crate::records::query::RecordQuery;
use crate::records::scan::{Hit, Scan, Spans};

/// The most records that one poll of the live tail returns. It skips older ones, so that it never falls behind.
const TAIL_ROWS: usize = 200;

#[derive(Template)]
#[template(path = "messages.html")]
struct MessagesPage<'a> {
    cx: &'a Context,
    topic: &'a Topic,
    hits: Vec<Hit>,
    /// The number of offsets to read, before and after this request.
    total: i64,
    remaining: i64,
    next: String,
    tail: Option<String>,
    newest_first: bool,
    offline: usize,
}

/// The records that the URL selects, before filtering.
struct Selection {
    spans: Spans,
    newest_first: bool,
}

pub(crate) async fn list(cx: &Context) -> Result<Response> {
    let (topic, query) = (cx.topic().await?, RecordQuery::new(&cx.options, &cx.params)?);
    let Selection { spans, newest_first } = select(cx, &topic).await?;
    let tail = cx.params.has("live").then(|| cx.link("after", cursor(&spans, true)));
    let limit = if cx.params.has("after") { TAIL_ROWS } else { PAGE_ROWS };
    let offline = spans.iter().filter(|(at, _)| topic.leader(at.partition).is_none()).count();
    let total = length(&spans);
    let (hits, rest) = Scan { client: cx.client(), query, newest_first, limit }.run(spans).await?;
    let (remaining, next) = (length(&rest), cx.link("at", cursor(&rest, newest_first)));
    cx.page(&topic.name, &MessagesPage { cx, topic: &topic, hits, total, remaining, next, tail, newest_first, offline })
}

pub(crate) async fn export(cx: &Context) -> Result<Response> {
    let (topic, query) = (cx.topic().await?, RecordQuery::new(&cx.options, &cx.params)?);
    let spans = select(cx, &topic).await?.spans;
    if let Some((at, _)) = spans.iter().find(|(at, _)| topic.leader(at.partition).is_none()) {
        return Err(PageError::invalid(format!("The export would be incomplete, because {at} is offline.")));
    }
    let body = export::start(cx.client().clone(), query, spans).await?;
    download(&format!("{}.jsonl", topic.name), "application/jsonl", body)
}

async fn select(cx: &Context, topic: &Topic) -> Result<Selection> {
    let partitions: Vec<_> = if cx.params.has("partition") {
        vec![named_partition(cx, topic)?]
    } else {
        topic.partitions.iter().map(|it| TopicPartition::new(Arc::clone(&topic.name), it.index)).collect()
    };
    let from = cx.params.get("from").filter(|_| !cx.params.has("live"));
    let position = from.map_or(Ok(Position::Latest), position)?;
    let newest_first = matches!(position, Position::Latest);
    let (first, floor) = match position {
        Position::Time(ms) => (OffsetSpec::Timestamp(ms.max(0)), 0),
        Position::Offset(offset) => (OffsetSpec::Earliest, offset),
        Position::Earliest | Position::Latest => (OffsetSpec::Earliest, 0),
    };
    let (lower, upper) = if newest_first {
        (parse_cursor(cx, "after")?, parse_cursor(cx, "at")?)
    } else {
        (parse_cursor(cx, "at")?, Vec::new())
    };
    let starts = offsets(cx, topic, &partitions, first).await?;
    let ends = offsets(cx, topic, &partitions, OffsetSpec::Latest).await?;
    let spans = partitions.into_iter().enumerate().map(|(index, partition)| {
        let (lower, upper) = (lower.get(index).copied(), upper.get(index).copied());
        // An offline partition is empty, and keeps its place in the cursor.
        let end = ends.get(&partition).copied().or(lower).or(upper).unwrap_or(0).min(upper.unwrap_or(i64::MAX));
        let start = starts.get(&partition).map_or(end, |start| floor.max(*start).max(lower.unwrap_or(0)));
        (partition, start.min(end)..end)
    });
    Ok(Selection { spans: spans.collect(), newest_first })
}

/// Looks up the partitions that have a leader. An error fails the page, which would otherwise hide records.
async fn offsets(cx: &Context, topic: &Topic, partitions: &[TopicPartition], spec: OffsetSpec) -> Result<PerPartition> {
    let online = partitions.iter().filter(|at| topic.leader(at.partition).is_some());
    let mut offsets = PerPartition::new();
    for (partition, listed) in cx.admin().list_offsets(online.map(|at| (at.clone(), spec)).collect()).await {
        offsets.extend(listed?.offset.map(|offset| (partition, offset)));
    }
    Ok(offsets)
}

fn length(spans: &Spans) -> i64 {
    spans.iter().map(|(_, range)| range.end - range.start).fold(0, i64::saturating_add)
}

fn cursor(spans: &Spans, at_end: bool) -> String {
    let offsets = spans.iter().map(|(_, range)| if at_end { range.end } else { range.start });
    offsets.map(|offset| offset.to_string()).collect::<Vec<_>>().join(".")
}

fn parse_cursor(cx: &Context, name: &str) -> Result<Vec<i64>> {
    if !cx.params.has(name) {
        return Ok(Vec::new());
    }
    cx.params.parsed(name, |text| text.split('.').map(|offset| offset.parse().ok()).collect())
}
