//! turmoil's sockets behind the `Network` and `Connector` traits. Every byte of a connection that a node has accepted
//! is traced here.

use std::fmt;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use milena_io::SimDisk;
use milena_rpc::{Connecting, Connector, plain_transport};
use milena_runtime::{Accepting, Network, SimListener, SimStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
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

/// Opens the connections of a node or a client host.
pub(crate) struct SimConnector {
    /// A node's disk. As for [`NodeNetwork::disk`], nothing is sent once it has crashed.
    pub(crate) disk: Option<SimDisk>,
}

struct OutboundStream {
    socket: TcpStream,
    disk: Option<SimDisk>,
}

impl fmt::Debug for SimConnector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SimConnector")
    }
}

impl Connector for SimConnector {
    fn connect<'a>(&'a self, host: &'a str, port: u16) -> Connecting<'a> {
        Box::pin(async move {
            let socket = TcpStream::connect((host, port)).await?;
            Ok(plain_transport(OutboundStream { socket, disk: self.disk.clone() }))
        })
    }
}

impl AsyncRead for OutboundStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(cx, buffer)
    }
}

impl AsyncWrite for OutboundStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.disk.as_ref().is_some_and(SimDisk::has_crashed) {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        Pin::new(&mut self.socket).poll_write(cx, &bytes[..bytes.len().min(MAX_SEGMENT_BYTES)])
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
