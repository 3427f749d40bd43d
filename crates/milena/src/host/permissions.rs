//! Keeps the machine's other users away from records, metadata and secrets. The group keeps its rights, because OpenShift and
//! backup agents rely on them.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use milena_config::BrokerConfig;
use rustix::fs::Mode;
use rustix::process::{geteuid, umask};

/// Leaves others no rights to any file or directory that this process creates. Returns the former umask.
pub fn restrict_umask() -> Mode {
    let inherited = umask(Mode::RWXO);
    umask(inherited | Mode::RWXO);
    inherited
}

/// Removes the rights of others from the node's log directories and its `file://` store, which also covers the older files in them.
pub fn restrict_directories(config: &BrokerConfig) {
    for dir in config.all_dirs().into_iter().chain(super::store_dir(config)) {
        // The start creates a missing directory, or reports why it cannot.
        if dir.is_dir()
            && let Err(error) = restrict(&dir)
        {
            tracing::warn!("cannot remove the rights of other users from {}: {error}", dir.display());
        }
    }
}

fn restrict(dir: &Path) -> io::Result<()> {
    let metadata = dir.metadata()?;
    if metadata.mode() & 0o007 == 0 || metadata.uid() != geteuid().as_raw() {
        return Ok(());
    }

    // A wrong setting may name a directory such as /var/lib, which the start then rejects.
    if ["meta.properties", "+milena"].iter().any(|name| dir.join(name).exists()) || fs::read_dir(dir)?.next().is_none()
    {
        fs::set_permissions(dir, Permissions::from_mode(metadata.mode() & 0o7770))?;
    }
    Ok(())
}
