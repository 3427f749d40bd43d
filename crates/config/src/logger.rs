//! Log levels as configuration (resource type BROKER_LOGGER): the loggers' names, and the checks of a change. The broker
//! applies the levels.

use crate::alter::{Edit, Operation};
use crate::error::AlterError;

/// The levels that Kafka knows.
const LEVELS: [&str; 6] = ["DEBUG", "ERROR", "FATAL", "INFO", "TRACE", "WARN"];

/// The name of the root logger.
pub const ROOT: &str = "root";

const SERVER: &[&str] = &[
    "milena_broker",
    "milena_mirror",
    "milena_node",
    "milena_peers",
    "milena_registry::topic",
    "milena_remote::backup_writer",
    "milena_remote::tiering",
    "milena_replica",
    "milena_runtime",
    "milena_telemetry",
];
const HANDLERS: &[&str] = &["milena_api", "milena_broker::handlers", "milena_broker::auto_topics"];
const CONTROLLER: &[&str] = &["milena_controller", "milena_node::controller"];
const GROUPS: &[&str] = &["milena_coordinator::group"];
const TRANSACTIONS: &[&str] = &["milena_coordinator::transaction", "milena_broker::coordinators::transactions"];

/// Kafka's loggers, each with the `tracing` targets (module paths) whose level it sets. No target has two loggers. The
/// packages above these loggers, such as `kafka.server`, are loggers too.
pub const LOGGERS: &[(&str, &[&str])] = &[
    ("kafka.authorizer.logger", &["milena_acl"]),
    ("kafka.cluster.Partition", &["milena_replica::partition"]),
    ("kafka.controller", &[]),
    ("kafka.coordinator.transaction.TransactionCoordinator", TRANSACTIONS),
    (
        "kafka.log.LogManager",
        &[
            "milena_replica::storage",
            "milena_replica::directory",
            "milena_replica::maintenance",
            "milena_replica::mover",
        ],
    ),
    ("kafka.network.RequestChannel$", &[]),
    ("kafka.network.SocketServer", &["milena_net"]),
    ("kafka.request.logger", &["milena_api::request_log"]),
    ("kafka.server.BrokerServer", SERVER),
    ("kafka.server.KafkaApis", HANDLERS),
    (
        "kafka.server.ReplicaManager",
        &["milena_broker::handlers::data::produce", "milena_broker::handlers::data::fetch"],
    ),
    ("org.apache.kafka.controller.QuorumController", CONTROLLER),
    (
        "org.apache.kafka.coordinator.common.runtime.CoordinatorRuntime",
        &["milena_broker::coordinators", "milena_peers::sender"],
    ),
    ("org.apache.kafka.coordinator.group.GroupMetadataManager", GROUPS),
    ("org.apache.kafka.raft.KafkaRaftClient", &["milena_raft", "milena_quorum"]),
    ("org.apache.kafka.storage.internals.log.LogCleaner", &["milena_replica::cleaner"]),
    ("org.apache.kafka.storage.internals.log.LogSegment", &["milena_broker::write_path::segment"]),
    (
        "org.apache.kafka.storage.internals.log.UnifiedLog",
        &["milena_broker::write_path::log", "milena_replica::retention"],
    ),
    ("state.change.logger", &["milena_broker::publisher", "milena_broker::lifecycle"]),
];

/// A logger's name, then those of the packages above it: `a.b.C`, `a.b`, `a`. It inherits its level in this order.
pub fn ancestry(name: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(name), |name| name.rsplit_once('.').map(|(parent, _)| parent))
}

/// The names of all loggers except the root; packages occur several times.
pub fn names() -> impl Iterator<Item = &'static str> {
    LOGGERS.iter().flat_map(|(name, _)| ancestry(name))
}

/// Whether `name` is one of [`names`].
pub fn exists(name: &str) -> bool {
    names().any(|known| known == name)
}

/// Validates log level changes. `exists` returns whether a logger exists.
///
/// # Errors
/// INVALID_REQUEST for an unsupported operation, INVALID_CONFIG for an unknown logger or level.
pub fn validate(edits: &[Edit<'_>], exists: impl Fn(&str) -> bool) -> Result<(), AlterError> {
    for edit in edits {
        let name = edit.name;
        let known = || match name == ROOT || exists(name) {
            true => Ok(()),
            false => Err(AlterError::InvalidConfig(format!("Logger {name} does not exist!"))),
        };
        match edit.operation {
            Operation::Set => {
                known()?;
                check_level(name, edit.value.unwrap_or_default())?;
            }
            Operation::Delete => {
                known()?;
                if name == ROOT {
                    let message = "Removing the log level of the root logger is not allowed";
                    return Err(AlterError::InvalidRequest(message.to_owned()));
                }
            }
            Operation::Append | Operation::Subtract => {
                let operation = edit.operation.name();
                let message = format!("{operation} operation is not allowed for the BROKER_LOGGER resource");
                return Err(AlterError::InvalidRequest(message));
            }
        }
    }
    Ok(())
}

fn check_level(name: &str, level: &str) -> Result<(), AlterError> {
    if LEVELS.contains(&level) {
        return Ok(());
    }
    Err(AlterError::InvalidConfig(format!(
        "Cannot set the log level of {name} to {level} as it is not a supported log level. Valid log levels are {}",
        LEVELS.join(", ")
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(name: &str, operation: Operation, value: &str) -> String {
        let edit = Edit { name, operation, value: Some(value) };
        validate(&[edit], |name| name == "a").map_or_else(|e| format!("{} {e}", e.code()), |()| "ok".to_owned())
    }

    #[test]
    fn levels_are_set_and_removed_for_loggers_that_exist() {
        assert_eq!(outcome("root", Operation::Set, "DEBUG"), "ok");
        assert_eq!(outcome("a", Operation::Delete, ""), "ok");
        assert_eq!(
            outcome("root", Operation::Delete, ""),
            "42 Removing the log level of the root logger is not allowed"
        );
        assert_eq!(outcome("b", Operation::Set, "DEBUG"), "40 Logger b does not exist!");
        assert_eq!(
            outcome("a", Operation::Append, "DEBUG"),
            "42 APPEND operation is not allowed for the BROKER_LOGGER resource"
        );
        assert_eq!(
            outcome("a", Operation::Set, "FOO"),
            "40 Cannot set the log level of a to FOO as it is not a supported log level. Valid log levels are DEBUG, \
             ERROR, FATAL, INFO, TRACE, WARN"
        );
    }
}
