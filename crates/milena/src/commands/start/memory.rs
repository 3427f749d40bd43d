//! Fits a node's defaults to the memory limit of the process.

use milena_config::broker::MemoryBudget;
use milena_config::settings::MemoryLimit;
use milena_config::{BrokerConfig, Settings};

use super::{Arguments, print_line};
use crate::host::cgroup;

pub(super) fn apply_limit(arguments: &Arguments, settings: &mut Settings) {
    // A test's broker must have the same settings on every machine.
    if !arguments.ephemeral {
        let nodes = arguments.nodes.unwrap_or(1);
        settings.set_memory_limit(cgroup::memory_limit(std::process::id()).map(|bytes| MemoryLimit { bytes, nodes }));
    }
}

/// Logs the budget, if there is a limit.
pub(super) fn report(config: &BrokerConfig) {
    let Some(budget) = config.memory_budget() else { return };
    print_line(format_args!("milena: {budget}"));
    if let Some(warning) = budget.warning() {
        tracing::warn!("{warning}. {}", MemoryBudget::ADVICE);
    }
}
