//! Whether this broker leads a partition, and in which epoch. `milena_replication` decides; this module applies the
//! decision to the log and publishes it to readers.

use std::sync::atomic::Ordering;

use milena_log::LogError;
use milena_protocol::ErrorCode;
use milena_replication::{CommitTicket, Leadership, Transition};
use milena_types::{BrokerId, LeaderEpoch};

use super::Partition;

/// The leader, leader epoch and ISR that the metadata gives a partition.
pub fn leadership(metadata: &milena_metadata::Partition) -> Leadership {
    Leadership { leader: metadata.leader, leader_epoch: metadata.leader_epoch, isr: metadata.isr.clone() }
}

impl Partition {
    /// Becomes leader or follower, or applies a new ISR. Requests that wait on the partition check it again.
    ///
    /// # Errors
    /// When a new leader epoch can't be recorded in the log. The role is unchanged then.
    pub fn apply_leadership(&self, leadership: &Leadership) -> Result<(), LogError> {
        {
            let mut log = self.log.lock();
            let mut state = self.state.lock();
            let mut next = state.clone();
            let transition = next.apply(leadership);
            if transition == Transition::Leader {
                let end = log.log_end_offset();
                log.assign_epoch(leadership.leader_epoch, end)?;
            }
            *state = next;
            if transition != Transition::SameEpoch {
                // Before the high watermark moves, so that it can't complete a ticket of the previous epoch.
                self.leader_epoch.store(leadership.leader_epoch.0, Ordering::Release);
                self.is_leader.store(state.is_leader(), Ordering::Release);
            }
            let limit = state.high_watermark_limit(self.high_watermark());
            self.high_watermark_limit.store(limit, Ordering::Relaxed);
            self.update_high_watermark(&mut log);
        }
        self.waiters.wake();
        self.notify_commit_listeners();
        Ok(())
    }

    /// Whether this broker is the leader.
    #[inline]
    pub fn is_leader(&self) -> bool {
        self.is_leader.load(Ordering::Acquire)
    }

    /// The current leader, if there is one.
    pub fn leader(&self) -> Option<BrokerId> {
        self.state.lock().leader()
    }

    /// The current leader epoch.
    #[inline]
    pub fn leader_epoch(&self) -> LeaderEpoch {
        LeaderEpoch(self.leader_epoch.load(Ordering::Acquire))
    }

    /// Checks the leader epoch that a client believes to be current.
    ///
    /// # Errors
    /// FENCED_LEADER_EPOCH for an older one, UNKNOWN_LEADER_EPOCH for a newer one.
    pub fn check_leader_epoch(&self, epoch: LeaderEpoch) -> Result<(), ErrorCode> {
        match epoch.cmp(&self.leader_epoch()) {
            std::cmp::Ordering::Less => Err(ErrorCode::FENCED_LEADER_EPOCH),
            std::cmp::Ordering::Equal => Ok(()),
            std::cmp::Ordering::Greater => Err(ErrorCode::UNKNOWN_LEADER_EPOCH),
        }
    }

    /// Whether appended records may be acknowledged; `None` while they wait for the ISR or an fsync.
    ///
    /// # Errors
    /// When they never will be: the leader epoch has ended, an fsync has failed or the partition was removed.
    #[inline]
    pub fn commit_status(&self, ticket: CommitTicket) -> Option<Result<(), ErrorCode>> {
        match ticket.is_committed(self.high_watermark(), self.leader_epoch()) {
            Some(true) => Some(Ok(())),
            _ if self.has_failed_flush() => Some(Err(ErrorCode::KAFKA_STORAGE_ERROR)),
            _ if self.is_retired() => Some(Err(self.retired_error())),
            Some(false) => Some(Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)),
            None => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use milena_types::Offset;

    use super::*;
    use crate::partition::AppendError;
    use crate::testing::partitions::{EPOCH, append, led_by, topic};

    #[test]
    fn a_follower_rejects_appends_and_fails_the_tickets_of_its_leadership() {
        let replicas = topic(&[&[&[1]]]);
        let topics = replicas.topics();
        let (topic, error) = (topics.by_name("t").unwrap(), ErrorCode::NOT_LEADER_OR_FOLLOWER);
        let partition = topic.leader(0).unwrap();
        partition.apply_leadership(&led_by(1, EPOCH, &[1, 2])).unwrap();
        let ticket = append(partition, &[2]);
        assert_eq!(
            (partition.commit_status(ticket), partition.high_watermark()),
            (None, Offset(1)),
            "broker 2 lacks it"
        );

        partition.apply_leadership(&led_by(2, EPOCH + 1, &[2])).unwrap();
        assert_eq!(partition.commit_status(ticket), Some(Err(error)));
        assert_eq!((topic.leader(0).err(), partition.leader()), (Some(error), Some(BrokerId(2))));
        assert!(matches!(partition.append_as_leader(&mut [], &[], 0), Err(AppendError::NotLeader)));

        partition.apply_leadership(&led_by(1, EPOCH + 2, &[1])).unwrap();
        assert_eq!((partition.commit_status(ticket), partition.high_watermark()), (Some(Err(error)), Offset(2)));
        assert_eq!(partition.commit_status(append(partition, &[3])), Some(Ok(())));
    }

    #[test]
    fn shrinking_the_isr_to_the_leader_commits_its_records() {
        let replicas = topic(&[&[]]);
        let topics = replicas.topics();
        let partition = topics.by_name("t").unwrap().leader(0).unwrap();
        partition.apply_leadership(&led_by(1, EPOCH, &[1, 2])).unwrap();
        let ticket = append(partition, &[1]);
        partition.apply_leadership(&led_by(1, EPOCH, &[1])).unwrap();
        assert_eq!(partition.commit_status(ticket), Some(Ok(())));
    }
}
