//! Typed getters for the keys that the server reads. Those of `getters!` are field accesses, cheap enough for the request
//! path. `tests/suite/reads.rs` checks each row's name and type, and that it has a caller.
//!
//! A time is a `Duration`, unless its reader counts in integer milliseconds, as the log and the coordinators do. A negative
//! time is zero as a `Duration`, and `None` as an `Option`. `* 1000` marks a key in seconds.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_types::BrokerId;

use super::BrokerConfig;
use crate::value::{FromValue, Value};

macro_rules! getters {
    ($($field:ident: $kind:ty = $name:literal $(* $unit_ms:literal)?;)*) => {
        /// The values, converted once per configuration.
        #[derive(Debug, Clone)]
        pub(super) struct Typed {
            $($field: $kind,)*
        }

        impl Typed {
            pub(super) fn new(values: &BTreeMap<&'static str, Value>) -> Self {
                Self { $($field: <$kind>::from_value(values.get($name)) $(* $unit_ms)?,)* }
            }
        }

        impl BrokerConfig {
            $(
                #[doc = concat!("`", $name, "`, effective.")]
                pub fn $field(&self) -> $kind {
                    self.typed.$field
                }
            )*
        }
    };
}

macro_rules! lookups {
    ($read:ident, $doc:literal; $($getter:ident: $kind:ty = $name:literal;)*) => {
        impl BrokerConfig {
            $(
                #[doc = concat!("`", $name, "`, ", $doc)]
                pub fn $getter(&self) -> $kind {
                    self.$read($name)
                }
            )*
        }
    };
}

getters! {
    add_partitions_to_txn_retry_backoff_max: Duration = "add.partitions.to.txn.retry.backoff.max.ms";
    add_partitions_to_txn_retry_backoff: Duration = "add.partitions.to.txn.retry.backoff.ms";
    auto_create_topics_enable: bool = "auto.create.topics.enable";
    auto_leader_rebalance_enable: bool = "auto.leader.rebalance.enable";
    broker_heartbeat_interval: Duration = "broker.heartbeat.interval.ms";
    broker_session_timeout: Duration = "broker.session.timeout.ms";
    connections_max_idle: Option<Duration> = "connections.max.idle.ms";
    controlled_shutdown_enable: bool = "controlled.shutdown.enable";
    controller_quorum_auto_join_enable: bool = "controller.quorum.auto.join.enable";
    controller_quorum_election_backoff_max: Duration = "controller.quorum.election.backoff.max.ms";
    controller_quorum_election_timeout: Duration = "controller.quorum.election.timeout.ms";
    controller_quorum_fetch_max_bytes: i32 = "controller.quorum.fetch.max.bytes";
    controller_quorum_fetch_snapshot_max_bytes: i32 = "controller.quorum.fetch.snapshot.max.bytes";
    controller_quorum_fetch_timeout: Duration = "controller.quorum.fetch.timeout.ms";
    controller_quorum_request_timeout: Duration = "controller.quorum.request.timeout.ms";
    controller_quorum_retry_backoff: Duration = "controller.quorum.retry.backoff.ms";
    controller_quota_window_num: i32 = "controller.quota.window.num";
    controller_quota_window_size: Duration = "controller.quota.window.size.seconds" * 1000;
    controller_socket_timeout: Duration = "controller.socket.timeout.ms";
    delegation_token_expiry_check_interval: Duration = "delegation.token.expiry.check.interval.ms";
    delegation_token_expiry_time_ms: i64 = "delegation.token.expiry.time.ms";
    delegation_token_max_lifetime_ms: i64 = "delegation.token.max.lifetime.ms";
    delete_topic_enable: bool = "delete.topic.enable";
    errors_deadletterqueue_auto_create_topics_enable: bool = "errors.deadletterqueue.auto.create.topics.enable";
    fetch_max_bytes: i32 = "fetch.max.bytes";
    follower_fetch_last_tiered_offset_enable: bool = "follower.fetch.last.tiered.offset.enable";
    follower_replication_throttled_rate: i64 = "follower.replication.throttled.rate";
    group_consumer_max_size: i32 = "group.consumer.max.size";
    group_consumer_regex_refresh_interval_ms: i32 = "group.consumer.regex.refresh.interval.ms";
    group_coordinator_threads: i32 = "group.coordinator.threads";
    group_initial_rebalance_delay_ms: i32 = "group.initial.rebalance.delay.ms";
    group_max_session_timeout_ms: i32 = "group.max.session.timeout.ms";
    group_max_size: i32 = "group.max.size";
    group_min_session_timeout_ms: i32 = "group.min.session.timeout.ms";
    group_share_initialize_retry_interval_ms: i32 = "group.share.initialize.retry.interval.ms";
    group_share_max_share_sessions: i32 = "group.share.max.share.sessions";
    group_share_max_size: i32 = "group.share.max.size";
    group_streams_max_size: i32 = "group.streams.max.size";
    initial_broker_registration_timeout: Duration = "initial.broker.registration.timeout.ms";
    leader_imbalance_check_interval: Duration = "leader.imbalance.check.interval.seconds" * 1000;
    leader_replication_throttled_rate: i64 = "leader.replication.throttled.rate";
    log_cleaner_backoff: Duration = "log.cleaner.backoff.ms";
    log_cleaner_dedupe_buffer_size: i64 = "log.cleaner.dedupe.buffer.size";
    log_cleaner_enable: bool = "log.cleaner.enable";
    log_cleaner_io_buffer_load_factor: f64 = "log.cleaner.io.buffer.load.factor";
    log_cleaner_io_buffer_size: i32 = "log.cleaner.io.buffer.size";
    log_cleaner_io_max_bytes_per_second: f64 = "log.cleaner.io.max.bytes.per.second";
    log_cleaner_threads: i32 = "log.cleaner.threads";
    log_dir_failure_timeout: Duration = "log.dir.failure.timeout.ms";
    log_flush_offset_checkpoint_interval: Duration = "log.flush.offset.checkpoint.interval.ms";
    log_segment_delete_delay_ms: i64 = "log.segment.delete.delay.ms";
    log_flush_start_offset_checkpoint_interval: Duration = "log.flush.start.offset.checkpoint.interval.ms";
    log_initial_task_delay: Duration = "log.initial.task.delay.ms";
    log_retention_check_interval: Duration = "log.retention.check.interval.ms";
    max_connection_creation_rate: i32 = "max.connection.creation.rate";
    max_connections: i32 = "max.connections";
    max_connections_per_ip: i32 = "max.connections.per.ip";
    max_incremental_fetch_session_cache_slots: i32 = "max.incremental.fetch.session.cache.slots";
    max_request_partition_size_limit: i32 = "max.request.partition.size.limit";
    metadata_log_max_record_bytes_between_snapshots: i64 = "metadata.log.max.record.bytes.between.snapshots";
    metadata_log_max_snapshot_interval_ms: i64 = "metadata.log.max.snapshot.interval.ms";
    metadata_log_segment_bytes: i32 = "metadata.log.segment.bytes";
    metadata_log_segment_ms: i64 = "metadata.log.segment.ms";
    metadata_max_idle_interval: Duration = "metadata.max.idle.interval.ms";
    metadata_max_retention_bytes: i64 = "metadata.max.retention.bytes";
    metadata_max_retention_ms: i64 = "metadata.max.retention.ms";
    milena_audit_retention_days: i32 = "milena.audit.retention.days";
    milena_audit_roll_bytes: i64 = "milena.audit.roll.bytes";
    milena_console_no_login: bool = "milena.console.no.login";
    milena_console_read_only: bool = "milena.console.read.only";
    milena_delegation_token_max_per_user: i32 = "milena.delegation.token.max.per.user";
    milena_fast_failover_enable: bool = "milena.fast.failover.enable";
    milena_log_flush_lag: Duration = "milena.log.flush.lag.ms";
    milena_log_min_free_bytes: i64 = "milena.log.min.free.bytes";
    milena_log_retention_from_write: bool = "milena.log.retention.from.write";
    milena_log_scrubber_bytes_per_second: i64 = "milena.log.scrubber.bytes.per.second";
    milena_log_stall_timeout: Duration = "milena.log.stall.timeout.ms";
    milena_relay_buffer_bytes: i32 = "milena.relay.buffer.bytes";
    milena_relay_linger: Duration = "milena.relay.linger.ms";
    milena_relay_min_bytes: i32 = "milena.relay.min.bytes";
    milena_relay_retention: Duration = "milena.relay.retention.ms";
    milena_remote_backup_interval: Duration = "milena.remote.backup.interval.ms";
    milena_remote_cache_bytes: i64 = "milena.remote.cache.bytes";
    milena_remote_instance_credentials_enable: bool = "milena.remote.instance.credentials.enable";
    milena_remote_sweep_age: Duration = "milena.remote.sweep.age.ms";
    min_insync_replicas: i32 = "min.insync.replicas";
    node_id: BrokerId = "node.id";
    num_io_threads: i32 = "num.io.threads";
    num_partitions: i32 = "num.partitions";
    num_recovery_threads_per_data_dir: i32 = "num.recovery.threads.per.data.dir";
    num_replica_fetchers: i32 = "num.replica.fetchers";
    offset_metadata_max_bytes: i32 = "offset.metadata.max.bytes";
    offsets_commit_timeout_ms: i32 = "offsets.commit.timeout.ms";
    offsets_load_buffer_size: i32 = "offsets.load.buffer.size";
    offsets_retention_check_interval_ms: i64 = "offsets.retention.check.interval.ms";
    offsets_retention_minutes: i32 = "offsets.retention.minutes";
    offsets_topic_compression_codec: i32 = "offsets.topic.compression.codec";
    offsets_topic_num_partitions: i32 = "offsets.topic.num.partitions";
    offsets_topic_replication_factor: i16 = "offsets.topic.replication.factor";
    offsets_topic_segment_bytes: i32 = "offsets.topic.segment.bytes";
    producer_id_expiration_check_interval: Duration = "producer.id.expiration.check.interval.ms";
    producer_id_expiration_ms: i32 = "producer.id.expiration.ms";
    queued_max_request_bytes: i64 = "queued.max.request.bytes";
    quota_window_num: i32 = "quota.window.num";
    quota_window_size: Duration = "quota.window.size.seconds" * 1000;
    remote_fetch_max_wait: Duration = "remote.fetch.max.wait.ms";
    remote_list_offsets_request_timeout: Duration = "remote.list.offsets.request.timeout.ms";
    remote_log_manager_copier_thread_pool_size: i32 = "remote.log.manager.copier.thread.pool.size";
    remote_log_manager_copy_max_bytes_per_second: i64 = "remote.log.manager.copy.max.bytes.per.second";
    remote_log_manager_copy_quota_window_num: i32 = "remote.log.manager.copy.quota.window.num";
    remote_log_manager_copy_quota_window_size: Duration = "remote.log.manager.copy.quota.window.size.seconds" * 1000;
    remote_log_manager_expiration_thread_pool_size: i32 = "remote.log.manager.expiration.thread.pool.size";
    remote_log_manager_fetch_max_bytes_per_second: i64 = "remote.log.manager.fetch.max.bytes.per.second";
    remote_log_manager_fetch_quota_window_num: i32 = "remote.log.manager.fetch.quota.window.num";
    remote_log_manager_fetch_quota_window_size: Duration = "remote.log.manager.fetch.quota.window.size.seconds" * 1000;
    remote_log_manager_task_interval: Duration = "remote.log.manager.task.interval.ms";
    remote_log_manager_task_retry_backoff_max: Duration = "remote.log.manager.task.retry.backoff.max.ms";
    remote_log_manager_task_retry_backoff: Duration = "remote.log.manager.task.retry.backoff.ms";
    remote_log_manager_task_retry_jitter: f64 = "remote.log.manager.task.retry.jitter";
    remote_log_metadata_custom_metadata_max_bytes: i32 = "remote.log.metadata.custom.metadata.max.bytes";
    remote_log_reader_threads: i32 = "remote.log.reader.threads";
    remote_log_storage_system_enable: bool = "remote.log.storage.system.enable";
    replica_alter_log_dirs_io_max_bytes_per_second: i64 = "replica.alter.log.dirs.io.max.bytes.per.second";
    replica_fetch_backoff: Duration = "replica.fetch.backoff.ms";
    replica_fetch_max_bytes: i32 = "replica.fetch.max.bytes";
    replica_fetch_min_bytes: i32 = "replica.fetch.min.bytes";
    replica_fetch_response_max_bytes: i32 = "replica.fetch.response.max.bytes";
    replica_fetch_wait_max: Duration = "replica.fetch.wait.max.ms";
    replica_high_watermark_checkpoint_interval: Duration = "replica.high.watermark.checkpoint.interval.ms";
    replica_lag_time_max: Duration = "replica.lag.time.max.ms";
    replica_socket_timeout: Duration = "replica.socket.timeout.ms";
    request_timeout: Duration = "request.timeout.ms";
    share_coordinator_cold_partition_snapshot_interval_ms: i32 = "share.coordinator.cold.partition.snapshot.interval.ms";
    share_coordinator_load_buffer_size: i32 = "share.coordinator.load.buffer.size";
    share_coordinator_snapshot_update_records_per_snapshot: i32 = "share.coordinator.snapshot.update.records.per.snapshot";
    share_coordinator_state_topic_compression_codec: i32 = "share.coordinator.state.topic.compression.codec";
    share_coordinator_state_topic_min_isr: i16 = "share.coordinator.state.topic.min.isr";
    share_coordinator_state_topic_num_partitions: i32 = "share.coordinator.state.topic.num.partitions";
    share_coordinator_state_topic_prune_interval_ms: i32 = "share.coordinator.state.topic.prune.interval.ms";
    share_coordinator_state_topic_replication_factor: i16 = "share.coordinator.state.topic.replication.factor";
    share_coordinator_state_topic_segment_bytes: i32 = "share.coordinator.state.topic.segment.bytes";
    share_coordinator_write_timeout_ms: i32 = "share.coordinator.write.timeout.ms";
    socket_listen_backlog_size: i32 = "socket.listen.backlog.size";
    socket_request_max_bytes: i32 = "socket.request.max.bytes";
    telemetry_max_bytes: i32 = "telemetry.max.bytes";
    transaction_abort_timed_out_cleanup_interval_ms: i32 = "transaction.abort.timed.out.transaction.cleanup.interval.ms";
    transaction_max_timeout_ms: i32 = "transaction.max.timeout.ms";
    transaction_partition_verification_enable: bool = "transaction.partition.verification.enable";
    transaction_remove_expired_cleanup_interval_ms: i32 = "transaction.remove.expired.transaction.cleanup.interval.ms";
    transaction_state_log_load_buffer_size: i32 = "transaction.state.log.load.buffer.size";
    transaction_state_log_min_isr: i32 = "transaction.state.log.min.isr";
    transaction_state_log_num_partitions: i32 = "transaction.state.log.num.partitions";
    transaction_state_log_replication_factor: i16 = "transaction.state.log.replication.factor";
    transaction_state_log_segment_bytes: i32 = "transaction.state.log.segment.bytes";
    transaction_two_phase_commit_enable: bool = "transaction.two.phase.commit.enable";
    transactional_id_expiration_ms: i32 = "transactional.id.expiration.ms";
    unclean_leader_election_enable: bool = "unclean.leader.election.enable";
    unclean_leader_election_interval: Duration = "unclean.leader.election.interval.ms";
    unstable_api_versions_enable: bool = "unstable.api.versions.enable";
}

lookups! {
    str, "unless it is null.";
    authorizer_class_name: Option<&str> = "authorizer.class.name";
    broker_rack: Option<&str> = "broker.rack";
    delegation_token_secret_key: Option<&str> = "delegation.token.secret.key";
    errors_deadletterqueue_topic_name_prefix: Option<&str> = "errors.deadletterqueue.topic.name.prefix";
    group_consumer_migration_policy: Option<&str> = "group.consumer.migration.policy";
    group_streams_topology_description_plugin_class: Option<&str> = "group.streams.topology.description.plugin.class";
    milena_audit_log: Option<&str> = "milena.audit.log";
    milena_console_client_config: Option<&str> = "milena.console.client.config";
    milena_console_listener: Option<&str> = "milena.console.listener";
    milena_console_oidc_ca_file: Option<&str> = "milena.console.oidc.ca.file";
    milena_console_oidc_client_id: Option<&str> = "milena.console.oidc.client.id";
    milena_console_oidc_client_secret_file: Option<&str> = "milena.console.oidc.client.secret.file";
    milena_console_oidc_issuer: Option<&str> = "milena.console.oidc.issuer";
    milena_console_oidc_redirect_url: Option<&str> = "milena.console.oidc.redirect.url";
    milena_console_path_prefix: Option<&str> = "milena.console.path.prefix";
    milena_metrics_listener: Option<&str> = "milena.metrics.listener";
    milena_produce_validation: Option<&str> = "milena.produce.validation";
    milena_registry_confluent_group_id: Option<&str> = "milena.registry.confluent.group.id";
    milena_registry_listener: Option<&str> = "milena.registry.listener";
    milena_rest_listener: Option<&str> = "milena.rest.listener";
    milena_remote_storage_url: Option<&str> = "milena.remote.storage.url";
    remote_log_metadata_manager_class_name: Option<&str> = "remote.log.metadata.manager.class.name";
    remote_log_metadata_manager_impl_prefix: Option<&str> = "remote.log.metadata.manager.impl.prefix";
    remote_log_storage_manager_class_name: Option<&str> = "remote.log.storage.manager.class.name";
    remote_log_storage_manager_impl_prefix: Option<&str> = "remote.log.storage.manager.impl.prefix";
    replica_selector_class: Option<&str> = "replica.selector.class";
}

lookups! {
    list, "empty if it is null.";
    controller_listener_names: &[String] = "controller.listener.names";
    controller_quorum_bootstrap_servers: &[String] = "controller.quorum.bootstrap.servers";
    cordoned_log_dirs: &[String] = "cordoned.log.dirs";
    group_coordinator_rebalance_protocols: &[String] = "group.coordinator.rebalance.protocols";
    milena_audit_trusted_proxies: &[String] = "milena.audit.trusted.proxies";
    milena_console_allowed_hosts: &[String] = "milena.console.allowed.hosts";
    milena_console_oidc_parameters: &[String] = "milena.console.oidc.parameters";
    milena_console_oidc_scopes: &[String] = "milena.console.oidc.scopes";
}

lookups! {
    explicit, "if it is set.";
    explicit_default_replication_factor: Option<i32> = "default.replication.factor";
    explicit_num_network_threads: Option<i32> = "num.network.threads";
    explicit_num_partitions: Option<i32> = "num.partitions";
    explicit_num_recovery_threads_per_data_dir: Option<i32> = "num.recovery.threads.per.data.dir";
    explicit_num_replica_alter_log_dirs_threads: Option<i32> = "num.replica.alter.log.dirs.threads";
    explicit_replica_socket_receive_buffer_bytes: Option<i32> = "replica.socket.receive.buffer.bytes";
    explicit_socket_receive_buffer_bytes: Option<i32> = "socket.receive.buffer.bytes";
    explicit_socket_send_buffer_bytes: Option<i32> = "socket.send.buffer.bytes";
}
