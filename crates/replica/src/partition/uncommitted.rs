//! A leader's records that wait for followers: which partitions have some, and which of them acks=1 has acknowledged.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use milena_isr::{Behind, CommitTicket};
use milena_protocol::ErrorCode;
use milena_types::{AtomicOffset, BrokerId, Offset};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Partition;

/// The time that a broker has to apply the metadata that fences it.
const FENCING_WINDOW: Duration = Duration::from_secs(30);

/// The partitions of a broker that have had uncommitted records since they were last taken. Idle ones are never visited.
#[derive(Default)]
pub struct Uncommitted {
    /// Each at most once.
    listed: Mutex<Vec<Weak<Partition>>>,
    added: Notify,
    fenced_at: Mutex<Option<Duration>>,
}

impl Uncommitted {
    /// Records that the running broker was fenced. The leaderships that end keep a copy of what they have acknowledged.
    pub fn on_fenced(&self, now: Duration) {
        *self.fenced_at.lock() = Some(now);
    }

    /// Returns once a partition is listed. For one caller.
    pub async fn until_any(&self) {
        while self.listed.lock().is_empty() {
            self.added.notified().await;
        }
    }

    /// Fills an empty vector with the listed partitions. Those whose commits still wait are listed again.
    pub fn take(&self, partitions: &mut Vec<Arc<Partition>>) {
        partitions.extend(self.listed.lock().drain(..).filter_map(|partition| partition.upgrade()));
        for partition in partitions {
            partition.tail.is_listed.store(false, Ordering::SeqCst);
            if partition.is_leader()
                && !partition.is_retired()
                && partition.high_watermark() < partition.log_end_offset()
            {
                partition.list_as_uncommitted();
            }
        }
    }
}

/// The state of one partition's uncommitted records.
pub(super) struct UncommittedTail {
    is_listed: AtomicBool,
    /// The end of the records that were acknowledged before their commit.
    acknowledged_to: AtomicI64,
    /// The log end offset when a fencing ended a leadership with such records. A truncation lowers it.
    keep_to: AtomicOffset,
    /// When the last leadership began, in ms of the monotonic clock.
    led_since_ms: AtomicU64,
}

impl UncommittedTail {
    pub(super) fn new() -> Self {
        Self {
            is_listed: AtomicBool::new(false),
            acknowledged_to: AtomicI64::new(0),
            keep_to: AtomicOffset::new(Offset::MIN),
            led_since_ms: AtomicU64::new(0),
        }
    }

    /// The records below this offset are not truncated without a copy. The log must be locked.
    pub(super) fn keep_to(&self) -> Offset {
        self.keep_to.load(Ordering::Relaxed)
    }

    /// The log must be locked.
    pub(super) fn on_truncation(&self, log_end: Offset) {
        self.acknowledged_to.store(0, Ordering::Relaxed);
        self.keep_to.store(self.keep_to().min(log_end), Ordering::Relaxed);
    }
}

impl Partition {
    #[inline]
    pub(super) fn list_as_uncommitted(self: &Arc<Self>) {
        if !self.tail.is_listed.load(Ordering::SeqCst) && !self.tail.is_listed.swap(true, Ordering::SeqCst) {
            self.flusher.uncommitted.listed.lock().push(Arc::downgrade(self));
            self.flusher.uncommitted.added.notify_one();
        }
    }

    /// Like [`write_status`](Self::write_status), for records that are acknowledged if it succeeds.
    pub fn acknowledge(&self, ticket: CommitTicket) -> Option<Result<(), ErrorCode>> {
        if ticket.end_offset <= self.high_watermark() {
            return self.write_status(ticket);
        }

        // The offset is recorded before the status is read. So either the status shows that the leadership has ended,
        // or `on_leadership_ended` sees the offset.
        self.tail.acknowledged_to.fetch_max(ticket.end_offset.0, Ordering::SeqCst);
        self.write_status(ticket)
    }

    /// Records when this broker began to lead. Call it under the log's lock.
    pub(super) fn on_leadership_begun(&self) {
        self.tail.led_since_ms.store(self.flusher.monotonic().as_millis() as u64, Ordering::Relaxed);
    }

    /// If a fencing has ended the leadership, protects the records that acks=1 has acknowledged from being dropped.
    /// Call it under the log's lock, once the new leader epoch is published.
    pub(super) fn on_leadership_ended(&self) {
        std::sync::atomic::fence(Ordering::SeqCst);
        let has_acknowledged = self.tail.acknowledged_to.load(Ordering::SeqCst) > self.high_watermark().0;

        // A fencing cannot end a leadership that began after it.
        let led_since = Duration::from_millis(self.tail.led_since_ms.load(Ordering::Relaxed));
        let fenced_at = self.flusher.uncommitted.fenced_at.lock().filter(|at| led_since <= *at);
        if has_acknowledged && fenced_at.is_some_and(|at| self.flusher.monotonic() < at + FENCING_WINDOW) {
            self.tail.keep_to.store(self.log_end_offset(), Ordering::Relaxed);
        }
    }

    /// Adds the followers that lack records to `behind`, unless it has them.
    pub fn find_behind(&self, behind: &mut Vec<Behind>) {
        // A blocked append keeps its network thread from serving fetches. Waiting for it stops the followers' clocks.
        let _log = self.log.lock();
        let mut state = self.state.lock();
        for follower in state.leading().into_iter().flat_map(|leader| leader.behind(self.log_end_offset())) {
            if !behind.contains(&follower) {
                behind.push(follower);
            }
        }
    }

    /// Stops waiting for a follower that holds up a commit, if `can_spare` accepts the ISR. Returns whether it did, in
    /// which case there may be a new [`isr_proposal`](Self::isr_proposal).
    pub fn leave_behind(&self, id: BrokerId, can_spare: impl FnOnce(&[BrokerId]) -> bool) -> bool {
        self.high_watermark() < self.log_end_offset()
            && self.change_leader(|leader, log| leader.leave_behind(id, log.log_end_offset(), can_spare)) == Some(true)
    }

    /// Whether this broker leads, the follower is not in the ISR or may be leaving it, and `can_spare` accepts the ISR.
    pub fn does_without(&self, id: BrokerId, can_spare: impl FnOnce(&[BrokerId]) -> bool) -> bool {
        self.state.lock().leading().is_some_and(|leader| {
            leader.has_follower(id)
                && (!leader.is_in_sync(id) || leader.proposal().is_some())
                && can_spare(leader.isr())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::partitions::{append, led_by, partition_of};

    #[test]
    fn a_fencing_keeps_the_acknowledged_records_only_of_the_leaderships_before_it() {
        for (is_fenced_first, keep_to) in [(false, Offset(1)), (true, Offset::MIN)] {
            let partition = partition_of("t", 1, 0);
            let fence = || partition.flusher.uncommitted.on_fenced(partition.flusher.monotonic());
            partition.apply_leadership(&led_by(2, 100, &[1, 2])).unwrap();
            if is_fenced_first {
                fence();
                // The clock must advance by its resolution.
                std::thread::sleep(Duration::from_millis(2));
            }

            partition.apply_leadership(&led_by(1, 101, &[1, 2])).unwrap();
            partition.acknowledge(append(&partition, &[0]));
            if !is_fenced_first {
                fence();
            }
            partition.apply_leadership(&led_by(2, 102, &[1, 2])).unwrap();
            assert_eq!(partition.tail.keep_to(), keep_to);
        }
    }
}
