//! One connection to a broker: a shared handle, and the task (`driver`) that owns the stream. Requests are pipelined,
//! and responses arrive in request order.

mod driver;
mod frames;
mod handshake;
mod kept;
mod throttle;

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::marker::PhantomData;
use std::ops::RangeInclusive;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use milena_protocol::framing::decode_response_header;
use milena_protocol::{ApiKey, Message, Request, Writer, api_info};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout};
use tracing::Instrument;

use crate::config::ClientConfig;
use crate::error::Error;
use crate::metrics::ConnectionMetrics;
use crate::race::{CONNECT_DELAY, first_success};
use crate::transport::{Transport, Transports};
use driver::{Command, Driver};
pub(crate) use kept::KeptConnection;
pub(crate) use throttle::Throttle;

/// Capacity of the request queue to the driver task. Senders wait when it is full.
const QUEUE: usize = 64;

/// The API versions and features that a broker reported during the handshake.
#[derive(Debug, Clone, Default)]
pub struct ApiVersions {
    /// Versions by API key.
    pub(crate) apis: BTreeMap<ApiKey, RangeInclusive<i16>>,
    /// The finalized feature levels.
    pub(crate) finalized: BTreeMap<String, i16>,
}

impl ApiVersions {
    /// The version ranges that the broker advertises, sorted by API key.
    pub fn iter(&self) -> impl Iterator<Item = (ApiKey, RangeInclusive<i16>)> {
        self.apis.iter().map(|(key, versions)| (*key, versions.clone()))
    }

    /// The finalized level of a feature, such as `transaction.version`, or 0 if there is none.
    pub fn feature(&self, name: &str) -> i16 {
        self.finalized.get(name).copied().unwrap_or(0)
    }

    /// The highest version of an API within `wanted` that both the broker and the client support.
    ///
    /// # Errors
    /// [`Error::UnsupportedVersion`] when there is none.
    pub fn highest(&self, api: ApiKey, wanted: &RangeInclusive<i16>) -> Result<i16, Error> {
        let served = self.apis.get(&api);
        let known = api_info(api).map(|info| (info.min, info.stable_max()));
        let common = served.zip(known).and_then(|(served, (min, max))| {
            let version = (*served.end()).min(max).min(*wanted.end());
            (version >= min && version >= *served.start() && version >= *wanted.start()).then_some(version)
        });
        common.ok_or_else(|| Error::UnsupportedVersion { api, wanted: wanted.clone(), served: served.cloned() })
    }
}

/// An encoded request, with separate buffers to splice in when it is written.
#[derive(Debug)]
pub(crate) struct Frame {
    /// The encoded request without the bytes in `gaps`.
    pub(crate) bytes: Vec<u8>,
    /// Buffers to insert, each with its position in `bytes`, in ascending order.
    pub(crate) gaps: Vec<(usize, Bytes)>,
}

/// A handle to a connection, which may have closed. Cheap to clone. The stream closes once the last handle is dropped
/// and no response is awaited.
#[derive(Debug, Clone)]
pub struct Connection(Arc<Shared>);

#[cfg(test)]
mod tests;

#[derive(Debug)]
struct Shared {
    address: Arc<str>,
    client_id: String,
    versions: ApiVersions,
    correlation: AtomicI32,
    commands: mpsc::Sender<Command>,
    throttle: Throttle,
}

impl Connection {
    /// Connects, exchanges ApiVersions and starts the driver task. Each address of the host gets `setup_timeout` to
    /// accept the connection and respond.
    pub(crate) async fn open(
        transports: &dyn Transports,
        host: &str,
        port: u16,
        config: &ClientConfig,
        setup_timeout: Duration,
    ) -> Result<(Self, JoinHandle<()>), Error> {
        let address: Arc<str> = format!("{host}:{port}").into();
        let resolved = timeout(setup_timeout, transports.resolve(host)).await;
        let resolved = resolved.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let resolved = resolved.map_err(|error| Error::connect(&address, error))?;
        let attempts =
            resolved.iter().map(|ip| set_up(transports, (ip, port), &address, config, setup_timeout)).collect();
        let (_, (stream, versions)) = first_success(attempts, CONNECT_DELAY).await?;
        tracing::debug!(%address, "connected");
        let (commands, queue) = mpsc::channel(QUEUE);
        let metrics = ConnectionMetrics::new(&config.client_id);
        let throttle = Throttle::new(config.request_timeout, metrics.throttle_time_ms.clone());
        let driver = Driver::new(stream, Arc::clone(&address), queue, config, metrics);
        let span = tracing::debug_span!("connection", address = &*address);
        let task = tokio::spawn(driver.run().instrument(span));
        let client_id = config.client_id.clone();
        let shared = Shared { address, client_id, versions, correlation: AtomicI32::new(0), commands, throttle };
        Ok((Self(Arc::new(shared)), task))
    }

    /// The broker's address, as `host:port`.
    pub fn address(&self) -> &str {
        &self.0.address
    }

    /// The API versions that the broker supports.
    pub fn versions(&self) -> &ApiVersions {
        &self.0.versions
    }

    /// Whether the connection is to this host and port.
    pub(crate) fn is_to(&self, host: &str, port: u16) -> bool {
        let rest = self.0.address.strip_prefix(host).and_then(|rest| rest.strip_prefix(':'));
        rest.and_then(|rest| rest.parse().ok()) == Some(port)
    }

    /// Whether the connection has closed.
    pub fn is_closed(&self) -> bool {
        self.0.commands.is_closed()
    }

    /// Sends a request in the given version. The returned future waits up to `timeout` for the response. If the broker
    /// has throttled the connection, sending waits until the throttle time has passed.
    ///
    /// # Errors
    /// When the request cannot be encoded in this version, or the connection has closed.
    pub async fn send<R: Request>(&self, request: &R, version: i16, timeout: Duration) -> Result<Pending<R>, Error> {
        while let Some(until) = self.0.throttle.until(Instant::now()) {
            sleep_until(until).await;
        }
        let mut writer = Writer::new();
        let correlation = self.correlation();
        request.encode_request(&mut writer, correlation, Some(&self.0.client_id), version)?;
        let frame = Frame { bytes: writer.into_bytes(), gaps: Vec::new() };
        let answer = self.send_frame(frame, correlation, timeout, true).await?;
        Ok(Pending { answer, version, request: PhantomData })
    }

    /// The connection's throttle state. Callers of `send_frame` must check it themselves.
    pub(crate) fn throttle(&self) -> &Throttle {
        &self.0.throttle
    }

    /// Allocates the next correlation id.
    pub(crate) fn correlation(&self) -> i32 {
        self.0.correlation.fetch_add(1, Ordering::Relaxed) & i32::MAX
    }

    pub(crate) fn client_id(&self) -> &str {
        &self.0.client_id
    }

    /// Sends a frame that has `correlation` in its header. If `answered` is false, no response is expected, and the
    /// future yields empty bytes once the frame is written to the socket.
    pub(crate) async fn send_frame(
        &self,
        frame: Frame,
        correlation: i32,
        timeout: Duration,
        answered: bool,
    ) -> Result<Answer, Error> {
        let (reply, receiver) = oneshot::channel();
        let command = Command { frame, correlation, timeout, answered, reply };
        self.0.commands.send(command).await.map_err(|_| self.lost())?;
        Ok(Answer { receiver, connection: self.clone() })
    }

    fn lost(&self) -> Error {
        Error::disconnected(&self.0.address, io::ErrorKind::NotConnected.into())
    }
}

/// Opens a stream to one IP address of `address` and exchanges ApiVersions on it.
async fn set_up(
    transports: &dyn Transports,
    (ip, port): (&str, u16),
    address: &Arc<str>,
    config: &ClientConfig,
    within: Duration,
) -> Result<(Box<dyn Transport>, ApiVersions), Error> {
    let attempt = async {
        let mut stream = transports.open(ip, port, config).await.map_err(|error| Error::connect(address, error))?;
        let versions = handshake::learn_versions(&mut *stream, address, config).await?;
        Ok((stream, versions))
    };
    timeout(within, attempt).await.unwrap_or_else(|_| Err(Error::connect(address, io::ErrorKind::TimedOut.into())))
}

/// A future for a response frame.
#[derive(Debug)]
pub(crate) struct Answer {
    receiver: oneshot::Receiver<Result<Bytes, Error>>,
    connection: Connection,
}

impl Future for Answer {
    type Output = Result<Bytes, Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.receiver).poll(cx).map(|answer| answer.unwrap_or_else(|_| Err(self.connection.lost())))
    }
}

/// A future for the response to a request. If it is dropped, the response is discarded on arrival.
#[derive(Debug)]
pub struct Pending<R> {
    answer: Answer,
    version: i16,
    request: PhantomData<fn() -> R>,
}

impl<R: Request> Future for Pending<R> {
    type Output = Result<Reply<R>, Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let version = self.version;
        let frame = ready!(Pin::new(&mut self.answer).poll(cx))?;
        let throttle = self.answer.connection.throttle().clone();
        Poll::Ready(Ok(Reply { frame, version, throttle, request: PhantomData }))
    }
}

/// An undecoded response.
#[derive(Debug, Clone)]
pub struct Reply<R> {
    frame: Bytes,
    version: i16,
    throttle: Throttle,
    request: PhantomData<fn() -> R>,
}

impl<R: Request> Reply<R> {
    /// The version that the request was sent in.
    pub fn version(&self) -> i16 {
        self.version
    }

    /// The whole response frame, without its size prefix.
    pub fn frame(&self) -> &Bytes {
        &self.frame
    }

    /// Decodes the response, which borrows from the frame. If the response has a throttle time, later requests on its
    /// connection wait for it.
    ///
    /// # Errors
    /// [`Error::Malformed`].
    pub fn decode(&self) -> Result<R::Response<'_>, Error> {
        let response = decode::<R>(&self.frame, self.version)?;
        self.throttle.note(&response);
        Ok(response)
    }
}

/// Decodes a response frame.
pub(crate) fn decode<R: Request>(frame: &[u8], version: i16) -> Result<R::Response<'_>, Error> {
    let malformed = |source| Error::Malformed { what: <R::Response<'_> as Message<'_>>::NAME, source };
    let (_, mut body) = decode_response_header(frame, R::KEY, version).map_err(malformed)?;
    Message::decode(&mut body, version).map_err(malformed)
}
