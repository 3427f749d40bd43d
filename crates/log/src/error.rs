//! Log errors. The broker maps them to protocol error codes.

use std::io;
use std::path::{Path, PathBuf};

use milena_records::{BatchError, CompressionError, RecordError};
use milena_types::Offset;

/// An error of a log or of a log directory's files.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The offset is outside the log's range.
    #[error("offset {offset} is outside of the log, which holds {start} to {end} (exclusive)")]
    OffsetOutOfRange {
        /// The requested offset.
        offset: Offset,
        /// Log start offset.
        start: Offset,
        /// Log end offset.
        end: Offset,
    },
    /// A batch that no segment can hold; nothing was written.
    #[error("a batch of {size} bytes does not fit into a segment of {segment_bytes}")]
    BatchTooLarge {
        /// Size of the batch, bytes.
        size: u64,
        /// `segment.bytes`.
        segment_bytes: u64,
    },
    /// The bytes to append are not whole batches; nothing was written.
    #[error("the data to append is not a valid record batch: {0}")]
    Malformed(#[from] BatchError),
    /// A batch with preassigned offsets cannot follow the log end offset; nothing was written.
    #[error(
        "a batch with the offsets {base_offset} to {last_offset} cannot follow the log end offset {log_end_offset}"
    )]
    OutOfOrder {
        /// First offset of the batch.
        base_offset: Offset,
        /// Last offset of the batch.
        last_offset: Offset,
        /// Log end offset before it.
        log_end_offset: Offset,
    },
    /// A log file is corrupt.
    #[error("{} is corrupt at byte {position}: {reason}", path.display())]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// Byte position in the file.
        position: u64,
        /// What is wrong.
        reason: String,
    },
    /// The records are being restored from another replica.
    #[error("the records at offset {offset} wait for a repair")]
    Damaged {
        /// The requested offset.
        offset: Offset,
    },
    /// A lookup that must not block needs the disk.
    #[error("the records are not in memory")]
    NotCached,
    /// A repair was aborted by its host or by a change to the log. It can be retried.
    #[error("the repair was interrupted")]
    Interrupted,
    /// A record can't be read. Its batch was either accepted that way or corrupted later.
    #[error("a record of the batch at byte {position} of {} can't be read: {reason}", path.display())]
    BadRecord {
        /// The file.
        path: PathBuf,
        /// Where the batch begins in it, bytes.
        position: u64,
        /// The decoding error.
        reason: RecordError,
    },
    /// A text file (checkpoint, `meta.properties`, `partition.metadata`) cannot be parsed.
    #[error("{}: {reason}", path.display())]
    BadFile {
        /// The file.
        path: PathBuf,
        /// What is wrong, with the line.
        reason: String,
    },
    /// An earlier failure left the log end unknown. The log rejects all modifications until it is reopened.
    #[error("the log in {} rejects writes after an earlier failure", dir.display())]
    Poisoned {
        /// Directory of the partition.
        dir: PathBuf,
    },
    /// The log was truncated, and takes no records until the checkpoints that cover the removed offsets are rewritten.
    #[error("the log in {} was truncated and waits for its checkpoints to be written", dir.display())]
    StaleCheckpoint {
        /// Directory of the partition.
        dir: PathBuf,
    },
    /// A partition is in two log directories.
    #[error(
        "{} and {} are one partition: a move between log directories was interrupted by the failure of one, or a directory \
         was copied; remove the one that lacks records, usually the one in the failed directory",
        first.display(), second.display()
    )]
    Duplicate {
        /// One directory.
        first: PathBuf,
        /// The other.
        second: PathBuf,
    },
    /// The partition's log directory has failed.
    #[error("the log directory {} has failed", dir.display())]
    Offline {
        /// The log directory.
        dir: PathBuf,
    },
    /// Another process uses the log directory.
    #[error("{} is locked: another process uses it", dir.display())]
    Locked {
        /// The log directory.
        dir: PathBuf,
    },
    /// The disk failed.
    #[error("{operation} {}: {source}", path.display())]
    Io {
        /// The operation that failed.
        operation: &'static str,
        /// The file it was applied to.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

impl LogError {
    /// The disk had no space left: writes may work again later.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, LogError::Io { source, .. } if source.kind() == io::ErrorKind::StorageFull)
    }

    /// The disk or the user's quota had no space left.
    pub fn is_out_of_space(&self) -> bool {
        self.is_disk_full()
            || matches!(self, LogError::Io { source, .. } if source.kind() == io::ErrorKind::QuotaExceeded)
    }

    /// No descriptor was free. The call has changed nothing and can be retried.
    pub fn is_out_of_files(&self) -> bool {
        matches!(self, LogError::Io { source, .. } if milena_io::is_out_of_files(source))
    }

    /// A file or directory does not exist.
    pub fn is_not_found(&self) -> bool {
        matches!(self, LogError::Io { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }

    /// A file does not exist or ends early.
    pub fn is_missing_data(&self) -> bool {
        self.is_not_found()
            || matches!(self, LogError::Io { source, .. } if source.kind() == io::ErrorKind::UnexpectedEof)
    }

    /// The base offset of the segment whose files are corrupt, short or gone.
    pub fn damaged_segment(&self) -> Option<Offset> {
        let path = match self {
            LogError::BadRecord { reason: RecordError::Compression(CompressionError::OutOfMemory { .. }), .. } => {
                return None;
            }
            LogError::Corrupt { path, .. } | LogError::BadRecord { path, .. } => path,
            LogError::Io { path, .. } if self.is_missing_data() => path,
            _ => return None,
        };
        path.file_stem()?.to_str()?.parse().ok()
    }

    /// The disk has failed, so its log directory must go offline.
    pub fn is_disk_failure(&self) -> bool {
        matches!(self, LogError::Io { source, .. } if milena_io::is_disk_failure(source))
    }
}

/// The result type of this crate.
pub type Result<T> = std::result::Result<T, LogError>;

/// Adds the operation and path to an I/O error.
pub(crate) trait IoContext<T> {
    fn context(self, operation: &'static str, path: &Path) -> Result<T>;

    /// Builds the path lazily, only on error.
    fn context_at(self, operation: &'static str, path: impl FnOnce() -> PathBuf) -> Result<T>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn context(self, operation: &'static str, path: &Path) -> Result<T> {
        self.context_at(operation, || path.to_owned())
    }

    fn context_at(self, operation: &'static str, path: impl FnOnce() -> PathBuf) -> Result<T> {
        self.map_err(|source| LogError::Io { operation, path: path(), source })
    }
}
