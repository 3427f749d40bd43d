//! Server startup errors. An error on a connection is logged and closes only that connection.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

/// Why a server could not start.
#[derive(Debug, thiserror::Error)]
pub enum NetError {
    /// The host of a listener has no address.
    #[error("listener {listener}: cannot resolve {host}: {source}")]
    Resolve {
        /// The listener's name.
        listener: Arc<str>,
        /// The host as configured.
        host: String,
        /// The resolver's error.
        source: io::Error,
    },
    /// Another socket listens at that address.
    #[error("listener {listener}: {address} is in use by another process")]
    AddressInUse {
        /// The listener's name.
        listener: Arc<str>,
        /// The requested address.
        address: SocketAddr,
    },
    /// Binding failed for another reason.
    #[error("listener {listener}: cannot listen at {address}: {source}")]
    Bind {
        /// The listener's name.
        listener: Arc<str>,
        /// The requested address.
        address: SocketAddr,
        /// The OS error.
        source: io::Error,
    },
    /// The TLS or SASL settings of a listener cannot be used.
    #[error("listener {listener}: {error}")]
    Security {
        /// The listener's name.
        listener: Arc<str>,
        /// The setting and the cause.
        error: milena_security::SecurityError,
    },
    /// A reactor thread could not be started.
    #[error("cannot start a network thread: {0}")]
    Reactor(#[source] io::Error),
}
