//! The server's thread and its connections.

use std::cell::Cell;
use std::convert::Infallible;
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use hyper::header::{self, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use milena_memory::{Budget, Lease, Share, Use};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::memory::{self, Buffers, CONNECTION_BYTES, INCLUDED_BYTES, MAX_BUFFER_BYTES, Metered, Stream, TLS_BYTES};
use crate::socket::Socket;
use crate::{Body, Connection, Handler, Peer, Request, Response, StatusCode, text};

/// The default limit of a body. It fits the smallest share.
pub const MAX_BODY_BYTES: usize = 4 << 20;
/// The connections of one listener take at most one such part of the share.
const CONNECTIONS_DIVISOR: usize = 4;
/// A listener has this many also when the share is used up, so that no other listener can fail the probes.
const MIN_CONNECTIONS: usize = 8;
/// One record of TLS.
const MAX_UNSENT_TLS_BYTES: usize = 16 << 10;
/// How much of a refused connection's request is read.
const MAX_REFUSED_BYTES: usize = 16 << 10;
/// Closed connections are removed once in this many accepts, because that scans all open ones.
const SWEEP_INTERVAL: usize = 32;
/// The pause after a failed `accept`, and while all connections are busy.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// A new connection is not idle for this long, because its first message may be on the way.
const GRACE_PERIOD: Duration = Duration::from_millis(500);

/// For a connection that is refused before its request.
const REFUSAL: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nretry-after: 1\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";

/// Returns the TLS configuration for the next connection, so that certificates can be replaced.
pub type TlsSource = Arc<dyn Fn() -> Arc<rustls::ServerConfig> + Send + Sync>;

/// Is called with the client's address when either side rejects a TLS handshake.
pub type TlsFailureHook = Arc<dyn Fn(SocketAddr, &io::Error) + Send + Sync>;

/// The security and the limits of a server.
#[derive(Clone)]
pub struct Options {
    /// `None` for plain HTTP.
    pub tls: Option<TlsSource>,
    /// Observes rejected certificates.
    pub on_tls_failure: Option<TlsFailureHook>,
    /// A further connection replaces the oldest idle one, or else waits. A small [`memory`](Self::memory) lowers it.
    pub max_connections: usize,
    /// Whether such a connection gets status 503 instead of waiting. With TLS it is only closed.
    pub refuses_when_full: bool,
    /// Whether a client that has shut down its sending side still gets its response. That looks like a disconnect, so a
    /// handler then goes on after one.
    pub allows_half_close: bool,
    /// A larger request body gets status 413.
    pub max_body_bytes: usize,
    /// For connections, the received part of their bodies, and responses. A request that exceeds it gets status 503.
    pub memory: Share,
    /// The timeout of a TLS handshake, of the next request's headers, of its body, and of a blocked write.
    pub io_timeout: Duration,
    /// A slower handler is dropped, with status 504. A streamed body has no time limit.
    pub handler_timeout: Duration,
    /// The response to a request that exceeds a limit or has a malformed body.
    pub error_response: Arc<dyn Fn(StatusCode) -> Response + Send + Sync>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            tls: None,
            on_tls_failure: None,
            max_connections: 128,
            refuses_when_full: false,
            allows_half_close: false,
            max_body_bytes: MAX_BODY_BYTES,
            memory: Budget::default().share(Use::HttpBodies).clone(),
            io_timeout: Duration::from_secs(30),
            handler_timeout: Duration::from_secs(90),
            error_response: Arc::new(|status| text(status, format!("{}\n", Self::explain(status)))),
        }
    }
}

impl Options {
    /// The cause of a status that [`error_response`](Self::error_response) gets.
    pub fn explain(status: StatusCode) -> String {
        match status {
            StatusCode::PAYLOAD_TOO_LARGE => format!("The request is larger than {MAX_BODY_BYTES} bytes."),
            StatusCode::SERVICE_UNAVAILABLE => {
                "The memory for HTTP has no space for this request or its response.".to_owned()
            }
            StatusCode::NOT_IMPLEMENTED => "The only Transfer-Encoding is chunked.".to_owned(),
            _ => status.canonical_reason().unwrap_or_default().to_owned(),
        }
    }

    fn connection_bytes(&self) -> usize {
        CONNECTION_BYTES + if self.tls.is_some() { TLS_BYTES } else { 0 }
    }

    /// How many connections may be open now.
    fn connection_limit(&self) -> usize {
        let bytes = self.connection_bytes();
        let is_short = self.memory.free() < bytes;
        self.max_connections.min(if is_short {
            MIN_CONNECTIONS
        } else {
            self.memory.limit() / CONNECTIONS_DIVISOR / bytes
        })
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
type OpenConnection = (tokio::task::JoinHandle<()>, Weak<Cell<Instant>>);

/// The state that all connections share.
struct Shared {
    options: Options,
    handler: Handler,
}

async fn accept(listener: TcpListener, options: Options, handler: Handler) {
    let shared = Rc::new(Shared { options, handler });
    let mut open = Vec::new();
    loop {
        let accepted = listener.accept().await.and_then(|it| it.0.set_nodelay(true).map(|()| it));
        let Ok((stream, address)) = accepted else {
            sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        if !free_a_slot(&mut open, &shared.options).await {
            // The client may have gone.
            let _ = refuse(stream, &shared.options);
            continue;
        }

        let mut lease = shared.options.memory.empty();
        lease.resize(shared.options.connection_bytes());
        let socket = Socket::new(stream, shared.options.io_timeout);
        let activity = socket.activity();
        let shared = Rc::clone(&shared);
        let task = spawn_local(async move {
            if let Err(error) = serve(socket, address, &Buffers::new(lease), &shared).await {
                tracing::debug!("closed the HTTP connection from {address}: {error}");
            }
        });
        open.push((task, activity));
    }
}

/// At the limit, closes the oldest idle connection, so that a client that leaks connections cannot fail the probes.
/// Returns whether there is a slot.
async fn free_a_slot(open: &mut Vec<OpenConnection>, options: &Options) -> bool {
    loop {
        // Lets the previous connection read its request, and a closed one end.
        tokio::task::yield_now().await;
        let max_connections = options.connection_limit();
        if open.len() >= max_connections || open.len().is_multiple_of(SWEEP_INTERVAL) {
            open.retain(|(task, _)| !task.is_finished());
        }
        if open.len() < max_connections {
            return true;
        }
        match open.iter().find(|(_, activity)| is_idle(activity)) {
            Some((task, _)) => task.abort(),
            None if options.refuses_when_full => return false,
            None => sleep(ACCEPT_BACKOFF).await,
        }
    }
}

/// Never waits. Closing a socket with unread bytes would reset it, so those that have arrived are read.
fn refuse(stream: TcpStream, options: &Options) -> io::Result<()> {
    let mut stream = stream.into_std()?;
    if options.tls.is_none() {
        stream.write_all(REFUSAL)?;
    }
    stream.read(&mut [0; MAX_REFUSED_BYTES]).map(drop)
}

fn is_idle(activity: &Weak<Cell<Instant>>) -> bool {
    activity.strong_count() == 1 && activity.upgrade().is_some_and(|since| since.get().elapsed() >= GRACE_PERIOD)
}

async fn serve(socket: Socket, address: SocketAddr, buffers: &Buffers, shared: &Shared) -> io::Result<()> {
    let options = &shared.options;
    let mut connection = Connection::default();
    let activity = &socket.activity();
    let stream: Box<dyn Stream> = match &options.tls {
        Some(config) => {
            let stream = timeout(options.io_timeout, handshake(socket, config)).await?.inspect_err(|error| {
                if let (Some(hook), io::ErrorKind::InvalidData) = (&options.on_tls_failure, error.kind()) {
                    hook(address, error);
                }
            })?;
            connection.certificates = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
            Box::new(stream)
        }
        None => Box::new(socket),
    };
    let peer = Peer { address, is_tls: options.tls.is_some() };
    let connection = &Arc::new(connection);
    let service = service_fn(|mut request: hyper::Request<Incoming>| async move {
        let in_progress = activity.upgrade();
        request.extensions_mut().insert(peer);
        request.extensions_mut().insert(Arc::clone(connection));
        let response = respond(request, buffers, shared).await;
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
        .half_close(options.allows_half_close)
        .writev(true);
    builder.serve_connection(TokioIo::new(Metered { stream, buffers }), service).await.map_err(io::Error::other)
}

async fn handshake(socket: Socket, config: &TlsSource) -> io::Result<TlsStream<Socket>> {
    let in_progress = socket.first_byte().await?;
    let mut stream = TlsAcceptor::from(config()).accept(socket).await?;
    stream.get_mut().1.set_buffer_limit(Some(MAX_UNSENT_TLS_BYTES));
    in_progress.set(Instant::now());
    Ok(stream)
}

async fn respond(request: hyper::Request<Incoming>, buffers: &Buffers, shared: &Shared) -> Response {
    let Shared { options, handler } = shared;
    let (head, body) = request.into_parts();
    // hyper decodes only the chunks, and would pass on a body that has a further coding.
    let codings = head.headers.get_all(header::TRANSFER_ENCODING);
    if codings.iter().any(|coding| !coding.as_bytes().eq_ignore_ascii_case(b"chunked")) {
        return closing((options.error_response)(StatusCode::NOT_IMPLEMENTED));
    }

    let mut lease = options.memory.empty();
    let body = match timeout(options.io_timeout, read_body(body, &mut lease, buffers, options)).await {
        Ok(Ok(body)) => body,
        Ok(Err(status)) => return closing((options.error_response)(status)),
        Err(_) => return closing((options.error_response)(StatusCode::REQUEST_TIMEOUT)),
    };

    let response = timeout(options.handler_timeout, handler(Request::from_parts(head, body))).await;
    let response = response.map_err(|_| StatusCode::GATEWAY_TIMEOUT).and_then(|response| keep(response, lease));
    let response = response.unwrap_or_else(&*options.error_response);
    if buffers.is_costly() { closing(response) } else { response }
}

fn closing(mut response: Response) -> Response {
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}

/// Turns the lease of a request's body into that of the response, which a client may be slow to read.
fn keep(mut response: Response, mut lease: Lease) -> Result<Response, StatusCode> {
    if let Body::Full(bytes) = response.body_mut()
        && bytes.len() > INCLUDED_BYTES
    {
        if !memory::resize(&mut lease, bytes.len()) {
            return Err(StatusCode::SERVICE_UNAVAILABLE);
        }
        *bytes = memory::hold(std::mem::take(bytes), lease);
    }
    Ok(response)
}

/// Copies the chunks, because each of many small ones could keep a whole read buffer alive.
///
/// The lease grows with the received bytes, so that a stalled client holds little. Waiting with a part in hand could deadlock.
/// Instead, a body fails once its rest cannot fit, so in a burst the most advanced ones complete.
async fn read_body(
    mut body: Incoming,
    lease: &mut Lease,
    buffers: &Buffers,
    options: &Options,
) -> Result<Bytes, StatusCode> {
    let mut bytes = Vec::new();
    loop {
        let expected = body.size_hint().lower().saturating_add(bytes.len() as u64);
        if expected > options.max_body_bytes as u64 {
            return Err(StatusCode::PAYLOAD_TOO_LARGE);
        }
        let fills_buffer = bytes.len() > INCLUDED_BYTES && !body.is_end_stream();
        if (fills_buffer && !buffers.grow()) || !memory::has_space(lease, expected as usize) {
            return Err(StatusCode::SERVICE_UNAVAILABLE);
        }

        let most = if body.size_hint().exact().is_some() { expected as usize } else { options.max_body_bytes };
        let Some(frame) = body.frame().await else { return Ok(bytes.into()) };
        let chunk = frame.map_err(|_| StatusCode::BAD_REQUEST)?.into_data().unwrap_or_default();
        if bytes.len() + chunk.len() > bytes.capacity() {
            let capacity = (2 * bytes.capacity()).min(most).max(bytes.len() + chunk.len());
            if !memory::resize(lease, capacity) {
                return Err(StatusCode::SERVICE_UNAVAILABLE);
            }
            bytes.reserve_exact(capacity - bytes.len());
        }
        bytes.extend_from_slice(&chunk);
    }
}
