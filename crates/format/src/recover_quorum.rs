//! `storage recover-quorum`: makes one node the only voter of a quorum that has lost its majority, with the longest
//! surviving copy of the metadata. Only that node's directory changes. The other nodes fetch the result as a snapshot.
//!
//! The new log is written beside the former one, and two renames exchange them. The former one stays as a stray directory,
//! which a later run reads as one more copy. So a run can be interrupted anywhere and repeated, with the same result.

mod records;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use milena_io::Disk;
use milena_log::{DirKind, LogDirectory, LogError, MetaProperties, PartitionDir, PartitionDirName, read_topic_id};
use milena_metadata::{Endpoint, Image};
use milena_protocol::Uuid;
use milena_quorum::{KRAFT_VERSIONS, QuorumError, StoredMetadata, checkpointed_epoch, create_log};
use milena_raft::wire::METADATA_TOPIC;
use milena_raft::{OffsetAndEpoch, REBUILD_EPOCH_STEP, ReplicaKey, Voter, VoterEndpoint, VoterSet, rebuilt_epoch};
use milena_types::BrokerId;

use crate::directories::DirectoryError;

/// Why a quorum cannot be rebuilt.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// A directory is not that of a node.
    #[error(
        "{} has no meta.properties with a cluster id, a node id and a directory id: give the directory that contains \
         {METADATA_TOPIC}-0", .0.display()
    )]
    NotFormatted(PathBuf),
    /// A directory is a node's, but not the one for its metadata.
    #[error("{} has no {METADATA_TOPIC}-0: give the node's metadata.log.dir, by default the first of log.dirs", .0.display())]
    NoLog(PathBuf),
    /// The directories belong to different clusters.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// All copies are empty or unreadable.
    #[error("none of the directories has readable metadata")]
    NoMetadata(#[source] Option<Box<QuorumError>>),
    /// The new voter has not been a controller.
    #[error(
        "the metadata has no controller listener of node {0}: give one with --controller-listener NAME://HOST:PORT"
    )]
    NoEndpoint(BrokerId),
    /// No epoch is left to skip to.
    #[error("the quorum's epoch is too high for another recovery")]
    EpochOverflow,
    /// A directory cannot be used.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The new log cannot be written.
    #[error(transparent)]
    Write(#[from] QuorumError),
}

/// One surviving metadata log.
#[derive(Debug)]
pub struct MetadataCopy {
    /// The directory of its segments.
    pub path: PathBuf,
    /// Its node.
    pub node_id: BrokerId,
    /// Its content.
    pub content: Result<StoredMetadata, QuorumError>,
}

/// The plan for rebuilding a quorum.
#[derive(Debug)]
pub struct QuorumRecovery {
    /// The cluster's id, which stays.
    pub cluster_id: String,
    /// The copies that were compared.
    pub copies: Vec<MetadataCopy>,
    /// The path of the longest.
    pub source: PathBuf,
    /// Its metadata.
    pub image: Image,
    /// The only voter of the new quorum. It has at least one endpoint.
    pub voter: Voter,
    /// Where the new log starts.
    pub start: OffsetAndEpoch,
    /// The replicas in the given directories that the metadata does not know.
    pub strays: Vec<PathBuf>,
    /// Where the voter's former log is kept.
    pub kept: PathBuf,
    target: Survivor,
    /// More than 1 if a node knows of an earlier recovery, whose log is lost too.
    skips: i32,
}

/// The metadata directory of a stopped node.
#[derive(Debug)]
struct Survivor {
    dir: LogDirectory,
    cluster_id: String,
    key: ReplicaKey,
}

impl QuorumRecovery {
    /// Compares the logs in the metadata directories `target` and `others`. Changes nothing. The node of `target` is to
    /// be the voter, at `endpoint` or else at the address in the metadata.
    ///
    /// # Errors
    /// [`RecoveryError`].
    pub fn plan(
        disk: &Arc<dyn Disk>,
        target: &Path,
        others: &[PathBuf],
        endpoint: Option<VoterEndpoint>,
    ) -> Result<Self, RecoveryError> {
        let target = Survivor::open(disk, target)?;
        let cluster_id = target.cluster_id.clone();
        let others = others.iter().map(|dir| Survivor::open(disk, dir)).collect::<Result<Vec<_>, _>>()?;
        if let Some(other) = others.iter().find(|other| other.cluster_id != cluster_id) {
            let dir = other.dir.path().to_owned();
            return Err(DirectoryError::ClusterId { dir, expected: cluster_id, found: other.cluster_id.clone() }.into());
        }
        let survivors = || [&target].into_iter().chain(&others);
        let copies: Vec<_> = survivors().flat_map(Survivor::copies).collect();
        let readable = || copies.iter().filter_map(|copy| Some((&copy.path, copy.content.as_ref().ok()?)));
        let usable = readable().filter(|(_, it)| it.image.features().has_metadata_version());
        // As in an election: a longer log of an earlier epoch ends with records that were never committed.
        let Some((source, longest)) = usable.rev().max_by_key(|(_, it)| it.end.rank()) else {
            let cause = copies.into_iter().find_map(|copy| copy.content.map_or_else(Some, |it| it.damage));
            return Err(RecoveryError::NoMetadata(cause.map(Box::new)));
        };
        let checkpointed = survivors().filter_map(|it| checkpointed_epoch(&**disk, it.dir.path(), it.key.directory_id));
        let highest = readable().map(|(_, it)| it.epoch).chain(checkpointed).fold(longest.epoch, Ord::max);
        let epoch = rebuilt_epoch(highest).ok_or(RecoveryError::EpochOverflow)?;
        let skips = epoch.0 / REBUILD_EPOCH_STEP - longest.end.epoch.0 / REBUILD_EPOCH_STEP;
        let end_offset = longest.end.end_offset + i64::from(skips) * records::SKIPPED_OFFSETS;
        let endpoints = endpoint.map_or_else(|| known_endpoints(longest, target.key.id), |given| vec![given]);
        if endpoints.is_empty() {
            return Err(RecoveryError::NoEndpoint(target.key.id));
        }
        let strays = survivors().map(|it| it.strays(&longest.image)).collect::<Result<Vec<_>, _>>()?.concat();
        Ok(Self {
            source: source.clone(),
            image: longest.image.clone(),
            voter: Voter { key: target.key, endpoints, kraft_versions: KRAFT_VERSIONS },
            start: OffsetAndEpoch { end_offset, epoch },
            kept: target.stray(target.kept().count() + 1),
            cluster_id,
            copies,
            strays,
            target,
            skips,
        })
    }

    /// Replaces the voter's log.
    ///
    /// # Errors
    /// When its directory is locked or cannot be written.
    pub fn execute(&self, now_ms: i64) -> Result<(), RecoveryError> {
        let disk = self.target.dir.disk();
        let dir = LogDirectory::open(Arc::clone(disk), self.target.dir.path())?;
        let current = self.target.current();
        let staged = self.target.stray(0);
        let failed = |source: io::Error| LogError::Io { operation: "replacing", path: current.clone(), source };
        let rename = |from, to| disk.rename(from, to).and_then(|()| disk.sync_dir(dir.path())).map_err(failed);
        if self.target.has(&staged) {
            disk.remove_dir_all(&staged).map_err(failed)?;
        }
        let voters = VoterSet::new([self.voter.clone()]);
        create_log(&**disk, &staged, self.start, voters, records::rebuilt(&self.image, self.skips), now_ms)?;
        if self.target.has(&current) {
            rename(&current, &self.kept)?;
        }
        rename(&staged, &current)?;
        Ok(dir.unlock()?)
    }
}

impl Survivor {
    fn open(disk: &Arc<dyn Disk>, path: &Path) -> Result<Self, RecoveryError> {
        let dir = LogDirectory::unlocked(Arc::clone(disk), path);
        let identify = |meta: MetaProperties| {
            let directory_id: Uuid = meta.directory_id?.parse().ok()?;
            Some((meta.cluster_id?, ReplicaKey { id: meta.node_id?, directory_id }))
        };
        let identity = dir.meta_properties()?.and_then(identify);
        let (cluster_id, key) = identity.ok_or_else(|| RecoveryError::NotFormatted(path.to_owned()))?;
        let survivor = Self { dir, cluster_id, key };
        if survivor.logs().next().is_none() {
            return Err(RecoveryError::NoLog(path.to_owned()));
        }
        Ok(survivor)
    }

    fn has(&self, path: &Path) -> bool {
        self.dir.disk().metadata(path).is_ok_and(|found| found.is_some())
    }

    fn current(&self) -> PathBuf {
        self.dir.path().join(PartitionDirName::format(METADATA_TOPIC, 0, DirKind::Current, 0))
    }

    /// Number 0 is the log that is being written, and the others are former logs. The directory id in the name excludes
    /// those from before the directory was last formatted.
    fn stray(&self, number: usize) -> PathBuf {
        let unique = (u128::from_be_bytes(self.key.directory_id.to_bytes()) << 32) | number as u128;
        self.dir.path().join(PartitionDirName::format(METADATA_TOPIC, 0, DirKind::Stray, unique))
    }

    fn kept(&self) -> impl Iterator<Item = PathBuf> {
        (1..).map(|number| self.stray(number)).take_while(|path| self.has(path))
    }

    fn logs(&self) -> impl Iterator<Item = PathBuf> {
        [self.current()].into_iter().filter(|path| self.has(path)).chain(self.kept())
    }

    /// A rebuilt log that has never been used is left out, because it would win over a longer copy than its source.
    fn copies(&self) -> impl Iterator<Item = MetadataCopy> {
        let is_unused = |it: &StoredMetadata| it.epoch.0 > 0 && it.epoch.0 % REBUILD_EPOCH_STEP == 0;
        let read = |path: PathBuf| {
            let content = StoredMetadata::read(&**self.dir.disk(), &path);
            MetadataCopy { path, node_id: self.key.id, content }
        };
        self.logs().map(read).filter(move |copy| !copy.content.as_ref().is_ok_and(is_unused))
    }

    fn strays(&self, image: &Image) -> Result<Vec<PathBuf>, LogError> {
        let is_known = |PartitionDir { name, path }: &PartitionDir| {
            let Some(topic) = image.topics().get(&name.topic) else { return false };
            let stored_id = read_topic_id(&**self.dir.disk(), path).ok().flatten();
            stored_id.is_none_or(|id| id == topic.id.to_string())
                && topic.partition(name.partition).is_some_and(|it| it.replicas.contains(&self.key.id))
        };
        let replicas = self.dir.partitions()?.into_iter().filter(|it| it.name.kind == DirKind::Current);
        Ok(replicas.filter(|it| !is_known(it)).map(|it| it.path).collect())
    }
}

/// A controller's listeners as a voter, or else as it has registered them.
fn known_endpoints(metadata: &StoredMetadata, id: BrokerId) -> Vec<VoterEndpoint> {
    if let Some(voter) = metadata.voters.get(id) {
        return voter.endpoints.clone();
    }
    let listeners = metadata.image.cluster().controller(id).into_iter().flat_map(|it| it.listeners.iter().cloned());
    listeners.map(|Endpoint { name, host, port, .. }| VoterEndpoint { name, host, port }).collect()
}
