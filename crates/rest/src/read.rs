//! Reads the committed records of one partition. It keeps no state: the response has the offset for the next request.

use std::borrow::Cow;
use std::io::{self, Write};
use std::ops::ControlFlow;
use std::time::Duration;

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD as BASE64;
use milena_client::admin::OffsetSpec;
use milena_client::{Client, TopicPartition};
use milena_http::{Body, Request, Response, StatusCode, header};
use milena_memory::{Lease, Use};
use milena_operations::batches::{Fault, Fetched, Needs, ReadError, Reader, StoredRecord, Unreadable, Visibility};
use milena_protocol::ErrorCode;
use serde::{Serialize, Serializer};
use serde_json::value::RawValue;
use tokio::time::{Instant, sleep, sleep_until};

use crate::describe::find_with;
use crate::error::{Code, RestError, Result, respond};
use crate::format::Format;
use crate::route::Query;
use crate::shared::Call;

/// Transaction markers and compaction leave gaps, so the last record does not tell.
const NEXT_OFFSET: &str = "milena-next-offset";
const DEFAULT_BYTES: usize = 1 << 20;
const MAX_BYTES: usize = 4 << 20;
/// As JSON. The largest record that the proxy writes fits as base64. A small memory limit lowers it.
const MAX_RECORD_BYTES: usize = 8 << 20;
/// It leaves time for the last fetch.
const MAX_WAIT: Duration = Duration::from_secs(25);
/// A fetch that waited on the broker would hold up the login's other reads, so a read polls.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often a read that takes long looks whether its partition still exists.
const EXISTENCE_INTERVAL: Duration = Duration::from_millis(500);

/// The records of one fetch, as a JSON list.
struct Page {
    text: Vec<u8>,
    is_empty: bool,
    next: i64,
    /// For the text.
    lease: Lease,
}

/// How a page is written.
#[derive(Clone, Copy)]
struct Layout {
    format: Format,
    max_bytes: usize,
    /// For a page of one record.
    max_record_bytes: usize,
}

/// It borrows everything, so that a record takes only the memory of its page.
#[derive(Serialize)]
struct RecordJson<'r> {
    topic: &'r str,
    key: Option<FieldJson<'r>>,
    value: Option<FieldJson<'r>>,
    partition: i32,
    offset: i64,
    timestamp: i64,
    #[serde(serialize_with = "headers")]
    headers: &'r StoredRecord<'r>,
}

#[derive(Serialize)]
struct HeaderJson<'r> {
    key: Cow<'r, str>,
    value: Option<FieldJson<'r>>,
}

enum FieldJson<'r> {
    Json(&'r RawValue),
    Text(&'r str),
    Binary(&'r [u8]),
}

impl Serialize for FieldJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        match self {
            Self::Json(json) => json.serialize(serializer),
            Self::Text(text) => text.serialize(serializer),
            Self::Binary(bytes) => serializer.collect_str(&Base64Display::new(bytes, &BASE64)),
        }
    }
}

fn headers<S: Serializer>(stored: &StoredRecord<'_>, serializer: S) -> std::result::Result<S::Ok, S::Error> {
    let headers = stored.record.headers.iter();
    serializer.collect_seq(
        headers.map(|it| HeaderJson { key: String::from_utf8_lossy(it.key), value: it.value.map(FieldJson::Binary) }),
    )
}

/// Fails a write that would make the text longer than `max_bytes`.
struct Bounded<'t> {
    text: &'t mut Vec<u8>,
    max_bytes: usize,
}

impl Write for Bounded<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.text.len() + bytes.len() > self.max_bytes {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.text.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// `GET /topics/T/partitions/P/records`.
pub(crate) async fn records(call: &Call<'_>, topic: &str, index: i32) -> Result<Response> {
    let Call { shared, login, request, .. } = call;
    let query = Query::of(request)?;
    query.check_names(&["offset", "timeout", "max_bytes", "format"])?;
    let memory = shared.options.memory.share(Use::HttpReads);
    let max_record_bytes = MAX_RECORD_BYTES.min(memory.limit() / 4);
    let max_bytes = query.number("max_bytes")?.unwrap_or(DEFAULT_BYTES).clamp(1, MAX_BYTES.min(max_record_bytes));
    let layout = Layout { format: format(request, &query)?, max_bytes, max_record_bytes };
    let needs = Needs { bytes: max_record_bytes, copies: 0, copy_bytes: |_| 0 };
    let reader = Reader { client: &login.reader, memory, needs };
    let deadline = Instant::now() + Duration::from_millis(query.number("timeout")?.unwrap_or(0)).min(MAX_WAIT);

    let start = query.number::<u64>("offset")?.map(|offset| offset.try_into().unwrap_or(i64::MAX));

    let find = || find_with(&login.reader, topic, false, std::iter::once(index));
    let partition = TopicPartition::new(&*find().await?.name, index);
    let absence = async || find().await.err().filter(|it| [Code::NO_TOPIC, Code::NO_PARTITION].contains(&it.code));
    // To the client, a deleted partition is one whose leader is still to come. It retries, or fails with a retriable error.
    let deleted = async {
        loop {
            sleep(EXISTENCE_INTERVAL).await;
            if let Some(error) = absence().await {
                return error;
            }
        }
    };
    let page = tokio::select! {
        biased;
        page = await_page(call, &reader, &partition, start, layout, deadline) => page,
        error = deleted => Err(error),
    };
    let page = match page {
        Err(error) if error.code == Code::UNAVAILABLE => return Err(absence().await.unwrap_or(error)),
        page => page?,
    };

    let mut response = respond(StatusCode::OK, Body::Held(milena_http::hold(page.text, page.lease)));
    response.headers_mut().insert(NEXT_OFFSET, page.next.into());
    Ok(response)
}

/// Returns the first page that has a record, or an empty one at the deadline.
async fn await_page(
    &Call { shared, login, .. }: &Call<'_>,
    reader: &Reader<'_>,
    partition: &TopicPartition,
    start: Option<i64>,
    layout: Layout,
    deadline: Instant,
) -> Result<Page> {
    let mut offset = match start {
        Some(offset) => offset,
        None => bound(reader.client, partition, OffsetSpec::Earliest).await?,
    };
    let is_over = |deadline| shared.is_stopping() || Instant::now() >= deadline;

    let mut high_watermark = offset;
    loop {
        let turn = login.fetches.acquire().await;
        let fetched = fetch(reader, partition, offset, layout.max_bytes).await?;
        let page = if fetched.bytes.is_empty() {
            Page { text: b"[]\n".to_vec(), is_empty: true, next: offset, lease: fetched.into_lease(0) }
        } else {
            let partition = partition.clone();
            shared.parsers.run(move || page(fetched, &partition, offset, layout)).await?
        };
        drop(turn);

        // A page of only aborted records or markers is followed by the next at once.
        let has_advanced = std::mem::replace(&mut offset, page.next) < page.next;
        if !page.is_empty || is_over(if has_advanced { deadline + POLL_INTERVAL } else { deadline }) {
            return Ok(page);
        }
        if has_advanced {
            continue;
        }

        // A fetch needs memory, so wait for the high watermark instead. The end of a transaction moves it too.
        loop {
            sleep_until(deadline.min(Instant::now() + POLL_INTERVAL)).await;
            let latest = bound(reader.client, partition, OffsetSpec::Latest).await?;
            if std::mem::replace(&mut high_watermark, latest) != latest {
                break;
            }
            if is_over(deadline) {
                return Ok(page);
            }
        }
    }
}

fn format(request: &Request, query: &Query) -> Result<Format> {
    let accepted = request.headers().get(header::ACCEPT).and_then(|it| it.to_str().ok()).unwrap_or_default();
    let format = match query.all("format").last() {
        Some(name) => Format::named(&name),
        None => accepted.split(',').find_map(Format::of).or(Some(Format::Binary)),
    };
    let format = format.filter(|format| !matches!(format, Format::Schema(_)));
    format.ok_or_else(|| Code::NOT_ACCEPTABLE.because("The formats of a read are json, text and binary."))
}

async fn fetch(reader: &Reader<'_>, partition: &TopicPartition, offset: i64, max_bytes: usize) -> Result<Fetched> {
    let client = reader.client;
    match reader.fetch_committed(partition, offset, max_bytes).await {
        Err(ReadError::Client(error)) if error.code() == Some(ErrorCode::OFFSET_OUT_OF_RANGE) => {
            let start = bound(client, partition, OffsetSpec::Earliest).await?;
            let end = bound(client, partition, OffsetSpec::Latest).await?;
            Err(Code::MALFORMED
                .because(format!("The offset {offset} is not in the partition's range, {start} to {end}.")))
        }
        Err(ReadError::Client(error)) if Code::of(&error) == Code::DENIED => {
            Err(Code::DENIED.because(format!("This user lacks Read on the topic {}.", partition.topic)))
        }
        Err(ReadError::Client(error)) => Err(error.into()),
        Err(ReadError::Memory(error)) => Err(error.into()),
        Ok(fetched) => Ok(fetched),
    }
}

async fn bound(client: &Client, partition: &TopicPartition, spec: OffsetSpec) -> Result<i64> {
    let listed = client.admin().list_offsets(vec![(partition.clone(), spec)]).await.pop();
    let listed =
        listed.ok_or_else(|| Code::UNAVAILABLE.because("The leader has not listed the partition's offsets."))?;
    Ok(listed.1?.offset.unwrap_or(0))
}

/// Has at least one record if there is any, and otherwise stays within `max_bytes`.
fn page(mut fetched: Fetched, partition: &TopicPartition, offset: i64, layout: Layout) -> Result<Page> {
    let mut text = Vec::new();
    let mut left_out = None;
    let next = fetched.visit(offset..i64::MAX, &mut |stored| {
        if stored.visibility != Visibility::Visible {
            return Ok(ControlFlow::Continue(()));
        }

        let start = text.len();
        text.push(if start == 0 { b'[' } else { b',' });
        let max_bytes = if start == 0 { layout.max_record_bytes } else { layout.max_bytes };
        match write_record(stored, partition, layout.format, Bounded { text: &mut text, max_bytes }) {
            Ok(()) => Ok(ControlFlow::Continue(())),
            Err(error) if start == 0 => Err(error),
            // The next request begins with this record.
            Err(_) => {
                text.truncate(start);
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
    Ok(Page { lease: fetched.into_lease(text.len()), text, is_empty, next: left_out.unwrap_or(next) })
}

fn write_record(stored: &StoredRecord<'_>, partition: &TopicPartition, format: Format, out: Bounded<'_>) -> Result<()> {
    let StoredRecord { offset, timestamp, record, .. } = stored;
    let refusal = |fault: &str| Code::NOT_ACCEPTABLE.because(format!("The record at offset {offset} {fault}."));

    let [key, value] = [("key", record.key), ("value", record.value)].map(|(name, bytes)| {
        let unfit =
            || refusal(&format!("has a {name} that does not fit this format. format=binary takes every record"));
        bytes.map(|bytes| field(bytes, format).ok_or_else(unfit)).transpose()
    });
    let json = RecordJson {
        topic: &partition.topic,
        key: key?,
        value: value?,
        partition: partition.partition,
        offset: *offset,
        timestamp: *timestamp,
        headers: stored,
    };
    serde_json::to_writer(out, &json).map_err(|_| refusal("is too large for HTTP. Read it with a Kafka client"))
}

fn field(bytes: &[u8], format: Format) -> Option<FieldJson<'_>> {
    match format {
        Format::Json => serde_json::from_slice(bytes).ok().map(FieldJson::Json),
        Format::Text => str::from_utf8(bytes).ok().map(FieldJson::Text),
        Format::Binary | Format::Schema(_) => Some(FieldJson::Binary(bytes)),
    }
}

impl From<Unreadable> for RestError {
    fn from(error: Unreadable) -> Self {
        let code = match error.fault {
            Fault::Damaged => Code::INTERNAL,
            Fault::TooLarge => Code::NOT_ACCEPTABLE,
            Fault::Busy => Code::UNAVAILABLE,
        };
        code.because(error)
    }
}
