//! The SASL mechanisms PLAIN (RFC 4616), SCRAM (RFC 5802), OAUTHBEARER (RFC 7628) and GSSAPI (RFC 4752), for both sides.

mod accounts;
mod client;
mod delegation;
mod jaas;
mod kerberos;
mod oauth;
mod scram;
mod server;

use std::fmt;

pub use accounts::{Accounts, Revocation};
pub use client::{ClientExchange, Login};
pub use delegation::{TokenSecret, token_password};
pub(crate) use oauth::is_token_setting;
pub use oauth::{AwsFinder, AwsIdentity, AwsKeys, AwsOptions, BearerToken, set_aws_finder, verified_claims};
pub use scram::{ScramCredential, ScramMechanism};
pub use server::{SaslServer, ScramAccount, ScramLookup, ScramName, ServerExchange, Step};

use crate::properties::{Properties, SecurityError};

const CLIENT_HANDLER: &str = "sasl.client.callback.handler.class";

/// A SASL mechanism.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mechanism {
    /// PLAIN.
    Plain,
    /// SCRAM-SHA-256 or SCRAM-SHA-512.
    Scram(ScramMechanism),
    /// OAUTHBEARER.
    OAuthBearer,
    /// GSSAPI, which is Kerberos.
    Gssapi,
}

impl Mechanism {
    /// The name in settings and in SaslHandshake.
    pub fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::Scram(scram) => scram.name(),
            Self::OAuthBearer => "OAUTHBEARER",
            Self::Gssapi => "GSSAPI",
        }
    }

    /// Parses `name` from the setting `key`.
    fn parse(properties: &Properties, key: &str, name: &str) -> Result<Self, SecurityError> {
        const KNOWN: &str = "PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER or GSSAPI";
        let mut all =
            [Self::Plain, Self::OAuthBearer, Self::Gssapi].into_iter().chain(ScramMechanism::ALL.map(Self::Scram));
        all.find(|it| it.name() == name)
            .ok_or_else(|| properties.error(key, format!("{name:?} is not supported; use {KNOWN}")))
    }
}

/// The error for a setting of mechanisms that is unset. That is more often an omission than a choice of Kerberos.
fn unusable_default(properties: &Properties, key: &str, cause: &SecurityError) -> SecurityError {
    properties.error(key, format!("the default, GSSAPI, cannot be used: {cause}"))
}

/// A client can obtain no OAuth token or Kerberos ticket.
#[derive(Debug, thiserror::Error)]
#[error("{origin}: {source}")]
pub struct TokenError {
    /// Whether the identity provider or the KDC is only unavailable.
    pub is_retriable: bool,
    origin: &'static str,
    source: std::io::Error,
}

impl fmt::Display for Mechanism {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Why an exchange fails. The server's messages for PLAIN and SCRAM are Kafka's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SaslError {
    /// The listener cannot validate a token yet.
    #[error("the identity provider's keys have not been fetched yet")]
    NoKeys,
    /// A PLAIN message has this many parts.
    #[error("Invalid SASL/PLAIN response: expected 3 tokens, got {0}")]
    PlainParts(usize),
    /// This part of a PLAIN message is empty.
    #[error("Authentication failed: {0} not specified")]
    Empty(&'static str),
    /// PLAIN has an unknown user or a wrong password.
    #[error("Authentication failed: Invalid username or password")]
    Password,
    /// The client asks to act as another user.
    #[error("Authentication failed: Client requested an authorization id that is different from username")]
    AuthorizationId,
    /// A malformed message, an unknown user or a wrong proof.
    #[error("Authentication failed during authentication due to invalid credentials with SASL mechanism {0}")]
    Credentials(Mechanism),
    /// This part of a JWT is missing or invalid.
    #[error("Authentication failed: invalid_token ({0})")]
    Token(&'static str),
    /// A Kerberos token is rejected for this reason.
    #[error("Authentication failed during authentication due to invalid credentials with SASL mechanism GSSAPI: {0}")]
    Kerberos(&'static str),
    /// This Kerberos principal is authentic, but has no user name.
    #[error("sasl.kerberos.principal.to.local.rules gives no user for {0}")]
    Unmapped(String),
    /// The client rejects the server's Kerberos token.
    #[error("the server has not proved that it has the Kerberos service's key")]
    ServiceKey,
    /// Re-authentication gives another user.
    #[error("Cannot change principals during re-authentication")]
    ChangedPrincipal,
    /// The client rejects the server's SCRAM challenge.
    #[error("the server's SCRAM challenge is malformed, or its iteration count is not from 4096 to 16384")]
    Challenge,
    /// The client rejects the server's SCRAM signature.
    #[error("the server has not proved that it has the user's SCRAM credential")]
    Signature,
}
