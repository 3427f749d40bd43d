//! Requests to the identity provider.

use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use milena_http::StatusCode;
use milena_http_client::{BlockingClient, Limits, Proxies};
use milena_operations::time::now_ms;
use milena_security::sasl::verified_claims;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use url::Url;

use super::attempt::Attempt;
use super::settings::{ClientSecret, OidcError, OidcSettings, web_url};
use super::tokens::{Tokens, invalid_claim};
use crate::error::{PageError, Result};

const MAX_RESPONSE_BYTES: usize = 1 << 20;
/// Web servers commonly reject a URL of more than 8 KiB.
const MAX_HINT_BYTES: usize = 7 << 10;
const METADATA_MAX_AGE: Duration = Duration::from_secs(300);
const OFFLINE_ACCESS: &str = "offline_access";
const DEFAULT_SCOPES: [&str; 3] = ["profile", "email", OFFLINE_ACCESS];

/// Bounds the threads of visitors without a session. A refresh does not wait for them.
static LOGINS: Semaphore = Semaphore::const_new(4);

/// An OpenID Connect provider.
pub struct OidcProvider {
    settings: OidcSettings,
    http: BlockingClient,
    /// Writes a line for the operator.
    pub(crate) warn: fn(&str),
    /// The discovery document, and when it was last requested.
    metadata: Mutex<Option<(Arc<Value>, Instant)>>,
}

impl OidcProvider {
    /// Sends no request, so that a provider's outage does not stop a node from starting.
    ///
    /// # Errors
    /// The first setting that cannot be used.
    pub fn new(settings: OidcSettings, warn: fn(&str)) -> Result<Self, OidcError> {
        settings.check()?;
        let trust = settings.ca_file.iter().map(|path| ("ssl.truststore.location", path)).collect();
        let tls = is_https(&settings.issuer).then(|| milena_security::http::tls(&trust)).transpose();
        let tls = tls.map_err(|error| OidcError::new("ca.file", error.reason))?;
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let proxies = Proxies::JvmOrVariables(milena_security::system_property, Box::new(variable));
        let http =
            BlockingClient::new(tls, proxies, Limits { max_body_bytes: MAX_RESPONSE_BYTES, ..Limits::default() });
        Ok(Self { settings, http, warn, metadata: Mutex::default() })
    }

    /// Reads the provider's configuration, and warns if that fails. It blocks.
    pub fn probe(&self) {
        if let Err(error) = self.metadata() {
            (self.warn)(&error.to_string());
        }
    }

    pub(crate) fn redirect_url(&self) -> Option<&str> {
        self.settings.redirect_url.as_deref()
    }

    /// Where the browser logs in.
    pub(crate) async fn authorization_url(self: &Arc<Self>, attempt: &Attempt) -> Result<Url> {
        let metadata = self.for_login(Self::metadata).await?;
        let scopes = self.scopes(&metadata);
        // A provider may ignore the scope without this (OpenID Connect Core, section 11).
        let needs_consent =
            scopes.contains(&OFFLINE_ACCESS) && self.settings.parameters().all(|(name, _)| name != "prompt");
        let mut url = self.endpoint(&metadata, "authorization_endpoint")?;
        url.query_pairs_mut()
            .append_pair("response_type", "code")
            .append_pair("client_id", &self.settings.client_id)
            .append_pair("redirect_uri", &attempt.redirect_url)
            .append_pair("scope", &scopes.join(" "))
            .append_pair("state", &attempt.state)
            .append_pair("nonce", &attempt.nonce())
            .append_pair("code_challenge", &attempt.challenge())
            .append_pair("code_challenge_method", "S256")
            .extend_pairs(needs_consent.then_some(("prompt", "consent")))
            .extend_pairs(self.settings.parameters().filter(|(_, value)| !value.is_empty()));
        Ok(url)
    }

    /// The scopes that a login requests.
    fn scopes(&self, metadata: &Value) -> Vec<&str> {
        let mut scopes = Vec::from_iter(self.settings.scopes.iter().flat_map(|entry| entry.split_whitespace()));
        if scopes.is_empty() {
            scopes.extend(DEFAULT_SCOPES.into_iter().filter(|scope| lists(&metadata["scopes_supported"], scope)));
        }

        scopes.retain(|scope| *scope != "openid");
        scopes.insert(0, "openid");
        scopes
    }

    /// The provider's own logout page, if it has one. Okta requires the ID token there.
    pub(crate) fn logout_url(&self, id_token: Option<&str>) -> Option<Url> {
        let (metadata, _) = self.metadata.lock().clone()?;
        let mut url = self.endpoint(&metadata, "end_session_endpoint").ok()?;
        url.query_pairs_mut().append_pair("client_id", &self.settings.client_id);
        if let Some(id_token) = id_token.filter(|token| token.len() <= MAX_HINT_BYTES) {
            url.query_pairs_mut().append_pair("id_token_hint", id_token);
        }
        Some(url)
    }

    /// The setting may differ in a final slash, which Auth0 has and most providers do not.
    pub(crate) fn is_issuer(&self, url: &str) -> bool {
        url.trim_end_matches('/') == self.settings.issuer.trim_end_matches('/')
    }

    /// Exchanges a code, and validates the ID token.
    pub(crate) async fn redeem(self: &Arc<Self>, attempt: Attempt, code: String) -> Result<Tokens> {
        self.for_login(move |provider| {
            let tokens = provider.tokens(&[
                ("grant_type", "authorization_code"),
                ("code", &code),
                ("redirect_uri", &attempt.redirect_url),
                ("code_verifier", &attempt.verifier()),
            ])?;
            let id = tokens.id.as_ref().ok_or_else(|| PageError::provider("its response has no ID token"))?;
            provider.validate(id, &attempt.nonce())?;
            if tokens.refresh.is_none() {
                (provider.warn)(
                    "a session will end with its first token: allow refresh tokens, and request offline_access",
                );
            }
            Ok(tokens)
        })
        .await
    }

    /// Fails with status 401 if the provider has ended the grant.
    pub(super) async fn refresh(self: Arc<Self>, token: String, granted_scope: Option<String>) -> Result<Tokens> {
        spawn_blocking(move || self.refresh_blocking(&token, granted_scope)).await.map_err(PageError::internal)?
    }

    /// RFC 6749, section 6, allows the granted scopes or none. Entra ID needs them, but a provider may also report them under
    /// other names than it accepts, or grant fewer without reporting that.
    fn refresh_blocking(&self, token: &str, granted_scope: Option<String>) -> Result<Tokens> {
        let metadata = self.metadata()?;
        let mut scopes = Vec::from_iter(granted_scope);
        scopes.push(self.scopes(&metadata).join(" "));
        scopes.dedup();

        let grant_type = ("grant_type", "refresh_token");
        let token = ("refresh_token", token);
        for scope in &scopes {
            match self.tokens(&[grant_type, token, ("scope", scope)]) {
                Err(error) if error.status == StatusCode::BAD_REQUEST => {
                    tracing::debug!(?scope, ?error, "console token not refreshed with this scope");
                }
                outcome => return outcome,
            }
        }
        self.tokens(&[grant_type, token])
    }

    /// Revokes a refresh token (RFC 7009).
    pub(super) async fn revoke(self: Arc<Self>, token: String) -> Result<()> {
        self.for_login(move |provider| {
            provider
                .post("revocation_endpoint", vec![("token", &token), ("token_type_hint", "refresh_token")])
                .map(drop)
        })
        .await
    }

    async fn for_login<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let permit = LOGINS.acquire().await;
        let provider = Arc::clone(self);
        let task = spawn_blocking(move || {
            // The request goes on if the browser leaves.
            let _permit = permit;
            work(&provider)
        });
        task.await.map_err(PageError::internal)?
    }

    fn validate(&self, id_token: &str, nonce: &str) -> Result<()> {
        let metadata = self.metadata()?;
        // Logins are rare, and without a cache no rotation of the keys is missed.
        let keys = self.get(self.endpoint(&metadata, "jwks_uri")?.as_str())?;
        let unsigned = || PageError::provider("no key of its jwks_uri has signed the ID token");
        let claims = verified_claims(&keys, id_token).ok_or_else(unsigned)?;
        let issuer = metadata["issuer"].as_str().unwrap_or_default();
        match invalid_claim(&claims, issuer, &self.settings.client_id, nonce, now_seconds()) {
            Some(name) => Err(PageError::provider(format!("the claim `{name}` of its ID token is invalid"))),
            None => Ok(()),
        }
    }

    fn metadata(&self) -> Result<Arc<Value>> {
        let known = self.metadata.lock().clone();
        let metadata = match known {
            Some((metadata, at)) if at.elapsed() < METADATA_MAX_AGE => return Ok(metadata),
            // The endpoints may work while the document is unavailable.
            Some((stale, _)) => self.discover().unwrap_or(stale),
            None => self.discover()?,
        };
        *self.metadata.lock() = Some((Arc::clone(&metadata), Instant::now()));
        Ok(metadata)
    }

    fn discover(&self) -> Result<Arc<Value>> {
        let url = format!("{}/.well-known/openid-configuration", self.settings.issuer.trim_end_matches('/'));
        let metadata = Arc::new(serde_json::from_slice::<Value>(&self.get(&url)?).unwrap_or_default());
        let unknown = || PageError::provider(format!("{url} is not the configuration of a provider"));
        let issuer = metadata["issuer"].as_str().ok_or_else(unknown)?;
        if !self.is_issuer(issuer) {
            return Err(PageError::provider(format!("{url} names another issuer, {issuer:.200}")));
        }
        Ok(metadata)
    }

    fn endpoint(&self, metadata: &Value, name: &str) -> Result<Url> {
        let url = metadata[name].as_str().filter(|url| is_https(url) || !is_https(&self.settings.issuer));
        url.and_then(web_url)
            .ok_or_else(|| PageError::provider(format!("its {name} is missing, or is not an HTTPS URL")))
    }

    fn get(&self, url: &str) -> Result<Vec<u8>> {
        let body = self.http.get(url, &[]).and_then(|response| response.success(&[]));
        body.map_err(|error| PageError::provider(format!("{url}: {error}")))
    }

    fn tokens(&self, grant: &[(&str, &str)]) -> Result<Tokens> {
        // The token request names the resource again (RFC 8707).
        let resources = self.settings.parameters().filter(|(name, _)| *name == "resource");
        let response = self.post("token_endpoint", grant.iter().copied().chain(resources).collect())?;
        Tokens::parse(&response, self.settings.user_claim.as_deref().unwrap_or("sub"), now_seconds())
    }

    /// Sends a form with the client's credentials. Fails with status 400 if its scope may be the cause.
    fn post(&self, endpoint: &str, fields: Vec<(&str, &str)>) -> Result<Value> {
        let metadata = self.metadata()?;
        let url = self.endpoint(&metadata, endpoint)?;
        let id = self.settings.client_id.as_str();
        let secret = self.settings.client_secret.as_ref().map(ClientSecret::read).transpose();
        let secret =
            secret.map_err(|error| PageError::internal(format!("The client secret cannot be read: {error}")))?;
        let secret = secret.unwrap_or_default();
        let basic = STANDARD.encode([id, &secret].map(encode).join(":"));
        let authorization = format!("Basic {basic}");
        let mut headers = vec![("Accept", "application/json"), ("Content-Type", "application/x-www-form-urlencoded")];
        let mut form = form_urlencoded::Serializer::new(String::new());
        form.extend_pairs(&fields);
        let methods = &metadata["token_endpoint_auth_methods_supported"];
        if secret.is_empty() {
            form.append_pair("client_id", id);
        } else if methods.is_null() || lists(methods, "client_secret_basic") {
            headers.push(("Authorization", &authorization));
        } else {
            form.append_pair("client_id", id).append_pair("client_secret", &secret);
        }
        let failure = |error| PageError::provider(format!("{url}: {error}"));
        let response = self.http.request("POST", url.as_str(), &headers, Some(&form.finish())).map_err(failure)?;
        let json: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        // The provider's message may quote the request.
        let sent = fields.iter().filter(|(name, _)| name.starts_with("code") || name.ends_with("token"));
        let secrets = sent.map(|(_, value)| *value).chain([&*secret, &basic]);
        let secrets = Vec::from_iter(secrets.flat_map(|text| [text.to_owned(), encode(text)]));

        let has_scope = fields.iter().any(|(name, _)| *name == "scope");
        match response.success(&Vec::from_iter(secrets.iter().map(String::as_str))).map_err(failure) {
            Err(error)
                if has_scope
                    && matches!(
                        json["error"].as_str(),
                        Some("invalid_grant" | "invalid_request" | "invalid_scope")
                    ) =>
            {
                Err(PageError::invalid(error))
            }
            Err(error) if json["error"] == "invalid_grant" => Err(PageError::new(StatusCode::UNAUTHORIZED, error)),
            Err(error) if json["error"] == "invalid_client" && secret.is_empty() => {
                Err(PageError::new(error.status, format!("{error}. No secret is set with --oidc-client-secret-file.")))
            }
            outcome => outcome.map(|_| json),
        }
    }
}

fn is_https(url: &str) -> bool {
    web_url(url).is_some_and(|url| url.scheme() == "https")
}

fn lists(list: &Value, entry: &str) -> bool {
    list.as_array().is_some_and(|entries| entries.iter().any(|it| it == entry))
}

fn encode(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect()
}

fn now_seconds() -> f64 {
    now_ms() as f64 / 1000.0
}
