//! Lets the requests of replication through while the receive memory is exhausted. The requests that hold that memory
//! may be waiting for them, and brokers often share a listener with clients.
//!
//! A connection that waits for memory still reads the head of its next frame. If the service
//! [recognizes](crate::Service::may_use_reserve) it, the frame is read on a separate budget, one frame at a time.

use std::sync::Arc;
use std::task::Waker;

use crate::frames::{FrameState, PREFIX_BYTES};
use crate::limits::{Claim, ReceiveMemory};

/// The prefix and the bytes by which the service recognizes a frame.
pub(crate) const HEAD_BYTES: usize = PREFIX_BYTES + 2;
/// Frames up to this size are read even if the reserve is exhausted too, bytes.
const MAX_SMALL_FRAME_BYTES: usize = 4 << 10;
/// The reserve is this fraction of the receive memory limit, on top of it.
pub(crate) const RESERVE_DIVISOR: u64 = 8;

/// What a connection may read next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Allowance {
    Nothing,
    /// This many bytes of the next frame's head.
    Head(usize),
    /// Up to this many bytes.
    UpTo(usize),
}

/// A connection's use of the reserve.
#[derive(Debug, Default)]
pub(crate) enum Reservation {
    #[default]
    None,
    /// The first frame is being read.
    Reading(Claim),
    /// The frame was served, and its reply is not sent yet.
    Replying { _claim: Claim },
}

impl Reservation {
    /// Call after serving frames.
    #[inline]
    pub(crate) fn served(&mut self) {
        if let Self::Reading(_) = self
            && let Self::Reading(_claim) = std::mem::take(self)
        {
            *self = Self::Replying { _claim };
        }
    }

    /// What connection `id`, which has `received` unserved bytes, may read at the memory limit. If the reserve is
    /// exhausted too, registers for a wake-up.
    pub(crate) fn allowance(
        &mut self,
        reserve: &Arc<ReceiveMemory>,
        (id, waker): (u64, &Waker),
        (head, received): (FrameState, &[u8]),
        recognizes: impl FnOnce(&[u8]) -> bool,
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
        let has_memory = || size as u64 <= reserve.limit() / 4 && !reserve.wait(id, 0, waker);
        if !recognizes(&received[PREFIX_BYTES..head_end]) || !(size <= MAX_SMALL_FRAME_BYTES || has_memory()) {
            return Allowance::Nothing;
        }
        *self = Self::Reading(Claim::new(reserve, size as u64));
        Allowance::UpTo(size - received.len())
    }
}
