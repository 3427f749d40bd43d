//! The memory budget of a local node.

use std::path::Path;

use milena::local_cluster::{node_count, node_dir};
use milena_config::broker::MemoryBudget;
use milena_config::settings::MemoryLimit;
use milena_config::{BrokerConfig, Settings};
use milena_operations::doctor::{Findings, Level};
use milena_storage_tools::holder::holder;
use milena_storage_tools::stored_configs::with_stored_configs;

use crate::host::cgroup;

/// Reports the budget under the limit of the running node, or else under that of this command.
pub(super) fn check(settings: &Settings, config: &BrokerConfig, findings: &mut Findings) {
    let dir = Path::new(config.metadata_log_dir());
    let nodes = node_count(dir);
    let locked = if nodes.is_some() { node_dir(dir, 1) } else { dir.to_owned() };
    let running = holder(&locked).and_then(|pid| u32::try_from(pid).ok()).filter(|pid| *pid > 0);
    let Some(bytes) = cgroup::memory_limit(running.unwrap_or_else(std::process::id)) else { return };

    let mut settings = settings.clone();
    settings.set_memory_limit(Some(MemoryLimit { bytes, nodes: nodes.unwrap_or(1) }));
    let Ok(config) = BrokerConfig::load(&settings) else { return };
    let config = with_stored_configs(&config).unwrap_or(config);
    let Some(budget) = config.memory_budget() else { return };

    findings.ok("memory", budget.to_string());
    if let Some(warning) = budget.warning() {
        findings.add(Level::Warning, "memory", warning, MemoryBudget::ADVICE);
    }
}
