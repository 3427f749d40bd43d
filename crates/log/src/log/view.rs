//! Reads the log without holding its lock, so that slow disk reads do not block other operations.

use std::sync::Arc;

use milena_types::Offset;
use parking_lot::{Mutex, MutexGuard};

use super::{Log, Segment, Slice, segment_at, transactions};
use crate::aborted::AbortedTxn;
use crate::config::LogConfig;
use crate::error::Result;
use crate::index::Index;
use crate::names::PartitionFiles;

/// Attempts at an optimistic read before falling back to holding the lock.
const MAX_OPTIMISTIC_READS: usize = 4;
/// Segments in a read view. A read needs more only if compaction has emptied this many in a row.
const MAX_SEGMENTS: usize = 8;

/// A snapshot of some of a log's segments, usable without the log or its lock. After use, [`Log::is_intact`] checks
/// whether its results are still valid.
#[derive(Debug)]
pub struct LogView {
    pub(super) files: PartitionFiles,
    pub(super) segments: Vec<Segment>,
    pub(super) log_start_offset: Offset,
    pub(super) local_log_start_offset: Offset,
    /// Exclusive end offset of these segments.
    pub(super) end_offset: Offset,
    pub(super) config: Arc<LogConfig>,
    /// Transaction indexes of later segments. Filled only for views that need them.
    later_aborted: Vec<Index<AbortedTxn>>,
    generation: u64,
    /// The log's count of directory changes, which increases whenever segment files are created, replaced or
    /// removed.
    names: u64,
}

impl Log {
    /// A view for finding `timestamp` or later; `None` for any timestamp. Does no I/O.
    pub fn view_since(&self, timestamp: Option<i64>) -> LogView {
        // A segment stays in the view if its largest timestamp is not loaded yet. So does one without
        // timestamps, which the lookup judges by its file's modification time.
        let min = timestamp.unwrap_or(i64::MIN);
        let may_have = |segment: &&Segment| {
            segment.size > 0
                && segment.known_newest().is_none_or(|newest| newest.timestamp >= min || newest.timestamp < 0)
        };
        self.view(self.segments.iter().filter(may_have).cloned().collect(), self.log_end_offset)
    }

    /// A view for reading from `offset` on. Does no I/O.
    pub fn view_from(&self, offset: Offset) -> LogView {
        let from = self.segment_at(offset);
        let to = self.segments.len().min(from + MAX_SEGMENTS);
        self.view(self.segments[from..to].to_vec(), self.segment_end(to - 1))
    }

    /// A view of all segments. Does no I/O.
    pub fn view_of_all(&self) -> LogView {
        self.view(self.segments.clone(), self.log_end_offset)
    }

    /// A view of the inactive segments that start below `end`. Does no I/O.
    pub(crate) fn view_below(&self, end: Offset) -> LogView {
        let finished = self.finished_segments();
        let count = finished.partition_point(|segment| segment.base_offset < end);
        self.view(finished[..count].to_vec(), self.segments[count].base_offset)
    }

    /// A view of the aborted transactions whose markers are in the segment of `offset` or later. Does no I/O.
    pub fn view_of_aborted_from(&self, offset: Offset) -> LogView {
        let mut view = self.view(Vec::new(), self.log_end_offset);
        let segments = &self.segments[self.segment_at(offset)..];
        view.later_aborted = segments.iter().filter_map(Segment::aborted).cloned().collect();
        view
    }

    /// As [`view_from`](Self::view_from), for `read_committed` fetches: includes the [aborted
    /// transactions](LogView::aborted_transactions).
    pub fn view_of_committed_from(&self, offset: Offset) -> LogView {
        let mut view = self.view_from(offset);
        let later = &self.segments[self.segment_at(offset) + view.segments.len()..];
        view.later_aborted = later.iter().filter_map(Segment::aborted).cloned().collect();
        view
    }

    fn view(&self, segments: Vec<Segment>, end_offset: Offset) -> LogView {
        LogView {
            files: self.files.clone(),
            segments,
            log_start_offset: self.log_start_offset,
            local_log_start_offset: self.local_log_start_offset(),
            end_offset,
            config: Arc::clone(&self.config),
            later_aborted: Vec::new(),
            generation: self.flushes.generation(),
            names: self.flushes.names_version(),
        }
    }

    /// Whether the view is still valid. If so, caches the files and indexes that it loaded. If segments were added or
    /// removed meanwhile, or a hole was found, the view's result or error may be stale.
    pub fn is_intact(&self, view: &LogView) -> bool {
        let is_unchanged = view.generation == self.flushes.generation() && view.names == self.flushes.names_version();
        if !is_unchanged || view.files.dir != self.files.dir {
            return false;
        }

        for old in &view.segments {
            let at = self.segments.binary_search_by_key(&old.base_offset, |segment| segment.base_offset);
            let now = &self.segments[at.expect("segments do not go without a change of names")];
            if now.holes() != old.holes() {
                return false;
            }
            // If the segment has grown, the view's indexes and largest timestamp lack the new batches.
            if now.size == old.size {
                now.cache_from(old);
            }
            now.open_like(old, &self.files);
        }
        true
    }
}

/// Runs `read` on a view without holding the log's lock, and retries if the segments change meanwhile. After repeated
/// conflicts, runs it under the lock. Returns the result with a guard for the log that it is valid for.
pub fn read_optimistically<T>(
    log: &Mutex<Log>,
    view: impl Fn(&Log) -> LogView,
    mut read: impl FnMut(&LogView) -> T,
) -> (T, MutexGuard<'_, Log>) {
    for _ in 0..MAX_OPTIMISTIC_READS {
        // The lock is released at the end of this statement.
        let view = view(&log.lock());
        let found = read(&view);

        let log = log.lock();
        if log.is_intact(&view) {
            return (found, log);
        }
    }

    let log = log.lock();
    let found = read(&view(&log));
    (found, log)
}

impl LogView {
    /// The base offset, the size and the largest timestamp of each segment. May read time indexes.
    pub fn describe_segments(&self) -> Vec<(Offset, u64, Option<i64>)> {
        let newest = |segment: &Segment| segment.newest(&self.files).ok().map(|it| it.timestamp).filter(|ms| *ms >= 0);
        self.segments.iter().map(|segment| (segment.base_offset, segment.size, newest(segment))).collect()
    }

    /// As [`Log::written_ms`].
    ///
    /// # Errors
    /// The same.
    pub fn written_ms(&self, offset: Offset) -> Result<i64> {
        self.segments[segment_at(&self.segments, offset)].written_ms(&self.files)
    }

    /// As [`Log::aborted_transactions`], for a slice read from this view.
    ///
    /// # Errors
    /// As [`Log::aborted_transactions`].
    pub fn aborted_transactions(&self, offset: Offset, slice: &Slice, end_offset: Offset) -> Result<Vec<AbortedTxn>> {
        let at = segment_at(&self.segments, slice.segment);
        transactions::collect_aborted_txns(
            &self.files,
            &self.segments[at],
            self.segment_end(at),
            self.aborted_from(at),
            slice,
            offset..end_offset,
        )
    }

    /// The transaction indexes of the segment at index `at` and of all later ones.
    pub(super) fn aborted_from(&self, at: usize) -> impl Iterator<Item = &Index<AbortedTxn>> {
        self.segments[at..].iter().filter_map(Segment::aborted).chain(&self.later_aborted)
    }

    /// The aborted transactions that overlap an offset range, and possibly others. Requires
    /// [`Log::view_of_aborted_from`].
    ///
    /// # Errors
    /// As [`Log::aborted_transactions`].
    pub fn aborted_between(&self, start: Offset, end: Offset) -> Result<Vec<AbortedTxn>> {
        let mut found = Vec::new();
        for aborted in &self.later_aborted {
            let may_have_more = aborted.collect(&self.files, start, end, &mut found)?;
            if !may_have_more {
                break;
            }
        }
        Ok(found)
    }

    /// Exclusive end offset of the segment at index `at`.
    pub(super) fn segment_end(&self, at: usize) -> Offset {
        self.segments.get(at + 1).map_or(self.end_offset, |next| next.base_offset)
    }
}
