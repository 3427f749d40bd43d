//! Flushes a log, with the fsyncs outside the partition's lock.

mod in_place;
mod joint;
mod state;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use milena_io::{Disk, File};
use milena_types::Offset;
use parking_lot::Mutex;

pub use in_place::InPlaceSync;
pub use joint::JointFlush;
use state::FlushScope;
pub(super) use state::FlushState;

use super::Log;
use super::abort_counts::{self, AbortCounts};
use crate::error::{IoContext, LogError, Result};
use crate::names::EPOCHS;
use crate::partition_metadata;
use crate::resume::Boundary;
use crate::text::replace_file;

/// State shared between a log and its in-flight flushes and preparations.
#[derive(Debug, Default)]
pub(super) struct Shared {
    pub(super) poisoned: AtomicBool,
    /// Held during an fsync of a segment's file. The kernel reports a failure to only one of several callers.
    pub(super) syncing: Mutex<()>,
    pub(super) gate: Mutex<Gate>,
    /// The next segment's blanks are complete, with this many bytes reserved.
    pub(super) blanks: Mutex<Option<u64>>,
    /// The resume point that is in its file. Its position is 0 if it should be replaced.
    pub(super) resume_point: Mutex<Option<Boundary>>,
    /// The directory's [cache id](Disk::cache_id); empty if it has none.
    pub(super) cache_id: OnceLock<String>,
}

/// Serializes file trimming, directory fsyncs and epoch checkpoint writes among a log's flushes, and with its
/// preparations. The newest epochs win.
#[derive(Debug, Default)]
pub(super) struct Gate {
    /// Flushes and preparations of an older generation must not write anything more.
    pub(super) generation: u64,
    /// Number of the newest flush that freed spare space.
    pub(super) trimmed: u64,
    /// Number of the newest flush whose epochs were written.
    newest: u64,
}

/// The slow part of a flush. Call [`sync`](Flush::sync) without holding the log, then pass it to [`Log::flushed`].
#[derive(Debug)]
pub struct Flush {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    shared: Arc<Shared>,
    scope: FlushScope,
    spare: Vec<SpareSpace>,
    /// The `.log` files to fsync.
    data: Vec<(PathBuf, Arc<dyn File>)>,
    indexes: Vec<(PathBuf, Arc<dyn File>)>,
    /// Base offsets of the rolled segments whose indexes become durable, ascending.
    finished: Vec<Offset>,
    /// The text of the epoch checkpoint, if it has changed.
    epochs: Option<String>,
    /// The counts of the transaction indexes, if a segment has rolled and they have changed.
    abort_counts: Option<AbortCounts>,
}

/// The `.log` file of a rolled segment with space reserved past its end.
#[derive(Debug)]
struct SpareSpace {
    path: PathBuf,
    file: Arc<dyn File>,
    /// The segment's size, bytes.
    size: u64,
}

impl Flush {
    /// Everything below this offset is durable afterwards.
    pub fn end_offset(&self) -> Offset {
        self.scope.end.next_offset
    }

    /// Stages *spare*, *data*, *indexes*, *epochs* and *names*. The last also fsyncs a new partition's topic id. Blocks
    /// on disk I/O.
    ///
    /// # Errors
    /// [`LogError::Io`]. A failed fsync cannot be retried, so it poisons the log. The next flush retries
    /// instead if only *spare* has failed, a file could not be opened for lack of descriptors, or the epochs
    /// found no space.
    pub fn sync(&self) -> Result<()> {
        self.sync_with(|file| file.sync_data())
    }

    /// As [`sync`](Self::sync), for a flush that no request waits for. Leaves the CPU to requests, and may take
    /// longer.
    ///
    /// # Errors
    /// As `sync`.
    pub fn sync_in_background(&self) -> Result<()> {
        // More than a rolled segment and the active one are a backlog, which must not grow.
        if self.data.len() > 2 { self.sync() } else { self.sync_with(|file| file.sync_data_in_background()) }
    }

    fn sync_with(&self, sync_data: fn(&dyn File) -> std::io::Result<()>) -> Result<()> {
        self.free_spare()?;

        self.sync_all(sync_data).inspect_err(|error| self.poison_unless_retriable(error))?;

        if let Some(counts) = &self.abort_counts {
            let gate = self.shared.gate.lock();
            // After a failure, the next change or start writes them.
            if self.scope.generation >= gate.generation {
                abort_counts::write(&*self.disk, &self.dir, counts);
            }
        }
        Ok(())
    }

    fn poison_unless_retriable(&self, error: &LogError) {
        if !is_retriable(error) {
            self.shared.poisoned.store(true, Ordering::Release);
        }
    }

    /// After a failed fsync, the kernel may have dropped the unwritten pages, and another fsync could succeed without
    /// them.
    fn check_unpoisoned(&self) -> Result<()> {
        if self.shared.poisoned.load(Ordering::Acquire) {
            return Err(LogError::Poisoned { dir: self.dir.clone() });
        }
        Ok(())
    }

    /// Stage *spare*. A truncation can make one of these segments active again, so it either waits on the gate
    /// or supersedes this flush.
    fn free_spare(&self) -> Result<()> {
        if self.spare.is_empty() {
            return Ok(());
        }

        let mut gate = self.shared.gate.lock();
        if self.scope.generation < gate.generation {
            return Ok(());
        }

        gate.trimmed = gate.trimmed.max(self.scope.number);
        for SpareSpace { path, file, size } in &self.spare {
            crate::segment::trim(&*self.disk, path, &**file, *size)?;
        }
        Ok(())
    }

    /// Stages *data*, *indexes*, *epochs* and *names*.
    fn sync_all(&self, sync_data: fn(&dyn File) -> std::io::Result<()>) -> Result<()> {
        self.check_unpoisoned()?;
        for (path, file) in self.data.iter().chain(&self.indexes) {
            let _syncing = self.shared.syncing.lock();
            self.check_unpoisoned()?;
            sync_data(&**file).context("syncing", path).inspect_err(|error| self.poison_unless_retriable(error))?;
        }
        if !self.scope.has_names() && !self.scope.has_parent() && self.epochs.is_none() {
            return Ok(());
        }

        // The remaining stages go by path, which a superseded flush must not touch. `Log::flushed` rejects it.
        let mut gate = self.shared.gate.lock();
        if self.scope.generation < gate.generation {
            return Ok(());
        }

        // A later flush may have overtaken this one, and its epochs must stay.
        if let Some(epochs) = &self.epochs
            && gate.newest <= self.scope.number
        {
            replace_file(&*self.disk, &self.dir.join(EPOCHS), epochs.as_bytes())?;
            gate.newest = self.scope.number;
        }

        if self.scope.has_parent() {
            partition_metadata::sync_if_exists(&*self.disk, &self.dir)?;
        }
        // A joint flush may have renamed newer epochs without having synced yet.
        if self.scope.has_names() || (self.epochs.is_some() && gate.newest > self.scope.number) {
            self.disk.sync_dir(&self.dir).context("syncing", &self.dir)?;
        }
        if self.scope.has_parent() {
            let parent = self.dir.parent().unwrap_or(std::path::Path::new("."));
            self.disk.sync_dir(parent).context("syncing", parent)?;
        }
        Ok(())
    }
}

/// Whether another flush can make up for a failed one. Each writes the epoch checkpoint anew.
fn is_retriable(error: &LogError) -> bool {
    let is_in_epochs = matches!(error, LogError::Io { path, .. } if path.file_stem() == Some(EPOCHS.as_ref()));
    error.is_out_of_files() || (error.is_disk_full() && is_in_epochs)
}

impl Log {
    /// Prepares a flush of all data below the log end offset and of the indexes of inactive segments. `None` if all are
    /// durable.
    ///
    /// # Errors
    /// [`LogError::Poisoned`], or a file can't be opened.
    pub fn begin_flush(&mut self) -> Result<Option<Flush>> {
        self.begin_flush_of(self.segments.len())
    }

    /// As [`begin_flush`](Self::begin_flush), but skips the active segment so that appends do not contend with the
    /// fsync.
    ///
    /// # Errors
    /// As [`begin_flush`](Self::begin_flush).
    pub fn begin_flush_of_finished(&mut self) -> Result<Option<Flush>> {
        self.begin_flush_of(self.segments.len() - 1)
    }

    /// Prepares a flush of the `count` oldest segments.
    fn begin_flush_of(&mut self, count: usize) -> Result<Option<Flush>> {
        self.writable()?;

        let with_data: Vec<usize> = (0..count).filter(|at| self.has_unsynced_data(*at)).collect();
        let finished: Vec<usize> = (0..count).filter(|at| self.has_unsynced_indexes(*at)).collect();
        if with_data.is_empty() && !self.flushes.has_unsynced_changes(self.epochs.version()) {
            return Ok(None);
        }

        self.flushes.set_rolled(false);
        let end = self.segments.get(count).map_or(self.end_boundary(), |next| Boundary::start_of(next.base_offset));
        let mut flush = self.new_flush(end);
        flush.finished = finished.iter().map(|at| self.segments[*at].base_offset).collect();
        if !finished.is_empty() {
            flush.abort_counts = self.changed_abort_counts();
        }

        let files = &self.files;
        for segment in with_data.into_iter().map(|at| &self.segments[at]) {
            flush.data.push((segment.path(files), Arc::clone(segment.file(files)?)));
        }
        for segment in finished.into_iter().map(|at| &self.segments[at]) {
            if segment.has_spare() {
                let path = segment.path(files);
                flush.spare.push(SpareSpace { path, file: Arc::clone(segment.file(files)?), size: segment.size });
            }
            flush.indexes.extend(segment.index_files(files)?);
        }
        Ok(Some(flush))
    }

    /// A flush without any segment file.
    fn new_flush(&mut self, end: Boundary) -> Flush {
        let scope = self.flushes.begin(end, self.epochs.version());
        self.flush_of(scope)
    }

    fn flush_of(&self, scope: FlushScope) -> Flush {
        Flush {
            disk: Arc::clone(&self.files.disk),
            dir: self.files.dir.clone(),
            shared: Arc::clone(&self.shared),
            scope,
            spare: Vec::new(),
            data: Vec::new(),
            indexes: Vec::new(),
            finished: Vec::new(),
            epochs: scope.has_epochs().then(|| self.epochs.format()),
            abort_counts: None,
        }
    }

    /// Whether the flush is of this log, and was not superseded.
    fn is_current(&self, flush: &Flush) -> bool {
        flush.scope.generation == self.flushes.generation() && Arc::ptr_eq(&flush.shared, &self.shared)
    }

    /// Whether the `.log` file of the segment at index `at` needs an fsync: it has unsynced batches or may have been
    /// trimmed since.
    pub(super) fn has_unsynced_data(&self, at: usize) -> bool {
        self.has_unsynced_indexes(at) || self.segment_end(at) > self.flushed_to()
    }

    /// Whether the segment is inactive and its index files are not durable.
    fn has_unsynced_indexes(&self, at: usize) -> bool {
        at + 1 < self.segments.len() && !self.segments[at].indexes_synced
    }

    /// Everything below this offset is durable in the segments, with its leader epochs.
    #[inline]
    pub fn flushed_to(&self) -> Offset {
        self.flushes.flushed_to()
    }

    /// Whether a segment was rolled since the last flush began. A flush fsyncs its indexes and lets the recovery point
    /// pass it.
    #[inline]
    pub fn needs_flush(&self) -> bool {
        self.flushes.has_rolled()
    }

    /// Records a completed flush and advances the recovery point. Returns false if the log was truncated meanwhile or
    /// is a different log. The caller must then flush again.
    pub fn flushed(&mut self, flush: Flush) -> bool {
        if !self.is_current(&flush) {
            return false;
        }

        self.flushes.complete(&flush.scope);
        self.restore_tag();
        for segment in &mut self.segments {
            if flush.finished.binary_search(&segment.base_offset).is_ok() {
                segment.flushed();
            }
        }
        if let Some(counts) = flush.abort_counts {
            self.saved_abort_counts = counts;
        }
        true
    }

    /// Makes everything below the log end offset durable and advances the recovery point.
    ///
    /// # Errors
    /// As [`begin_flush`](Self::begin_flush) and [`Flush::sync`].
    pub fn flush(&mut self) -> Result<()> {
        if let Some(flush) = self.begin_flush()? {
            flush.sync()?;
            self.flushed(flush);
        }
        Ok(())
    }

    /// Cancels the remaining writes of in-flight flushes, because the log is about to change under them.
    pub(super) fn supersede_flushes(&mut self) {
        self.shared.gate.lock().generation = self.flushes.supersede();
    }
}
