//! Kafka's default for OAUTHBEARER (KIP-255): JWTs without a signature, which clients build from their JAAS options.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};

use super::validator::{PACKAGE, VALIDATOR};
use super::{HANDLER, LOGIN_HANDLER, client_message, extensions, jwks};
use crate::properties::{Properties, SecurityError, kafka_class};

pub(in crate::sasl) const UNSECURED_LOGIN: &str =
    "oauthbearer.internals.unsecured.OAuthBearerUnsecuredLoginCallbackHandler";
const UNSECURED_VALIDATOR: &str = "oauthbearer.internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler";
/// The token is parsed before the client has authenticated.
const MAX_TOKEN_BYTES: usize = 64 << 10;

fn now_seconds() -> f64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64()
}

pub(in crate::sasl) struct UnsecuredValidator {
    options: Properties,
    skew_seconds: f64,
}

impl UnsecuredValidator {
    /// With a provider's keys but no handler, the operator expects signatures to be checked, so that is no default.
    pub(in crate::sasl) fn is_selected(properties: &Properties) -> bool {
        let has_no_keys = properties.get(jwks::URL).is_none();
        properties.get(HANDLER).map_or(has_no_keys, |class| kafka_class(class) == Some(UNSECURED_VALIDATOR))
    }

    /// Unlike in Kafka, it must be chosen: by the handler, or by a JAAS option as in Kafka's tests and examples.
    pub(in crate::sasl) fn new(
        properties: &Properties,
        options: &BTreeMap<String, String>,
    ) -> Result<Self, SecurityError> {
        if properties.get(HANDLER).is_none() && !options.keys().any(|option| option.starts_with("unsecured")) {
            let reason = format!(
                "without it, OAUTHBEARER would accept unsigned tokens, so any client could log in as any user; set it to \
                 {PACKAGE}{VALIDATOR} and set {}, or for development to {PACKAGE}{UNSECURED_VALIDATOR}",
                jwks::URL
            );
            return Err(properties.error(HANDLER, reason));
        }

        let options = Properties::from_iter(options);
        let skew_ms = options.number("unsecuredValidatorAllowableClockSkewMs", 0_u32)?;
        Ok(Self { options, skew_seconds: f64::from(skew_ms) / 1000.0 })
    }

    /// The token's user and remaining lifetime, or the part of it that is invalid.
    pub(in crate::sasl) fn validate(&self, token: &str) -> Result<(String, Duration), &'static str> {
        let json = |part: &str| {
            serde_json::from_slice::<Value>(&URL_SAFE_NO_PAD.decode(part.trim_end_matches('=')).ok()?).ok()
        };
        let parts = token.strip_suffix('.').filter(|it| it.len() < MAX_TOKEN_BYTES).and_then(|it| it.split_once('.'));
        let (_, claims) =
            parts.filter(|(header, _)| json(header).is_some_and(|it| it["alg"] == "none")).ok_or("alg")?;
        let (claims, now) = (json(claims).ok_or("claims")?, now_seconds());
        let claim = |option, default| &claims[self.options.get(option).unwrap_or(default)];
        let user = claim("unsecuredValidatorPrincipalClaimName", "sub").as_str();
        let user = user.filter(|user| !user.trim().is_empty()).ok_or("subject")?;
        let expires = claims["exp"].as_f64().filter(|at| now < at + self.skew_seconds).ok_or("exp")?;
        if claims
            .get("iat")
            .is_some_and(|at| at.as_f64().is_none_or(|at| at > now + self.skew_seconds || at >= expires))
        {
            return Err("iat");
        }
        let scope = claim("unsecuredValidatorScopeClaimName", "scope");
        let scopes = scope.as_array().map_or(std::slice::from_ref(scope), Vec::as_slice);
        let mut required = self.options.get("unsecuredValidatorRequiredScope").unwrap_or_default().split_whitespace();
        if !required.all(|name| scopes.iter().any(|scope| scope.as_str().map(str::trim) == Some(name))) {
            return Err("scope");
        }
        Ok((user.to_owned(), Duration::from_secs_f64((expires - now).clamp(0.0, u32::MAX.into()))))
    }
}

pub(in crate::sasl) struct UnsecuredLogin {
    claims: Value,
    lifetime_seconds: f64,
    extensions: String,
}

impl UnsecuredLogin {
    pub(in crate::sasl) fn is_selected(properties: &Properties, options: &BTreeMap<String, String>) -> bool {
        let has_options = options.keys().any(|option| option.starts_with("unsecuredLogin"));
        properties.get(LOGIN_HANDLER).map_or(has_options, |class| kafka_class(class) == Some(UNSECURED_LOGIN))
    }

    pub(in crate::sasl) fn new(
        properties: &Properties,
        options: &BTreeMap<String, String>,
    ) -> Result<Self, SecurityError> {
        let (settings, mut claims) = (Properties::from_iter(options), json!({}));
        for (option, value) in options {
            let Some((kind, name)) = option.split_once("Claim_") else { continue };
            let mut chars = value.chars();
            claims[name] = match (kind, chars.next()) {
                _ if ["iat", "exp"].contains(&name) => return Err(settings.error(option, "this claim is reserved")),
                ("unsecuredLoginString", _) => value.as_str().into(),
                ("unsecuredLoginNumber", _) => settings.number(option, 0.0_f64)?.into(),
                // A list begins with its delimiter.
                ("unsecuredLoginList", Some(delimiter)) => chars.as_str().split_terminator(delimiter).collect(),
                _ => continue,
            };
        }
        let subject = settings.get("unsecuredLoginPrincipalClaimName").unwrap_or("sub");
        if !claims[subject].is_string() {
            return Err(settings.error(&format!("unsecuredLoginStringClaim_{subject}"), "this JAAS option is needed"));
        }
        Ok(Self {
            claims,
            lifetime_seconds: settings.number("unsecuredLoginLifetimeSeconds", 3600.0)?,
            extensions: extensions(properties, options, "unsecuredLoginExtension_")?,
        })
    }

    /// The client's first message, with a new token. It has no `iat`, which a server with a slower clock would reject.
    pub(in crate::sasl) fn message(&self) -> String {
        let mut claims = self.claims.clone();
        claims["exp"] = (now_seconds() + self.lifetime_seconds).into();
        let [header, claims] = [json!({"alg": "none"}), claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
        client_message(&format!("{header}.{claims}."), &self.extensions)
    }
}
