//! Prepares the resignation of a leader whose disk is slow, so that its successor lacks no write. Nothing here waits
//! for that disk, or for the log's lock.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};
use std::time::Duration;

use milena_isr::CommitTicket;
use milena_types::Offset;

use super::Partition;
use super::role::{DRAINING, confirmed};

/// For how long after a write with acks=0 another one is expected.
const ACKS_0_PERIOD: Duration = Duration::from_secs(300);

/// Rejects the writes of producers until it is dropped.
pub struct Drain {
    partition: Arc<Partition>,
    /// The end of the earlier writes; `None` until the log is found unlocked.
    end: Option<CommitTicket>,
}

impl Drain {
    /// Records a write with acks=0. Its producer would not repeat it, so it calls off any handover that is not confirmed.
    pub fn note_acks_0(partition: &Partition) {
        let until = (partition.flusher.monotonic() + ACKS_0_PERIOD).as_secs();
        partition.role.acks_0_until.store(until.try_into().unwrap_or(u32::MAX), Relaxed);
        partition.role.cancel_handovers();
    }

    /// Whether a producer with acks=0 has written lately. It would not repeat the writes that a drain rejects.
    pub fn would_lose_writes(partition: &Partition) -> bool {
        partition.flusher.monotonic().as_secs() < partition.role.acks_0_until.load(Relaxed).into()
    }

    /// Whether this broker rejects writes because it has handed the partition over, or has asked the controller to.
    #[inline]
    pub fn is_handed_over(partition: &Partition) -> bool {
        // A handover ends only after the change of the role, so in this order one of the two is seen.
        (partition.role.is_handing_over() || partition.check_leader(None).is_err())
            && partition.role.has_handed_over.load(Relaxed)
    }

    /// Begins to drain a partition that has no other drain.
    pub fn begin(partition: Arc<Partition>) -> Self {
        partition.role.handovers.fetch_or(DRAINING, Relaxed);
        Self { partition, end: None }
    }

    /// Whether all in-sync followers have the earlier writes. They need not be fsynced on this broker.
    pub fn is_complete(&mut self) -> bool {
        let partition = &self.partition;
        // An append that has not seen the drain holds the lock.
        if self.end.is_none()
            && let Some(log) = partition.log_mutex().try_lock()
        {
            self.end = Some(CommitTicket { leader_epoch: partition.leader_epoch(), end_offset: log.log_end_offset() });
        }

        let replicated_to = partition.role.high_watermark_limit();
        let has_followers = replicated_to != Offset::MAX;
        has_followers
            && self.end.is_some_and(|end| end.is_committed(replicated_to, partition.leader_epoch()) == Some(true))
    }

    /// Call once, before the controller is asked. Returns false if a write with acks=0 has called the drain off.
    pub fn confirm(&self) -> bool {
        !Self::would_lose_writes(&self.partition) && self.partition.role.confirm_handover(DRAINING)
    }
}

impl Drop for Drain {
    fn drop(&mut self) {
        self.partition.role.handovers.fetch_and(!(DRAINING | confirmed(DRAINING)), Release);
    }
}

#[cfg(test)]
mod tests {
    use milena_types::BrokerId;

    use super::*;
    use crate::partition::AppendError;
    use crate::testing::partitions::{EPOCH, append, led_by, partition_of};

    #[test]
    fn a_drain_rejects_producers_and_is_not_complete_without_a_follower_that_has_their_records() {
        for isr in [&[1][..], &[1, 2]] {
            let partition = partition_of("t", 1, 0);
            partition.apply_leadership(&led_by(1, EPOCH, isr)).unwrap();
            append(&partition, &[0]);

            let mut drain = Drain::begin(Arc::clone(&partition));
            // The end of another handover must not end the drain.
            partition.handover().end();
            assert!(matches!(partition.append_as_leader(&mut [], &[], 0), Err(AppendError::NotLeader)));
            assert!(!drain.is_complete(), "{isr:?}");

            drop(drain);
            assert_eq!(append(&partition, &[1]).end_offset, Offset(2));
        }
    }

    #[test]
    fn a_write_with_acks_0_calls_off_a_handover_until_it_is_confirmed() {
        let partition = partition_of("t", 1, 0);
        partition.apply_leadership(&led_by(1, EPOCH, &[1, 2])).unwrap();

        let drain = Drain::begin(Arc::clone(&partition));
        partition.handover().begin(BrokerId(2)).unwrap();
        Drain::note_acks_0(&partition);
        assert_eq!(append(&partition, &[0]).end_offset, Offset(1));
        assert!(!drain.confirm() && !partition.handover().confirm());
        drop(drain);
        assert!(!Drain::begin(Arc::clone(&partition)).confirm(), "the write may still wait for its append");

        let partition = partition_of("t", 1, 0);
        partition.apply_leadership(&led_by(1, EPOCH, &[1, 2])).unwrap();
        let drain = Drain::begin(Arc::clone(&partition));
        assert!(drain.confirm());
        Drain::note_acks_0(&partition);
        assert!(Drain::is_handed_over(&partition));
        assert!(matches!(partition.append_as_leader(&mut [], &[], 0), Err(AppendError::NotLeader)));
    }
}
