//! The description of a remote segment, as `__remote_log_metadata` records it.

use std::sync::Arc;
use std::{fmt, io};

use milena_io::Rng;
use milena_log::{EpochEntry, SegmentExport};
use milena_protocol::Uuid;
use milena_runtime::Env;
use milena_types::{BrokerId, Offset};

/// A partition of one incarnation of a topic.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicIdPartition {
    /// The topic's id.
    pub topic_id: Uuid,
    /// The partition's index.
    pub partition: i32,
    /// The topic's name.
    pub topic: Arc<str>,
}

impl fmt::Display for TopicIdPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

/// Kafka's `RemoteLogSegmentState`, with its ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SegmentState {
    /// The objects may be missing or incomplete.
    CopyStarted = 0,
    /// The only readable state.
    CopyFinished = 1,
    /// Some objects may be gone.
    DeleteStarted = 2,
    /// The segment is forgotten.
    DeleteFinished = 3,
}

/// One copy of a segment. Each broker's copy has an id of its own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoteSegment {
    /// The partition that it belongs to.
    pub partition: TopicIdPartition,
    /// The id in its objects' keys.
    pub id: Uuid,
    /// Its base offset.
    pub start_offset: Offset,
    /// The offset before the next segment's base offset.
    pub last_offset: Offset,
    /// The largest timestamp of its records.
    pub max_timestamp_ms: i64,
    /// The size of its log in bytes, before any compression by the layout.
    pub size: u32,
    /// Its leader epochs in ascending order. The first starts at `start_offset`.
    pub epochs: Vec<EpochEntry>,
    /// Whether it is known to have no abort markers.
    pub txn_index_empty: bool,
    /// Bytes that belong to the layout.
    pub custom_metadata: Option<Box<[u8]>>,
    /// How far its copy or deletion has come.
    pub state: SegmentState,
    /// The broker that wrote the latest state.
    pub broker: BrokerId,
    /// For a copy, when its records were last written. From its deletion on, the time of the latest state.
    pub event_timestamp_ms: i64,
}

impl RemoteSegment {
    /// An unfinished copy of a local segment, with a new id.
    pub(crate) fn new_copy(
        partition: TopicIdPartition,
        export: &SegmentExport,
        broker: BrokerId,
        env: &Env,
    ) -> io::Result<Self> {
        Ok(Self {
            partition,
            id: Uuid::random(|bytes| env.rng().fill(bytes)),
            start_offset: export.base_offset,
            last_offset: export.end_offset - 1,
            max_timestamp_ms: export.max_timestamp_ms,
            size: export.size.try_into().map_err(|_| io::Error::from(io::ErrorKind::FileTooLarge))?,
            epochs: export.epochs.clone(),
            txn_index_empty: export.txn_index.as_ref().is_none_or(Vec::is_empty),
            custom_metadata: None,
            state: SegmentState::CopyStarted,
            broker,
            event_timestamp_ms: export.written_ms,
        })
    }
}
