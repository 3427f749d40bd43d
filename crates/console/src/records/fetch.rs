//! Fetches a partition's batches. A consumer would hide their headers, the markers and the state of transactions.

use std::ops::{ControlFlow, Range};

use milena_client::{Client, Target, TopicPartition, check};
use milena_protocol::ErrorCode;
use milena_protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use milena_protocol::messages::fetch_response::AbortedTransaction;
use milena_records::{AnyBatch, Batch, Decompressor, EndTransaction, Record, any_batches};
use tokio::sync::Semaphore;

use crate::error::{PageError, Result};

/// The size of one fetch. A broker exceeds it only for a single larger batch.
pub(crate) const MAX_FETCH_BYTES: i32 = 1 << 20;
pub(super) const MAX_DECOMPRESSED_BYTES: usize = 32 << 20;
/// The versions of Fetch that have an isolation level and identify topics by name.
const VERSIONS: Range<i16> = 4..13;

/// Bounds the threads and the memory that decode records, over all visitors.
static DECODERS: Semaphore = Semaphore::const_new(2);

/// How a `read_committed` consumer treats a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Visibility {
    Visible,
    Aborted,
    /// At or above the last stable offset.
    Unstable,
    /// A transaction marker.
    Control,
}

impl Visibility {
    pub(crate) fn label(self) -> Option<&'static str> {
        match self {
            Self::Visible => None,
            Self::Aborted => Some("aborted"),
            Self::Unstable => Some("unstable"),
            Self::Control => Some("marker"),
        }
    }
}

/// A record in its batch.
pub(crate) struct StoredRecord<'a> {
    pub(crate) offset: i64,
    pub(crate) timestamp: i64,
    pub(crate) record: Record<'a>,
    /// `None` in message formats 0 and 1.
    pub(crate) batch: Option<Batch<'a>>,
    pub(crate) visibility: Visibility,
}

/// The response to one fetch.
pub(crate) struct Fetched {
    pub(crate) bytes: Vec<u8>,
    aborted: Vec<AbortedTransaction>,
    last_stable: i64,
}

/// Fetches from `offset`, up to the high watermark.
pub(crate) async fn fetch(client: &Client, partition: &TopicPartition, offset: i64, max_bytes: i32) -> Result<Fetched> {
    // Only `read_committed` lists aborted transactions, and only `read_uncommitted` passes the last stable offset.
    let committed = request(client, partition, offset, max_bytes, 1).await?;
    if committed.bytes.is_empty() { request(client, partition, offset, max_bytes, 0).await } else { Ok(committed) }
}

async fn request(
    client: &Client,
    at: &TopicPartition,
    offset: i64,
    max_bytes: i32,
    isolation_level: i8,
) -> Result<Fetched> {
    let partition = FetchPartition {
        partition: at.partition,
        fetch_offset: offset,
        partition_max_bytes: max_bytes,
        ..Default::default()
    };
    let topics = vec![FetchTopic { topic: (&*at.topic).into(), partitions: vec![partition], ..Default::default() }];
    let request = FetchRequest { max_bytes, isolation_level, topics, ..Default::default() };
    let read = client.call(Target::Leader(&at.topic, at.partition), &request).versions(VERSIONS).read(|response| {
        check(response.error_code, None)?;
        // A throttled response has no partitions, and is retried.
        let data = response.responses.first().and_then(|topic| topic.partitions.first());
        let data = data.ok_or(ErrorCode::THROTTLING_QUOTA_EXCEEDED)?;
        check(data.error_code, None)?;
        Ok(Fetched {
            bytes: data.records.as_ref().map(|records| records.bytes().to_vec()).unwrap_or_default(),
            aborted: data.aborted_transactions.clone().unwrap_or_default(),
            last_stable: data.last_stable_offset,
        })
    });
    Ok(Box::pin(read).await?)
}

impl Fetched {
    /// Visits the records in `range` until `visit` breaks. Returns the offset to continue from, which is above the start.
    pub(crate) fn visit(
        mut self,
        range: Range<i64>,
        visit: &mut dyn FnMut(&StoredRecord<'_>) -> Result<ControlFlow<()>>,
    ) -> Result<i64> {
        let (bytes, mut next) = (std::mem::take(&mut self.bytes), range.start);
        let mut decompressor = Decompressor::new(MAX_DECOMPRESSED_BYTES);
        for stored in any_batches(&bytes) {
            // The size limit may have cut the last batch.
            if next >= range.end || (stored.is_err() && next > range.start) {
                break;
            }
            let stored = stored.map_err(unreadable(next))?;
            let converted;
            let batch = match stored {
                AnyBatch::Batch(batch) => batch,
                AnyBatch::Legacy(message) => {
                    converted = message.to_batch(&mut decompressor).map_err(unreadable(next))?;
                    Batch::parse(&converted).map_err(unreadable(next))?
                }
            };
            let visibility = self.visibility(&batch);
            for record in batch.records(&mut decompressor).map_err(unreadable(next))? {
                let record = record.map_err(unreadable(next))?;
                let (offset, timestamp) = (record.offset(&batch), record.timestamp(&batch));
                let record = StoredRecord { offset, timestamp, record, batch: stored.as_batch().copied(), visibility };
                if range.contains(&offset) && visit(&record)?.is_break() {
                    return Ok(offset + 1);
                }
            }
            next = next.max(stored.next_offset());
        }
        // Without a batch, compaction has removed the rest of the range.
        Ok(if next == range.start { range.end } else { next.min(range.end) })
    }

    /// Must be called for each batch in order, because a marker ends its producer's aborted transaction.
    fn visibility(&mut self, batch: &Batch<'_>) -> Visibility {
        let covers =
            |it: &AbortedTransaction| it.producer_id == batch.producer_id() && it.first_offset <= batch.last_offset();
        if batch.is_control() {
            if EndTransaction::of(batch).is_some_and(|marker| !marker.committed) {
                self.aborted.retain(|transaction| !covers(transaction));
            }
            Visibility::Control
        } else if batch.is_transactional() && self.aborted.iter().any(covers) {
            Visibility::Aborted
        } else if (0..=batch.base_offset()).contains(&self.last_stable) {
            Visibility::Unstable
        } else {
            Visibility::Visible
        }
    }
}

fn unreadable<E: std::fmt::Display>(offset: i64) -> impl Fn(E) -> PageError {
    move |error| PageError::internal(format!("The batch at offset {offset} cannot be read: {error}"))
}

/// Runs work that decompresses, waits for a schema registry or reads files, without blocking the HTTP thread.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let permit = DECODERS.acquire().await;
    let (sender, receiver) = tokio::sync::oneshot::channel();
    // Boxed, so that tokio's task code is compiled once.
    let job: Box<dyn FnOnce() + Send> = Box::new(move || drop((sender.send(work()), permit)));
    tokio::task::spawn_blocking(job);
    receiver.await.map_err(|_| PageError::internal("Decoding failed unexpectedly."))?
}
