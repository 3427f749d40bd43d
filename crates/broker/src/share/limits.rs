//! Divides the memory for jobs among the share partitions, and explains the limits that stop them.

use milena_coordinator::share::Stop;
use milena_memory::Lease;
use milena_protocol::messages::describe_log_dirs_response::StoppedShare;

use super::HostedShare;

/// The size up to which the share partition with this lease may grow. The last quarter of the share goes only in small
/// parts, so that a few partitions whose jobs keep failing leave enough for all others.
pub(super) fn max_bytes(lease: &Lease) -> usize {
    let within_reach = lease.bytes() + lease.share().free();
    within_reach.saturating_sub(lease.share().limit() / 4).max(within_reach / 16)
}

/// The report on a stopped share partition, to which the others of its group with the same limit are added.
pub(super) fn report(share: &HostedShare, stop: Stop) -> StoppedShare<'static> {
    let (reason, advice) = match stop {
        Stop::Waiting => (
            "records in their back-off fill share.partition.max.record.locks",
            "Repair the cause of the failures, shorten milena.share.retry.backoff.ms, or raise that limit for the group.",
        ),
        Stop::DeadLetters => (
            "records that wait for the dead-letter queue fill share.partition.max.record.locks",
            "Check that the queue's topic takes writes. A mirror or a frozen topic takes none.",
        ),
        Stop::Ranges => (
            "so many failed records wait that the state has 10,000 ranges",
            "Have the consumers accept or reject them, or give the group a delivery limit or a dead-letter queue.",
        ),
        Stop::Memory => (
            "the broker's memory for jobs that are in flight or wait (share-jobs) is used up",
            "Have the consumers accept or reject the failed records of all groups, or raise the broker's memory limit.",
        ),
    };
    StoppedShare {
        group: share.key.group.to_string().into(),
        topic: share.partition.topic.name.clone().into(),
        partition: share.key.partition,
        count: 0,
        reason: reason.into(),
        advice: advice.into(),
    }
}

#[cfg(test)]
mod tests {
    use milena_memory::{Budget, Use};

    use super::*;

    #[test]
    fn partitions_that_take_all_they_may_stay_within_the_share_and_leave_some() {
        let budget = Budget::new(Some(128 << 20));
        let share = budget.share(Use::ShareJobs);

        let mut leases = [(); 10].map(|()| share.empty());
        for _ in 0..10 {
            for lease in &mut leases {
                lease.try_resize(max_bytes(lease).max(lease.bytes())).unwrap();
            }
        }

        assert!(leases[0].bytes() > share.limit() / 2 && max_bytes(&share.empty()) > 20_000);
    }
}
