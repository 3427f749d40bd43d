//! Futures for responses, and their decoding.

use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use milena_protocol::framing::decode_response_header;
use milena_protocol::{Message, Request};
use tokio::sync::oneshot;

use super::Connection;
use crate::error::RpcError;
use crate::throttle::Throttle;

/// A future for a response frame. If it is dropped, the response is discarded on arrival.
#[derive(Debug)]
pub struct PendingFrame {
    receiver: oneshot::Receiver<Result<Bytes, RpcError>>,
    connection: Connection,
}

impl PendingFrame {
    pub(crate) fn new(receiver: oneshot::Receiver<Result<Bytes, RpcError>>, connection: Connection) -> Self {
        Self { receiver, connection }
    }
}

impl Future for PendingFrame {
    type Output = Result<Bytes, RpcError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.receiver).poll(cx).map(|frame| frame.unwrap_or_else(|_| Err(self.connection.closed_error())))
    }
}

/// A future for the response to a request. If it is dropped, the response is discarded on arrival.
#[derive(Debug)]
pub struct PendingResponse<R> {
    frame: PendingFrame,
    version: i16,
    request: PhantomData<fn() -> R>,
}

impl<R> PendingResponse<R> {
    pub(crate) fn new(frame: PendingFrame, version: i16) -> Self {
        Self { frame, version, request: PhantomData }
    }
}

impl<R: Request> Future for PendingResponse<R> {
    type Output = Result<Response<R>, RpcError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let frame = ready!(Pin::new(&mut self.frame).poll(cx))?;
        let throttle = self.frame.connection.throttle().clone();
        Poll::Ready(Ok(Response::new(frame, self.version, throttle)))
    }
}

/// An undecoded response.
#[derive(Debug, Clone)]
pub struct Response<R> {
    frame: Bytes,
    version: i16,
    throttle: Throttle,
    request: PhantomData<fn() -> R>,
}

impl<R: Request> Response<R> {
    /// The response in `frame` to a request of this version. `throttle` is that of its connection.
    pub fn new(frame: Bytes, version: i16, throttle: Throttle) -> Self {
        Self { frame, version, throttle, request: PhantomData }
    }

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
    /// [`RpcError::Decode`].
    pub fn decode(&self) -> Result<R::Response<'_>, RpcError> {
        let response = decode_response::<R>(&self.frame, self.version)?;
        self.throttle.record(&response);
        Ok(response)
    }
}

/// Decodes a response frame.
///
/// # Errors
/// [`RpcError::Decode`].
pub fn decode_response<R: Request>(frame: &[u8], version: i16) -> Result<R::Response<'_>, RpcError> {
    let malformed = |source| RpcError::Decode { message: <R::Response<'_> as Message<'_>>::NAME, source };
    let (_, mut body) = decode_response_header(frame, R::KEY, version).map_err(malformed)?;
    Message::decode(&mut body, version).map_err(malformed)
}
