//! Decides whether a lost range can be left out of a log without changing the outcome of a transaction.

use std::collections::BTreeSet;
use std::ops::Range;

use milena_types::Offset;
use parking_lot::Mutex;

use super::RepairHost;
use crate::aborted::AbortedTxn;
use crate::error::{LogError, Result};
use crate::log::Log;
use crate::scan::Step;

/// Whether the `lost` offsets may hold a marker that the cleaner or a new replica would miss. Both know only
/// the batches, and end a transaction at its producer's next marker. Reads the log without its lock.
///
/// # Errors
/// [`LogError::Interrupted`] or [`LogError::Io`].
pub fn may_hold_marker(log: &Mutex<Log>, lost: &Range<Offset>, host: &dyn RepairHost) -> Result<bool> {
    let locked = log.lock();
    let bases = Vec::from_iter(locked.segment_base_offsets());
    let producers = locked.producer_table();
    drop(locked);

    // A transaction that began before the range and is still open has no marker in it.
    let ongoing = producers
        .states()
        .filter(|state| state.current_txn_first_offset.is_some_and(|first| first < lost.start))
        .map(|state| state.producer_id)
        .collect::<BTreeSet<_>>();

    // The producers whose last batch before the range is in a transaction that has not been seen to end.
    let mut open = BTreeSet::new();
    for base in bases {
        if base >= lost.end && open.is_empty() {
            break;
        }

        let view = log.lock().segment_view(base);
        // The transaction index lists any abort marker in the range. An unreadable index cannot rule one out.
        let Some(aborted) = view.aborted()? else { return Ok(true) };
        if aborted.iter().any(|entry| lost.contains(&entry.last_offset)) {
            return Ok(true);
        }

        let Some(file) = view.file()? else { continue };
        let mut walk = view.walk(&*file);
        while let Some(step) = view.reading(walk.next())? {
            if !host.should_continue() {
                return Err(LogError::Interrupted);
            }

            let Step::Batch(batch) = step else { continue };
            let is_before = batch.last_offset < lost.start;
            let Some(end) = view.reading(walk.end_transaction(&batch))? else {
                if is_before && batch.is_transactional() && batch.count > 0 && !ongoing.contains(&batch.producer_id) {
                    open.insert(batch.producer_id);
                }
                continue;
            };

            let was_open = open.remove(&batch.producer_id);
            let spans_range = |it: &AbortedTxn| it.last_offset == batch.last_offset && it.first_offset < lost.start;
            if was_open && !is_before && !end.committed && !aborted.iter().any(spans_range) {
                // This abort is of a later transaction, so the open one was committed in the range.
                return Ok(true);
            }
        }
    }

    // A transaction that has ended without a visible marker had it in the range.
    Ok(!open.is_empty())
}
