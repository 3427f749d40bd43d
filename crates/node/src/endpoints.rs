//! The address that a controller advertises.

use milena_broker::endpoint;
use milena_config::BrokerConfig;
use milena_metadata::Endpoint;
use milena_raft::VoterEndpoint;

/// The endpoint that a single voter without a controller listener advertises. Nothing connects to it.
const CLOSED_CONTROLLER: (&str, &str, u16) = ("CONTROLLER", "localhost", 9093);

/// The first controller listener, which is the voter's endpoint.
pub fn controller_listener(config: &BrokerConfig) -> Endpoint {
    let (name, host, port) = CLOSED_CONTROLLER;
    let closed = Endpoint { name: name.into(), host: host.into(), port, security_protocol: 0 };
    config.advertised_controller_listeners().first().map_or(closed, endpoint)
}

/// This node's endpoint in the voter set that formatting writes for a standalone quorum.
pub fn standalone_voter(config: &BrokerConfig) -> VoterEndpoint {
    let Endpoint { name, host, port, .. } = controller_listener(config);
    VoterEndpoint { name, host, port }
}
