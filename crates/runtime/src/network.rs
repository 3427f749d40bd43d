//! The interface of a simulated network. A node without one uses the operating system's sockets.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

/// A simulated network, as one node sees it.
pub trait Network: Send + Sync {
    /// Listens on a port of this node. Port 0 picks a free one.
    fn listen(&self, port: u16) -> io::Result<Box<dyn SimListener>>;
}

/// The next connection of a [`SimListener`], with its remote address.
pub type Accepting<'a> = Pin<Box<dyn Future<Output = io::Result<(Box<dyn SimStream>, SocketAddr)>> + 'a>>;

/// A listening socket of a [`Network`].
pub trait SimListener: Send + Sync {
    /// The bound address.
    fn local_addr(&self) -> io::Result<SocketAddr>;

    /// Waits for the next connection.
    fn accept(&self) -> Accepting<'_>;
}

/// An accepted connection of a [`Network`], with the readiness interface of a non-blocking socket.
pub trait SimStream: Send {
    /// The local address.
    fn local_addr(&self) -> io::Result<SocketAddr>;

    /// Waits for data or the end of the stream.
    fn poll_readable(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>>;

    /// Reads once. Returns 0 at the end of the stream, and `WouldBlock` if there is no data.
    fn try_read(&mut self, buffer: &mut [u8]) -> io::Result<usize>;

    /// Waits for space in the send buffer.
    fn poll_writable(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>>;

    /// Writes a prefix of `bytes`. Returns `WouldBlock` if the send buffer is full.
    fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize>;
}
