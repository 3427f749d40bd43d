//! What the host does to a node: it may delete its paths, keep the process from them, show them to other users, or limit its memory.

pub mod cgroup;
mod mounts;
pub mod permissions;
pub mod sandbox;
mod temporary;

use std::path::PathBuf;

use anyhow::{Result, ensure};
use milena_broker::PathWarning;
use milena_config::BrokerConfig;
use milena_objects::Location;
use milena_remote::settings::Settings;

use mounts::Mounts;

/// The problems of the paths that a node writes to.
pub fn path_warnings(config: &BrokerConfig) -> Vec<PathWarning> {
    let mounts = Mounts::read();
    let check = |(what, path): (&str, PathBuf)| {
        let place = mounts.place(&path);
        let (problem, advice) = temporary::problem(&place).or_else(|| sandbox::write_problem(&place))?;
        Some(PathWarning { problem: format!("the {what} {} {problem}", path.display()), advice })
    };
    written_paths(config).into_iter().filter_map(check).collect()
}

fn written_paths(config: &BrokerConfig) -> Vec<(&'static str, PathBuf)> {
    let mut paths = Vec::from_iter(config.all_dirs().into_iter().map(|dir| ("data directory", dir)));
    paths.extend(store_dir(config).map(|dir| ("remote store", dir)));
    let is_file = |target: &&str| !["", "off", "false", "stdout"].iter().any(|word| target.eq_ignore_ascii_case(word));
    if let Some(file) = config.milena_audit_log().filter(is_file) {
        paths.push(("audit log", file.into()));
    }
    paths
}

fn store_dir(config: &BrokerConfig) -> Option<PathBuf> {
    match Settings::from_config(config).ok()??.location {
        Location::Directory(store) => Some(store.root),
        _ => None,
    }
}

/// Checks the places of a node's records before `--auto-format`. What is formatted already passes.
///
/// # Errors
/// One would be in the private `/tmp` of a systemd unit. Each restart would then erase it without a word.
pub fn check_new_node(config: &BrokerConfig) -> Result<()> {
    let mounts = Mounts::read();
    let dirs = config.all_dirs();
    let new_dirs = Vec::from_iter(dirs.iter().filter(|dir| !dir.join("meta.properties").exists()));
    for dir in &new_dirs {
        ensure!(
            !mounts.place(dir).is_private_tmp(),
            "{} is not formatted, because the systemd unit has PrivateTmp and deletes it at each stop: set log.dirs and \
             any metadata.log.dir to a lasting directory such as /var/lib/milena/data",
            dir.display()
        );
    }

    // Local retention leaves the only copy of a segment there.
    if let Some(store) = store_dir(config).filter(|_| new_dirs.len() == dirs.len()) {
        ensure!(
            !mounts.place(&store).is_private_tmp(),
            "the node is not formatted, because the systemd unit has PrivateTmp and deletes the remote store {} at each \
             stop: set milena.remote.storage.url to a lasting place",
            store.display()
        );
    }
    Ok(())
}
