//! A `file:`, `http:` or `https:` URL of an identity provider. All calls block.

use std::io;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use ureq::http::Response;
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::{Agent, Body};

use crate::properties::{Properties, SecurityError, read_file};
use crate::store::Stores;
use crate::tls::default_provider;

pub(super) const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_BODY_BYTES: u64 = 1 << 20;

pub(super) enum Endpoint {
    File(String),
    Http(Agent, String),
}

impl Endpoint {
    /// The URL in the setting `key`. As in Kafka, its trust store is among the JAAS `options`.
    pub(super) fn new(properties: &Properties, key: &str, options: &Properties) -> Result<Self, SecurityError> {
        let url = properties.get(key).unwrap_or_default();
        let roots = match url.split_once(':') {
            Some(("file", path)) => return Ok(Self::File(percent_decode_str(path).decode_utf8_lossy().into())),
            Some(("http", _)) => Vec::new(),
            Some(("https", _)) => Stores::load(options)?.trusted_or_system(),
            _ => return Err(properties.error(key, "OAUTHBEARER needs a file:, http: or https: URL here")),
        };
        let roots = RootCerts::from(roots.iter().map(|it| Certificate::from_der(&it.der).to_owned()));
        let tls = TlsConfig::builder().root_certs(roots).unversioned_rustls_crypto_provider(default_provider().into());
        // Requests go to this URL and nowhere else.
        let config = Agent::config_builder().proxy(None).max_redirects(0).max_idle_connections(0);
        let config = config.http_status_as_error(false).timeout_global(Some(TIMEOUT)).tls_config(tls.build());
        Ok(Self::Http(config.build().into(), url.to_owned()))
    }

    pub(super) fn get(&self) -> io::Result<Vec<u8>> {
        match self {
            Self::File(path) => read_file(path),
            Self::Http(agent, url) => body(agent.get(url).call()),
        }
    }
}

/// The body of a successful response. A rejected request fails with `PermissionDenied`.
pub(super) fn body(response: Result<Response<Body>, ureq::Error>) -> io::Result<Vec<u8>> {
    let mut response = response.map_err(io::Error::other)?;
    let kind = match response.status().as_u16() {
        200..300 => {
            return response.body_mut().with_config().limit(MAX_BODY_BYTES).read_to_vec().map_err(io::Error::other);
        }
        300..=405 => io::ErrorKind::PermissionDenied,
        _ => io::ErrorKind::Other,
    };
    Err(io::Error::new(kind, format!("HTTP status {}", response.status())))
}
