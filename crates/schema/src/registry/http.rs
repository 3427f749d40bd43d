//! Requests to a registry, configured with the names that Confluent's clients use.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use milena_security::ClientSecurity;
use milena_security::http::{Backoff, Client, HttpError, Options, Uri};
use percent_encoding::percent_decode_str;
use serde_json::Value;

use super::MAX_SOURCE_BYTES;
use crate::{Result, SchemaError};

/// Required for the TLS settings, and optional for the credentials.
const PREFIX: &str = "schema.registry.";
const URL: &str = "schema.registry.url";
const USER_INFO: &str = "basic.auth.user.info";
const TOKEN: &str = "bearer.auth.token";
/// Accepted, although the other settings imply them.
const SOURCES: [&str; 2] = ["basic.auth.credentials.source", "bearer.auth.credentials.source"];
/// Short, because a command or a page of the console waits.
const BACKOFF: Backoff = Backoff { initial: Duration::from_millis(100), total: Duration::from_secs(1), min_retries: 0 };

pub(super) fn reads(key: &str) -> bool {
    let name = key.trim_start_matches(PREFIX);
    let is_tls = name != key && name.starts_with("ssl.") && ClientSecurity::reads(name);
    key == URL || is_tls || [USER_INFO, TOKEN].contains(&name) || SOURCES.contains(&name)
}

pub(super) struct Http {
    client: Client,
    servers: Vec<Server>,
}

struct Server {
    /// Without credentials.
    url: String,
    authorization: Option<String>,
}

fn basic(user_info: &str) -> String {
    format!("Basic {}", STANDARD.encode(user_info))
}

impl Server {
    fn parse(url: &str, authorization: Option<String>) -> Option<Self> {
        let (scheme, rest) = url.trim().split_once("://").filter(|(scheme, _)| ["http", "https"].contains(scheme))?;
        let (user_info, rest) = rest.rsplit_once('@').map_or((None, rest), |(user_info, rest)| (Some(user_info), rest));
        let from_url = user_info.map(|it| basic(&percent_decode_str(it).decode_utf8_lossy()));
        let url = format!("{scheme}://{}", rest.trim_end_matches('/'));
        url.parse::<Uri>().is_ok().then(|| Self { url, authorization: from_url.or(authorization) })
    }
}

impl Http {
    pub(super) fn new(properties: &[(&str, &str)]) -> Result<Option<Self>> {
        let get = |name: &str| {
            let found = properties.iter().rfind(|(key, _)| *key == name || key.strip_prefix(PREFIX) == Some(name));
            found.map(|(_, value)| value.trim()).filter(|value| !value.is_empty())
        };
        let Some(urls) = get(URL) else { return Ok(None) };
        let authorization = get(USER_INFO).map(basic).or_else(|| Some(format!("Bearer {}", get(TOKEN)?)));
        let servers: Option<Vec<_>> = urls.split(',').map(|url| Server::parse(url, authorization.clone())).collect();
        let servers =
            servers.ok_or_else(|| SchemaError::Config(format!("{URL}: expected http:// or https:// URLs")))?;
        let settings = properties.iter().filter_map(|(key, value)| Some((key.strip_prefix(PREFIX)?, value))).collect();
        let strictest = servers.iter().find(|server| server.url.starts_with("https:")).unwrap_or(&servers[0]);
        let client = Client::new(
            &strictest.url,
            &settings,
            Options { max_body_bytes: MAX_SOURCE_BYTES, uses_jvm_key_store: true, ..Options::default() },
        );
        Ok(Some(Self { client: client.map_err(|it| SchemaError::Config(format!("{PREFIX}{it}")))?, servers }))
    }

    /// Tries the servers in order, until one accepts or rejects the request.
    pub(super) fn get(&self, path: &str) -> Result<Value> {
        let outcome = BACKOFF.retry(|| {
            let mut failures = Vec::new();
            let mut is_retriable = false;
            for server in &self.servers {
                match self.request(server, path) {
                    Ok(verdict) => return Ok(verdict),
                    Err(error) => {
                        is_retriable |= error.is_retriable;
                        failures.push(format!("{}: {error}", server.url));
                    }
                }
            }
            Err(HttpError { is_retriable, reason: failures.join("; ") })
        });
        outcome.map_err(|error| SchemaError::Unavailable(error.reason))?
    }

    /// The inner error is a rejection, which the other servers would repeat.
    fn request(&self, server: &Server, path: &str) -> Result<Result<Value>, HttpError> {
        let url = format!("{}{path}", server.url);
        let mut headers = vec![("Accept", "application/vnd.schemaregistry.v1+json, application/json")];
        headers.extend(server.authorization.as_deref().map(|value| ("Authorization", value)));
        let response = self.client.get(&url, &headers)?;
        let status = response.status;
        if status == 200
            && let Ok(body @ Value::Object(_)) = serde_json::from_slice(&response.body)
        {
            return Ok(Ok(body));
        }
        let secret = server.authorization.as_deref().and_then(|value| value.rsplit(' ').next());
        let detail = response.reason(secret.as_slice());
        let reason = format!("{status}: {}", detail.as_deref().unwrap_or("not a response of a schema registry"));
        Ok(Err(match status.as_u16() {
            401 => SchemaError::Rejected(format!("{url}: {status}; check {USER_INFO} or {TOKEN}")),
            404 => SchemaError::NotFound(format!("{url}: {reason}")),
            400..=407 | 409..=428 => SchemaError::Rejected(format!("{url}: {reason}")),
            code => return Err(HttpError { is_retriable: code >= 400, reason }),
        }))
    }
}
