//! The leader epoch cache and its file, `leader-epoch-checkpoint`.
//!
//! Each entry has an epoch and its first offset, and an epoch ends where the next entry begins. With the entries
//! (2, 10), (4, 20) and (7, 30) and a log end offset of 44, a follower that asks for the end of an epoch gets:
//!
//! ```text
//! requested   epoch   end offset
//! 1           1       10           older than all entries
//! 3           2       20           epoch 3 wrote nothing to this log
//! 7           7       44           the latest epoch ends at the log end
//! 8           none                 newer than all entries
//! ```
//!
//! Changes stay in memory until the next flush, roll or close. That loses nothing: entries at and above the recovery
//! point are rebuilt from the batches, and the recovery point only passes an entry after the file has it.

mod reconcile;

use std::ops::Range;
use std::path::Path;

use milena_types::{LeaderEpoch, Offset};

use crate::error::Result;
use crate::names::{EPOCHS, PartitionFiles};
use crate::text::{format_checkpoint, parse_checkpoint, read_text};
pub(crate) use reconcile::{EpochRun, Reconciled, reconcile, settle};

/// The epoch in a request that has none.
const UNDEFINED_EPOCH: LeaderEpoch = LeaderEpoch(-1);

/// The result of an end-offset lookup for a leader epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EpochEnd {
    /// The largest known epoch not above the requested one, or the requested one if it is older than all.
    pub epoch: LeaderEpoch,
    /// First offset after that epoch.
    pub end_offset: Offset,
}

/// A leader epoch and its first offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EpochEntry {
    /// The epoch.
    pub epoch: LeaderEpoch,
    /// Offset of its first record.
    pub start_offset: Offset,
}

/// Epochs and start offsets, both strictly increasing.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct EpochCache {
    entries: Vec<EpochEntry>,
    /// Counts the changes since the file was read.
    version: u64,
}

impl EpochCache {
    /// Parses the checkpoint file.
    pub(crate) fn parse(path: &Path, text: &str) -> Result<Self> {
        let entries = parse_checkpoint(path, text, |fields| {
            let &[epoch, start_offset] = fields else { return None };
            Some(EpochEntry { epoch: epoch.parse().ok()?, start_offset: start_offset.parse().ok()? })
        })?;

        let mut cache = Self::default();
        for entry in entries {
            cache.assign(entry.epoch, entry.start_offset);
        }
        cache.version = 0;
        Ok(cache)
    }

    /// Reads a log's checkpoint; `None` if it is missing or corrupt.
    pub(crate) fn read(files: &PartitionFiles) -> Option<Self> {
        let path = files.dir.join(EPOCHS);
        Self::parse(&path, &read_text(&*files.disk, &path).ok()??).ok()
    }

    /// The file's text.
    pub(crate) fn format(&self) -> String {
        format_checkpoint(
            self.entries.len(),
            self.entries.iter().map(|entry| format!("{} {}", entry.epoch, entry.start_offset)),
        )
    }

    pub(crate) fn entries(&self) -> &[EpochEntry] {
        &self.entries
    }

    /// Counts the changes since the file was read.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// Marks the cache as identical to its file.
    pub(crate) fn mark_unchanged(&mut self) {
        self.version = 0;
    }

    pub(crate) fn latest(&self) -> Option<LeaderEpoch> {
        self.entries.last().map(|entry| entry.epoch)
    }

    /// Records that `epoch` starts at `start_offset`, removing conflicting entries.
    pub(crate) fn assign(&mut self, epoch: LeaderEpoch, start_offset: Offset) {
        if epoch < LeaderEpoch(0) || start_offset < Offset::ZERO {
            return;
        }

        // A further batch of the latest epoch does not move its start.
        if let Some(last) = self.entries.last()
            && last.epoch == epoch
            && start_offset >= last.start_offset
        {
            return;
        }

        self.entries.retain(|entry| entry.epoch < epoch && entry.start_offset < start_offset);
        self.entries.push(EpochEntry { epoch, start_offset });
        self.changed(true);
    }

    /// Records the epoch of a batch that was read from the log, unless a newer or equal epoch is known.
    pub(crate) fn assign_if_newer(&mut self, epoch: Option<LeaderEpoch>, start_offset: Offset) {
        if let Some(epoch) = epoch.filter(|epoch| Some(*epoch) > self.latest()) {
            self.assign(epoch, start_offset);
        }
    }

    /// Adds the epochs of restored batches. An epoch that both have starts at the lower offset.
    pub(crate) fn merge(&mut self, other: &Self) {
        let mut all = [&self.entries[..], &other.entries].concat();
        all.sort_by_key(|entry| (entry.start_offset, entry.epoch));

        let mut merged = Self::default();
        for entry in &all {
            merged.assign_if_newer(Some(entry.epoch), entry.start_offset);
        }
        self.replace(merged);
    }

    /// Gives these offsets an epoch. Earlier ones then have no higher epoch, and later ones no lower.
    pub(crate) fn overwrite(&mut self, offsets: Range<Offset>, epoch: LeaderEpoch) {
        let mut new = Self::default();
        for entry in self.entries_below(offsets.start) {
            new.assign(entry.epoch.min(epoch), entry.start_offset);
        }
        new.assign(epoch, offsets.start);
        for entry in self.entries.iter().filter(|entry| entry.epoch > epoch) {
            new.assign(entry.epoch, entry.start_offset.max(offsets.end));
        }
        self.replace(new);
    }

    /// Takes over the entries of `other`. Returns whether they differ from the previous ones.
    pub(crate) fn replace(&mut self, other: Self) -> bool {
        let changed = self.entries != other.entries;
        self.entries = other.entries;
        self.changed(changed);
        changed
    }

    pub(crate) fn entries_below(&self, offset: Offset) -> &[EpochEntry] {
        &self.entries[..self.entries.partition_point(|entry| entry.start_offset < offset)]
    }

    /// Counts a change, if there was one, and checks that epochs and offsets still increase.
    fn changed(&mut self, changed: bool) {
        self.version += u64::from(changed);
        let increasing = |a: &EpochEntry, b: &EpochEntry| a.epoch < b.epoch && a.start_offset < b.start_offset;
        assert!(self.entries.is_sorted_by(increasing), "leader epochs are out of order: {:?}", self.entries);
    }

    /// Removes the epochs that start at or above `end_offset`.
    pub(crate) fn truncate_from_end(&mut self, end_offset: Offset) {
        let keep = self.entries.partition_point(|entry| entry.start_offset < end_offset);
        if keep < self.entries.len() {
            self.entries.truncate(keep);
            self.version += 1;
        }
    }

    /// Removes the epochs that end at or below `start_offset`. The epoch that contains it now starts there.
    pub(crate) fn truncate_from_start(&mut self, start_offset: Offset) {
        let below = self.entries.partition_point(|entry| entry.start_offset <= start_offset);
        let Some(holder) = below.checked_sub(1) else { return };
        let changed = holder > 0 || self.entries[holder].start_offset != start_offset;
        self.entries.drain(..holder);
        self.entries[0].start_offset = start_offset;
        self.changed(changed);
    }

    pub(crate) fn clear(&mut self) {
        self.version += u64::from(!self.entries.is_empty());
        self.entries.clear();
    }

    /// The epoch that wrote `offset`.
    pub(crate) fn epoch_of(&self, offset: Offset) -> Option<LeaderEpoch> {
        let after = self.entries.partition_point(|entry| entry.start_offset <= offset);
        after.checked_sub(1).map(|at| self.entries[at].epoch)
    }

    /// The end offset of `epoch`, as a leader reports it. `None` if the epoch is -1 or newer than all known ones.
    pub(crate) fn end_offset_for(&self, epoch: LeaderEpoch, log_end_offset: Offset) -> Option<EpochEnd> {
        if epoch == UNDEFINED_EPOCH {
            return None;
        }

        if self.latest() == Some(epoch) {
            return Some(EpochEnd { epoch, end_offset: log_end_offset });
        }

        let higher = self.entries.partition_point(|entry| entry.epoch <= epoch);
        let next = self.entries.get(higher)?;
        let known_epoch = higher.checked_sub(1).map_or(epoch, |at| self.entries[at].epoch);
        Some(EpochEnd { epoch: known_epoch, end_offset: next.start_offset })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn cache(entries: &[(i32, i64)]) -> EpochCache {
        let mut cache = EpochCache::default();
        for &(epoch, start_offset) in entries {
            cache.assign(LeaderEpoch(epoch), Offset(start_offset));
        }
        cache
    }

    pub(super) fn pairs(cache: &EpochCache) -> Vec<(i32, i64)> {
        cache.entries.iter().map(|entry| (entry.epoch.0, entry.start_offset.0)).collect()
    }

    #[test]
    fn an_epoch_ends_where_the_next_one_begins() {
        let cache = cache(&[(2, 10), (4, 20), (7, 30)]);
        let end = |epoch| {
            cache.end_offset_for(LeaderEpoch(epoch), Offset(44)).map_or((-1, -1), |end| (end.epoch.0, end.end_offset.0))
        };
        assert_eq!([end(-1), end(1), end(2), end(3)], [(-1, -1), (1, 10), (2, 20), (2, 20)]);
        assert_eq!([end(4), end(6), end(7), end(8)], [(4, 30), (4, 30), (7, 44), (-1, -1)]);
        assert_eq!(EpochCache::default().end_offset_for(LeaderEpoch(0), Offset(5)), None);
    }

    #[test]
    fn assigning_drops_what_contradicts_it_and_repeats_change_nothing() {
        let mut cache = cache(&[(1, 0), (2, 10), (3, 20)]);
        let version = cache.version();
        cache.assign(LeaderEpoch(3), Offset(25));
        assert_eq!(cache.version(), version);
        cache.assign(LeaderEpoch(4), Offset(10));
        assert_eq!(pairs(&cache), [(1, 0), (4, 10)]);
        cache.assign(LeaderEpoch(3), Offset(15));
        assert_eq!(pairs(&cache), [(1, 0), (3, 15)]);
        cache.assign(LeaderEpoch(-1), Offset(16));
        assert_eq!(pairs(&cache), [(1, 0), (3, 15)]);
    }

    #[test]
    fn truncation_keeps_the_epochs_of_the_offsets_that_stay() {
        let mut cache = cache(&[(1, 0), (2, 10), (3, 20)]);
        cache.truncate_from_end(Offset(20));
        assert_eq!(pairs(&cache), [(1, 0), (2, 10)]);
        cache.truncate_from_start(Offset(12));
        assert_eq!(
            (pairs(&cache), cache.epoch_of(Offset(12)), cache.epoch_of(Offset(11))),
            (vec![(2, 12)], Some(LeaderEpoch(2)), None)
        );
    }

    #[test]
    fn overwriting_a_range_keeps_the_epochs_in_order() {
        for (offsets, epoch, expected) in [
            (12..14, 3, &[(1, 0), (3, 10), (5, 20)][..]),
            (10..11, 1, &[(1, 0), (3, 11), (5, 20)]),
            (9..10, 3, &[(1, 0), (3, 9), (5, 20)]),
            (12..14, 2, &[(1, 0), (2, 10), (3, 14), (5, 20)]),
            (10..20, 2, &[(1, 0), (2, 10), (5, 20)]),
            (5..6, 4, &[(1, 0), (4, 5), (5, 20)]),
        ] {
            let mut cache = cache(&[(1, 0), (3, 10), (5, 20)]);
            cache.overwrite(Offset(offsets.start)..Offset(offsets.end), LeaderEpoch(epoch));
            assert_eq!(pairs(&cache), expected);
        }
    }

    #[test]
    fn the_file_is_a_text_checkpoint() {
        let cache = cache(&[(0, 0), (3, 7)]);
        assert_eq!(cache.format(), "0\n2\n0 0\n3 7\n");
        let path = Path::new("leader-epoch-checkpoint");
        assert_eq!(pairs(&EpochCache::parse(path, &cache.format()).unwrap()), [(0, 0), (3, 7)]);
        assert_eq!(EpochCache::parse(path, "").unwrap(), EpochCache::default());
        for text in ["1\n0\n", "0\n", "0\n2\n0 0\n", "0\n1\n0\n", "0\n1\nx 0\n"] {
            assert!(EpochCache::parse(path, text).is_err(), "{text:?}");
        }
    }
}
