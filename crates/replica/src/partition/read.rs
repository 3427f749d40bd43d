//! Locates the records for a read. Lookups that may touch the disk run on a view of the log, without its lock. A view
//! does not have all segments, so a miss falls back to the log.
//!
//! Recent records were verified on arrival, and are located in the page cache. Any others, and those whose lookup needs
//! the disk after all, are verified before they are returned.

#[cfg(test)]
mod tests;

use std::ops::Range;

use milena_io::{CachedOnly, Guess};
use milena_log::{AbortedTxn, Log, LogError, LogView, Slice, TailBudget};
use milena_types::Offset;
use parking_lot::MutexGuard;

use super::Partition;
use crate::checks::Check;

/// Limit on the lookups of one read. A lookup is repeated if its check has found damage, which the next one avoids.
const MAX_LOOKUPS: usize = 4;

/// Which records a reader may see.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Isolation {
    /// Every record, for a follower.
    LogEnd,
    /// Every record, for another replica's repair. The read passes no gap that may be a loss.
    Repair,
    /// The records below the high watermark.
    Uncommitted,
    /// The records before the first open transaction.
    Committed,
}

/// The location of the requested records.
pub struct FetchedSlice {
    /// The file and the byte range in it.
    pub slice: Slice,
    /// The aborted transactions among them, for [`Isolation::Committed`].
    pub aborted: Vec<AbortedTxn>,
}

/// The parameters of a read.
#[derive(Clone, Copy)]
struct ReadParams {
    offset: Offset,
    max_bytes: usize,
    /// The exclusive upper bound on offsets.
    end: Offset,
    at_least_one: bool,
    isolation: Isolation,
}

impl ReadParams {
    /// Locates the records in a log or a log view.
    #[inline(always)]
    fn find_in<L>(
        &self,
        log: &L,
        read: impl FnOnce(&L, Offset, usize, Offset, bool) -> Result<Option<Slice>, LogError>,
        aborted: impl FnOnce(&L, Offset, &Slice, Offset) -> Result<Vec<AbortedTxn>, LogError>,
    ) -> Result<Option<FetchedSlice>, LogError> {
        let Some(slice) = read(log, self.offset, self.max_bytes, self.end, self.at_least_one)? else { return Ok(None) };
        let aborted = match self.isolation {
            Isolation::LogEnd | Isolation::Repair | Isolation::Uncommitted => Vec::new(),
            Isolation::Committed => aborted(log, self.offset, &slice, self.end)?,
        };
        Ok(Some(FetchedSlice { slice, aborted }))
    }

    /// Locates recent records. No read waits for the disk, so the lock is held only briefly.
    #[inline(always)]
    fn find_cached(&self, partition: &Partition) -> Result<Option<FetchedSlice>, LogError> {
        let cached_only = CachedOnly::begin(Guess::Cached);
        let found = self.find_in(&*partition.log.lock(), Log::read, Log::aborted_transactions);
        if cached_only.has_missed() { Err(LogError::NotCached) } else { found }
    }

    /// Locates any records.
    fn find(&self, partition: &Partition) -> Result<Option<FetchedSlice>, LogError> {
        match partition.is_recent(self.offset).then(|| self.find_cached(partition)) {
            None | Some(Err(LogError::NotCached)) => self.find_verified(partition),
            Some(found) => found,
        }
    }

    /// Locates records that are not recent, and verifies them.
    #[inline(never)]
    fn find_verified(mut self, partition: &Partition) -> Result<Option<FetchedSlice>, LogError> {
        let offset = self.offset;
        for _ in 0..MAX_LOOKUPS {
            let (found, log) = self.find_on_disk(partition);
            let slice = match &found {
                Ok(Some(found)) => Some(&found.slice),
                // A damaged header can make the first batch seem to lie beyond the end.
                Ok(None) if self.at_least_one && offset < self.end => None,
                Err(LogError::Corrupt { .. }) => None,
                Ok(None) | Err(_) => return found,
            };
            let check = log.begin_read_check(offset..self.end, slice);
            drop(log);

            if partition.repair().confirm_read(check)? {
                return found;
            }
            self.end = partition.repair().readable_end(offset, self.end, self.isolation)?;
        }
        Err(LogError::Damaged { offset })
    }

    /// Also returns the locked log that the result is valid for.
    fn find_on_disk<'p>(
        &self,
        partition: &'p Partition,
    ) -> (Result<Option<FetchedSlice>, LogError>, MutexGuard<'p, Log>) {
        let view = |log: &Log| match self.isolation {
            Isolation::LogEnd | Isolation::Repair | Isolation::Uncommitted => log.view_from(self.offset),
            Isolation::Committed => log.view_of_committed_from(self.offset),
        };
        let (mut found, log) = partition
            .read_optimistically(view, |view| self.find_in(view, LogView::read, LogView::aborted_transactions));

        if matches!(found, Ok(None)) {
            found = self.find_in(&*log, Log::read, Log::aborted_transactions);
        }
        if let Ok(Some(found)) = &mut found {
            found.slice.cold = true;
        }
        (found, log)
    }
}

impl Partition {
    /// Locates the records from `offset` on that are visible under `isolation`; `None` when there are none. Unless they
    /// are [recent](Self::is_recent) and cached, this verifies them and blocks on disk I/O, without the log's lock. They end
    /// before any damage.
    ///
    /// # Errors
    /// [`LogError::OffsetOutOfRange`] outside of the log. In damage, [`LogError::Damaged`] while it may be repaired,
    /// and otherwise [`LogError::Corrupt`].
    #[inline]
    pub fn read(
        &self,
        offset: Offset,
        max_bytes: usize,
        at_least_one: bool,
        isolation: Isolation,
    ) -> Result<Option<FetchedSlice>, LogError> {
        self.read_range(offset..self.readable_to(isolation), max_bytes, at_least_one, isolation)
    }

    /// As [`read`](Self::read), for a part of the visible records.
    ///
    /// # Errors
    /// The same.
    #[inline]
    pub fn read_range(
        &self,
        offsets: Range<Offset>,
        max_bytes: usize,
        at_least_one: bool,
        isolation: Isolation,
    ) -> Result<Option<FetchedSlice>, LogError> {
        self.read_range_as(true, offsets, max_bytes, at_least_one, isolation)
    }

    /// As [`read_range`](Self::read_range) if it `may_block`. Otherwise the caller has found the records
    /// [recent](Self::is_recent), and they are not verified even if they have aged since.
    ///
    /// # Errors
    /// The same, and [`LogError::NotCached`] unless it `may_block`.
    pub fn read_range_as(
        &self,
        may_block: bool,
        Range { start: offset, end }: Range<Offset>,
        max_bytes: usize,
        at_least_one: bool,
        isolation: Isolation,
    ) -> Result<Option<FetchedSlice>, LogError> {
        self.check_online()?;
        let repair = self.repair();
        let end = repair.readable_end(offset, end, isolation)?;

        let params = ReadParams { offset, max_bytes, end, at_least_one, isolation };
        let found = if may_block { params.find(self) } else { params.find_cached(self) };
        let mut found = found.map_err(|error| repair.read_error(offset, error))?;

        // The read has skipped offsets. Unless compaction explains the gap, the log may be damaged.
        if let Some(FetchedSlice { slice, .. }) = &mut found
            && let Some(missing) = &slice.missing
        {
            let is_compacted = self.compaction().may_be_compacted(&self.log(), missing.from);
            if is_compacted {
                slice.missing = None;
            } else {
                repair.request_check(Check::Read(offset, 0));
                // With replication factor 1, no damage is recorded. The reader retries until the range is left to the
                // remote tier.
                if offset < slice.segment && !repair.has_peers() && self.log().may_be_copied(offset) {
                    return Err(LogError::Damaged { offset });
                }
                tracing::warn!(partition = %self, "{missing}");
            }
        }
        Ok(found)
    }

    /// Locates the records from `offset` up to `end` (exclusive), committed or not; `None` when there are none. May
    /// block on disk I/O, without the log's lock.
    ///
    /// # Errors
    /// [`LogError::OffsetOutOfRange`] outside of the log; a damaged file.
    pub fn read_written(&self, offset: Offset, max_bytes: usize, end: Offset) -> Result<Option<Slice>, LogError> {
        let isolation = Isolation::LogEnd;
        let end = self.repair().readable_end(offset, end, isolation)?;

        let found = ReadParams { offset, max_bytes, end, at_least_one: true, isolation }.find(self)?;
        Ok(found.map(|found| found.slice))
    }

    /// Copies a slice from the log's tail cache into a buffer of its length. Returns false if it must be read from its file.
    /// A follower's read passes a `budget`, from which the next appends may be cached.
    #[inline]
    pub fn copy_cached(&self, slice: &Slice, buffer: &mut [u8], budget: Option<&TailBudget>) -> bool {
        if !self.repair().has_peers() {
            return false;
        }

        // Reading the file is cheaper than waiting for an append.
        let Some(mut log) = self.log_mutex().try_lock() else { return false };
        if let Some(bytes) = log.cached_bytes(slice) {
            buffer.copy_from_slice(bytes);
            return true;
        }

        if let Some(budget) = budget {
            log.cache_tail_after(slice, budget);
        }
        false
    }

    /// Offset after the last record that a reader may see.
    #[inline]
    pub fn readable_to(&self, isolation: Isolation) -> Offset {
        match isolation {
            Isolation::LogEnd | Isolation::Repair => self.log_end_offset(),
            Isolation::Uncommitted => self.high_watermark(),
            Isolation::Committed => self.last_stable_offset(),
        }
    }

    /// Whether `offset` is between the local log start offset and the log end offset, inclusive.
    #[inline]
    pub fn reaches(&self, offset: Offset) -> bool {
        (self.local_log_start_offset()..=self.log_end_offset()).contains(&offset)
    }

    /// Whether the record at `offset` is only in tiered storage.
    pub fn is_remote(&self, offset: Offset) -> bool {
        // The log start offset rises first, so in this order no deleted record counts as remote.
        offset < self.local_log_start_offset() && offset >= self.log_start_offset()
    }

    /// Whether any record is only in tiered storage.
    pub fn has_remote_records(&self) -> bool {
        self.is_remote(self.local_log_start_offset() - 1)
    }

    /// Whether a read from `offset` needs no check, and so may be tried in the page cache.
    #[inline]
    pub fn is_recent(&self, offset: Offset) -> bool {
        let old = self.local_log_start_offset()..self.offsets.recent_from().min(self.log_end_offset());
        !old.contains(&offset)
    }

    /// See [`Log::age_recent`].
    pub fn age_recent(&self) {
        let mut log = self.log.lock();
        log.age_recent();
        self.offsets.publish_end(&log);

        if !self.is_retired() {
            let released = log.release_reserved_if_idle();
            drop(log);
            if let Err(error) = released {
                self.note_error(&error);
            }
        }
    }

    /// Runs a lookup that may block on disk I/O, without the log's lock where possible. See [`milena_log::read_optimistically`].
    pub fn read_view<T>(&self, view: impl Fn(&Log) -> LogView, read: impl FnMut(&LogView) -> T) -> T {
        self.read_optimistically(view, read).0
    }

    /// As [`read_view`](Self::read_view), and returns the locked log that the result is valid for.
    pub(crate) fn read_optimistically<T>(
        &self,
        view: impl Fn(&Log) -> LogView,
        read: impl FnMut(&LogView) -> T,
    ) -> (T, MutexGuard<'_, Log>) {
        // The partition becomes active before the read, which may hang, and again afterwards, because the caller may
        // change the log.
        self.log.note_use();
        let found = milena_log::read_optimistically(self.log_mutex(), view, read);
        self.log.note_use();
        found
    }
}
