//! GSSAPI (RFC 4752) with Kerberos 5 (RFC 4120, RFC 4121). As in Kafka, it only authenticates, and has no security layer.

mod acceptor;
mod config;
mod crypto;
mod der;
mod derivation;
mod enctypes;
mod files;
mod gss;
mod initiator;
mod kdc;
mod replay;
mod rules;
#[cfg(test)]
mod tests;
mod ticket;

use std::fmt;
use std::time::UNIX_EPOCH;

pub(super) use acceptor::{Accepted, Acceptor};
pub(super) use initiator::{Initiated, Initiator};

/// The first component in the name of a ticket-granting service.
const KRBTGT: &str = "krbtgt";
const MICROS_PER_SECOND: i64 = 1_000_000;

/// A principal, such as `kafka/host@REALM`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Name {
    components: Vec<String>,
    realm: String,
}

impl Name {
    /// `None` if there is no realm.
    fn parse(text: &str, default_realm: Option<&str>) -> Option<Self> {
        let (name, realm) = text.rsplit_once('@').or_else(|| Some((text, default_realm?)))?;
        Some(Self { components: name.split('/').map(str::to_owned).collect(), realm: realm.to_owned() })
    }

    fn service(service: &str, instance: &str, realm: &str) -> Self {
        Self { components: vec![service.to_owned(), instance.to_owned()], realm: realm.to_owned() }
    }

    /// Whether the names differ at most in letter case. Java searches keytabs and ticket caches this way.
    fn matches(&self, other: &Self) -> bool {
        let same = |(own, other): (&String, &String)| own.to_lowercase() == other.to_lowercase();
        self.components.len() == other.components.len()
            && self.components.iter().zip(&other.components).chain([(&self.realm, &other.realm)]).all(same)
    }

    /// For a ticket-granting service, the realm whose KDC accepts its tickets.
    fn granting_realm(&self) -> Option<&str> {
        match &self.components[..] {
            [service, realm] if service == KRBTGT => Some(realm),
            _ => None,
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.components.join("/").escape_debug(), self.realm.escape_debug())
    }
}

/// Why there are no keys or no ticket.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum KerberosError {
    #[error("cannot use {path:?}: {reason}")]
    File { path: String, reason: String },
    #[error("Krb5LoginModule needs {0}")]
    Options(&'static str),
    #[error("krb5.conf has no kdc for the realm {0:?}")]
    UnknownRealm(String),
    #[error("no KDC responds: {0}")]
    Unavailable(String),
    #[error("the KDC gives no ticket for {server}: {reason} (error {code})")]
    Rejected { server: String, reason: &'static str, code: i64 },
    #[error("the KDC's reply is invalid, or the keytab is out of date")]
    Reply,
}

impl KerberosError {
    fn file(path: &str, reason: impl ToString) -> Self {
        Self::File { path: path.to_owned(), reason: reason.to_string() }
    }
}

fn now_micros() -> i64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as i64
}

/// In seconds since 1970, like all times of tickets.
fn now() -> i64 {
    now_micros() / MICROS_PER_SECOND
}
