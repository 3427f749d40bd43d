//! Reads the committed records of a topic or a dump, with one position for each partition.

use std::collections::{BTreeSet, VecDeque};
use std::error::Error;
use std::ops::Range;

use bytes::Bytes;
use milena_client::{Admin, Target, check};
use milena_protocol::ErrorCode;
use milena_protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use milena_protocol::messages::fetch_response::AbortedTransaction;
use milena_records::{AnyBatch, Batch, Compression, Decompressor, EndTransaction, Headers, Record, any_batches};

use super::file::DumpFile;
use super::{CopyError, Result, failed};

/// The fetches of all partitions share this much memory, within the two limits below.
const TOTAL_FETCH_BYTES: usize = 16 << 20;
const MIN_FETCH_BYTES: usize = 16 << 10;
const MAX_FETCH_BYTES: usize = 1 << 20;
const MAX_DECOMPRESSED_BYTES: usize = 1 << 30;
/// An upper bound on the lengths and deltas in an encoded record.
const RECORD_OVERHEAD: usize = 36;

/// Where records are stored.
pub(super) enum Log {
    Topic { admin: Admin, name: String },
    Dump(Box<DumpFile>),
}

/// A record that shares the buffer of its batch.
#[derive(Debug, Clone, Default)]
pub(super) struct Entry {
    pub(super) offset: i64,
    pub(super) timestamp: i64,
    pub(super) key: Option<Bytes>,
    pub(super) value: Option<Bytes>,
    pub(super) header_count: usize,
    pub(super) headers: Bytes,
    /// Of its batch in the topic.
    pub(super) codec: Compression,
    pub(super) producer_id: i64,
}

impl Entry {
    /// Its key, value and headers.
    pub(super) fn record(&self) -> Record<'_> {
        Record {
            offset_delta: 0,
            timestamp_delta: 0,
            attributes: 0,
            key: self.key.as_deref(),
            value: self.value.as_deref(),
            headers: Headers::new(self.header_count, &self.headers),
        }
    }

    /// An upper bound on its bytes in a batch.
    pub(super) fn size(&self) -> usize {
        let size = |field: &Option<Bytes>| field.as_ref().map_or(0, Bytes::len);
        size(&self.key) + size(&self.value) + self.headers.len() + RECORD_OVERHEAD
    }
}

/// A committed batch that is not decoded yet.
pub(super) struct StoredBatch {
    pub(super) bytes: Bytes,
    /// In a dump, this is not the codec of `bytes`.
    pub(super) codec: Compression,
}

#[derive(Default)]
struct Cursor {
    /// The offsets whose records are returned.
    range: Range<i64>,
    /// The offset of the next read.
    next: i64,
    /// In a dump, the position of the next frame. 0 is the partition's first.
    frame: u64,
    batches: VecDeque<StoredBatch>,
    entries: VecDeque<Entry>,
}

/// It holds at most one fetch and one decompressed batch for each partition.
pub(super) struct Cursors<'a> {
    log: &'a Log,
    except: &'a BTreeSet<(i32, i64)>,
    decompressor: Decompressor,
    cursors: Vec<Cursor>,
}

impl<'a> Cursors<'a> {
    pub(super) fn new(log: &'a Log, except: &'a BTreeSet<(i32, i64)>, starts: &[i64], ends: &[i64]) -> Self {
        let cursor = |(&start, &end): (&i64, &i64)| Cursor { range: start..end, next: start, ..Cursor::default() };
        let cursors = starts.iter().zip(ends).map(cursor).collect();
        Self { log, except, decompressor: Decompressor::new(MAX_DECOMPRESSED_BYTES), cursors }
    }

    pub(super) fn seek(&mut self, partition: usize, range: Range<i64>) {
        self.cursors[partition] = Cursor { next: range.start, range, ..Cursor::default() };
    }

    pub(super) async fn peek(&mut self, partition: usize) -> Result<Option<&Entry>> {
        if self.cursors[partition].entries.is_empty() {
            Box::pin(self.fill(partition)).await?;
        }
        Ok(self.cursors[partition].entries.front())
    }

    pub(super) async fn take(&mut self, partition: usize) -> Result<Option<Entry>> {
        self.peek(partition).await?;
        Ok(self.cursors[partition].entries.pop_front())
    }

    /// The offsets of the next records, or the ends. Each partition must have been peeked at since its last `take`.
    pub(super) fn positions(&self) -> Vec<i64> {
        self.cursors.iter().map(|it| it.entries.front().map_or(it.range.end, |entry| entry.offset)).collect()
    }

    async fn fill(&mut self, partition: usize) -> Result<()> {
        let max_bytes = (TOTAL_FETCH_BYTES / self.cursors.len()).clamp(MIN_FETCH_BYTES, MAX_FETCH_BYTES);
        let index = partition as i32;
        let cursor = &mut self.cursors[partition];
        while cursor.entries.is_empty() {
            if let Some(batch) = cursor.batches.pop_front() {
                let decoded = cursor.decode(&batch, &mut self.decompressor);
                decoded.map_err(|cause| unreadable(partition, cursor.next, &*cause))?;
                cursor.entries.retain(|entry| !self.except.contains(&(index, entry.offset)));
                continue;
            }
            if cursor.next >= cursor.range.end {
                // This frees the buffers.
                *cursor = Cursor { range: cursor.range.clone(), next: cursor.next, ..Cursor::default() };
                break;
            }

            match self.log {
                Log::Topic { admin, name } => {
                    let fetched = fetch(admin, name, index, cursor.next, max_bytes).await;
                    let action = format!("reading from offset {} of partition", cursor.next);
                    let fetched = fetched.map_err(failed(&action, format!("{name}-{partition}")))?;
                    let split = cursor.add_committed(fetched, &mut self.decompressor);
                    split.map_err(|cause| unreadable(partition, cursor.next, &*cause))?;
                }
                Log::Dump(file) => match file.next_batch(partition, cursor.next, &mut cursor.frame)? {
                    Some(batch) => cursor.batches.push_back(batch),
                    None => cursor.next = cursor.range.end,
                },
            }
        }
        Ok(())
    }
}

fn unreadable(partition: usize, offset: i64, cause: &dyn Error) -> CopyError {
    CopyError::Refused(format!("a batch near offset {offset} of partition {partition} cannot be read: {cause}"))
}

impl Cursor {
    fn add_committed(&mut self, fetched: Fetched, decompressor: &mut Decompressor) -> Result<(), Box<dyn Error>> {
        let Fetched { bytes, mut aborted } = fetched;
        let first = self.next;
        for stored in any_batches(&bytes) {
            // The size limit may have cut the last batch.
            if self.next >= self.range.end || (stored.is_err() && self.next > first) {
                break;
            }
            let stored = stored?;
            stored.verify_crc()?;
            self.next = self.next.max(stored.next_offset());

            let bytes = match stored {
                AnyBatch::Batch(batch) => bytes.slice_ref(batch.bytes()),
                AnyBatch::Legacy(message) => message.to_batch(decompressor)?.into(),
            };
            let batch = Batch::parse(&bytes)?;
            let covers = |it: &AbortedTransaction| {
                it.producer_id == batch.producer_id() && it.first_offset <= batch.last_offset()
            };
            if batch.is_control() {
                if EndTransaction::of(&batch).is_some_and(|marker| !marker.committed) {
                    aborted.retain(|transaction| !covers(transaction));
                }
            } else if !(batch.is_transactional() && aborted.iter().any(covers)) {
                let codec = batch.compression().unwrap_or_default();
                self.batches.push_back(StoredBatch { bytes, codec });
            }
        }

        if self.next == first {
            return Err("the broker has sent only earlier records".into());
        }
        Ok(())
    }

    fn decode(&mut self, stored: &StoredBatch, decompressor: &mut Decompressor) -> Result<(), Box<dyn Error>> {
        let batch = Batch::parse(&stored.bytes)?;
        let body = match batch.compression().ok_or("its codec is unknown")? {
            Compression::None => stored.bytes.slice_ref(batch.body()),
            codec => Bytes::copy_from_slice(decompressor.decompress(codec, batch.body())?),
        };

        for record in batch.records_of(&body)? {
            let record = record?;
            let offset = record.offset(&batch);
            if self.range.contains(&offset) {
                self.entries.push_back(Entry {
                    offset,
                    timestamp: record.timestamp(&batch),
                    key: record.key.map(|key| body.slice_ref(key)),
                    value: record.value.map(|value| body.slice_ref(value)),
                    header_count: record.headers.len(),
                    headers: body.slice_ref(record.headers.encoded()),
                    codec: stored.codec,
                    producer_id: batch.producer_id(),
                });
            }
        }
        Ok(())
    }
}

struct Fetched {
    bytes: Bytes,
    aborted: Vec<AbortedTransaction>,
}

/// Fetches with `read_committed`, at an offset that is known to be stable.
async fn fetch(
    admin: &Admin,
    topic: &str,
    partition: i32,
    fetch_offset: i64,
    max_bytes: usize,
) -> Result<Fetched, milena_client::Error> {
    let max_bytes = max_bytes as i32;
    let partitions =
        vec![FetchPartition { partition, fetch_offset, partition_max_bytes: max_bytes, ..Default::default() }];
    let topics = vec![FetchTopic { topic: topic.into(), partitions, ..Default::default() }];
    let request =
        FetchRequest { max_wait_ms: 500, min_bytes: 1, max_bytes, isolation_level: 1, topics, ..Default::default() };

    // Later versions identify topics by id.
    let call = admin.client().call(Target::Leader(topic, partition), &request).versions(4..13);
    let read = call.read_reply(|reply| {
        let response = reply.decode()?;
        check(response.error_code, None)?;
        // A throttled response has no partitions, and is retried.
        let data = response.responses.first().and_then(|topic| topic.partitions.first());
        let data = data.ok_or(ErrorCode::THROTTLING_QUOTA_EXCEEDED)?;
        check(data.error_code, None)?;

        // So is an empty one: a new leader or a slow object store sends it, and compaction keeps a log's last batch.
        let records = data.records.as_ref().filter(|records| !records.bytes().is_empty());
        let records = records.ok_or(ErrorCode::OFFSET_NOT_AVAILABLE)?;
        let aborted = data.aborted_transactions.clone().unwrap_or_default();
        Ok(Fetched { bytes: reply.frame().slice_ref(records.bytes()), aborted })
    });
    read.await
}
