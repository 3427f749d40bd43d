//! Timestamp lookup: the time index gives a position, a header scan finds the batch, and only that batch is decoded. A
//! lookup reads from disk and decompresses, so it may be slow.

use milena_io::FileExt;
use milena_records::{AnyBatch, Decompressor};
use milena_types::{LeaderEpoch, Offset};

use super::{Log, LogView, Segment};
use crate::error::{IoContext, LogError, Result};
use crate::scan::Header;

/// A record found by its timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimestampOffset {
    /// The record's timestamp, ms since 1970.
    pub timestamp: i64,
    /// The record's offset.
    pub offset: Offset,
    /// Leader epoch of its batch, if it has one.
    pub leader_epoch: Option<LeaderEpoch>,
}

impl Log {
    /// Runs [`LogView::offset_for_timestamp`] on the current log.
    ///
    /// # Errors
    /// As [`LogView::offset_for_timestamp`].
    pub fn offset_for_timestamp(
        &self,
        timestamp: i64,
        decompressor: &mut Decompressor,
    ) -> Result<Option<TimestampOffset>> {
        self.view_since(Some(timestamp)).offset_for_timestamp(timestamp, decompressor)
    }

    /// Runs [`LogView::max_timestamp_offset`] on the current log.
    ///
    /// # Errors
    /// As [`LogView::max_timestamp_offset`].
    pub fn max_timestamp_offset(&self, decompressor: &mut Decompressor) -> Result<Option<TimestampOffset>> {
        self.view_since(None).max_timestamp_offset(decompressor)
    }
}

impl LogView {
    /// The first record between log start and log end whose timestamp is `timestamp` (ms since 1970) or later.
    ///
    /// # Errors
    /// [`LogError::Io`]; [`LogError::Corrupt`] when the batch can't be read, [`LogError::BadRecord`] when a
    /// record in it can't.
    pub fn offset_for_timestamp(
        &self,
        timestamp: i64,
        decompressor: &mut Decompressor,
    ) -> Result<Option<TimestampOffset>> {
        for segment in &self.segments {
            if segment.size == 0 || self.largest_timestamp(segment)? < timestamp {
                continue;
            }
            if let Some(found) = self.first_in(segment, timestamp, decompressor)? {
                return Ok(Some(found));
            }
            // As in Kafka: the requested record may be one without a timestamp, and a later offset would skip it.
            if segment.newest(&self.files)?.timestamp < 0 && self.has_records(segment)? {
                break;
            }
        }
        Ok(None)
    }

    /// A mirror's segment may have nothing but the empty batches that cover a gap.
    fn has_records(&self, segment: &Segment) -> Result<bool> {
        let mut scan = segment.scan(&self.files, 0)?;
        while let Some(header) = segment.next_header(&self.files, &mut scan)? {
            if header.is_legacy() || header.count > 0 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The largest timestamp of a segment, ms since 1970. Without one, as in format 0, it is the modification
    /// time of the file.
    pub(super) fn largest_timestamp(&self, segment: &Segment) -> Result<i64> {
        let newest = segment.newest(&self.files)?.timestamp;
        if newest >= 0 {
            return Ok(newest);
        }
        segment.written_ms(&self.files)
    }

    /// The first record of a segment, from the log start offset on, whose timestamp is `timestamp` or later.
    fn first_in(
        &self,
        segment: &Segment,
        timestamp: i64,
        decompressor: &mut Decompressor,
    ) -> Result<Option<TimestampOffset>> {
        // A time index entry has the largest timestamp so far, so no batch before its own can match.
        let files = &self.files;
        let entry = segment.indexes(files)?.times.last_where(files, |entry| entry.timestamp <= timestamp)?;
        let from = entry.map_or(segment.base_offset, |entry| entry.offset).max(self.local_log_start_offset);
        let Some(first) = segment.locate(files, from)? else { return Ok(None) };

        let mut scan = segment.scan(files, first.position)?;
        while let Some(header) = segment.next_header(files, &mut scan)? {
            if header.max_timestamp < timestamp {
                continue;
            }
            // The batch may still have no match, if the log start offset lies inside it.
            let matches = |time: i64, offset: Offset| time >= timestamp && offset >= self.local_log_start_offset;
            if let Some(found) = self.record_in(segment, &header, decompressor, matches)? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// The first record with the largest timestamp, up to the log end. If no record has a timestamp, returns the first
    /// record provided that its timestamp is -1. As in Kafka, includes records below the log start offset and excludes
    /// message format 0.
    ///
    /// # Errors
    /// As [`offset_for_timestamp`](Self::offset_for_timestamp).
    pub fn max_timestamp_offset(&self, decompressor: &mut Decompressor) -> Result<Option<TimestampOffset>> {
        let mut largest: Option<(&Segment, crate::index::TimeEntry)> = None;
        for segment in self.segments.iter().filter(|segment| segment.size > 0) {
            let newest = segment.newest(&self.files)?;
            if largest.is_none_or(|(_, largest)| newest.timestamp > largest.timestamp) {
                largest = Some((segment, newest));
            }
        }

        let Some((segment, newest)) = largest else { return Ok(None) };
        let Some(header) = segment.locate(&self.files, newest.offset)? else { return Ok(None) };
        let matches = |time: i64, _| header.magic > 0 && time == header.max_timestamp;
        self.record_in(segment, &header, decompressor, matches)
    }

    /// The first record of a batch whose timestamp and offset satisfy `matches`.
    fn record_in(
        &self,
        segment: &Segment,
        header: &Header,
        decompressor: &mut Decompressor,
        matches: impl Fn(i64, Offset) -> bool,
    ) -> Result<Option<TimestampOffset>> {
        let path = segment.path(&self.files);
        let file = segment.file(&self.files)?;

        let mut found = None;
        let mut visit = |timestamp, offset| {
            if found.is_none() && matches(timestamp, Offset(offset)) {
                found = Some(TimestampOffset { timestamp, offset: Offset(offset), leader_epoch: header.leader_epoch });
            }
        };
        let mut search = || {
            decompressor.reserve(header.size as usize);
            let mut bytes = vec![0; header.size as usize];
            file.read_exact_at(&mut bytes, header.position).context("reading", &path)?;
            let walked = AnyBatch::first(&bytes)?.each_timestamp(decompressor, &mut visit);
            walked.map_err(|reason| LogError::BadRecord { path: path.clone(), position: header.position, reason })
        };
        let searched = search();
        decompressor.release();

        // What follows the match does not matter.
        if found.is_some() { Ok(found) } else { searched.map(|()| None) }
    }
}
