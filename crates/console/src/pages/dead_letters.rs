//! Returns dead letters to their topics. The preview lists them, and its form names each by partition and offset, so a
//! record that fails again meanwhile is not returned twice.

use std::collections::BTreeSet;
use std::time::Duration;

use askama::Template;
use milena_client::{RecordMetadata, Topic};
use milena_http::Response;
use milena_operations::batches::Visibility;
use milena_operations::dead_letters::{Error, Outcome, Place, Redrive, Report};
use tokio::time::timeout;

use super::messages::{Selection, cursor, length, select};
use crate::context::Context;
use crate::error::{PageError, Result};
use crate::records::original::{access, parse_place};
use crate::records::outgoing::CLOSE_TIMEOUT;
use crate::records::query::RecordQuery;
use crate::records::scan::{Hit, Scan};

const MAX_LETTERS: usize = 500;
/// No record is read with less time left, which is for the last transaction.
const SEND_TIME: Duration = Duration::from_secs(3);

#[derive(Template)]
#[template(path = "dead_letters.html")]
struct PreviewPage<'a> {
    cx: &'a Context,
    topic: &'a Topic,
    hits: Vec<Hit>,
    /// The places of the hits that have a receipt, or why that is unknown.
    returned: Result<BTreeSet<Place>>,
    offline: usize,
    next: Option<String>,
}

impl PreviewPage<'_> {
    fn has_returned(&self, hit: &Hit) -> bool {
        self.returned.as_ref().is_ok_and(|places| places.contains(&(hit.partition, hit.offset)))
    }
}

#[derive(Template)]
#[template(path = "dead_letters_returned.html")]
struct ResultPage<'a> {
    cx: &'a Context,
    topic: &'a Topic,
    returned: Vec<(Place, RecordMetadata)>,
    already_returned: usize,
    failed: Vec<(Place, PageError)>,
    /// Without a known outcome. Their receipts make it safe to send them again.
    remaining: Vec<Place>,
    /// What has ended the run early, other than the time.
    error: Option<PageError>,
}

pub(crate) async fn preview(cx: &Context) -> Result<Response> {
    let topic = cx.topic().await?;
    let query = RecordQuery::new(cx)?;
    let Selection { spans, offline, .. } = select(cx, &topic, false).await?;
    let (mut hits, rest) = Scan { cx, query, newest_first: false, limit: MAX_LETTERS }.run(spans).await?;
    hits.retain(|hit| hit.visibility != Visibility::Aborted);
    let next = (length(&rest) > 0).then(|| cx.link("at", cursor(&rest, false)));

    let returned = timeout(cx.cluster().time_left() / 2, find_returned(cx, &topic, &hits)).await;
    let returned = returned.unwrap_or_else(|_| Err(PageError::timed_out()));
    cx.page(&topic.name, &PreviewPage { cx, topic: &topic, hits, returned, offline: offline.len(), next })
}

async fn find_returned(cx: &Context, queue: &Topic, hits: &[Hit]) -> Result<BTreeSet<Place>> {
    let redrive = Redrive::open(access(cx), &queue.name, true).await?;
    let mut returned = BTreeSet::new();
    for hit in hits {
        let place = (hit.partition, hit.offset);
        if redrive.has_returned(place, hit.letter.as_ref()).await? {
            returned.insert(place);
        }
    }
    Ok(returned)
}

pub(crate) async fn send(cx: &Context) -> Result<Response> {
    let topic = cx.topic().await?;
    let mut places = cx.params.all("record").map(parse_place).collect::<Result<Vec<_>>>()?;
    let mut seen = BTreeSet::new();
    places.retain(|place| seen.insert(*place));
    if !(1..=MAX_LETTERS).contains(&places.len()) {
        return Err(PageError::invalid(format!("Select between 1 and {MAX_LETTERS} records.")));
    }

    let mut redrive = Redrive::open(access(cx), &topic.name, false).await?;
    let error = send_in_time(cx, &mut redrive, &places).await.err().map(PageError::from);
    redrive.close(CLOSE_TIMEOUT).await;

    let mut page = ResultPage {
        cx,
        topic: &topic,
        returned: Vec::new(),
        already_returned: 0,
        failed: Vec::new(),
        remaining: places,
        error,
    };
    for Report { place, outcome, .. } in redrive.take_reports() {
        page.remaining.retain(|other| *other != place);
        match outcome {
            Outcome::Returned(written) => page.returned.extend(written.map(|written| (place, written))),
            Outcome::AlreadyReturned => page.already_returned += 1,
            Outcome::Failed(error) => page.failed.push((place, error.into())),
        }
    }
    cx.page(&topic.name, &page)
}

/// Sends as many letters as the page has time for.
async fn send_in_time(cx: &Context, redrive: &mut Redrive, places: &[Place]) -> Result<(), Error> {
    let add_all = async {
        for place in places {
            redrive.add_place(*place, cx.params.get("to")).await?;
        }
        Ok(())
    };
    let added = timeout(cx.cluster().time_left().saturating_sub(SEND_TIME), add_all).await.unwrap_or(Ok(()));

    // A letter that cannot be read now must not keep the earlier ones back.
    let flushed = timeout(cx.cluster().time_left(), redrive.flush()).await.unwrap_or(Ok(()));
    added.and(flushed)
}
