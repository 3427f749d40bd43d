//! The handlers that describe and change the cluster.

pub(super) mod acls;
pub(super) mod alter_configs;
pub(super) mod alter_replica_log_dirs;
pub(super) mod api_versions;
pub(super) mod delegation_tokens;
pub(super) mod describe_client_quotas;
pub(super) mod describe_cluster;
pub(super) mod describe_configs;
pub(super) mod describe_log_dirs;
pub(super) mod describe_topic_partitions;
pub(super) mod describe_user_scram_credentials;
pub(super) mod forwarded;
pub(super) mod list_config_resources;
pub(super) mod metadata;
pub(super) mod protected_topic;
pub(super) mod security;
pub(super) mod telemetry;
