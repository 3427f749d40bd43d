//! A node's open connections and closed rows, within one limit on their memory.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use milena_memory::Share;

use super::{Identity, Key, Table, Usage, Use, has_expired};

/// A row with its places in two half-empty trees, or in a vector that has just doubled.
const ROW_BYTES: usize = 320;
/// A connection's table and identity, without their texts.
const IDENTITY_BYTES: usize = 384;
/// The entries that are visited under one lock. A network thread may be waiting for it.
const PAGE: usize = 1000;

#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// The connections with rows, by their numbers.
    open: BTreeMap<u64, Arc<Table>>,
    /// Each with its key in `order`.
    closed: BTreeMap<Key, (u64, Usage)>,
    /// The closed rows in the order of their last merge.
    order: BTreeMap<u64, Key>,
    next_number: u64,
    /// Where the next sweep continues in `order`.
    swept_to: u64,
    bytes: usize,
    /// Limit on the memory of all rows.
    max_bytes: usize,
    /// The part of `bytes` that the closed rows take.
    closed_bytes: usize,
    pub(super) dropped: Dropped,
}

/// The rows for which there was no memory.
#[derive(Debug, Default)]
pub(super) struct Dropped {
    pub(super) count: u64,
    /// The first tick after the last one.
    last_at: Option<u32>,
}

impl Dropped {
    pub(super) fn add(&mut self) {
        self.count += 1;
        self.last_at = None;
    }

    /// Forgets them once they would have expired anyway.
    pub(super) fn age(&mut self, now: u32) {
        if has_expired(*self.last_at.get_or_insert(now), now) {
            self.count = 0;
        }
    }
}

impl Ledger {
    pub(super) fn new(memory: &Share) -> Self {
        Self { max_bytes: memory.limit(), ..Self::default() }
    }

    /// Takes the memory for another row of `table`, and lists the table if it has no `number` yet.
    pub(super) fn admit_row(&mut self, table: &Arc<Table>, number: &mut Option<u64>) -> bool {
        let bytes = ROW_BYTES + if number.is_none() { size_of_identity(&table.identity) } else { 0 };
        if !self.reserve(bytes) {
            return false;
        }

        if number.is_none() {
            self.open.insert(*number.insert(self.next_number), Arc::clone(table));
            self.next_number += 1;
        }
        true
    }

    /// Merges the rows of a listed table into the closed ones.
    pub(super) fn close(&mut self, number: u64, rows: Vec<(Use, Usage)>) {
        let table = self.open.remove(&number).expect("a table with a number is listed");
        self.bytes -= size_of_identity(&table.identity) + rows.len() * ROW_BYTES;

        for (it, usage) in rows {
            let key = (it, Arc::clone(&table.identity));
            let mut merged = self.remove(&key).unwrap_or_default();
            merged.merge(&usage);

            let bytes = size_of_closed(&key);
            if !self.reserve(bytes) {
                self.dropped.add();
                continue;
            }
            self.closed_bytes += bytes;
            self.order.insert(self.next_number, key.clone());
            self.closed.insert(key, (self.next_number, merged));
            self.next_number += 1;
        }
    }

    /// Removes the rows of the next page that are not live. After the last page, it begins again.
    pub(super) fn sweep_page(&mut self, is_live: impl Fn(&Use, &Usage) -> bool) {
        let mut page = self.order.range(self.swept_to..);
        let dead = page.by_ref().take(PAGE).filter(|(_, key)| !is_live(&key.0, &self.closed[*key].1));
        let dead = Vec::from_iter(dead.map(|(_, key)| key.clone()));
        self.swept_to = page.next().map_or(0, |(number, _)| *number);

        for key in dead {
            self.remove(&key);
        }
    }

    pub(super) fn closed_page(&self, after: Option<&Key>) -> Vec<(Key, Usage)> {
        let rest = self.closed.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        rest.take(PAGE).map(|(key, (_, usage))| (key.clone(), *usage)).collect()
    }

    pub(super) fn open_page(&self, from: u64) -> Vec<(u64, Arc<Table>)> {
        self.open.range(from..).take(PAGE).map(|(number, table)| (*number, Arc::clone(table))).collect()
    }

    /// Drops the oldest closed rows until `bytes` fit, unless that cannot suffice.
    fn reserve(&mut self, bytes: usize) -> bool {
        if self.bytes - self.closed_bytes + bytes > self.max_bytes {
            return false;
        }

        while self.bytes + bytes > self.max_bytes {
            let (_, oldest) = self.order.pop_first().expect("closed rows take the other bytes");
            self.remove(&oldest);
            self.dropped.add();
        }
        self.bytes += bytes;
        true
    }

    fn remove(&mut self, key: &Key) -> Option<Usage> {
        let (number, usage) = self.closed.remove(key)?;
        self.order.remove(&number);
        self.bytes -= size_of_closed(key);
        self.closed_bytes -= size_of_closed(key);
        Some(usage)
    }
}

fn size_of_identity(identity: &Identity) -> usize {
    IDENTITY_BYTES + identity.user.len() + identity.client_id.len() + identity.software.len()
}

/// Each closed row may be the last that keeps its identity.
fn size_of_closed((_, identity): &Key) -> usize {
    ROW_BYTES + size_of_identity(identity)
}
