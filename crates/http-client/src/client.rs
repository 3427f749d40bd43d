//! Single requests on kept-alive connections.

use std::error::Error;
use std::pin::Pin;
use std::thread::{self, ThreadId};
use std::{io, iter};

use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::{Body as _, Bytes, Incoming};
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper::header::{CONTENT_LENGTH, HOST, HeaderValue, PROXY_AUTHORIZATION, USER_AGENT};
use hyper::{Method, Request, Response, Uri};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;

use crate::connect::{Connector, has_tls};
use crate::proxy::{Proxies, Proxy};

const MAX_BUFFER_BYTES: usize = 256 << 10;
const MAX_HEADERS: usize = 128;

/// The content of a request.
pub type Body = UnsyncBoxBody<Bytes, Box<dyn Error + Send + Sync>>;

/// Boxed, so that hyper's generic code is compiled only in this crate.
type Sending<'a> = Pin<Box<dyn Future<Output = Result<Response<Incoming>, SendError>> + Send + 'a>>;

/// Why no complete response has arrived.
#[derive(Debug, thiserror::Error)]
#[error("{cause}{route}")]
pub struct SendError {
    /// The innermost error.
    pub cause: io::Error,
    /// Whether the server's certificate was rejected.
    pub is_invalid_certificate: bool,
    /// The end of the message, which names the proxy if there is one.
    pub(crate) route: String,
}

impl From<io::Error> for SendError {
    fn from(cause: io::Error) -> Self {
        Self { cause, is_invalid_certificate: false, route: String::new() }
    }
}

impl From<hyper::Error> for SendError {
    fn from(error: hyper::Error) -> Self {
        let mut sources = iter::successors(error.source(), |&cause| cause.source());
        Self::from(match sources.find_map(|cause| cause.downcast_ref::<io::Error>()) {
            Some(cause) => io::Error::new(cause.kind(), cause.to_string()),
            None => io::Error::other(error.to_string()),
        })
    }
}

impl SendError {
    fn through(self, proxy: Option<&Proxy>) -> Self {
        Self { route: proxy.map(|it| format!(" (through the proxy {})", it.address)).unwrap_or_default(), ..self }
    }
}

/// Sends requests from single-threaded runtimes. It neither retries nor follows redirects.
pub struct Client {
    connector: Connector,
    proxies: Proxies,
    /// The connections that are idle or receive a body.
    pool: Mutex<Vec<Connection>>,
}

struct Connection {
    origin: String,
    /// Only the thread that drives it uses it, so that a body does not cross threads piece by piece.
    thread: ThreadId,
    proxy: Option<Proxy>,
    sender: SendRequest<Body>,
}

impl Client {
    /// A client without connections.
    pub fn new(connector: Connector, proxies: Proxies) -> Self {
        Self { connector, proxies, pool: Mutex::default() }
    }

    /// Sends a request that has an absolute URL, and returns once the head of the response has arrived.
    pub fn send(&self, mut request: Request<Body>) -> Sending<'_> {
        Box::pin(async move {
            let mut connection = self.connection(request.uri()).await?;
            let proxy = connection.proxy.as_ref();
            prepare(&mut request, proxy)?;
            let response = connection.sender.send_request(request).await;
            let response = response.map_err(|error| SendError::from(error).through(proxy))?;
            self.pool.lock().push(connection);
            Ok(response)
        })
    }

    fn idle_connection(&self, origin: &str) -> Option<Connection> {
        let thread = thread::current().id();
        let mut pool = self.pool.lock();
        pool.retain(|it| !it.sender.is_closed());
        let at = pool.iter().rposition(|it| it.thread == thread && it.origin == origin && it.sender.is_ready())?;
        Some(pool.remove(at))
    }

    async fn connection(&self, url: &Uri) -> Result<Connection, SendError> {
        let origin = format!("{}://{}", url.scheme_str().unwrap_or_default(), authority(url));
        if let Some(connection) = self.idle_connection(&origin) {
            return Ok(connection);
        }
        let proxy = self.proxies.select(url)?;
        let stream = self.connector.open(url, proxy.as_ref()).await;
        let stream = TokioIo::new(stream.map_err(|error| self.explain(error).through(proxy.as_ref()))?);
        let (sender, driver) =
            Builder::new().max_buf_size(MAX_BUFFER_BYTES).max_headers(MAX_HEADERS).handshake(stream).await?;
        tokio::spawn(driver);
        Ok(Connection { origin, thread: thread::current().id(), proxy, sender })
    }

    fn explain(&self, error: io::Error) -> SendError {
        match (error.get_ref().and_then(|cause| cause.downcast_ref()), &self.connector.tls) {
            (Some(cause @ rustls::Error::InvalidCertificate(_)), Some(tls)) => {
                SendError { is_invalid_certificate: true, ..io::Error::other((tls.explain)(cause)).into() }
            }
            _ => error.into(),
        }
    }
}

pub(crate) fn authority(url: &Uri) -> &str {
    url.authority().map_or("", |it| it.as_str())
}

fn prepare(request: &mut Request<Body>, proxy: Option<&Proxy>) -> io::Result<()> {
    let host = HeaderValue::from_str(authority(request.uri())).map_err(io::Error::other)?;
    request.headers_mut().insert(HOST, host);
    request.headers_mut().insert(USER_AGENT, HeaderValue::from_static("milena"));
    // hyper would leave out the length of an empty body.
    if [Method::POST, Method::PUT].contains(request.method())
        && let Some(length) = request.body().size_hint().exact()
    {
        request.headers_mut().insert(CONTENT_LENGTH, length.into());
    }
    // Without a tunnel, the proxy reads the request, and needs the whole URL (RFC 9112, section 3.2.2).
    if let Some(proxy) = proxy.filter(|_| !has_tls(request.uri())) {
        let value = proxy.authorization.as_ref().and_then(|value| HeaderValue::from_str(value).ok());
        request.headers_mut().extend(value.map(|value| (PROXY_AUTHORIZATION, value)));
    } else {
        *request.uri_mut() = request.uri().path_and_query().cloned().map(Uri::from).unwrap_or_default();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::Timeouts;

    #[tokio::test]
    async fn a_request_to_a_silent_server_times_out() {
        milena_testkit::wait::arm_watchdog();

        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", server.local_addr().unwrap()).parse().unwrap();
        let limit = Duration::from_secs(30);
        let timeouts = Timeouts { setup: limit, connect: limit, is_connect_shared: false, stall: limit };
        let client = Client::new(Connector { tls: None, timeouts, on_write: drop }, Proxies::None);
        let mut connection = client.connection(&url).await.unwrap();
        tokio::time::pause();
        let error = connection.sender.send_request(Request::default()).await.unwrap_err();
        assert_eq!(SendError::from(error).cause.kind(), io::ErrorKind::TimedOut);
    }
}
