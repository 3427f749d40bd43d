//! One connection's socket. All reading and sending of bytes and file ranges happens here.

mod tls;

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::task::{Context, Poll};

use milena_io::{File, platform};
use milena_runtime::SimStream;
use rustix::net::RecvFlags;
use tokio::io::Interest;
use tokio::net::TcpStream;

use crate::spare;
pub(crate) use tls::{CHUNK_BYTES as TLS_CHUNK_BYTES, TlsStream};

/// Maximum bytes per `sendfile` call, so that a fast reader of a large range does not starve other connections. Each
/// call ends with a short packet, so this is at least the default `max.partition.fetch.bytes`.
const MAX_SENDFILE_BYTES: u64 = 1 << 20;
/// Bytes of a file that are copied at once where `sendfile` does not work.
const COPY_BYTES: usize = 64 << 10;
/// Maximum unread bytes discarded when a connection closes.
const MAX_DRAINED_BYTES: usize = 1 << 20;

/// A non-blocking socket that is not registered with a reactor yet.
pub(crate) enum AcceptedSocket {
    Tcp(std::net::TcpStream),
    Simulated(Box<dyn SimStream>),
}

impl AcceptedSocket {
    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Tcp(socket) => socket.local_addr(),
            Self::Simulated(stream) => stream.local_addr(),
        }
    }
}

/// A connection's byte stream.
pub(crate) enum Stream {
    Tcp(TcpStream),
    Tls(Box<TlsStream>),
    Simulated(Box<dyn SimStream>),
}

/// The reusable buffer that file ranges are copied through.
struct CopyBuffer(Vec<u8>);

impl Stream {
    /// Registers a socket with the calling thread's runtime.
    pub(crate) fn new(socket: AcceptedSocket) -> io::Result<Self> {
        match socket {
            AcceptedSocket::Tcp(socket) => TcpStream::from_std(socket).map(Self::Tcp),
            AcceptedSocket::Simulated(stream) => Ok(Self::Simulated(stream)),
        }
    }

    /// Moves the socket from another thread's runtime to that of the calling thread.
    pub(crate) fn reregister(self) -> io::Result<Self> {
        match self {
            Self::Tcp(socket) => TcpStream::from_std(socket.into_std()?).map(Self::Tcp),
            Self::Tls(mut stream) => {
                stream.socket = stream.socket.reregister()?;
                Ok(Self::Tls(stream))
            }
            Self::Simulated(_) => Ok(self),
        }
    }

    /// Waits until the socket is readable, without holding a buffer.
    #[inline]
    pub(crate) fn poll_readable(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(socket) => socket.poll_read_ready(cx),
            Self::Tls(stream) => stream.poll_readable(cx),
            Self::Simulated(stream) => stream.poll_readable(cx),
        }
    }

    /// Reads once, and returns 0 at EOF. After a short read, the next wait needs no system call.
    #[inline]
    pub(crate) fn try_read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let socket = match self {
            Self::Tcp(socket) => &*socket,
            Self::Tls(stream) => return stream.try_read(buffer),
            Self::Simulated(stream) => return stream.try_read(buffer),
        };
        let (capacity, mut short) = (buffer.len(), None);
        let read = socket.try_io(Interest::READABLE, || {
            let (count, _) = rustix::net::recv(socket, buffer, RecvFlags::empty())?;
            short = (1..capacity).contains(&count).then_some(count);
            // `WouldBlock` makes the runtime clear the socket's readiness.
            if short.is_some() { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(count) }
        });
        short.map_or(read, Ok)
    }

    /// The memory of bytes that it has taken and not yet sent; `None` if it never keeps any.
    #[inline]
    pub(crate) fn buffered_bytes(&self) -> Option<usize> {
        match self {
            Self::Tls(stream) => Some(stream.unsent_capacity()),
            Self::Tcp(_) | Self::Simulated(_) => None,
        }
    }

    /// Waits until the socket is writable.
    pub(crate) fn poll_writable(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(socket) => socket.poll_write_ready(cx),
            Self::Tls(stream) => stream.poll_writable(cx),
            Self::Simulated(stream) => stream.poll_writable(cx),
        }
    }

    /// Sends bytes. With `more`, the kernel may wait for further bytes before it sends a packet.
    #[inline]
    pub(crate) fn try_send(&mut self, bytes: &[u8], more: bool) -> io::Result<usize> {
        match self {
            Self::Tcp(socket) => socket.try_io(Interest::WRITABLE, || platform::send(socket.as_fd(), bytes, more)),
            Self::Tls(stream) => stream.try_send(bytes, more),
            Self::Simulated(stream) => stream.try_write(bytes),
        }
    }

    /// Sends a range of a file. Sends less than requested if the socket fills up or the range is long. `unsent` is
    /// the number of bytes that the caller is going to send, with the range.
    pub(crate) fn try_send_file(&mut self, file: &dyn File, position: u64, len: u64, unsent: u64) -> io::Result<usize> {
        let len = len.min(MAX_SENDFILE_BYTES) as usize;
        let sent = match self.try_sendfile(file, position, len) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                self.try_copy_file(file, position, len, unsent)?
            }
            sent => sent?,
        };
        if sent == 0 {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the file ends before the range to send"));
        }
        Ok(sent)
    }

    /// Fails with `Unsupported` if the stream, the file or the system has no `sendfile`.
    fn try_sendfile(&self, file: &dyn File, position: u64, len: usize) -> io::Result<usize> {
        let Self::Tcp(socket) = self else { return Err(io::ErrorKind::Unsupported.into()) };
        file.check_cached(position..position + len as u64)?;
        let file = file.os_file()?;
        socket.try_io(Interest::WRITABLE, || platform::send_file(socket.as_fd(), &file, position, len))
    }

    /// Reads and sends the start of a range. Bytes that the socket does not accept are read again by the next call.
    #[inline(never)]
    fn try_copy_file(&mut self, file: &dyn File, position: u64, len: usize, unsent: u64) -> io::Result<usize> {
        if let Some(bytes) = file.in_memory(position) {
            let bytes = &bytes[..len.min(bytes.len())];
            return self.try_send(bytes, (bytes.len() as u64) < unsent);
        }
        if let Self::Tls(stream) = self {
            return stream.try_send_file(file, position, len, unsent);
        }
        let mut buffer = spare::take().unwrap_or_else(|| CopyBuffer(vec![0; COPY_BYTES]));
        let read = file.read_at(&mut buffer.0[..len.min(COPY_BYTES)], position);
        let sent = read.and_then(|read| self.try_send(&buffer.0[..read], false));
        spare::keep(buffer, COPY_BYTES);
        sent
    }

    /// Prepares a graceful close by discarding unread input. Otherwise the kernel would reset the connection, and the
    /// peer might lose the last reply.
    pub(crate) fn discard_input(&mut self) {
        let mut scratch = [0; 4096];
        let mut drained = 0;
        while drained < MAX_DRAINED_BYTES {
            let read = match self {
                Self::Tcp(socket) => socket.try_read(&mut scratch),
                Self::Tls(stream) => return stream.close(),
                Self::Simulated(stream) => stream.try_read(&mut scratch),
            };
            let Ok(count @ 1..) = read else { return };
            drained += count;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use rustix::fs::{OFlags, fcntl_setfl};

    use super::*;

    #[tokio::test]
    #[allow(clippy::disallowed_methods, reason = "the peer is a real socket")]
    async fn a_range_is_copied_where_sendfile_fails() {
        milena_testkit::wait::arm_watchdog();

        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (socket, _) = listener.accept().unwrap();
        let content: Vec<u8> = (0..3 * COPY_BYTES).map(|at| (at % 251) as u8).collect();
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&content).unwrap();
        // `sendfile` rejects a target in append mode with EINVAL, as it does a file system that cannot splice.
        fcntl_setfl(&socket, OFlags::APPEND | OFlags::NONBLOCK).unwrap();
        assert_eq!(platform::send_file(socket.as_fd(), &file, 0, 1).unwrap_err().kind(), io::ErrorKind::Unsupported);
        let reader = std::thread::spawn(move || {
            let mut received = Vec::new();
            client.read_to_end(&mut received).map(|_| received)
        });
        let (mut position, end) = (7, content.len() as u64 - 9);
        let mut stream = Stream::new(AcceptedSocket::Tcp(socket)).unwrap();
        while position < end {
            std::future::poll_fn(|cx| stream.poll_writable(cx)).await.unwrap();
            match stream.try_send_file(&file, position, end - position, end - position) {
                Err(error) => assert_eq!(error.kind(), io::ErrorKind::WouldBlock),
                Ok(sent) => position += sent as u64,
            }
        }
        drop(stream);
        assert!(reader.join().unwrap().unwrap() == content[7..end as usize]);
    }
}
