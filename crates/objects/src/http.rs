//! The HTTP client under `object_store`: HTTP/1.1 on kept-alive connections, with retries.
//!
//! It returns an error status as a [`Failure`], because the library drops the headers that explain it, and takes a missing bucket
//! for a missing object. It follows no redirects.

mod connect;
mod proxy;
mod rejection;
mod tls;

use std::sync::Arc;
use std::thread::{self, ThreadId};
use std::time::Duration;
use std::{fmt, io};

use async_trait::async_trait;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use hyper::header::{CONTENT_LENGTH, HOST, HeaderValue, PROXY_AUTHORIZATION, USER_AGENT};
use hyper::{Method, Response, Uri};
use milena_io::{RealRng, Rng};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpResponseBody,
    HttpService,
};
use parking_lot::Mutex;
use rustls::ClientConfig;

use crate::bucket::Bucket;
use crate::error::{Failure, OpenError, chain};
use crate::variables::Variables;
use proxy::Proxy;

/// The mean delay before each retry. The caller backs off during a longer outage.
const RETRY_DELAYS_MS: [u64; 3] = [20, 200, 600];

/// Gives the library one client for the store and for its credentials.
#[derive(Debug, Clone)]
pub(crate) struct Connector(pub(crate) HttpClient);

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(self.0.clone())
    }
}

/// A client for the store at `url`.
pub(crate) fn client(
    url: &str,
    bucket: &Bucket,
    ca_file: Option<&str>,
    variables: &Variables,
) -> Result<Connector, OpenError> {
    match tls::config(bucket.get("ca_file").or(ca_file), bucket.get("verify_certificate") != Some("false")) {
        Err(error) if url.starts_with("https:") => Err(error),
        tls => Ok(Connector(HttpClient::new(Client { tls, variables: variables.clone(), pool: Mutex::default() }))),
    }
}

struct Client {
    /// A store without TLS needs it only if its credentials come from a server.
    tls: Result<Arc<ClientConfig>, OpenError>,
    variables: Variables,
    /// The connections that are idle or receive a body.
    pool: Mutex<Vec<Connection>>,
}

struct Connection {
    origin: String,
    /// Only the thread that drives it uses it, so that a body does not cross threads piece by piece.
    thread: ThreadId,
    /// The proxy that reads the requests, as opposed to a tunnel.
    forwarder: Option<Proxy>,
    sender: SendRequest<HttpRequestBody>,
}

impl Client {
    fn idle_connection(&self, origin: &str) -> Option<Connection> {
        let thread = thread::current().id();
        let mut pool = self.pool.lock();
        pool.retain(|it| !it.sender.is_closed());
        let at = pool.iter().rposition(|it| it.thread == thread && it.origin == origin && it.sender.is_ready())?;
        Some(pool.remove(at))
    }

    async fn connection(&self, origin: &str, url: &Uri) -> io::Result<Connection> {
        if let Some(connection) = self.idle_connection(origin) {
            return Ok(connection);
        }
        let tls = origin.starts_with("https:").then(|| self.tls.clone()).transpose().map_err(io::Error::other)?;
        let proxy = proxy::select(url, &self.variables)?;
        let forwarder = proxy.clone().filter(|_| tls.is_none());
        let sender = connect::open(url, proxy.as_ref(), tls).await.map_err(|error| match &proxy {
            Some(proxy) => io::Error::new(error.kind(), format!("{error} (through the proxy {})", proxy.address)),
            None => error,
        })?;
        Ok(Connection { origin: origin.to_owned(), thread: thread::current().id(), forwarder, sender })
    }

    async fn send(&self, origin: &str, mut request: HttpRequest) -> io::Result<Response<Incoming>> {
        let mut connection = self.connection(origin, request.uri()).await?;
        let host = HeaderValue::from_str(origin.rsplit('/').next().unwrap_or_default()).map_err(io::Error::other)?;
        request.headers_mut().insert(HOST, host);
        request.headers_mut().insert(USER_AGENT, HeaderValue::from_static("milena"));
        if [Method::POST, Method::PUT].contains(request.method()) {
            let length = request.body().content_length();
            request.headers_mut().insert(CONTENT_LENGTH, length.into());
        }
        if let Some(proxy) = &connection.forwarder {
            let value = proxy.authorization.as_ref().and_then(|value| HeaderValue::from_str(value).ok());
            request.headers_mut().extend(value.map(|value| (PROXY_AUTHORIZATION, value)));
        } else {
            *request.uri_mut() = request.uri().path_and_query().cloned().map(Uri::from).unwrap_or_default();
        }
        let response = connection.sender.send_request(request).await.map_err(|error| root_cause(&error))?;
        self.pool.lock().push(connection);
        Ok(response)
    }

    async fn attempt(&self, request: HttpRequest) -> Result<HttpResponse, Failure> {
        let authority = request.uri().authority().map_or("", |it| it.as_str());
        let origin = format!("{}://{authority}", request.uri().scheme_str().unwrap_or_default());
        let method = request.method().clone();
        let response = self.send(&origin, request).await.map_err(|error| unreachable(&origin, &error))?;
        if !response.status().is_success() {
            return Err(rejection::explain(&origin, &method, response).await);
        }
        let broken = move |error| HttpError::new(HttpErrorKind::Unknown, unreachable(&origin, &root_cause(&error)));
        Ok(response.map(|body| HttpResponseBody::new(body.map_err(broken))))
    }
}

#[async_trait]
impl HttpService for Client {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let mut delays_ms = RETRY_DELAYS_MS.into_iter();
        loop {
            match (self.attempt(request.clone()).await, delays_ms.next()) {
                (Err(failure), Some(ms)) if is_retriable(&failure) => {
                    tokio::time::sleep(Duration::from_millis(ms / 2 + RealRng.below(ms))).await;
                }
                (outcome, _) => return outcome.map_err(|failure| HttpError::new(HttpErrorKind::Unknown, failure)),
            }
        }
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Client")
    }
}

/// Every request may be repeated. At worst, that leaves an empty upload for the sweep, or a create finds its own object.
fn is_retriable(failure: &Failure) -> bool {
    failure.kind == io::ErrorKind::NotConnected || matches!(failure.status, Some(408 | 429 | 500 | 502..=504))
}

fn root_cause(error: &hyper::Error) -> io::Error {
    match chain(error).find_map(|cause| cause.downcast_ref::<io::Error>()) {
        Some(cause) => io::Error::new(cause.kind(), cause.to_string()),
        None => io::Error::other(error.to_string()),
    }
}

fn unreachable(origin: &str, error: &io::Error) -> Failure {
    if let Some(cause @ rustls::Error::InvalidCertificate(_)) = error.get_ref().and_then(|it| it.downcast_ref()) {
        let advice = "check the endpoint's host name, and name its certificate authority with the option ca_file or SSL_CERT_FILE";
        return Failure::new(io::ErrorKind::Other, format!("{origin}: {}", milena_security::explain(cause)), advice);
    }
    let kind = if error.kind() == io::ErrorKind::TimedOut { error.kind() } else { io::ErrorKind::NotConnected };
    Failure::new(
        kind,
        format!("{origin}: {error}"),
        "check that the store is up, and the scheme, host and port of the endpoint",
    )
}
