//! Puts the HTTP client under `object_store`, with a store's timeouts and retries.
//!
//! It returns an error status as a [`Failure`], because the library drops the headers that explain it, and takes a missing bucket
//! for a missing object. It follows no redirects.

mod rejection;
mod tls;

use std::time::Duration;
use std::{fmt, io};

use async_trait::async_trait;
use http_body_util::BodyExt;
use milena_http_client::{Body, Client, Proxies, SendError, Timeouts};
use milena_io::{RealRng, Rng, background};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};

use crate::bucket::Bucket;
use crate::error::{Failure, OpenError};
use crate::variables::Variables;
use crate::workers::STALL_TIMEOUT;

const TIMEOUTS: Timeouts =
    Timeouts { setup: STALL_TIMEOUT, connect: Duration::from_secs(5), is_connect_shared: false, stall: STALL_TIMEOUT };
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
    let tls = match tls::config(bucket.get("ca_file").or(ca_file), bucket.get("verify_certificate") != Some("false")) {
        Err(error) if url.starts_with("https:") => return Err(error),
        tls => tls,
    };
    let variables = variables.clone();
    let variable = Box::new(move |name: &str| variables.get(name).map(str::to_owned));
    let connector =
        milena_http_client::Connector { tls: tls.clone().ok(), timeouts: TIMEOUTS, on_write: background::yield_after };
    let client = Client::new(connector, Proxies::JvmOrVariables(milena_security::system_property, variable));
    Ok(Connector(HttpClient::new(Service { client, tls_error: tls.err() })))
}

struct Service {
    client: Client,
    /// A store without TLS needs a trust store only if its credentials come from a server.
    tls_error: Option<OpenError>,
}

impl Service {
    async fn attempt(&self, request: HttpRequest) -> Result<HttpResponse, Failure> {
        let authority = request.uri().authority().map_or("", |it| it.as_str());
        let origin = format!("{}://{authority}", request.uri().scheme_str().unwrap_or_default());
        if let Some(error) = self.tls_error.as_ref().filter(|_| origin.starts_with("https:")) {
            return Err(unreachable(&origin, &io::Error::other(error.clone()).into()));
        }
        let method = request.method().clone();
        let request = request.map(|body| Body::new(body.map_err(Into::into)));
        let response = self.client.send(request).await.map_err(|error| unreachable(&origin, &error))?;
        if !response.status().is_success() {
            return Err(rejection::explain(&origin, &method, response).await);
        }
        let broken = move |error| HttpError::new(HttpErrorKind::Unknown, unreachable(&origin, &SendError::from(error)));
        Ok(response.map(|body| HttpResponseBody::new(body.map_err(broken))))
    }
}

#[async_trait]
impl HttpService for Service {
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

impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Service")
    }
}

/// Every request may be repeated. At worst, that leaves an empty upload for the sweep, or a create finds its own object.
fn is_retriable(failure: &Failure) -> bool {
    failure.kind == io::ErrorKind::NotConnected || matches!(failure.status, Some(408 | 429 | 500 | 502..=504))
}

fn unreachable(origin: &str, error: &SendError) -> Failure {
    if error.is_invalid_certificate {
        let advice = "check the endpoint's host name, and name its certificate authority with the option ca_file or SSL_CERT_FILE";
        return Failure::new(io::ErrorKind::Other, format!("{origin}: {error}"), advice);
    }
    let kind =
        if error.cause.kind() == io::ErrorKind::TimedOut { error.cause.kind() } else { io::ErrorKind::NotConnected };
    Failure::new(
        kind,
        format!("{origin}: {error}"),
        "check that the store is up, and the scheme, host and port of the endpoint",
    )
}
