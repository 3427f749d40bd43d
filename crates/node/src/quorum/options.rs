//! The settings of the metadata log and its quorum.

use std::path::PathBuf;

use milena_broker::endpoint;
use milena_config::BrokerConfig;
use milena_config::validator::host_and_port;
use milena_format::Directories;
use milena_io::Rng;
use milena_metadata::Endpoint;
use milena_protocol::Uuid;
use milena_quorum::MetadataLogOptions;
use milena_raft::{Address, RaftConfig, ReplicaKey, Voter, VoterEndpoint, VoterSet};
use milena_runtime::Env;

use crate::endpoints::controller_listener;

/// The options for opening the metadata log.
pub(crate) fn metadata_options(env: &Env, config: &BrokerConfig, directories: &Directories) -> MetadataLogOptions {
    let metadata_dir = PathBuf::from(config.metadata_log_dir());
    let directory_id = directories.id(&metadata_dir).unwrap_or(Uuid::ZERO);
    let raft = raft_config(config);
    let static_voters = static_voters(config, &raft.listener_name);
    MetadataLogOptions {
        raft,
        seed: env.rng().next_u64(),
        min_insync_replicas: config.min_insync_replicas(),
        snapshot_max_bytes: u64::try_from(config.metadata_log_max_record_bytes_between_snapshots()).unwrap_or(0),
        snapshot_max_interval_ms: config.metadata_log_max_snapshot_interval_ms(),
        segment_bytes: u64::try_from(config.metadata_log_segment_bytes()).unwrap_or(0),
        segment_ms: config.metadata_log_segment_ms(),
        retention_bytes: config.metadata_max_retention_bytes(),
        retention_ms: config.metadata_max_retention_ms(),
        ..MetadataLogOptions::new(metadata_dir, config.node_id(), directory_id, static_voters)
    }
}

fn raft_config(config: &BrokerConfig) -> RaftConfig {
    let mut endpoints: Vec<Endpoint> = config.advertised_controller_listeners().iter().map(endpoint).collect();
    if endpoints.is_empty() && config.is_controller() {
        endpoints.push(controller_listener(config));
    }
    let first_name = config.controller_listener_names().first().cloned();
    let servers = config.controller_quorum_bootstrap_servers().iter().filter_map(|server| host_and_port(server));
    RaftConfig {
        is_controller: config.is_controller(),
        listener_name: first_name.unwrap_or_else(|| controller_listener(config).name),
        endpoints: endpoints
            .into_iter()
            .map(|Endpoint { name, host, port, .. }| VoterEndpoint { name, host, port })
            .collect(),
        bootstrap_servers: servers.map(|(host, port)| Address { host: host.to_owned(), port }).collect(),
        election_timeout: config.controller_quorum_election_timeout(),
        election_backoff_max: config.controller_quorum_election_backoff_max(),
        fetch_timeout: config.controller_quorum_fetch_timeout(),
        retry_backoff: config.controller_quorum_retry_backoff(),
        fetch_max_bytes: config.controller_quorum_fetch_max_bytes().try_into().unwrap_or(1),
        fetch_snapshot_max_bytes: config.controller_quorum_fetch_snapshot_max_bytes().try_into().unwrap_or(1),
        fast_failover: config.milena_fast_failover_enable(),
    }
}

/// The voters of `controller.quorum.voters`, each with one endpoint of this name.
fn static_voters(config: &BrokerConfig, listener_name: &str) -> VoterSet {
    let voters = config.quorum_voters().iter().map(|voter| Voter {
        key: ReplicaKey { id: voter.id, directory_id: Uuid::ZERO },
        endpoints: vec![VoterEndpoint { name: listener_name.to_owned(), host: voter.host.clone(), port: voter.port }],
        kraft_versions: (0, 0),
    });
    VoterSet::new(voters)
}
