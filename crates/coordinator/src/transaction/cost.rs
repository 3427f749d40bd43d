//! The events of transactions that are certain to take a small, bounded amount of work.

use std::collections::BTreeSet;

use super::{After, End, Init, Request, Transactions};
use crate::cost::{MAX_CHEAP_ITEMS, are_few};

impl Transactions {
    pub(super) fn is_cheap_request(&self, request: &Request<'_>) -> bool {
        match request {
            Request::Init(Init { id, .. })
            | Request::End(End { id, .. })
            | Request::Abort { id, .. }
            | Request::Describe(id) => self.is_small(id),
            Request::Add { id, partitions, .. } => partitions.len() <= MAX_CHEAP_ITEMS && self.is_small(id),
            // The last marker completes the transaction, which applies the waiting adds.
            Request::Marked { id, partitions, .. } => partitions.len() <= MAX_CHEAP_ITEMS && self.defers_few(id),
            Request::Verify { partitions, .. } | Request::MarkersFailed { partitions, .. } => {
                partitions.len() <= MAX_CHEAP_ITEMS
            }
            Request::List { .. } => self.all.len() <= MAX_CHEAP_ITEMS,
        }
    }

    pub(super) fn is_cheap_continuation(&self, after: &After) -> bool {
        match after {
            After::Initialized(..) | After::Expired => true,
            After::Added(_, id) | After::Completed(_, id) => !self.deferred.contains_key(id) || self.is_small(id),
            After::Decided(_, id) => self.is_small(id),
        }
    }

    /// Whether a transaction has few partitions, and few wait to be added. Each of its records lists all partitions.
    fn is_small(&self, id: &str) -> bool {
        self.all.get(id).is_none_or(|known| are_few(known.partitions.values().map(BTreeSet::len)))
            && self.defers_few(id)
    }

    fn defers_few(&self, id: &str) -> bool {
        self.deferred.get(id).is_none_or(|adds| are_few(adds.iter().map(|add| add.partitions.len())))
    }
}
