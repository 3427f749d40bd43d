//! Outbound connections that speak Kafka's protocol, for the client and for traffic between nodes.
//!
//! [`Connection::open`] connects through a [`Connector`] and negotiates API versions. Requests are pipelined. Retries,
//! reconnect backoff and the choice of a node are left to the caller.
//!
//! The crate spawns no task, logs nothing, uses no random numbers and reads only tokio's clock, so it runs unchanged in
//! a deterministic simulation. TLS and SASL are the exception: they use the kernel's random numbers and the wall clock,
//! and OAUTHBEARER gets its token on a blocking thread.

/// One connection: its handle and the future that drives it.
mod connection;
/// The error type.
mod error;
/// The metric handles of a connection.
mod metrics;
/// A self-driven connection between nodes.
mod peer;
/// Staggered attempts, of which the first success wins.
mod race;
/// TLS, and connectors with security.
mod secured;
/// Client-side throttling.
mod throttle;
/// The byte streams under connections.
mod transport;
/// API version negotiation.
mod versions;

pub use connection::frames::{is_http_response, is_tls_alert, oversized_response};
pub use connection::response::{PendingFrame, PendingResponse, Response, decode_response};
pub use connection::{Connection, ConnectionConfig, ExpectedNode, RequestFrame};
pub use error::{AuthenticationCause, RpcError};
pub use metrics::ConnectionMetrics;
pub use peer::Peer;
pub use race::{CONNECT_DELAY, first_success};
pub use secured::{SecuredConnector, server_certificates};
pub use throttle::Throttle;
pub use transport::{Addresses, Connecting, Connector, Locating, Resolving, TcpConnector, Transport, plain_transport};
pub use versions::NodeApiVersions;
