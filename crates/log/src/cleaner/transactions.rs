//! Tracks transactions during a cleaner pass: which batches are aborted, and which markers have no batches left.
//!
//! An aborted transaction is `ahead` until the scan reaches its first offset, and then `aborted` until its marker.
//! It is `retained` after that if the scan has seen one of its batches.
//!
//! For example, a producer writes offsets 10 to 12 and aborts at 13. One cleaning drops the records, but has seen
//! them, so it retains the marker and its index entry. A later cleaning that sees no batch before offset 13 gives
//! the marker a delete horizon, and a cleaning after that time removes it.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};

use milena_records::{Batch, ControlType};
use milena_types::Offset;

use crate::aborted::AbortedTxn;

/// Transaction state for a scan in offset order.
#[derive(Debug, Default, Clone)]
pub(super) struct Transactions {
    /// Producers with batches seen in a transaction that was not aborted.
    committed: HashSet<i64>,
    /// Producers inside an aborted transaction, and whether one of its batches was seen.
    aborted: HashMap<i64, (AbortedTxn, bool)>,
    /// Aborted transactions not yet reached, the nearest one last.
    ahead: Vec<AbortedTxn>,
    /// Aborted transactions whose markers are retained because their batches were seen.
    retained: Vec<AbortedTxn>,
}

impl Transactions {
    /// Starts a scan over a range with these aborted transactions.
    pub(super) fn new(mut aborted: Vec<AbortedTxn>) -> Self {
        aborted.sort_unstable_by_key(|aborted| Reverse(aborted.first_offset));
        Self { ahead: aborted, ..Self::default() }
    }

    /// Opens the aborted transactions that begin at or below `offset`.
    fn begin_up_to(&mut self, offset: Offset) {
        while let Some(aborted) = self.ahead.pop_if(|next| next.first_offset <= offset) {
            self.aborted.entry(aborted.producer_id).or_insert((aborted, false));
        }
    }

    /// Processes a data batch. Returns true if it belongs to an aborted transaction.
    pub(super) fn batch(&mut self, batch: &Batch<'_>) -> bool {
        self.begin_up_to(Offset(batch.last_offset()));
        if !batch.is_transactional() {
            return false;
        }

        if let Some((_, is_seen)) = self.aborted.get_mut(&batch.producer_id()) {
            *is_seen = true;
            return true;
        }
        self.committed.insert(batch.producer_id());
        false
    }

    /// Processes a control batch. `kind` is `None` if it has no record. Returns true if its transaction has no batches
    /// left.
    pub(super) fn marker(&mut self, batch: &Batch<'_>, kind: Option<ControlType>) -> bool {
        self.begin_up_to(Offset(batch.last_offset()));
        match kind {
            None => true,
            Some(ControlType::Abort) => match self.aborted.remove(&batch.producer_id()) {
                Some((aborted, true)) => {
                    self.retained.push(aborted);
                    false
                }
                _ => true,
            },
            Some(ControlType::Commit) => !self.committed.remove(&batch.producer_id()),
            Some(_) => false,
        }
    }

    /// Takes the aborted transactions retained since the last call, for the cleaned segment's transaction index.
    pub(super) fn take_retained(&mut self) -> Vec<AbortedTxn> {
        std::mem::take(&mut self.retained)
    }
}
