//! Parks the idle partitions of a consumer's session.

use super::context::Fetch;
use super::read::{PartitionRead, check_serves};
use super::sessions::{FetchPartitions, Slot};

/// A partition that had nothing to send in this many responses in a row is parked. That costs about as much as one more
/// wait for it.
const IDLE_ROUNDS: u8 = 2;

/// Counts the responses in which each partition had nothing.
pub(super) fn note_response(slots: &mut [Slot], reads: &[PartitionRead]) {
    for (slot, read) in slots.iter_mut().zip(reads) {
        slot.count_round(read.is_idle());
    }
}

/// Parks the idle partitions after a response.
pub(super) fn park_idle(fetch: &Fetch, partitions: &mut FetchPartitions) {
    partitions.park(|| fetch.terms(), |slot| is_idle(slot, fetch));
}

/// Whether the consumer knows all there is to know of a partition until its waiters are woken. A follower in its rack may
/// catch up without that, and the consumer is then sent there with the next change, before it gets a record.
fn is_idle(slot: &Slot, fetch: &Fetch) -> bool {
    slot.idle_rounds >= IDLE_ROUNDS
        && slot.partition.as_ref().is_ok_and(|partition| {
            slot.offset >= partition.readable_to(fetch.isolation())
                && partition.reaches(slot.offset)
                && slot.sent_high_watermark == partition.high_watermark().0
                && slot.sent_log_start == partition.log_start_offset().0
                && check_serves(partition, slot, fetch).is_ok()
                && !partition.is_retired()
        })
}
