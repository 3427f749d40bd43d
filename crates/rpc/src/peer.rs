//! A connection to another node of the cluster, for a caller that sends one request at a time.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use metrics::Histogram;
use milena_protocol::{ErrorCode, Message, Request};
use tokio::time::Instant;

use crate::connection::response::Response;
use crate::connection::serial::SerialConnection;
use crate::connection::{ConnectionConfig, ExpectedNode};
use crate::error::RpcError;
use crate::throttle::Throttle;
use crate::transport::Connector;
use crate::versions::NodeApiVersions;

/// Kafka's default `socket.connection.setup.timeout.ms`.
const MAX_SETUP_TIMEOUT: Duration = Duration::from_secs(10);
/// Below the default `connections.max.idle.ms`, so that the other side does not close a connection as it is reused.
const MAX_IDLE: Duration = Duration::from_secs(9 * 60);
/// How long a connection may return nothing but errors. Those of an election or a metadata change end sooner.
const MAX_FAILING: Duration = Duration::from_secs(1);

/// Connects on demand, and does its I/O while a call is awaited, so it needs no task. It does not retry. Cancelling a
/// call closes the connection.
pub struct Peer {
    connector: Arc<dyn Connector>,
    client_id: String,
    request_timeout: Duration,
    transfer_time: Duration,
    max_response: usize,
    tries_older_versions: bool,
    expected_node: Option<ExpectedNode>,
    /// Nodes do not throttle each other, so nothing waits for it.
    throttle: Throttle,
    /// A call takes it, and puts it back unless the exchange fails.
    open: Option<Box<OpenConnection>>,
}

struct OpenConnection {
    connection: SerialConnection,
    host: String,
    port: u16,
    /// The time of the first error since the last success.
    failing_since: Option<Instant>,
}

impl Peer {
    /// A peer that is not connected yet. A request that takes longer than `request_timeout` closes the connection.
    pub fn new(connector: Arc<dyn Connector>, client_id: String, request_timeout: Duration) -> Self {
        let throttle = Throttle::new(Duration::ZERO, Histogram::noop());
        // A Fetch response has at least one batch, whatever its size. Memory is allocated as the bytes arrive.
        Self {
            connector,
            client_id,
            request_timeout,
            transfer_time: Duration::ZERO,
            max_response: i32::MAX as usize,
            tries_older_versions: false,
            expected_node: None,
            throttle,
            open: None,
        }
    }

    /// Limits the size of a response, for a node of another cluster.
    #[must_use]
    pub fn with_max_response(self, bytes: usize) -> Self {
        Self { max_response: bytes, ..self }
    }

    /// Sets [`ConnectionConfig::tries_older_versions`], for a node of another cluster.
    #[must_use]
    pub fn with_older_versions(self) -> Self {
        Self { tries_older_versions: true, ..self }
    }

    /// Gives a response that has begun this much longer than the request timeout, for a slow link.
    #[must_use]
    pub fn with_transfer_time(self, transfer_time: Duration) -> Self {
        Self { transfer_time, ..self }
    }

    /// Connects only to the node with this id.
    #[must_use]
    pub fn with_node_id(self, id: i32) -> Self {
        Self { expected_node: Some(ExpectedNode::Always(id)), ..self }
    }

    /// Sets the node that new connections are meant for.
    pub fn set_expected_node(&mut self, node: Option<ExpectedNode>) {
        self.expected_node = node;
    }

    /// Connects unless the connection to this address is open, and returns the node's API versions.
    ///
    /// # Errors
    /// The errors of [`Connection::open`](crate::Connection::open).
    pub async fn connect(&mut self, host: &str, port: u16) -> Result<Arc<NodeApiVersions>, RpcError> {
        let open = self.take_or_open(host, port).await?;
        Ok(Arc::clone(self.open.insert(open).connection.versions()))
    }

    /// Sends a request in the highest version up to `max_version` that the node supports.
    ///
    /// # Errors
    /// When there is no such version, or no response.
    pub async fn call<R: Request>(
        &mut self,
        host: &str,
        port: u16,
        request: &R,
        max_version: i16,
    ) -> Result<Response<R>, RpcError> {
        let mut open = self.take_or_open(host, port).await?;
        let version = open.connection.versions().highest(R::KEY, &(0..=max_version));
        match version.and_then(|version| open.connection.encode(request, &self.client_id, version).map(|()| version)) {
            Ok(version) => {
                let frame = open.connection.exchange().await?;
                self.open = Some(open);
                Ok(Response::new(frame.freeze(), version, self.throttle.clone()))
            }
            Err(error) => {
                self.open = Some(open);
                self.note_outcome(false);
                Err(error)
            }
        }
    }

    /// Sends an encoded request with its header. Neither it nor the response has a size prefix.
    ///
    /// # Errors
    /// When there is no response.
    ///
    /// # Panics
    /// If the frame is shorter than a header, or longer than a size prefix allows.
    pub async fn call_frame(&mut self, host: &str, port: u16, frame: Vec<u8>) -> Result<Bytes, RpcError> {
        let mut open = self.take_or_open(host, port).await?;
        open.connection.set_frame(frame);
        let response = open.connection.exchange().await?;
        self.open = Some(open);
        Ok(response.freeze())
    }

    /// Sends a request in this version on the open connection, and returns a response frame that may be changed in place.
    /// It never reconnects, so the node is still the one that the caller has checked.
    ///
    /// # Errors
    /// When there is no connection, or no response.
    pub async fn call_connected<R: Request>(&mut self, request: &R, version: i16) -> Result<BytesMut, RpcError> {
        let mut open = self.open.take().ok_or(ErrorCode::NETWORK_EXCEPTION)?;
        if !poll_fn(|cx| Poll::Ready(open.connection.reuse(cx))).await {
            return Err(ErrorCode::NETWORK_EXCEPTION.into());
        }
        open.connection.encode(request, &self.client_id, version)?;
        let frame = open.connection.exchange().await?;
        self.open = Some(open);
        Ok(frame)
    }

    /// Records whether the last request succeeded. A connection on which errors persist is closed, so that the name is
    /// resolved again: it may have led to another node.
    #[inline]
    pub fn note_outcome(&mut self, is_success: bool) {
        let Some(open) = &mut self.open else { return };
        if is_success {
            open.failing_since = None;
        } else if open.failing_since.get_or_insert_with(Instant::now).elapsed() >= MAX_FAILING {
            self.close();
        }
    }

    /// [`note_outcome`](Self::note_outcome) for a response, which is a success if it has no error code at any level.
    pub fn note_response<'r>(&mut self, response: &impl Message<'r>) {
        let mut is_success = true;
        response.for_each_error_code(&mut |code| is_success &= code == ErrorCode::NONE.0);
        self.note_outcome(is_success);
    }

    /// Closes the connection.
    pub fn close(&mut self) {
        self.open = None;
    }

    async fn take_or_open(&mut self, host: &str, port: u16) -> Result<Box<OpenConnection>, RpcError> {
        if let Some(mut open) = self.open.take().filter(|open| open.host == host && open.port == port)
            && poll_fn(|cx| Poll::Ready(open.connection.reuse(cx))).await
        {
            return Ok(open);
        }
        self.open(host, port).await
    }

    /// Boxed, so that the handshake is not compiled again in every crate that awaits a call.
    fn open<'a>(&'a self, host: &'a str, port: u16) -> BoxFuture<'a, Result<Box<OpenConnection>, RpcError>> {
        let config = ConnectionConfig {
            client_id: &self.client_id,
            handshake_id: None,
            tries_older_versions: self.tries_older_versions,
            expected_node: self.expected_node,
            setup_timeout: self.request_timeout.min(MAX_SETUP_TIMEOUT),
            max_idle: MAX_IDLE,
            max_response: self.max_response,
            max_throttle: Duration::ZERO,
        };
        let connector = &*self.connector;
        let Self { request_timeout, transfer_time, .. } = *self;
        Box::pin(async move {
            let connection =
                SerialConnection::open(connector, host, port, config, request_timeout, transfer_time).await?;
            Ok(Box::new(OpenConnection { connection, host: host.to_owned(), port, failing_since: None }))
        })
    }
}
