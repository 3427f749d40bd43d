//! The memory of the replies that wait for their sockets, in sum over all connections.
//!
//! It counts only from the end of a turn, so a reply that the socket takes at once costs nothing. It may fill half of the
//! share of responses, whose rest is left for the responses that are being built. Beyond that, it counts as receive memory,
//! whose limit pauses the reading of requests and closes stalled connections. Before it comes to that, Fetch stops copying
//! records, and TLS encrypts less ahead of the socket.

use milena_memory::{Lease, Share};

use crate::stream::TLS_CHUNK_BYTES;

/// The bytes that TLS encrypts at a time while memory is short.
const SHORT_CHUNK_BYTES: usize = 8 << 10;

/// The bytes of the share of `responses` that are left for copies which only save work.
#[inline]
pub fn free_for_copies(responses: &Share) -> usize {
    (responses.limit() / 2).saturating_sub(responses.used())
}

/// The most bytes to give to a stream that keeps what its socket does not take.
#[inline(never)]
pub(crate) fn max_buffered_bytes(responses: &Share) -> usize {
    if free_for_copies(responses) >= TLS_CHUNK_BYTES { usize::MAX } else { SHORT_CHUNK_BYTES }
}

/// One connection's part of the share.
#[derive(Default)]
pub(crate) struct Unsent(Option<Lease>);

impl Unsent {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Holds `bytes` from now on. Returns the bytes that do not fit.
    #[inline]
    pub(crate) fn hold(&mut self, bytes: usize, responses: &Share) -> usize {
        if bytes == 0 {
            self.0 = None;
            return 0;
        }

        let lease = self.0.get_or_insert_with(|| responses.empty());
        lease.resize(bytes.min(lease.bytes() + free_for_copies(responses)));
        bytes - lease.bytes()
    }
}

#[cfg(test)]
mod tests {
    use milena_memory::{Budget, Use};

    use super::*;

    #[test]
    fn all_connections_hold_half_of_the_share_and_tls_then_buffers_little() {
        let budget = Budget::new(Some(128 << 20));
        let share = budget.share(Use::Responses);
        let half = share.limit() / 2;
        let [mut first, mut second] = [(); 2].map(|()| Unsent::default());
        assert_eq!(max_buffered_bytes(share), usize::MAX);

        assert_eq!([first.hold(half - 10, share), second.hold(25, share)], [0, 15]);
        assert_eq!((share.used(), max_buffered_bytes(share)), (half, SHORT_CHUNK_BYTES));

        assert_eq!([first.hold(0, share), second.hold(25, share)], [0, 0]);
        assert_eq!(share.used(), 25);
    }
}
