//! Checks a log's files a piece at a time, and records the damage.

use std::ops::Range;

use milena_io::{File, OpenMode, background, platform};
use milena_types::Offset;
use parking_lot::Mutex;

use super::SegmentView;
use super::indexes::{CheckedBatch, Transactions, indexes_match};
use crate::damage::{DamageKind, overlap};
use crate::error::{IoContext, Result};
use crate::log::{Log, LogVersion};
use crate::scan::{BACKGROUND_BYTES, Header, Hole, Step, Walk, Window, check_batch};

/// Bytes checked in one step, unless a batch or a hole is larger. Longer steps delay requests, and shorter ones
/// cost seeks.
const STEP_BYTES: u64 = 256 << 10;

/// Where a check continues.
#[derive(Debug)]
pub struct ScrubCursor {
    place: Place,
    transactions: Transactions,
    /// The log's version and its count of replaced segments in the last step.
    seen: Option<(LogVersion, u64)>,
    /// The kind that holes are recorded as.
    kind: DamageKind,
    /// A gap after a segment is a hole from this offset on.
    dense_from: Offset,
}

#[derive(Debug, Clone, Copy)]
struct Place {
    offset: Offset,
    /// The batch that ends there.
    previous: Option<Header>,
    is_background: bool,
}

impl ScrubCursor {
    /// Starts at or shortly before `offset`.
    pub fn at(offset: Offset) -> Self {
        Self {
            place: Place { offset, previous: None, is_background: false },
            transactions: Transactions::default(),
            seen: None,
            kind: DamageKind::Missing,
            dense_from: Offset::MAX,
        }
    }

    /// Yields the CPU often, and removes the bytes that the check loads from the page cache again.
    #[must_use]
    pub fn in_background(self) -> Self {
        Self { place: Place { is_background: true, ..self.place }, ..self }
    }

    /// Records holes as lost at once if the log `is_sole`, so that no reader waits for a repair.
    pub fn set_sole_replica(&mut self, is_sole: bool) {
        self.kind = DamageKind::of_hole(is_sole);
    }

    /// Also records the offsets between two segments, from `cleaned_to` on, if nothing shows that the log was
    /// compacted.
    pub fn find_gaps_from(&mut self, cleaned_to: Offset) {
        self.dense_from = cleaned_to;
    }

    /// The first offset that is not checked.
    pub fn offset(&self) -> Offset {
        self.place.offset
    }
}

/// The result of one step.
#[derive(Debug, Default)]
pub struct Scrubbed {
    /// Bytes checked.
    pub bytes: u64,
    /// The file and the cause of each new damage.
    pub findings: Vec<String>,
}

/// The damage that a check has found in one segment.
#[derive(Default)]
pub(super) struct Flaws {
    pub(super) holes: Vec<Hole>,
    pub(super) disputed: Vec<Header>,
    has_wrong_files: bool,
}

impl Flaws {
    pub(super) fn is_empty(&self) -> bool {
        self.holes.is_empty() && self.disputed.is_empty() && !self.has_wrong_files
    }
}

/// What one step has found, before it is recorded in the log.
struct Checked {
    next: Place,
    /// The offset after the last batch or hole.
    end: Offset,
    bytes: Range<u64>,
    flaws: Flaws,
    /// The offsets of the checked batches, if there was no hole among them.
    intact: Option<Range<Offset>>,
    /// The offsets of adjacent batches that are certainly in their place.
    present: Vec<Range<Offset>>,
    /// Every offset up to `end` is in a batch or a hole.
    is_dense: bool,
    /// The segment's file does not exist.
    is_gone: bool,
}

/// Checks the next piece of a log without holding its lock. `None` at the log end.
///
/// # Errors
/// [`LogError::Io`](crate::LogError::Io) if no descriptor is free or the log's directory can't be read.
pub fn scrub(log: &Mutex<Log>, cursor: &mut ScrubCursor) -> Result<Option<Scrubbed>> {
    let view = {
        let log = log.lock();
        cursor.place.offset = cursor.offset().max(log.local_log_start_offset());
        if cursor.offset() >= log.log_end_offset || log.check_open().is_err() {
            return Ok(None);
        }

        // The transactions of the earlier steps are void if the log was truncated or a segment was replaced.
        let seen = cursor.seen.replace((log.version(), log.swaps));
        if !seen.is_some_and(|(version, swaps)| log.is_version(&version) && log.swaps == swaps) {
            cursor.transactions = Transactions::default();
        }
        log.segment_view(cursor.offset())
    };

    // If the segment changes during the check, its result or error is dropped, and the next step repeats it.
    let checked = view.check(cursor.place, &mut cursor.transactions);
    let mut log = log.lock();
    let Some(at) = log.index_of(&view) else { return Ok(Some(Scrubbed::default())) };
    let mut checked = checked?;

    // Offsets between the end of a segment and the next one are a hole, unless compaction can explain them.
    let gap = checked.end..checked.next.offset;
    let dense_from = cursor.dense_from.max(log.compacted().rewritten_to);
    if checked.is_dense && !log.config.compact && gap.start >= dense_from && !gap.is_empty() {
        let bytes = checked.bytes.end..checked.bytes.end;
        checked.flaws.holes.push(Hole { offsets: gap, bytes, reason: "the next records are missing".to_owned() });
    }

    if checked.is_gone {
        // Flushes need a file until the repair.
        let path = view.segment.path(&view.files);
        view.files.disk.open(&path, OpenMode::Create).context("creating", &path)?;
        log.segments[at].release();
    }

    log.forget_outdated(at, cursor.offset(), &checked);
    cursor.place = checked.next;
    let bytes = checked.bytes.end - checked.bytes.start;
    Ok(Some(Scrubbed { bytes, findings: log.record_flaws(at, checked.flaws, cursor.kind) }))
}

impl Log {
    /// Checks the segment that holds `offset`. Returns the offsets between its end and the next segment.
    pub(in crate::log) fn scrub_segment(&mut self, offset: Offset) -> Result<Range<Offset>> {
        let view = self.segment_view(offset);
        let mut cursor = ScrubCursor::at(view.offsets.start);
        let mut end = view.offsets.start;
        while cursor.offset() < view.offsets.end {
            let checked = view.check(cursor.place, &mut cursor.transactions)?;
            self.forget_outdated(self.segment_at(offset), cursor.offset(), &checked);
            cursor.place = checked.next;
            end = checked.end;
            self.record_flaws(self.segment_at(offset), checked.flaws, cursor.kind);
        }
        Ok(end..view.offsets.end)
    }

    /// Records the holes among the batches that a truncation to `offset` reads, and returns the new findings.
    /// The truncation trusts their headers, so it would fail or end in the wrong place. An I/O error only ends
    /// the check: as a hole, it would make the truncation remove the whole segment.
    pub fn scrub_before_truncation(&mut self, offset: Offset) -> Vec<String> {
        let offset = self.before_holes(offset);
        let last = (offset - 1).max(self.segments[0].base_offset);
        let segment = &self.segments[self.segment_at(last)];
        // The search for the newest timestamp may begin much earlier.
        let newest = segment.newest_below(&self.files, offset);
        let mut cursor = ScrubCursor::at(if newest.is_ok() { last } else { segment.base_offset });

        let mut findings = Vec::new();
        while cursor.offset() <= offset.min(self.log_end_offset - 1) {
            let at = self.segment_at(cursor.offset());
            let view = self.segment_view(cursor.offset());
            let Ok(file) = view.segment.file(&view.files) else { break };
            let Ok(checked) = view.check_file(&**file, cursor.place, &mut cursor.transactions) else { break };

            cursor.place = checked.next;
            let holes = Flaws { holes: checked.flaws.holes, ..Flaws::default() };
            findings.extend(self.record_flaws(at, holes, cursor.kind));
        }
        findings
    }

    /// Forgets damage that is readable, as after a transient I/O error, a restore from a backup, or a wrong
    /// line in the damage checkpoint. The check has started at `from`.
    fn forget_outdated(&mut self, at: usize, from: Offset, checked: &Checked) {
        if let Some(intact) = &checked.intact {
            let applies = |kind| matches!(kind, DamageKind::Missing | DamageKind::Lost);
            let is_inside = |it: &Range<Offset>| it.start <= intact.start && intact.end <= it.end;
            if self.damage().any(|it| applies(it.kind) && is_inside(&it.offsets)) {
                let offsets = if self.config.compact { from..checked.next.offset } else { intact.clone() };
                self.damage.subtract(&offsets, applies);
            }
            self.segments[at].remove_holes(&checked.bytes);
        }

        for offsets in &checked.present {
            self.damage.subtract(offsets, DamageKind::is_hole);
        }
    }

    /// Records the damage of the segment at index `at`, and its holes as `kind`. Returns the file and the cause of
    /// each damage that is new.
    pub(super) fn record_flaws(&mut self, at: usize, flaws: Flaws, kind: DamageKind) -> Vec<String> {
        let path = self.segments[at].path(&self.files);
        let offsets = self.segments[at].base_offset..self.segment_end(at);
        // A hole without offsets has lost no record, but its bytes must leave the file.
        let has_wrong_files = flaws.has_wrong_files || flaws.holes.iter().any(|hole| hole.offsets.is_empty());

        let mut findings = Vec::new();
        for hole in flaws.holes {
            let is_needed = hole.offsets.end > self.log_start_offset;
            if is_needed && self.damage.add(hole.offsets.clone(), kind) {
                findings.push(format!("{} is corrupt at byte {}: {}", path.display(), hole.bytes.start, hole.reason));
            }
            if !hole.bytes.is_empty() {
                self.segments[at].add_hole(hole);
            }
        }

        for Header { base_offset, last_offset, .. } in flaws.disputed {
            if self.damage.add(base_offset..last_offset + 1, DamageKind::Disputed) {
                findings.push(format!("{} has an unexpected leader epoch at offset {base_offset}", path.display()));
            }
        }

        if has_wrong_files && !self.damage().any(|damage| overlap(&damage.offsets, &offsets)) {
            self.damage.add(offsets, DamageKind::Files);
            findings.push(format!("{} is removed, or does not match its indexes", path.display()));
        }

        findings
    }
}

impl SegmentView {
    /// Checks one step from `cursor` on. If the segment's file can't be read, the whole segment is a hole.
    fn check(&self, cursor: Place, transactions: &mut Transactions) -> Result<Checked> {
        let path = self.segment.path(&self.files);
        // A handle of its own shows that the name exists, and leaves the readers' readahead alone.
        let checked = match self.files.disk.open(&path, OpenMode::Read).context("opening", &path) {
            Ok(file) => self.check_file(&*file, cursor, transactions),
            // The log may still have the removed file open.
            Err(error) if error.is_not_found() => match self.file()? {
                Some(held) => self
                    .check_file(&*held, cursor, transactions)
                    .map(|checked| Checked { flaws: Flaws { has_wrong_files: true, ..checked.flaws }, ..checked }),
                None => Err(error),
            },
            Err(error) => return Err(error),
        };

        match checked {
            Err(error) if error.is_disk_failure() => {
                // If the directory can't be read either, the error is returned and no damage is recorded.
                self.files.disk.list(&self.files.dir).context("listing", &self.files.dir)?;

                let hole =
                    Hole { offsets: self.offsets.clone(), bytes: 0..self.segment.size, reason: error.to_string() };
                let next = Place { offset: self.offsets.end, previous: None, ..cursor };
                Ok(Checked {
                    next,
                    end: self.offsets.end,
                    bytes: 0..0,
                    flaws: Flaws { holes: vec![hole], ..Flaws::default() },
                    intact: None,
                    present: Vec::new(),
                    is_dense: false,
                    is_gone: error.is_not_found(),
                })
            }
            checked => checked,
        }
    }

    fn check_file(&self, file: &dyn File, cursor: Place, transactions: &mut Transactions) -> Result<Checked> {
        let os_file = file.os_file().ok().filter(|_| cursor.is_background);
        if let Some(file) = &os_file {
            platform::disable_readahead(file);
        }

        let mut walk = if cursor.is_background { self.walk_in_background(file) } else { self.walk(file) };
        let first = self.seek(file, &mut walk, cursor.offset, cursor.previous)?;
        let start = walk.position;
        let from = walk.offsets.start;
        let limit = self.segment.size.min(start + STEP_BYTES);
        // The pages are evicted afterwards only if the step's last one was not cached before.
        let cold = os_file.filter(|file| !platform::is_cached(file, limit.saturating_sub(1)));

        // The step ends after the first batch that reaches the limit, or else at the end of the segment.
        let mut next = Place { offset: self.offsets.end, previous: None, ..cursor };
        let mut batches = Vec::new();
        let mut holes = Vec::new();
        let mut disputed = Vec::new();
        while let Some(step) = self.reading(walk.next())? {
            match step {
                Step::Hole(hole) => holes.push(hole),
                Step::Batch(header) => {
                    let end = self.reading(walk.end_transaction(&header))?;
                    batches.push(CheckedBatch { header, end });
                    if self.reading(walk.is_disputed(&self.epochs))? {
                        disputed.push(header);
                    }
                    if (limit..self.segment.size).contains(&walk.position) {
                        next = Place { offset: walk.offsets.start, previous: Some(header), ..cursor };
                        break;
                    }
                }
            }
        }

        if let Some(file) = &cold {
            // A few pages at a time, and one piece more, because the walk has read ahead.
            for piece in first / BACKGROUND_BYTES..=walk.position.div_ceil(BACKGROUND_BYTES) {
                platform::evict(file, piece * BACKGROUND_BYTES, (piece + 1) * BACKGROUND_BYTES);
                background::yield_if_due();
            }
        }

        let has_wrong_files = holes.is_empty() && !indexes_match(self, &batches, transactions)?;
        let intact =
            batches.first().filter(|_| holes.is_empty()).map(|first| first.header.base_offset..walk.offsets.start);
        let in_batches: i64 = batches.iter().map(|it| it.header.last_offset - it.header.base_offset + 1).sum();
        let in_holes: i64 = holes.iter().map(|hole| hole.offsets.end - hole.offsets.start).sum();
        let is_dense = in_batches + in_holes == walk.offsets.start - from;
        let present = self.present(from, &batches);

        Ok(Checked {
            next,
            end: walk.offsets.start,
            bytes: start..walk.position,
            flaws: Flaws { holes, disputed, has_wrong_files },
            intact,
            present,
            is_dense,
            is_gone: false,
        })
    }

    /// See [`Checked::present`]. A batch with a gap on both sides may have a wrong base offset. One with
    /// another epoch than the log's is of a patch that was interrupted.
    fn present(&self, from: Offset, batches: &[CheckedBatch]) -> Vec<Range<Offset>> {
        let runs = batches.chunk_by(|one, next| one.header.last_offset + 1 == next.header.base_offset);
        let offsets = |run: &[CheckedBatch]| {
            let start = run[0].header.base_offset;
            let last = run[run.len() - 1].header;
            let has_epoch = last.is_legacy() || self.epochs.epoch_of(last.last_offset) == last.leader_epoch;
            (has_epoch && (run.len() > 1 || start == from)).then(|| start..last.last_offset + 1)
        };
        runs.filter_map(offsets).collect()
    }

    /// Moves a new walk behind an intact batch below `offset`: the `previous` one, or else an indexed one. Returns
    /// that batch's position.
    pub(super) fn seek(
        &self,
        file: &dyn File,
        walk: &mut Walk<'_>,
        offset: Offset,
        previous: Option<Header>,
    ) -> Result<u64> {
        let indexed = || {
            let entry = self.segment.indexes(&self.files).ok()?.offsets.floor(&self.files, offset - 1).ok()??;
            Some((entry.position, entry.offset))
        };
        let known = previous.map(|batch| (batch.position, batch.last_offset)).or_else(indexed);

        // The position is only a hint, so the batch there must confirm it.
        let size = self.segment.size;
        if let Some((position, last_offset)) = known.filter(|(position, _)| *position < size)
            && let Ok(batch) = self.reading(check_batch(&mut Window::new(file, 16 << 10), position, size))?
            && batch.last_offset == last_offset
        {
            walk.pass(batch);
            return Ok(position);
        }
        Ok(0)
    }
}
