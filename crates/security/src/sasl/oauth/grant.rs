//! A token request: the client credentials grant (RFC 6749, section 4.4) with a secret or an assertion, or the JWT bearer grant
//! (RFC 7523).

use std::time::{Duration, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use milena_http_client::HttpError;
use serde_json::Value;

use super::assertion;
use super::endpoint::Provider;
use crate::properties::{Properties, SecurityError};

const ID: &str = "sasl.oauthbearer.client.credentials.client.id";
const SECRET: &str = "sasl.oauthbearer.client.credentials.client.secret";
const SCOPE: &str = "sasl.oauthbearer.scope";
const URL_ENCODE: &str = "sasl.oauthbearer.header.urlencode";
pub(super) const KEYS: [&str; 4] = [ID, SECRET, SCOPE, URL_ENCODE];

pub(super) struct Grant {
    /// Encoded, and without the assertion.
    form: String,
    credential: Credential,
}

enum Credential {
    Secret { basic: String, secret: String },
    Assertion { field: &'static str, properties: Properties },
}

impl Grant {
    /// As in Kafka, a setting overrides its JAAS option, and an assertion overrides a secret.
    pub(super) fn new(
        properties: &Properties,
        options: &Properties,
        is_jwt_bearer: bool,
    ) -> Result<Self, SecurityError> {
        let setting = |key, option| properties.get(key).or(options.raw(option));
        let signed = |field| {
            assertion::create(properties).map(|_| Credential::Assertion { field, properties: properties.clone() })
        };
        let grant_type =
            if is_jwt_bearer { "urn:ietf:params:oauth:grant-type:jwt-bearer" } else { "client_credentials" };
        let mut fields = vec![("grant_type", Some(encode(grant_type)))];
        let scope = setting(SCOPE, "scope");
        let credential = if is_jwt_bearer {
            fields.push(("scope", properties.get(SCOPE).map(encode)));
            signed("assertion")?
        } else if properties.get(assertion::FILE).or(properties.get(assertion::ISSUER)).is_some() {
            fields.push((
                "client_assertion_type",
                Some(encode("urn:ietf:params:oauth:client-assertion-type:jwt-bearer")),
            ));
            fields.push(("client_id", setting(ID, "clientId").map(encode)));
            fields.push(("scope", scope.map(encode)));
            signed("client_assertion")?
        } else {
            let reason =
                format!("it is needed to get a token, unless {} or {} is set", assertion::FILE, assertion::ISSUER);
            let needed = |key, option| setting(key, option).ok_or_else(|| properties.error(key, &reason));
            let id = needed(ID, "clientId")?;
            let secret = needed(SECRET, "clientSecret")?;
            let encodes = properties.is_true(URL_ENCODE);
            fields.push(("scope", scope.map(|it| if encodes || !is_encoded(it) { encode(it) } else { it.to_owned() })));
            let pair = if encodes { [id, secret].map(encode).join(":") } else { [id, secret].join(":") };
            Credential::Secret { basic: STANDARD.encode(pair), secret: secret.to_owned() }
        };
        let pairs = fields
            .into_iter()
            .filter_map(|(name, value)| Some(format!("{name}={}", value.filter(|it| !it.is_empty())?)));
        Ok(Self { form: pairs.collect::<Vec<_>>().join("&"), credential })
    }

    /// A new token with its remaining lifetime. It blocks.
    pub(super) fn request(&self, provider: &Provider) -> Result<(String, Duration), HttpError> {
        match &self.credential {
            Credential::Secret { basic, secret } => {
                post(provider, &self.form, Some(&format!("Basic {basic}")), &[basic, secret, &encode(secret)])
            }
            Credential::Assertion { field, properties } => {
                // A new one for each attempt, because a provider accepts a `jti` only once.
                let assertion = assertion::create(properties).map_err(HttpError::permanent)?;
                post(provider, &format!("{}&{field}={}", self.form, encode(&assertion)), None, &[&assertion])
            }
        }
    }
}

fn encode(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect()
}

/// By default Kafka sends a scope as it is written, so users encode it themselves, or append fields such as `&audience=`.
fn is_encoded(scope: &str) -> bool {
    scope.contains(['%', '+']) || scope.split('&').skip(1).any(|field| field.contains('='))
}

fn post(
    provider: &Provider,
    form: &str,
    authorization: Option<&str>,
    secrets: &[&str],
) -> Result<(String, Duration), HttpError> {
    let mut headers = vec![("Accept", "application/json"), ("Content-Type", "application/x-www-form-urlencoded")];
    headers.extend(authorization.map(|value| ("Authorization", value)));
    let response = provider.call(&headers, Some(form))?;
    // Some providers reject with status 200.
    let reason = response.reason(secrets).map(|reason| format!(": {reason}")).unwrap_or_default();
    let body = response.success(secrets)?;
    let json: Value = serde_json::from_slice(&body).unwrap_or_default();
    let mut tokens = ["access_token", "id_token"].into_iter().filter_map(|field| json[field].as_str()).map(str::trim);
    let missing =
        || HttpError { is_retriable: body.is_empty(), reason: format!("the response has no access_token{reason}") };
    let token = tokens.find(|token| !token.is_empty()).ok_or_else(missing)?;
    // Kafka takes only JWTs. `expires_in` serves other tokens.
    let stated =
        || json["expires_in"].as_f64().or_else(|| json["expires_in"].as_str()?.parse::<u32>().ok().map(f64::from));
    let seconds = remaining_seconds(token).or_else(stated).unwrap_or_default();
    Ok((token.to_owned(), Duration::from_secs_f64(seconds.clamp(0.0, u32::MAX.into()))))
}

fn remaining_seconds(jwt: &str) -> Option<f64> {
    let claims = URL_SAFE_NO_PAD.decode(jwt.split('.').nth(1)?.trim_end_matches('=')).ok()?;
    Some(serde_json::from_slice::<Value>(&claims).ok()?["exp"].as_f64()? - UNIX_EPOCH.elapsed().ok()?.as_secs_f64())
}
