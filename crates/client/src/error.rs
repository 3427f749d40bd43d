//! The client's error type.

use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use milena_protocol::{ApiKey, DecodeError, EncodeError, ErrorCode};
use milena_records::{BatchError, BuildError, RecordError};
use milena_rpc::{AuthenticationCause, RpcError, is_http_response, is_tls_alert};

use crate::topic_partition::TopicPartition;

/// Begins the message for a valid record in a batch that the broker has rejected.
pub(crate) const OTHER_RECORDS_INVALID: &str = "other records of the batch are invalid";

/// A client error. Cheap to clone, because one error may fail many records.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A setting has an invalid value.
    #[error("{key}: {reason}")]
    Config {
        /// Kafka's name of the setting.
        key: String,
        /// Why the value is invalid.
        reason: String,
    },
    /// Connecting failed.
    #[error("no connection to {address}: {source}")]
    Connect {
        /// The broker's address, as `host:port`.
        address: Arc<str>,
        /// The underlying I/O error.
        source: Arc<io::Error>,
    },
    /// The connection closed before the response arrived. The request may or may not have been processed.
    #[error("the connection to {address} was lost: {source}")]
    Disconnected {
        /// The broker's address, as `host:port`.
        address: Arc<str>,
        /// The underlying I/O error.
        source: Arc<io::Error>,
    },
    /// An operation timed out.
    #[error("{what} timed out after {} ms{}", after.as_millis(), last_error_suffix(last.as_deref()))]
    Timeout {
        /// The operation.
        what: String,
        /// The timeout that expired.
        after: Duration,
        /// The last error before the timeout, if any.
        last: Option<Box<Error>>,
    },
    /// The server supports no version of an API that the client can use.
    #[error("{api} is required in versions {} to {}, but the server supports {}", wanted.start(), wanted.end(), versions(served))]
    UnsupportedVersion {
        /// The API.
        api: ApiKey,
        /// The versions that the request needs.
        wanted: RangeInclusive<i16>,
        /// The versions that the server supports; `None` if it does not support the API.
        served: Option<RangeInclusive<i16>>,
    },
    /// A response cannot be decoded.
    #[error("cannot decode the server's {what}: {source}")]
    Malformed {
        /// The name of the expected message.
        what: &'static str,
        /// The decoding error.
        source: DecodeError,
    },
    /// The request cannot be encoded in the version that the server supports.
    #[error("cannot encode the request: {0}")]
    Request(#[from] EncodeError),
    /// The server returned an error code.
    #[error("{}{}", code.name(), message.as_deref().map(|text| format!(": {text}")).unwrap_or_default())]
    Broker {
        /// The Kafka error code.
        code: ErrorCode,
        /// The server's error message, if any.
        message: Option<Arc<str>>,
    },
    /// A record exceeds a configured size limit.
    #[error("a record of {size} bytes exceeds {key} ({limit})")]
    RecordTooLarge {
        /// The size in bytes of a batch with only this record.
        size: usize,
        /// The limit, in bytes.
        limit: usize,
        /// Kafka's name of the setting.
        key: &'static str,
    },
    /// A partitioner has chosen a partition that the topic does not have.
    #[error("the partitioner chose partition {partition} of {of}")]
    NoSuchPartition {
        /// The chosen partition.
        partition: i32,
        /// The topic's partition count.
        of: usize,
    },
    /// A batch cannot be encoded.
    #[error("cannot encode the batch: {0}")]
    Batch(#[from] BuildError),
    /// A transaction cannot be committed, or the producer cannot run any more transactions.
    #[error("{}: {cause}", if *fatal { "the producer must be replaced" } else { "the transaction must be aborted" })]
    Transaction {
        /// Whether the producer is unusable, for example because it was fenced or is not authorized to use its
        /// transactional id. Otherwise the transaction is aborted, and the next one can begin.
        fatal: bool,
        /// The underlying error.
        cause: Box<Error>,
    },
    /// Consuming a partition failed. The consumer retries it later, or continues from another offset after a seek.
    #[error("{partition}{}: {cause}", offset.map(|offset| format!(" at offset {offset}")).unwrap_or_default())]
    Partition {
        /// The partition.
        partition: TopicPartition,
        /// The consumer's position in the partition, if it has one.
        offset: Option<i64>,
        /// The underlying error.
        cause: Box<Error>,
    },
    /// Fetched records are corrupt.
    #[error("corrupt records: {0}")]
    Corrupt(#[from] Corruption),
    /// There is no committed offset to start from, and `auto.offset.reset` is `none`.
    #[error("no offset is committed, and auto.offset.reset is none")]
    NoOffset,
    /// The leader's log no longer has records that were consumed, and `auto.offset.reset` is `none`.
    #[error("the log was truncated{}", to.map(|to| format!(" to offset {to}")).unwrap_or_default())]
    Truncated {
        /// The offset at which the leader's log diverges, if the leader reports it.
        to: Option<i64>,
    },
    /// A consumer was polled without any assigned partitions.
    #[error("no partition is assigned")]
    NothingAssigned,
    /// A record was not sent because its transaction was aborted.
    #[error("the transaction was aborted")]
    Aborted,
    /// The client, or a producer or consumer built from it, is closed.
    #[error("the client is closed")]
    Closed,
    /// TLS or SASL has rejected one of the two sides.
    #[error("{} {address}: {reason}", if self.is_tls_failure() { "no secure connection to" } else { "cannot authenticate with" })]
    Authentication {
        /// The broker's address, as `host:port`.
        address: Arc<str>,
        /// The step that has failed.
        cause: AuthenticationCause,
        /// The explanation.
        reason: Arc<str>,
    },
}

/// The kind of corruption in fetched records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Corruption {
    /// A batch is invalid.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// The records in a batch are invalid.
    #[error(transparent)]
    Records(#[from] RecordError),
}

fn last_error_suffix(last: Option<&Error>) -> String {
    last.map(|error| format!("; last error: {error}")).unwrap_or_default()
}

fn versions(served: &Option<RangeInclusive<i16>>) -> String {
    served.as_ref().map_or("none".to_owned(), |served| format!("{} to {}", served.start(), served.end()))
}

impl Error {
    /// Whether a retry, later or at another broker, can succeed.
    pub fn is_retriable(&self) -> bool {
        match self {
            Self::Connect { .. } | Self::Disconnected { .. } | Self::Timeout { .. } => true,
            Self::Broker { code, .. } => code.is_retriable() || *code == ErrorCode::REBOOTSTRAP_REQUIRED,
            Self::Partition { cause, .. } => cause.is_retriable(),
            _ => false,
        }
    }

    /// Whether the cause is a failed TLS handshake. The broker has then checked no password or token.
    pub fn is_tls_failure(&self) -> bool {
        self.has_cause(AuthenticationCause::Tls)
    }

    /// Whether the listener lacks the SASL mechanism. The broker has then checked no password or token.
    #[doc(hidden)]
    pub fn lacks_mechanism(&self) -> bool {
        self.has_cause(AuthenticationCause::NoMechanism)
    }

    /// Whether the listener has TLS, and this client has not.
    #[doc(hidden)]
    pub fn needs_tls(&self) -> bool {
        matches!(self.root(), Self::Connect { source, .. } | Self::Disconnected { source, .. } if is_tls_alert(source))
    }

    /// Whether an HTTP server has responded in place of a broker.
    #[doc(hidden)]
    pub fn is_http_server(&self) -> bool {
        matches!(self.root(), Self::Connect { source, .. } | Self::Disconnected { source, .. } if is_http_response(source))
    }

    /// The size of a response that has exceeded its limit.
    #[doc(hidden)]
    pub fn oversized_response(&self) -> Option<usize> {
        if let Self::Disconnected { source, .. } = self { milena_rpc::oversized_response(source) } else { None }
    }

    /// Whether a record has failed only because others in its batch are invalid.
    #[doc(hidden)]
    pub fn is_caused_by_other_records(&self) -> bool {
        matches!(self.root(), Self::Broker { message: Some(text), .. } if text.starts_with(OTHER_RECORDS_INVALID))
    }

    fn has_cause(&self, cause: AuthenticationCause) -> bool {
        matches!(self.root(), Self::Authentication { cause: own, .. } if *own == cause)
    }

    /// The innermost cause.
    #[doc(hidden)]
    pub fn root(&self) -> &Self {
        match self {
            Self::Partition { cause, .. }
            | Self::Transaction { cause, .. }
            | Self::Timeout { last: Some(cause), .. } => cause.root(),
            _ => self,
        }
    }

    /// The error code, if the server returned one.
    pub fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Broker { code, .. } => Some(*code),
            Self::Partition { cause, .. } => cause.code(),
            _ => None,
        }
    }

    /// Whether the previous transaction is still ending. That is no sign of overload, so the backoff need not grow.
    pub(crate) fn awaits_transaction(&self) -> bool {
        self.code() == Some(ErrorCode::CONCURRENT_TRANSACTIONS)
    }

    /// Whether this is a connection failure or timeout rather than a problem with the request.
    pub(crate) fn is_connection_error(&self) -> bool {
        matches!(self, Self::Connect { .. } | Self::Disconnected { .. } | Self::Timeout { .. })
    }

    /// Whether a request to a partition's leader can succeed after a metadata refresh. Unlike a request to a broker that the
    /// caller chose, it can when the broker has left the cluster.
    pub(crate) fn is_retriable_at_new_leader(&self) -> bool {
        self.is_retriable() || self.code() == Some(ErrorCode::BROKER_NOT_AVAILABLE)
    }

    pub(crate) fn config(key: &str, reason: impl Into<String>) -> Self {
        Self::Config { key: key.to_owned(), reason: reason.into() }
    }

    /// Not a `From` implementation, which would be part of the public API.
    pub(crate) fn from_rpc(error: RpcError) -> Self {
        match error {
            RpcError::Connect { address, source } => Self::Connect { address, source },
            RpcError::Disconnected { address, source } => Self::Disconnected { address, source },
            RpcError::Authentication { address, cause, reason } => Self::Authentication { address, cause, reason },
            RpcError::Timeout { address, after } => Self::timeout(format!("a request to {address}"), after, None),
            RpcError::UnsupportedVersion { api, required, supported } => {
                Self::UnsupportedVersion { api, wanted: required, served: supported }
            }
            RpcError::Decode { message, source } => Self::Malformed { what: message, source },
            RpcError::Encode(error) => Self::Request(error),
            RpcError::Code(code) => code.into(),
        }
    }

    pub(crate) fn disconnected(address: &Arc<str>, source: io::Error) -> Self {
        Self::Disconnected { address: Arc::clone(address), source: Arc::new(source) }
    }

    pub(crate) fn timeout(what: impl Into<String>, after: Duration, last: Option<Error>) -> Self {
        Self::Timeout { what: what.into(), after, last: last.map(Box::new) }
    }
}

impl From<ErrorCode> for Error {
    fn from(code: ErrorCode) -> Self {
        Self::Broker { code, message: None }
    }
}

/// Converts a response's error code and message to a `Result`. Code 0 is `Ok`.
///
/// # Errors
/// [`Error::Broker`].
pub fn check(code: i16, message: Option<&str>) -> Result<(), Error> {
    // Treat an empty message as absent.
    let message = message.filter(|message| !message.is_empty()).map(Into::into);
    if code == 0 { Ok(()) } else { Err(Error::Broker { code: ErrorCode(code), message }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_error_is_retriable_if_its_code_is() {
        assert!(Error::from(ErrorCode::NOT_LEADER_OR_FOLLOWER).is_retriable());
        assert!(!Error::from(ErrorCode::MESSAGE_TOO_LARGE).is_retriable());
        assert!(!Error::Closed.is_retriable());
        assert!(check(0, Some("ignored")).is_ok());
        assert_eq!(check(41, Some("elsewhere")).unwrap_err().to_string(), "NOT_CONTROLLER: elsewhere");
    }

    #[test]
    fn a_timeout_includes_the_last_error() {
        let refused = Error::Connect { address: "127.0.0.1:1".into(), source: io::Error::other("refused").into() };
        let error = Error::timeout("Metadata", Duration::from_millis(50), Some(refused));
        let text = "Metadata timed out after 50 ms; last error: no connection to 127.0.0.1:1: refused";
        assert_eq!(error.to_string(), text);
    }
}
