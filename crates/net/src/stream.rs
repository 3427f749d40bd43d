//! One connection's socket. All reading and sending of bytes and file ranges happens here.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};

use milena_io::File;
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags};
use tokio::io::Interest;
use tokio::net::TcpStream;

/// Maximum bytes per `sendfile` call, so that a fast reader of a large range does not starve other connections. Each
/// call ends with a short packet, so this is at least the default `max.partition.fetch.bytes`.
const MAX_SENDFILE_BYTES: u64 = 1 << 20;
/// Bytes of a file that are read at once where `sendfile` does not work.
pub(crate) const COPY_BYTES: usize = 64 << 10;
/// Maximum unread bytes discarded when a connection closes.
const MAX_DRAINED_BYTES: usize = 1 << 20;

/// Whether `sendfile` failed because the file system, the kernel or a sandbox does not offer it.
pub(crate) fn lacks_sendfile(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP | Errno::PERM))
}

/// A plaintext connection.
#[derive(Debug)]
pub(crate) struct Stream(TcpStream);

impl Stream {
    /// Wraps an accepted, non-blocking socket. Must be called inside a runtime.
    pub(crate) fn new(socket: std::net::TcpStream) -> io::Result<Self> {
        TcpStream::from_std(socket).map(Self)
    }

    /// Waits until the socket is readable, without holding a buffer.
    pub(crate) fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.poll_read_ready(cx)
    }

    /// Reads once, and returns 0 at EOF. After a short read, the next wait needs no system call.
    pub(crate) fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let (room, mut short) = (buffer.len(), None);
        let read = self.0.try_io(Interest::READABLE, || {
            let (count, _) = rustix::net::recv(&self.0, buffer, RecvFlags::empty())?;
            short = (1..room).contains(&count).then_some(count);
            // `WouldBlock` makes the runtime clear the socket's readiness.
            if short.is_some() { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(count) }
        });
        short.map_or(read, Ok)
    }

    /// Waits until the socket is writable.
    pub(crate) fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.poll_write_ready(cx)
    }

    /// Sends bytes; with `more`, the kernel may wait for what follows before it sends a packet.
    pub(crate) fn try_send(&self, bytes: &[u8], more: bool) -> io::Result<usize> {
        let mut flags = SendFlags::NOSIGNAL;
        flags.set(SendFlags::MORE, more);
        self.0.try_io(Interest::WRITABLE, || Ok(rustix::net::send(&self.0, bytes, flags)?))
    }

    /// Sends a range of a file. Sends less than requested if the socket fills up or the range is long.
    pub(crate) fn try_send_file(&self, file: &Arc<dyn File>, position: u64, len: u64) -> io::Result<usize> {
        let (file, len) = (file.os_file()?, len.min(MAX_SENDFILE_BYTES) as usize);
        let sendfile = || Ok(rustix::fs::sendfile(&self.0, &*file, Some(&mut { position }), len)?);
        let sent = match self.0.try_io(Interest::WRITABLE, sendfile) {
            Err(error) if lacks_sendfile(&error) => self.try_copy_file(&*file, position, len)?,
            sent => sent?,
        };
        if sent == 0 {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "a file is shorter than a reply's range of it"));
        }
        Ok(sent)
    }

    /// Reads and sends the start of a range. Bytes that the socket does not accept are read again by the next call.
    #[cold]
    fn try_copy_file(&self, file: &dyn File, position: u64, len: usize) -> io::Result<usize> {
        let mut buffer = vec![0; len.min(COPY_BYTES)];
        let read = file.read_at(&mut buffer, position)?;
        self.try_send(&buffer[..read], false)
    }

    /// Prepares a graceful close by draining unread input. Otherwise the kernel would reset the connection, and the
    /// peer might lose the last reply.
    pub(crate) fn end(&self) {
        let mut scratch = [0; 4096];
        let mut drained = 0;
        while let Ok(count @ 1..) = self.0.try_read(&mut scratch) {
            drained += count;
            if drained >= MAX_DRAINED_BYTES {
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use rustix::fs::{OFlags, fcntl_setfl};

    use super::*;

    #[test]
    fn a_range_is_copied_where_sendfile_fails() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (socket, _) = listener.accept().unwrap();
        let content: Vec<u8> = (0..3 * COPY_BYTES).map(|at| (at % 251) as u8).collect();
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&content).unwrap();
        // `sendfile` rejects a target in append mode with EINVAL, as it does a file system that cannot splice.
        fcntl_setfl(&socket, OFlags::APPEND | OFlags::NONBLOCK).unwrap();
        assert_eq!(rustix::fs::sendfile(&socket, &file, Some(&mut 0), 1), Err(Errno::INVAL));
        let file: Arc<dyn File> = Arc::new(file);
        let reader = std::thread::spawn(move || {
            let mut received = Vec::new();
            client.read_to_end(&mut received).map(|_| received)
        });
        let (mut position, end) = (7, content.len() as u64 - 9);
        crate::reactor::runtime().unwrap().block_on(async {
            let stream = Stream::new(socket).unwrap();
            while position < end {
                stream.0.writable().await.unwrap();
                match stream.try_send_file(&file, position, end - position) {
                    Err(error) => assert_eq!(error.kind(), io::ErrorKind::WouldBlock),
                    Ok(sent) => position += sent as u64,
                }
            }
        });
        assert!(reader.join().unwrap().unwrap() == content[7..end as usize]);
    }
}
