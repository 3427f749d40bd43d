//! Checks a node's certificate for each role that it has on a listener. Nodes usually share their trust store and
//! `ssl.client.auth`, so a handshake of the node with itself stands in for one with a peer.

use std::net::Ipv4Addr;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::{ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection};

use super::{ListenerSpec, Target};
use crate::certificate::usage::Role;
use crate::properties::{Properties, SecurityError};
use crate::store::{Stores, key_setting};
use crate::tls::{client_auth, client_config, explain};

/// How certain it is that peers reject the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// It depends on settings of the peers that this node does not have.
    Possible,
    /// Only unusual peers accept it. A renewal must not cause this.
    Likely,
    /// Nodes cannot connect to each other. A node of a cluster must not start.
    Certain,
}

/// A reason for peers to reject a node's certificate.
#[derive(Debug, Clone)]
pub struct CertificateProblem {
    /// The consequence.
    pub severity: Severity,
    /// The cause and the remedy.
    pub error: SecurityError,
}

/// The node as a client that ignores host names.
pub(super) fn probe(properties: &Properties, stores: &Stores) -> Option<Arc<ClientConfig>> {
    let mut properties = properties.clone();
    properties.set("ssl.endpoint.identification.algorithm", "");
    let mut config = Arc::unwrap_or_clone(client_config(&properties, stores).ok()?);
    config.resumption = Resumption::disabled();
    Some(Arc::new(config))
}

/// `handshake` is the outcome of connecting to itself, if the node has both roles.
pub(super) fn check(
    spec: &ListenerSpec,
    properties: &Properties,
    stores: &Stores,
    handshake: Option<Result<(), rustls::Error>>,
) -> Option<CertificateProblem> {
    let flaw = |role| {
        let identity = stores.identities.preferred(role)?;
        Some(format!("the certificate {:?} {}", identity.certificate.subject, identity.flaw(role)?))
    };
    let is_mutual = client_auth(properties, spec.protocol.sasl).is_some();
    let as_client = flaw(Role::Client).filter(|_| spec.target.is_some());
    let flaw = flaw(Role::Server).filter(|_| spec.accepts).or(as_client.clone().filter(|_| is_mutual));
    let (severity, reason) = match (handshake, flaw) {
        (Some(Ok(())), _) => return None,
        (Some(Err(_)), Some(flaw)) => {
            (Severity::Certain, format!("{flaw}, so nodes could not connect to each other; replace it"))
        }
        (Some(Err(error)), None) => {
            // Kafka does not require controllers to trust their own certificates.
            let severity = if spec.target == Some(Target::Broker) { Severity::Certain } else { Severity::Likely };
            let cause = match error {
                rustls::Error::InvalidCertificate(_) => "the trust store rejects the node's own certificate",
                _ => "a handshake with the node's own certificate fails",
            };
            (severity, format!("{cause}, so nodes could not connect to each other: {}", explain(&error)))
        }
        (None, Some(flaw)) => (Severity::Likely, format!("{flaw}, so peers would reject it; replace it")),
        (None, None) => {
            let flaw = as_client.filter(|_| !spec.protocol.sasl)?;
            (Severity::Possible, format!("{flaw}; replace it if the controllers ask for client certificates"))
        }
    };
    Some(CertificateProblem { severity, error: properties.error(key_setting(properties), reason) })
}

/// Connects the two in memory.
pub(super) fn handshake(client: &Arc<ClientConfig>, server: &Arc<ServerConfig>) -> Result<(), rustls::Error> {
    /// Enough for TLS 1.2, and for TLS 1.3 with a HelloRetryRequest.
    const FLIGHTS: usize = 6;
    let mut from = Connection::from(ClientConnection::new(Arc::clone(client), Ipv4Addr::LOCALHOST.into())?);
    let mut to = Connection::from(ServerConnection::new(Arc::clone(server))?);
    let failed = |error: std::io::Error| rustls::Error::General(error.to_string());
    for _ in 0..FLIGHTS {
        let mut flight = Vec::new();
        while from.wants_write() {
            from.write_tls(&mut flight).map_err(failed)?;
        }
        let mut unread = &flight[..];
        while !unread.is_empty() {
            to.read_tls(&mut unread).map_err(failed)?;
            to.process_new_packets()?;
        }
        std::mem::swap(&mut from, &mut to);
    }
    Ok(())
}
