//! Loads, checks and optionally formats the log directories before they are used.

use std::path::{Path, PathBuf};
use std::time::Duration;

use milena_config::BrokerConfig;
use milena_format::Directories;
use milena_format::{DirectoryError, FormatOptions, QuorumMode, format};
use milena_io::{Disk, Rng};
use milena_log::LogError;
use milena_protocol::Uuid;
use milena_replica::reserve::Reserve;
use milena_runtime::{Env, Task};

use crate::endpoints;
use crate::error::NodeError;

const RESERVE_INTERVAL: Duration = Duration::from_secs(10);

/// Loads the directories. With `may_format`, missing and empty ones are formatted first. Also returns the output of
/// formatting. Those on a full volume release space for the start.
///
/// # Errors
/// [`NodeError::Directories`] or [`NodeError::Format`]. Nothing was changed, unless formatting failed partway.
pub(crate) fn prepare(
    env: &Env,
    config: &BrokerConfig,
    may_format: bool,
) -> Result<(Directories, Vec<String>), NodeError> {
    let disk = env.disk();
    let dirs = config.all_dirs();
    dirs.iter().for_each(|dir| _ = Reserve::new(env, dir).release_if_full());
    let metadata_dir = PathBuf::from(config.metadata_log_dir());
    let load = || Directories::load(disk, &dirs, &metadata_dir, config.node_id(), &mut env.rng(), env.now_ms());
    match load() {
        Err(DirectoryError::NoneFormatted { .. }) if may_format && !names_several_controllers(config) => {
            if let Some(dir) = dirs.iter().find(|dir| !is_empty(&**disk, dir)) {
                return Err(NodeError::Foreign { dir: dir.clone() });
            }
            let formatted = format(disk, &format_options(config, env), &mut env.rng(), env.now_ms())?;
            Ok((load()?, formatted.lines))
        }
        loaded => Ok((loaded?, Vec::new())),
    }
}

/// Keeps the reserve of a controller-only node filled. On a broker, the `maintenance` thread does.
pub(crate) fn keep_reserve(env: &Env, reserve: Reserve, min_free_bytes: i64) -> std::io::Result<Task> {
    reserve.adjust(min_free_bytes);
    env.spawn("reserve", move |shutdown| async move {
        while shutdown.unless_requested(tokio::time::sleep(RESERVE_INTERVAL)).await.is_some() {
            reserve.adjust(min_free_bytes);
        }
    })
}

/// Each of `log.dirs` with its id, or why it can't be used.
pub(crate) fn in_order(config: &BrokerConfig, directories: &mut Directories) -> Vec<(PathBuf, Result<Uuid, LogError>)> {
    let failed = std::mem::take(&mut directories.failed).into_iter().map(|(dir, error)| (dir, Err(error)));
    let mut all: Vec<_> = directories.ids.iter().map(|(dir, id)| (dir.clone(), Ok(*id))).chain(failed).collect();
    let position = |requested: &PathBuf| config.log_dirs().iter().position(|dir| Path::new(dir) == requested);
    all.retain(|(dir, _)| position(dir).is_some());
    all.sort_by_key(|(dir, _)| position(dir));
    all
}

/// Such a node must not become a cluster of its own when it has lost its disk.
fn names_several_controllers(config: &BrokerConfig) -> bool {
    config.quorum_voters().len() > 1 || config.controller_quorum_bootstrap_servers().len() > 1
}

fn is_empty(disk: &dyn Disk, dir: &Path) -> bool {
    disk.list(dir).map_or(true, |entries| entries.iter().all(|entry| entry.name == "lost+found"))
}

/// The options for automatic formatting: a new cluster with a quorum of one.
fn format_options(config: &BrokerConfig, env: &Env) -> FormatOptions {
    let mode = if config.quorum_voters().is_empty() {
        QuorumMode::Standalone { endpoint: endpoints::standalone_voter(config) }
    } else {
        QuorumMode::StaticVoters
    };
    FormatOptions {
        cluster_id: Uuid::random(|bytes| env.rng().fill(bytes)).to_string(),
        node_id: config.node_id(),
        dirs: config.all_dirs(),
        metadata_dir: PathBuf::from(config.metadata_log_dir()),
        is_controller: true,
        mode,
        release: None,
        features: Default::default(),
        ignore_formatted: false,
        scram: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use milena_io::{SimClock, SimDisk};

    use super::*;

    #[test]
    fn a_member_of_a_larger_quorum_is_not_formatted_automatically() {
        for (servers, is_formatted) in [("a:1", true), ("a:1,b:1", false)] {
            let mut settings = milena_config::Settings::new();
            settings.override_flag(&format!("controller.quorum.bootstrap.servers={servers}")).unwrap();
            settings.override_flag("log.dirs=/d").unwrap();
            let env = Env::simulated(Arc::new(SimClock::new(0)), Arc::new(SimDisk::new(1)), 1);
            assert_eq!(prepare(&env, &BrokerConfig::load(&settings).unwrap(), true).is_ok(), is_formatted);
        }
    }
}
