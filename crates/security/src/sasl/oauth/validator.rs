//! Validates JWTs (RFC 7519) against the keys of an identity provider.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;

use super::HANDLER;
use super::jwks::Jwks;
use super::keys::{self, Key};
use crate::properties::{Properties, SecurityError};

pub(super) const PACKAGE: &str = "org.apache.kafka.common.security.";
pub(super) const VALIDATOR: &str = "oauthbearer.OAuthBearerValidatorCallbackHandler";
/// The key of a claim's expected value, and the key that waives it.
const ISSUER_KEYS: [&str; 2] = ["sasl.oauthbearer.expected.issuer", "sasl.oauthbearer.allow.unverified.issuer"];
const AUDIENCE_KEYS: [&str; 2] = ["sasl.oauthbearer.expected.audience", "sasl.oauthbearer.allow.unverified.audience"];
/// The header is parsed before anything is verified.
const MAX_HEADER_BYTES: usize = 16 << 10;
/// Kafka converts the expiry to milliseconds.
const MAX_SECONDS: f64 = (i64::MAX / 1000) as f64;

pub(in crate::sasl) struct Validator {
    properties: Properties,
    pub(in crate::sasl) jwks: Jwks,
    issuer: Option<String>,
    /// Empty allows any.
    audiences: Vec<String>,
    skew_seconds: f64,
}

impl Validator {
    pub(in crate::sasl) fn new(properties: &Properties, options: &Properties) -> Result<Self, SecurityError> {
        properties.check_class(HANDLER, &[VALIDATOR])?;
        let validators = ["oauthbearer.DefaultJwtValidator", "oauthbearer.BrokerJwtValidator"];
        properties.check_class("sasl.oauthbearer.jwt.validator.class", &validators)?;
        if properties.get(HANDLER).is_none() {
            let reason = format!("the default ignores the keys; use {PACKAGE}{VALIDATOR}");
            return Err(properties.error(HANDLER, reason));
        }
        let expected = |[key, waiver]: [&'static str; 2]| {
            let is_missing = properties.list(key).is_empty() && !properties.is_true(waiver);
            if is_missing {
                Err(properties.error(key, format!("it is needed unless {waiver} is true")))
            } else {
                Ok(key)
            }
        };
        Ok(Self {
            properties: properties.clone(),
            issuer: properties.get(expected(ISSUER_KEYS)?).map(str::to_owned),
            audiences: properties.list(expected(AUDIENCE_KEYS)?).into_iter().map(str::to_owned).collect(),
            skew_seconds: properties.number("sasl.oauthbearer.clock.skew.seconds", 30_u32)?.into(),
            jwks: Jwks::new(properties, options)?,
        })
    }

    /// The token's user and remaining lifetime, or the part of it that is invalid.
    pub(in crate::sasl) fn validate(&self, token: &str) -> Result<(String, Duration), &'static str> {
        let claims = self.verified_claims(token).ok_or("signature")?;
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
        let time = |name: &str| claims[name].as_f64().map(f64::trunc);
        let named = |key, default| &claims[self.properties.get(key).unwrap_or(default)];
        let expires = time("exp").filter(|at| now < at + self.skew_seconds && *at < MAX_SECONDS).ok_or("exp")?;
        let audiences = claims["aud"].as_array().map_or(std::slice::from_ref(&claims["aud"]), Vec::as_slice);
        let is_audience = self.audiences.iter().any(|own| audiences.iter().any(|it| it == own));
        let checks = [
            ("iat", time("iat").is_some_and(|at| (0.0..=expires).contains(&at))),
            (
                "nbf",
                claims["nbf"].is_null() || time("nbf").is_some_and(|at| at <= expires.min(now + self.skew_seconds)),
            ),
            ("iss", self.issuer.as_ref().map_or(is_optional_text(&claims["iss"]), |issuer| claims["iss"] == *issuer)),
            ("aud", self.audiences.is_empty() || (is_audience && audiences.iter().all(is_optional_text))),
            ("jti", is_optional_text(&claims["jti"])),
            ("subject", is_optional_text(&claims["sub"])),
            ("scope claim", is_valid_scope(named("sasl.oauthbearer.scope.claim.name", "scope"))),
        ];
        checks.into_iter().try_for_each(|(claim, holds)| holds.then_some(()).ok_or(claim))?;
        let user = trimmed(named("sasl.oauthbearer.sub.claim.name", "sub")).ok_or("subject")?;
        Ok((user.to_owned(), Duration::from_secs_f64((expires - now).clamp(0.0, u32::MAX.into()))))
    }

    fn verified_claims(&self, token: &str) -> Option<Value> {
        // The provider may have a new key, even under a known id.
        verify(&self.jwks.keys()?, token, || self.jwks.mark_stale())
    }
}

/// The claims of a JWT that a key of this JWKS has signed. The caller must check them.
pub fn verified_claims(jwks: &[u8], token: &str) -> Option<Value> {
    verify(&keys::parse(jwks)?, token, || ())
}

fn verify(keys: &[Key], token: &str, on_wrong_key: impl FnOnce()) -> Option<Value> {
    let (signed, signature) = token.rsplit_once('.')?;
    let (header, claims) = signed.split_once('.').filter(|(header, _)| header.len() <= MAX_HEADER_BYTES)?;
    let header = decode(header).filter(is_supported)?;
    let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
    // As in Kafka, the first key that fits the header decides.
    if keys.iter().find_map(|key| key.verify(&header, signed.as_bytes(), &signature)) != Some(true) {
        on_wrong_key();
        return None;
    }
    decode(claims)
}

/// The JSON in a part of a token, unless an object has a name twice. The parser drops one of the two, and so its quotes.
fn decode(part: &str) -> Option<Value> {
    let quotes = |json: &str| json.replace(r"\\", "").replace(r#"\""#, "").matches('"').count();
    let text = String::from_utf8(URL_SAFE_NO_PAD.decode(part).ok()?).ok()?;
    serde_json::from_str::<Value>(&text).ok().filter(|value| quotes(&value.to_string()) == quotes(&text))
}

/// Whether the header is well formed, and announces no nested token, unencoded claims (RFC 7797) or unknown extension.
fn is_supported(header: &Value) -> bool {
    let content_type = header["cty"].as_str().unwrap_or_default().to_ascii_lowercase();
    ["kid", "cty", "x5t", "x5t#S256"].iter().all(|name| is_optional_text(&header[name]))
        && !matches!(&*content_type, "jwt" | "application/jwt")
        && header["b64"] != false
        && header["crit"].as_array().map_or(header["crit"].is_null(), |names| names.iter().all(|name| name == "b64"))
}

/// A scope grants nothing, but Kafka rejects a blank or repeated one. It ignores a claim that is neither text nor a list.
fn is_valid_scope(claim: &Value) -> bool {
    let mut seen = BTreeSet::new();
    match claim {
        Value::String(_) => trimmed(claim).is_some(),
        Value::Array(scopes) => scopes.iter().all(|scope| trimmed(scope).is_some_and(|name| seen.insert(name))),
        _ => true,
    }
}

fn is_optional_text(value: &Value) -> bool {
    value.is_null() || value.is_string()
}

/// The text as Java trims it, unless nothing remains.
fn trimmed(value: &Value) -> Option<&str> {
    Some(value.as_str()?.trim_matches(|c| c <= ' ')).filter(|text| !text.is_empty())
}
