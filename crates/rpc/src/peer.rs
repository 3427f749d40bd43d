//! A connection to another node of the cluster, for a caller that sends one request at a time.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use milena_protocol::{ErrorCode, Message, Request};
use tokio::task::unconstrained;
use tokio::time::Instant;

use crate::connection::response::Response;
use crate::connection::{Connection, ConnectionConfig, RequestFrame};
use crate::error::RpcError;
use crate::metrics::ConnectionMetrics;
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
    open: Option<OpenConnection>,
}

struct OpenConnection {
    connection: Connection,
    driver: BoxFuture<'static, RpcError>,
    /// The time of the first error since the last success.
    failing_since: Option<Instant>,
}

impl Peer {
    /// A peer that is not connected yet. A request that takes longer than `request_timeout` closes the connection.
    pub fn new(connector: Arc<dyn Connector>, client_id: String, request_timeout: Duration) -> Self {
        Self { connector, client_id, request_timeout, open: None }
    }

    /// Connects unless the connection to this address is open, and returns the node's API versions.
    ///
    /// # Errors
    /// Those of [`Connection::open`].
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
        let timeout = self.request_timeout;
        self.exchange(host, port, async |connection| {
            let version = connection.versions().highest(R::KEY, &(0..=max_version))?;
            connection.send(request, version, timeout).await?.await
        })
        .await
    }

    /// Sends an encoded request with its header. Neither it nor the response has a size prefix.
    ///
    /// # Errors
    /// When there is no response.
    ///
    /// # Panics
    /// If the frame is shorter than a header, or longer than a size prefix allows.
    pub async fn call_frame(&mut self, host: &str, port: u16, frame: Vec<u8>) -> Result<Bytes, RpcError> {
        let correlation = i32::from_be_bytes(*frame[4..].first_chunk().expect("a request has a header"));
        let size = i32::try_from(frame.len()).expect("a request is smaller than 2 GiB").to_be_bytes();
        let frame = RequestFrame { bytes: size.to_vec(), gaps: vec![(size.len(), frame.into())] };
        let timeout = self.request_timeout;
        self.exchange(host, port, async |connection| {
            connection.send_frame(frame, correlation, timeout, true).await?.await
        })
        .await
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

    async fn exchange<T>(
        &mut self,
        host: &str,
        port: u16,
        exchange: impl AsyncFnOnce(&Connection) -> Result<T, RpcError>,
    ) -> Result<T, RpcError> {
        let mut open = self.take_or_open(host, port).await?;
        let mut is_closed = false;
        let result = {
            // Only the driver makes the response progress, so it needs no waker. Waking the own task costs system calls.
            let mut response = pin!(unconstrained(exchange(&open.connection)));
            poll_fn(|cx| {
                if let Poll::Ready(result) = poll_now(response.as_mut()) {
                    return Poll::Ready(result);
                }
                let closed = open.driver.as_mut().poll(cx);
                is_closed = closed.is_ready();
                match (poll_now(response.as_mut()), closed) {
                    (Poll::Pending, Poll::Ready(error)) => Poll::Ready(Err(error)),
                    (result, _) => result,
                }
            })
            .await
        };
        self.open = (!is_closed).then_some(open);
        if result.is_err() {
            self.note_outcome(false);
        }
        result
    }

    async fn take_or_open(&mut self, host: &str, port: u16) -> Result<OpenConnection, RpcError> {
        if let Some(mut open) = self.open.take().filter(|open| open.connection.is_to(host, port)) {
            // Nothing has polled the driver since the last call, and the node may have closed the connection.
            if poll_now(open.driver.as_mut()).is_pending() {
                return Ok(open);
            }
        }
        self.open(host, port).await
    }

    /// Boxed, so that the handshake and the driver are not compiled again in every crate that awaits a call.
    fn open<'a>(&'a self, host: &'a str, port: u16) -> BoxFuture<'a, Result<OpenConnection, RpcError>> {
        let config = ConnectionConfig {
            client_id: &self.client_id,
            setup_timeout: self.request_timeout.min(MAX_SETUP_TIMEOUT),
            max_idle: MAX_IDLE,
            // A Fetch response has at least one batch, whatever its size. Memory is allocated as the bytes arrive.
            max_response: i32::MAX as usize,
            max_throttle: Duration::ZERO,
        };
        let connector = &*self.connector;
        Box::pin(async move {
            let (connection, driver) =
                Connection::open(connector, host, port, config, &ConnectionMetrics::noop).await?;
            Ok(OpenConnection { connection, driver: Box::pin(driver), failing_since: None })
        })
    }
}

fn poll_now<F: Future + ?Sized>(future: Pin<&mut F>) -> Poll<F::Output> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}
