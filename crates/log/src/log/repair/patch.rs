//! Verifies other replicas' batches for a damaged range, and collects them in a temporary file.

use std::ops::Range;
use std::sync::Arc;

use milena_io::{File, FileExt, OpenMode};
use milena_records::{AnyBatch, any_batches};
use milena_types::{LeaderEpoch, Offset};

use crate::damage::{Damage, DamageKind};
use crate::epochs::EpochCache;
use crate::error::{IoContext, Result};
use crate::log::append::check_offsets;
use crate::log::{Log, LogVersion};
use crate::names::PartitionFiles;
use crate::segment::remove_if_exists;

/// The outcome of a replica's response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Accepted {
    /// The patch has advanced.
    Progress,
    /// The next batch is missing, corrupt or of another lineage.
    Nothing,
    /// The next batch may diverge, which is known once the replica has committed it.
    Uncommitted,
}

/// The replacement for consecutive offsets of a log. A log has at most one for each kind of damage.
#[derive(Debug)]
pub struct Patch {
    pub(super) files: PartitionFiles,
    pub(super) version: LogVersion,
    pub(super) damage: Damage,
    /// The offsets that it replaces so far.
    pub(super) offsets: Range<Offset>,
    /// `None` until there is a batch.
    pub(super) file: Option<Arc<dyn File>>,
    pub(super) size: u64,
    /// The epochs of its batches.
    pub(super) epochs: EpochCache,
    /// The log's epochs when the patch began.
    lineage: EpochCache,
    is_compacted: bool,
    /// The patch's epochs replace those that the log has listed for its offsets.
    pub(super) overrules_epochs: bool,
    accepts_uncommitted: bool,
    pub(super) is_given_up: bool,
    /// The number of records in its batches.
    records: i64,
    /// The size of the damaged bytes, if it is known.
    hole_size: Option<u64>,
}

impl Log {
    /// Starts a patch at the batch that holds `from`. Only if the range `is_compacted` may offsets be missing.
    pub fn begin_patch(&self, damage: &Damage, from: Offset, is_compacted: bool) -> Patch {
        let hole = self.segments[self.segment_at(from)].hole_at(from).filter(|hole| hole.offsets == damage.offsets);
        Patch {
            files: self.files.clone(),
            version: self.version(),
            damage: damage.clone(),
            offsets: from..from,
            file: None,
            size: 0,
            epochs: EpochCache::default(),
            lineage: self.epochs.clone(),
            is_compacted,
            overrules_epochs: false,
            accepts_uncommitted: false,
            is_given_up: false,
            records: 0,
            hole_size: hole.map(|hole| hole.bytes.end - hole.bytes.start),
        }
    }
}

impl Patch {
    /// The offsets that the patch replaces so far.
    pub fn offsets(&self) -> Range<Offset> {
        self.offsets.clone()
    }

    /// The offset to fetch; `None` at the end of the damage.
    pub fn next_offset(&self) -> Option<Offset> {
        Some(self.offsets.end).filter(|next| *next < self.damage.offsets.end)
    }

    /// Bytes of its batches.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// An estimate of the bytes that are still to be fetched.
    pub fn remaining_bytes(&self) -> Option<u64> {
        self.hole_size?.checked_sub(self.size).filter(|left| *left > 0)
    }

    /// Whether the patch is exactly as large as the damaged bytes.
    pub fn fills_hole(&self) -> bool {
        self.hole_size == Some(self.size)
    }

    /// Whether compaction has removed the same records from the patch as from the damaged range, in a log that
    /// is compacted below `cleaned_to`.
    pub fn is_equivalent(&self, cleaned_to: Offset) -> bool {
        self.fills_hole() || (self.is_dense() && self.offsets.start >= cleaned_to)
    }

    fn is_dense(&self) -> bool {
        self.records == self.offsets.end - self.offsets.start
    }

    /// Whether the patch leaves gaps of compaction that the log may not have had.
    pub(super) fn adds_gaps(&self) -> bool {
        self.is_compacted && !self.is_dense() && (self.size == 0 || !self.fills_hole())
    }

    /// Also takes committed batches that contradict the epoch checkpoint, if they fit between the range's
    /// neighbours. No batch of this log vouches for the entries in a hole.
    pub fn overrule_epochs(&mut self) {
        self.overrules_epochs = true;
    }

    /// Also takes the batches that would be [`Accepted::Uncommitted`].
    pub fn accept_uncommitted(&mut self) {
        self.accepts_uncommitted = true;
    }

    /// Makes a new patch remove the damaged bytes of its range. Any intact batch among them stays.
    pub fn give_up(&mut self) {
        self.is_given_up = true;
        self.offsets.end = self.damage.offsets.end;
    }

    /// Whether a response begins after the range, so that [`accept`](Self::accept) writes none of it.
    pub fn ends_before(&self, records: &[u8]) -> bool {
        AnyBatch::first(records).is_ok_and(|batch| Offset(batch.last_offset()) >= self.damage.offsets.end)
    }

    /// Adds the leading valid batches of a response for the [next offset](Self::next_offset), from a replica with this
    /// high watermark.
    ///
    /// # Errors
    /// [`LogError::Io`](crate::LogError::Io). The patch is then unusable.
    pub fn accept(&mut self, records: &[u8], high_watermark: Offset) -> Result<Accepted> {
        let before = self.offsets.end;
        let mut outcome = Accepted::Nothing;
        let mut len = 0;
        for batch in any_batches(records).map_while(std::result::Result::ok) {
            // The first batch may begin before the fetch offset, but not before the damage.
            let min = if self.offsets.is_empty() { self.damage.offsets.start } else { self.offsets.end };
            if batch.verify_crc().is_err() {
                break;
            }
            let Ok(offsets) = check_offsets(&batch, min) else { break };

            let follows_gap = offsets.start > self.offsets.end;
            if offsets.end <= self.offsets.end || (follows_gap && !self.is_compacted) {
                break;
            }
            // In a compacted log, only the next batch shows a base offset that is too high.
            let next = AnyBatch::first(&records[len + batch.size()..]);
            if follows_gap && next.is_ok_and(|next| Offset(next.base_offset()) < offsets.end) {
                break;
            }

            if offsets.end > self.damage.offsets.end {
                // The replica has no batch in the rest of the range and has committed it, so that is a gap.
                if offsets.start >= self.damage.offsets.end && offsets.start <= high_watermark {
                    self.offsets.end = self.damage.offsets.end;
                }
                break;
            }

            let epoch = LeaderEpoch::from_wire(batch.partition_leader_epoch());
            outcome = self.check_epoch(epoch, offsets.end - 1, high_watermark);
            if outcome != Accepted::Progress {
                break;
            }

            self.epochs.assign_if_newer(epoch, offsets.start);
            self.records += if let AnyBatch::Batch(batch) = batch { i64::from(batch.count()) } else { 1 };
            self.offsets = self.offsets.start.min(offsets.start)..offsets.end;
            len += batch.size();
        }

        if len > 0 {
            self.write(&records[..len])?;
        }
        Ok(if self.offsets.end > before { Accepted::Progress } else { outcome })
    }

    /// An epoch and an offset identify a record. But the log knows an epoch only from the first batch that it has seen,
    /// so an epoch may have begun earlier, in a hole or in a gap.
    fn check_epoch(&self, epoch: Option<LeaderEpoch>, offset: Offset, high_watermark: Offset) -> Accepted {
        let end = self.damage.offsets.end;
        let known = self.lineage.epoch_of(offset);
        let next = self.lineage.entries().iter().find(|entry| (offset + 1..=end).contains(&entry.start_offset));
        let max = next.map(|next| next.epoch).or(known);

        // An epoch that contradicts the log's epochs, or descends within the patch, is of another lineage.
        if epoch < known.max(self.epochs.latest()) || (max.is_some() && epoch > max) {
            let min = self.lineage.epoch_of(self.damage.offsets.start - 1).max(self.epochs.latest());
            let fits = offset < high_watermark && (min..=self.lineage.epoch_of(end)).contains(&epoch);
            return if self.overrules_epochs && fits { Accepted::Progress } else { Accepted::Nothing };
        }

        // Any other epoch is possible. If the log cannot confirm it, the replica must have committed the batch.
        let is_certain = epoch == max || (epoch == known && self.damage.kind != DamageKind::Torn);
        if is_certain || offset < high_watermark || self.accepts_uncommitted {
            Accepted::Progress
        } else {
            Accepted::Uncommitted
        }
    }

    /// The temporary file. Startup removes a file with this suffix, and so does Kafka's.
    pub(super) fn path(&self) -> std::path::PathBuf {
        self.files.dir.join(format!("patch-{}.deleted", self.damage.kind as u8))
    }

    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        let path = self.path();
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(self.files.disk.open(&path, OpenMode::Create).context("creating", &path)?),
        };
        file.write_at(bytes, self.size).context("writing", &path)?;
        self.size += bytes.len() as u64;
        Ok(())
    }
}

impl Drop for Patch {
    fn drop(&mut self) {
        if self.file.is_some() {
            // The next patch overwrites a leftover.
            let _ = remove_if_exists(&self.files, &self.path());
        }
    }
}
