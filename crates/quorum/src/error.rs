//! Errors of the metadata log and its directory.

use std::io;
use std::path::{Path, PathBuf};

use milena_log::LogError;
use milena_metadata::ReplayError;
use milena_raft::{ElectionStateError, RaftError};
use milena_types::{BrokerId, Offset};

/// An error of the metadata log. Committed records stay on disk.
#[derive(Debug, thiserror::Error)]
pub enum QuorumError {
    /// A disk operation failed.
    #[error("{operation} {}: {source}", path.display())]
    Io {
        /// The failed operation.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// The log failed.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The quorum's state contradicts this replica's.
    #[error(transparent)]
    Raft(#[from] RaftError),
    /// A fetched or new snapshot cannot be read.
    #[error("the metadata snapshot {} cannot be used: {reason}", path.display())]
    UnusableSnapshot {
        /// The file.
        path: PathBuf,
        /// The cause.
        reason: String,
    },
    /// A record contradicts the image.
    #[error("metadata log, offsets {base_offset} to {last_offset}: {source}")]
    Replay {
        /// First offset of the batch.
        base_offset: Offset,
        /// Last offset of the batch.
        last_offset: Offset,
        /// The cause.
        source: ReplayError,
    },
    /// A batch of the log or of a snapshot cannot be read.
    #[error("{}: the batch at offset {offset} cannot be read: {reason}", path.display())]
    Batch {
        /// The file or directory.
        path: PathBuf,
        /// Base offset of the batch.
        offset: Offset,
        /// The cause.
        reason: String,
    },
    /// The log is corrupt before its last batch. Nothing was changed.
    #[error(
        "{}: the batch at byte {position} (expected offset {offset}) is corrupt ({reason}), but valid batches follow it, so \
         this is not a torn write; restore the file from a backup, or truncate it at that byte to start without the later \
         records", path.display()
    )]
    Corrupt {
        /// The segment.
        path: PathBuf,
        /// Byte position of the corrupt batch.
        position: u64,
        /// The expected base offset of the batch.
        offset: Offset,
        /// Why the batch is invalid.
        reason: String,
    },
    /// No readable snapshot reaches the log start offset.
    #[error("{}: {reason}, and no older snapshot reaches the log start offset {log_start_offset}", path.display())]
    Snapshot {
        /// The newest snapshot.
        path: PathBuf,
        /// Why it cannot be read.
        reason: String,
        /// The log start offset.
        log_start_offset: Offset,
    },
    /// The start of the log was deleted, and no snapshot covers it.
    #[error("{}: the metadata log begins at offset {log_start_offset}, but there is no snapshot up to there", dir.display())]
    MissingSnapshot {
        /// The directory of the metadata log.
        dir: PathBuf,
        /// The log start offset.
        log_start_offset: Offset,
    },
    /// The file `quorum-state` cannot be parsed.
    #[error("{}: {source}", path.display())]
    QuorumState {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: ElectionStateError,
    },
    /// This controller can neither lead nor follow.
    #[error(
        "node {node_id} with directory id {directory_id} is not a voter of the quorum (voters: [{voters}]) and knows no \
         other controller: {remedy}"
    )]
    NotAVoter {
        /// This node.
        node_id: BrokerId,
        /// The id of its metadata directory.
        directory_id: String,
        /// Ids of the voters.
        voters: String,
        /// How it can lead or follow.
        remedy: String,
    },
    /// A running node has fetched a snapshot that does not continue the image that it has published.
    #[error(
        "the leader's metadata snapshot lacks records that this node has applied: the controller quorum was restored from \
         a backup or has lost data; start this node again to accept the loss"
    )]
    SnapshotDiverges,
    /// Records that do not fit into one batch.
    #[error("{records} records of {bytes} bytes do not fit into one batch of the metadata log")]
    TooLarge {
        /// The number of records.
        records: usize,
        /// Their total size, bytes.
        bytes: usize,
    },
    /// A record cannot be encoded in the requested version.
    #[error("a {record} cannot be written in version {version}: {reason}")]
    Encode {
        /// The record's name.
        record: &'static str,
        /// The version.
        version: i16,
        /// The encoder's error message.
        reason: String,
    },
    /// The log failed earlier and accepts no more writes.
    #[error("the metadata log has failed and accepts no more records: {reason}")]
    Failed {
        /// The first error.
        reason: String,
    },
}

/// Adds the operation and the path to an I/O error.
pub(crate) trait IoContext<T> {
    fn context(self, operation: &'static str, path: &Path) -> Result<T, QuorumError>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn context(self, operation: &'static str, path: &Path) -> Result<T, QuorumError> {
        self.map_err(|source| QuorumError::Io { operation, path: path.to_owned(), source })
    }
}

impl QuorumError {
    /// Whether the error indicates a disk failure.
    pub fn is_disk_failure(&self) -> bool {
        match self {
            Self::Io { source, .. } => milena_io::is_disk_failure(source),
            Self::Log(error) => error.is_disk_failure(),
            _ => false,
        }
    }
}
