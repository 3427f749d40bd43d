//! Fetches a partition's batches. A consumer would hide their headers, the markers and the state of transactions.

mod reader;

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use milena_memory::{Exhausted, Lease};
use milena_protocol::messages::fetch_response::AbortedTransaction;
use milena_records::{
    AnyBatch, Batch, BatchError, CompressionError, Decompressor, EndTransaction, Record, RecordError, any_batches,
};

pub use self::reader::{COPIES, Needs, ReadError, Reader, copy_bytes, max_decompressed_bytes, reserve};

/// A batch that is damaged or too large.
#[derive(Debug, thiserror::Error)]
#[error("The batch at offset {offset} cannot be read: {cause}")]
pub struct Unreadable {
    offset: i64,
    cause: String,
    /// What could help.
    pub fault: Fault,
}

/// Why a batch is [`Unreadable`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Its bytes are wrong.
    Damaged,
    /// It never fits the memory for reads.
    TooLarge,
    /// Other reads have that memory now.
    Busy,
}

impl Unreadable {
    /// For the damaged batch that holds `offset`.
    pub fn at(offset: i64, cause: impl std::fmt::Display) -> Self {
        Self { offset, cause: cause.to_string(), fault: Fault::Damaged }
    }

    fn too_large(offset: i64, cause: impl std::fmt::Display) -> Self {
        Self {
            offset,
            cause: format!("{cause}. Read it with a Kafka client. A higher memory limit may help too."),
            fault: Fault::TooLarge,
        }
    }

    fn exhausted(offset: i64, error: Exhausted) -> Self {
        if error.is_permanent() {
            return Self::too_large(offset, error);
        }
        Self { offset, cause: format!("{error}. Try again."), fault: Fault::Busy }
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
    pub bytes: Bytes,
    aborted: Vec<AbortedTransaction>,
    last_stable: i64,
    needs: Needs,
    lease: Lease,
    /// The part of the lease that is not for the copies of one record.
    fixed_bytes: usize,
}

impl Fetched {
    /// That of the response.
    pub(crate) fn last_stable_offset(&self) -> i64 {
        self.last_stable
    }

    /// Frees the batches, and returns a lease for the `bytes` that a visit has made of them.
    pub fn into_lease(mut self, bytes: usize) -> Lease {
        self.lease.resize(bytes);
        self.lease
    }

    /// Visits the records in `range` until `visit` breaks. Returns the offset to continue from, which is above the start.
    ///
    /// # Errors
    /// That of `visit`, or an unreadable batch. One that is too large or has a wrong checksum ends a visit that has begun
    /// before it.
    pub fn visit<E: From<Unreadable>>(
        &mut self,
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
        &mut self,
        range: Range<i64>,
        visit: &mut dyn FnMut(&StoredRecord<'_>) -> Result<ControlFlow<()>, E>,
    ) -> Result<i64, E> {
        // The conversion of an old format would hide its checksum.
        self.visit_if(|batch| if batch.as_batch().is_some() { Ok(()) } else { batch.verify_crc() }, range, visit)
    }

    fn visit_if<E: From<Unreadable>>(
        &mut self,
        verify: fn(&AnyBatch<'_>) -> Result<(), BatchError>,
        range: Range<i64>,
        visit: &mut dyn FnMut(&StoredRecord<'_>) -> Result<ControlFlow<()>, E>,
    ) -> Result<i64, E> {
        let (bytes, mut next) = (std::mem::take(&mut self.bytes), range.start);
        let mut decompressor = Decompressor::new(max_decompressed_bytes(self.lease.share()));
        let mut has_visited = false;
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
            let records = match batch.records(&mut decompressor) {
                Err(_) if next > range.start => break,
                Err(RecordError::Compression(error @ CompressionError::LimitExceeded { .. })) => {
                    return Err(Unreadable::too_large(next, error).into());
                }
                records => records.map_err(unreadable(next))?,
            };

            for record in records {
                let record = record.map_err(unreadable(next))?;
                let (offset, timestamp) = (record.offset(&batch), record.timestamp(&batch));
                if !range.contains(&offset) {
                    continue;
                }
                match self.lease_copies(&record) {
                    Ok(()) => has_visited = true,
                    Err(_) if has_visited => return Ok(offset),
                    Err(error) => return Err(Unreadable::exhausted(offset, error).into()),
                }

                let record = StoredRecord { offset, timestamp, record, batch: stored.as_batch().copied(), visibility };
                if visit(&record)?.is_break() {
                    return Ok(offset + 1);
                }
            }
            next = next.max(stored.next_offset());
        }
        // Without a batch, compaction has removed the rest of the range.
        Ok(if next == range.start { range.end } else { next.min(range.end) })
    }

    fn lease_copies(&mut self, record: &Record<'_>) -> Result<(), Exhausted> {
        let bytes = self.fixed_bytes + self.needs.copies * (self.needs.copy_bytes)(record);
        self.lease.try_resize(bytes.max(self.lease.bytes()))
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
    use milena_memory::{Budget, Use};
    use milena_records::{BatchBuilder, Compression};

    use super::*;

    /// On a node with 128 MiB.
    fn fetched(bytes: Vec<u8>) -> Fetched {
        let lease = Budget::new(Some(128 << 20)).share(Use::HttpReads).empty();
        let needs = Needs { bytes: 0, copies: 4, copy_bytes: |record| record.value.map_or(0, <[u8]>::len) };
        Fetched { bytes: bytes.into(), aborted: Vec::new(), last_stable: 3, needs, lease, fixed_bytes: 0 }
    }

    #[test]
    fn a_visit_ends_before_a_batch_or_a_record_that_the_memory_cannot_hold() {
        let sizes = [1 << 20, 20 << 20, 10, 1_900_000];
        let batch = |offset: i64| {
            let mut builder = BatchBuilder::new().base_offset(offset).compression(Compression::Gzip, 1);
            builder.push(0, None, Some(&vec![0; sizes[offset as usize]]), &[]);
            builder.build().unwrap()
        };
        let visit = |start| {
            let mut fetched = fetched((start..4).flat_map(batch).collect());
            fetched.visit::<Unreadable>(start..4, &mut |_| Ok(ControlFlow::Continue(()))).map_err(|error| error.fault)
        };

        assert_eq!([0, 1, 2, 3].map(visit), [Ok(1), Err(Fault::TooLarge), Ok(3), Err(Fault::TooLarge)]);
    }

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
        fetched((start..3).flat_map(batch).collect())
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
