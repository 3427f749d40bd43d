//! How a segment is stored as objects, in the layout of Kafka's `LocalTieredStorage` or of Aiven's plugin.
//!
//! An error of kind `NotFound` means a missing object, `InvalidData` one with a wrong size or corrupt content, and
//! `Unsupported` a format that Milena does not read. Nothing here caches or retries.

mod chunks;
mod custom;
mod download;
mod keys;
mod manifest;
mod scan;
#[cfg(test)]
pub(crate) mod tests;
mod upload;

use std::sync::Arc;
use std::{fmt, io};

use milena_io::objects::ObjectStore;
use milena_runtime::{Env, ThreadPool};

pub use custom::CustomField;
pub use keys::{ObjectKind, SegmentKey};
pub use manifest::Manifest;
pub(crate) use scan::{MAX_BATCH_BYTES, Scan};
pub use upload::SegmentData;

/// The names and formats of a segment's objects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Layout {
    /// One object for each of the segment's files.
    LocalTieredStorage,
    /// A log, its indexes end to end, and a manifest.
    Aiven(AivenLayout),
}

impl Default for Layout {
    fn default() -> Self {
        Self::Aiven(AivenLayout::default())
    }
}

/// How new segments are written in Aiven's layout. A segment's manifest decides how it is read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AivenLayout {
    /// The start of every key. No `/` is added to it.
    pub prefix: String,
    /// The bytes of the log that are compressed together.
    pub chunk_size: u32,
    /// Which segments are compressed.
    pub compression: Compression,
    /// The content of a segment's custom metadata.
    pub custom_fields: Vec<CustomField>,
}

impl Default for AivenLayout {
    fn default() -> Self {
        Self { prefix: String::new(), chunk_size: 4 << 20, compression: Compression::Off, custom_fields: Vec::new() }
    }
}

/// Which segments are compressed with zstd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compression {
    /// None.
    Off,
    /// All.
    Always,
    /// Those whose first batch is not compressed.
    Heuristic,
}

/// A file that is uploaded with a log, in Kafka's local format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum IndexKind {
    /// `.index`.
    Offset,
    /// `.timeindex`.
    Time,
    /// The `.snapshot` at the next segment's base offset.
    ProducerSnapshot,
    /// `leader-epoch-checkpoint`, from the log start to the segment's end.
    LeaderEpoch,
    /// `.txnindex`, the only optional one.
    Transaction,
}

impl IndexKind {
    /// All kinds, in the order of Aiven's `.indexes`.
    pub const ALL: [Self; 5] = [Self::Offset, Self::Time, Self::ProducerSnapshot, Self::LeaderEpoch, Self::Transaction];
}

impl fmt::Display for IndexKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Offset => "offset index",
            Self::Time => "time index",
            Self::ProducerSnapshot => "producer snapshot",
            Self::LeaderEpoch => "leader epoch checkpoint",
            Self::Transaction => "transaction index",
        })
    }
}

/// An object store and the layout of its segments, displayed as the store's URL.
#[derive(Clone)]
pub struct SegmentStore {
    objects: Arc<dyn ObjectStore>,
    layout: Arc<Layout>,
    /// Separate from `decoders`, so that copies do not delay reads.
    encoders: ThreadPool,
    decoders: ThreadPool,
}

impl SegmentStore {
    /// Sends no request and starts no thread.
    pub fn new(env: &Env, objects: Arc<dyn ObjectStore>, layout: Layout) -> Self {
        let encoders = env.pool("remote-encode", env.cores() / 2);
        let decoders = env.pool("remote-decode", env.cores());
        Self { objects, layout: Arc::new(layout), encoders, decoders }
    }

    /// The object store.
    pub fn objects(&self) -> &Arc<dyn ObjectStore> {
        &self.objects
    }

    /// The layout.
    pub fn layout(&self) -> &Layout {
        &self.layout
    }
}

impl fmt::Display for SegmentStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.prefix() {
            "" => self.objects.fmt(f),
            prefix => write!(f, "{}/{prefix}", self.objects),
        }
    }
}

/// Whether a read has failed because of the object: it is missing, damaged, archived or denied. A retry would fail too.
pub fn is_lasting(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidData | io::ErrorKind::Unsupported)
        || milena_objects::is_unreadable(error)
}

/// Whether the operator may still get an object that the store does not serve.
pub fn is_withheld(error: &io::Error) -> bool {
    !matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::NotFound)
}

/// The error for an object whose content is wrong.
pub(crate) fn corrupt(key: &str, fault: impl fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{key}: {fault}"))
}

async fn run_on<T: Send + 'static>(
    pool: &ThreadPool,
    job: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    pool.call(job).await.unwrap_or_else(|| Err(io::ErrorKind::Interrupted.into()))
}
