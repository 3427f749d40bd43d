//! Opens a connection that fails when it stalls. The same timeout closes it when it is idle.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::Uri;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, Sleep, sleep, timeout};
use tokio_rustls::TlsConnector;

use crate::proxy::Proxy;

/// The TLS settings of a client.
#[derive(Clone)]
pub struct Tls {
    /// For all hosts.
    pub config: Arc<ClientConfig>,
    /// The arguments of rustls for one host, in the form that the verifier of `config` expects.
    pub for_host: fn(Arc<ClientConfig>, &str) -> (Arc<ClientConfig>, ServerName<'static>),
    /// The message for an error of that verifier.
    pub explain: fn(&rustls::Error) -> String,
}

/// The time limits of a connection.
#[derive(Debug, Clone, Copy)]
pub struct Timeouts {
    /// For looking up the host and trying all of its addresses.
    pub setup: Duration,
    /// For the TCP connection to each address.
    pub connect: Duration,
    /// Whether the addresses divide `connect` among them instead.
    pub is_connect_shared: bool,
    /// For each read or write.
    pub stall: Duration,
}

/// How a client opens its connections.
pub struct Connector {
    /// Without it, `https:` URLs fail.
    pub tls: Option<Tls>,
    /// The time limits.
    pub timeouts: Timeouts,
    /// Called with the size of each write, so that an upload can yield the CPU.
    pub on_write: fn(usize),
}

pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

pub(crate) fn has_tls(url: &Uri) -> bool {
    url.scheme_str() == Some("https")
}

pub(crate) fn default_port(url: &Uri) -> u16 {
    if has_tls(url) { 443 } else { 80 }
}

impl Connector {
    pub(crate) async fn open(&self, url: &Uri, proxy: Option<&Proxy>) -> io::Result<Box<dyn Stream>> {
        let host = url.host().unwrap_or_default();
        let target = format!("{host}:{}", url.port_u16().unwrap_or(default_port(url)));
        let socket =
            timeout(self.timeouts.setup, self.connect(proxy.map_or(&target, |proxy| &proxy.address))).await??;
        socket.set_nodelay(true)?;
        let limit = self.timeouts.stall;
        let mut stream = Watched { socket, limit, stall: Box::pin(sleep(limit)), on_write: self.on_write };
        // Proxies commonly allow a tunnel only to port 443.
        if !has_tls(url) {
            return Ok(Box::new(stream));
        }
        if let Some(proxy) = proxy {
            proxy.tunnel(&mut stream, &target).await?;
        }
        let tls = self.tls.as_ref().ok_or_else(|| io::Error::other("the client has no TLS settings"))?;
        let (config, name) = (tls.for_host)(Arc::clone(&tls.config), host);
        Ok(Box::new(TlsConnector::from(config).connect(name, stream).await?))
    }

    async fn connect(&self, target: &str) -> io::Result<TcpStream> {
        let Timeouts { connect, is_connect_shared, .. } = self.timeouts;
        let mut addresses = Vec::from_iter(lookup_host(target).await?).into_iter();
        let began = Instant::now();
        let mut outcome = Err(io::Error::other("the host has no address"));
        while outcome.is_err()
            && let Some(address) = addresses.next()
        {
            let share = connect.saturating_sub(began.elapsed()) / if addresses.len() == 0 { 1 } else { 2 };
            let limit = if is_connect_shared { share } else { connect };
            outcome = timeout(limit, TcpStream::connect(address)).await.unwrap_or_else(|late| Err(late.into()));
        }
        outcome
    }
}

struct Watched {
    socket: TcpStream,
    limit: Duration,
    stall: Pin<Box<Sleep>>,
    on_write: fn(usize),
}

impl Watched {
    fn watch<T>(&mut self, context: &mut Context<'_>, call: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        let limit = self.limit;
        if call.is_ready() {
            self.stall.as_mut().reset(Instant::now() + limit);
            return call;
        }
        let stalled = |()| Err(io::Error::new(io::ErrorKind::TimedOut, format!("no response for {limit:?}")));
        self.stall.as_mut().poll(context).map(stalled)
    }
}

impl AsyncRead for Watched {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let call = Pin::new(&mut self.socket).poll_read(context, buf);
        self.watch(context, call)
    }
}

impl AsyncWrite for Watched {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let call = Pin::new(&mut self.socket).poll_write_vectored(context, bufs);
        if let Poll::Ready(Ok(sent)) = call {
            (self.on_write)(sent);
        }
        self.watch(context, call)
    }

    /// Otherwise hyper copies each body.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
