//! In-place changes to a batch header. The checksum does not cover the base offset and leader epoch. Changing any other
//! field requires recomputing it.

use crate::batch::{Batch, TimestampType};
use crate::error::BatchError;
use crate::layout::{
    ATTRIBUTES_AT, BASE_SEQUENCE_AT, CRC_AT, KNOWN_BITS, LEADER_EPOCH_AT, LOG_APPEND_TIME_BIT, MAX_TIMESTAMP_AT,
    PRODUCER_EPOCH_AT, PRODUCER_ID_AT,
};
use crate::split;

/// One whole record batch of magic 2 with a mutable header. It has the same invariants as [`Batch`].
#[derive(Debug)]
pub struct BatchMut<'a>(&'a mut [u8]);

impl<'a> BatchMut<'a> {
    /// Parses `bytes` as exactly one batch.
    ///
    /// # Errors
    /// As [`Batch::parse`].
    #[inline]
    pub fn parse(bytes: &'a mut [u8]) -> Result<BatchMut<'a>, BatchError> {
        Batch::parse(bytes)?;
        Ok(BatchMut(bytes))
    }

    /// Splits `bytes` into the first batch and the remaining bytes.
    ///
    /// # Errors
    /// As the first item of [`batches`](crate::batches).
    pub fn split_first(bytes: &'a mut [u8]) -> Result<(BatchMut<'a>, &'a mut [u8]), BatchError> {
        let size = split::first_batch(bytes)?.size();
        let (first, rest) = bytes.split_at_mut(size);
        Ok((BatchMut(first), rest))
    }

    /// Wraps a whole batch whose header the builder has just written.
    pub(crate) fn from_checked(bytes: &'a mut [u8]) -> BatchMut<'a> {
        BatchMut(bytes)
    }

    /// The read-only view.
    #[inline]
    pub fn as_batch(&self) -> Batch<'_> {
        Batch::from_checked(self.0)
    }

    /// Offset of the record with offset delta 0. The checksum does not cover it.
    #[inline]
    pub fn set_base_offset(&mut self, offset: i64) {
        self.put(0, offset.to_be_bytes());
    }

    /// Epoch of the leader that appends the batch. The checksum does not cover it.
    #[inline]
    pub fn set_partition_leader_epoch(&mut self, epoch: i32) {
        self.put(LEADER_EPOCH_AT, epoch.to_be_bytes());
    }

    /// Sets the timestamp type and the max timestamp (ms since 1970), and updates the checksum if either changed.
    ///
    /// With [`TimestampType::LogAppendTime`] the timestamp is the append time and applies to every record. The base
    /// timestamp and deltas are unchanged. Returns whether the checksum was recomputed. In that case unused attribute
    /// bits are cleared, as in Kafka.
    #[inline]
    pub fn set_max_timestamp(&mut self, timestamp_type: TimestampType, max_timestamp: i64) -> bool {
        let batch = self.as_batch();
        if batch.timestamp_type() == timestamp_type && batch.max_timestamp() == max_timestamp {
            return false;
        }

        let attributes = match timestamp_type {
            TimestampType::CreateTime => batch.attributes() & !LOG_APPEND_TIME_BIT,
            TimestampType::LogAppendTime => batch.attributes() | LOG_APPEND_TIME_BIT,
        };
        self.put(ATTRIBUTES_AT, (attributes & KNOWN_BITS).to_be_bytes());
        self.put(MAX_TIMESTAMP_AT, max_timestamp.to_be_bytes());
        self.update_crc();
        true
    }

    /// Sets id, epoch and base sequence of the producer; the checksum must be updated afterwards.
    pub fn set_producer(&mut self, id: i64, epoch: i16, base_sequence: i32) {
        self.put(PRODUCER_ID_AT, id.to_be_bytes());
        self.put(PRODUCER_EPOCH_AT, epoch.to_be_bytes());
        self.put(BASE_SEQUENCE_AT, base_sequence.to_be_bytes());
    }

    /// Computes the checksum over byte 21 to the end and stores it.
    pub fn update_crc(&mut self) {
        let crc = self.as_batch().computed_crc();
        self.put(CRC_AT, crc.to_be_bytes());
    }

    #[inline]
    fn put<const N: usize>(&mut self, at: usize, value: [u8; N]) {
        self.0[at..at + N].copy_from_slice(&value);
    }
}
