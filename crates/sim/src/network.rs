//! turmoil's sockets behind the `Network` trait. Every byte that a node reads or writes is traced here.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use milena_io::SimDisk;
use milena_runtime::{Accepting, Network, SimListener, SimStream};
use tokio::io::{AsyncRead, ReadBuf};
use turmoil::net::{TcpListener, TcpStream};

use crate::trace::Trace;

/// Maximum bytes per write, so that large responses take several.
const MAX_SEGMENT_BYTES: usize = 16 << 10;

/// One node's view of the network.
#[derive(Clone)]
pub(crate) struct NodeNetwork {
    /// A node crashes in the middle of a disk operation, and runs on until the end of the tick. It must send nothing meanwhile.
    pub(crate) disk: SimDisk,
    pub(crate) trace: Trace,
}

struct Listener {
    socket: TcpListener,
    network: NodeNetwork,
}

struct Stream {
    socket: TcpStream,
    remote: SocketAddr,
    network: NodeNetwork,
}

/// Polls once, without waiting.
fn poll_now<T>(poll: impl FnOnce(&mut Context<'_>) -> Poll<io::Result<T>>) -> io::Result<T> {
    match poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
    }
}

impl Network for NodeNetwork {
    fn listen(&self, port: u16) -> io::Result<Box<dyn SimListener>> {
        let socket = poll_now(|cx| pin!(TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))).poll(cx))?;
        Ok(Box::new(Listener { socket, network: self.clone() }))
    }
}

impl SimListener for Listener {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn accept(&self) -> Accepting<'_> {
        Box::pin(async {
            let (socket, remote) = self.socket.accept().await?;
            let stream: Box<dyn SimStream> = Box::new(Stream { socket, remote, network: self.network.clone() });
            Ok((stream, remote))
        })
    }
}

impl SimStream for Stream {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn poll_readable(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.poll_peek(cx, &mut ReadBuf::new(&mut [0])).map_ok(drop)
    }

    /// Reads all segments that have arrived, as a kernel does.
    fn try_read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut buffer = ReadBuf::new(buffer);
        while buffer.remaining() > 0 {
            let before = buffer.filled().len();
            match poll_now(|cx| Pin::new(&mut self.socket).poll_read(cx, &mut buffer)) {
                Ok(()) if buffer.filled().len() > before => {}
                Err(error) if before == 0 => return Err(error),
                _ => break,
            }
        }
        self.network.trace.record_bytes(format_args!("read from {}", self.remote), buffer.filled());
        Ok(buffer.filled().len())
    }

    fn poll_writable(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        pin!(self.socket.writable()).poll(cx)
    }

    fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.network.disk.has_crashed() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let written = self.socket.try_write(&bytes[..bytes.len().min(MAX_SEGMENT_BYTES)])?;
        self.network.trace.record_bytes(format_args!("write to {}", self.remote), &bytes[..written]);
        Ok(written)
    }
}
