//! Fits a node's defaults to the memory limit of the process.

use std::os::unix::process::CommandExt;
use std::process::Command;

use milena_config::broker::MemoryBudget;
use milena_config::settings::MemoryLimit;
use milena_config::{BrokerConfig, Settings};

use super::{Arguments, print_line};
use crate::host::cgroup;

/// Up to this limit, the memory that the allocator keeps matters more than the page faults that it saves.
const MAX_TIGHT_LIMIT: u64 = 512 << 20;
/// Marks the second start. glibc removes its own variables from a process with capabilities.
const RESTARTED: &str = "_MILENA_RESTARTED";

/// Under a small limit, starts the program again with an allocator that returns large buffers at once.
///
/// By default, glibc keeps twice the largest freed buffer for each thread: a third of 128 MiB under load. It reads its
/// settings only at the start, and its function for them is `unsafe`.
pub(super) fn restart_with_tight_allocator(arguments: &Arguments) {
    let settings = [("MALLOC_MMAP_THRESHOLD_", "1572864"), ("MALLOC_TRIM_THRESHOLD_", "1048576"), (RESTARTED, "1")];
    let is_set = settings.iter().any(|(name, _)| std::env::var_os(name).is_some());
    let is_tight = || cgroup::memory_limit(std::process::id()).is_some_and(|bytes| bytes <= MAX_TIGHT_LIMIT);
    if !cfg!(target_env = "gnu") || arguments.ephemeral || is_set || !is_tight() {
        return;
    }

    let mut words = std::env::args_os();
    if let (Ok(program), Some(name)) = (std::env::current_exe(), words.next()) {
        // If this returns, the node runs with the allocator as it is.
        _ = Command::new(program).arg0(name).args(words).envs(settings).exec();
    }
}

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
