//! One connection to a node: a shared handle, and the future (`driver`) that owns the stream. Requests are pipelined,
//! and responses arrive in request order.

mod driver;
pub(crate) mod frames;
mod handshake;
mod negotiation;
/// Pending and received responses.
pub(crate) mod response;
mod sasl;
/// A connection without a driver.
pub(crate) mod serial;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use milena_protocol::{Request, Writer};
use tokio::sync::{mpsc, oneshot};

use self::response::{PendingFrame, PendingResponse};
use crate::error::RpcError;
use crate::metrics::ConnectionMetrics;
use crate::throttle::Throttle;
use crate::transport::Connector;
use crate::versions::NodeApiVersions;
use driver::{Command, Driver};

/// Capacity of the request queue to the driver. Senders wait when it is full.
const MAX_QUEUED_REQUESTS: usize = 64;
/// Initial capacity of a request, so that a short one needs no reallocation.
const INITIAL_FRAME_BYTES: usize = 256;

/// The settings of one connection.
#[derive(Debug, Clone, Copy)]
pub struct ConnectionConfig<'a> {
    /// The client id in every request header.
    pub client_id: &'a str,
    /// Replaces the client id in the opening ApiVersions request, to which no quota applies.
    pub handshake_id: Option<&'a str>,
    /// Whether a node that drops the connection at ApiVersions is asked again in older versions. The nodes of a
    /// cluster never need that, and must learn of a failure at once.
    pub tries_older_versions: bool,
    /// The node that must answer, if the connector has a [cluster id](Connector::cluster_id).
    pub expected_node: Option<ExpectedNode>,
    /// Timeout for the name lookup, and for each address to accept the connection and respond to ApiVersions.
    pub setup_timeout: Duration,
    /// Idle time after which the connection is closed.
    pub max_idle: Duration,
    /// Maximum response size, in bytes. A larger response closes the connection.
    pub max_response: usize,
    /// Caps the throttle time of one response.
    pub max_throttle: Duration,
}

/// The id of the node that a connection is meant for. Addresses are reused, so ApiVersions v5 names the node and its
/// cluster (KIP-1242). A node without that version cannot be checked, and is accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpectedNode {
    /// It is checked at every address.
    Always(i32),
    /// It is checked at a remembered address. At a fresh one, the caller's own requests find out who answers.
    IfRemembered(i32),
}

/// An encoded request, with separate buffers to splice in when it is written.
#[derive(Debug)]
pub struct RequestFrame {
    /// The encoded request, including its size prefix, without the bytes in `gaps`.
    pub bytes: Vec<u8>,
    /// Buffers to insert, each with its position in `bytes`, in ascending order.
    pub gaps: Vec<(usize, Bytes)>,
    /// A limit for this response alone, whose memory the caller accounts for. The connection then keeps no large buffer.
    pub max_response: Option<usize>,
}

/// A handle to a connection, which may have closed. Cheap to clone. The stream closes once the last handle is dropped
/// and no response is awaited.
#[derive(Debug, Clone)]
pub struct Connection(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    address: Arc<str>,
    client_id: String,
    versions: Arc<NodeApiVersions>,
    correlation: AtomicI32,
    commands: mpsc::Sender<Command>,
    throttle: Throttle,
}

impl Connection {
    /// Connects, exchanges ApiVersions and authenticates. `metrics` is called once that has succeeded.
    ///
    /// Returns the handle and the driver, which the caller must spawn. The driver does all I/O, and resolves to the
    /// reason why the connection closed. Dropping it closes the connection and fails the pending requests.
    ///
    /// # Errors
    /// The error of the last address, if no address of the host completes the handshake.
    pub async fn open(
        connector: &dyn Connector,
        host: &str,
        port: u16,
        config: ConnectionConfig<'_>,
        metrics: &(dyn Fn() -> ConnectionMetrics + Sync),
    ) -> Result<(Self, impl Future<Output = RpcError> + Send + use<>), RpcError> {
        let address: Arc<str> = format!("{host}:{port}").into();
        let (stream, versions, sasl) = handshake::connect(connector, (host, port), &address, config).await?;
        let (commands, queue) = mpsc::channel(MAX_QUEUED_REQUESTS);
        let metrics = metrics();
        let throttle = Throttle::new(config.max_throttle, metrics.throttle_time_ms.clone());
        let driver = Driver::new(stream, sasl, Arc::clone(&address), queue, config, metrics);
        let (client_id, versions) = (config.client_id.to_owned(), Arc::new(versions));
        let shared = Shared { address, client_id, versions, correlation: AtomicI32::new(0), commands, throttle };
        Ok((Self(Arc::new(shared)), driver.run()))
    }

    /// The node's address, as `host:port`.
    pub fn address(&self) -> &Arc<str> {
        &self.0.address
    }

    /// The API versions that the node supports.
    pub fn versions(&self) -> &Arc<NodeApiVersions> {
        &self.0.versions
    }

    /// Whether the connection is to this host and port.
    pub fn is_to(&self, host: &str, port: u16) -> bool {
        let rest = self.0.address.strip_prefix(host).and_then(|rest| rest.strip_prefix(':'));
        rest.and_then(|rest| rest.parse().ok()) == Some(port)
    }

    /// Whether the connection has closed.
    pub fn is_closed(&self) -> bool {
        self.0.commands.is_closed()
    }

    /// Completes when the connection has closed.
    pub async fn closed(&self) {
        self.0.commands.closed().await;
    }

    /// Sends a request in the given version. The returned future waits up to `timeout` for the response. If the node
    /// has throttled the connection, sending waits until the throttle time has passed.
    ///
    /// # Errors
    /// When the request cannot be encoded in this version, or the connection has closed.
    pub async fn send<R: Request>(
        &self,
        request: &R,
        version: i16,
        timeout: Duration,
    ) -> Result<PendingResponse<R>, RpcError> {
        self.0.throttle.wait().await;
        let (frame, correlation) = self.encode(request, version)?;
        Ok(PendingResponse::new(self.send_frame(frame, correlation, timeout, true).await?, version))
    }

    /// Encodes a request for [`send_frame`](Self::send_frame). Also returns its correlation id.
    ///
    /// # Errors
    /// When the request cannot be encoded in this version.
    pub fn encode<R: Request>(&self, request: &R, version: i16) -> Result<(RequestFrame, i32), RpcError> {
        let mut writer = Writer::over(Vec::with_capacity(INITIAL_FRAME_BYTES));
        let correlation = self.next_correlation_id();
        request.encode_request(&mut writer, correlation, Some(&self.0.client_id), version)?;
        Ok((RequestFrame { bytes: writer.into_bytes(), gaps: Vec::new(), max_response: None }, correlation))
    }

    /// The connection's throttle state. Callers of [`send_frame`](Self::send_frame) must check it themselves.
    pub fn throttle(&self) -> &Throttle {
        &self.0.throttle
    }

    /// Allocates a correlation id for a [`RequestFrame`].
    pub fn next_correlation_id(&self) -> i32 {
        self.0.correlation.fetch_add(1, Ordering::Relaxed) & i32::MAX
    }

    /// The client id for the header of a [`RequestFrame`].
    pub fn client_id(&self) -> &str {
        &self.0.client_id
    }

    /// Sends a frame that has `correlation` in its header. Without `expects_response`, the future yields empty bytes
    /// once the frame is written to the stream.
    ///
    /// # Errors
    /// When the connection has closed.
    pub async fn send_frame(
        &self,
        frame: RequestFrame,
        correlation: i32,
        timeout: Duration,
        expects_response: bool,
    ) -> Result<PendingFrame, RpcError> {
        let (reply, receiver) = oneshot::channel();
        let command = Command { frame, correlation, timeout, expects_response, reply };
        self.0.commands.send(command).await.map_err(|_| self.closed_error())?;
        Ok(PendingFrame::new(receiver, self.clone()))
    }

    pub(crate) fn closed_error(&self) -> RpcError {
        RpcError::disconnected(&self.0.address, io::ErrorKind::NotConnected.into())
    }
}
