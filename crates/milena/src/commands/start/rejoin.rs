//! A node of `--node-id` that has created a cluster on an emptied disk gives it up, and returns to its former cluster.
//!
//! The decision is a file in the metadata directory, with that cluster's leader and id on one line each. The next start
//! acts on it, so an interruption at any point is harmless. The file stays, in place of `--join`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use milena::local_cluster::{format, stored_cluster_id};
use milena_config::BrokerConfig;
use milena_format::QuorumMode;
use milena_io::{Disk, RealDisk};
use milena_log::{DirKind, LogDirectory, PartitionDirName, read_file, replace_file};
use milena_raft::wire::METADATA_TOPIC;

const FILE_NAME: &str = "milena-rejoin";
const META_PROPERTIES: &str = "meta.properties";

/// The cluster to return to.
pub(super) struct Rejoin {
    pub(super) leader: String,
    pub(super) cluster_id: String,
}

impl Rejoin {
    pub(super) fn read(config: &BrokerConfig) -> Result<Option<Self>> {
        let path = path(config);
        let Some(bytes) = read_file(&RealDisk::new(), &path)? else { return Ok(None) };
        let lines = str::from_utf8(&bytes).ok().and_then(|text| text.strip_suffix('\n')?.split_once('\n'));
        let (leader, cluster_id) =
            lines.with_context(|| format!("{} is damaged: remove it, and start with --join", path.display()))?;
        Ok(Some(Self { leader: leader.to_owned(), cluster_id: cluster_id.to_owned() }))
    }

    pub(super) fn write(&self, config: &BrokerConfig) -> Result<()> {
        let text = format!("{}\n{}\n", self.leader, self.cluster_id);
        Ok(replace_file(&RealDisk::new(), &path(config), text.as_bytes())?)
    }

    /// Formats the directories for this cluster, unless that has happened.
    pub(super) fn prepare(&self, config: &BrokerConfig) -> Result<()> {
        if stored_cluster_id(config).is_some_and(|stored| stored != self.cluster_id) {
            for dir in config.all_dirs() {
                set_aside(&dir).with_context(|| format!("setting aside the files in {}", dir.display()))?;
            }
        }
        format(config, &self.cluster_id, QuorumMode::NoInitialControllers, BTreeMap::new(), Vec::new())
    }
}

fn path(config: &BrokerConfig) -> PathBuf {
    Path::new(config.metadata_log_dir()).join(FILE_NAME)
}

/// Moves a log directory's files into a stray directory.
fn set_aside(dir: &Path) -> Result<()> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new());
    let _locked = LogDirectory::open(Arc::clone(&disk), dir)?;
    let mut entries = disk.list(dir)?;
    entries.retain(|entry| ![FILE_NAME, ".lock", "lost+found"].contains(&entry.name.as_str()));
    // It goes last, because it shows that the other files belong to the other cluster.
    entries.sort_by_key(|entry| entry.name == META_PROPERTIES);
    let unique = jiff::Timestamp::now().as_nanosecond().unsigned_abs();
    let kept = dir.join(PartitionDirName::format(METADATA_TOPIC, 0, DirKind::Stray, unique));
    disk.create_dir(&kept)?;
    for entry in entries {
        disk.rename(&dir.join(&entry.name), &kept.join(&entry.name))?;
        disk.sync_dir(&kept)?;
        disk.sync_dir(dir)?;
    }
    Ok(())
}
