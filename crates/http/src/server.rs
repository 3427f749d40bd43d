//! The server's thread and its connections.

use std::cell::Cell;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::rc::Weak;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::socket::Socket;
use crate::{Handler, Peer, Request, Response, StatusCode, text};

/// Limits the request line with the headers, and the buffered part of a streamed response.
const MAX_BUFFER_BYTES: usize = 64 << 10;
/// The pause after a failed `accept`, and while all connections are busy.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// A new connection is not idle for this long, because its first message may be on the way.
const GRACE_PERIOD: Duration = Duration::from_millis(500);

/// Returns the TLS configuration for the next connection, so that certificates can be replaced.
pub type TlsSource = Arc<dyn Fn() -> Arc<rustls::ServerConfig> + Send + Sync>;

/// The security and the limits of a server.
#[derive(Clone)]
pub struct Options {
    /// `None` for plain HTTP.
    pub tls: Option<TlsSource>,
    /// A further connection replaces the oldest idle one, or else waits.
    pub max_connections: usize,
    /// A larger request body gets status 413.
    pub max_body_bytes: usize,
    /// The timeout of a TLS handshake, of the next request's headers, of its body, and of a blocked write.
    pub io_timeout: Duration,
    /// A slower handler is dropped, with status 504. A streamed body has no time limit.
    pub handler_timeout: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            tls: None,
            max_connections: 128,
            max_body_bytes: 4 << 20,
            io_timeout: Duration::from_secs(30),
            handler_timeout: Duration::from_secs(90),
        }
    }
}

/// A server on a thread of its own. Dropping it closes its listener and its connections.
pub struct Server {
    address: SocketAddr,
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Server {
    /// Starts to serve the connections of `listener`.
    ///
    /// # Errors
    /// When the thread or its runtime cannot be created.
    pub fn start(listener: std::net::TcpListener, options: Options, handler: Handler) -> io::Result<Self> {
        let address = listener.local_addr()?;
        listener.set_nonblocking(true)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let listener = {
            let _context = runtime.enter();
            TcpListener::from_std(listener)?
        };
        let (stop, stopped) = oneshot::channel();
        let thread = thread::Builder::new().name("http".to_owned()).spawn(move || {
            LocalSet::new().block_on(&runtime, async {
                spawn_local(accept(listener, options, handler));
                let _closed = stopped.await;
            });
            // A name lookup in progress must not delay the shutdown.
            runtime.shutdown_background();
        })?;
        Ok(Self { address, running: Some((stop, thread)) })
    }

    /// The bound address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            let _already_reported = thread.join();
        }
    }
}

/// The task of an open connection, and its [`Activity`](crate::socket::Activity).
type Connection = (tokio::task::JoinHandle<()>, Weak<Cell<Instant>>);

async fn accept(listener: TcpListener, options: Options, handler: Handler) {
    let mut open = Vec::new();
    loop {
        let accepted = listener.accept().await.and_then(|it| it.0.set_nodelay(true).map(|()| it));
        let Ok((stream, address)) = accepted else {
            sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        free_a_slot(&mut open, options.max_connections).await;
        let socket = Socket::new(stream, options.io_timeout);
        let (activity, options, handler) = (socket.activity(), options.clone(), Arc::clone(&handler));
        let task = spawn_local(async move {
            if let Err(error) = serve(socket, address, &options, &handler).await {
                tracing::debug!("closed the HTTP connection from {address}: {error}");
            }
        });
        open.push((task, activity));
    }
}

/// At the limit, closes the oldest idle connection, so that a client that leaks connections cannot fail the probes.
async fn free_a_slot(open: &mut Vec<Connection>, max_connections: usize) {
    loop {
        // Lets the previous connection read its request, and a closed one end.
        tokio::task::yield_now().await;
        open.retain(|(task, _)| !task.is_finished());
        if open.len() < max_connections {
            return;
        }
        match open.iter().find(|(_, activity)| is_idle(activity)) {
            Some((task, _)) => task.abort(),
            None => sleep(ACCEPT_BACKOFF).await,
        }
    }
}

fn is_idle(activity: &Weak<Cell<Instant>>) -> bool {
    activity.strong_count() == 1 && activity.upgrade().is_some_and(|since| since.get().elapsed() >= GRACE_PERIOD)
}

/// A trait object, so that hyper is compiled once for both kinds of stream.
trait Stream: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

async fn serve(socket: Socket, address: SocketAddr, options: &Options, handler: &Handler) -> io::Result<()> {
    let activity = &socket.activity();
    let stream: Box<dyn Stream> = match &options.tls {
        Some(config) => Box::new(timeout(options.io_timeout, handshake(socket, config)).await??),
        None => Box::new(socket),
    };
    let peer = Peer { address, is_tls: options.tls.is_some() };
    let service = service_fn(|request| async move {
        let in_progress = activity.upgrade();
        let response = respond(request, peer, options, handler).await;
        let response = response.unwrap_or_else(|status| text(status, format!("{status}\n")));
        // The closure lives as long as the body.
        let hold = move |never: Infallible| {
            let _held = &in_progress;
            never
        };
        Ok::<_, Infallible>(response.map(|body| body.map_err(hold)))
    });
    let mut builder = http1::Builder::new();
    // Without `writev`, hyper would copy each body into its buffer.
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(options.io_timeout)
        .max_buf_size(MAX_BUFFER_BYTES)
        .writev(true);
    builder.serve_connection(TokioIo::new(stream), service).await.map_err(io::Error::other)
}

async fn handshake(socket: Socket, config: &TlsSource) -> io::Result<TlsStream<Socket>> {
    let in_progress = socket.first_byte().await?;
    let stream = TlsAcceptor::from(config()).accept(socket).await?;
    in_progress.set(Instant::now());
    Ok(stream)
}

async fn respond(
    request: hyper::Request<Incoming>,
    peer: Peer,
    options: &Options,
    handler: &Handler,
) -> Result<Response, StatusCode> {
    let (mut head, body) = request.into_parts();
    head.extensions.insert(peer);
    let body = timeout(options.io_timeout, read_body(body, options.max_body_bytes)).await;
    let request = Request::from_parts(head, body.map_err(|_| StatusCode::REQUEST_TIMEOUT)??);
    timeout(options.handler_timeout, handler(request)).await.map_err(|_| StatusCode::GATEWAY_TIMEOUT)
}

/// Copies the chunks, because each of many small ones could keep a whole read buffer alive.
async fn read_body(mut body: Incoming, max_bytes: usize) -> Result<Bytes, StatusCode> {
    let mut bytes = Vec::new();
    while body.size_hint().lower().saturating_add(bytes.len() as u64) <= max_bytes as u64 {
        let Some(frame) = body.frame().await else { return Ok(bytes.into()) };
        bytes.extend_from_slice(&frame.map_err(|_| StatusCode::BAD_REQUEST)?.into_data().unwrap_or_default());
    }
    Err(StatusCode::PAYLOAD_TOO_LARGE)
}
