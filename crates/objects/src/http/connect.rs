//! Opens a connection that fails when it stalls. The same timeout closes it when it is idle.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::Uri;
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper_util::rt::TokioIo;
use milena_io::background;
use object_store::client::HttpRequestBody;
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, Sleep, sleep, timeout};
use tokio_rustls::TlsConnector;

use super::proxy::Proxy;
use crate::workers::STALL_TIMEOUT;

/// For each address of a host.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_BUFFER_BYTES: usize = 256 << 10;

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

pub(super) async fn open(
    url: &Uri,
    proxy: Option<&Proxy>,
    tls: Option<Arc<ClientConfig>>,
) -> io::Result<SendRequest<HttpRequestBody>> {
    let host = url.host().unwrap_or_default();
    let target = format!("{host}:{}", url.port_u16().unwrap_or(if tls.is_some() { 443 } else { 80 }));
    let socket = timeout(STALL_TIMEOUT, connect(proxy.map_or(&target, |proxy| &proxy.address))).await??;
    socket.set_nodelay(true)?;
    let mut stream: Box<dyn Stream> = Box::new(Watched { socket, stall: Box::pin(sleep(STALL_TIMEOUT)) });
    if let Some(config) = tls {
        if let Some(proxy) = proxy {
            proxy.tunnel(&mut stream, &target).await?;
        }
        let (config, name) = milena_security::for_host(config, host);
        stream = Box::new(TlsConnector::from(config).connect(name, stream).await?);
    }
    let handshake = Builder::new().max_buf_size(MAX_BUFFER_BYTES).handshake(TokioIo::new(stream)).await;
    let (sender, driver) = handshake.map_err(io::Error::other)?;
    tokio::spawn(driver);
    Ok(sender)
}

async fn connect(target: &str) -> io::Result<TcpStream> {
    let mut outcome = Err(io::Error::other("the host has no address"));
    for address in lookup_host(target).await? {
        outcome = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await.unwrap_or_else(|late| Err(late.into()));
        if outcome.is_ok() {
            break;
        }
    }
    outcome
}

struct Watched {
    socket: TcpStream,
    stall: Pin<Box<Sleep>>,
}

impl Watched {
    fn watch<T>(&mut self, context: &mut Context<'_>, call: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if call.is_ready() {
            self.stall.as_mut().reset(Instant::now() + STALL_TIMEOUT);
            return call;
        }
        let stalled = |()| Err(io::Error::new(io::ErrorKind::TimedOut, format!("no response for {STALL_TIMEOUT:?}")));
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
            background::yield_after(sent);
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

#[cfg(test)]
mod tests {
    use object_store::client::HttpRequest;

    use super::*;

    #[tokio::test]
    async fn a_request_to_a_silent_server_times_out() {
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", server.local_addr().unwrap()).parse().unwrap();
        let mut sender = open(&url, None, None).await.unwrap();
        tokio::time::pause();
        let error = sender.send_request(HttpRequest::new(HttpRequestBody::empty())).await.unwrap_err();
        assert_eq!(crate::http::root_cause(&error).kind(), io::ErrorKind::TimedOut);
    }
}
