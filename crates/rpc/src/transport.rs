//! The byte streams under connections. Plain TCP is implemented here.

use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;

use milena_security::{ClientSecurity, SecurityError};
use nix::sys::socket::setsockopt;
use tokio::io::{AsyncRead, AsyncWrite, Join};
use tokio::net::{TcpSocket, TcpStream, lookup_host};

/// A bidirectional byte stream.
pub trait Transport: AsyncRead + AsyncWrite + Send + Unpin {
    /// Sets the receive low-water mark: a reader need not be woken until `bytes` bytes are available or the stream
    /// ends.
    ///
    /// # Errors
    /// When the socket option cannot be set.
    fn set_low_water(&mut self, _bytes: usize) -> io::Result<()> {
        Ok(())
    }
}

impl Transport for TcpStream {
    fn set_low_water(&mut self, bytes: usize) -> io::Result<()> {
        // Linux also wakes the reader when the socket buffer cannot hold that many bytes. Other systems are not known
        // to.
        if cfg!(target_os = "linux") {
            setsockopt(self, option::ReceiveLowWater, &bytes)?;
        }
        Ok(())
    }
}

impl<R: AsyncRead + Send + Unpin, W: AsyncWrite + Send + Unpin> Transport for Join<R, W> {}

/// Wraps a stream that has no receive low-water mark, such as an in-memory or simulated one.
pub fn plain_transport(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Box<dyn Transport> {
    let (reader, writer) = tokio::io::split(stream);
    Box::new(tokio::io::join(reader, writer))
}

/// `SO_RCVLOWAT`, which nix does not provide.
mod option {
    use nix::{libc, setsockopt_impl, sockopt_impl};

    sockopt_impl!(ReceiveLowWater, SetOnly, libc::SOL_SOCKET, libc::SO_RCVLOWAT, usize);
}

/// The pending result of opening a stream.
pub type Connecting<'a> = Pin<Box<dyn Future<Output = io::Result<Box<dyn Transport>>> + Send + 'a>>;

/// The pending result of a name lookup.
pub type Resolving<'a> = Pin<Box<dyn Future<Output = io::Result<Vec<String>>> + Send + 'a>>;

/// The pending result of [`Connector::locate`].
pub type Locating<'a> = Pin<Box<dyn Future<Output = io::Result<Addresses<'a>>> + Send + 'a>>;

/// The addresses of a host.
pub struct Addresses<'a> {
    /// In the order in which to try them.
    pub ips: Vec<String>,
    /// `Some` if `ips` are remembered from an earlier lookup, because the current one is late or has failed.
    pub next_answer: Option<Resolving<'a>>,
}

impl Addresses<'_> {
    /// The answer to the current lookup.
    pub fn fresh(ips: Vec<String>) -> Self {
        Self { ips, next_answer: None }
    }
}

/// Opens streams.
pub trait Connector: Debug + Send + Sync {
    /// The addresses of a host, in the order in which to try them.
    fn resolve<'a>(&'a self, host: &'a str) -> Resolving<'a> {
        Box::pin(async move { Ok(vec![host.to_owned()]) })
    }

    /// Like [`resolve`](Self::resolve), and tells remembered addresses from fresh ones. Called for every new connection.
    fn locate<'a>(&'a self, host: &'a str) -> Locating<'a> {
        Box::pin(async move { self.resolve(host).await.map(Addresses::fresh) })
    }

    /// The id of the cluster, for a connector between its nodes.
    fn cluster_id(&self) -> Option<&str> {
        None
    }

    /// Opens a stream to an address that [`resolve`](Self::resolve) returned.
    fn connect<'a>(&'a self, host: &'a str, port: u16) -> Connecting<'a>;

    /// The TLS and SASL that a connection adds to its stream. Called for every new connection.
    ///
    /// # Errors
    /// When the settings are invalid.
    fn security(&self) -> Result<ClientSecurity, SecurityError> {
        Ok(ClientSecurity::default())
    }
}

/// Plain TCP.
#[derive(Debug, Clone, Copy, Default)]
pub struct TcpConnector {
    /// `SO_SNDBUF` in bytes; `None` for the OS default.
    pub send_buffer: Option<u32>,
    /// `SO_RCVBUF` in bytes; `None` for the OS default.
    pub receive_buffer: Option<u32>,
}

impl Connector for TcpConnector {
    fn resolve<'a>(&'a self, host: &'a str) -> Resolving<'a> {
        let literal = |address| match address {
            SocketAddr::V6(scoped) if scoped.scope_id() != 0 => format!("{}%{}", scoped.ip(), scoped.scope_id()),
            other => other.ip().to_string(),
        };
        Box::pin(async move { Ok(lookup_host((host, 0)).await?.map(literal).collect()) })
    }

    fn connect<'a>(&'a self, host: &'a str, port: u16) -> Connecting<'a> {
        Box::pin(async move {
            let address = lookup_host((host, port)).await?.next();
            connect(address.ok_or(io::ErrorKind::AddrNotAvailable)?, self).await
        })
    }
}

async fn connect(address: SocketAddr, config: &TcpConnector) -> io::Result<Box<dyn Transport>> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if let Some(bytes) = config.send_buffer {
        socket.set_send_buffer_size(bytes)?;
    }
    if let Some(bytes) = config.receive_buffer {
        socket.set_recv_buffer_size(bytes)?;
    }
    socket.set_nodelay(true)?;
    Ok(Box::new(socket.connect(address).await?))
}
