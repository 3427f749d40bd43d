//! The broker listener's APIs. Each has one file, which opens with its version history and defines its registry entry.

mod admin;
mod data;
mod group;
mod scan;
mod services;
mod share;
mod transaction;

use milena_api::{ApiSpec, Route};

pub use admin::api_versions::{api_versions_response, check_api_versions};
pub(crate) use services::{Checkpoints, ClientMetrics, Readers, Schemas, Services};

/// The handlers that a controller listener has in common with a broker listener.
pub mod shared {
    pub use super::admin::acls::describe_acls;
    pub use super::admin::alter_configs::{check_controller_configs, merge_config_results};
    pub use super::admin::delegation_tokens::{describe_tokens, reject_token_change};
    pub use super::admin::describe_configs::describe_configs;
    pub use super::admin::describe_user_scram_credentials::describe_user_scram_credentials;
    pub use super::admin::security::controller_security_routes;
    pub use crate::guarded::GuardedImage;
}

/// The registry, in the order of the API keys.
pub(crate) fn routes() -> Vec<Route<Services>> {
    vec![
        data::produce::API.route(),
        data::fetch::API.route(),
        data::list_offsets::API.route(),
        admin::metadata::API.route(),
        group::offset_commit::API.route(),
        group::offset_fetch::API.route(),
        group::find_coordinator::API.route(),
        group::join_group::API.route(),
        group::heartbeat::API.route(),
        group::leave_group::API.route(),
        group::sync_group::API.route(),
        group::describe_groups::API.route(),
        group::list_groups::API.route(),
        admin::security::SASL_HANDSHAKE.route(),
        admin::api_versions::API.route(),
        admin::forwarded::CREATE_TOPICS.route(),
        admin::protected_topic::DELETE_TOPICS.route(),
        data::delete_records::API.route(),
        transaction::init_producer_id::API.route(),
        data::offset_for_leader_epoch::API.route(),
        transaction::add_partitions_to_txn::API.route(),
        transaction::add_offsets_to_txn::API.route(),
        transaction::end_txn::API.route(),
        transaction::write_txn_markers::API.route(),
        group::txn_offset_commit::API.route(),
        admin::acls::DESCRIBE.route(),
        admin::acls::CREATE.route(),
        admin::acls::DELETE.route(),
        admin::describe_configs::API.route(),
        admin::alter_configs::API.route(),
        admin::alter_replica_log_dirs::API.route(),
        admin::describe_log_dirs::API.route(),
        admin::security::SASL_AUTHENTICATE.route(),
        admin::protected_topic::CREATE_PARTITIONS.route(),
        admin::delegation_tokens::CREATE.route(),
        admin::delegation_tokens::RENEW.route(),
        admin::delegation_tokens::EXPIRE.route(),
        admin::delegation_tokens::DESCRIBE.route(),
        group::delete_groups::API.route(),
        admin::forwarded::ELECT_LEADERS.route(),
        admin::alter_configs::INCREMENTAL_API.route(),
        admin::forwarded::ALTER_PARTITION_REASSIGNMENTS.route(),
        admin::forwarded::LIST_PARTITION_REASSIGNMENTS.route(),
        group::offset_delete::API.route(),
        admin::describe_client_quotas::API.route(),
        admin::forwarded::ALTER_CLIENT_QUOTAS.route(),
        admin::describe_user_scram_credentials::API.route(),
        admin::forwarded::ALTER_USER_SCRAM_CREDENTIALS.route(),
        admin::forwarded::DESCRIBE_QUORUM.route(),
        admin::forwarded::UPDATE_FEATURES.route(),
        admin::describe_cluster::API.route(),
        data::describe_producers::API.route(),
        admin::forwarded::UNREGISTER_BROKER.route(),
        transaction::describe_transactions::API.route(),
        transaction::list_transactions::API.route(),
        group::consumer_group_heartbeat::API.route(),
        group::consumer_group_describe::API.route(),
        admin::telemetry::GET_SUBSCRIPTIONS.route(),
        admin::telemetry::PUSH.route(),
        admin::list_config_resources::API.route(),
        admin::describe_topic_partitions::API.route(),
        group::share_group_heartbeat::API.route(),
        group::share_group_describe::API.route(),
        share::share_fetch::API.route(),
        share::share_acknowledge::API.route(),
        admin::forwarded::ADD_RAFT_VOTER.route(),
        admin::forwarded::REMOVE_RAFT_VOTER.route(),
        share::share_group_state::INITIALIZE.route(),
        share::share_group_state::READ.route(),
        share::share_group_state::WRITE.route(),
        share::share_group_state::DELETE.route(),
        share::share_group_state::READ_SUMMARY.route(),
        group::streams_group_heartbeat::API.route(),
        group::streams_group_describe::API.route(),
        group::describe_share_group_offsets::API.route(),
        group::alter_share_group_offsets::API.route(),
        group::delete_share_group_offsets::API.route(),
        group::streams_group_topology_description_update::API.route(),
        admin::forwarded::UNREGISTER_CONTROLLER.route(),
    ]
}

/// The APIs that a broker serves, in the order of their keys.
pub fn apis() -> Vec<ApiSpec> {
    routes().into_iter().map(|route| route.spec).collect()
}

#[cfg(test)]
mod tests {
    use milena_api::Access;
    use milena_protocol::api_info;

    #[test]
    fn the_registry_agrees_with_the_schemas_on_listeners_and_forwarding() {
        for api in super::apis() {
            let info = api_info(api.key).unwrap();
            assert!(info.on_broker, "{}", api.key);
            assert!(api.access != Access::Forwarded || info.forwardable, "{}", api.key);
        }
    }
}
