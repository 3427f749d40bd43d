//! The relations between a partition's offsets, its role and its log.

use milena_isr::ReplicaState;
use milena_log::Log;

use super::Partition;

impl Partition {
    /// Checks the offsets against each other and against the locked log, in builds with debug assertions.
    #[inline]
    pub(super) fn assert_invariants(&self, log: &Log) {
        if !cfg!(debug_assertions) || log.is_poisoned() {
            return;
        }
        log.assert_invariants();

        let published = [self.log_start_offset(), self.local_log_start_offset(), self.log_end_offset()];
        let [start, local_start, end] = [log.log_start_offset(), log.local_log_start_offset(), log.log_end_offset()];
        assert_eq!(published, [start, local_start, end], "{self}: the readers' copy is stale");

        assert!(local_start <= self.high_watermark(), "{self}: the high watermark is below the segments");
        let offsets = [start, self.last_stable_offset(), self.high_watermark(), end];
        assert!(offsets.is_sorted(), "{self}: start, last stable offset, high watermark and end are {offsets:?}");

        let written_to = self.offsets.written_to();
        assert!(written_to <= end, "{self}: written to {written_to}, after the log end {end}");
    }

    /// As [`assert_invariants`](Self::assert_invariants), and checks the role against the locked state.
    #[inline]
    pub(super) fn assert_role_invariants(&self, log: &Log, state: &mut ReplicaState) {
        self.assert_invariants(log);
        debug_assert_eq!(self.is_leader(), state.leading().is_some(), "{self}: the readers' role is stale");
        debug_assert!(
            !(self.is_leader() && self.tiering().awaits_remote_check()),
            "{self}: it leads before its remote check"
        );
        debug_assert!(
            !self.is_leader() || log.latest_epoch() <= Some(self.leader_epoch()),
            "{self}: the log has a later epoch than its leader's {}",
            self.leader_epoch()
        );
    }
}
