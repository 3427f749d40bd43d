//! Accounts for the memory of connections, request bodies and responses.

use std::cell::{Cell, RefCell};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use milena_memory::Lease;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A connection's task, and hyper's first buffers.
pub(crate) const CONNECTION_BYTES: usize = 24 << 10;
/// The state of TLS, and a record in each direction.
pub(crate) const TLS_BYTES: usize = 40 << 10;
/// A body of this size is part of [`CONNECTION_BYTES`].
pub(crate) const INCLUDED_BYTES: usize = 4 << 10;
/// Limits the request line with the headers. hyper's read buffer can grow to twice that, and never shrinks.
pub(crate) const MAX_BUFFER_BYTES: usize = 64 << 10;
/// A longer read shows that the buffer has grown.
const MAX_FIRST_READ_BYTES: usize = 16 << 10;
const MAX_SMALL_BODY_BYTES: usize = 64 << 10;
/// One such part of the share is kept for small bodies, so that large ones cannot fail them.
const SMALL_BODIES_DIVISOR: usize = 16;

/// Whether the lease of a body could grow to `bytes` now.
pub(crate) fn has_space(body: &Lease, bytes: usize) -> bool {
    let share = body.share();
    let kept = if bytes > MAX_SMALL_BODY_BYTES { share.limit() / SMALL_BODIES_DIVISOR } else { 0 };
    bytes <= body.bytes().max(INCLUDED_BYTES) || bytes - body.bytes() + kept <= share.free()
}

/// Resizes the lease of a body, and returns whether it could.
pub(crate) fn resize(body: &mut Lease, bytes: usize) -> bool {
    has_space(body, bytes) && body.try_resize(if bytes > INCLUDED_BYTES { bytes } else { 0 }).is_ok()
}

/// Bytes that keep `lease` until they are sent.
pub fn hold(bytes: impl Into<Bytes>, lease: impl Send + 'static) -> Bytes {
    struct Held<L> {
        bytes: Bytes,
        _lease: L,
    }
    impl<L> AsRef<[u8]> for Held<L> {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }

    Bytes::from_owner(Held { bytes: bytes.into(), _lease: lease })
}

/// The memory of one connection.
pub(crate) struct Buffers {
    lease: RefCell<Lease>,
    has_grown: Cell<bool>,
}

impl Buffers {
    pub(crate) fn new(lease: Lease) -> Self {
        Self { lease: lease.into(), has_grown: Cell::new(false) }
    }

    /// Leases the largest read buffer, and returns whether it could.
    pub(crate) fn grow(&self) -> bool {
        if !self.has_grown.get() {
            let mut lease = self.lease.borrow_mut();
            let bytes = lease.bytes() + 2 * MAX_BUFFER_BYTES;
            self.has_grown.set(lease.try_resize(bytes).is_ok());
        }
        self.has_grown.get()
    }

    /// Whether the connection should close after its response, so that idle buffers leave half of the share to bodies.
    pub(crate) fn is_costly(&self) -> bool {
        let lease = self.lease.borrow();
        self.has_grown.get() && lease.share().free() < lease.share().limit() / 2
    }
}

/// A trait object, so that hyper is compiled once for both kinds of stream.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

/// Fails a read into a buffer that has grown without a lease, as long headers or pipelined requests can make it.
pub(crate) struct Metered<'c> {
    pub(crate) stream: Box<dyn Stream>,
    pub(crate) buffers: &'c Buffers,
}

impl AsyncRead for Metered<'_> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if into.remaining() > MAX_FIRST_READ_BYTES && !self.buffers.grow() {
            return Poll::Ready(Err(io::ErrorKind::OutOfMemory.into()));
        }
        Pin::new(&mut self.stream).poll_read(context, into)
    }
}

impl AsyncWrite for Metered<'_> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
