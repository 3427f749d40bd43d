//! Streams matching records as JSON lines, in the format of `milena consume -J`.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use milena_client::Client;
use milena_client::TopicPartition;
use milena_http::{Body, StatusCode};
use milena_operations::batches::{StoredRecord, Visibility, fetch};
use milena_operations::record_json::JsonRecord;
use milena_records::Record;
use milena_schema::{LogicalTypes, Part};
use serde_json::json;
use tokio::sync::Semaphore;
use tokio::sync::mpsc::Sender;

use super::fetch::{MAX_FETCH_BYTES, blocking};
use super::query::RecordQuery;
use super::scan::Spans;
use crate::direction;
use crate::error::{PageError, Result};
use crate::session::Session;

/// A chunk ends with the line that reaches this size.
const CHUNK_BYTES: usize = 2 << 20;

static EXPORTS: Semaphore = Semaphore::const_new(4);

/// Starts an export, which reads only as fast as the visitor downloads. A failure ends it with an `error` line.
pub(crate) async fn start(
    client: &Client,
    session: Arc<Session>,
    query: Arc<RecordQuery>,
    spans: Spans,
) -> Result<Body> {
    let busy = |_| PageError::new(StatusCode::TOO_MANY_REQUESTS, "Too many exports are running. Try again later.");
    let permit = EXPORTS.try_acquire().map_err(busy)?;
    // Reports a missing Read permission before the download begins.
    if let Some((partition, range)) = spans.iter().find(|(_, range)| !range.is_empty()) {
        fetch(client, partition, range.start, 1).await?;
    }
    let (sender, body) = Body::channel();
    tokio::task::spawn_local(async move {
        if let Err(error) = write(&session, &query, spans, &sender).await {
            let line = format!("{}\n", json!({ "error": error.to_string() }));
            _ = sender.send(direction::escape(&line).into()).await;
        }
        drop(permit);
    });
    Ok(body)
}

async fn write(session: &Session, query: &Arc<RecordQuery>, spans: Spans, sender: &Sender<Bytes>) -> Result<()> {
    for (partition, mut unread) in spans {
        while !unread.is_empty() && !sender.is_closed() {
            session.check_login()?;
            let fetched = fetch(session.cluster.admin.client(), &partition, unread.start, MAX_FETCH_BYTES).await?;
            let (query, partition, range) = (Arc::clone(query), partition.clone(), unread.clone());
            let encode = move || {
                let mut lines = Vec::new();
                let next = fetched.visit::<PageError>(range, &mut |stored| {
                    let is_data = matches!(stored.visibility, Visibility::Visible | Visibility::Unstable);
                    if is_data && query.matches(&stored.record)? {
                        write_line(&query, &partition, stored, &mut lines)?;
                    }
                    Ok(if lines.len() < CHUNK_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
                })?;
                Ok((next, direction::escape(&String::from_utf8_lossy(&lines))))
            };
            let (next, lines) = blocking(encode).await?;
            unread.start = next;
            if !lines.is_empty() {
                _ = sender.send(lines.into()).await;
            }
        }
    }
    Ok(())
}

fn write_line(query: &RecordQuery, at: &TopicPartition, stored: &StoredRecord<'_>, out: &mut Vec<u8>) -> Result<()> {
    let StoredRecord { offset, timestamp, ref record, .. } = *stored;
    let Record { headers, key, value, .. } = *record;
    let json = |part| query.decoder.json(record, part, LogicalTypes::Underlying);
    let line = JsonRecord { topic: &at.topic, partition: at.partition, offset, timestamp, headers, key, value };
    line.write_line(&[json(Part::Key)?, json(Part::Value)?], out);
    Ok(())
}
