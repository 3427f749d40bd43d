//! Reads the committed records of one partition. It keeps no state: the response has the offset for the next request.

use std::ops::ControlFlow;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use milena_client::admin::OffsetSpec;
use milena_client::{Client, TopicPartition};
use milena_http::{Request, Response, StatusCode, header};
use milena_operations::batches::{self, Fetched, StoredRecord, Unreadable, Visibility};
use milena_protocol::ErrorCode;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use tokio::time::{Instant, sleep_until};

use crate::describe::{find, find_partition};
use crate::error::{Code, RestError, Result, respond};
use crate::format::Format;
use crate::route::Query;
use crate::shared::Call;

/// Transaction markers and compaction leave gaps, so the last record does not tell.
const NEXT_OFFSET: &str = "milena-next-offset";
const DEFAULT_BYTES: usize = 1 << 20;
const MAX_BYTES: usize = 4 << 20;
/// As JSON. The largest record that the proxy writes fits as base64.
const MAX_RECORD_BYTES: usize = 8 << 20;
/// It leaves time for the last fetch.
const MAX_WAIT: Duration = Duration::from_secs(25);
/// A fetch that waited on the broker would hold up the login's other reads, so a read polls.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The records of one fetch, as a JSON list.
struct Page {
    text: Vec<u8>,
    is_empty: bool,
    next: i64,
}

#[derive(Serialize)]
struct RecordJson<'r> {
    topic: &'r str,
    key: Option<Box<RawValue>>,
    value: Option<Box<RawValue>>,
    partition: i32,
    offset: i64,
    timestamp: i64,
    headers: Vec<HeaderJson>,
}

#[derive(Serialize)]
struct HeaderJson {
    key: String,
    value: Option<String>,
}

/// `GET /topics/T/partitions/P/records`.
pub(crate) async fn records(call: &Call<'_>, topic: &str, index: i32) -> Result<Response> {
    let Call { shared, login, request, .. } = call;
    let query = Query::of(request);
    query.check_names(&["offset", "timeout", "max_bytes", "format"])?;
    let format = format(request, &query)?;
    let max_bytes = query.number("max_bytes")?.unwrap_or(DEFAULT_BYTES).clamp(1, MAX_BYTES);
    let deadline = Instant::now() + Duration::from_millis(query.number("timeout")?.unwrap_or(0)).min(MAX_WAIT);

    let topic = find(&login.reader, topic, false).await?;
    let partition = TopicPartition::new(&*topic.name, find_partition(&topic, index)?.index);
    let mut offset = match query.number::<u64>("offset")? {
        Some(offset) => offset.try_into().unwrap_or(i64::MAX),
        None => bound(&login.reader, &partition, OffsetSpec::Earliest).await?,
    };

    loop {
        let turn = login.fetches.acquire().await;
        let memory = shared.metrics.reads.reserve(MAX_BYTES)?;
        let fetched = fetch(&login.reader, &partition, offset, max_bytes).await?;
        let page = if fetched.bytes.is_empty() {
            Page { text: b"[]\n".to_vec(), is_empty: true, next: offset }
        } else {
            let partition = partition.clone();
            shared.parsers.run(move || page(fetched, &partition, offset, max_bytes, format)).await?
        };
        drop((turn, memory));

        // A page of only aborted records or markers is followed by the next at once.
        let has_advanced = std::mem::replace(&mut offset, page.next) < page.next;
        let now = Instant::now();
        let is_over = shared.is_stopping() || now >= if has_advanced { deadline + POLL_INTERVAL } else { deadline };
        if !page.is_empty || is_over {
            let mut response = respond(StatusCode::OK, shared.metrics.reads.reserve(page.text.len())?.hold(page.text));
            response.headers_mut().insert(NEXT_OFFSET, offset.into());
            return Ok(response);
        }
        if !has_advanced {
            sleep_until(deadline.min(now + POLL_INTERVAL)).await;
        }
    }
}

fn format(request: &Request, query: &Query) -> Result<Format> {
    let accepted = request.headers().get(header::ACCEPT).and_then(|it| it.to_str().ok()).unwrap_or_default();
    let format = match query.all("format").last() {
        Some(name) => Format::named(name),
        None => accepted.split(',').find_map(Format::of).or(Some(Format::Binary)),
    };
    let format = format.filter(|format| !matches!(format, Format::Schema(_)));
    format.ok_or_else(|| Code::NOT_ACCEPTABLE.because("The formats of a read are json, text and binary."))
}

async fn fetch(client: &Client, partition: &TopicPartition, offset: i64, max_bytes: usize) -> Result<Fetched> {
    match batches::fetch_committed(client, partition, offset, max_bytes as i32).await {
        Err(error) if error.code() == Some(ErrorCode::OFFSET_OUT_OF_RANGE) => {
            let start = bound(client, partition, OffsetSpec::Earliest).await?;
            let end = bound(client, partition, OffsetSpec::Latest).await?;
            Err(Code::MALFORMED
                .because(format!("The offset {offset} is not in the partition's range, {start} to {end}.")))
        }
        Err(error) if Code::of(&error) == Code::DENIED => {
            Err(Code::DENIED.because(format!("This user lacks Read on the topic {}.", partition.topic)))
        }
        fetched => Ok(fetched?),
    }
}

async fn bound(client: &Client, partition: &TopicPartition, spec: OffsetSpec) -> Result<i64> {
    let listed = client.admin().list_offsets(vec![(partition.clone(), spec)]).await.pop();
    let listed =
        listed.ok_or_else(|| Code::UNAVAILABLE.because("The leader has not listed the partition's offsets."))?;
    Ok(listed.1?.offset.unwrap_or(0))
}

/// Has at least one record if there is any, and otherwise stays within `max_bytes`.
fn page(fetched: Fetched, partition: &TopicPartition, offset: i64, max_bytes: usize, format: Format) -> Result<Page> {
    let mut text = Vec::new();
    let mut left_out = None;
    let next = fetched.visit(offset..i64::MAX, &mut |stored| {
        if stored.visibility != Visibility::Visible {
            return Ok(ControlFlow::Continue(()));
        }

        match record(stored, partition, format) {
            Ok(json) if text.is_empty() || text.len() + json.len() < max_bytes => {
                text.push(if text.is_empty() { b'[' } else { b',' });
                text.extend(json);
                Ok(ControlFlow::Continue(()))
            }
            Err(error) if text.is_empty() => Err(error),
            // The next request begins with this record.
            _ => {
                left_out = Some(stored.offset);
                Ok(ControlFlow::Break(()))
            }
        }
    })?;

    let is_empty = text.is_empty();
    text.extend_from_slice(if is_empty { b"[]\n" } else { b"]\n" });
    text.shrink_to_fit();
    // No batch had an offset in the range.
    let next = if next == i64::MAX { offset } else { next };
    Ok(Page { text, is_empty, next: left_out.unwrap_or(next) })
}

fn record(stored: &StoredRecord<'_>, partition: &TopicPartition, format: Format) -> Result<Vec<u8>> {
    let StoredRecord { offset, timestamp, record, .. } = stored;
    let refusal = |fault: &str| Code::NOT_ACCEPTABLE.because(format!("The record at offset {offset} {fault}."));

    // An empty header takes two bytes, and many more as JSON.
    let header_bytes = record.headers.iter().map(|header| header.key.len() + header.value.map_or(0, <[u8]>::len) + 64);
    let bytes = [record.key, record.value].into_iter().flatten().map(<[u8]>::len).chain(header_bytes).sum::<usize>();
    let too_large = || refusal("is too large for HTTP. Read it with a Kafka client");
    if bytes > MAX_RECORD_BYTES {
        return Err(too_large());
    }

    let [key, value] = [("key", record.key), ("value", record.value)].map(|(name, bytes)| {
        let unfit =
            || refusal(&format!("has a {name} that does not fit this format. format=binary takes every record"));
        bytes.map(|bytes| field(bytes, format).ok_or_else(unfit)).transpose()
    });
    let headers = record.headers.iter().map(|header| HeaderJson {
        key: String::from_utf8_lossy(header.key).into_owned(),
        value: header.value.map(|bytes| BASE64.encode(bytes)),
    });
    let json = RecordJson {
        topic: &partition.topic,
        key: key?,
        value: value?,
        partition: partition.partition,
        offset: *offset,
        timestamp: *timestamp,
        headers: headers.collect(),
    };
    serde_json::to_vec(&json).ok().filter(|text| text.len() <= MAX_RECORD_BYTES).ok_or_else(too_large)
}

fn field(bytes: &[u8], format: Format) -> Option<Box<RawValue>> {
    match format {
        Format::Json => serde_json::from_slice(bytes).ok(),
        Format::Text => to_raw_value(str::from_utf8(bytes).ok()?).ok(),
        Format::Binary | Format::Schema(_) => to_raw_value(&BASE64.encode(bytes)).ok(),
    }
}

impl From<Unreadable> for RestError {
    fn from(error: Unreadable) -> Self {
        Code::INTERNAL.because(error)
    }
}
