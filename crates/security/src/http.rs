//! The HTTP client for identity providers, schema registries and Kubernetes. It has the stores and certificate checks of a Kafka
//! connection, and the JVM's proxies. All calls block.

mod proxy;
mod response;
mod retry;
mod transport;

use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;
use ureq::Agent;
use ureq::http::Request;
pub use ureq::http::{StatusCode, Uri};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{ConnectProxyConnector, Connector, TcpConnector};

use crate::jvm::system_property;
use crate::properties::{Properties, SecurityError};
use crate::store::{STORE_KEYS, Stores};
use crate::tls::client_config;
pub use response::{HttpError, Response};
pub use retry::Backoff;
use transport::StreamConnector;

/// Java's limit.
const MAX_REDIRECTS: usize = 20;

/// The limits and the route of a client's requests.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// For the TCP connection.
    pub connect_timeout: Duration,
    /// For each read.
    pub read_timeout: Duration,
    /// For a whole request, which a server could otherwise prolong byte by byte.
    pub timeout: Duration,
    /// The maximum size of a response.
    pub max_body_bytes: usize,
    /// Whether the JVM's proxy properties apply.
    pub uses_proxy: bool,
    /// Whether `javax.net.ssl.keyStore` applies if no store is set. Kafka does not use it for identity providers.
    pub uses_jvm_key_store: bool,
}

impl Default for Options {
    fn default() -> Self {
        let timeout = Duration::from_secs(10);
        Self {
            connect_timeout: timeout,
            read_timeout: timeout,
            timeout,
            max_body_bytes: 4 << 20,
            uses_proxy: true,
            uses_jvm_key_store: false,
        }
    }
}

/// Opens a connection for each request.
pub struct Client {
    tls: Option<Arc<ClientConfig>>,
    options: Options,
}

impl Client {
    /// A client for URLs with the scheme of `url`. For `https:`, it reads the `ssl.*` settings.
    ///
    /// # Errors
    /// The first setting that cannot be used.
    pub fn new(url: &str, properties: &Properties, options: Options) -> Result<Self, SecurityError> {
        let has_tls = url.split_once(':').is_some_and(|(scheme, _)| scheme.eq_ignore_ascii_case("https"));
        let is_default = options.uses_jvm_key_store && STORE_KEYS.iter().all(|key| properties.get(key).is_none());
        let stores = || if is_default { Stores::of_jvm() } else { Stores::load(properties) };
        let tls = has_tls.then(|| client_config(properties, &stores()?)).transpose()?;
        Ok(Self { tls, options })
    }

    /// One attempt at a GET request. [`Backoff`] adds retries.
    ///
    /// # Errors
    /// When no complete response arrives.
    pub fn get(&self, url: &str, headers: &[(&str, &str)]) -> Result<Response, HttpError> {
        self.call(url, headers, None)
    }

    /// As [`get`](Self::get), but a POST request if there is a `body`.
    pub(crate) fn call(&self, url: &str, headers: &[(&str, &str)], body: Option<&str>) -> Result<Response, HttpError> {
        self.request(if body.is_some() { "POST" } else { "GET" }, url, headers, body)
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
        let has_credentials =
            body.is_some() || headers.iter().any(|(name, _)| name.eq_ignore_ascii_case("authorization"));
        for _ in 0..MAX_REDIRECTS {
            let proxy = if self.options.uses_proxy { jvm_proxy(&url)? } else { None };
            let response =
                self.send(method, &url, proxy.as_deref(), headers, body).map_err(|it| HttpError::failed(&it, proxy))?;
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

    fn send(
        &self,
        method: &str,
        url: &Uri,
        proxy: Option<&str>,
        headers: &[(&str, &str)],
        body: Option<&str>,
    ) -> Result<Response, ureq::Error> {
        let request = Request::builder().method(method).uri(url);
        let mut request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let mut streams = StreamConnector { tls: self.tls.clone(), origin: None };
        let mut tunnel = None;
        match proxy {
            // Proxies commonly allow a tunnel only to port 443.
            Some(proxy) if url.scheme_str() == Some("http") => {
                let host = url.authority().and_then(|it| it.as_str().rsplit('@').next()).unwrap_or_default();
                let path = url.path_and_query().map(ToString::to_string).unwrap_or_default();
                request = request.uri(format!("http://{proxy}{path}")).header("Host", host);
                streams.origin = Some(format!("http://{host}"));
            }
            Some(proxy) => tunnel = Some(ureq::Proxy::new(&format!("http://{proxy}"))?),
            None => {}
        }
        let config = Agent::config_builder()
            .proxy(tunnel)
            .max_redirects(0)
            .max_idle_connections(0)
            .http_status_as_error(false)
            .timeout_connect(Some(self.options.connect_timeout))
            .timeout_per_read(Some(self.options.read_timeout))
            .timeout_global(Some(self.options.timeout));
        let connector = ().chain(ConnectProxyConnector::default()).chain(TcpConnector::default()).chain(streams);
        let agent = Agent::with_parts(config.build(), connector, DefaultResolver::default());
        let mut response = match body {
            Some(body) => agent.run(request.body(body)?)?,
            None => agent.run(request.body(())?)?,
        };
        Ok(Response {
            status: response.status(),
            location: response.headers().get("location").and_then(|it| it.to_str().ok()).map(str::to_owned),
            body: response.body_mut().with_config().limit(self.options.max_body_bytes as u64).read_to_vec()?,
        })
    }
}

/// The TLS configuration of a [`Client`], for a caller that opens its own connections.
///
/// # Errors
/// The first `ssl.*` setting that cannot be used.
pub fn tls_config(properties: &Properties) -> Result<Arc<ClientConfig>, SecurityError> {
    client_config(properties, &Stores::load(properties)?)
}

/// The `host:port` of the proxy that the JVM's system properties select for `url`.
///
/// # Errors
/// A property that is invalid or not supported.
pub fn jvm_proxy(url: &Uri) -> Result<Option<String>, HttpError> {
    proxy::select(url, &system_property)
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
