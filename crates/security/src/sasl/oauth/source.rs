//! A client's token: from a file, or by the client credentials grant (RFC 6749, section 4.4).

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use serde_json::Value;
use ureq::Agent;

use super::endpoint::{Endpoint, TIMEOUT, body};
use super::{client_message, extensions};
use crate::properties::{Properties, SecurityError};
use crate::sasl::TokenError;

const URL: &str = "sasl.oauthbearer.token.endpoint.url";
/// The time between attempts to replace a token that is still valid.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

pub(in crate::sasl) struct TokenSource {
    endpoint: Endpoint,
    authorization: String,
    scope: Option<String>,
    /// The encoded SASL extensions (KIP-342).
    extensions: String,
    /// The last token of the provider. Held during a request, so that connections share one.
    cached: Mutex<Option<Granted>>,
}

struct Granted {
    token: String,
    refresh_at: Instant,
    expires_at: Instant,
}

impl TokenSource {
    pub(in crate::sasl) fn new(
        properties: &Properties,
        options: &BTreeMap<String, String>,
    ) -> Result<Self, SecurityError> {
        let retrievers = [
            "oauthbearer.DefaultJwtRetriever",
            "oauthbearer.FileJwtRetriever",
            "oauthbearer.ClientCredentialsJwtRetriever",
        ];
        properties.check_class("sasl.oauthbearer.jwt.retriever.class", &retrievers)?;
        let endpoint = Endpoint::new(properties, URL, &options.iter().collect())?;
        let setting = |key, option| properties.get(key).or(options.get(option).map(String::as_str));
        let needed = |key, option| match endpoint {
            Endpoint::File(_) => Ok(""),
            Endpoint::Http(..) => {
                setting(key, option).ok_or_else(|| properties.error(key, "it is needed to get a token"))
            }
        };
        let id = needed("sasl.oauthbearer.client.credentials.client.id", "clientId")?;
        let secret = needed("sasl.oauthbearer.client.credentials.client.secret", "clientSecret")?;
        Ok(Self {
            authorization: format!("Basic {}", STANDARD.encode(format!("{id}:{secret}"))),
            scope: setting("sasl.oauthbearer.scope", "scope").map(str::to_owned),
            extensions: extensions(properties, options, "extension_")?,
            cached: Mutex::default(),
            endpoint,
        })
    }

    /// The client's first message. It blocks.
    pub(in crate::sasl) fn message(&self) -> Result<String, TokenError> {
        let token = self.token().map_err(|source| {
            let is_retriable = matches!(self.endpoint, Endpoint::Http(..)) && source.kind() == io::ErrorKind::Other;
            TokenError { is_retriable, origin: URL, source }
        })?;
        Ok(client_message(token.trim(), &self.extensions))
    }

    fn token(&self) -> io::Result<String> {
        let Endpoint::Http(agent, url) = &self.endpoint else {
            return Ok(String::from_utf8_lossy(&self.endpoint.get()?).into());
        };
        let busy = || io::Error::other("an earlier request is still waiting");
        // The wait is limited, so that blocked threads do not pile up while the provider does not respond.
        let mut cached = self.cached.try_lock_for(TIMEOUT).ok_or_else(busy)?;
        current(&mut cached, &Instant::now, &|| self.request(agent, url))
    }

    /// A new token with its lifetime.
    fn request(&self, agent: &Agent, url: &str) -> io::Result<(String, Duration)> {
        let form =
            [("grant_type", "client_credentials")].into_iter().chain(self.scope.as_deref().map(|it| ("scope", it)));
        let request = agent.post(url).header("Authorization", &self.authorization).header("Accept", "application/json");
        let response: Value = serde_json::from_slice(&body(request.send_form(form))?).unwrap_or_default();
        let missing = || io::Error::new(io::ErrorKind::InvalidData, "the response has no access_token");
        let token = response["access_token"].as_str().ok_or_else(missing)?;
        let seconds = response["expires_in"].as_u64().unwrap_or(0).min(u32::MAX.into());
        Ok((token.to_owned(), Duration::from_secs(seconds)))
    }
}

/// The cached token, which `fetch` replaces when that is due. If that fails, a valid token stays in use.
fn current(
    cached: &mut Option<Granted>,
    now: &dyn Fn() -> Instant,
    fetch: &dyn Fn() -> io::Result<(String, Duration)>,
) -> io::Result<String> {
    let began = now();
    if let Some(granted) = cached.as_ref().filter(|granted| began < granted.refresh_at) {
        return Ok(granted.token.clone());
    }
    let granted = match fetch() {
        // Half, so that the renewal of a session gets a new token.
        Ok((token, lifetime)) => Granted { token, refresh_at: began + lifetime / 2, expires_at: began + lifetime },
        Err(error) => {
            let valid = cached.take().filter(|granted| now() < granted.expires_at).ok_or(error)?;
            Granted { refresh_at: valid.expires_at.min(now() + RETRY_INTERVAL), ..valid }
        }
    };
    Ok(cached.insert(granted).token.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_valid_token_outlasts_a_failure_of_the_provider() {
        let (mut cached, start) = (None, Instant::now());
        for (seconds, offered, expected) in [
            (0, Some("a"), Some("a")),
            (499, Some("b"), Some("a")),
            (500, None, Some("a")),
            (501, Some("b"), Some("a")),
            (600, Some("b"), Some("b")),
            (1599, None, Some("b")),
            (1600, None, None),
        ] {
            let fetch = || Ok((offered.ok_or(io::ErrorKind::Other)?.to_owned(), Duration::from_secs(1000)));
            let token = current(&mut cached, &|| start + Duration::from_secs(seconds), &fetch);
            assert_eq!(token.ok().as_deref(), expected, "{seconds}");
        }
    }
}
