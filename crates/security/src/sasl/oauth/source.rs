//! A client's token: from a file, or by the client credentials grant (RFC 6749, section 4.4).

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use serde_json::Value;

use super::endpoint::{Endpoint, body};
use super::{client_message, extensions};
use crate::properties::{Properties, SecurityError};
use crate::sasl::TokenError;

const URL: &str = "sasl.oauthbearer.token.endpoint.url";

pub(in crate::sasl) struct TokenSource {
    endpoint: Endpoint,
    authorization: String,
    scope: Option<String>,
    /// The encoded SASL extensions (KIP-342).
    extensions: String,
    /// The last token of the provider, and when to replace it. Held during a request, so that connections share one.
    cached: Mutex<Option<(String, Instant)>>,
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
        let (mut cached, now) = (self.cached.lock(), Instant::now());
        if let Some((token, _)) = cached.as_ref().filter(|(_, until)| now < *until) {
            return Ok(token.clone());
        }
        let form =
            [("grant_type", "client_credentials")].into_iter().chain(self.scope.as_deref().map(|it| ("scope", it)));
        let request = agent.post(url).header("Authorization", &self.authorization).header("Accept", "application/json");
        let response: Value = serde_json::from_slice(&body(request.send_form(form))?).unwrap_or_default();
        let missing = || io::Error::new(io::ErrorKind::InvalidData, "the response has no access_token");
        let token = response["access_token"].as_str().ok_or_else(missing)?;
        // Half, so that the renewal of a session gets a new token.
        let reused_for = Duration::from_secs(response["expires_in"].as_u64().unwrap_or(0)) / 2;
        *cached = now.checked_add(reused_for).map(|until| (token.to_owned(), until));
        Ok(token.to_owned())
    }
}
