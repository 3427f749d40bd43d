//! Restores the producer state and the transaction indexes of a log that is being opened.

use milena_types::Offset;

use super::{DirContents, Loader};
use crate::error::{IoContext, Result};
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

    /// Loads the transaction indexes of the segments that were not recovered, and rebuilds invalid ones.
    pub(super) fn load_aborted(&mut self, segments: &mut [Segment], end: Offset, found: &DirContents) -> Result<()> {
        let recovered = self.recovered_from.unwrap_or(Offset::MAX);
        for at in 0..segments.len() {
            let base = segments[at].base_offset;
            if base >= recovered || !found.aborting.contains(&base) {
                continue;
            }

            let end = segments.get(at + 1).map_or(end, |next| next.base_offset);
            if let Some(valid) = Index::load_valid(&self.files, base, end)? {
                segments[at].set_aborted(valid);
                continue;
            }

            self.replace_aborted(segments, at, end, &found.snapshots)?;
            if let Some(valid) = Index::load_valid(&self.files, base, end)? {
                segments[at].set_aborted(valid);
            }

            self.recovery.segments_scanned += 1;
            self.recovery.bytes_scanned += segments[at].size;
            let path = self.files.segment_file(base, TXN_INDEX);
            self.recovery.reason.get_or_insert_with(|| format!("{} has invalid entries", path.display()));
        }
        Ok(())
    }

    /// Rebuilds a transaction index from the batches and replaces the file durably.
    fn replace_aborted(&self, segments: &[Segment], at: usize, end: Offset, snapshots: &[Offset]) -> Result<()> {
        let base = segments[at].base_offset;
        let mut producers = state_at(&self.source(segments, end), at, snapshots)?;
        let mut bytes = Vec::new();
        replay(&self.source(&segments[at..=at], end), base, &mut producers, |aborted| {
            aborted.encode(base, &mut bytes);
            Ok(())
        })?;

        replace_file(&*self.files.disk, &self.files.segment_file(base, TXN_INDEX), &bytes)?;
        self.files.disk.sync_dir(&self.files.dir).context("syncing", &self.files.dir)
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
