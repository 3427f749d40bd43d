//! Validates JWTs (RFC 7519) against the keys of an identity provider.

use std::time::{Duration, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;

use super::HANDLER;
use super::jwks::Jwks;
use crate::properties::{Properties, SecurityError};

/// The key of a claim's expected value, and the key that waives it.
const ISSUER_KEYS: [&str; 2] = ["sasl.oauthbearer.expected.issuer", "sasl.oauthbearer.allow.unverified.issuer"];
const AUDIENCE_KEYS: [&str; 2] = ["sasl.oauthbearer.expected.audience", "sasl.oauthbearer.allow.unverified.audience"];
/// The header is parsed before anything is verified.
const MAX_HEADER_BYTES: usize = 16 << 10;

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
        const VALIDATING: &str = "oauthbearer.OAuthBearerValidatorCallbackHandler";
        properties.check_class(HANDLER, &[VALIDATING])?;
        let validators = ["oauthbearer.DefaultJwtValidator", "oauthbearer.BrokerJwtValidator"];
        properties.check_class("sasl.oauthbearer.jwt.validator.class", &validators)?;
        if properties.get(HANDLER).is_none() {
            let reason = format!("the default ignores the keys; use org.apache.kafka.common.security.{VALIDATING}");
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
        let expires = claims["exp"].as_f64().filter(|at| now < at + self.skew_seconds).ok_or("exp")?;
        let audiences = claims["aud"].as_array().map_or(std::slice::from_ref(&claims["aud"]), Vec::as_slice);
        let checks = [
            ("iat", claims["iat"].is_number()),
            ("nbf", claims["nbf"].is_null() || claims["nbf"].as_f64().is_some_and(|at| at <= now + self.skew_seconds)),
            ("iss", self.issuer.as_ref().is_none_or(|issuer| claims["iss"] == *issuer)),
            ("aud", self.audiences.is_empty() || self.audiences.iter().any(|own| audiences.iter().any(|it| it == own))),
        ];
        checks.into_iter().try_for_each(|(claim, holds)| holds.then_some(()).ok_or(claim))?;
        let user = claims[self.properties.get("sasl.oauthbearer.sub.claim.name").unwrap_or("sub")].as_str();
        let user = user.map(str::trim_ascii).filter(|user| !user.is_empty()).ok_or("subject")?;
        Ok((user.to_owned(), Duration::from_secs_f64((expires - now).clamp(0.0, u32::MAX.into()))))
    }

    fn verified_claims(&self, token: &str) -> Option<Value> {
        let json = |part| serde_json::from_slice::<Value>(&URL_SAFE_NO_PAD.decode(part).ok()?).ok();
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.').filter(|(header, _)| header.len() <= MAX_HEADER_BYTES)?;
        // No critical extension is known.
        let header = json(header).filter(|header| header["crit"].is_null())?;
        let (algorithm, signature) = (header["alg"].as_str()?, URL_SAFE_NO_PAD.decode(signature).ok()?);
        let keys = self.jwks.keys()?;
        let mut named = keys.iter().filter(|key| header["kid"].is_null() || key.id == header["kid"]);
        if !named.any(|key| key.verifies(algorithm, signed.as_bytes(), &signature)) {
            // The provider may have a new key, even under a known id.
            self.jwks.mark_stale();
            return None;
        }
        json(claims)
    }
}
