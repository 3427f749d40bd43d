//! Per-connection state.

use std::borrow::Cow;
use std::sync::Arc;

use milena_net::Peer;

/// A client's connection and identity.
#[derive(Debug)]
pub struct Session {
    /// The two ends of the connection, and the listener that accepted it.
    pub peer: Peer,
    /// `None` until the client has authenticated.
    pub principal: Option<Principal>,
}

impl Session {
    /// The session of the same connection after authentication.
    pub(crate) fn authenticated(&self, principal: Principal) -> Arc<Self> {
        tracing::debug!(peer = %self.peer.remote, listener = %self.peer.listener, user = &*principal.name, "authenticated");
        Arc::new(Self { peer: self.peer.clone(), principal: Some(principal) })
    }
}

/// An authenticated identity, such as `User:alice`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Principal {
    /// The principal type.
    pub kind: Cow<'static, str>,
    /// The name within that type.
    pub name: Cow<'static, str>,
}

impl Principal {
    /// The principal of a client with neither SASL nor a certificate.
    pub const ANONYMOUS: Self = Self { kind: Cow::Borrowed("User"), name: Cow::Borrowed("ANONYMOUS") };

    /// The principal `User:{name}`.
    pub fn user(name: String) -> Self {
        Self { name: name.into(), ..Self::ANONYMOUS }
    }
}
