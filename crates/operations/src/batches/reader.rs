//! Fetches batches within a share of the memory.
//!
//! A fetch leases its largest response before it is sent, and the memory for a visit once the batches are known. If that is not
//! free, it drops them, waits for the whole and fetches again. So no read waits with a part in hand.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use milena_client::{Client, Error, Target, TopicPartition, check};
use milena_memory::{Exhausted, Lease, Share};
use milena_protocol::ErrorCode;
use milena_protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use milena_records::{Compression, Record, any_batches};
use tokio::time::timeout;

use super::{Fetched, Unreadable};

/// The versions of Fetch that have an isolation level and identify topics by name.
const VERSIONS: Range<i16> = 4..13;
/// About the default `max.message.bytes`. A broker sends the first batch whatever its size.
const USUAL_BATCH_BYTES: usize = 1 << 20;
/// The other fields of a response, or the unused end of its buffer.
const OVERHEAD_BYTES: usize = 64 << 10;
const MAX_DECOMPRESSED_BYTES: usize = 32 << 20;
const MAX_WAIT: Duration = Duration::from_secs(5);
/// A search has a record as stored, as hex or JSON, and in lower case. A copy has it on the way to a broker.
pub const COPIES: usize = 3;
const HEADER_BYTES: usize = 64;

/// The memory for a record with keys, values and headers of its own.
pub fn copy_bytes(Record { key, value, headers, .. }: &Record<'_>) -> usize {
    let parts: usize = [key, value].into_iter().flatten().map(|part| part.len()).sum();
    parts + headers.encoded().len() + HEADER_BYTES * headers.len()
}

/// Limit on the records of one batch.
pub fn max_decompressed_bytes(memory: &Share) -> usize {
    MAX_DECOMPRESSED_BYTES.min(memory.limit() / 3)
}

/// Waits a few seconds for memory.
///
/// # Errors
/// It has not become free.
pub async fn reserve(memory: &Share, bytes: usize) -> Result<Lease, Exhausted> {
    timeout(MAX_WAIT, memory.take(bytes)).await.unwrap_or_else(|_| memory.try_take(bytes))
}

/// The memory that the visitor of [`Fetched::visit`] allocates.
#[derive(Clone, Copy)]
pub struct Needs {
    /// For its result: at most a quarter of the share.
    pub bytes: usize,
    /// How many copies of the current record it has at a time.
    pub copies: usize,
    /// The size of one such copy.
    pub copy_bytes: fn(&Record<'_>) -> usize,
}

/// A failed fetch.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The partition has an error, or its leader does not respond.
    #[error(transparent)]
    Client(#[from] Error),
    /// There is no memory for the first batch.
    #[error(transparent)]
    Memory(#[from] Unreadable),
}

/// Fetches for one kind of visitor.
pub struct Reader<'a> {
    /// Has the visitor's credentials.
    pub client: &'a Client,
    /// The share for reads.
    pub memory: &'a Share,
    /// Of the visits.
    pub needs: Needs,
}

impl<'a> Reader<'a> {
    /// For a visitor that searches or copies the records.
    pub fn copying(client: &'a Client, memory: &'a Share) -> Self {
        Self { client, memory, needs: Needs { bytes: 0, copies: COPIES, copy_bytes } }
    }

    /// Fetches from `offset`, up to the high watermark.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn fetch(&self, partition: &TopicPartition, offset: i64, max_bytes: usize) -> Result<Fetched, ReadError> {
        // Only `read_committed` lists aborted transactions, and only `read_uncommitted` passes the last stable offset.
        let committed = self.fetch_committed(partition, offset, max_bytes).await?;
        if committed.bytes.is_empty() { self.request(partition, offset, max_bytes, 0).await } else { Ok(committed) }
    }

    /// Fetches from `offset`, up to the last stable offset.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn fetch_committed(
        &self,
        partition: &TopicPartition,
        offset: i64,
        max_bytes: usize,
    ) -> Result<Fetched, ReadError> {
        self.request(partition, offset, max_bytes, 1).await
    }

    async fn request(
        &self,
        at: &TopicPartition,
        offset: i64,
        max_bytes: usize,
        isolation_level: i8,
    ) -> Result<Fetched, ReadError> {
        let limit = self.memory.limit();
        let max_bytes = max_bytes.min(limit / 6);
        let partition = FetchPartition {
            partition: at.partition,
            fetch_offset: offset,
            partition_max_bytes: max_bytes as i32,
            ..Default::default()
        };
        let topics = vec![FetchTopic { topic: (&*at.topic).into(), partitions: vec![partition], ..Default::default() }];
        let request = FetchRequest { max_bytes: max_bytes as i32, isolation_level, topics, ..Default::default() };

        let mut max_response = max_bytes.max(USUAL_BATCH_BYTES) + OVERHEAD_BYTES;
        let mut visit_bytes = 0;
        loop {
            // The buffer of a larger response is copied as it grows.
            let buffers = if max_response > USUAL_BATCH_BYTES + OVERHEAD_BYTES { 2 } else { 1 };
            let lease = reserve(self.memory, visit_bytes.max(buffers * max_response)).await;
            let lease = lease.map_err(|error| Unreadable::exhausted(offset, error))?;

            match Box::pin(self.send(at, &request, max_response)).await {
                Ok(mut fetched) => {
                    fetched.lease = lease;
                    visit_bytes = fetched.plan_visit();
                    if fetched.lease.try_resize(visit_bytes).is_ok() {
                        return Ok(fetched);
                    }
                }
                Err(error) => {
                    max_response = error.oversized_response().filter(|size| *size > max_response).ok_or(error)?
                }
            }

            if max_response > limit / 4 {
                let cause = format!("it has {max_response} bytes, and the memory limit allows {} bytes", limit / 4);
                return Err(Unreadable::too_large(offset, cause).into());
            }
        }
    }

    async fn send(
        &self,
        at: &TopicPartition,
        request: &FetchRequest<'_>,
        max_response: usize,
    ) -> Result<Fetched, Error> {
        let call = self.client.call(Target::Leader(&at.topic, at.partition), request);
        let read = call.versions(VERSIONS).max_response(max_response).read_reply(|reply| {
            let response = reply.decode()?;
            check(response.error_code, None)?;
            // A throttled response has no partitions, and is retried.
            let data = response.responses.first().and_then(|topic| topic.partitions.first());
            let data = data.ok_or(ErrorCode::THROTTLING_QUOTA_EXCEEDED)?;
            check(data.error_code, None)?;

            Ok(Fetched {
                bytes: data
                    .records
                    .as_ref()
                    .map_or_else(Bytes::new, |records| reply.frame().slice_ref(records.bytes())),
                aborted: data.aborted_transactions.clone().unwrap_or_default(),
                last_stable: data.last_stable_offset,
                needs: self.needs,
                lease: self.memory.empty(),
                fixed_bytes: 0,
            })
        });
        read.await
    }
}

impl Fetched {
    /// Returns the memory for a visit of usual records. A larger one grows the lease.
    fn plan_visit(&mut self) -> usize {
        if self.bytes.is_empty() {
            return 0;
        }

        let memory = self.lease.share();
        let is_plain = any_batches(&self.bytes)
            .flatten()
            .all(|batch| batch.as_batch().is_some_and(|batch| batch.compression() == Some(Compression::None)));
        let decompressed = if is_plain { 0 } else { max_decompressed_bytes(memory) };
        self.fixed_bytes = self.bytes.len() + OVERHEAD_BYTES + decompressed + self.needs.bytes;

        // The rest of the share is left to the results of earlier visits.
        let copies = self.needs.copies * self.bytes.len().max(decompressed).min(USUAL_BATCH_BYTES);
        (self.fixed_bytes + copies).min(memory.limit() / 4 * 3).max(self.fixed_bytes)
    }
}
