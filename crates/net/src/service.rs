//! The interface between this crate and the broker: peers, and the service that turns frames into replies.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::{Frames, Replies, ReplyErrors, Stall};

/// The two ends of a connection.
#[derive(Debug, Clone)]
pub struct Peer {
    /// Connection id, unique within its server.
    pub id: u64,
    /// Name of the listener that accepted it.
    pub listener: Arc<str>,
    /// The local address.
    pub local: SocketAddr,
    /// The remote address. An IPv4 peer has an IPv4 address even on an IPv6 socket.
    pub remote: SocketAddr,
    /// Index of the connection's reactor, less than the number of reactors. It changes with [`Service::moved`].
    pub reactor: usize,
}

/// Turns frames into replies. All calls for a connection come from its reactor, inside a tokio runtime that
/// has `spawn_local` and timers. A panic in any of them closes that connection only.
pub trait Service: Send + Sync + 'static {
    /// State of one connection.
    type Session: Send + 'static;

    /// Whether to reject a new connection, and how long to hold it first, which slows down a client that reconnects.
    fn reject_after(&self, _peer: &Peer) -> Option<Duration> {
        None
    }

    /// A connection was accepted, and has completed any TLS handshake. `user` is the name from its certificate.
    fn connect(&self, peer: &Peer, user: Option<String>) -> Self::Session;

    /// A TLS handshake has timed out or was rejected, for example for its certificate.
    fn handshake_failed(&self, _peer: &Peer, _error: &std::io::Error) {}

    /// The connection has moved to the reactor of `peer`. It has no outstanding replies.
    fn moved(&self, _session: &mut Self::Session, _peer: &Peer) {}

    /// The maximum frame size in bytes while the peer has yet to authenticate. Until this returns `None`,
    /// [`NetConfig::authentication_timeout`](crate::NetConfig::authentication_timeout) applies.
    fn unauthenticated_frame_limit(&self, _session: &Self::Session) -> Option<usize> {
        None
    }

    /// Takes one or more of the complete frames from a wake-up, and gives each exactly one reply, in frame order:
    /// immediate, deferred or none. It is called again while frames remain. It must not block, and it
    /// [charges](Replies::charge) its work. A turn ends only between calls, so a call takes a bounded number of frames.
    fn serve(&self, session: &mut Self::Session, frames: &mut Frames<'_>, replies: &mut Replies<'_>);

    /// Whether a frame that begins with `head`, at most two bytes, is read even at the memory limit, from a reserve.
    /// For requests that those holding the memory may be waiting for.
    fn may_use_reserve(&self, _head: &[u8]) -> bool {
        false
    }

    /// Whether a request of this [type](Replies::set_request_type) can revoke its sender's login. Its reply is still sent.
    fn may_revoke(&self, _request_type: u8) -> bool {
        false
    }

    /// Replies with these [errors](crate::Outgoing::note_error) are about to be sent.
    fn count_errors(&self, _errors: &ReplyErrors) {}

    /// The connection has held up the others of its reactor. The calls are limited in rate, and the simulator has none.
    fn stalled(&self, _session: &Self::Session, _stall: &Stall) {}

    /// The connection has ended; outstanding replies were dropped.
    fn disconnect(&self, session: Self::Session);

    /// A reactor has stopped accepting connections or sweeping idle ones, for example after a panic.
    fn reactor_failed(&self) {}
}
