//! The SASL mechanisms PLAIN (RFC 4616), SCRAM (RFC 5802) and OAUTHBEARER (RFC 7628), for both sides.

mod client;
mod jaas;
mod oauth;
mod scram;
mod server;

use std::fmt;

pub use client::{ClientExchange, Login};
pub use oauth::TokenError;
pub use scram::{ScramCredential, ScramMechanism};
pub use server::{SaslServer, ScramLookup, ServerExchange, Step};

use crate::properties::{Properties, SecurityError};

/// A SASL mechanism.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mechanism {
    /// PLAIN.
    Plain,
    /// SCRAM-SHA-256 or SCRAM-SHA-512.
    Scram(ScramMechanism),
    /// OAUTHBEARER.
    OAuthBearer,
}

impl Mechanism {
    /// The name in settings and in SaslHandshake.
    pub fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::Scram(scram) => scram.name(),
            Self::OAuthBearer => "OAUTHBEARER",
        }
    }

    /// Parses `name` from the setting `key`. Kafka's default for each such setting is GSSAPI.
    fn parse(properties: &Properties, key: &str, name: Option<&str>) -> Result<Self, SecurityError> {
        let scram = || ScramMechanism::from_name(name?).map(Self::Scram);
        [Self::Plain, Self::OAuthBearer].into_iter().find(|it| Some(it.name()) == name).or_else(scram).ok_or_else(
            || {
                let name = name.map_or("the default, GSSAPI,".to_owned(), |name| format!("{name:?}"));
                properties.error(
                    key,
                    format!("{name} is not supported; use PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER"),
                )
            },
        )
    }
}

impl fmt::Display for Mechanism {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Why an exchange fails. The server's messages for PLAIN and SCRAM are Kafka's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SaslError {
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
