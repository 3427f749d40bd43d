//! Verifies one segment's batches and, in the same scan, its indexes.

use std::path::Path;

use milena_io::{File, OpenMode};
use milena_records::BATCH_OVERHEAD;
use milena_types::{LeaderEpoch, Offset};

use super::cursor::Cursor;
use super::{BrokerCondition, Partition, Verified};
use crate::aborted::AbortedTxn;
use crate::directory::METADATA_PARTITION;
use crate::error::{IoContext, Result};
use crate::index::{IndexEntry, OffsetEntry, TimeEntry};
use crate::names::{LOG, SWAP, TXN_INDEX, segment_name};
use crate::scan::{Header, Window, check_batch, end_transaction, peek_base_offset};
use crate::text::counted;

/// Bytes between progress reports.
const STEP: u64 = 4 << 20;

/// The result of verifying a segment.
pub(super) struct Checked {
    pub(super) verified: Verified,
    /// Offset after the last valid batch; the base offset if there is none.
    pub(super) next_offset: Offset,
}

/// The state of a segment scan.
struct SegmentScan {
    base: Offset,
    offsets: Option<Cursor<OffsetEntry>>,
    times: Option<Cursor<TimeEntry>>,
    aborted: Option<Cursor<AbortedTxn>>,
    newest: TimeEntry,
    next_offset: Offset,
    position: u64,
    batches: u64,
    /// A batch of format 2 was seen.
    has_record_batches: bool,
    /// The last epoch reported as a mismatch.
    reported_epoch: Option<LeaderEpoch>,
}

impl SegmentScan {
    /// Skips the index entries of unreadable data without reporting them.
    fn skip_entries(&mut self, position: u64, last_offset: Offset) {
        if let Some(cursor) = &mut self.offsets {
            cursor.skip_while(|entry| entry.position <= position);
        }
        if let Some(cursor) = &mut self.times {
            cursor.skip_while(|entry| entry.offset <= last_offset);
        }
        if let Some(cursor) = &mut self.aborted {
            cursor.skip_while(|entry| entry.last_offset <= last_offset);
        }
    }
}

/// Why the offsets of an otherwise valid batch are wrong, if they are. The CRC does not cover the base offset. `following`
/// is the next batch's base offset and `next` the next segment's.
fn misplaced(scan: &SegmentScan, batch: &Header, following: Option<Offset>, next: Option<Offset>) -> Option<String> {
    let base = batch.base_offset;
    let last = batch.last_offset;
    let min = scan.next_offset;
    if base < min {
        return Some(format!("base offset {base} is below the minimum of {min}"));
    }
    if last.saturating_since(scan.base) > i64::from(i32::MAX) {
        return Some(format!("last offset {last} is too far from the segment's base"));
    }
    if let Some(next) = next.filter(|next| last >= *next) {
        return Some(format!("last offset {last} where the next segment begins at {next}"));
    }

    // If this batch follows without a gap, the next batch is the wrong one.
    let following = following.filter(|following| base > min && (min + 1..=last).contains(following))?;
    Some(format!("last offset {last} where the next batch begins at {following}"))
}

impl Partition<'_> {
    /// Checks the segment that starts at `base`. `next` is the next segment's base offset.
    pub(super) fn segment(&mut self, base: Offset, next: Option<Offset>, is_last: bool) -> Checked {
        let path = self.files.segment_file(base, LOG);

        // Read the indexes first, because entries are written after the batches they point to.
        let mut scan = SegmentScan {
            base,
            offsets: self.index(base, is_last, |a: &OffsetEntry, b| a.offset < b.offset && a.position < b.position),
            times: self.index(base, is_last, |a: &TimeEntry, b| a.timestamp < b.timestamp && a.offset <= b.offset),
            aborted: self.index(base, is_last, |a: &AbortedTxn, b| a.last_offset < b.last_offset),
            newest: TimeEntry { timestamp: -1, offset: base },
            next_offset: base,
            position: 0,
            batches: 0,
            has_record_batches: false,
            reported_epoch: None,
        };

        match self.scan_batches(&path, &mut scan, next, is_last) {
            Err(error) => self.failed(&path, &error),
            Ok(true) => self.check_trailing_entries(&scan, is_last),
            // After an early stop, the remaining index entries may belong to the batches that were not read.
            Ok(false) => {}
        }

        let verified = Verified { partitions: 0, segments: 1, batches: scan.batches, bytes: scan.position };
        Checked { verified, next_offset: scan.next_offset }
    }

    /// Whether the next startup recovers this segment anyway, so that index faults are not problems.
    fn will_be_recovered(&self, is_last: bool) -> bool {
        is_last && self.condition == BrokerCondition::Crashed
    }

    /// Whether a recovery that accepts the resume point skips the next batch.
    fn is_below_resume_point(&self, scan: &SegmentScan) -> bool {
        self.resume_offset.is_some_and(|offset| scan.next_offset < offset)
    }

    /// Reads an index of the segment at `base`, and reports the faults that show without the batches.
    fn index<E: IndexEntry>(
        &mut self,
        base: Offset,
        is_last: bool,
        follows: impl Fn(&E, &E) -> bool,
    ) -> Option<Cursor<E>> {
        // Compaction gives the `.log` file its final name before the indexes.
        let has_swap = |suffix| self.names.binary_search(&(segment_name(base, suffix) + SWAP)).is_ok();
        let pending = if has_swap(E::SUFFIX) && !has_swap(LOG) { SWAP } else { "" };
        let path = self.files.dir.join(segment_name(base, E::SUFFIX) + pending);

        let will_be_recovered = self.will_be_recovered(is_last);
        match Cursor::read(&*self.files.disk, &path, base, follows) {
            Err(error) => self.failed(&path, &error),
            // An empty segment may have no indexes yet, and the transaction index is optional.
            Ok(None) if is_last || E::SUFFIX == TXN_INDEX => {}
            Ok(None) => self.problem(&path, None, "is missing".to_owned()),
            Ok(Some((cursor, fault))) => {
                if let Some((position, description)) = fault {
                    self.found(&path, Some(position), !will_be_recovered, description);
                }

                // A clean shutdown trims the padding, except in the metadata log.
                let is_metadata = self.files.dir.file_name().is_some_and(|name| name == METADATA_PARTITION);
                if self.condition == BrokerCondition::Stopped && cursor.reserved > 0 && !is_metadata {
                    let position = Some(cursor.end());
                    self.problem(&path, position, format!("{} bytes of zeros after the entries", cursor.reserved));
                }
                return Some(cursor);
            }
        }
        None
    }

    /// Scans the batches. Returns false if it had to stop early.
    fn scan_batches(
        &mut self,
        path: &Path,
        scan: &mut SegmentScan,
        next: Option<Offset>,
        is_last: bool,
    ) -> Result<bool> {
        let file = self.files.disk.open(path, OpenMode::Read).context("opening", path)?;
        let size = file.len().context("checking the size of", path)?;
        let mut window = Window::new(&*file, size);

        let mut reported = 0;
        while scan.position < size {
            match check_batch(&mut window, scan.position, size).context("reading", path)? {
                Ok(batch) => {
                    let following = peek_base_offset(&mut window, batch.end(), size).context("reading", path)?;
                    match misplaced(scan, &batch, following, next) {
                        Some(description) => self.misplaced_batch(path, scan, &batch, is_last, &description),
                        None => {
                            self.transaction(scan, &batch, &mut window, is_last).context("reading", path)?;
                            self.aborted_entries(scan, &batch, &mut window, is_last).context("reading", path)?;
                            self.batch(path, scan, &batch, is_last);
                        }
                    }
                }
                Err(reason) => match self.bad_batch(path, &*file, scan, size, is_last, reason)? {
                    Some(next) => scan.position = next,
                    None => {
                        self.report.progress(size - reported);
                        return Ok(false);
                    }
                },
            }

            if scan.position - reported >= STEP {
                self.report.progress(scan.position - reported);
                reported = scan.position;
            }
        }

        self.report.progress(size - reported);
        Ok(true)
    }

    /// Reports an invalid batch: a torn end of the last segment, or corruption. Returns the next batch's position, if
    /// known.
    fn bad_batch(
        &mut self,
        path: &Path,
        file: &dyn File,
        scan: &mut SegmentScan,
        size: u64,
        is_last: bool,
        reason: String,
    ) -> Result<Option<u64>> {
        // The batch may have been a marker, so it is unknown which transactions are still open.
        self.in_transaction.clear();

        // Unless the end is torn, a plausible header gives the position of the next batch.
        let torn = is_last && is_torn(file, scan.position, size).context("reading", path)?;
        let following = counted(size - scan.position, "byte", "bytes");
        let mut bytes = [0; BATCH_OVERHEAD];
        let read = file.read_at(&mut bytes, scan.position).context("reading", path)?;
        let header = Header::parse(&bytes[..read], scan.position, size).ok();
        let next = header.filter(|_| !torn);

        let description = match (self.condition, next) {
            (_, Some(bad)) => {
                let start = self.startup_action(scan, is_last);
                format!("{reason}: the offsets {} to {}, {} bytes; {start}", bad.base_offset, bad.last_offset, bad.size)
            }
            (BrokerCondition::Running, None) if torn => format!("the end is being written ({reason})"),
            (BrokerCondition::Crashed, None) if torn => {
                let end = scan.next_offset;
                format!(
                    "the end is torn ({reason}); the next startup truncates {following} and continues at offset {end}"
                )
            }
            _ => {
                let offset = scan.next_offset;
                let start = self.startup_action(scan, is_last);
                format!("{reason}; {following} from here on, offset {offset} and later, can't be read; {start}")
            }
        };
        // A crash or a running append explains a torn end, but a clean shutdown leaves none.
        let is_problem = !torn || self.condition == BrokerCondition::Stopped;
        self.found(path, Some(scan.position), is_problem, description);

        if let Some(bad) = next {
            scan.skip_entries(bad.position, bad.last_offset);
        }
        Ok(next.map(|bad| bad.end()))
    }

    /// Reports a batch with valid records but wrong offsets. The scan continues as if the batch had the expected base
    /// offset, so that later batches are checked against correct offsets.
    fn misplaced_batch(
        &mut self,
        path: &Path,
        scan: &mut SegmentScan,
        batch: &Header,
        is_last: bool,
        description: &str,
    ) {
        let description =
            format!("{description}: its records have wrong offsets; {}", self.startup_action(scan, is_last));
        self.problem(path, Some(batch.position), description);

        let last_offset = scan.next_offset.saturating_add(batch.last_offset.saturating_since(batch.base_offset));
        scan.skip_entries(batch.position, last_offset);
        scan.newest.timestamp = scan.newest.timestamp.max(batch.max_timestamp);
        scan.next_offset = last_offset.saturating_add(1);
        scan.position = batch.end();
        scan.batches += 1;
    }

    /// Describes how startup handles corruption other than a torn end.
    fn startup_action(&self, scan: &SegmentScan, is_last: bool) -> &'static str {
        if !self.will_be_recovered(is_last) {
            "the broker copies it from another replica, but without one a startup does not repair it"
        } else if self.is_below_resume_point(scan) {
            "it is below the resume point, so the next startup may skip it; only another replica can restore it"
        } else {
            "the next startup truncates the log there and saves the removed data in files that end with .cut"
        }
    }

    /// Checks a valid batch against the leader epochs and both indexes, and advances the scan past it.
    fn batch(&mut self, path: &Path, scan: &mut SegmentScan, batch: &Header, is_last: bool) {
        self.epoch(path, scan, batch);

        let will_be_recovered = self.will_be_recovered(is_last) && !self.is_below_resume_point(scan);
        if let Some(mut cursor) = scan.offsets.take() {
            self.offset_entries(&mut cursor, batch, scan.next_offset, will_be_recovered);
            scan.offsets = Some(cursor);
        }
        if let Some(mut cursor) = scan.times.take() {
            self.time_entries(&mut cursor, batch, scan.next_offset, will_be_recovered);
            scan.times = Some(cursor);
        }

        if batch.max_timestamp > scan.newest.timestamp {
            scan.newest = TimeEntry { timestamp: batch.max_timestamp, offset: batch.last_offset };
        }
        scan.has_record_batches |= !batch.is_legacy();
        scan.next_offset = scan.next_offset.max(batch.last_offset + 1);
        scan.position = batch.end();
        scan.batches += 1;
    }

    /// Checks the offset index up to and including this batch, whose offsets are at least `min`. In formats 0 and 1
    /// an entry names the first or last offset of a whole append, depending on the Kafka version.
    fn offset_entries(
        &mut self,
        cursor: &mut Cursor<OffsetEntry>,
        batch: &Header,
        min: Offset,
        will_be_recovered: bool,
    ) {
        while let Some(entry) = cursor.peek().filter(|entry| entry.position <= batch.position) {
            let description = if entry.position != batch.position {
                Some(format!("no batch begins at byte {}, to which it points", entry.position))
            } else if entry.offset == batch.last_offset || (batch.is_legacy() && entry.offset >= min) {
                None
            } else {
                Some(format!("offset {} where the batch ends at {}", entry.offset, batch.last_offset))
            };

            if let Some(description) = description {
                self.found(&cursor.path.clone(), Some(cursor.position()), !will_be_recovered, description);
            }
            cursor.advance();
        }
    }

    /// Checks the time index up to and including this batch, whose offsets are at least `min`. An entry may name any
    /// message inside a wrapper.
    fn time_entries(&mut self, cursor: &mut Cursor<TimeEntry>, batch: &Header, min: Offset, will_be_recovered: bool) {
        while let Some(entry) = cursor.peek().filter(|entry| entry.offset <= batch.last_offset) {
            let names_batch = entry.offset == batch.last_offset || (batch.is_wrapper() && entry.offset >= min);
            let description = if !names_batch {
                Some(format!("offset {} is not the last offset of any batch", entry.offset))
            } else if entry.timestamp != batch.max_timestamp {
                Some(format!("timestamp {} where the batch has {}", entry.timestamp, batch.max_timestamp))
            } else {
                None
            };

            if let Some(description) = description {
                self.found(&cursor.path.clone(), Some(cursor.position()), !will_be_recovered, description);
            }
            cursor.advance();
        }
    }

    /// An abort marker with records must have an index entry, or consumers treat the records as committed.
    fn transaction(
        &mut self,
        scan: &SegmentScan,
        batch: &Header,
        window: &mut Window<'_>,
        is_last: bool,
    ) -> std::io::Result<()> {
        if batch.is_transactional() && !batch.is_control() && batch.count > 0 {
            self.in_transaction.insert(batch.producer_id);
        }

        let Some(end) = end_transaction(window, batch)? else { return Ok(()) };
        let aborts_records = self.in_transaction.remove(&batch.producer_id) && !end.committed;

        let entry = scan.aborted.as_ref().and_then(Cursor::peek);
        // The last segment's index is complete only after a clean shutdown.
        let is_complete = !is_last || self.condition == BrokerCondition::Stopped;
        if aborts_records && is_complete && entry.is_none_or(|entry| entry.last_offset > batch.last_offset) {
            let producer = batch.producer_id;
            let offset = batch.last_offset;
            let description =
                format!("lacks the abort of producer {producer} at offset {offset}: its records count as committed");
            self.problem(&self.files.segment_file(scan.base, TXN_INDEX), None, description);
        }
        Ok(())
    }

    /// Checks that each transaction index entry up to and including this batch ends at an abort marker.
    fn aborted_entries(
        &mut self,
        scan: &mut SegmentScan,
        batch: &Header,
        window: &mut Window<'_>,
        is_last: bool,
    ) -> std::io::Result<()> {
        let Some(cursor) = &mut scan.aborted else { return Ok(()) };
        while let Some(entry) = cursor.peek().filter(|entry| entry.last_offset <= batch.last_offset) {
            let is_abort = end_transaction(window, batch)?.is_some_and(|end| !end.committed);
            let is_its_marker =
                is_abort && batch.producer_id == entry.producer_id && batch.last_offset == entry.last_offset;
            let description = if !is_its_marker {
                Some(format!("{entry} does not end with an abort marker"))
            } else if !entry.is_valid(scan.base - 1, Offset::MAX) {
                Some(format!("{entry} has inconsistent offsets"))
            } else {
                None
            };

            if let Some(description) = description {
                let is_problem = !self.will_be_recovered(is_last);
                self.found(&cursor.path.clone(), Some(cursor.position()), is_problem, description);
            }
            cursor.advance();
        }
        Ok(())
    }

    /// The batch's epoch must match the checkpoint. A newer epoch may not have been checkpointed yet.
    fn epoch(&mut self, path: &Path, scan: &mut SegmentScan, batch: &Header) {
        let Some(epochs) = &self.epochs else { return };
        let Some(first) = epochs.entries().first() else { return };
        let Some(epoch) = batch.leader_epoch else { return };
        if batch.base_offset < first.start_offset || scan.reported_epoch == Some(epoch) {
            return;
        }

        let known = epochs.epoch_of(batch.base_offset);
        let newer = epochs.latest().is_some_and(|latest| epoch > latest);
        if known == Some(epoch) || (newer && self.condition != BrokerCondition::Stopped) {
            return;
        }

        // The later batches of this epoch would repeat the finding.
        scan.reported_epoch = Some(epoch);
        let known = known.map_or_else(|| "none".to_owned(), |epoch| epoch.to_string());
        let description =
            format!("leader epoch {epoch} at offset {}; leader-epoch-checkpoint has {known}", batch.base_offset);
        self.problem(path, Some(batch.position), description);
    }

    /// Reports index entries past the last batch, and checks the final entry of a finished time index.
    fn check_trailing_entries(&mut self, scan: &SegmentScan, is_last: bool) {
        let will_be_recovered = self.will_be_recovered(is_last);
        if let Some(cursor) = &scan.offsets
            && let Some(entry) = cursor.peek()
        {
            let description = format!("points to byte {}, past the end of the log", entry.position);
            self.found(&cursor.path, Some(cursor.position()), !will_be_recovered, description);
        }

        if let Some(cursor) = &scan.aborted
            && let Some(entry) = cursor.peek()
        {
            let description = format!("{entry} is past the end of the log");
            self.found(&cursor.path, Some(cursor.position()), !will_be_recovered, description);
        }

        let Some(cursor) = &scan.times else { return };
        if let Some(entry) = cursor.peek() {
            let description = format!("offset {} is past the end of the log", entry.offset);
            self.found(&cursor.path, Some(cursor.position()), !will_be_recovered, description);
        }

        // The broker takes a rolled segment's largest timestamp from its last time entry.
        let last = cursor.last().map_or(-1, |entry| entry.timestamp);
        // Kafka 0.10.0 wrote timestamps but no time index; later versions create an empty one.
        let predates_index = cursor.last().is_none() && !scan.has_record_batches;
        if !is_last && !predates_index && last < scan.newest.timestamp {
            let description = format!("ends with timestamp {last}; the segment has {}", scan.newest.timestamp);
            self.problem(&cursor.path, None, description);
        }
    }
}

/// Whether the data at `position` is a partial batch or zeros, as left by a crash or an append in progress.
fn is_torn(file: &dyn File, position: u64, size: u64) -> std::io::Result<bool> {
    let mut bytes = [0; 4096];
    let read = file.read_at(&mut bytes, position)?;
    // The batch is partial if its length field is incomplete, or reaches past the end of the file.
    let length = bytes[..read].get(8..12).and_then(|field| field.first_chunk()).map(|field| i32::from_be_bytes(*field));
    if length.is_none_or(|length| i64::from(length) + 12 > (size - position) as i64) {
        return Ok(true);
    }

    // Otherwise only zeros may follow.
    let mut at = position;
    while let Some(data) = file.skip_hole(at)?.filter(|data| *data < size) {
        at = data;
        let read = file.read_at(&mut bytes, at)?;
        if read == 0 || bytes[..read].iter().any(|byte| *byte != 0) {
            return Ok(read == 0);
        }
        at += read as u64;
    }
    Ok(true)
}
