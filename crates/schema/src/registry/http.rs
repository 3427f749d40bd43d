//! Requests to a registry, configured with the names that Confluent's clients use.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use milena_http_client::{Backoff, BlockingClient, HttpError, Limits, Response, Uri};
use milena_security::http::{self, Options};
use milena_security::sasl::BearerToken;
use milena_security::{ClientSecurity, Protocol};
use percent_encoding::percent_decode_str;
use serde_json::Value;

use crate::{RegistryClient, Result, SchemaError};

/// Required for the TLS settings, and optional for the credentials.
const PREFIX: &str = "schema.registry.";
const URL: &str = "schema.registry.url";
const USER_INFO: &str = "basic.auth.user.info";
const TOKEN: &str = "bearer.auth.token";
const BASIC_SOURCE: &str = "basic.auth.credentials.source";
/// The other settings imply their values, except for `SASL_INHERIT`.
const SOURCES: [&str; 2] = [BASIC_SOURCE, "bearer.auth.credentials.source"];
/// Has the proof for the audit log that a node's console acts for a browser.
pub const STAMP_HEADER: &str = "milena-console-stamp";
/// A page of a list can hold many large schemas.
const MAX_RESPONSE_BYTES: usize = 64 << 20;
/// After a status such as 429, Confluent's clients retry three times within up to 7 s.
const BUSY_BACKOFF: Backoff =
    Backoff { initial: Duration::from_millis(250), total: Duration::from_secs(7), min_retries: 3 };
/// While no server responds. Short, because a command or a page of the console waits.
const BACKOFF: Backoff = Backoff { initial: Duration::from_millis(100), total: Duration::from_secs(1), min_retries: 0 };

pub(super) fn reads(key: &str) -> bool {
    let name = key.trim_start_matches(PREFIX);
    let is_tls = name != key && name.starts_with("ssl.") && ClientSecurity::reads(name);
    key == URL || is_tls || [USER_INFO, TOKEN].contains(&name) || SOURCES.contains(&name)
}

/// Why a request has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{cause}")]
pub struct RequestError {
    /// The `error_code` of a rejection, or else its status. 0 if the registry is unavailable.
    pub code: u32,
    /// The registry's whole message, without credentials.
    pub message: String,
    /// The error with the URL, on one line.
    pub cause: SchemaError,
}

impl From<RequestError> for SchemaError {
    fn from(error: RequestError) -> Self {
        error.cause
    }
}

#[derive(Clone)]
pub(super) struct Http {
    client: Arc<BlockingClient>,
    pub(super) inherits_login: bool,
    pub(super) stamp: Option<String>,
    /// Replaces the credentials of all servers.
    token: Option<BearerToken>,
    servers: Vec<Server>,
}

#[derive(Clone)]
struct Server {
    /// Without credentials.
    url: String,
    authorization: Option<String>,
}

/// The error is a rejection, which the other servers would repeat.
type Verdict = Result<Value, RequestError>;

enum Failure {
    /// A server has responded with a status that asks for a retry.
    Busy(HttpError),
    Unreachable(HttpError),
}

fn basic(user_info: &str) -> String {
    format!("Basic {}", STANDARD.encode(user_info))
}

/// The header for a Kafka client's PLAIN or SCRAM login. Other mechanisms have no password.
fn sasl_authorization(properties: &[(&str, &str)]) -> Option<String> {
    let security = ClientSecurity::new(Protocol { tls: false, sasl: true }, &properties.iter().copied().collect());
    let login = security.ok()?.login?;
    login.user_and_password().map(|(user, password)| basic(&format!("{user}:{password}")))
}

impl Server {
    fn parse(url: &str, authorization: Option<String>) -> Option<Self> {
        let (scheme, rest) = url.trim().split_once("://").filter(|(scheme, _)| ["http", "https"].contains(scheme))?;
        let (user_info, rest) = rest.rsplit_once('@').map_or((None, rest), |(user_info, rest)| (Some(user_info), rest));
        let from_url = user_info.map(|it| basic(&percent_decode_str(it).decode_utf8_lossy()));
        let url = format!("{scheme}://{}", rest.trim_end_matches('/'));
        url.parse::<Uri>().is_ok().then(|| Self { url, authorization: from_url.or(authorization) })
    }

    fn verdict(&self, url: &str, response: &Response) -> Result<Verdict, HttpError> {
        let status = response.status;
        let body = match serde_json::from_slice::<Value>(&response.body) {
            Ok(body) if status.is_success() => return Ok(Ok(body)),
            _ if status == 204 => return Ok(Ok(Value::Null)),
            body => body.unwrap_or_default(),
        };
        let secret = self.authorization.as_deref().and_then(|value| value.rsplit(' ').next());
        let detail = response.reason(secret.as_slice());
        let reason = format!("{status}: {}", detail.as_deref().unwrap_or("not a response of a schema registry"));
        let cause = match status.as_u16() {
            401 => SchemaError::Rejected(format!("{url}: {status}; check {USER_INFO} or {TOKEN}")),
            404 => SchemaError::NotFound(format!("{url}: {reason}")),
            400..=407 | 409..=428 => SchemaError::Rejected(format!("{url}: {reason}")),
            code => return Err(HttpError { is_retriable: code >= 400, reason }),
        };
        let message = body["message"].as_str().unwrap_or(&reason);
        let message = secret.map_or_else(|| message.to_owned(), |secret| message.replace(secret, "***"));
        Ok(Err(RequestError {
            code: super::number(&body["error_code"]).unwrap_or(status.as_u16().into()),
            message,
            cause,
        }))
    }
}

impl RegistryClient {
    /// As [`with_login`](Self::with_login), with the value that the token has at each request.
    #[must_use]
    pub fn with_token(&self, token: BearerToken) -> Self {
        Self::new(Http { token: Some(token), ..self.http.clone() }, &self.cache)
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
        let inherits_login = get(BASIC_SOURCE).is_some_and(|source| source.eq_ignore_ascii_case("SASL_INHERIT"));
        // Without this setting, a login would come from the process's JAAS file, which on a node has the node's own.
        let has_login = inherits_login && get("sasl.jaas.config").is_some();
        let authorization = authorization.or_else(|| has_login.then(|| sasl_authorization(properties))?);
        let servers: Option<Vec<_>> = urls.split(',').map(|url| Server::parse(url, authorization.clone())).collect();
        let servers =
            servers.ok_or_else(|| SchemaError::Config(format!("{URL}: expected http:// or https:// URLs")))?;
        let settings = properties.iter().filter_map(|(key, value)| Some((key.strip_prefix(PREFIX)?, value))).collect();
        let strictest = servers.iter().find(|server| server.url.starts_with("https:")).unwrap_or(&servers[0]);
        let limits = Limits { max_body_bytes: MAX_RESPONSE_BYTES, ..Limits::default() };
        let client =
            http::client(&strictest.url, &settings, Options { limits, uses_jvm_key_store: true, ..Options::default() });
        let client = client.map_err(|error| SchemaError::Config(format!("{PREFIX}{error}")))?;
        Ok(Some(Self { client: Arc::new(client), inherits_login, stamp: None, token: None, servers }))
    }

    pub(super) fn with_login(&self, user: &str, password: &str) -> Self {
        let authorization = Some(basic(&format!("{user}:{password}")));
        let servers =
            self.servers.iter().map(|it| Server { url: it.url.clone(), authorization: authorization.clone() });
        Self { servers: servers.collect(), ..self.clone() }
    }

    pub(super) fn request(&self, method: &str, path: &str, body: Option<&str>) -> Result<Value, RequestError> {
        let outcome = BUSY_BACKOFF.retry(|| {
            let reached = BACKOFF.retry(|| match self.try_servers(method, path, body) {
                Err(Failure::Unreachable(error)) => Err(error),
                Err(Failure::Busy(error)) => Ok(Err(error)),
                Ok(verdict) => Ok(Ok(verdict)),
            });
            reached.map_err(|error| HttpError { is_retriable: false, ..error })?
        });
        outcome.map_err(|error| {
            let cause = SchemaError::Unavailable(error.reason);
            RequestError { code: 0, message: cause.to_string(), cause }
        })?
    }

    /// Tries the servers in order, until one accepts or rejects the request.
    fn try_servers(&self, method: &str, path: &str, body: Option<&str>) -> Result<Verdict, Failure> {
        let mut reasons = Vec::new();
        let mut is_retriable = false;
        let mut is_busy = false;
        let bearer = self.token.as_ref().map(|token| format!("Bearer {}", token.get()));
        for mut server in self.servers.iter().cloned() {
            server.authorization = bearer.clone().or(server.authorization);
            let url = format!("{}{path}", server.url);
            let mut headers = vec![("Accept", "application/vnd.schemaregistry.v1+json, application/json")];
            headers.extend(body.map(|_| ("Content-Type", "application/vnd.schemaregistry.v1+json")));
            headers.extend(server.authorization.as_deref().map(|value| ("Authorization", value)));
            headers.extend(self.stamp.as_deref().map(|value| (STAMP_HEADER, value)));
            let response = self.client.request(method, &url, &headers, body);
            match response.and_then(|it| server.verdict(&url, &it).inspect_err(|error| is_busy |= error.is_retriable)) {
                Ok(verdict) => return Ok(verdict),
                Err(error) => {
                    is_retriable |= error.is_retriable;
                    reasons.push(format!("{}: {error}", server.url));
                }
            }
        }
        let error = HttpError { is_retriable, reason: reasons.join("; ") };
        Err(if is_busy { Failure::Busy(error) } else { Failure::Unreachable(error) })
    }
}
