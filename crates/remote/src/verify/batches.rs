//! Compares the batches of a remote log with its metadata and its indexes.

use std::collections::BTreeSet;
use std::io;

use bytes::{Buf, Bytes};
use milena_records::{AnyBatch, Batch, EndTransaction, any_batches};
use milena_types::Offset;

use crate::layout::{IndexKind, Manifest, corrupt};
use crate::segment::RemoteSegment;

/// How far a segment is verified.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Cursor {
    /// The start of the next batch.
    pub position: u64,
    /// The offset after the previous batch.
    pub next_offset: Offset,
    /// The number of verified batches.
    pub batches: u64,
}

pub(super) struct Checker {
    segment: RemoteSegment,
    manifest: Manifest,
    cursor: Cursor,
    /// The entries of the offset index from the cursor on: relative offset, position.
    offsets: Bytes,
    /// The time index, until it is checked: timestamp, relative offset.
    times: Bytes,
    /// The entries of the transaction index from the cursor on: version, producer id, first, last and stable offset.
    aborts: Bytes,
    /// The producers with records that no marker has followed. The abort of an empty transaction has no entry.
    open: BTreeSet<i64>,
}

impl Checker {
    /// The indexes consist of whole entries.
    pub(super) fn new(
        segment: &RemoteSegment,
        manifest: &Manifest,
        cursor: Cursor,
        offsets: Bytes,
        times: Bytes,
        aborts: Bytes,
    ) -> Self {
        let open = BTreeSet::new();
        let mut checker =
            Self { segment: segment.clone(), manifest: manifest.clone(), cursor, offsets, times, aborts, open };
        while checker.next_indexed(cursor.position).is_some() {}
        while checker.next_abort(cursor.next_offset.0).is_some() {}
        checker
    }

    pub(super) fn cursor(&self) -> Cursor {
        self.cursor
    }

    /// Checks the whole batches that follow the cursor.
    pub(super) fn check(mut self, batches: &[u8]) -> io::Result<Self> {
        self.check_times()?;
        for batch in any_batches(batches).flatten() {
            self.check_batch(&batch)?;
            let end = self.cursor.position + batch.size() as u64;
            while let Some((offset, position)) = self.next_indexed(end) {
                // Kafka's followers index a run of batches by its first position and its last offset.
                let fits = (batch.base_offset()..=self.segment.last_offset.0).contains(&offset);
                self.require(IndexKind::Offset, fits && position == self.cursor.position)?;
            }
            batch.as_batch().map_or(Ok(()), |batch| self.check_aborts(batch))?;
            self.cursor =
                Cursor { position: end, next_offset: Offset(batch.next_offset()), batches: self.cursor.batches + 1 };
        }
        if self.cursor.position == u64::from(self.segment.size) {
            self.require(IndexKind::Offset, self.offsets.is_empty())?;
            self.require(IndexKind::Transaction, self.aborts.is_empty())?;
        }
        Ok(self)
    }

    fn check_batch(&self, batch: &AnyBatch<'_>) -> io::Result<()> {
        let defect = |text| corrupt(&self.manifest.log_key(), format!("at byte {}: {text}", self.cursor.position));
        batch.verify_crc().map_err(|error| defect(error.to_string()))?;
        // No checksum covers the base offset. A log that was once compacted may skip offsets.
        let allowed = self.cursor.next_offset.max(self.segment.start_offset).0..=self.segment.last_offset.0;
        let offsets = batch.base_offset()..=batch.last_offset();
        if allowed.contains(offsets.start()) && allowed.contains(offsets.end()) {
            return Ok(());
        }
        Err(defect(format!("the batch has the offsets {offsets:?}, outside {allowed:?}")))
    }

    fn check_times(&mut self) -> io::Result<()> {
        let mut previous = i64::MIN;
        while self.times.has_remaining() {
            let timestamp = self.times.get_i64();
            let offset = self.segment.start_offset.0.saturating_add(self.times.get_u32().into());
            let fits = (previous..=self.segment.max_timestamp_ms).contains(&timestamp);
            self.require(IndexKind::Time, fits && offset <= self.segment.last_offset.0)?;
            previous = timestamp;
        }
        Ok(())
    }

    fn check_aborts(&mut self, batch: &Batch<'_>) -> io::Result<()> {
        let producer = batch.producer_id();
        let entry = self.next_abort(batch.next_offset());
        let is_abort = EndTransaction::of(batch).is_some_and(|marker| !marker.committed);
        let fits = match entry {
            Some(entry) => is_abort && entry == (producer, batch.last_offset()) && !self.segment.txn_index_empty,
            None => !(is_abort && self.open.contains(&producer)),
        };
        if batch.is_control() {
            self.open.remove(&producer);
        } else if batch.is_transactional() {
            self.open.insert(producer);
        }
        self.require(IndexKind::Transaction, fits)
    }

    /// Takes the offset and the position of the next entry, if the position is below `end`.
    fn next_indexed(&mut self, end: u64) -> Option<(i64, u64)> {
        let mut entry = self.offsets.get(..8)?;
        let offset = self.segment.start_offset.0.saturating_add(entry.get_u32().into());
        let position = Some(u64::from(entry.get_u32())).filter(|position| *position < end)?;
        self.offsets.advance(8);
        Some((offset, position))
    }

    /// Takes the producer and the marker's offset of the next entry, if the offset is below `end`.
    fn next_abort(&mut self, end: i64) -> Option<(i64, i64)> {
        let producer = self.aborts.get(2..10)?.get_i64();
        let marker = Some(self.aborts.get(18..26)?.get_i64()).filter(|marker| *marker < end)?;
        self.aborts.advance(34);
        Some((producer, marker))
    }

    fn require(&self, kind: IndexKind, fits: bool) -> io::Result<()> {
        if fits {
            return Ok(());
        }
        Err(corrupt(&self.manifest.index_key(kind), format_args!("the {kind} does not match the log")))
    }
}
