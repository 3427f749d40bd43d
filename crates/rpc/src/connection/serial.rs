//! A connection with one request in flight. Its caller does the I/O, so a request needs no queue and no allocation.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::BytesMut;
use futures_util::future::BoxFuture;
use milena_protocol::{Request, Writer};
use tokio::time::{Instant, Sleep, sleep};

use super::driver::BAD_CORRELATION_ID;
use super::frames::FrameReader;
use super::sasl::SaslSession;
use super::{ConnectionConfig, handshake};
use crate::error::RpcError;
use crate::transport::{Connector, Transport};
use crate::versions::NodeApiVersions;

/// The capacity that the request buffer keeps between requests.
const MAX_KEPT_REQUEST_BYTES: usize = 64 << 10;

/// It must be dropped if an exchange fails or is cancelled.
pub(crate) struct SerialConnection {
    stream: Box<dyn Transport>,
    address: Arc<str>,
    versions: Arc<NodeApiVersions>,
    sasl: Option<SaslSession>,
    /// The current request, with its size prefix.
    request: Writer,
    /// The correlation id in its header.
    correlation: i32,
    /// How many of its bytes are written; `None` once they are flushed.
    written: Option<usize>,
    /// When it began.
    started: Instant,
    frames: FrameReader,
    request_timeout: Duration,
    /// Extra time for a response that has begun.
    transfer_time: Duration,
    max_idle: Duration,
    /// Fires no later than the request's deadline. It is reset only when it fires, and not for each request.
    timer: Pin<Box<Sleep>>,
}

impl SerialConnection {
    pub(crate) async fn open(
        connector: &dyn Connector,
        host: &str,
        port: u16,
        config: ConnectionConfig<'_>,
        request_timeout: Duration,
        transfer_time: Duration,
    ) -> Result<Self, RpcError> {
        let address: Arc<str> = format!("{host}:{port}").into();
        let (stream, versions, sasl) = handshake::connect(connector, (host, port), &address, config).await?;
        Ok(Self {
            stream,
            address,
            versions: Arc::new(versions),
            sasl,
            request: Writer::new(),
            correlation: -1,
            written: None,
            started: Instant::now(),
            frames: FrameReader::new(config.max_response),
            request_timeout,
            transfer_time,
            max_idle: config.max_idle,
            timer: Box::pin(sleep(request_timeout)),
        })
    }

    pub(crate) fn versions(&self) -> &Arc<NodeApiVersions> {
        &self.versions
    }

    /// Begins the next request. Returns false if the connection was idle for too long, or the node has closed it.
    pub(crate) fn reuse(&mut self, cx: &mut Context<'_>) -> bool {
        let previous = std::mem::replace(&mut self.started, Instant::now());
        self.started - previous < self.max_idle
            && self.frames.is_empty()
            && self.frames.poll_read(&mut *self.stream, cx).is_pending()
    }

    /// Sets the request of the next exchange.
    pub(crate) fn encode<R: Request>(&mut self, request: &R, client_id: &str, version: i16) -> Result<(), RpcError> {
        self.correlation = self.correlation.wrapping_add(1) & i32::MAX;
        self.request.buf.clear();
        Ok(request.encode_request(&mut self.request, self.correlation, Some(client_id), version)?)
    }

    /// Like [`encode`](Self::encode), for an encoded request without a size prefix.
    pub(crate) fn set_frame(&mut self, mut frame: Vec<u8>) {
        self.correlation = i32::from_be_bytes(*frame[4..].first_chunk().expect("a request has a header"));
        self.request.buf.clear();
        self.request.i32(i32::try_from(frame.len()).expect("a request is smaller than 2 GiB"));
        self.request.buf.append(&mut frame);
    }

    /// Sends the request, and returns the response without its size prefix.
    pub(crate) async fn exchange(&mut self) -> Result<BytesMut, RpcError> {
        if let Some(renewal) = self.renew_session() {
            renewal.await?;
        }
        self.written = Some(0);
        poll_fn(|cx| self.poll_exchange(cx)).await
    }

    /// Authenticates again if that is due. The time for it does not count towards the request's timeout.
    fn renew_session(&mut self) -> Option<BoxFuture<'_, Result<(), RpcError>>> {
        let Self { sasl, stream, address, started, .. } = self;
        let sasl = sasl.as_mut().filter(|sasl| sasl.is_due())?;
        Some(Box::pin(async move {
            sasl.authenticate(&mut **stream, address).await?;
            *started = Instant::now();
            Ok(())
        }))
    }

    fn poll_exchange(&mut self, cx: &mut Context<'_>) -> Poll<Result<BytesMut, RpcError>> {
        if let Poll::Ready(response) = self.poll_response(cx) {
            return Poll::Ready(response.map_err(|error| RpcError::disconnected(&self.address, error)));
        }
        loop {
            ready!(self.timer.as_mut().poll(cx));
            let after = self.request_timeout + if self.frames.is_empty() { Duration::ZERO } else { self.transfer_time };
            let deadline = self.started + after;
            if deadline <= self.timer.deadline() {
                let address = Arc::clone(&self.address);
                return Poll::Ready(Err(RpcError::Timeout { address, after }));
            }
            // The next request may be due before this one.
            self.timer.as_mut().reset(deadline.min(Instant::now() + self.request_timeout));
        }
    }

    fn poll_response(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<BytesMut>> {
        ready!(self.poll_write(cx))?;
        loop {
            ready!(self.frames.poll_read(&mut *self.stream, cx))?;
            if let Some(frame) = self.frames.next_mut().map_err(io::Error::other)? {
                let matches = frame.starts_with(&self.correlation.to_be_bytes());
                return Poll::Ready(if matches { Ok(frame) } else { Err(io::Error::other(BAD_CORRELATION_ID)) });
            }
        }
    }

    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(written) = &mut self.written else { return Poll::Ready(Ok(())) };
        while *written < self.request.buf.len() {
            match ready!(Pin::new(&mut *self.stream).poll_write(cx, &self.request.buf[*written..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => *written += bytes,
            }
        }
        ready!(Pin::new(&mut *self.stream).poll_flush(cx))?;
        self.written = None;
        self.request.buf.clear();
        self.request.buf.shrink_to(MAX_KEPT_REQUEST_BYTES);
        Poll::Ready(Ok(()))
    }
}
