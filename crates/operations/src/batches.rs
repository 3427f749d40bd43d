//! Fetches a partition's batches. A consumer would hide their headers, the markers and the state of transactions.

use std::ops::{ControlFlow, Range};

use milena_client::{Client, Error, Target, TopicPartition, check};
use milena_protocol::ErrorCode;
use milena_protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use milena_protocol::messages::fetch_response::AbortedTransaction;
use milena_records::{AnyBatch, Batch, BatchError, Decompressor, EndTransaction, Record, any_batches};

/// Limit on the records of one batch.
pub const MAX_DECOMPRESSED_BYTES: usize = 32 << 20;
/// The versions of Fetch that have an isolation level and identify topics by name.
const VERSIONS: Range<i16> = 4..13;

/// A batch that is damaged or too large.
#[derive(Debug, thiserror::Error)]
#[error("The batch at offset {offset} cannot be read: {cause}")]
pub struct Unreadable {
    offset: i64,
    cause: String,
}

impl Unreadable {
    /// For the batch that holds `offset`.
    pub fn at(offset: i64, cause: impl std::fmt::Display) -> Self {
        Self { offset, cause: cause.to_string() }
    }
}

/// How a `read_committed` consumer treats a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Visibility {
    /// It gets the record.
    Visible,
    /// Of an aborted transaction.
    Aborted,
    /// At or above the last stable offset.
    Unstable,
    /// A transaction marker.
    Control,
}

impl Visibility {
    /// One word, unless the record is visible.
    pub fn label(self) -> Option<&'static str> {
        match self {
            Self::Visible => None,
            Self::Aborted => Some("aborted"),
            Self::Unstable => Some("unstable"),
            Self::Control => Some("marker"),
        }
    }
}

/// A record in its batch.
pub struct StoredRecord<'a> {
    /// Its offset.
    pub offset: i64,
    /// In milliseconds since the epoch.
    pub timestamp: i64,
    /// Its key, value and headers.
    pub record: Record<'a>,
    /// `None` in message formats 0 and 1.
    pub batch: Option<Batch<'a>>,
    /// Whether a consumer gets it.
    pub visibility: Visibility,
}

/// The response to one fetch.
pub struct Fetched {
    /// The batches. The last one may be cut.
    pub bytes: Vec<u8>,
    aborted: Vec<AbortedTransaction>,
    last_stable: i64,
}

/// Fetches from `offset`, up to the high watermark.
///
/// # Errors
/// The partition has an error, or its leader does not respond.
pub async fn fetch(client: &Client, partition: &TopicPartition, offset: i64, max_bytes: i32) -> Result<Fetched, Error> {
    // Only `read_committed` lists aborted transactions, and only `read_uncommitted` passes the last stable offset.
    let committed = fetch_committed(client, partition, offset, max_bytes).await?;
    if committed.bytes.is_empty() { request(client, partition, offset, max_bytes, 0).await } else { Ok(committed) }
}

/// Fetches from `offset`, up to the last stable offset.
///
/// # Errors
/// As for [`fetch`].
pub async fn fetch_committed(
    client: &Client,
    partition: &TopicPartition,
    offset: i64,
    max_bytes: i32,
) -> Result<Fetched, Error> {
    request(client, partition, offset, max_bytes, 1).await
}

async fn request(
    client: &Client,
    at: &TopicPartition,
    offset: i64,
    max_bytes: i32,
    isolation_level: i8,
) -> Result<Fetched, Error> {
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
    Box::pin(read).await
}

impl Fetched {
    /// Visits the records in `range` until `visit` breaks. Returns the offset to continue from, which is above the start.
    ///
    /// # Errors
    /// That of `visit`, or an unreadable batch. One with a wrong checksum ends a visit that has begun before it.
    pub fn visit<E: From<Unreadable>>(
        self,
        range: Range<i64>,
        visit: &mut dyn FnMut(&StoredRecord<'_>) -> Result<ControlFlow<()>, E>,
    ) -> Result<i64, E> {
        self.visit_if(|batch| batch.verify_crc(), range, visit)
    }

    /// As [`visit`](Self::visit), but whatever the checksums are. The caller must show a wrong one.
    ///
    /// # Errors
    /// As for `visit`.
    pub fn visit_unverified<E: From<Unreadable>>(
        self,
        range: Range<i64>,
        visit: &mut dyn FnMut(&StoredRecord<'_>) -> Result<ControlFlow<()>, E>,
    ) -> Result<i64, E> {
        // The conversion of an old format would hide its checksum.
        self.visit_if(|batch| if batch.as_batch().is_some() { Ok(()) } else { batch.verify_crc() }, range, visit)
    }

    fn visit_if<E: From<Unreadable>>(
        mut self,
        verify: fn(&AnyBatch<'_>) -> Result<(), BatchError>,
        range: Range<i64>,
        visit: &mut dyn FnMut(&StoredRecord<'_>) -> Result<ControlFlow<()>, E>,
    ) -> Result<i64, E> {
        let (bytes, mut next) = (std::mem::take(&mut self.bytes), range.start);
        let mut decompressor = Decompressor::new(MAX_DECOMPRESSED_BYTES);
        for stored in any_batches(&bytes) {
            let stored = stored.and_then(|batch| verify(&batch).map(|()| batch));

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

fn unreadable<E: std::fmt::Display>(offset: i64) -> impl Fn(E) -> Unreadable {
    move |error| Unreadable::at(offset, error)
}

#[cfg(test)]
mod tests {
    use milena_records::BatchBuilder;

    use super::*;

    /// The response to a fetch from `start`. Each batch has one record, and the one at offset 1 is damaged.
    fn damaged(start: i64) -> Fetched {
        let batch = |offset| {
            let mut builder = BatchBuilder::new();
            builder.set_base_offset(offset);
            builder.push(0, None, Some(b"amount=100"), &[]);
            let mut bytes = builder.build().unwrap();
            if offset == 1 {
                let hundreds = bytes.len() - 4;
                bytes[hundreds] = b'9';
            }
            bytes
        };
        Fetched { bytes: (start..3).flat_map(batch).collect(), aborted: Vec::new(), last_stable: 3 }
    }

    #[test]
    fn a_visit_ends_before_a_wrong_checksum_and_fails_if_it_begins_there() {
        let visit = |start| {
            let mut offsets = Vec::new();
            let next = damaged(start).visit::<Unreadable>(start..3, &mut |stored| {
                offsets.push(stored.offset);
                Ok(ControlFlow::Continue(()))
            });
            (offsets, next.map_err(|error| error.offset))
        };
        assert_eq!([0, 1, 2].map(visit), [(vec![0], Ok(1)), (vec![], Err(1)), (vec![2], Ok(3))]);
    }
}
