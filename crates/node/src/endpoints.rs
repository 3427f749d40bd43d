//! The addresses that a node advertises.

use std::net::SocketAddr;
use std::sync::Arc;

use milena_config::BrokerConfig;
use milena_config::broker::Listener;
use milena_metadata::Endpoint;
use milena_net::address::canonical_host_name;

/// The endpoint that a single voter without a controller listener advertises. Nothing connects to it.
const CLOSED_CONTROLLER: (&str, &str, u16) = ("CONTROLLER", "localhost", 9093);

/// The broker's advertised listeners. One on a port that the system chose is advertised with the real one.
pub(crate) fn advertised_listeners(config: &BrokerConfig, bound: &[(Arc<str>, SocketAddr)]) -> Vec<Endpoint> {
    let real_port = |name: &str| bound.iter().find(|(bound, _)| **bound == *name).map(|(_, address)| address.port());
    let listeners = config.advertised_listeners().iter().map(|listener| {
        let mut endpoint = endpoint(listener);
        if endpoint.port == 0 {
            endpoint.port = real_port(&listener.name).unwrap_or(0);
        }
        endpoint
    });
    listeners.collect()
}

/// The first controller listener, which is the voter's endpoint.
pub fn controller_listener(config: &BrokerConfig) -> Endpoint {
    let (name, host, port) = CLOSED_CONTROLLER;
    let closed = Endpoint { name: name.into(), host: host.into(), port, security_protocol: 0 };
    config.advertised_controller_listeners().first().map_or(closed, endpoint)
}

pub(crate) fn endpoint(listener: &Listener) -> Endpoint {
    Endpoint {
        name: listener.name.clone(),
        host: if listener.host.is_empty() { canonical_host_name().to_owned() } else { listener.host.clone() },
        port: listener.port,
        security_protocol: listener.protocol.id(),
    }
}
