//! The limits of a connection that has not authenticated, its wait for a `login` thread, and the revocation of its login.

use std::task::{Context, Poll, ready};

use super::Connection;
use crate::Service;
use crate::close_reason::CloseReason;
use crate::frames::{FrameState, PREFIX_BYTES};
use crate::reserve::Allowance;
use crate::state::Eviction;
use crate::unauthenticated::{MAX_WAITING_BYTES, Needs};

impl<S: Service> Connection<S> {
    /// Lifts the deadline and the lower frame limit once the peer has authenticated.
    #[cold]
    pub(super) fn check_authentication(&mut self) {
        let limit = self
            .client
            .session
            .state
            .as_ref()
            .and_then(|session| self.client.session.service.unauthenticated_frame_limit(session));
        self.max_frame_bytes = limit.unwrap_or(usize::MAX).min(self.reactor.shared.config.max_frame_bytes);
        self.is_authenticated = limit.is_none();
        if self.is_authenticated {
            self.entry.unauthenticated_since.set(None);
            self.reactor.claim_unauthenticated(self.client.session.peer.id, &self.entry, Needs::default());
        }
    }

    /// Counts the buffer of a peer that has not authenticated against the limits for all such peers.
    #[cold]
    pub(super) fn claim_unauthenticated(&mut self) {
        let received = &mut self.client.received;
        let needs = match received.head(self.max_frame_bytes) {
            // The announced size counts, because the reserve sets it aside.
            FrameState::Partial(announced) => Needs { waiting: 0, other: received.held().max(announced as u64) },
            _ if self.entry.waits_for_login.get() && received.len() <= MAX_WAITING_BYTES => {
                received.stash(&mut self.reactor.pool.borrow_mut(), &[]);
                Needs { waiting: received.held(), other: 0 }
            }
            _ => Needs { waiting: 0, other: received.held() },
        };
        self.reactor.claim_unauthenticated(self.client.session.peer.id, &self.entry, needs);
    }

    /// Whether the connection closes only after its outstanding replies, which is so for a user that has deleted itself. No
    /// further frame is served then.
    #[cold]
    pub(super) fn replies_before(&mut self, eviction: Eviction) -> bool {
        let service = &self.client.session.service;
        if eviction != Eviction::Revoked || !self.queue.awaits_only(|request_type| service.may_revoke(request_type)) {
            return false;
        }

        if !self.queue.is_shut() {
            self.queue.close(CloseReason::Evicted(eviction).to_string().into());
        }
        true
    }

    /// Completes if the peer leaves while its login waits for its turn.
    ///
    /// A client sends nothing before it has the response, so reading one byte is enough. One that does send more keeps
    /// its place.
    #[cold]
    pub(super) fn poll_departure(&mut self, cx: &mut Context<'_>) -> Poll<CloseReason> {
        while !self.eof {
            let received = &self.client.received;
            let FrameState::Complete(len) = received.head(self.max_frame_bytes) else { return Poll::Pending };
            if received.len() > PREFIX_BYTES + len {
                return Poll::Pending;
            }

            if let Err(error) = ready!(self.read(cx, Allowance::Head(1))) {
                return Poll::Ready(CloseReason::Failed(error));
            }
        }
        Poll::Ready(CloseReason::Peer)
    }
}
