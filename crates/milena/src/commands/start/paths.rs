//! The warnings about a lasting node's paths. A node of `--ephemeral` is meant to lose its data.

use milena_broker::PathWarning;
use milena_config::BrokerConfig;
use milena_node::Monitor;

use super::Arguments;
use crate::host;

/// Logs the warnings, and has the nodes report them to `doctor`.
pub(super) fn report(arguments: &Arguments, nodes: &[(&BrokerConfig, &Monitor)]) {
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
