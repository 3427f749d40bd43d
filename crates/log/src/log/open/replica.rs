//! Opens a log that other replicas can repair. Such a log ends where its files do, and a hole is recorded
//! instead of truncated.

use std::path::Path;
use std::sync::Arc;

use milena_io::Disk;
use milena_types::{LeaderEpoch, Offset};

use super::{Found, Loader, OpenParams, Recovery};
use crate::config::LogConfig;
use crate::damage::{DAMAGE, DamageKind, DamageList, overlap};
use crate::epochs::EpochCache;
use crate::error::{IoContext, Result};
use crate::log::Log;
use crate::missing::Survey;
use crate::names::{EPOCHS, PartitionFiles, RESUME_POINT};
use crate::recover::{Tolerance, has_batches};
use crate::segment::{Segment, remove_if_exists};

/// What the broker knows of a replicated log.
#[derive(Debug, Clone, Copy)]
pub struct ReplicaParams {
    /// Damage below this offset is no torn tail if intact batches follow. At least the checkpointed high watermark.
    pub committed: Offset,
    /// The partition's current leader epoch.
    pub leader_epoch: LeaderEpoch,
}

impl Log {
    /// As [`open`](Self::open), for an existing log with other replicas. See [`damage`](Self::damage) for its holes.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn open_replica(
        disk: Arc<dyn Disk>,
        dir: &Path,
        config: Arc<LogConfig>,
        mut params: OpenParams,
        mut replica: ReplicaParams,
    ) -> Result<(Log, Recovery)> {
        let files = PartitionFiles { disk, dir: dir.to_owned() };
        let mut entries = files.disk.list(dir).context("listing", dir)?;
        let survey = Survey::of(&files, &entries, &config, params)?;

        // Save the gaps first, because opening removes the index files and the epochs that show a loss.
        let has_damage = entries.iter().any(|entry| entry.name == DAMAGE);
        let mut damage = if has_damage { DamageList::read(&files)? } else { DamageList::default() };
        let mut has_new_damage = false;
        for gap in &survey.gaps {
            has_new_damage |= damage.add(gap.offsets.clone(), gap.kind);
        }
        if has_new_damage {
            damage.save(&files)?;
        }
        if let Some(base_offset) = survey.lost_head {
            // An empty segment holds the log start offset down. Followers would adopt a higher one, and delete
            // their copies.
            Segment::create(&files, base_offset, 0)?;
        }

        // Corruption below `committed` is a hole if intact batches follow it. A clean shutdown leaves no torn tail.
        let checkpointed = params.recovery_point.max(params.log_start_offset);
        replica.committed = if params.clean { Offset::MAX } else { replica.committed.max(checkpointed) };
        replica.committed = damage.iter().map(|known| known.offsets.end).fold(replica.committed, Offset::max);
        if survey.unexpected_end.is_some() {
            params.clean = false;
            remove_if_exists(&files, &dir.join(RESUME_POINT))?;
        }

        if has_new_damage || survey.lost_head.is_some() || survey.unexpected_end.is_some() {
            entries = files.disk.list(dir).context("listing", dir)?;
        }

        // Recovery changes the epochs, so the checkpoint is kept for the comparison with the batches.
        let checkpoint = EpochCache::read(&files);
        let found = Found { entries, epochs: checkpoint.clone(), is_fresh: false };
        let (mut log, mut recovery) = Self::load(files, config, params, Some(replica), found)?;
        let found_by_recovery = std::mem::replace(&mut log.damage, damage);
        for found in found_by_recovery.iter() {
            log.damage.add(found.offsets.clone(), found.kind);
        }
        log.damage.truncate_from_end(log.log_end_offset);

        let durable = if params.clean { Offset::MAX } else { params.recovery_point };
        if log.correct_opened_epochs(checkpoint, durable, replica.leader_epoch) {
            recovery.reason.get_or_insert_with(|| format!("{EPOCHS} did not match the batches, and was corrected"));
        }

        log.scrub_damaged_segments(&survey.corrupt, params.cleaned_to)?;
        log.save_damage()?;

        if !params.clean && log.config.compact && log.damage().next().is_none() && log.ends_in_gap() {
            // The batches after a compacted range were not fsynced. No follower could reach this log end.
            log.truncate_to(log.log_end_offset - 1)?;
        }

        // A gap that another replica has yet to confirm would count as a loss at the next startup.
        if !log.compaction.is_complete && !survey.is_skipped && log.damage().next().is_none() {
            log.rebuild_compaction(params.cleaned_to)?;
        }
        Ok((log, recovery))
    }

    /// Checks the segments that have a known hole or hold one of the `corrupt` offsets. This finds the bytes of
    /// each hole, and the intact batches that a wrong line of the damage checkpoint includes.
    fn scrub_damaged_segments(&mut self, corrupt: &[Offset], cleaned_to: Offset) -> Result<()> {
        let holes = self.damage().filter(|it| it.kind.is_hole() && it.kind.needs_records());
        let holes = holes.flat_map(|it| self.segment_at(it.offsets.start)..=self.segment_at(it.offsets.end - 1));
        let mut unread = Vec::from_iter(holes.chain(corrupt.iter().map(|offset| self.segment_at(*offset))));
        unread.sort_unstable();
        unread.dedup();

        for at in unread {
            let gap = self.scrub_segment(self.segments[at].base_offset)?;

            // The survey could not find the end of a corrupt segment, so a gap after it is not recorded yet.
            let is_corrupt = corrupt.iter().any(|offset| self.segment_at(*offset) == at);
            if is_corrupt && !gap.is_empty() && !self.damage().any(|known| overlap(&known.offsets, &gap)) {
                let may_be_compacted =
                    !self.compaction.is_complete || gap.end <= cleaned_to.max(self.compacted().rewritten_to);
                self.damage.add(gap, if may_be_compacted { DamageKind::Doubtful } else { DamageKind::Missing });
            }
        }
        Ok(())
    }

    /// Whether the active segment is empty, and begins after the end of the last batch.
    fn ends_in_gap(&self) -> bool {
        if self.active().size > 0 {
            return false;
        }

        let start = self.local_log_start_offset();
        let last = self.segments.iter().rfind(|segment| segment.size > 0);
        let batches_end = last.map_or(Ok(start), |last| last.end_offset(&self.files));
        batches_end.is_ok_and(|end| end.max(start) < self.log_end_offset)
    }
}

impl Loader {
    /// The damage that recovery passes in a segment which the `later` ones follow; `None` without other replicas.
    pub(super) fn tolerance(&self, later: &[Segment]) -> Result<Option<Tolerance>> {
        let Some(replica) = self.replica else { return Ok(None) };

        let is_followed = later.iter().filter(|it| it.size > 0).count() > 1 || has_batches(later, &self.files)?;
        let holds_committed = |next: &&Segment| is_followed || (next.size > 0 && next.base_offset < replica.committed);

        // Without a complete record, compaction may have left gaps anywhere below the recovery point.
        let mut sparse_to = self.compaction.compacted.sparse_to;
        if !self.compaction.is_complete && self.config.compact {
            sparse_to = sparse_to.max(self.params.recovery_point);
        }

        Ok(Some(Tolerance {
            committed: replica.committed,
            durable: self.params.recovery_point,
            next_segment: later.first().filter(holds_committed).map(|next| next.base_offset),
            sparse_to,
        }))
    }

    /// Records the holes of a recovered segment that ends at `end`. `has_gap` if compaction does not explain
    /// the offsets up to the next one. Returns whether recovery continues in spite of that.
    pub(super) fn record_holes(
        &mut self,
        segment: &Segment,
        end: Offset,
        has_gap: bool,
        tolerance: &Tolerance,
    ) -> bool {
        // Above the recovery point, the epoch checkpoint may lack the epochs of a hole. `Torn` records that.
        let kind = |end| if end <= tolerance.durable { DamageKind::Missing } else { DamageKind::Torn };
        for hole in segment.holes() {
            self.damage.add(hole.offsets.clone(), kind(hole.offsets.end));
        }

        let Some(next) = tolerance.next_segment.filter(|next| *next > end.max(self.rewritten_to())) else {
            return false;
        };
        let is_hole = has_gap && end < tolerance.committed;
        if is_hole {
            self.damage.add(end..next, kind(next));
        } else if !has_gap {
            // The batches suggest compaction, but no record confirms it. The other replicas confirm or fill the
            // gap.
            self.damage.add(end..next, DamageKind::Doubtful);
        }
        is_hole
    }
}
