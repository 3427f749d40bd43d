//! Restores the producer state and the transaction indexes of a log that is being opened.

use milena_types::Offset;

use super::{DirContents, Loader};
use crate::aborted::AbortedTxn;
use crate::error::Result;
use crate::index::{Index, IndexEntry};
use crate::names::TXN_INDEX;
use crate::producers::{Producers, RestoreSource, Restored, replay, restore, state_at};
use crate::segment::Segment;
use crate::text::replace_file;

impl Loader {
    pub(super) fn source<'s>(&'s self, segments: &'s [Segment], end: Offset) -> RestoreSource<'s> {
        let expire = Some((self.params.now_ms, self.config.producer_id_expiration_ms));
        RestoreSource { files: &self.files, segments, end, clean: self.params.clean, expire }
    }

    /// Loads the transaction indexes of the segments that were not recovered, and rebuilds invalid and lost ones.
    pub(super) fn load_aborted(&mut self, segments: &mut [Segment], end: Offset, found: &DirContents) -> Result<()> {
        let recovered = self.recovered_from.unwrap_or(Offset::MAX);
        // The state after the previous segment, if that was rebuilt.
        let mut replayed = None;
        for at in 0..segments.partition_point(|segment| segment.base_offset < recovered) {
            let base = segments[at].base_offset;
            let end = segments.get(at + 1).map_or(end, |next| next.base_offset);
            let has_file = found.aborting.contains(&base);
            let mut loaded = if has_file { Index::load_valid(&self.files, base, end)? } else { None };

            // Whoever has removed a segment's other indexes has probably removed this one too.
            let is_unindexed = found.unindexed.contains(&base);
            let is_invalid = loaded.is_none() && has_file;
            let entries = loaded.as_ref().map_or(0, Index::len);
            let is_short = found.abort_counts.get(&base).is_some_and(|count| entries < *count);
            let state = replayed.take().filter(|_| !found.snapshots.contains(&base));
            if !is_invalid && !is_short && (has_file || !is_unindexed) {
                loaded.into_iter().for_each(|index| segments[at].set_aborted(index));
                continue;
            }

            let mut producers =
                state.map_or_else(|| state_at(&self.source(segments, end), at, &found.snapshots), Ok)?;
            let mut bytes = Vec::new();
            replay(&self.source(&segments[at..=at], end), base, &mut producers, |aborted| {
                aborted.encode(base, &mut bytes);
                Ok(())
            })?;
            replayed = Some(producers);

            if !is_unindexed {
                self.recovery.segments_scanned += 1;
                self.recovery.bytes_scanned += segments[at].size;
            }

            // A replay stops at a corrupt batch, so a valid index only gives way to a longer one.
            if is_invalid || (bytes.len() / AbortedTxn::SIZE) as u64 > entries {
                let path = self.files.segment_file(base, TXN_INDEX);
                replace_file(&*self.files.disk, &path, &bytes)?;
                loaded = Index::load_valid(&self.files, base, end)?;

                let fault = if is_invalid { "invalid" } else { "lost" };
                self.recovery.reason.get_or_insert_with(|| format!("{} has {fault} entries", path.display()));
            }
            loaded.into_iter().for_each(|index| segments[at].set_aborted(index));
        }
        Ok(())
    }

    /// The producer state at the log end.
    pub(super) fn restore_producers(
        &mut self,
        segments: &[Segment],
        end: Offset,
        found: &DirContents,
        has_resumed: bool,
    ) -> Result<Restored> {
        // A state from a resume point is complete, so no replay has to confirm it.
        let resumed = self.producers.take_if(|_| has_resumed);
        let known = resumed.as_ref().map(|_| (end, Producers::default()));
        let mut restored = restore(&self.source(segments, end), &found.snapshots, known)?;

        // Prefer the state that recovery has built, which has each producer's recent batches, if it agrees with
        // the restored one. Without a valid snapshot, recovery misses producers whose batches were deleted. A
        // later snapshot may have them.
        let recovered_producers = self.producers.take().filter(|recovered| {
            // The replay stops at a corrupt header, whereas recovery continues after it.
            let has_stopped = self.damage.iter().any(|hole| Some(hole.offsets.end) > restored.snapshot);
            has_stopped || recovered.states().eq(restored.producers.states())
        });
        restored.producers = resumed.or(recovered_producers).unwrap_or(restored.producers);
        restored.producers.assume_write_times(&self.files, segments);
        Ok(restored)
    }
}
