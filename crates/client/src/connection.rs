//! One connection to a broker. These types wrap those of `milena-rpc`, to return the client's errors and to keep that
//! crate out of the public API.

mod lazy;
#[cfg(test)]
mod tests;

use std::ops::RangeInclusive;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use milena_protocol::{ApiKey, Request};
use milena_rpc::{
    ConnectionConfig, Connector, NodeApiVersions, PendingResponse, RequestFrame, Response, SecuredConnector,
    TcpConnector, Throttle,
};
use tokio::task::JoinHandle;
use tracing::Instrument;

use crate::config::ClientConfig;
use crate::environment::Environment;
use crate::error::Error;
use crate::metrics::connection_metrics;
pub(crate) use lazy::LazyConnection;

/// The API versions and features that a broker reported during the handshake.
#[derive(Debug, Clone, Default)]
pub struct ApiVersions(Arc<NodeApiVersions>);

impl ApiVersions {
    /// The version ranges that the broker advertises, sorted by API key.
    pub fn iter(&self) -> impl Iterator<Item = (ApiKey, RangeInclusive<i16>)> {
        self.0.iter()
    }

    /// The finalized level of a feature, such as `transaction.version`, or 0 if there is none.
    pub fn feature(&self, name: &str) -> i16 {
        self.0.feature(name)
    }

    /// The highest version of an API within `required` that both the broker and the client support.
    ///
    /// # Errors
    /// [`Error::UnsupportedVersion`] when there is none.
    pub fn highest(&self, api: ApiKey, required: &RangeInclusive<i16>) -> Result<i16, Error> {
        self.0.highest(api, required).map_err(Error::from_rpc)
    }
}

/// A handle to a connection, which may have closed. Cheap to clone. The stream closes once the last handle is dropped
/// and no response is awaited.
#[derive(Debug, Clone)]
pub struct Connection {
    rpc: milena_rpc::Connection,
    versions: ApiVersions,
}

impl Connection {
    /// Connects, exchanges ApiVersions and starts the driver task. Each address of the host gets `setup_timeout` to
    /// accept the connection and respond.
    pub(crate) async fn open(
        environment: &Environment,
        host: &str,
        port: u16,
        config: &ClientConfig,
        setup_timeout: Duration,
    ) -> Result<(Self, JoinHandle<()>), Error> {
        let tcp = TcpConnector { send_buffer: config.send_buffer, receive_buffer: config.receive_buffer };
        let inner = environment.connector.as_deref().unwrap_or(&tcp);
        let connector: &dyn Connector = &SecuredConnector { inner, security: || Ok(environment.security.clone()) };
        let rpc_config = ConnectionConfig {
            client_id: &config.client_id,
            handshake_id: config.handshake_id.as_deref(),
            tries_older_versions: true,
            expected_node: None,
            setup_timeout,
            max_idle: config.connections_max_idle,
            max_response: config.max_response,
            max_throttle: config.request_timeout,
        };
        let metrics = || connection_metrics(&config.client_id);
        let opened = milena_rpc::Connection::open(connector, host, port, rpc_config, &metrics).await;
        let (rpc, driver) = opened.map_err(Error::from_rpc)?;
        let address = Arc::clone(rpc.address());
        tracing::debug!(%address, "connected");
        let span = tracing::debug_span!("connection", address = &*address);
        let driver = async move {
            let reason = driver.await;
            tracing::debug!(%address, error = %Error::from_rpc(reason), "connection closed");
        };
        let versions = ApiVersions(Arc::clone(rpc.versions()));
        Ok((Self { rpc, versions }, tokio::spawn(driver.instrument(span))))
    }

    /// The broker's address, as `host:port`.
    pub fn address(&self) -> &str {
        self.rpc.address()
    }

    /// The API versions that the broker supports.
    pub fn versions(&self) -> &ApiVersions {
        &self.versions
    }

    /// Whether the connection is to this host and port.
    pub(crate) fn is_to(&self, host: &str, port: u16) -> bool {
        self.rpc.is_to(host, port)
    }

    /// Whether the connection has closed.
    pub fn is_closed(&self) -> bool {
        self.rpc.is_closed()
    }

    /// Completes when the connection has closed.
    pub async fn closed(&self) {
        self.rpc.closed().await;
    }

    /// Sends a request in the given version. The returned future waits up to `timeout` for the response. If the broker
    /// has throttled the connection, sending waits until the throttle time has passed.
    ///
    /// # Errors
    /// When the request cannot be encoded in this version, or the connection has closed.
    pub async fn send<R: Request>(&self, request: &R, version: i16, timeout: Duration) -> Result<Pending<R>, Error> {
        self.rpc.send(request, version, timeout).await.map(Pending).map_err(Error::from_rpc)
    }

    /// Encodes a request for `exchange_frame`. Also returns its correlation id.
    pub(crate) fn encode<R: Request>(&self, request: &R, version: i16) -> Result<(RequestFrame, i32), Error> {
        self.rpc.encode(request, version).map_err(Error::from_rpc)
    }

    /// The connection's throttle state. Callers of `exchange_frame` must check it themselves.
    pub(crate) fn throttle(&self) -> &Throttle {
        self.rpc.throttle()
    }

    pub(crate) fn next_correlation_id(&self) -> i32 {
        self.rpc.next_correlation_id()
    }

    pub(crate) fn client_id(&self) -> &str {
        self.rpc.client_id()
    }

    /// Sends a frame that has `correlation` in its header, and returns the response frame. Without `expects_response`,
    /// it returns empty bytes once the frame is written to the socket.
    pub(crate) async fn exchange_frame(
        self,
        frame: RequestFrame,
        correlation: i32,
        timeout: Duration,
        expects_response: bool,
    ) -> Result<Bytes, Error> {
        let pending = self.rpc.send_frame(frame, correlation, timeout, expects_response).await;
        pending.map_err(Error::from_rpc)?.await.map_err(Error::from_rpc)
    }
}

/// A future for the response to a request. If it is dropped, the response is discarded on arrival.
#[derive(Debug)]
pub struct Pending<R>(PendingResponse<R>);

impl<R: Request> Future for Pending<R> {
    type Output = Result<Reply<R>, Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(cx).map_ok(Reply).map_err(Error::from_rpc)
    }
}

/// An undecoded response.
#[derive(Debug, Clone)]
pub struct Reply<R>(Response<R>);

impl<R: Request> Reply<R> {
    pub(crate) fn new(frame: Bytes, version: i16, throttle: Throttle) -> Self {
        Self(Response::new(frame, version, throttle))
    }

    /// The version that the request was sent in.
    pub fn version(&self) -> i16 {
        self.0.version()
    }

    /// The whole response frame, without its size prefix.
    pub fn frame(&self) -> &Bytes {
        self.0.frame()
    }

    /// Decodes the response, which borrows from the frame. If the response has a throttle time, later requests on its
    /// connection wait for it.
    ///
    /// # Errors
    /// [`Error::Malformed`].
    pub fn decode(&self) -> Result<R::Response<'_>, Error> {
        self.0.decode().map_err(Error::from_rpc)
    }
}

/// Decodes a response frame.
pub(crate) fn decode<R: Request>(frame: &[u8], version: i16) -> Result<R::Response<'_>, Error> {
    milena_rpc::decode_response::<R>(frame, version).map_err(Error::from_rpc)
}
