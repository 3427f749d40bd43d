//! A step in a partition's leader epochs marks an unclean election or a rollback of the metadata. Unlike the recovery
//! state, it is still visible to a replica that returns much later.

use milena_types::LeaderEpoch;

const STEP: i32 = 1000;
/// No step begins at or above this epoch, which leaves half of the epochs to ordinary elections.
const LIMIT: i32 = 1 << 30;

/// The epoch one step after `epoch`, unless too few epochs are left.
pub fn stepped_epoch(epoch: LeaderEpoch) -> Option<LeaderEpoch> {
    (epoch.0 < LIMIT).then(|| LeaderEpoch(epoch.0 + STEP))
}

/// Whether there may have been a reason for a step between two epochs. Half a step counts, because the step after a
/// rollback begins below the epochs that were lost.
pub fn may_span_step(earlier: LeaderEpoch, later: LeaderEpoch) -> bool {
    later.0.saturating_sub(earlier.0) >= STEP / 2 || later.0 > LIMIT
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unclean_election_is_recognized_also_when_no_step_is_left() {
        for (epoch, stepped) in [(7, Some(1007)), (LIMIT - 1, Some(LIMIT + 999)), (LIMIT, None), (i32::MAX - 1, None)] {
            assert_eq!(stepped_epoch(LeaderEpoch(epoch)), stepped.map(LeaderEpoch));
            assert!(may_span_step(LeaderEpoch(epoch), LeaderEpoch(stepped.unwrap_or(epoch + 1))));
        }
        assert!(!may_span_step(LeaderEpoch(7), LeaderEpoch(506)));
        assert!(may_span_step(LeaderEpoch(7), LeaderEpoch(507)));
        assert!(!may_span_step(LeaderEpoch(LIMIT - 1), LeaderEpoch(LIMIT)));
    }
}
