//! How a node registers: its roles, its addresses, its directories.

use std::net::SocketAddr;
use std::sync::Arc;

use milena_config::BrokerConfig;
use milena_config::broker::{Listener, SecurityProtocol};
use milena_config::effect::UNSUPPORTED_KEYS;
use milena_metadata::Endpoint;
use milena_net::address::canonical_host_name;
use milena_protocol::Uuid;
use milena_quorum::BrokerRegistration;

use super::BrokerError;
use crate::storage::Storage;

/// The endpoint that a single voter without a controller listener advertises. Nothing connects to it.
const CLOSED_CONTROLLER: (&str, &str, u16) = ("CONTROLLER", "localhost", 9093);

/// Rejects a configuration that needs unsupported features. This is the first step of startup.
///
/// # Errors
/// [`BrokerError::Roles`], [`BrokerError::Voters`], [`BrokerError::Protocol`], [`BrokerError::NotServed`].
pub fn check_supported(config: &BrokerConfig) -> Result<(), BrokerError> {
    if !config.is_broker() || !config.is_controller() {
        return Err(BrokerError::Roles);
    }
    let voters = config.quorum_voters().iter().map(|voter| voter.id.to_string()).collect::<Vec<_>>();
    if voters.len() > 1 {
        return Err(BrokerError::Voters { voters: voters.join(", ") });
    }
    if let Some(listener) = config.broker_listeners().find(|listener| listener.protocol != SecurityProtocol::Plaintext)
    {
        return Err(BrokerError::Protocol { listener: listener.name.clone() });
    }
    let asked_for = |name: &&str| !matches!(config.text(name).as_deref(), None | Some("" | "false"));
    match UNSUPPORTED_KEYS.into_iter().find(asked_for) {
        Some(name) => Err(BrokerError::NotServed { name }),
        None => Ok(()),
    }
}

/// The broker's registration. A listener on a port that the system chose is advertised with the real one.
pub(super) fn broker(
    config: &BrokerConfig,
    incarnation_id: Uuid,
    bound: &[(Arc<str>, SocketAddr)],
    storage: &Storage,
) -> BrokerRegistration {
    let real_port = |name: &str| bound.iter().find(|(bound, _)| **bound == *name).map(|(_, address)| address.port());
    let listeners = config.advertised_listeners().iter().map(|listener| {
        let mut endpoint = endpoint(listener);
        if endpoint.port == 0 {
            endpoint.port = real_port(&listener.name).unwrap_or(0);
        }
        endpoint
    });
    BrokerRegistration {
        id: config.node_id(),
        incarnation_id,
        listeners: listeners.collect(),
        rack: config.str("broker.rack").map(str::to_owned),
        directories: storage.online().map(|directory| directory.id).collect(),
        previous_epoch: storage.previous_broker_epoch(),
    }
}

/// The controller's advertised listeners.
pub(super) fn controller_endpoints(config: &BrokerConfig) -> Vec<Endpoint> {
    let listeners: Vec<Endpoint> = config.advertised_controller_listeners().iter().map(endpoint).collect();
    if listeners.is_empty() { vec![controller_listener(config)] } else { listeners }
}

/// The first controller listener, which is the voter's endpoint.
pub fn controller_listener(config: &BrokerConfig) -> Endpoint {
    let (name, host, port) = CLOSED_CONTROLLER;
    let closed = Endpoint { name: name.into(), host: host.into(), port, security_protocol: 0 };
    config.advertised_controller_listeners().first().map_or(closed, endpoint)
}

fn endpoint(listener: &Listener) -> Endpoint {
    Endpoint {
        name: listener.name.clone(),
        host: if listener.host.is_empty() { canonical_host_name().to_owned() } else { listener.host.clone() },
        port: listener.port,
        security_protocol: listener.protocol.id(),
    }
}
