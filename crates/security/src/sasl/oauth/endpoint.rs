//! A `file:`, `http:` or `https:` URL of an identity provider.

use std::time::Duration;

use milena_http_client::{BlockingClient, HttpError, Limits, Response};
use percent_encoding::percent_decode_str;

use super::allowed;
use crate::http::{self, Options};
use crate::properties::{Properties, SecurityError};

const MAX_BODY_BYTES: usize = 1 << 20;

pub(super) enum Endpoint {
    File(String),
    Http(Provider),
}

pub(super) struct Provider {
    client: Box<BlockingClient>,
    url: String,
}

impl Endpoint {
    /// The URL in the setting `key`. As in Kafka, its TLS settings are the JAAS `options`.
    pub(super) fn new(
        properties: &Properties,
        key: &str,
        options: &Properties,
        connect_timeout: Duration,
        read_timeout: Duration,
    ) -> Result<Self, SecurityError> {
        allowed::check_url(properties, key)?;
        let url = properties.get(key).unwrap_or_default();
        let (scheme, path) = url.split_once(':').unwrap_or_default();
        match &*scheme.to_ascii_lowercase() {
            "file" => Ok(Self::File(percent_decode_str(path).decode_utf8_lossy().into())),
            "http" | "https" => {
                // Kafka always checks a provider's host name.
                let options = options.with_keys_of(&Properties::default(), &["ssl.endpoint.identification.algorithm"]);
                let timeout = connect_timeout + 2 * read_timeout;
                let limits = Limits { connect_timeout, read_timeout, timeout, max_body_bytes: MAX_BODY_BYTES };
                let client = http::client(url, &options, Options { limits, ..Options::default() });
                let client =
                    client.map_err(|error| properties.error(key, format!("with the JAAS options: {error}")))?;
                Ok(Self::Http(Provider { client: Box::new(client), url: url.to_owned() }))
            }
            _ => Err(properties.error(key, "OAUTHBEARER needs a file:, http: or https: URL here")),
        }
    }
}

impl Provider {
    /// It blocks.
    pub(super) fn call(&self, headers: &[(&str, &str)], form: Option<&str>) -> Result<Response, HttpError> {
        let method = if form.is_some() { "POST" } else { "GET" };
        self.client.request(method, &self.url, &[headers, &[("Cache-Control", "no-cache")]].concat(), form)
    }
}
