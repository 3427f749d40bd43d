//! The relations between a log's fields.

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
        assert!(self.flushed_to <= end, "{dir}: flushed to {}, after the log end {end}", self.flushed_to);
        let epochs = self.leader_epochs();
        let is_in_log = epochs.iter().all(|entry| (start..=end).contains(&entry.start_offset));
        assert!(is_in_log, "{dir}: the epochs {epochs:?} are not within {start}..={end}");
        assert!(self.first_unstable_offset() <= Some(end), "{dir}: a transaction begins after the log end {end}");
    }
}
