//! Whole requests and responses, with redirects, for callers that block.

use std::io::ErrorKind;
use std::time::Duration;
use std::{panic, thread};

use base64::prelude::{BASE64_STANDARD, Engine};
use http_body_util::BodyExt;
use hyper::header::{CONTENT_LENGTH, LOCATION, TRANSFER_ENCODING};
use hyper::{Request, Uri};
use tokio::runtime;
use tokio::time::timeout;

use crate::client::{Body, Client, SendError, authority};
use crate::connect::{Connector, Timeouts, Tls, default_port};
use crate::proxy::Proxies;
use crate::response::{HttpError, Response};

/// Java's limit.
const MAX_REDIRECTS: usize = 20;

/// The limits of a client's requests.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// For the TCP connection.
    pub connect_timeout: Duration,
    /// For each read.
    pub read_timeout: Duration,
    /// For a whole request, which a server could otherwise prolong byte by byte.
    pub timeout: Duration,
    /// The maximum size of a response.
    pub max_body_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        let timeout = Duration::from_secs(10);
        Self { connect_timeout: timeout, read_timeout: timeout, timeout, max_body_bytes: 4 << 20 }
    }
}

/// Opens a connection for each request.
pub struct BlockingClient {
    client: Client,
    limits: Limits,
}

impl BlockingClient {
    /// Only `https:` URLs need `tls`.
    pub fn new(tls: Option<Tls>, proxies: Proxies, limits: Limits) -> Self {
        let timeouts = Timeouts {
            setup: limits.timeout,
            connect: limits.connect_timeout,
            is_connect_shared: true,
            stall: limits.read_timeout,
        };
        Self { client: Client::new(Connector { tls, timeouts, on_write: drop }, proxies), limits }
    }

    /// One attempt at a GET request. [`Backoff`](crate::Backoff) adds retries.
    ///
    /// # Errors
    /// When no complete response arrives.
    pub fn get(&self, url: &str, headers: &[(&str, &str)]) -> Result<Response, HttpError> {
        self.request("GET", url, headers, None)
    }

    /// As [`get`](Self::get), with any method.
    pub fn request(
        &self,
        method: &str,
        url: &str,
        headers: &[(&str, &str)],
        body: Option<&str>,
    ) -> Result<Response, HttpError> {
        let mut url: Uri = url.parse().map_err(|error| HttpError::permanent(format!("invalid URL: {error}")))?;
        let has_credentials = body.is_some() || has_header(headers, "authorization");
        for _ in 0..MAX_REDIRECTS {
            let response = self.send(build(method, &url, headers, body)?)?;
            let keeps_method = matches!((response.status.as_u16(), method), (307 | 308, _) | (301..=303, "GET"));
            // TLS is never dropped, and credentials go to no other server.
            let is_safe =
                |next: &Uri| next.scheme() == url.scheme() && (!has_credentials || next.authority() == url.authority());
            match response.location.as_ref().and_then(|location| resolve(&url, location)) {
                Some(next) if keeps_method && is_safe(&next) => url = next,
                _ => return Ok(response),
            }
        }
        Err(HttpError::permanent("too many redirects"))
    }

    /// Uses a thread of its own, because a runtime cannot be started inside the caller's.
    fn send(&self, request: Request<Body>) -> Result<Response, HttpError> {
        let run = || {
            let runtime = runtime::Builder::new_current_thread().enable_all().build().map_err(HttpError::retriable)?;
            let outcome = runtime.block_on(async { timeout(self.limits.timeout, self.exchange(request)).await });
            // The lookup of a host cannot be cancelled.
            runtime.shutdown_background();
            outcome.map_err(|_| HttpError::retriable("timeout: global"))?
        };
        thread::scope(|scope| {
            let thread = thread::Builder::new().name("http-client".to_owned()).spawn_scoped(scope, run);
            thread.map_err(HttpError::retriable)?.join().unwrap_or_else(|cause| panic::resume_unwind(cause))
        })
    }

    async fn exchange(&self, request: Request<Body>) -> Result<Response, HttpError> {
        let (head, mut frames) = self.client.send(request).await?.into_parts();
        let has_length = head.headers.contains_key(CONTENT_LENGTH) || head.headers.contains_key(TRANSFER_ENCODING);
        let limit = self.limits.max_body_bytes;
        let mut body = Vec::new();
        while let Some(frame) = frames.frame().await {
            let data = match frame.map_err(SendError::from) {
                // As in Java, a body without a length may end without `close_notify`. Truncated JSON does not parse.
                Err(error) if !has_length && error.cause.kind() == ErrorKind::UnexpectedEof => break,
                frame => frame?.into_data().unwrap_or_default(),
            };
            if body.len() + data.len() > limit {
                return Err(HttpError::permanent(format!("the response body is larger than request limit: {limit}")));
            }
            body.extend_from_slice(&data);
        }
        let location = head.headers.get(LOCATION).and_then(|it| it.to_str().ok()).map(str::to_owned);
        Ok(Response { status: head.status, body, location })
    }
}

impl From<SendError> for HttpError {
    fn from(error: SendError) -> Self {
        match (error.cause.kind(), error.cause.get_ref()) {
            (ErrorKind::TimedOut, None) => Self::retriable(format!("timeout: connect{}", error.route)),
            (ErrorKind::TimedOut, Some(_)) => Self::retriable(format!("timeout: per read{}", error.route)),
            // An invalid proxy property.
            (_, Some(cause)) if cause.is::<Self>() => Self::permanent(cause),
            _ => Self { is_retriable: !error.is_invalid_certificate, reason: error.to_string() },
        }
    }
}

/// The user and password of `url` become a header, unless `headers` has credentials.
fn build(method: &str, url: &Uri, headers: &[(&str, &str)], body: Option<&str>) -> Result<Request<Body>, HttpError> {
    let (Some(scheme @ ("http" | "https")), Some(host), Some(path)) =
        (url.scheme_str(), url.host(), url.path_and_query())
    else {
        return Err(HttpError::permanent("invalid URL"));
    };
    let port = url.port_u16().filter(|port| *port != default_port(url)).map(|port| format!(":{port}"));
    let request = Request::builder().method(method).uri(format!("{scheme}://{host}{}{path}", port.unwrap_or_default()));
    let mut request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    if !has_header(headers, "accept") {
        request = request.header("accept", "*/*");
    }
    if let Some((login, _)) = authority(url).rsplit_once('@').filter(|_| !has_header(headers, "authorization")) {
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        request =
            request.header("authorization", format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:{password}"))));
    }
    let body = Body::new(body.unwrap_or_default().to_owned().map_err(Into::into));
    request.body(body).map_err(|error| HttpError::permanent(format!("http: {error}")))
}

fn has_header(headers: &[(&str, &str)], name: &str) -> bool {
    headers.iter().any(|(given, _)| given.eq_ignore_ascii_case(name))
}

/// The target of a redirect from `base`.
fn resolve(base: &Uri, location: &str) -> Option<Uri> {
    let scheme = base.scheme()?;
    let url = match location.split_once('/') {
        Some((first, _)) if first.ends_with(':') => location.to_owned(),
        Some(("", rest)) if rest.starts_with('/') => format!("{scheme}:{location}"),
        Some(("", _)) => format!("{scheme}://{}{location}", base.authority()?),
        _ => format!("{scheme}://{}{}/{location}", base.authority()?, base.path().rsplit_once('/')?.0),
    };
    url.parse().ok()
}

#[cfg(test)]
mod tests;
