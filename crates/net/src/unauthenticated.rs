//! Limits the memory of connections that have not authenticated, so that they cannot use up the receive memory or the
//! reserve of the others.

use std::collections::BTreeSet;

/// Limit for one reactor. The frames of a login are small, and nearly always arrive whole.
const MAX_BYTES: u64 = 2 << 20;
/// A complete frame of up to this size does not count while it waits for a `login` thread, or a storm of logins would
/// close itself. Kerberos has the largest, with tickets of up to 48,000 bytes.
pub(crate) const MAX_WAITING_BYTES: usize = 64 << 10;

/// The incomplete frames of one reactor's unauthenticated connections.
#[derive(Default)]
pub(crate) struct UnauthenticatedMemory {
    /// Bytes and connection id.
    holders: BTreeSet<(u64, u64)>,
    total: u64,
}

impl UnauthenticatedMemory {
    /// Records that connection `id` needs `after` bytes instead of `before`. Above the limit, returns the connection
    /// that needs most, which must be closed. One alone may exceed the limit.
    pub(crate) fn change(&mut self, id: u64, before: u64, after: u64) -> Option<u64> {
        if self.holders.remove(&(before, id)) {
            self.total -= before;
        }
        if after > 0 {
            self.holders.insert((after, id));
            self.total += after;
        }
        if self.total <= MAX_BYTES || self.holders.len() == 1 {
            return None;
        }
        let (bytes, largest) = self.holders.pop_last()?;
        self.total -= bytes;
        Some(largest)
    }
}
