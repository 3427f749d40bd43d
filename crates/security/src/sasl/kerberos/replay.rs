//! The authenticators that were accepted within the allowed clock skew (RFC 4120, section 3.2.3).

use std::collections::{BTreeMap, BTreeSet};

use super::Name;

/// An authenticator's time in microseconds, and a hash of it.
type Entry = (i64, [u8; 8]);

pub(super) struct ReplayCache {
    clients: BTreeMap<Name, Seen>,
    len: usize,
    capacity: usize,
}

#[derive(Default)]
struct Seen {
    entries: BTreeSet<Entry>,
    /// The time of the last evicted entry. No authenticator up to it is accepted.
    floor: i64,
}

impl ReplayCache {
    pub(super) const fn new(capacity: usize) -> Self {
        Self { clients: BTreeMap::new(), len: 0, capacity }
    }

    /// Returns whether the authenticator is new. A full cache evicts from the client with the most entries, so that no
    /// client can lock out another.
    pub(super) fn insert(&mut self, client: &Name, entry: Entry) -> bool {
        let seen = self.clients.entry(client.clone()).or_default();
        if entry.0 <= seen.floor || !seen.entries.insert(entry) {
            return false;
        }
        self.len += 1;
        if self.len > self.capacity
            && let Some(largest) = self.clients.values_mut().max_by_key(|seen| seen.entries.len())
            && let Some((time, _)) = largest.entries.pop_first()
        {
            (largest.floor, self.len) = (time, self.len - 1);
        }
        true
    }

    /// Forgets the authenticators from before this time.
    pub(super) fn expire(&mut self, micros: i64) {
        self.clients.retain(|_, seen| {
            while seen.entries.first().is_some_and(|(time, _)| *time < micros) {
                seen.entries.pop_first();
                self.len -= 1;
            }
            !seen.entries.is_empty() || seen.floor >= micros
        });
    }
}
