//! Copies a topic to another topic or to a file, so that each committed record arrives once, however often a run is killed.
//!
//! A [`Source`] is a topic or a dump. [`dump`] writes it to a file, and a [`Transfer`] to a topic. A transfer uses no
//! transaction and adds no header. It is the target's only writer, and relies on three facts:
//!
//! 1. The source's positions and ends decide the order and the offsets of all further records in the target. A checkpoint
//!    stores them.
//! 2. A batch's sequence is its offset in the target, so a broker appends a late or repeated request at its own offset or
//!    not at all.
//! 3. So the records after a checkpoint are a prefix of those that a new run would write. It compares them, and skips them.

mod checkpoint;
mod cursors;
mod dump;
mod file;
mod groups;
mod merge;
mod placement;
mod schema_ids;
mod source;
mod target;
mod transfer;
mod writer;

use std::io;
use std::path::PathBuf;

use milena_client::Error;

pub use self::dump::{Dumped, dump};
pub use self::placement::Partitioner;
pub use self::schema_ids::{Lookup, Part};
pub use self::source::{Origin, Sample, Selection, Source};
pub use self::transfer::{CHECKPOINT_BYTES, Job, Outcome, Transfer};

/// Why a copy has stopped.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// Going on could lose, repeat or misplace records. The message names the remedy.
    #[error("{0}")]
    Refused(String),
    /// A request has failed.
    #[error("{action}")]
    Cluster {
        /// The purpose of the request.
        action: String,
        /// Its error.
        source: Error,
    },
    /// The target does not end where this run has written last.
    #[error("partition {0} has been written by another run or another producer")]
    Overtaken(milena_client::TopicPartition),
    /// Another run has committed a checkpoint.
    #[error("another run is copying to topic {0}")]
    Concurrent(String),
    /// A dump cannot be read or written.
    #[error("{}", path.display())]
    File {
        /// The dump.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
    /// A [`Lookup`] has failed.
    #[error(transparent)]
    Schema(Box<dyn std::error::Error + Send + Sync>),
}

impl CopyError {
    /// Whether the same command can succeed once the cause has passed.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Cluster { source, .. } => source.is_retriable(),
            Self::File { source, .. } => {
                matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
            }
            Self::Overtaken(_) | Self::Concurrent(_) => true,
            Self::Refused(_) | Self::Schema(_) => false,
        }
    }
}

type Result<T, E = CopyError> = std::result::Result<T, E>;

/// Returns a refusal with this message.
macro_rules! refuse {
    ($($text:tt)*) => { return Err($crate::copy::CopyError::Refused(format!($($text)*))) };
}
use refuse;

/// Adds the purpose of a request to its error.
fn failed(action: &str, object: impl std::fmt::Display) -> impl Fn(Error) -> CopyError {
    move |source| CopyError::Cluster { action: format!("{action} {object}"), source }
}

/// The result of an operation on one item.
fn only<K, T>(outcomes: Result<milena_client::admin::Outcomes<K, T>, Error>) -> Result<T, Error> {
    outcomes?.pop().ok_or(milena_protocol::ErrorCode::UNKNOWN_SERVER_ERROR)?.1
}

/// The number of offsets between `starts` and `ends`, in all partitions.
fn distance(starts: &[i64], ends: &[i64]) -> u64 {
    starts.iter().zip(ends).map(|(start, end)| end.saturating_sub(*start).max(0).cast_unsigned()).sum()
}
