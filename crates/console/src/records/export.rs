//! Streams matching records as JSON lines, in the format of `milena consume -J`.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use milena_client::TopicPartition;
use milena_http::{Body, StatusCode};
use milena_memory::Share;
use milena_operations::batches::{COPIES, Fetched, Needs, Reader, StoredRecord, Visibility};
use milena_operations::record_json::JsonRecord;
use milena_records::Record;
use milena_schema::{LogicalTypes, Part};
use serde_json::json;
use tokio::sync::Semaphore;
use tokio::sync::mpsc::Sender;
use tokio::time::{Instant, sleep};

use super::fetch::{MAX_FETCH_BYTES, blocking};
use super::query::RecordQuery;
use super::scan::Spans;
use crate::context::Context;
use crate::direction;
use crate::error::{PageError, Result};
use crate::session::Session;

/// A chunk ends with the line that reaches one such part of the share. An export has two chunks on their way.
const CHUNK_DIVISOR: usize = 40;
/// A header as an object of JSON, while its line is written.
const HEADER_BYTES: usize = 128;

/// How long the transactions that are open at the start may take. It is a producer's default timeout.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

static EXPORTS: Semaphore = Semaphore::const_new(4);

/// Starts an export, which reads only as fast as the visitor downloads. A failure ends it with an `error` line.
pub(crate) async fn start(cx: &Context, query: Arc<RecordQuery>, spans: Spans) -> Result<Body> {
    let busy = |_| PageError::new(StatusCode::TOO_MANY_REQUESTS, "Too many exports are running. Try again later.");
    let permit = EXPORTS.try_acquire().map_err(busy)?;
    // Reports a missing Read permission before the download begins.
    if let Some((partition, range)) = spans.iter().find(|(_, range)| !range.is_empty()) {
        Reader::copying(cx.client(), cx.options.read_memory()).fetch(partition, range.start, 1).await?;
    }

    let session = Arc::clone(&cx.session);
    let memory = cx.options.read_memory().clone();
    let (sender, body) = Body::channel();
    tokio::task::spawn_local(async move {
        if let Err(error) = write(&session, &memory, &query, spans, &sender).await {
            let line = format!("{}\n", json!({ "error": error.to_string() }));
            _ = sender.send(direction::escape(&line).into()).await;
        }
        drop(permit);
    });
    Ok(body)
}

async fn write(
    session: &Session,
    memory: &Share,
    query: &Arc<RecordQuery>,
    spans: Spans,
    sender: &Sender<Bytes>,
) -> Result<()> {
    let chunk_bytes = (memory.limit() / CHUNK_DIVISOR).min(2 * MAX_FETCH_BYTES);
    let needs = Needs { bytes: 2 * chunk_bytes, copies: COPIES, copy_bytes: line_bytes };
    let reader = Reader { client: session.cluster.admin.client(), memory, needs };

    let deadline = Instant::now() + TRANSACTION_TIMEOUT;
    for (partition, mut unread) in spans {
        while !unread.is_empty() {
            let Ok(slot) = sender.reserve().await else { return Ok(()) };
            session.check_login()?;
            let read = async {
                let fetched = reader.fetch(&partition, unread.start, MAX_FETCH_BYTES).await?;
                let (query, at, range) = (Arc::clone(query), partition.clone(), unread.clone());
                blocking(move || encode(&query, &at, fetched, range, chunk_bytes)).await
            };
            let chunk = match read.await {
                // Other reads have the memory.
                Err(error) if error.status == StatusCode::SERVICE_UNAVAILABLE => {
                    sleep(RETRY_INTERVAL).await;
                    continue;
                }
                chunk => chunk?,
            };

            unread.start = chunk.next;
            if !chunk.lines.is_empty() {
                slot.send(chunk.lines);
            }

            if chunk.is_blocked {
                if Instant::now() >= deadline {
                    let message = format!("An open transaction hides {partition} from offset {}.", unread.start);
                    return Err(PageError::new(StatusCode::CONFLICT, message));
                }
                sleep(RETRY_INTERVAL).await;
            }
        }
    }
    Ok(())
}

struct Chunk {
    lines: Bytes,
    /// The offset at which the next chunk begins.
    next: i64,
    /// Whether the record there is behind the start of an open transaction, and so may still be aborted.
    is_blocked: bool,
}

fn encode(
    query: &RecordQuery,
    partition: &TopicPartition,
    mut fetched: Fetched,
    range: Range<i64>,
    chunk_bytes: usize,
) -> Result<Chunk> {
    let mut lines = Vec::new();
    let mut unstable = None;
    let next = fetched.visit::<PageError>(range, &mut |stored| {
        match stored.visibility {
            Visibility::Unstable => unstable = Some(stored.offset),
            Visibility::Visible if query.matches(&stored.record)? => write_line(query, partition, stored, &mut lines)?,
            _ => {}
        }
        let is_complete = unstable.is_some() || lines.len() >= chunk_bytes;
        Ok(if is_complete { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;

    let lines = direction::escape(&String::from_utf8_lossy(&lines));
    let lease = fetched.into_lease(lines.capacity());
    Ok(Chunk { lines: milena_http::hold(lines, lease), next: unstable.unwrap_or(next), is_blocked: unstable.is_some() })
}

/// About the size of a record's line.
fn line_bytes(record: &Record<'_>) -> usize {
    let escaped = |bytes: &[u8]| match str::from_utf8(bytes) {
        Ok(_) => bytes.len() + 5 * bytes.iter().filter(|byte| byte.is_ascii_control()).count(),
        Err(_) => bytes.len() / 3 * 4,
    };
    let headers = record.headers.iter().flat_map(|header| [Some(header.key), header.value]);
    let parts = [record.key, record.value].into_iter().chain(headers).flatten();
    parts.map(escaped).sum::<usize>() + HEADER_BYTES * record.headers.len()
}

fn write_line(query: &RecordQuery, at: &TopicPartition, stored: &StoredRecord<'_>, out: &mut Vec<u8>) -> Result<()> {
    let StoredRecord { offset, timestamp, ref record, .. } = *stored;
    let Record { headers, key, value, .. } = *record;
    let json = |part| query.decoder.json(record, part, LogicalTypes::Underlying);
    let line = JsonRecord { topic: &at.topic, partition: at.partition, offset, timestamp, headers, key, value };
    line.write_line(&[json(Part::Key)?, json(Part::Value)?], out);
    Ok(())
}
