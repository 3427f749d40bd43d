//! Opens a log: lists its files, recovers from a crash and finds the log end offset.
//!
//! With segments at the offsets 0, 100 and 200 and the recovery point at 150, recovery trusts the first segment
//! and scans the other two. If the batch at 180 is torn and no other replica can repair it, the log ends at
//! 180, and the later data is quarantined in `.cut` files. A replicated log can record a hole instead; see
//! [`Log::open_replica`].

mod listing;
mod producers;
mod replica;
mod resume;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use milena_io::{Disk, Entry};
use milena_types::Offset;

use listing::DirContents;
pub use replica::ReplicaParams;

use super::flush::{FlushState, Shared};
use super::journaling::Journaling;
use super::prepare::Requested;
use super::tiered::{RemoteProgress, create_remote_check};
use super::{FilesState, Log};
use crate::compacted::CompactionRecord;
use crate::config::{LogConfig, OpenParams};
use crate::damage::{DAMAGE, DamageList};
use crate::epochs::{EpochCache, EpochEntry};
use crate::error::{IoContext, LogError, Result};
use crate::kept::{keep_segment, keep_tail};
use crate::names::{PartitionFiles, REMOTE_CHECK, RESUME_POINT};
use crate::producers::{Producers, state_at};
use crate::recover::{RecoveredSegment, Tolerance, has_batches, has_gaps, rebuild};
use crate::resume::{Boundary, Prefix, ResumePoint};
use crate::segment::Segment;

/// The recovery work done while opening a log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Recovery {
    /// Segments whose batches were read and checked.
    pub segments_scanned: usize,
    /// Bytes read from those segments.
    pub bytes_scanned: u64,
    /// Bytes truncated after the last valid batch, including later segments that were dropped.
    pub bytes_truncated: u64,
    /// Log end offset after truncation; `None` if nothing was truncated.
    pub truncated_at: Option<Offset>,
    /// Why the first invalid batch was rejected.
    pub reason: Option<String>,
    /// The file and byte position of that batch.
    pub location: Option<(PathBuf, u64)>,
    /// The `.cut` files that quarantine truncated data that may be valid.
    pub kept: Vec<PathBuf>,
}

impl Log {
    /// Opens the log in `dir`, creating the directory and a first segment if missing. The parent directory must exist.
    ///
    /// After a clean shutdown, reads only file names, sizes, the epoch checkpoint and the producer snapshot. Otherwise
    /// validates and reindexes every segment from the one that holds the recovery point on, and truncates at the first
    /// invalid batch. Batches below a valid resume point are skipped. A segment with missing index files is
    /// always read and reindexed.
    ///
    /// # Errors
    /// [`LogError::Io`](crate::LogError::Io) if the disk fails. Corruption is repaired and reported in the
    /// [`Recovery`].
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        config: Arc<LogConfig>,
        params: OpenParams,
    ) -> Result<(Log, Recovery)> {
        let files = PartitionFiles { disk, dir: dir.to_owned() };
        let is_fresh = files.disk.metadata(dir).context("checking", dir)?.is_none();
        let found = if is_fresh {
            files.disk.create_dir(dir).context("creating", dir)?;
            Found { entries: Vec::new(), epochs: None, is_fresh }
        } else {
            Found { entries: files.disk.list(dir).context("listing", dir)?, epochs: EpochCache::read(&files), is_fresh }
        };
        Self::load(files, config, params, None, found)
    }

    fn load(
        files: PartitionFiles,
        config: Arc<LogConfig>,
        params: OpenParams,
        replica: Option<ReplicaParams>,
        Found { entries, epochs, is_fresh }: Found,
    ) -> Result<(Log, Recovery)> {
        let mut loader = Loader {
            files,
            config,
            params,
            replica,
            damage: DamageList::default(),
            compaction: CompactionRecord::default(),
            recovery: Recovery::default(),
            epochs: EpochCache::default(),
            epochs_in_file: None,
            recovered_from: None,
            producers: None,
            resume_point: None,
        };

        let entries = loader.remove_temporary_files(entries)?;
        let compaction = CompactionRecord::read(&loader.files, &entries)?;
        loader.compaction = compaction.unwrap_or_default();
        let mut found = loader.load_segments(&entries)?;
        if entries.iter().any(|entry| entry.name == RESUME_POINT) {
            loader.resume_point = ResumePoint::read(&loader.files);
        }

        let is_tiered = loader.config.tiered;
        let mut is_marked = entries.iter().any(|entry| entry.name == REMOTE_CHECK);
        if is_tiered && found.segments.is_empty() {
            // Before the first segment, so that no crash leaves an empty log that looks intact.
            create_remote_check(&loader.files)?;
            is_marked = true;
        }

        let (segments, end) = loader.find_log_end(&mut found, epochs)?;
        let needs_check = is_tiered && (is_marked || loader.may_be_short(end, &found));
        let initial = InitialState { created: entries.is_empty(), fresh: is_fresh };
        let (mut log, recovery) = loader.finish(segments, end, &found, &initial)?;
        log.had_kept_files = !recovery.kept.is_empty() || entries.iter().any(|entry| entry.name.ends_with(".cut"));

        // `open_replica` reads the damage checkpoint itself, and merges it with what recovery has found.
        if replica.is_none() && entries.iter().any(|entry| entry.name == DAMAGE) {
            log.damage = DamageList::read(&log.files)?;
            log.damage.truncate_from_end(end);
            log.save_damage()?;
        }
        match compaction {
            Some(_) => log.trim_compaction(Offset::MAX)?,
            // The record's file is corrupt.
            None => log.discard_compaction()?,
        }

        // The setter creates or removes the file only on a change, so it must first know whether the file exists.
        log.remote.needs_check = is_marked;
        log.set_needs_remote_check(needs_check)?;
        log.save_abort_counts();
        Ok((log, recovery))
    }
}

/// How far a log that ends at `end` is known to be flushed when it is opened.
fn flushed_end(segments: &[Segment], end: Offset, params: OpenParams) -> Boundary {
    let active = segments.last().expect("a log has a segment");
    if params.clean || params.recovery_point >= end {
        Boundary { segment: active.base_offset, position: active.size, next_offset: end }
    } else {
        Boundary::unlocated(params.recovery_point.max(segments[0].base_offset))
    }
}

/// What has been read of a directory before its log is loaded.
struct Found {
    entries: Vec<Entry>,
    /// The epoch checkpoint; `None` if it is missing or corrupt.
    epochs: Option<EpochCache>,
    /// The directory did not exist.
    is_fresh: bool,
}

/// State shared by the steps of opening a log.
struct Loader {
    files: PartitionFiles,
    config: Arc<LogConfig>,
    params: OpenParams,
    /// `None` if no other replica can repair the log, as with replication factor 1.
    replica: Option<ReplicaParams>,
    /// The holes that recovery has passed.
    damage: DamageList,
    compaction: CompactionRecord,
    recovery: Recovery,
    epochs: EpochCache,
    /// The entries of the epoch checkpoint; `None` if it is missing or corrupt.
    epochs_in_file: Option<Vec<EpochEntry>>,
    /// Base offset of the first segment that was recovered.
    recovered_from: Option<Offset>,
    /// Producer state built during recovery. It has each producer's recent batches, whereas a snapshot has only the
    /// last.
    producers: Option<Producers>,
    /// `None` once it has proved invalid.
    resume_point: Option<ResumePoint>,
}

/// The state of the directory before opening.
struct InitialState {
    /// The directory was empty.
    created: bool,
    /// The directory did not exist.
    fresh: bool,
}

impl Loader {
    /// Loads the epochs, recovers if needed and finds the log end offset. Returns at least one segment.
    fn find_log_end(&mut self, found: &mut DirContents, epochs: Option<EpochCache>) -> Result<(Vec<Segment>, Offset)> {
        let mut segments = std::mem::take(&mut found.segments);
        self.load_epochs(&segments, epochs)?;

        let mut end = None;
        if self.params.clean {
            end = self.index_missing(&mut segments, &found.unindexed)?;
        } else if !segments.is_empty() {
            end = Some(self.recover(&mut segments, found)?);
        }
        let end = match (end, segments.last_mut()) {
            (Some(end), _) => end,
            (None, Some(last)) => self.end_of(last, &found.snapshots)?,
            (None, None) => self.params.log_start_offset,
        };

        // A power loss can take unflushed records below the log start offset. The log then restarts at that
        // offset, so that no offset is reused.
        if segments.is_empty() || end < self.params.log_start_offset {
            let segment = self.reset_to_log_start(segments)?;
            return Ok((vec![segment], self.params.log_start_offset.max(Offset::ZERO)));
        }

        // Most logs of a broker with very many have one segment.
        segments.shrink_to_fit();
        Ok((segments, end))
    }

    /// Whether a log that ends at `end` may have lost a segment that was rolled and fsynced, as a copied one is.
    fn may_be_short(&self, end: Offset, found: &DirContents) -> bool {
        let former_end = found.snapshots.iter().copied().fold(self.params.recovery_point, Offset::max);
        end < former_end || !self.recovery.kept.is_empty()
    }

    /// Loads the epoch checkpoint. If it is missing or corrupt, rebuilds it from batch headers. Recovery adds the
    /// epochs of the segments it scans.
    fn load_epochs(&mut self, segments: &[Segment], epochs: Option<EpochCache>) -> Result<()> {
        // A segment without epochs could not be tiered.
        if let Some(epochs) = epochs.filter(|epochs| epochs.latest().is_some() || !self.config.tiered) {
            self.epochs_in_file = Some(epochs.entries().to_vec());
            self.epochs = epochs;
            return Ok(());
        }

        let unread = if self.params.clean { segments.len() } else { self.first_to_recover(segments) };
        for segment in &segments[..unread] {
            let mut scan = segment.scan(&self.files, 0)?;
            while let Ok(Some(header)) = scan.next() {
                self.epochs.assign_if_newer(header.leader_epoch, header.base_offset);
            }
        }
        Ok(())
    }

    /// Index of the segment that holds the recovery point.
    fn first_to_recover(&self, segments: &[Segment]) -> usize {
        segments.partition_point(|segment| segment.base_offset <= self.params.recovery_point).saturating_sub(1)
    }

    /// Scans a segment and rebuilds its indexes, and counts that work in the [`Recovery`].
    fn rebuild(
        &mut self,
        segment: &mut Segment,
        producers: Option<&mut Producers>,
        tolerance: Option<&Tolerance>,
        prefix: Option<Prefix>,
    ) -> Result<RecoveredSegment> {
        let interval = self.config.index_interval_bytes;
        let rebuilt = rebuild(segment, &self.files, interval, &mut self.epochs, producers, tolerance, prefix)?;
        self.recovery.segments_scanned += 1;
        self.recovery.bytes_scanned += rebuilt.read;
        Ok(rebuilt)
    }

    /// After a clean shutdown, rebuilds missing indexes. Only the last segment is truncated at an invalid batch.
    /// Returns the log end offset if the last segment was read.
    fn index_missing(&mut self, segments: &mut [Segment], unindexed: &[Offset]) -> Result<Option<Offset>> {
        let Some((last, rolled)) = segments.split_last_mut() else { return Ok(None) };
        self.index_missing_before(rolled, unindexed)?;
        if !unindexed.contains(&last.base_offset) {
            return Ok(None);
        }
        self.reindex_last(last).map(Some)
    }

    /// Rebuilds the indexes of the last segment, and truncates it at an invalid batch. Returns the log end offset.
    fn reindex_last(&mut self, segment: &mut Segment) -> Result<Offset> {
        let size = segment.size;
        let tolerance = self.tolerance(&[])?;
        let rebuilt = self.rebuild(segment, None, tolerance.as_ref(), None)?;
        if let Some(tolerance) = &tolerance {
            self.record_holes(segment, rebuilt.next_offset, false, tolerance);
        }

        self.record_corruption(segment, rebuilt.valid, rebuilt.reason.as_ref());
        self.record_truncation(rebuilt.reason, rebuilt.next_offset, size - rebuilt.valid);
        self.quarantine_tail(segment, size, rebuilt.next_offset, false)?;
        // A needless truncation would change the modification time, which may be the age of legacy records.
        if rebuilt.valid < size || !rebuilt.ends_with_legacy {
            segment.truncate_to_size(&self.files)?;
        }
        Ok(rebuilt.next_offset)
    }

    /// Recovers the segments from the recovery point on, and reindexes earlier ones that lack indexes. Returns the log
    /// end offset.
    fn recover(&mut self, segments: &mut Vec<Segment>, found: &DirContents) -> Result<Offset> {
        let from = self.first_to_recover(segments);
        let first = segments[from].base_offset;
        self.index_missing_before(&mut segments[..from], &found.unindexed)?;

        // Start from the state at the resume point, or else at the segment's base offset. The scan adds the
        // later epochs again, from the batches.
        let (mut prefix, mut producers) = match self.resume(&segments[from], found)? {
            Some((prefix, producers)) => (Some(prefix), producers),
            None => (None, state_at(&self.source(segments, first), from, &found.snapshots)?),
        };
        let scan_from = prefix.as_ref().map_or(first, |prefix| prefix.last_batch.last_offset + 1);
        self.epochs.truncate_from_end(scan_from);

        let mut end = segments[from].base_offset;
        let mut compacted = self.config.compact;
        for at in from..segments.len() {
            // No hole is known before the first scan, so `at - 1` exists if there is one.
            let last_hole = self.damage.iter().next_back();
            let follows_hole = last_hole.is_some_and(|hole| hole.offsets.end > segments[at - 1].base_offset);
            if follows_hole && found.snapshots.contains(&segments[at].base_offset) {
                // The snapshot includes the batches of the hole.
                producers = state_at(&self.source(segments, first), at, &found.snapshots)?;
            }

            // The scan reduces the segment's size to that of its valid batches.
            let size = segments[at].size;
            let tolerance = self.tolerance(&segments[at + 1..])?;
            let mut rebuilt =
                self.rebuild(&mut segments[at], Some(&mut producers), tolerance.as_ref(), prefix.take())?;
            end = rebuilt.next_offset;

            // A gap before the next segment ends the log, unless compaction explains it or it is recorded as a
            // hole.
            if !compacted && segments.get(at + 1).is_some_and(|next| next.base_offset > end) {
                rebuilt.find_skipped_gaps(&segments[at], &self.files)?;
            }
            compacted |= rebuilt.has_gaps;
            let mut gap = self.gap(end, &segments[at + 1..], compacted)?;
            if let Some(tolerance) = &tolerance
                && self.record_holes(&segments[at], end, gap.is_some(), tolerance)
            {
                gap = None;
            }

            if rebuilt.reason.is_some() || gap.is_some() {
                let later: u64 = segments[at + 1..].iter().map(|segment| segment.size).sum();
                let reason = rebuilt.reason.or(gap);
                self.record_corruption(&segments[at], rebuilt.valid, reason.as_ref());
                self.record_truncation(reason, end, size - rebuilt.valid + later);
                self.quarantine_tail(&segments[at], size, end, later > 0)?;
                self.drop_after(segments, at)?;
                segments[at].truncate_to_size(&self.files)?;
                break;
            }

            // The segment stays. Release the space that was reserved past its end, and complete its indexes
            // unless it is the active one.
            if !rebuilt.ends_with_legacy {
                let previous_size = segments[..at].last().map(|previous| previous.size);
                segments[at].free_reserved(&self.files, previous_size)?;
            }
            if at + 1 < segments.len() {
                segments[at].finish(&self.files)?;
            }
        }

        // A power loss in a roll can leave a segment without its index files. The scrubber would report that.
        if let Some(active) = segments.last().filter(|active| found.unindexed.contains(&active.base_offset)) {
            let indexes = active.indexes(&self.files)?;
            indexes.offsets.file(&self.files)?;
            indexes.times.file(&self.files)?;
        }

        self.restore_modification_time(&segments[from])?;
        self.recovered_from = Some(first);
        self.producers = Some(producers);
        Ok(end)
    }

    /// Rebuilds the missing indexes of rolled segments that recovery does not scan. Corruption is reported, but
    /// such a segment keeps its size.
    fn index_missing_before(&mut self, segments: &mut [Segment], unindexed: &[Offset]) -> Result<()> {
        for segment in segments.iter_mut().filter(|segment| unindexed.contains(&segment.base_offset)) {
            let size = segment.size;
            let rebuilt = self.rebuild(segment, None, None, None)?;
            self.record_corruption(segment, rebuilt.valid, rebuilt.reason.as_ref());
            segment.size = size;
            segment.finish(&self.files)?;
        }
        Ok(())
    }

    /// The reason, if any, why the first `later` segment cannot follow a segment that ends at `end`.
    ///
    /// Only compaction leaves offset gaps between segments. Any other gap means that the tail of the earlier segment
    /// was lost. Compaction starts at the first segment and stays below the recovery point, so with a known recovery
    /// point no compacted segment is read here.
    fn gap(&self, end: Offset, later: &[Segment], compacted: bool) -> Result<Option<String>> {
        let Some(base) = later.first().map(|next| next.base_offset) else { return Ok(None) };
        if base < end {
            return Ok(Some(format!("the next segment begins at {base}, below {end}")));
        }
        if base == end || base <= self.rewritten_to() {
            return Ok(None);
        }

        // The cleaner keeps the log's last batch, so it leaves no gap at the log end. Readers could not get past one.
        if (compacted && has_batches(later, &self.files)?) || has_gaps(later, &self.files)? {
            return Ok(None);
        }
        Ok(Some(format!("the next segment begins at {base}, {end} is missing")))
    }

    /// The offset up to which compaction is known to explain gaps between segments.
    fn rewritten_to(&self) -> Offset {
        self.params.cleaned_to.max(self.compaction.compacted.rewritten_to)
    }

    /// Records where a segment is corrupt, and why.
    fn record_corruption(&mut self, segment: &Segment, position: u64, reason: Option<&String>) {
        if let Some(reason) = reason {
            self.recovery.reason = Some(reason.clone());
            self.recovery.location = Some((segment.path(&self.files), position));
        }
    }

    /// Copies the bytes after the segment's valid batches to a `.cut` file, if they contain a valid batch or
    /// `force` is set. `size` is the file's length.
    fn quarantine_tail(&mut self, segment: &Segment, size: u64, end: Offset, force: bool) -> Result<()> {
        let kept = keep_tail(&self.files, segment, size, end, force)?;
        self.recovery.kept.extend(kept);
        Ok(())
    }

    fn record_truncation(&mut self, reason: Option<String>, end: Offset, bytes: u64) {
        if reason.is_some() {
            self.recovery.reason = reason;
            self.recovery.truncated_at = Some(end);
            self.recovery.bytes_truncated += bytes;
        }
    }

    /// Durably removes the segments after index `at`, newest first, and quarantines their records.
    fn drop_after(&mut self, segments: &mut Vec<Segment>, at: usize) -> Result<()> {
        if segments.len() == at + 1 {
            return Ok(());
        }
        for segment in segments.drain(at + 1..).rev() {
            let kept = keep_segment(&self.files, &segment)?;
            self.recovery.kept.extend(kept);
        }
        self.files.disk.sync_dir(&self.files.dir).context("syncing", &self.files.dir)
    }

    /// The log end offset after a clean shutdown. Uses the recovery point if the newest snapshot confirms it,
    /// so that a log with replication factor 1 reuses no offset of [missing](crate::first_missing_offset)
    /// records. In a tiered log, such a gap would hide the remote copy of those records. There, and without
    /// that confirmation, scans the headers after the last index entry.
    fn end_of(&mut self, last: &mut Segment, snapshots: &[Offset]) -> Result<Offset> {
        let point = self.params.recovery_point;
        if point > last.base_offset && snapshots.iter().max() == Some(&point) && self.config.tiering.is_none() {
            return Ok(point);
        }
        match last.end_offset(&self.files) {
            Err(LogError::Corrupt { .. }) => self.reindex_last(last),
            end => end,
        }
    }

    /// Replaces all segments with an empty one at the log start offset.
    fn reset_to_log_start(&mut self, mut segments: Vec<Segment>) -> Result<Segment> {
        if let Some(first) = segments.first() {
            let bytes = segments.iter().map(|segment| segment.size).sum();
            let reason = format!("the log ends below its start offset {}", self.params.log_start_offset);
            self.record_truncation(Some(reason), self.params.log_start_offset, bytes);

            let path = first.path(&self.files);
            while let Some(segment) = segments.pop() {
                let kept = keep_segment(&self.files, &segment)?;
                self.recovery.kept.extend(kept);
            }
            self.files.disk.sync_dir(&self.files.dir).context("syncing", &path)?;
        }

        self.epochs.clear();
        self.recovered_from = None;
        self.producers = None;
        Segment::create(&self.files, self.params.log_start_offset.max(Offset::ZERO), self.config.new_length())
    }

    /// Fits the epochs and the producer state to a log that ends at `end`, and determines what is durable
    /// already.
    fn finish(
        mut self,
        mut segments: Vec<Segment>,
        end: Offset,
        found: &DirContents,
        initial: &InitialState,
    ) -> Result<(Log, Recovery)> {
        // A tiered log may start below its first local segment.
        let first = segments[0].base_offset;
        let log_start_offset = self.params.log_start_offset.max(if self.config.tiered { Offset::ZERO } else { first });

        // Drop the epochs past the log end, and then one that starts at the log end. The next leader's epoch
        // replaces one without records, so the second step does not make the log dirty.
        let mut clean_version = self.epochs.version();
        self.epochs.truncate_from_end(end + 1);
        let with_empty_epoch = self.epochs.version();
        self.epochs.truncate_from_end(end);
        clean_version += self.epochs.version() - with_empty_epoch;
        self.epochs.truncate_from_start(log_start_offset);

        self.load_aborted(&mut segments, end, found)?;
        let resume_point = self.remaining_resume_point(end)?;
        let restored = self.restore_producers(&segments, end, found, resume_point.is_some())?;
        if !initial.created {
            // Close files that only startup needed: there may be thousands of logs.
            for segment in &mut segments {
                segment.release();
            }
        }

        // If the files are still as a clean shutdown left them, the next close has nothing to write.
        let Loader { files, config, params, recovery, mut epochs, epochs_in_file, mut damage, compaction, .. } = self;
        let has_end_snapshot = restored.snapshot == Some(end);
        let needs_no_snapshot =
            has_end_snapshot || (segments.iter().all(|segment| segment.size == 0) && restored.producers.is_empty());
        let has_lost_epochs = epochs_in_file.is_none() && !epochs.entries().is_empty();
        let is_unrepaired = recovery == Recovery::default() && epochs.version() == clean_version && !has_lost_epochs;
        let untouched = params.clean && !initial.created && needs_no_snapshot && is_unrepaired;

        // Recovery may have rebuilt exactly the epochs that the checkpoint has. No flush needs to write them
        // then.
        let with_records = |entry: &&EpochEntry| entry.start_offset != end;
        if epochs_in_file.is_some_and(|in_file| in_file.iter().filter(with_records).eq(epochs.entries())) {
            epochs.mark_unchanged();
        }

        let mut flushes = FlushState::new(flushed_end(&segments, end, params));
        if !untouched {
            flushes.names_changed();
        }
        // After a crash, the directory and its topic id may be only in the page cache.
        if initial.fresh || !params.clean {
            flushes.parent_changed();
        }

        damage.truncate_from_end(end);
        let log = Log {
            files,
            config,
            rollback: Vec::new(),
            log_start_offset,
            log_end_offset: end,
            journaling: found.tag.map(|tag| Journaling::new(tag, flushes.names_version())),
            flushes,
            is_on_parent_file_system: initial.fresh.then_some(true),
            epochs,
            remote: RemoteProgress::default(),
            damage,
            compaction,
            swaps: 0,
            recent: super::Recent::default(),
            producers: restored.producers,
            synced_snapshot: (params.clean && has_end_snapshot).then_some(end),
            written_snapshot: has_end_snapshot.then_some(end),
            only_empty_epoch: 0,
            shared: Arc::new(Shared { resume_point: resume_point.into(), ..Shared::default() }),
            requested: Requested::default(),
            active_since_ms: params.now_ms,
            files_state: if untouched { FilesState::AsClosed } else { FilesState::Changed },
            early_close_due_ms: i64::MIN,
            closed: false,
            had_kept_files: false,
            saved_abort_counts: found.abort_counts.clone(),
            segments,
        };
        log.assert_invariants();
        Ok((log, recovery))
    }
}
