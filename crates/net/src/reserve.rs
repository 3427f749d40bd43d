//! Lets the requests of replication through while the receive memory is exhausted. The requests that hold that memory
//! may be waiting for them, and brokers often share a listener with clients.
//!
//! A connection that waits for memory still reads the head of its next frame. If the service
//! [recognizes](crate::Service::may_use_reserve) it, the frame is read on a separate budget, one frame at a time.
//! When the shortage lasts, other frames of an ordinary size get a budget too, so that slow peers can't keep clients out.
//!
//! With [`may_overdraw`](crate::NetConfig::may_overdraw), one partly read frame at a time exceeds the memory, whatever its size.
//! Otherwise the frames that fill it would wait for each other.

use std::sync::Arc;

use crate::frames::{FrameState, PREFIX_BYTES};
use crate::limits::{Claim, ReceiveMemory, Waiter};

/// The prefix and the bytes by which the service recognizes a frame.
pub(crate) const HEAD_BYTES: usize = PREFIX_BYTES + 2;
/// Frames up to this size are read even if larger ones have taken a reserve, bytes.
const MAX_SMALL_FRAME_BYTES: u64 = 4 << 10;
/// Each reserve is this fraction of the receive memory limit, on top of it.
const RESERVE_DIVISOR: u64 = 8;

/// What a connection may read next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Allowance {
    Nothing,
    /// This many bytes of the next frame's head.
    Head(usize),
    /// Up to this many bytes.
    UpTo(usize),
}

/// The budgets for frames that are read while the receive memory is exhausted.
pub(crate) struct Reserves {
    replication: Arc<ReceiveMemory>,
    clients: Arc<ReceiveMemory>,
    /// Counts frames instead of bytes, up to one.
    overdraft: Arc<ReceiveMemory>,
}

/// A frame's part of a reserve.
#[derive(Debug)]
pub(crate) enum Grant {
    Replication {
        _claim: Claim,
    },
    /// It also covers the reply, which can be much larger than its request.
    Client(Claim),
    Overdraft {
        _claim: Claim,
    },
}

impl Reserves {
    pub(crate) fn new(memory_limit: u64) -> Self {
        let reserve = || Arc::new(ReceiveMemory::new(memory_limit / RESERVE_DIVISOR));
        Self { replication: reserve(), clients: reserve(), overdraft: Arc::new(ReceiveMemory::new(1)) }
    }

    /// Admits a frame that replication needs. If the reserve is exhausted, registers for a wake-up.
    pub(crate) fn for_replication(&self, size: u64, waiter: Waiter) -> Option<Grant> {
        let reserve = &self.replication;
        let fits = size <= MAX_SMALL_FRAME_BYTES || (size <= reserve.limit() / 4 && !reserve.wait(waiter));
        fits.then(|| Grant::Replication { _claim: Claim::new(reserve, size) })
    }

    /// Admits any other frame. Half of the reserve is kept for small ones. The next sweep retries a rejected frame.
    pub(crate) fn for_client(&self, size: u64) -> Option<Grant> {
        let reserve = &self.clients;
        let fits = match size <= MAX_SMALL_FRAME_BYTES {
            true => !reserve.is_exhausted(),
            false => size <= reserve.limit() / 32 && reserve.claimed() < reserve.limit() / 2,
        };
        fits.then(|| Grant::Client(Claim::new(reserve, size)))
    }

    /// Admits a frame of any size. If another one has the overdraft, registers for a wake-up.
    pub(crate) fn overdraw(&self, waiter: impl Fn() -> Waiter) -> Option<Grant> {
        loop {
            if let Some(claim) = Claim::of_all(&self.overdraft) {
                return Some(Grant::Overdraft { _claim: claim });
            }
            if self.overdraft.wait(waiter()) {
                return None;
            }
        }
    }

    pub(crate) fn cancel_wait(&self, id: u64) {
        self.overdraft.cancel_wait(id);
        self.replication.cancel_wait(id);
    }
}

/// A connection's use of a reserve.
#[derive(Debug, Default)]
pub(crate) enum Reservation {
    #[default]
    None,
    /// The first frame is being read.
    Reading(Grant),
    /// The frame was served, and its reply is not sent yet.
    Replying(Grant),
}

impl Reservation {
    /// Call after serving frames.
    #[inline]
    pub(crate) fn served(&mut self) {
        if let Self::Reading(_) = self
            && let Self::Reading(grant) = std::mem::take(self)
        {
            *self = Self::Replying(grant);
        }
    }

    /// What a connection that has `received` unserved bytes may read at the memory limit. `admit` gets the first bytes
    /// and the size of a frame.
    pub(crate) fn allowance(
        &mut self,
        head: FrameState,
        received: &[u8],
        admit: impl FnOnce(&[u8], u64) -> Option<Grant>,
    ) -> Allowance {
        let size = match (&*self, head) {
            (Self::None, FrameState::Unknown) => return Allowance::Head(PREFIX_BYTES - received.len()),
            (Self::None, FrameState::Partial(len)) => PREFIX_BYTES + len,
            (Self::Reading(_), FrameState::Partial(len)) => {
                return Allowance::UpTo(PREFIX_BYTES + len - received.len());
            }
            _ => return Allowance::Nothing,
        };
        // Never the last byte: a complete frame would be served.
        let head_end = HEAD_BYTES.min(size - 1);
        if received.len() < head_end {
            return Allowance::Head(head_end - received.len());
        }
        let Some(grant) = admit(&received[PREFIX_BYTES..head_end], size as u64) else { return Allowance::Nothing };
        *self = Self::Reading(grant);
        Allowance::UpTo(size - received.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_of_clients_keeps_half_for_small_frames_and_counts_replies() {
        let reserves = Reserves::new(512 << 20);
        assert!(reserves.for_client((2 << 20) + 1).is_none());
        let large = Vec::from_iter(std::iter::from_fn(|| reserves.for_client(2 << 20)).take(100));
        assert_eq!(large.len(), 16);
        let Some(Grant::Client(mut small)) = reserves.for_client(4096) else { panic!("a small frame must pass") };
        small.raise_to(32 << 20);
        assert!(reserves.for_client(10).is_none());
        drop(small);
        assert!(reserves.for_client(10).is_some());
    }
}
