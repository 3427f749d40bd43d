//! Checks a node's paths before it starts.

use milena_broker::PathWarning;
use milena_config::BrokerConfig;
use milena_node::Monitor;

use super::Arguments;
use crate::host;

/// Closes the log directories to other users, logs the warnings, and has the nodes report them to `doctor`.
pub(super) fn check(arguments: &Arguments, nodes: &[(&BrokerConfig, &Monitor)]) {
    for (config, _) in nodes {
        host::permissions::restrict_directories(config);
    }

    // Such a node is meant to lose its data.
    if arguments.ephemeral {
        return;
    }

    let mut logged = Vec::new();
    for (config, monitor) in nodes {
        let warnings = host::path_warnings(config);
        for warning @ PathWarning { problem, advice } in &warnings {
            // The nodes of a local cluster share their store.
            if !logged.contains(warning) {
                tracing::warn!("{problem}. {advice}");
                logged.push(warning.clone());
            }
        }
        monitor.set_path_warnings(warnings);
    }
}
