//! Reserves space and creates the next segment's files ahead of the appends, on another thread. Both can wait for the
//! disk, because the file system has to read its block bitmaps and inode tables.
//!
//! All of it is optional. An append that overtakes its preparation writes without a reservation, or creates the files
//! itself, and reports any real error.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use milena_io::{File, OpenMode, background};
use milena_types::Offset;

use super::Log;
use super::flush::Shared;
use crate::error::{IoContext, Result};
use crate::names::{INDEX, LOG, PartitionFiles, SNAPSHOT, TIME_INDEX};
use crate::segment::RESERVE_FROM;

/// Bounds for the space reserved past the end, bytes. Within them, the reservation equals the segment's size.
const MIN_RESERVE: u64 = 64 << 10;
const MAX_RESERVE: u64 = 64 << 20;
/// If a segment fills within this time, its successor is reserved in full, ms. A write waits for a reservation in the
/// same file, so this spares the busiest logs any wait, for at most two minutes' worth of space.
const FAST_SEGMENT_MS: i64 = 60_000;

const NEXT_LOG: &str = "next-log.deleted";
/// The empty files that become the next segment's, each with the suffix that it then gets. Startup removes them, also
/// Kafka's.
pub(super) const BLANKS: [(&str, &str); 4] = [
    ("next-snapshot.deleted", SNAPSHOT),
    (NEXT_LOG, LOG),
    ("next-index.deleted", INDEX),
    ("next-timeindex.deleted", TIME_INDEX),
];

/// Which preparations a log has asked for.
#[derive(Debug, Default)]
pub(super) struct Requested {
    /// The caller has yet to [begin](Log::begin_preparation) one.
    pending: bool,
    /// The active segment's successor was begun.
    next_segment: bool,
    /// One was begun since the log was last [idle](Log::release_reserved_if_idle).
    since_idle: bool,
}

/// Work ahead of a log's appends. [`Run`](Self::run) it without holding the log.
#[derive(Debug)]
pub struct Preparation {
    files: PartitionFiles,
    shared: Arc<Shared>,
    generation: u64,
    /// Number of flushes begun before it.
    flushes: u64,
    /// The active segment's file and the bytes to reserve in it.
    reserve: Option<(Arc<dyn File>, Range<u64>)>,
    /// The bytes to reserve for the next segment, if its files are due.
    next_segment: Option<u64>,
}

impl Preparation {
    /// The space that the preparation reserves, bytes.
    pub fn bytes(&self) -> u64 {
        self.reserve.as_ref().map_or(0, |(_, range)| range.end - range.start) + self.next_segment.unwrap_or(0)
    }

    /// Only creates the next segment's files.
    #[must_use]
    pub fn without_space(self) -> Self {
        Self { reserve: None, next_segment: self.next_segment.map(|_| 0), ..self }
    }

    /// Stages *reserve* and *blanks*. Blocks on disk I/O. Does nothing if the log was truncated, renamed or closed.
    pub fn run(self) {
        let gate = self.shared.gate.lock();
        if self.generation < gate.generation {
            return;
        }

        // A later flush may have freed the spare space of this segment for good.
        if let Some((file, range)) = self.reserve.as_ref().filter(|_| gate.trimmed <= self.flushes) {
            let _ = file.allocate(range.start, range.end - range.start);
        }

        // Once the blanks are published, only a roll may touch them.
        let published = self.shared.blanks.lock().is_some();
        if let Some(bytes) = self.next_segment.filter(|_| !published) {
            let reserved = self.create_blanks(bytes).ok();
            *self.shared.blanks.lock() = reserved;
        }
    }

    /// Creates the next segment's empty files. Returns the bytes that were reserved in the one for the `.log`.
    fn create_blanks(&self, mut bytes: u64) -> io::Result<u64> {
        for (name, suffix) in BLANKS {
            background::yield_if_due();
            let file = self.files.disk.open(&self.files.dir.join(name), OpenMode::Create)?;
            if suffix == LOG && bytes > 0 && file.allocate(0, bytes).is_err() {
                // A full disk needs the part that was reserved.
                file.truncate(0)?;
                bytes = 0;
            }
        }
        Ok(bytes)
    }
}

impl Log {
    /// Call after an append. If it returns true, have another thread [begin](Self::begin_preparation) a preparation.
    /// Returns false until then.
    #[inline]
    pub fn request_preparation(&mut self) -> bool {
        let due = self.active().size >= RESERVE_FROM
            && !self.requested.pending
            && (self.due_reservation().is_some() || self.is_next_segment_due());
        if due {
            self.requested.pending = true;
        }
        due
    }

    /// The preparation that is due, if any. `now_ms` is the wall clock, ms since 1970.
    pub fn begin_preparation(&mut self, now_ms: i64) -> Option<Preparation> {
        self.requested.pending = false;
        self.check_open().ok()?;
        self.requested.since_idle = true;

        let mut next_segment = None;
        if self.is_next_segment_due() {
            next_segment = Some(self.next_segment_reservation(now_ms));
            self.requested.next_segment = true;
        }
        let reserve = self.begin_reservation();
        if reserve.is_none() && next_segment.is_none() {
            return None;
        }

        Some(Preparation {
            files: self.files.clone(),
            shared: Arc::clone(&self.shared),
            generation: self.flushes.generation(),
            flushes: self.flushes.last_number(),
            reserve,
            next_segment,
        })
    }

    /// The active segment's file and the bytes that are due in it. The range counts as reserved from here on,
    /// so a reservation that fails is not retried.
    fn begin_reservation(&mut self) -> Option<(Arc<dyn File>, Range<u64>)> {
        let range = self.due_reservation()?;
        let active = self.segments.last_mut()?;
        active.tail_mut()?.reserved = range.end;

        let file = active.file(&self.files).ok()?;
        Some((Arc::clone(file), range))
    }

    /// Frees the space that preparations have reserved and appends have not used. It is not reserved again.
    ///
    /// # Errors
    /// [`LogError::Io`](crate::LogError::Io).
    pub fn release_reserved(&mut self) -> Result<()> {
        if self.check_open().is_err() {
            return Ok(());
        }

        if let Some(bytes) = self.shared.blanks.lock().as_mut().filter(|bytes| **bytes > 0) {
            let path = self.files.dir.join(NEXT_LOG);
            let file = self.files.disk.open(&path, OpenMode::Create).context("trimming", &path)?;
            file.truncate(0).context("trimming", &path)?;
            *bytes = 0;
        }

        self.active().free_ahead(&self.files)
    }

    /// As [`release_reserved`](Self::release_reserved), if no record is [recent](Self::recent_from). Does no
    /// I/O unless there was a preparation since the last time.
    ///
    /// # Errors
    /// As `release_reserved`.
    pub fn release_reserved_if_idle(&mut self) -> Result<()> {
        if self.recent_from() < self.log_end_offset || !self.requested.since_idle {
            return Ok(());
        }
        self.requested.since_idle = false;
        self.release_reserved()
    }

    /// The bytes to reserve in the active segment, once half of the last reservation is used.
    #[inline]
    fn due_reservation(&self) -> Option<Range<u64>> {
        let size = self.active().size;
        let from = self.active().tail()?.reserved.max(size);
        let ahead = size.clamp(MIN_RESERVE, MAX_RESERVE);
        let to = (size + ahead).min(self.config.segment_bytes);
        (size >= RESERVE_FROM && from < size + ahead / 2 && from < to).then_some(from..to)
    }

    /// Whether the active segment is close to `segment.bytes` or `segment.ms`.
    #[inline]
    fn is_next_segment_due(&self) -> bool {
        let active = self.active();
        let limit = self.config.segment_bytes;
        let Some(tail) = active.tail().filter(|_| active.size >= RESERVE_FROM && !self.requested.next_segment) else {
            return false;
        };

        let timestamps = active.known_newest().zip(tail.first_timestamp);
        let age = timestamps.map_or(0, |(newest, first)| newest.timestamp.saturating_sub(first));
        let is_nearly_full = active.size + (limit / 2).min(MAX_RESERVE) >= limit;
        is_nearly_full || age > self.max_segment_age() / 8 * 7
    }

    /// The bytes to reserve for the next segment: twice what this process has appended to the active one,
    /// within the bounds.
    fn next_segment_reservation(&self, now_ms: i64) -> u64 {
        let active = self.active();
        let appended = active.tail().map_or(0, |tail| active.size.saturating_sub(tail.first_position));
        let is_fast = now_ms.saturating_sub(self.active_since_ms) <= FAST_SEGMENT_MS;
        let max_bytes = if is_fast { u64::MAX } else { MAX_RESERVE };
        (2 * appended).clamp(MIN_RESERVE, max_bytes).min(self.config.segment_bytes)
    }

    /// Call before the blanks are removed.
    pub(super) fn forget_blanks(&mut self) {
        self.requested.next_segment = false;
        *self.shared.blanks.lock() = None;
    }

    /// Gives the blanks, if there are any, the names of the segment at `base_offset`. Returns the bytes that may be
    /// reserved in its `.log` file.
    pub(super) fn use_blanks(&mut self, base_offset: Offset) -> u64 {
        self.requested.next_segment = false;
        let mut blanks = self.shared.blanks.lock();
        let Some(reserved) = blanks.take() else { return 0 };

        for (name, suffix) in BLANKS {
            // A durable snapshot stays. The roll creates any file that is missing.
            if suffix != SNAPSHOT || self.synced_snapshot != Some(base_offset) {
                let blank = self.files.dir.join(name);
                let _ = self.files.disk.rename(&blank, &self.files.segment_file(base_offset, suffix));
            }
        }
        reserved
    }
}
