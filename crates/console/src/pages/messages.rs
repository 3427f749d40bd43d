//! A topic's records: seeking, paging, the live tail and the export.
//!
//! The fields `at` and `after` are cursors: one offset per selected partition, joined by dots. A page continues from
//! `at`. The live tail asks for the records from `after` on. For a partition that has been offline since the tail began,
//! `after` has that time in ms, negated, so that its old records do not appear as new when it returns.

use std::collections::BTreeMap;
use std::sync::Arc;

use askama::Template;
use milena_client::admin::OffsetSpec;
use milena_client::{Topic, TopicPartition};
use milena_http::Response;
use milena_operations::abbreviate;
use milena_operations::position::{Clamped, Position, offset_warning, start_time_warning};
use milena_operations::time::now_ms;

use super::partition::named_partition;
use crate::context::{Context, PAGE_ROWS, download};
use crate::error::{PageError, Result};
use crate::figures::Figure;
use crate::params::position;
use crate::records::export;
use crate::records::query::RecordQuery;
use crate::records::scan::{Hit, Scan, Spans};

/// The most records that one poll of the live tail returns. It skips older ones, so that it never falls behind.
const TAIL_ROWS: usize = 200;

type Offsets = BTreeMap<TopicPartition, Option<i64>>;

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
    warning: Option<String>,
}

impl MessagesPage<'_> {
    /// The name counts too, because Kafka Connect adds no headers by default.
    fn has_dead_letters(&self) -> bool {
        let name = self.topic.name.to_lowercase();
        self.hits.iter().any(|hit| hit.letter.is_some()) || ["dlq", "dlt", "dead"].iter().any(|it| name.contains(it))
    }
}

/// The records that the URL selects, before filtering.
pub(super) struct Selection {
    pub(super) spans: Spans,
    newest_first: bool,
    pub(super) offline: Vec<TopicPartition>,
    /// Why the records may not start where the user meant.
    warning: Option<String>,
}

pub(crate) async fn list(cx: &Context) -> Result<Response> {
    let topic = cx.topic().await?;
    let query = RecordQuery::new(cx)?;
    let Selection { spans, newest_first, offline, warning } = select(cx, &topic, true).await?;
    let tail = cx.params.has("live").then(|| cx.link("after", cursor(&spans, true)));
    let limit = if cx.params.has("after") { TAIL_ROWS } else { PAGE_ROWS };
    let offline = offline.len();
    let total = length(&spans);
    let (hits, rest) = Scan { cx, query, newest_first, limit }.run(spans).await?;
    let (remaining, next) = (length(&rest), cx.link("at", cursor(&rest, newest_first)));
    cx.page(
        &topic.name,
        &MessagesPage { cx, topic: &topic, hits, total, remaining, next, tail, newest_first, offline, warning },
    )
}

pub(crate) async fn export(cx: &Context) -> Result<Response> {
    let topic = cx.topic().await?;
    let query = RecordQuery::new(cx)?;
    let Selection { spans, offline, .. } = select(cx, &topic, true).await?;
    if let Some(at) = offline.first() {
        return Err(PageError::invalid(format!("The export would be incomplete, because {at} is offline.")));
    }
    // The download outlasts the timeout of a page.
    let body = export::start(cx, query, spans).await?;
    download(&format!("{}.jsonl", topic.name), "application/jsonl", body)
}

/// Without a position in the URL, the order is newest first if `prefers_newest`.
pub(super) async fn select(cx: &Context, topic: &Topic, prefers_newest: bool) -> Result<Selection> {
    let partitions: Vec<_> = if cx.params.has("partition") {
        vec![named_partition(cx, topic)?]
    } else {
        topic.partitions.iter().map(|it| TopicPartition::new(Arc::clone(&topic.name), it.index)).collect()
    };
    let from = cx.params.get("from").filter(|_| !cx.params.has("live"));
    let position = from.map_or(Ok(Position::Latest), position)?;
    let newest_first = prefers_newest && matches!(position, Position::Latest);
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
    let first = |index: usize| match lower.get(index) {
        Some(since @ ..0) => OffsetSpec::Timestamp(since.saturating_neg()),
        _ => first,
    };
    // The ends are read first, so that a search by time that finds nothing has covered all records below them.
    let online = |at: &&TopicPartition| topic.partition(at.partition).is_some_and(|it| cx.status().is_online(it));
    let ends =
        offsets(cx, partitions.iter().filter(online).map(|at| (at.clone(), OffsetSpec::Latest)).collect()).await?;
    let listed = partitions.iter().enumerate().filter(|(_, at)| ends.contains_key(at));
    let starts = offsets(cx, listed.map(|(index, at)| (at.clone(), first(index))).collect()).await?;
    let offline = partitions.iter().filter(|at| !starts.contains_key(at)).cloned().collect();
    let warning = position_warning(position, &starts, &ends);
    let unknown = if cx.params.has("live") { -now_ms() } else { 0 };
    let spans = partitions.into_iter().enumerate().map(|(index, partition)| {
        let (lower, upper) = (lower.get(index).copied(), upper.get(index).copied());
        let (Some(start), Some(&Some(end))) = (starts.get(&partition), ends.get(&partition)) else {
            // An offline partition is empty, and keeps its place in the cursor.
            let place = lower.or(upper).unwrap_or(unknown);
            return (partition, place..place);
        };
        let end = end.min(upper.unwrap_or(i64::MAX));
        let start = start.map_or(end, |start| floor.max(start).max(lower.unwrap_or(0)));
        (partition, start.min(end)..end)
    });
    Ok(Selection { spans: spans.collect(), newest_first, offline, warning })
}

fn position_warning(position: Position, starts: &Offsets, ends: &Offsets) -> Option<String> {
    match position {
        Position::Earliest | Position::Latest => None,
        Position::Time(ms) => start_time_warning(ms),
        Position::Offset(offset) => {
            let clamped =
                starts.iter().filter_map(|(at, start)| Clamped::new(at, offset, (*start)?, (*ends.get(at)?)?));
            let names = abbreviate(clamped.map(|it| it.partition));
            let cause = offset_warning(offset).unwrap_or_default();
            (!names.is_empty()).then(|| format!("There is no offset {offset} in {names}. {cause}"))
        }
    }
}

/// Leaves out the partitions that are unavailable. Any other error fails the page, which would otherwise hide records.
async fn offsets(cx: &Context, specs: Vec<(TopicPartition, OffsetSpec)>) -> Result<Offsets> {
    let mut offsets = BTreeMap::new();
    for (partition, listed) in cx.cluster().part().list_offsets(specs).await {
        match listed.map_err(PageError::from) {
            Err(error) if error.is_outage() => {}
            listed => _ = offsets.insert(partition, listed?.offset),
        }
    }
    Ok(offsets)
}

pub(super) fn length(spans: &Spans) -> i64 {
    spans.iter().map(|(_, range)| range.end - range.start).fold(0, i64::saturating_add)
}

pub(super) fn cursor(spans: &Spans, at_end: bool) -> String {
    let offsets = spans.iter().map(|(_, range)| if at_end { range.end } else { range.start });
    offsets.map(|offset| offset.to_string()).collect::<Vec<_>>().join(".")
}

fn parse_cursor(cx: &Context, name: &str) -> Result<Vec<i64>> {
    if !cx.params.has(name) {
        return Ok(Vec::new());
    }
    cx.params.parsed(name, |text| text.split('.').map(|offset| offset.parse().ok()).collect())
}
