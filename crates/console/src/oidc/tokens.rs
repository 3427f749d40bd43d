//! The response of a token endpoint, and the checks of an ID token. Brokers validate the access token.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;
use tokio::time::Instant;

use crate::error::{PageError, Result};

const CLOCK_SKEW_SECONDS: f64 = 60.0;
const MAX_TOKEN_BYTES: usize = 64 << 10;

pub(crate) struct Tokens {
    pub(super) access: String,
    pub(super) refresh: Option<String>,
    pub(super) id: Option<String>,
    /// The granted scopes. A provider may omit them if they are the requested ones.
    pub(super) scope: Option<String>,
    pub(super) expires: Instant,
    /// The name that brokers take from the access token. Empty if that is not a JWT.
    pub(crate) user: String,
}

impl Tokens {
    /// `now` is in seconds since the epoch.
    pub(super) fn parse(response: &Value, user_claim: &str, now: f64) -> Result<Self> {
        let is_usable =
            |token: &&str| (1..=MAX_TOKEN_BYTES).contains(&token.len()) && !token.contains(char::is_control);
        let token = |name: &str| response[name].as_str().filter(is_usable).map(str::to_owned);
        let missing = || PageError::provider("its response has no access token of at most 64 KiB");
        let access = token("access_token").ok_or_else(missing)?;
        let claims = unverified_claims(&access);
        // Some providers send the number as text.
        let stated = response["expires_in"].as_f64().or_else(|| response["expires_in"].as_str()?.parse().ok());
        let seconds = stated.into_iter().chain(claims["exp"].as_f64().map(|at| at - now)).reduce(f64::min);
        let expired = || PageError::provider("its access token has expired, or has no expiry; compare the clocks");
        let seconds = seconds.filter(|seconds| *seconds > 0.0).ok_or_else(expired)?;
        let user = claims[user_claim].as_str();
        Ok(Self {
            access,
            refresh: token("refresh_token"),
            id: token("id_token"),
            scope: token("scope"),
            expires: Instant::now() + Duration::from_secs_f64(seconds.min(u32::MAX.into())),
            user: user.unwrap_or_default().trim().to_owned(),
        })
    }

    /// The name that the user would recognize, since a subject is often a random id.
    pub(super) fn display_name(&self) -> Option<String> {
        let claims = unverified_claims(self.id.as_ref()?);
        ["preferred_username", "email"].iter().find_map(|name| claims[name].as_str()).map(str::to_owned)
    }

    pub(super) fn is_jwt(&self) -> bool {
        !unverified_claims(&self.access).is_null()
    }

    /// What to check if brokers reject the access token. They do not give their reason.
    pub(crate) fn remedy(&self) -> String {
        match unverified_claims(&self.access) {
            Value::Null => {
                "The token is not a JWT: request the cluster's audience with --oidc-parameter or --oidc-scope."
                    .to_owned()
            }
            claims => format!(
                "The token has the issuer {} and the audience {}: compare the listener's sasl.oauthbearer settings.",
                claims["iss"], claims["aud"]
            ),
        }
    }
}

/// Null unless the token is a JWT.
fn unverified_claims(token: &str) -> Value {
    let bytes = token.split('.').nth(1).and_then(|part| URL_SAFE_NO_PAD.decode(part).ok());
    serde_json::from_slice(&bytes.unwrap_or_default()).unwrap_or_default()
}

/// The first claim of a signed ID token that OpenID Connect Core, section 3.1.3.7, rejects.
pub(super) fn invalid_claim(
    claims: &Value,
    issuer: &str,
    client_id: &str,
    nonce: &str,
    now: f64,
) -> Option<&'static str> {
    let audiences = claims["aud"].as_array().map_or(std::slice::from_ref(&claims["aud"]), Vec::as_slice);
    let is_past = |name: &str| claims[name].as_f64().is_some_and(|at| at <= now + CLOCK_SKEW_SECONDS);
    let checks = [
        ("iss", claims["iss"] == issuer),
        ("aud", audiences.iter().any(|audience| audience == client_id)),
        ("azp", claims["azp"] == client_id || (claims["azp"].is_null() && audiences.len() == 1)),
        ("nonce", claims["nonce"] == nonce),
        ("sub", claims["sub"].as_str().is_some_and(|subject| !subject.is_empty())),
        ("exp", claims["exp"].as_f64().is_some_and(|at| now < at + CLOCK_SKEW_SECONDS)),
        ("iat", is_past("iat")),
        ("nbf", claims["nbf"].is_null() || is_past("nbf")),
    ];
    checks.into_iter().find(|(_, holds)| !holds).map(|(name, _)| name)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_id_token_must_be_for_this_login() {
        for (name, value, expected) in [
            ("iss", json!("idp/"), Some("iss")),
            ("aud", json!(["console"]), None),
            ("aud", json!("other"), Some("aud")),
            ("aud", json!(["console", "other"]), Some("azp")),
            ("azp", json!("console"), None),
            ("azp", json!("other"), Some("azp")),
            ("nonce", json!("m"), Some("nonce")),
            ("nonce", Value::Null, Some("nonce")),
            ("sub", json!(""), Some("sub")),
            ("exp", json!(941), None),
            ("exp", json!(940), Some("exp")),
            ("exp", Value::Null, Some("exp")),
            ("iat", json!(1060), None),
            ("iat", json!(1061), Some("iat")),
            ("nbf", json!(1061), Some("nbf")),
        ] {
            let mut claims =
                json!({ "iss": "idp", "aud": "console", "nonce": "n", "sub": "a", "exp": 2000, "iat": 1000 });
            claims[name] = value;
            assert_eq!(invalid_claim(&claims, "idp", "console", "n", 1000.0), expected, "{claims}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_token_ends_at_the_earlier_of_its_two_expiries() {
        for (expiry, stated, expected) in [
            (json!(1100), json!(300), Some(100)),
            (json!(1100), json!("50"), Some(50)),
            (json!(1e300), Value::Null, Some(u32::MAX.into())),
            (json!(1000), json!(300), None),
            (Value::Null, json!("NaN"), None),
        ] {
            let token = format!("h.{}.s", URL_SAFE_NO_PAD.encode(json!({ "exp": expiry }).to_string()));
            let tokens = Tokens::parse(&json!({ "access_token": token, "expires_in": stated }), "sub", 1000.0);
            assert_eq!(tokens.ok().map(|it| (it.expires - Instant::now()).as_secs()), expected, "{expiry} {stated}");
        }
    }
}
