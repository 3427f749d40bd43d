//! Limits the memory of connections that have not authenticated, so that they cannot use up the receive memory or the
//! reserve of the others.

use std::collections::BTreeSet;

/// Limit for one reactor. The frames of a login are small, and nearly always arrive whole.
const MAX_BYTES: u64 = 2 << 20;
/// The frames that wait for a `login` thread have this part of the receive memory, or a storm of logins would close
/// itself. The service's copies of them take as much again.
const WAITING_DIVISOR: u64 = 16;
/// The largest frame that may use that part. Kerberos has tickets of up to 48,000 bytes.
pub(crate) const MAX_WAITING_BYTES: usize = 64 << 10;

/// The bytes that one unauthenticated connection needs.
#[derive(Clone, Copy, Default)]
pub(crate) struct Needs {
    /// For a frame that waits for a `login` thread.
    pub(crate) waiting: u64,
    pub(crate) other: u64,
}

/// The frames of one reactor's unauthenticated connections.
pub(crate) struct UnauthenticatedMemory {
    waiting: Budget,
    other: Budget,
}

impl UnauthenticatedMemory {
    /// `receive_bytes` is the reactor's share of the receive memory.
    pub(crate) fn new(receive_bytes: u64) -> Self {
        Self { waiting: Budget::new((receive_bytes / WAITING_DIVISOR).max(MAX_BYTES)), other: Budget::new(MAX_BYTES) }
    }

    /// Records that connection `id` needs `after` instead of `before`. Returns the connections that must be closed.
    pub(crate) fn change(&mut self, id: u64, before: Needs, after: Needs) -> [Option<u64>; 2] {
        [self.waiting.change(id, before.waiting, after.waiting), self.other.change(id, before.other, after.other)]
    }
}

struct Budget {
    /// Bytes and connection id.
    holders: BTreeSet<(u64, u64)>,
    total: u64,
    limit: u64,
}

impl Budget {
    fn new(limit: u64) -> Self {
        Self { holders: BTreeSet::new(), total: 0, limit }
    }

    /// Records that connection `id` needs `after` bytes instead of `before`. Above the limit, returns the connection
    /// that needs most, which must be closed. One alone may exceed the limit.
    fn change(&mut self, id: u64, before: u64, after: u64) -> Option<u64> {
        if self.holders.remove(&(before, id)) {
            self.total -= before;
        }
        if after > 0 {
            self.holders.insert((after, id));
            self.total += after;
        }
        if self.total <= self.limit || self.holders.len() == 1 {
            return None;
        }
        let (bytes, largest) = self.holders.pop_last()?;
        self.total -= bytes;
        Some(largest)
    }
}
