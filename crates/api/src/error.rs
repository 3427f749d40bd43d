//! Errors that close a connection.

use milena_protocol::{ApiKey, DecodeError, EncodeError, ErrorCode};

/// Why a request gets no response and its connection is closed.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The bytes are not a request.
    #[error("malformed request: {0}")]
    Malformed(#[from] DecodeError),
    /// The API or its version is not supported.
    #[error("api key {key} version {version} is not supported")]
    Unsupported {
        /// The requested API key.
        key: i16,
        /// The requested version.
        version: i16,
    },
    /// The response can't be represented in the request's version.
    #[error("response can't be encoded: {0}")]
    Encode(#[from] EncodeError),
    /// The request has an ACL element of type UNKNOWN, which Apache Kafka can't parse.
    #[error("an element of an ACL is UNKNOWN")]
    UnknownElement,
    /// The response would exceed the size limit.
    #[error("the response would be larger than {limit} bytes")]
    TooLong {
        /// The limit, in bytes.
        limit: usize,
    },
    /// Other responses have the memory that this one needs.
    #[error(transparent)]
    OutOfMemory(#[from] milena_memory::Exhausted),
    /// The request names too many topics, partitions or other items.
    #[error("a {key} request has more than the {limit} items that the node's memory limit allows")]
    TooManyElements {
        /// Its API.
        key: ApiKey,
        /// The limit.
        limit: usize,
    },
    /// A Produce request with acks=0 failed. Closing the connection is the only way to report it.
    #[error("a produce request with acks=0 failed: {0}")]
    SilentFailure(&'static str),
    /// The client would not retry NOT_COORDINATOR, but finds the new coordinator after it has lost its connection.
    #[error("the group's coordinator has moved in a failover")]
    CoordinatorMoved,
    /// The handler's thread panicked, or the broker is stopping.
    #[error("the request was abandoned")]
    Abandoned,
    /// The principal may not use the API. Dispatch turns this into a response.
    #[error("access to {0} is denied")]
    Denied(ApiKey),
    /// The node has not caught up with the metadata log.
    #[error("the ACLs are not loaded yet, so only super.users on early.start.listeners are served")]
    AclsNotLoaded,
    /// A SASL listener does not expect this request from a client that has not authenticated.
    #[error("received {0} before SASL authentication; check the client's security.protocol")]
    Unauthenticated(ApiKey),
    /// The client has not authenticated again in time.
    #[error("the SASL session has expired")]
    SessionExpired,
    /// The account that the client has logged in with is gone.
    #[error("its user or delegation token was revoked")]
    Revoked,
    /// The controller did not handle a forwarded request.
    #[error("the request can't be forwarded to the controller: {0}")]
    Forwarding(ErrorCode),
}
