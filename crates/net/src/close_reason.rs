//! The reasons for which a connection ends, as the log has them.

use std::borrow::Cow;
use std::{fmt, io};

use crate::state::Eviction;

/// Why a connection ends.
pub(crate) enum CloseReason {
    /// The peer closed the connection.
    Peer,
    /// The socket failed.
    Failed(io::Error),
    /// The service closed the connection, or a frame was invalid.
    Requested(Cow<'static, str>),
    Evicted(Eviction),
    /// The server is shutting down.
    Stopped,
}

impl fmt::Display for CloseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Peer => f.write_str("closed by the peer"),
            Self::Failed(e) => write!(f, "{e}"),
            Self::Requested(reason) => f.write_str(reason),
            Self::Evicted(Eviction::Idle) => f.write_str("idle for too long"),
            Self::Evicted(Eviction::Stalled) => f.write_str("its request stalled while the memory limit was reached"),
            Self::Evicted(Eviction::Unauthenticated) => {
                f.write_str("it has not authenticated within the limits of time and memory")
            }
            Self::Evicted(Eviction::ListenerRemoved) => f.write_str("its listener was removed"),
            Self::Evicted(Eviction::Revoked) => f.write_str("its user or delegation token was revoked"),
            Self::Stopped | Self::Evicted(Eviction::Shutdown) => f.write_str("the server is shutting down"),
        }
    }
}
