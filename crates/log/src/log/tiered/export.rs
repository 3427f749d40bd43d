//! Prepares a rolled segment for its copy to tiered storage.
//!
//! The copy outlives all replicas and cannot be repaired, so every batch is verified. The indexes have no
//! checksums, and are derived in the same pass.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use milena_io::File;
use milena_types::Offset;
use parking_lot::Mutex;

use crate::damage::DamageKind;
use crate::epochs::{EpochCache, EpochEntry};
use crate::error::{LogError, Result};
use crate::index::{IndexEntry, IndexFiles};
use crate::log::repair::SegmentView;
use crate::log::{Log, LogView, read_optimistically, segment_at};
use crate::names::{EPOCHS, PartitionFiles, SNAPSHOT};
use crate::producers::{ProducerBatch, Producers, RestoreSource, snapshot, state_at, write_snapshot};
use crate::segment::Segment;
use crate::text::{bad, read_file};

/// A verified segment and its other files, in Kafka's formats.
#[derive(Debug)]
pub struct SegmentExport {
    /// The segment's base offset. If all its batches are copied already, this is the start of the gap after
    /// them, and `size` is 0.
    pub base_offset: Offset,
    /// The next segment's base offset.
    pub end_offset: Offset,
    /// The largest timestamp of its records; without one, the file's modification time.
    pub max_timestamp_ms: i64,
    /// When it was last written, ms since 1970.
    pub written_ms: i64,
    /// Its leader epochs. The first starts at `base_offset`.
    pub epochs: Vec<EpochEntry>,
    /// The `.log` file.
    pub file: Arc<dyn File>,
    /// The bytes of its batches.
    pub size: u64,
    /// The `.index` file.
    pub offset_index: Vec<u8>,
    /// The `.timeindex` file.
    pub time_index: Vec<u8>,
    /// The `.txnindex` file, if any transaction is aborted here.
    pub txn_index: Option<Vec<u8>>,
    /// The producer snapshot at `end_offset`.
    pub producer_snapshot: Vec<u8>,
    /// The leader epochs from the log start offset to `end_offset`.
    pub epoch_checkpoint: Vec<u8>,
    /// Run it after the upload of `file`, unless that is in memory.
    pub check: Option<ExportCheck>,
}

/// Finds damage that an exported file has suffered since the export, and that its upload may therefore have.
pub struct ExportCheck {
    view: SegmentView,
    file: Arc<dyn File>,
}

impl ExportCheck {
    /// Verifies every batch again.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] or [`LogError::Io`].
    pub fn run(&self) -> Result<()> {
        let mut walk = self.view.walk_in_background(&*self.file);
        while self.view.next_verified(&mut walk)?.is_some() {}
        Ok(())
    }
}

impl fmt::Debug for ExportCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ExportCheck").field(&self.view.offsets).finish()
    }
}

/// Reads and verifies a rolled segment, without holding the log's lock.
///
/// # Errors
/// [`LogError::Interrupted`] if the log does not have that segment throughout, [`LogError::Damaged`] while it awaits a
/// repair, [`LogError::Corrupt`], [`LogError::BadFile`] without leader epochs, or [`LogError::Io`].
pub fn export_segment(log: &Mutex<Log>, base_offset: Offset) -> Result<SegmentExport> {
    let locked = log.lock();
    let view = locked.segment_view(base_offset);
    let first_offset = base_offset.max(locked.log_start_offset);
    let copied_to = locked.copied_to();
    let index_interval = locked.config.index_interval_bytes;
    locked.check_exportable(&view, base_offset)?;
    drop(locked);

    let snapshot = repair_snapshot(log, view.offsets.end);
    let export = snapshot.and_then(|snapshot| view.export(first_offset, copied_to, index_interval, snapshot));

    // If the segment has changed meanwhile, that takes precedence over the result and over any error.
    log.lock().check_exportable(&view, base_offset)?;
    export
}

/// The producer snapshot at a segment's base offset. A roll does not fsync it, so a missing or corrupt one is rebuilt
/// from the earlier segments.
///
/// # Errors
/// [`LogError::Interrupted`] if no segment starts there any more, or [`LogError::Io`].
pub fn repair_snapshot(log: &Mutex<Log>, base_offset: Offset) -> Result<Vec<u8>> {
    let files = log.lock().files.clone();
    if let Some(producers) = read_snapshot(&files, base_offset)? {
        return Ok(snapshot::format(producers.states()));
    }

    let (producers, mut log) = read_optimistically(log, Log::view_of_all, |view| view.producers_at(base_offset));
    let producers = producers?;
    log.writable()?;
    log.flushes.names_changed();
    write_snapshot(&log.files, base_offset, &producers)?;
    Ok(snapshot::format(producers.states()))
}

/// `None` if the file is missing or corrupt.
fn read_snapshot(files: &PartitionFiles, offset: Offset) -> Result<Option<Producers>> {
    let bytes = read_file(&*files.disk, &files.segment_file(offset, SNAPSHOT))?;
    Ok(bytes.as_deref().and_then(snapshot::parse).map(Producers::from_states))
}

impl Log {
    fn check_exportable(&self, view: &SegmentView, base_offset: Offset) -> Result<()> {
        let Range { start, end } = view.offsets;
        let is_rolled = self.index_of(view).is_some_and(|at| at < self.finished_segments().len());
        if !is_rolled || start != base_offset || end <= self.log_start_offset {
            return Err(LogError::Interrupted);
        }

        // The producer state depends on the earlier segments too.
        let damage = self.damage().find(|damage| damage.kind != DamageKind::Lost && damage.offsets.start < end);
        match damage {
            Some(damage) => Err(LogError::Damaged { offset: damage.offsets.start }),
            None => Ok(()),
        }
    }
}

impl LogView {
    /// The age of the first segment, as [`SegmentExport::max_timestamp_ms`].
    ///
    /// # Errors
    /// [`LogError::Io`].
    pub fn first_max_timestamp(&self) -> Result<i64> {
        let segment = &self.segments[0];
        timestamp_or_modified(&self.files, segment, segment.newest(&self.files)?.timestamp)
    }

    /// When the first segment was last written, ms since 1970.
    ///
    /// # Errors
    /// [`LogError::Io`].
    pub fn first_modified_ms(&self) -> Result<i64> {
        timestamp_or_modified(&self.files, &self.segments[0], -1)
    }

    /// The producer state at the base offset of one of the segments.
    pub(super) fn producers_at(&self, base_offset: Offset) -> Result<Producers> {
        let Self { files, segments, .. } = self;
        let bases = Vec::from_iter(segments.iter().map(|segment| segment.base_offset));
        if !bases.contains(&base_offset) {
            return Err(LogError::Interrupted);
        }
        let source = RestoreSource { files, segments, end: base_offset, clean: false, expire: None };
        state_at(&source, segment_at(segments, base_offset), &bases)
    }
}

fn timestamp_or_modified(files: &PartitionFiles, segment: &Segment, timestamp: i64) -> Result<i64> {
    if timestamp >= 0 { Ok(timestamp) } else { segment.written_ms(files) }
}

impl SegmentView {
    fn export(
        &self,
        first_offset: Offset,
        copied_to: Offset,
        index_interval: u64,
        producer_snapshot: Vec<u8>,
    ) -> Result<SegmentExport> {
        let end_offset = self.offsets.end;
        let mut epochs = self.epochs.clone();
        epochs.truncate_from_end(end_offset);
        let epoch_checkpoint = epochs.format().into_bytes();

        let file = Arc::clone(self.segment.file(&self.files)?);
        let mut indexes = self.verify(&*file, index_interval)?;
        if (indexes.next_offset..end_offset).contains(&copied_to) {
            // The gap may be one of removed files. A copy that covered it would displace their remote segments.
            indexes = IndexFiles { newest: indexes.newest, ..IndexFiles::new(copied_to) };
        }

        // The log has no epochs below its start offset, so the first one is extended back to the base offset.
        let base_offset = indexes.base_offset;
        let mut epochs = self.epochs_from(epochs, first_offset.max(base_offset))?;
        epochs[0].start_offset = base_offset;

        Ok(SegmentExport {
            base_offset,
            end_offset,
            max_timestamp_ms: timestamp_or_modified(&self.files, &self.segment, indexes.newest.timestamp)?,
            written_ms: self.segment.written_ms(&self.files)?,
            epochs,
            check: Some(ExportCheck { view: self.clone(), file: Arc::clone(&file) }),
            file,
            size: indexes.size,
            offset_index: indexes.offsets,
            time_index: indexes.times,
            txn_index: Some(indexes.aborted).filter(|index| !index.is_empty()),
            producer_snapshot,
            epoch_checkpoint,
        })
    }

    fn epochs_from(&self, mut epochs: EpochCache, first_offset: Offset) -> Result<Vec<EpochEntry>> {
        if epochs.epoch_of(first_offset).is_none() {
            let reason = format!("has no epoch for offset {first_offset}, so its segment cannot be tiered");
            return Err(bad(&self.files.dir.join(EPOCHS), reason));
        }
        epochs.truncate_from_start(first_offset);
        Ok(epochs.entries().to_vec())
    }

    /// Verifies every batch, and derives the three indexes from them.
    fn verify(&self, file: &dyn File, index_interval: u64) -> Result<IndexFiles> {
        let base_offset = self.offsets.start;
        let snapshot = read_snapshot(&self.files, base_offset)?;
        // Without a snapshot, only the index knows the transactions that began before the segment.
        let stored = if snapshot.is_none() && base_offset > Offset::ZERO { self.aborted()? } else { None };
        let mut producers = snapshot.unwrap_or_default();

        let mut aborted = Vec::new();
        let mut indexes = IndexFiles::new(base_offset);
        let mut walk = self.walk_in_background(file);
        while let Some(batch) = self.next_verified(&mut walk)? {
            indexes.add(&batch, index_interval);
            if batch.is_transactional() {
                let end = self.reading(walk.end_transaction(&batch))?;
                if let Some(batch) = ProducerBatch::of_header(&batch, end) {
                    aborted.extend(producers.apply(&batch));
                }
                producers.replicated_to(Offset::MAX);
            }
        }

        indexes.add_time();
        for entry in stored.unwrap_or(aborted) {
            entry.encode(base_offset, &mut indexes.aborted);
        }
        Ok(indexes)
    }
}
