//! Streams matching records as JSON lines, in the format of `milena consume -J`.

use std::ops::ControlFlow;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use milena_client::{Client, TopicPartition};
use milena_http::{Body, StatusCode};
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::sync::mpsc::Sender;

use super::fetch::{MAX_FETCH_BYTES, StoredRecord, Visibility, blocking, fetch};
use super::query::{RecordPart, RecordQuery};
use super::scan::Spans;
use crate::error::{PageError, Result};

/// A chunk ends with the line that reaches this size.
const CHUNK_BYTES: usize = 2 << 20;

static EXPORTS: Semaphore = Semaphore::const_new(4);

/// Starts an export, which reads only as fast as the visitor downloads. A failure ends it with an `error` line.
pub(crate) async fn start(client: Client, query: Arc<RecordQuery>, spans: Spans) -> Result<Body> {
    let busy = |_| PageError::new(StatusCode::TOO_MANY_REQUESTS, "Too many exports are running. Try again later.");
    let permit = EXPORTS.try_acquire().map_err(busy)?;
    // Reports a missing Read permission before the download begins.
    if let Some((partition, range)) = spans.iter().find(|(_, range)| !range.is_empty()) {
        fetch(&client, partition, range.start, 1).await?;
    }
    let (sender, body) = Body::channel();
    tokio::task::spawn_local(async move {
        if let Err(error) = write(&client, &query, spans, &sender).await {
            _ = sender.send(format!("{}\n", json!({ "error": error.to_string() })).into()).await;
        }
        drop(permit);
    });
    Ok(body)
}

async fn write(client: &Client, query: &Arc<RecordQuery>, spans: Spans, sender: &Sender<Bytes>) -> Result<()> {
    for (partition, mut unread) in spans {
        while !unread.is_empty() && !sender.is_closed() {
            let fetched = fetch(client, &partition, unread.start, MAX_FETCH_BYTES).await?;
            let (query, partition, range) = (Arc::clone(query), partition.clone(), unread.clone());
            let encode = move || {
                let mut lines = String::new();
                let next = fetched.visit(range, &mut |stored| {
                    let is_data = matches!(stored.visibility, Visibility::Visible | Visibility::Unstable);
                    if is_data && query.matches(&stored.record)? {
                        lines.extend([&line(&query, &partition, stored)?.to_string(), "\n"]);
                    }
                    Ok(if lines.len() < CHUNK_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
                })?;
                Ok((next, lines))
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

fn line(query: &RecordQuery, at: &TopicPartition, stored: &StoredRecord<'_>) -> Result<Value> {
    let mut line = json!({ "topic": &*at.topic, "partition": at.partition, "offset": stored.offset, "timestamp": stored.timestamp });
    let headers = stored.record.headers.iter().map(|header| {
        let mut object = json!({ "key": String::from_utf8_lossy(header.key) });
        put(&mut object, "value", header.value);
        object
    });
    line["headers"] = headers.collect();
    for part in [RecordPart::Key, RecordPart::Value] {
        match query.json(&stored.record, part)? {
            Some(value) => line[part.name()] = value,
            None => put(&mut line, part.name(), part.of(&stored.record)),
        }
    }
    Ok(line)
}

fn put(object: &mut Value, name: &str, bytes: Option<&[u8]>) {
    match bytes.map(std::str::from_utf8).transpose() {
        Ok(text) => object[name] = text.into(),
        Err(_) => object[format!("{name}_base64")] = STANDARD.encode(bytes.unwrap_or_default()).into(),
    }
}
