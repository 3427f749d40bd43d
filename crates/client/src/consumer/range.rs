//! Decodes one partition's batches from a fetch response: checksums, decompression, control batches and aborted
//! transactions. This module does no I/O.

use std::sync::Arc;

use bytes::Bytes;
use milena_protocol::messages::fetch_response::AbortedTransaction;
use milena_records::legacy::LegacyMessage;
use milena_records::{AnyBatch, Batch, Compression, Decompressor, EndTransaction, Output, RecordError, any_batches};

use rustc_hash::FxHashSet;

use super::records::{ConsumerRecords, Data, Entry, Field, Pool, offset_in};
use crate::error::Corruption;
use crate::topic_partition::TopicPartition;

/// Target size in bytes of the records returned at once; a single batch may exceed it. Small enough that decompressed
/// or checksummed data is still in the CPU cache when the caller reads it.
const MAX_CHUNK_BYTES: usize = 256 << 10;

/// Complete batches of one partition, as fetched.
#[derive(Debug)]
pub(super) struct Range {
    bytes: Bytes,
    /// Where the next batch begins.
    at: usize,
    /// `None` with `read_uncommitted`.
    aborted: Option<Aborted>,
    /// Decoded records beyond `max.poll.records`, kept for later calls.
    rest: Option<Remainder>,
}

/// Where a range ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct End {
    /// The next offset after the range.
    pub(super) offset: i64,
    /// Leader epoch of the last batch.
    pub(super) leader_epoch: i32,
}

/// The records of a range that are returned in one call.
#[derive(Debug)]
pub(super) struct Chunk {
    pub(super) data: Data,
    pub(super) index: Vec<Entry>,
    /// Bytes of the batches with these records.
    size: usize,
    pub(super) end: End,
}

/// The records of a large batch, which are returned over several calls.
#[derive(Debug)]
struct Remainder {
    data: Data,
    index: Vec<Entry>,
    /// Number of records already returned.
    given: usize,
    end: End,
}

impl Remainder {
    fn new(chunk: Chunk) -> Self {
        let Chunk { data, index, end, .. } = chunk;
        Self { data, index, given: 0, end }
    }

    fn is_empty(&self) -> bool {
        self.given == self.index.len()
    }

    /// Takes up to `max` records.
    fn next(&mut self, max: usize, pool: &Pool) -> Chunk {
        let piece = &self.index[self.given..];
        let piece = &piece[..piece.len().min(max)];
        self.given += piece.len();
        let mut index = pool.index();
        index.extend_from_slice(piece);
        let end = match piece.last().filter(|_| !self.is_empty()) {
            Some(last) => End { offset: last.offset.saturating_add(1), leader_epoch: last.leader_epoch },
            None => self.end,
        };
        Chunk { data: self.data.share(), index, size: 0, end }
    }
}

impl Range {
    /// Takes the complete batches at the start of `bytes`, and returns them with their end. A truncated batch is
    /// fetched again later. Returns `None` if `bytes` is empty.
    ///
    /// # Errors
    /// When there are bytes, but no whole batch.
    pub(super) fn new(bytes: Bytes, aborted: Option<&[AbortedTransaction]>) -> Result<Option<(Self, End)>, Corruption> {
        let mut all = any_batches(&bytes);
        let mut end = None;
        for batch in all.by_ref() {
            match batch {
                Ok(batch) => {
                    end = Some(End { offset: batch.next_offset(), leader_epoch: batch.partition_leader_epoch() });
                }
                // An error after complete batches is reported when a later range starts with it.
                Err(_) if end.is_some() => break,
                Err(error) => return Err(error.into()),
            }
        }
        let Some(end) = end else { return Ok(None) };
        let whole = all.position();
        let bytes = bytes.slice(..whole);
        Ok(Some((Self { bytes, at: 0, aborted: aborted.map(Aborted::new), rest: None }, end)))
    }

    /// Takes all of `bytes`. [`next`](Self::next) fails when it reaches a truncated batch.
    pub(super) fn unchecked(bytes: Bytes) -> Self {
        Self { bytes, at: 0, aborted: None, rest: None }
    }

    /// Passes over the next batch, and returns the offset after it. Returns `None` if its header is invalid.
    pub(super) fn skip_batch(&mut self) -> Option<i64> {
        let batch = any_batches(&self.bytes[self.at..]).next()?.ok()?;
        self.at += batch.size();
        Some(batch.next_offset())
    }

    /// Bytes that are not decoded yet.
    pub(super) fn len(&self) -> usize {
        self.bytes.len() - self.at
    }

    /// Decodes the next records at or after offset `from`, or returns `None` at the end. The portion is empty if all
    /// its records were skipped.
    ///
    /// # Errors
    /// When the next batch cannot be decoded. The range does not advance past it.
    pub(super) fn next(&mut self, from: i64, decoder: &mut Decoder) -> Result<Option<Chunk>, Corruption> {
        if self.rest.is_some() {
            return Ok(self.next_of_remainder(decoder));
        }
        let mut chunk: Option<Chunk> = None;
        while let Some(batch) = any_batches(&self.bytes[self.at..]).next() {
            let batch = match batch {
                Err(_) if chunk.is_some() => break,
                batch => batch?,
            };
            let filling = chunk.get_or_insert_with(|| decoder.begin(&batch, &self.bytes, from));
            if decoder.is_full(filling, &batch) {
                break;
            }
            match decoder.read(&batch, self.aborted.as_mut(), from, filling) {
                Ok(()) => self.at += batch.size(),
                // Return the valid records first. The next call returns the error.
                Err(_) if !filling.index.is_empty() => break,
                Err(error) => {
                    decoder.recycle(chunk);
                    return Err(error);
                }
            }
        }
        match chunk {
            Some(large) if large.index.len() > decoder.max_records => {
                self.rest = Some(Remainder::new(large));
                Ok(self.next_of_remainder(decoder))
            }
            chunk => Ok(chunk),
        }
    }

    fn next_of_remainder(&mut self, decoder: &Decoder) -> Option<Chunk> {
        let rest = self.rest.as_mut()?;
        let chunk = rest.next(decoder.max_records, &decoder.pool);
        if rest.is_empty() {
            decoder.pool.put_index(std::mem::take(&mut rest.index));
            self.rest = None;
        }
        Some(chunk)
    }
}

/// Decodes ranges into records. Each consumer has one.
#[derive(Debug)]
pub(super) struct Decoder {
    decompressor: Decompressor,
    check_crcs: bool,
    max_records: usize,
    pool: Arc<Pool>,
}

impl Decoder {
    /// `limit` is the maximum size of a decompressed batch, in bytes.
    pub(super) fn new(check_crcs: bool, max_records: usize, limit: usize) -> Self {
        Self { decompressor: Decompressor::new(limit), check_crcs, max_records, pool: Arc::default() }
    }

    /// Converts a portion into the records returned to the caller.
    pub(super) fn finish(&self, chunk: Chunk, partition: TopicPartition) -> ConsumerRecords {
        let Chunk { data, index, end, .. } = chunk;
        ConsumerRecords { partition, data, index, next_offset: end.offset, pool: Arc::clone(&self.pool) }
    }

    /// Returns an unused portion's buffers to the pool.
    pub(super) fn recycle(&self, chunk: Option<Chunk>) {
        let Some(chunk) = chunk else { return };
        self.pool.put_index(chunk.index);
        self.pool.put_data(chunk.data);
    }

    fn begin(&self, batch: &AnyBatch<'_>, bytes: &Bytes, from: i64) -> Chunk {
        let data =
            if is_compressed(batch) { Data::Decompressed(self.pool.output()) } else { Data::Fetched(bytes.clone()) };
        Chunk { data, index: self.pool.index(), size: 0, end: End { offset: from, leader_epoch: -1 } }
    }

    /// Whether a batch has to wait for the next portion.
    fn is_full(&self, chunk: &Chunk, batch: &AnyBatch<'_>) -> bool {
        let count = batch.as_batch().map_or(1, |batch| batch.count().unsigned_abs() as usize);
        let other_kind = is_compressed(batch) != matches!(chunk.data, Data::Decompressed(_));
        let enough = chunk.size >= MAX_CHUNK_BYTES || chunk.index.len() + count > self.max_records;
        !is_control(batch) && (other_kind || (enough && !chunk.index.is_empty()))
    }

    /// Adds a batch's records to a portion. On error, adds none of them.
    fn read(
        &mut self,
        batch: &AnyBatch<'_>,
        aborted: Option<&mut Aborted>,
        from: i64,
        chunk: &mut Chunk,
    ) -> Result<(), Corruption> {
        if self.check_crcs {
            batch.verify_crc()?;
        }
        let is_aborted = aborted.zip(batch.as_batch()).is_some_and(|(aborted, batch)| aborted.has(batch));
        let end =
            End { offset: batch.next_offset().max(chunk.end.offset), leader_epoch: batch.partition_leader_epoch() };
        if !is_aborted && !is_control(batch) && batch.next_offset() > from {
            self.add_records(batch, from, chunk)?;
        }
        chunk.end = end;
        Ok(())
    }

    fn add_records(&mut self, batch: &AnyBatch<'_>, from: i64, chunk: &mut Chunk) -> Result<(), Corruption> {
        let before = chunk.index.len();
        let added = match &mut chunk.data {
            Data::Fetched(bytes) => {
                chunk.size += batch.size();
                let body = batch.as_batch().map_or(batch.bytes(), Batch::body);
                self.index(batch, body, bytes, from, &mut chunk.index)
            }
            Data::Decompressed(output) => {
                let output = Arc::get_mut(output).expect("the buffer is not shared until the chunk is returned");
                let start = output.filled().len();
                let added = self.decompress(batch, output).map_err(Corruption::from).and_then(|()| {
                    let data = output.filled();
                    self.index(batch, &data[start..], data, from, &mut chunk.index)
                });
                if added.is_err() {
                    output.truncate(start);
                }
                chunk.size = output.filled().len();
                added
            }
        };
        if added.is_err() {
            chunk.index.truncate(before);
        }
        added
    }

    fn decompress(&mut self, batch: &AnyBatch<'_>, output: &mut Output) -> Result<(), RecordError> {
        match batch {
            AnyBatch::Batch(batch) => {
                let codec = batch.compression().ok_or(RecordError::UnknownCodec(batch.attributes() & 0x07))?;
                Ok(self.decompressor.append(codec, batch.body(), output)?)
            }
            AnyBatch::Legacy(message) => message.decompress(&mut self.decompressor, output),
        }
    }

    /// Indexes the records in `body`, which is a subslice of `data`.
    fn index(
        &self,
        batch: &AnyBatch<'_>,
        body: &[u8],
        data: &[u8],
        from: i64,
        index: &mut Vec<Entry>,
    ) -> Result<(), Corruption> {
        match batch {
            AnyBatch::Batch(batch) => Ok(index_batch(batch, body, data, from, index)?),
            AnyBatch::Legacy(message) => self.index_legacy(message, body, data, from, index),
        }
    }

    fn index_legacy(
        &self,
        message: &LegacyMessage<'_>,
        body: &[u8],
        data: &[u8],
        from: i64,
        index: &mut Vec<Entry>,
    ) -> Result<(), Corruption> {
        let header = message.header();
        for record in message.records_of(body)? {
            let record = record?;
            if record.offset < from {
                continue;
            }
            if self.check_crcs && header.is_wrapper() {
                record.message.verify_crc()?;
            }
            index.push(Entry {
                offset: record.offset,
                timestamp: record.timestamp,
                key: Field::of(record.key, data),
                value: Field::of(record.value, data),
                headers_at: 0,
                headers: 0,
                leader_epoch: -1,
                timestamp_type: header.timestamp_type(),
            });
        }
        Ok(())
    }
}

fn is_compressed(batch: &AnyBatch<'_>) -> bool {
    match batch {
        AnyBatch::Batch(batch) => batch.compression() != Some(Compression::None),
        AnyBatch::Legacy(message) => message.header().is_wrapper(),
    }
}

fn is_control(batch: &AnyBatch<'_>) -> bool {
    batch.as_batch().is_some_and(Batch::is_control)
}

fn index_batch(
    batch: &Batch<'_>,
    body: &[u8],
    data: &[u8],
    from: i64,
    index: &mut Vec<Entry>,
) -> Result<(), RecordError> {
    let (timestamp_type, leader_epoch) = (Some(batch.timestamp_type()), batch.partition_leader_epoch());
    for record in batch.records_of(body)? {
        let record = record?;
        let offset = record.offset(batch);
        if offset < from {
            continue;
        }
        index.push(Entry {
            offset,
            timestamp: record.timestamp(batch),
            key: Field::of(record.key, data),
            value: Field::of(record.value, data),
            headers_at: offset_in(record.headers.encoded(), data),
            headers: record.headers.len() as u32,
            leader_epoch,
            timestamp_type,
        });
    }
    Ok(())
}

/// Tracks which aborted transactions are open while scanning a range.
#[derive(Debug)]
struct Aborted {
    /// Producer id and first offset of the transactions not reached yet, by descending offset.
    upcoming: Vec<(i64, i64)>,
    /// Producers whose batches are skipped.
    producers: FxHashSet<i64>,
}

impl Aborted {
    fn new(reported: &[AbortedTransaction]) -> Self {
        let mut upcoming: Vec<_> = reported.iter().map(|aborted| (aborted.producer_id, aborted.first_offset)).collect();
        upcoming.sort_unstable_by_key(|(_, first)| std::cmp::Reverse(*first));
        Self { upcoming, producers: FxHashSet::default() }
    }

    /// Whether the batch belongs to an aborted transaction. Batches must be passed in order.
    fn has(&mut self, batch: &Batch<'_>) -> bool {
        if !batch.has_producer_id() {
            return false;
        }
        while let Some((producer, _)) = self.upcoming.pop_if(|(_, first)| *first <= batch.last_offset()) {
            self.producers.insert(producer);
        }
        if batch.is_control() {
            if EndTransaction::of(batch).is_some_and(|end| !end.committed) {
                self.producers.remove(&batch.producer_id());
            }
            return false;
        }
        batch.is_transactional() && self.producers.contains(&batch.producer_id())
    }
}

#[cfg(test)]
#[path = "range_tests.rs"]
mod tests;
