//! What mirroring changes for Produce: a mirror takes no writes until its promotion, and a frozen topic none until the
//! freeze is undone.

use milena_protocol::ErrorCode;
use milena_records::Batch;
use milena_replica::partition::Partition;

use super::plan::ProducePart;

/// Rejects the batch if its topic is read-only. Returns whether it has done so.
#[inline]
pub(super) fn reject_if_read_only(part: &mut ProducePart, batch: &Batch<'_>, partition: &Partition) -> bool {
    if !partition.mirror().is_read_only() {
        return false;
    }

    reject(part, partition);
    // The log remembers the batch, so that the producer's next one cannot overtake its retry.
    partition.mirror().postpone(batch);
    true
}

/// Rejects the batch with an error that producers retry until the topic takes writes. The append needs this too,
/// because the topic may have become read-only since the check.
#[cold]
pub(super) fn reject(part: &mut ProducePart, partition: &Partition) {
    let message = if partition.mirror().is_frozen() {
        "The topic is frozen. It takes writes again after `milena mirror freeze --undo`"
    } else {
        "The topic is a read-only mirror. It takes writes after `milena mirror promote`"
    };
    part.fail(ErrorCode::NOT_ENOUGH_REPLICAS, Some(message));
}
