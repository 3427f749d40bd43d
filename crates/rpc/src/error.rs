//! The error type of connections.

use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use milena_protocol::{ApiKey, DecodeError, EncodeError, ErrorCode};

/// A failure to connect or to exchange a request. Cheap to clone, because one error fails all pending requests.
#[derive(Debug, Clone, thiserror::Error)]
pub enum RpcError {
    /// Connecting failed.
    #[error("cannot connect to {address}: {source}")]
    Connect {
        /// The node's address, as `host:port`.
        address: Arc<str>,
        /// The underlying I/O error.
        source: Arc<io::Error>,
    },
    /// The connection closed before the response arrived. The request may or may not have been processed.
    #[error("the connection to {address} was lost: {source}")]
    Disconnected {
        /// The node's address, as `host:port`.
        address: Arc<str>,
        /// The underlying I/O error.
        source: Arc<io::Error>,
    },
    /// TLS or SASL has rejected one of the two sides.
    #[error("cannot authenticate with {address}: {reason}")]
    Authentication {
        /// The node's address, as `host:port`.
        address: Arc<str>,
        /// The step that has failed.
        cause: AuthenticationCause,
        /// The explanation.
        reason: Arc<str>,
    },
    /// A request timed out, which closes its connection.
    #[error("a request to {address} timed out after {} ms", after.as_millis())]
    Timeout {
        /// The node's address, as `host:port`.
        address: Arc<str>,
        /// The timeout that expired.
        after: Duration,
    },
    /// The node supports no version of an API that the caller can use.
    #[error("the node does not support {api} in versions {} to {}", required.start(), required.end())]
    UnsupportedVersion {
        /// The API.
        api: ApiKey,
        /// The versions that the request needs.
        required: RangeInclusive<i16>,
        /// The versions that the node supports; `None` if it does not support the API.
        supported: Option<RangeInclusive<i16>>,
    },
    /// A response cannot be decoded.
    #[error("cannot decode {message}: {source}")]
    Decode {
        /// The name of the expected message.
        message: &'static str,
        /// The decoding error.
        source: DecodeError,
    },
    /// The request cannot be encoded in the given version.
    #[error("cannot encode the request: {0}")]
    Encode(#[from] EncodeError),
    /// The ApiVersions response has an error code, or the host has no address (`BROKER_NOT_AVAILABLE`).
    #[error("{}", .0.name())]
    Code(ErrorCode),
}

/// Why an authentication has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuthenticationCause {
    /// The TLS handshake has failed, so no login was checked.
    Tls,
    /// The listener lacks the SASL mechanism, so no login was checked.
    NoMechanism,
    /// One side has rejected the other's credentials, or the client could not get its own.
    Rejected,
}

impl AuthenticationCause {
    pub(crate) fn error(self, address: &Arc<str>, reason: impl ToString) -> RpcError {
        RpcError::Authentication { address: Arc::clone(address), cause: self, reason: reason.to_string().into() }
    }
}

impl RpcError {
    /// With TLS 1.3, the alert for a client's certificate arrives in place of the first response.
    pub(crate) fn during_setup(address: &Arc<str>, source: io::Error) -> Self {
        match source.get_ref().and_then(|error| error.downcast_ref::<tokio_rustls::rustls::Error>()) {
            Some(error) => {
                let reason = format!("TLS handshake failed: {}", milena_security::explain(error));
                AuthenticationCause::Tls.error(address, reason)
            }
            None => Self::disconnected(address, source),
        }
    }

    pub(crate) fn connect(address: &Arc<str>, source: io::Error) -> Self {
        Self::Connect { address: Arc::clone(address), source: Arc::new(source) }
    }

    pub(crate) fn disconnected(address: &Arc<str>, source: io::Error) -> Self {
        Self::Disconnected { address: Arc::clone(address), source: Arc::new(source) }
    }
}

impl From<ErrorCode> for RpcError {
    fn from(code: ErrorCode) -> Self {
        Self::Code(code)
    }
}
