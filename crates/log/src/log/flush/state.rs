//! Tracks which of a log's changes are durable, and which flushes in flight still count.
//!
//! A flush is *begun* under the log's lock, which fixes its scope: an end offset and the counts of the other
//! changes. After its fsyncs it is *completed*, unless it was *superseded* meanwhile, which starts a new
//! generation.
//!
//! ```text
//! event                            flushed to   generation
//! flush 1 begins at log end 5      0            0
//! flush 2 begins at log end 9      0            0
//! flush 2 completes                9            0
//! flush 1 completes late           9            0
//! flush 3 begins at log end 12     9            0
//! the log is truncated to 7        7            1
//! flush 3 ends, and is ignored     7            1
//! ```
//!
//! Flush 3 must not count, because the offsets 7..12 may have other records by then.
//!
//! Three offsets say how far the batches have come, and each is at most the next:
//!
//! | offset | raised by | vouches for |
//! |---|---|---|
//! | flushed to | a flush | the batches and their epochs, so the recovery point may follow |
//! | synced to | also a joint flush without epochs | the batches in their segments, so the journal may drop them |
//! | durable to | also a sync in place, and the journal | that they survive a power loss, so they may be acknowledged |

use milena_types::Offset;

use crate::resume::Boundary;

/// Counts the changes that are not records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Changes {
    /// Entries created or removed in the directory.
    names: u64,
    /// The directory itself was created or renamed.
    parent: u64,
    /// Version of the epoch cache.
    epochs: u64,
}

/// The changes that one flush makes durable.
#[derive(Debug, Clone, Copy)]
pub(super) struct FlushScope {
    pub(super) generation: u64,
    /// Orders the flushes of a log.
    pub(super) number: u64,
    pub(super) end: Boundary,
    changes: Changes,
    /// The changes that were durable before it.
    synced: Changes,
}

impl FlushScope {
    pub(super) fn has_names(&self) -> bool {
        self.changes.names != self.synced.names
    }

    pub(super) fn has_parent(&self) -> bool {
        self.changes.parent != self.synced.parent
    }

    pub(super) fn has_epochs(&self) -> bool {
        self.changes.epochs != self.synced.epochs
    }
}

/// The durability of a log. A parameter `epochs` is the current version of its epoch cache.
#[derive(Debug)]
pub(in crate::log) struct FlushState {
    /// Everything below is durable.
    flushed_to: Offset,
    /// The batches below are durable after a joint flush, but their epochs may not be checkpointed.
    synced_to: Offset,
    /// The batches before it survive a power loss. So does the name of its segment, if that is known.
    durable: Boundary,
    /// The size of the batches that were journaled since a flush or a sync began.
    journaled_bytes: u64,
    generation: u64,
    names: u64,
    parent: u64,
    synced: Changes,
    /// The value of `names` that is durable. Unlike `synced`, it also follows the syncs that write no epochs.
    durable_names: u64,
    /// Value of `names` at the last segment removal.
    removed: u64,
    /// Number of flushes begun.
    begun: u64,
    /// A segment was rolled since the last flush began.
    rolled: bool,
}

impl FlushState {
    pub(in crate::log) fn new(flushed: Boundary) -> Self {
        Self {
            flushed_to: flushed.next_offset,
            synced_to: Offset::ZERO,
            durable: flushed,
            journaled_bytes: 0,
            durable_names: 0,
            generation: 0,
            names: 0,
            parent: 0,
            synced: Changes::default(),
            removed: 0,
            begun: 0,
            rolled: false,
        }
    }

    /// The batches below this offset are durable, with their epochs.
    #[inline]
    pub(super) fn flushed_to(&self) -> Offset {
        self.flushed_to
    }

    /// A flush has covered the batches below this offset.
    pub(in crate::log) fn synced_to(&self) -> Offset {
        self.flushed_to.max(self.synced_to)
    }

    /// The end of the batches that survive a power loss.
    #[inline]
    pub(in crate::log) fn durable_end(&self) -> Boundary {
        self.durable
    }

    pub(in crate::log) fn journaled_bytes(&self) -> u64 {
        self.journaled_bytes
    }

    /// Whether the directory survives a power loss, with at least this [version](Self::names_version) of its names.
    pub(in crate::log) fn has_names(&self, version: u64) -> bool {
        version <= self.durable_names && !self.has_unsynced_parent()
    }

    /// Changes whenever work that has begun without the log's lock becomes invalid, as by a truncation.
    pub(in crate::log) fn generation(&self) -> u64 {
        self.generation
    }

    /// Changes whenever a file is created or removed.
    pub(in crate::log) fn names_version(&self) -> u64 {
        self.names
    }

    /// The number of the newest flush.
    pub(in crate::log) fn last_number(&self) -> u64 {
        self.begun
    }

    #[inline]
    pub(super) fn has_rolled(&self) -> bool {
        self.rolled
    }

    /// Whether removed segments can reappear after a power loss.
    pub(in crate::log) fn has_unsynced_removal(&self) -> bool {
        self.removed > self.synced.names
    }

    /// Whether a power loss can take the directory, or its name.
    pub(in crate::log) fn has_unsynced_parent(&self) -> bool {
        self.parent != self.synced.parent
    }

    pub(in crate::log) fn has_unsynced_epochs(&self, epochs: u64) -> bool {
        epochs != self.synced.epochs
    }

    /// Whether a flush has work apart from the segments.
    pub(super) fn has_unsynced_changes(&self, epochs: u64) -> bool {
        self.changes(epochs) != self.synced
    }

    fn changes(&self, epochs: u64) -> Changes {
        Changes { names: self.names, parent: self.parent, epochs }
    }

    /// A file was created, renamed or removed.
    pub(in crate::log) fn names_changed(&mut self) {
        self.names += 1;
    }

    /// The directory was created or renamed.
    pub(in crate::log) fn parent_changed(&mut self) {
        self.parent += 1;
    }

    pub(in crate::log) fn segments_removed(&mut self) {
        self.names_changed();
        self.removed = self.names;
    }

    pub(in crate::log) fn set_rolled(&mut self, rolled: bool) {
        self.rolled = rolled;
    }

    /// The batches from `offset` on will be rewritten, so no joint flush covers them.
    pub(in crate::log) fn rewriting_from(&mut self, offset: Offset) {
        self.synced_to = self.synced_to.min(offset);
    }

    pub(in crate::log) fn truncated_to(&mut self, end: Offset) {
        self.flushed_to = self.flushed_to.min(end);
        self.rewriting_from(end);
        if end < self.durable.next_offset {
            self.durable = Boundary::unlocated(end);
        }
    }

    /// The log is empty, in a new segment at `offset`.
    pub(in crate::log) fn restarted_at(&mut self, offset: Offset) {
        self.flushed_to = offset;
        self.durable = Boundary::unlocated(offset);
        self.names_changed();
    }

    /// Everything is durable.
    pub(in crate::log) fn closed(&mut self, end: Offset, epochs: u64) {
        self.flushed_to = end;
        self.durable = Boundary::unlocated(end);
        self.synced = self.changes(epochs);
    }

    /// Voids the flushes in flight, and returns the new generation.
    pub(super) fn supersede(&mut self) -> u64 {
        self.generation += 1;
        self.generation
    }

    pub(super) fn begin(&mut self, end: Boundary, epochs: u64) -> FlushScope {
        self.begun += 1;
        self.journaled_bytes = 0;
        let changes = self.changes(epochs);
        FlushScope { generation: self.generation, number: self.begun, end, changes, synced: self.synced }
    }

    /// The scope of a sync in place, which leaves the epochs out.
    pub(super) fn begin_batches(&mut self, end: Boundary) -> FlushScope {
        let mut scope = self.begin(end, self.synced.epochs);
        scope.synced.names = self.durable_names;
        scope
    }

    /// Flushes complete in any order.
    pub(super) fn complete(&mut self, scope: &FlushScope) {
        assert_eq!(scope.generation, self.generation, "a superseded flush vouches for nothing");
        debug_assert!(
            scope.number <= self.begun,
            "flush {} completes, but only {} have begun",
            scope.number,
            self.begun
        );

        self.complete_batches(scope);
        self.flushed_to = self.flushed_to.max(scope.end.next_offset);
        self.synced.names = self.synced.names.max(scope.changes.names);
        self.synced.epochs = self.synced.epochs.max(scope.changes.epochs);
    }

    /// A joint flush has made the batches durable, whether or not it has written their epochs.
    pub(super) fn complete_jointly(&mut self, scope: &FlushScope) {
        self.complete_batches(scope);
        self.synced_to = self.synced_to.max(scope.end.next_offset);
    }

    /// The batches are durable in their segments, with the names that lead to them.
    pub(super) fn complete_batches(&mut self, scope: &FlushScope) {
        self.advance_durable(scope.end);
        self.durable_names = self.durable_names.max(scope.changes.names);
        self.synced.parent = self.synced.parent.max(scope.changes.parent);
    }

    /// The journal has the `bytes` before `end`.
    pub(in crate::log) fn complete_entry(&mut self, end: Boundary, bytes: u64) {
        self.advance_durable(end);
        self.journaled_bytes += bytes;
    }

    /// The end of a segment has the same offset as the start of the next, which is the later boundary.
    fn advance_durable(&mut self, end: Boundary) {
        if (end.next_offset, end.segment) > (self.durable.next_offset, self.durable.segment) {
            self.durable = end;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(offset: i64) -> Boundary {
        Boundary::unlocated(Offset(offset))
    }

    #[test]
    fn a_flush_covers_only_the_changes_before_it_and_may_complete_late() {
        let mut state = FlushState::new(at(0));
        state.parent_changed();
        let first = state.begin(at(5), 0);
        state.segments_removed();
        let second = state.begin(at(9), 1);
        assert_eq!([first.has_parent(), first.has_names(), first.has_epochs()], [true, false, false]);
        state.complete(&first);
        assert!(!state.has_unsynced_parent() && state.has_unsynced_removal() && state.has_unsynced_epochs(1));
        state.complete(&second);
        state.complete(&first);
        assert!(!state.has_unsynced_changes(1) && !state.has_unsynced_removal());
        assert_eq!(state.flushed_to(), Offset(9));
    }

    #[test]
    fn a_truncation_lowers_all_durable_offsets() {
        let mut state = FlushState::new(at(5));
        let joint = state.begin(at(9), 1);
        state.complete_jointly(&joint);
        for (end, flushed_to) in [(9, 5), (7, 5), (3, 3)] {
            state.truncated_to(Offset(end));
            let offsets = [state.durable_end().next_offset, state.synced_to(), state.flushed_to()];
            assert_eq!(offsets, [end, end, flushed_to].map(Offset));
        }
    }
}
