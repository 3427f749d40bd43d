//! Requests to a registry, configured with the names that Confluent's clients use.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use milena_security::{ClientSecurity, Protocol};
use percent_encoding::percent_decode_str;
use serde_json::Value;
use ureq::Agent;
use ureq::http::{StatusCode, Uri};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{Connector, TcpConnector};

use super::MAX_SOURCE_BYTES;
use super::tls::TlsConnector;
use crate::{Result, SchemaError};

/// Required for the TLS settings, and optional for the credentials.
const PREFIX: &str = "schema.registry.";
const URL: &str = "schema.registry.url";
const USER_INFO: &str = "basic.auth.user.info";
const TOKEN: &str = "bearer.auth.token";
/// Accepted, although the other settings imply them.
const SOURCES: [&str; 2] = ["basic.auth.credentials.source", "bearer.auth.credentials.source"];
const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn reads(key: &str) -> bool {
    let name = key.trim_start_matches(PREFIX);
    let is_tls = name != key && name.starts_with("ssl.") && ClientSecurity::reads(name);
    key == URL || is_tls || [USER_INFO, TOKEN].contains(&name) || SOURCES.contains(&name)
}

pub(super) struct Http {
    agent: Agent,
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
        let protocol = Protocol { tls: servers.iter().any(|server| server.url.starts_with("https:")), sasl: false };
        let settings = properties.iter().filter_map(|(key, value)| Some((key.strip_prefix(PREFIX)?, value))).collect();
        let security =
            ClientSecurity::new(protocol, &settings).map_err(|it| SchemaError::Config(format!("{PREFIX}{it}")))?;
        // The credentials go to these URLs and nowhere else.
        let config = Agent::config_builder().proxy(None).max_redirects(0).max_idle_connections(0);
        let config = config.http_status_as_error(false).timeout_global(Some(TIMEOUT)).build();
        let connector = ().chain(TcpConnector::default()).chain(TlsConnector(security.tls));
        Ok(Some(Self { agent: Agent::with_parts(config, connector, DefaultResolver::default()), servers }))
    }

    /// Tries the servers in order, until one accepts or rejects the request.
    pub(super) fn get(&self, path: &str) -> Result<Value> {
        let mut failures = Vec::new();
        for server in &self.servers {
            let url = format!("{}{path}", server.url);
            match self.request(&url, server.authorization.as_deref()) {
                Ok((StatusCode::OK, body)) if body.is_object() => return Ok(body),
                Ok((status, body)) => {
                    let detail = body["message"].as_str().unwrap_or("not a response of a schema registry");
                    let message = format!("{url}: {status}: {detail:.200}");
                    match status.as_u16() {
                        401 => {
                            return Err(SchemaError::Rejected(format!(
                                "{url}: {status}; check {USER_INFO} or {TOKEN}"
                            )));
                        }
                        404 => return Err(SchemaError::NotFound(message)),
                        400..429 => return Err(SchemaError::Rejected(message)),
                        _ => failures.push(message),
                    }
                }
                Err(error) => failures.push(format!("{}: {error}", server.url)),
            }
        }
        Err(SchemaError::Unavailable(failures.join("; ")))
    }

    /// A body that is not JSON becomes null.
    fn request(&self, url: &str, authorization: Option<&str>) -> Result<(StatusCode, Value), ureq::Error> {
        let mut request =
            self.agent.get(url).header("Accept", "application/vnd.schemaregistry.v1+json, application/json");
        if let Some(authorization) = authorization {
            request = request.header("Authorization", authorization);
        }
        let mut response = request.call()?;
        let body = response.body_mut().with_config().limit(MAX_SOURCE_BYTES as u64).read_to_vec()?;
        Ok((response.status(), serde_json::from_slice(&body).unwrap_or_default()))
    }
}
