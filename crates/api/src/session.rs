//! Per-connection state.

use std::borrow::Cow;

use milena_net::Peer;

/// A client's connection and identity.
#[derive(Debug)]
pub struct Session {
    /// The two ends of the connection, and the listener that accepted it.
    pub peer: Peer,
    /// `None` until the client has authenticated.
    pub principal: Option<Principal>,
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
    /// The principal of every client on a PLAINTEXT listener.
    pub const ANONYMOUS: Self = Self { kind: Cow::Borrowed("User"), name: Cow::Borrowed("ANONYMOUS") };
}
