//! The relations between a log's fields.

use milena_types::Offset;

use super::Log;

impl Log {
    /// Checks the whole state, in builds with debug assertions. A failed operation may leave any state in a poisoned
    /// log, or in one whose rollback is pending.
    ///
    /// # Panics
    /// If the state is inconsistent.
    #[inline]
    pub fn assert_invariants(&self) {
        if !cfg!(debug_assertions) || self.is_poisoned() || !self.rollback.is_empty() {
            return;
        }

        let dir = self.dir().display();
        let start = self.log_start_offset;
        let local_start = self.local_log_start_offset();
        let end = self.log_end_offset;
        assert!(local_start <= end, "{dir}: starts at {local_start} and ends at {end}");
        assert!(start == local_start || self.config.tiered, "{dir}: no segment has the offsets {start}..{local_start}");
        assert!(self.segment_base_offsets().is_sorted_by(|a, b| a < b), "{dir}: the segments are out of order");
        assert!(self.active().base_offset <= end, "{dir}: the active segment begins after the log end {end}");

        let durable = self.durable_to();
        assert!(self.flushes.synced_to() <= durable, "{dir}: a flush has passed the durable offset {durable}");
        assert!(durable <= end, "{dir}: durable to {durable}, after the log end {end}");

        let epochs = self.leader_epochs();
        let is_in_log = epochs.iter().all(|entry| (start..=end).contains(&entry.start_offset));
        assert!(is_in_log, "{dir}: the epochs {epochs:?} are not within {start}..={end}");

        assert!(self.first_unstable_offset() <= Some(end), "{dir}: a transaction begins after the log end {end}");
        for damage in self.damage.iter() {
            assert!(!damage.offsets.is_empty() && damage.offsets.end <= end, "{dir}: {damage:?} in a log up to {end}");
        }

        // Local retention removes the segments up to it, so a remote record must never stand in for a later append.
        if let Some(highest) = self.highest_remote_offset() {
            assert!(self.config.tiered && highest < end, "{dir}: the remote offset {highest} is not in the log");
        }
    }

    /// Checks the result of a truncation to `offset`. A log that ended in a hole would claim records that it lacks.
    pub(super) fn assert_truncated_to(&self, offset: Offset) {
        let start = self.log_start_offset;
        let durable = self.flushed_to();
        let end = self.log_end_offset;
        assert!(
            start.max(durable) <= end && end <= offset.max(Offset::ZERO),
            "truncated to {offset}: log start {start}, flushed {durable}, log end {end}"
        );
        debug_assert!(end < offset || self.before_holes(end) == end, "truncated to {offset}, which ends a hole");
    }
}
