//! Decides whether each batch is kept, rewritten with its retained records, reduced to its header, or dropped. Follows
//! Kafka's `Cleaner` and `MemoryRecords.filterTo`.

use std::ops::{Range, RangeInclusive};

use milena_records::{
    Batch, BatchBuilder, BatchMut, Compression, Compressor, ControlType, Decompressor, Record, Records,
};
use milena_types::Offset;

use super::offset_map::OffsetMap;
use super::transactions::Transactions;
use super::{CleanStats, Grace, RewriteError};
use crate::producers::ProducerTable;

/// The rules of one cleaning.
#[derive(Debug)]
pub(super) struct Rules<'c> {
    pub(super) map: &'c OffsetMap,
    /// The offset at which the map begins.
    pub(super) first_dirty: Offset,
    /// When the cleaning began, ms since 1970.
    pub(super) now_ms: i64,
    /// `delete.retention.ms`.
    pub(super) delete_retention_ms: i64,
    pub(super) grace: Grace,
    /// The high watermark when the cleaner reached this segment.
    pub(super) high_watermark: Offset,
    /// The batch that ends here keeps its header.
    pub(super) retained_end: Option<Offset>,
    /// No tombstone or marker expires.
    pub(super) has_absent_replica: bool,
    /// An earlier segment keeps its superseded records, so no tombstone's retention begins or ends.
    pub(super) follows_skipped: bool,
    /// Whether tombstones of formats 0 and 1 stay in this segment.
    pub(super) keeps_legacy_tombstones: bool,
    /// The producers that are still known, by their ids.
    pub(super) producers: &'c ProducerTable,
}

/// The output for a batch.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Retained {
    /// The batch is dropped.
    Nothing,
    /// The batch is copied unchanged.
    Verbatim,
    /// The bytes in this range of the output.
    Rewritten(Range<usize>),
    /// The batch counts as clean but was never cleaned, so the map must begin at it. Otherwise its tombstones would
    /// expire, and leave the earlier values of their keys.
    Dirty,
}

/// Contexts and buffers for reading and writing batches, reused from one to the next.
#[derive(Debug)]
pub(super) struct Scratch {
    pub(super) decompressor: Decompressor,
    compressor: Compressor,
    builder: BatchBuilder,
    /// Whether each record of the batch is retained.
    is_retained: Vec<bool>,
}

impl Scratch {
    /// Rejects batches that decompress to more than `limit` bytes.
    pub(super) fn new(limit: usize) -> Self {
        Self {
            decompressor: Decompressor::new(limit),
            compressor: Compressor::new(),
            builder: BatchBuilder::new(),
            is_retained: Vec::new(),
        }
    }

    /// Runs `work`, which gets a buffer for a converted message, and then frees what a large batch has taken.
    pub(super) fn for_one_batch<T>(&mut self, work: impl FnOnce(&mut Self, &mut Vec<u8>) -> T) -> T {
        let result = work(self, &mut Vec::new());
        if self.decompressor.release() {
            self.builder = BatchBuilder::new();
            self.is_retained = Vec::new();
        }
        result
    }
}

/// The kind of a control batch's record; `None` when it has no record.
pub(super) fn control_kind(batch: &Batch<'_>) -> Result<Option<ControlType>, RewriteError> {
    // Control batches are written by brokers, and never compressed.
    let first = batch.plain_records()?.next().transpose()?;
    Ok(first.map(|record| record.key.and_then(ControlType::from_key).unwrap_or(ControlType::LeaderChange)))
}

/// Adds the retained records to a batch that spans these offset deltas of `batch`.
fn push_retained(
    builder: &mut BatchBuilder,
    batch: &Batch<'_>,
    mut records: Records<'_>,
    is_retained: &[bool],
    deltas: &RangeInclusive<i32>,
) -> Result<(), RewriteError> {
    builder.set_base_offset(batch.base_offset() + i64::from(*deltas.start()));

    for is_retained in is_retained {
        if !is_retained {
            records.pass_over();
        } else if let Some(record) = records.next().transpose()? {
            builder.push_record(record.offset_delta - deltas.start(), record.timestamp(batch), &record);
        }
    }

    builder.set_last_offset_delta(deltas.end() - deltas.start());
    Ok(())
}

impl Rules<'_> {
    /// Filters one batch whose offsets and checksum are already checked. A rewritten batch is appended to `out`.
    ///
    /// `legacy_codec` is set if the batch was converted from a message of format 0 or 1. Such a batch is always
    /// rewritten, in format 2 with that codec (KIP-724).
    pub(super) fn filter(
        &self,
        batch: &Batch<'_>,
        legacy_codec: Option<Compression>,
        transactions: &mut Transactions,
        scratch: &mut Scratch,
        stats: &mut CleanStats,
        out: &mut Vec<u8>,
    ) -> Result<Retained, RewriteError> {
        let is_control = batch.is_control();
        // A marker is obsolete once its transaction has no batches left, and records are if theirs was aborted.
        let is_obsolete =
            if is_control { transactions.marker(batch, control_kind(batch)?) } else { transactions.batch(batch) };

        // Aborted records go at once, but a marker waits for its delete horizon, as a tombstone does.
        let may_expire = !self.has_absent_replica && !self.follows_skipped;
        let is_past = |time_ms| may_expire && batch.delete_horizon().is_some_and(|horizon| horizon <= time_ms);
        let is_in_grace = !is_control && is_past(self.now_ms) && !is_past(self.now_ms - self.grace.period_ms);
        let is_graced = is_in_grace && stats.evicted_bytes >= self.grace.excess_bytes;
        let is_expired = is_past(self.now_ms) && !is_graced;
        let discard = is_obsolete && (!is_control || is_expired);

        // A batch without records still carries its producer's state and its end offset.
        let end = Offset(batch.next_offset());
        let keeps_header =
            self.is_last_of_producer(batch) || end == self.high_watermark || Some(end) == self.retained_end;

        if discard && is_control && batch.count() > 0 {
            stats.expired_to = end;
        }
        if discard && !keeps_header {
            return Ok(Retained::Nothing);
        }

        // The bitmap can rule out a whole batch, which then needs no decompression.
        if self.map.supersedes_all(batch) {
            stats.messages_read += u64::try_from(batch.count()).unwrap_or(0);
            return if keeps_header { self.header_only(batch, scratch, out) } else { Ok(Retained::Nothing) };
        }

        // The first pass over the records decides which of them stay.
        let records = batch.records(&mut scratch.decompressor)?;
        let mut retained_count = 0;
        let mut has_tombstones = false;
        let mut latest_tombstones = 0;
        let mut first_delta = None;
        let mut last_delta = 0;
        let keeps_tombstones = match legacy_codec {
            Some(_) => self.keeps_legacy_tombstones || !may_expire,
            None => !is_expired,
        };
        scratch.is_retained.clear();
        self.map.look_up(batch, records.clone(), |record, superseded| {
            let is_retained =
                !discard && (is_control || self.is_retained(batch, record, superseded, keeps_tombstones, stats));
            scratch.is_retained.push(is_retained);
            latest_tombstones += usize::from(record.value.is_none() && !superseded);
            if is_retained {
                retained_count += 1;
                has_tombstones |= record.value.is_none();
                first_delta = first_delta.or(Some(record.offset_delta));
                last_delta = record.offset_delta;
            }
        })?;
        stats.messages_read += scratch.is_retained.len() as u64;
        stats.messages_written += retained_count as u64;
        if is_in_grace && latest_tombstones > 0 {
            let bytes = if is_graced { &mut stats.graced_bytes } else { &mut stats.evicted_bytes };
            *bytes += (batch.size() * latest_tombstones / scratch.is_retained.len()) as u64;
        }

        let Some(first_delta) = first_delta else {
            return if keeps_header { self.header_only(batch, scratch, out) } else { Ok(Retained::Nothing) };
        };

        // The delete horizon is in the header, so setting it takes a rewrite even if every record stays.
        let mut horizon = batch.delete_horizon();
        let has_expiring_records = has_tombstones || (is_obsolete && is_control);
        if horizon.is_none() && !self.follows_skipped && has_expiring_records {
            // A tombstone that was ever cleaned has a horizon, so the cleaner's checkpoint is too high.
            if has_tombstones && legacy_codec.is_none() && Offset(batch.base_offset()) < self.first_dirty {
                return Ok(Retained::Dirty);
            }
            horizon = Some(self.now_ms.saturating_add(self.delete_retention_ms));
        } else if retained_count == scratch.is_retained.len() && legacy_codec.is_none() {
            return Ok(Retained::Verbatim);
        }

        let mut builder = std::mem::take(&mut scratch.builder).like(batch);
        if let Some(horizon) = horizon {
            builder = builder.delete_horizon(horizon);
        }

        // The new batch spans the offsets of the old one, because its last sequence follows from its last offset delta.
        let mut deltas = 0..=batch.last_offset_delta();
        if let Some(codec) = legacy_codec {
            // A legacy message has no sequence numbers to preserve, so the batch spans only the records that stay.
            deltas = first_delta..=if keeps_header { *deltas.end() } else { last_delta };
            builder = builder.compression(codec, codec.default_level());
        }

        // The second pass copies the records that stay.
        push_retained(&mut builder, batch, records, &scratch.is_retained, &deltas)?;
        assert_eq!(usize::try_from(builder.count()), Ok(retained_count), "both passes must see the same records");

        let start = out.len();
        let size = builder.finish(&mut scratch.compressor, out)?;
        scratch.builder = builder;
        Ok(Retained::Rewritten(start..start + size))
    }

    /// Whether a data record stays. Notes in `stats` a record without a key, and a tombstone that expires.
    fn is_retained(
        &self,
        batch: &Batch<'_>,
        record: &Record<'_>,
        superseded: bool,
        keeps_tombstones: bool,
        stats: &mut CleanStats,
    ) -> bool {
        // A record beyond the map has not superseded the earlier values of its key yet.
        if Offset(record.offset(batch)) > self.map.latest_offset() {
            return true;
        }
        if record.key.is_none() {
            stats.invalid_messages += 1;
            return false;
        }

        let is_live = record.value.is_some() || keeps_tombstones;
        if !is_live && !superseded {
            stats.expired_to = Offset(record.offset(batch)) + 1;
        }
        is_live && !superseded
    }

    /// Whether the batch holds the last sequence, or else the last epoch, of a producer that is still known.
    fn is_last_of_producer(&self, batch: &Batch<'_>) -> bool {
        let Some(last) = self.producers.state(batch.producer_id()).filter(|_| batch.has_producer_id()) else {
            return false;
        };
        match last.last_offset {
            Some(offset) => Offset(batch.last_offset()) == offset,
            None => batch.is_control() && batch.producer_epoch() == last.epoch,
        }
    }

    /// Appends the batch to `out` without its records.
    fn header_only(
        &self,
        batch: &Batch<'_>,
        scratch: &mut Scratch,
        out: &mut Vec<u8>,
    ) -> Result<Retained, RewriteError> {
        let mut builder = std::mem::take(&mut scratch.builder).like(batch).compression(Compression::None, 0);
        builder.set_last_offset_delta(batch.last_offset_delta());
        let start = out.len();
        builder.finish(&mut scratch.compressor, out)?;
        scratch.builder = builder;

        // The builder takes the max timestamp from the records, and there are none.
        BatchMut::parse(&mut out[start..])?.set_max_timestamp(batch.timestamp_type(), batch.max_timestamp());
        Ok(Retained::Rewritten(start..out.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fully_superseded_batch_is_counted_without_decompression() {
        let bytes = [0, 2].map(|base_offset| {
            let mut builder = BatchBuilder::new().compression(Compression::Zstd, 3).base_offset(base_offset);
            builder.push(0, Some(b"a"), Some(b"1"), &[]).push(0, Some(b"b"), Some(b"2"), &[]);
            builder.build().unwrap()
        });
        let [old, new] = [0, 1].map(|at| Batch::parse(&bytes[at]).unwrap());
        let mut map = OffsetMap::new(Offset(0), 1 << 20, 0.9);
        for batch in [&old, &new] {
            assert!(map.put_all(batch, batch.records(&mut Decompressor::new(1 << 20)).unwrap(), &mut 0).unwrap());
            map.cover(Offset(batch.last_offset()));
        }
        let rules = Rules {
            map: &map,
            first_dirty: Offset::ZERO,
            now_ms: 0,
            delete_retention_ms: 0,
            grace: Grace::default(),
            high_watermark: Offset(9),
            keeps_legacy_tombstones: true,
            has_absent_replica: false,
            follows_skipped: false,
            retained_end: None,
            producers: &ProducerTable::default(),
        };
        let (mut no_decompression, mut stats) = (Scratch::new(0), CleanStats::default());
        let mut filter = |batch| {
            rules.filter(
                batch,
                None,
                &mut Transactions::new(Vec::new()),
                &mut no_decompression,
                &mut stats,
                &mut Vec::new(),
            )
        };
        assert_eq!(filter(&old).unwrap(), Retained::Nothing);
        assert!(filter(&new).is_err());
        assert_eq!(stats.messages_read, 2);
    }
}
