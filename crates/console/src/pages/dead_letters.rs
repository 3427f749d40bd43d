//! Returns dead letters to their topics. The preview lists them, and its form names each by partition and offset, so a
//! record that fails again meanwhile is not returned twice.

use std::collections::BTreeSet;
use std::time::Duration;

use askama::Template;
use milena_client::{RecordMetadata, Topic};
use milena_http::Response;
use milena_operations::batches::Visibility;

use super::messages::{Selection, cursor, length, select};
use crate::context::Context;
use crate::error::{PageError, Result};
use crate::records::original::{Original, destination, parse_place};
use crate::records::outgoing::Sender;
use crate::records::query::RecordQuery;
use crate::records::scan::{Hit, Scan};

const MAX_LETTERS: usize = 500;
/// No record is sent with less time left, because its outcome might stay unknown.
const SEND_TIME: Duration = Duration::from_secs(3);

#[derive(Template)]
#[template(path = "dead_letters.html")]
struct PreviewPage<'a> {
    cx: &'a Context,
    topic: &'a Topic,
    hits: Vec<Hit>,
    offline: usize,
    next: Option<String>,
}

#[derive(Template)]
#[template(path = "dead_letters_returned.html")]
struct ResultPage<'a> {
    cx: &'a Context,
    topic: &'a Topic,
    returned: Vec<((i32, i64), RecordMetadata)>,
    failed: Vec<((i32, i64), PageError)>,
    untried: &'a [(i32, i64)],
}

pub(crate) async fn preview(cx: &Context) -> Result<Response> {
    let topic = cx.topic().await?;
    let query = RecordQuery::new(cx)?;
    let Selection { spans, offline, .. } = select(cx, &topic, false).await?;
    let (mut hits, rest) = Scan { cx, query, newest_first: false, limit: MAX_LETTERS }.run(spans).await?;
    hits.retain(|hit| hit.visibility != Visibility::Aborted);
    let next = (length(&rest) > 0).then(|| cx.link("at", cursor(&rest, false)));
    cx.page(&topic.name, &PreviewPage { cx, topic: &topic, hits, offline: offline.len(), next })
}

pub(crate) async fn send(cx: &Context) -> Result<Response> {
    let topic = cx.topic().await?;
    let mut places = cx.params.all("record").map(parse_place).collect::<Result<Vec<_>>>()?;
    let mut seen = BTreeSet::new();
    places.retain(|place| seen.insert(*place));
    if !(1..=MAX_LETTERS).contains(&places.len()) {
        return Err(PageError::invalid(format!("Select between 1 and {MAX_LETTERS} records.")));
    }
    let mut page = ResultPage { cx, topic: &topic, returned: Vec::new(), failed: Vec::new(), untried: &places };
    let mut sender = Sender::default();
    while let Some((&place, rest)) = page.untried.split_first() {
        let Some(outcome) = send_one(cx, &topic, place, &mut sender).await.transpose() else { break };
        page.untried = rest;
        match outcome {
            Ok(written) => page.returned.push((place, written)),
            Err(error) => page.failed.push((place, error)),
        }
    }
    sender.close().await;
    cx.page(&topic.name, &page)
}

/// `None` if the page has no time left for it.
async fn send_one(
    cx: &Context,
    queue: &Topic,
    place: (i32, i64),
    sender: &mut Sender,
) -> Result<Option<RecordMetadata>> {
    let to = cx.params.get("to");
    let read = async {
        let mut original = Original::read(cx, &queue.name, place).await?;
        if to.is_none() || original.is_dead_letter() {
            original = original.restore(cx).await?;
        }
        Ok::<_, PageError>((destination(cx, to.unwrap_or(&original.topic)).await?, original))
    };
    let Some(time) = cx.cluster().time_left().checked_sub(SEND_TIME) else { return Ok(None) };
    let Ok(read) = tokio::time::timeout(time, read).await else { return Ok(None) };
    let (topic, original) = read?;
    match sender.send(cx, &topic.name, original.partition_in(&topic), &original.record).await {
        Err(error) if error.is_outage() => {
            Err(PageError::new(error.status, format!("It may have been written. {error}")))
        }
        written => written.map(Some),
    }
}
