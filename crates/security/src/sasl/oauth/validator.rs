//! Validates JWTs (RFC 7519) against the keys of an identity provider.

use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use serde_json::Value;

use super::HANDLER;
use super::endpoint::Endpoint;
use super::keys::{self, Key};
use crate::properties::{Properties, SecurityError};

pub(super) const URL: &str = "sasl.oauthbearer.jwks.endpoint.url";
/// The key of a claim's expected value, and the key that waives it.
const ISSUER_KEYS: [&str; 2] = ["sasl.oauthbearer.expected.issuer", "sasl.oauthbearer.allow.unverified.issuer"];
const AUDIENCE_KEYS: [&str; 2] = ["sasl.oauthbearer.expected.audience", "sasl.oauthbearer.allow.unverified.audience"];
/// The header is parsed before anything is verified.
const MAX_HEADER_BYTES: usize = 16 << 10;

pub(in crate::sasl) struct Validator {
    properties: Properties,
    endpoint: Endpoint,
    issuer: Option<String>,
    /// Empty allows any.
    audiences: Vec<String>,
    skew_seconds: f64,
    interval: Duration,
    /// The interval after a failure or an unknown key id. It keeps clients from causing many requests.
    short_interval: Duration,
    cache: Mutex<Cache>,
}

struct Cache {
    keys: Arc<[Key]>,
    attempted: Instant,
    is_stale: bool,
}

impl Validator {
    /// Fetches the keys.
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
        let millis = |key, default| properties.number(key, default).map(Duration::from_millis);
        let validator = Self {
            properties: properties.clone(),
            endpoint: Endpoint::new(properties, URL, options)?,
            issuer: properties.get(expected(ISSUER_KEYS)?).map(str::to_owned),
            audiences: properties.list(expected(AUDIENCE_KEYS)?).into_iter().map(str::to_owned).collect(),
            skew_seconds: properties.number("sasl.oauthbearer.clock.skew.seconds", 30_u32)?.into(),
            interval: millis("sasl.oauthbearer.jwks.endpoint.refresh.ms", 3_600_000)?,
            short_interval: millis("sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms", 10_000)?,
            cache: Mutex::new(Cache { keys: Arc::default(), attempted: Instant::now(), is_stale: false }),
        };
        validator.fetch().map(|()| validator)
    }

    /// Fetches the keys if that is due. After an error, the previous ones stay.
    pub(in crate::sasl) fn refresh(&self) -> Result<(), SecurityError> {
        let Cache { attempted, is_stale, .. } = *self.cache.lock();
        let is_urgent = is_stale || matches!(self.endpoint, Endpoint::File(_));
        let interval = if is_urgent { self.short_interval.min(self.interval) } else { self.interval };
        if attempted.elapsed() >= interval { self.fetch() } else { Ok(()) }
    }

    fn fetch(&self) -> Result<(), SecurityError> {
        let body = self.endpoint.get().map_err(|error| self.properties.error(URL, error));
        let keys = body.and_then(|body| keys::parse(&body).ok_or_else(|| self.properties.error(URL, "not a JWKS")));
        let mut cache = self.cache.lock();
        (cache.attempted, cache.is_stale) = (Instant::now(), keys.is_err());
        keys.map(|keys| cache.keys = keys.into())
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
        let keys = Arc::clone(&self.cache.lock().keys);
        let mut named = keys.iter().filter(|key| header["kid"].is_null() || key.id == header["kid"]).peekable();
        self.cache.lock().is_stale |= named.peek().is_none();
        named.any(|key| key.verifies(algorithm, signed.as_bytes(), &signature)).then(|| json(claims))?
    }
}
