//! The settings of a replica.

use std::time::Duration;

use milena_types::BrokerId;

use crate::voters::{Address, VoterEndpoint, VoterSet};

/// A replica's role, addresses and timeouts. The field comments name Kafka's configs.
#[derive(Clone, Debug)]
pub struct RaftConfig {
    /// Whether `process.roles` includes `controller`. Any other replica is always an observer.
    pub is_controller: bool,
    /// The first of `controller.listener.names`. It selects among a voter's endpoints.
    pub listener_name: String,
    /// This node's advertised controller listeners.
    pub endpoints: Vec<VoterEndpoint>,
    /// `controller.quorum.bootstrap.servers`.
    pub bootstrap_servers: Vec<Address>,
    /// `controller.quorum.election.timeout.ms`.
    pub election_timeout: Duration,
    /// `controller.quorum.election.backoff.max.ms`.
    pub election_backoff_max: Duration,
    /// `controller.quorum.fetch.timeout.ms`.
    pub fetch_timeout: Duration,
    /// `controller.quorum.retry.backoff.ms`.
    pub retry_backoff: Duration,
    /// `controller.quorum.fetch.max.bytes`.
    pub fetch_max_bytes: usize,
    /// `controller.quorum.fetch.snapshot.max.bytes`.
    pub fetch_snapshot_max_bytes: usize,
    /// `milena.fast.failover.enable`: whether evidence that the quorum has no leader starts an election early.
    pub fast_failover: bool,
}

impl Default for RaftConfig {
    /// A controller without addresses, with Kafka's defaults.
    fn default() -> Self {
        Self {
            is_controller: true,
            listener_name: String::new(),
            endpoints: Vec::new(),
            bootstrap_servers: Vec::new(),
            election_timeout: Duration::from_secs(1),
            election_backoff_max: Duration::from_secs(1),
            fetch_timeout: Duration::from_secs(2),
            retry_backoff: Duration::from_millis(20),
            fetch_max_bytes: 1 << 20,
            fetch_snapshot_max_bytes: 1 << 20,
            fast_failover: false,
        }
    }
}

impl RaftConfig {
    /// The controllers that node `local` asks for the leader: the bootstrap servers, then the other voters.
    pub fn other_controllers(&self, local: BrokerId, voters: &VoterSet) -> Vec<Address> {
        let own = self.address(&self.endpoints);
        let voters = voters.iter().filter(|voter| voter.key.id != local).filter_map(|it| self.address(&it.endpoints));

        let mut addresses = Vec::new();
        for address in self.bootstrap_servers.iter().cloned().chain(voters) {
            if own.as_ref() != Some(&address) && !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        addresses
    }

    /// The address at which this node reaches a replica with these endpoints.
    pub fn address(&self, endpoints: &[VoterEndpoint]) -> Option<Address> {
        let named = endpoints.iter().find(|endpoint| endpoint.name.eq_ignore_ascii_case(&self.listener_name));
        named.or(endpoints.first()).map(|endpoint| Address { host: endpoint.host.clone(), port: endpoint.port })
    }
}
