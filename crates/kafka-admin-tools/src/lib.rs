//! Replacements for Kafka's tools that administer a cluster, with one file for each. This is not a stable API.
//!
//! They wait for brokers, so the `release` profile does not optimize them. Work for each record belongs in `milena-kafka-tools`.

mod acls;
mod api_versions;
mod client_metrics;
mod cluster;
mod configs;
mod consumer_groups;
mod delegation_tokens;
mod delete_records;
pub mod feature_tables;
mod features;
mod get_offsets;
mod group_tools;
mod groups;
mod json;
mod leader_election;
mod log_dirs;
mod metadata_quorum;
mod reassign_partitions;
mod share_groups;
mod streams_groups;
mod streams_reset;
mod streams_topics;
mod subcommands;
mod table;
mod topics;
mod transactions;

use std::path::Path;

use milena_cli::connect::{self, Connection};
use milena_client::Admin;
use milena_kafka_tools::jopt_simple::Options;
use milena_kafka_tools::{Tool, ToolError, java};

/// The tools, by name.
pub const TOOLS: &[Tool] = &[
    Tool { name: "kafka-acls", run: acls::run },
    Tool { name: "kafka-broker-api-versions", run: api_versions::run },
    Tool { name: "kafka-client-metrics", run: client_metrics::run },
    Tool { name: "kafka-cluster", run: cluster::run },
    Tool { name: "kafka-configs", run: configs::run },
    Tool { name: "kafka-consumer-groups", run: consumer_groups::run },
    Tool { name: "kafka-delegation-tokens", run: delegation_tokens::run },
    Tool { name: "kafka-delete-records", run: delete_records::run },
    Tool { name: "kafka-features", run: features::run },
    Tool { name: "kafka-get-offsets", run: get_offsets::run },
    Tool { name: "kafka-groups", run: groups::run },
    Tool { name: "kafka-leader-election", run: leader_election::run },
    Tool { name: "kafka-log-dirs", run: log_dirs::run },
    Tool { name: "kafka-metadata-quorum", run: metadata_quorum::run },
    Tool { name: "kafka-reassign-partitions", run: reassign_partitions::run },
    Tool { name: "kafka-share-groups", run: share_groups::run },
    Tool { name: "kafka-streams-application-reset", run: streams_reset::run },
    Tool { name: "kafka-streams-groups", run: streams_groups::run },
    Tool { name: "kafka-topics", run: topics::run },
    Tool { name: "kafka-transactions", run: transactions::run },
];

/// Runs `work` with an admin client configured by `--bootstrap-server` or `--bootstrap-controller`, and
/// `--command-config`.
fn with_admin<T>(options: &Options, work: impl AsyncFnOnce(&Admin) -> Result<T, ToolError>) -> Result<T, ToolError> {
    let file = options.value("command-config")?.or(options.value("admin.config")?);
    connect::run(&connection(options, file)?, work)
}

/// Builds the connection config from the bootstrap options and `file`.
fn connection(options: &Options, file: Option<&str>) -> Result<Connection, ToolError> {
    let bootstrap = match options.value("bootstrap-controller")? {
        Some(controllers) => ("bootstrap.controllers", controllers),
        None => ("bootstrap.servers", options.value("bootstrap-server")?.unwrap_or_default()),
    };
    Ok(Connection::for_tool(bootstrap, file.map(Path::new)).map_err(|error| java::config(&error))?)
}
