//! Aiven's `.rsm-manifest`, version 1. The plugin rejects unknown fields, so Milena adds none.

use std::io;
use std::ops::Range;

use milena_log::EpochEntry;
use milena_types::{BrokerId, LeaderEpoch, Offset};
use serde_json::{Map, Value, json};

use super::chunks::{Chunks, MAX_CHUNK_BYTES, encode_sizes};
use super::{IndexKind, ObjectKind, SegmentData, SegmentKey, corrupt};
use crate::segment::{RemoteSegment, SegmentState};

/// A usual manifest has about 1 KiB.
pub(super) const MAX_MANIFEST_BYTES: u64 = 8 << 20;
/// A parsed value takes far more memory than its text. Only the leader epochs add values.
const MAX_VALUES: usize = 100_000;
/// The fields of `segmentIndexes`, in the order of [`IndexKind::ALL`].
const INDEX_NAMES: [&str; 5] = ["offset", "timestamp", "producerSnapshot", "leaderEpoch", "transaction"];

/// Where the log and the indexes of a segment are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Manifest {
    pub(super) stem: String,
    pub(super) log_size: u64,
    pub(super) txn_index_empty: bool,
    /// `None` if the log is stored unchanged.
    pub(super) chunks: Option<Chunks>,
    /// The ranges of `.indexes` by [`IndexKind`], or `None` if each index is an object.
    pub(super) indexes: Option<[Range<u64>; 5]>,
}

impl Manifest {
    /// For a segment whose files are stored unchanged.
    pub(super) fn plain(stem: String, segment: &RemoteSegment) -> Self {
        let txn_index_empty = segment.txn_index_empty;
        Self { stem, log_size: segment.size.into(), txn_index_empty, chunks: None, indexes: None }
    }

    /// The unit in which a compressed log is downloaded, in bytes of the original.
    pub fn compressed_chunk_size(&self) -> Option<u32> {
        self.chunks.as_ref().map(|chunks| chunks.size)
    }

    /// The bytes that it takes in a cache.
    pub fn memory(&self) -> usize {
        size_of::<Self>() + self.stem.len() + self.chunks.as_ref().map_or(0, |it| size_of_val(&*it.positions))
    }

    /// The key of the log.
    pub fn log_key(&self) -> String {
        ObjectKind::Log.key(&self.stem)
    }

    /// The key of the object that has an index.
    pub fn index_key(&self, kind: IndexKind) -> String {
        let object = if self.indexes.is_some() { ObjectKind::Indexes } else { ObjectKind::Index(kind) };
        object.key(&self.stem)
    }
}

/// The JSON of a manifest in a format that Milena reads.
pub(super) struct Document {
    key: String,
    json: Value,
}

impl Document {
    pub(super) fn parse(key: String, text: &[u8]) -> io::Result<Self> {
        if text.iter().filter(|byte| b",[{".contains(byte)).count() > MAX_VALUES {
            return Err(corrupt(&key, format_args!("more than {MAX_VALUES} values")));
        }
        let json =
            serde_json::from_slice(text).map_err(|error| corrupt(&key, format_args!("invalid JSON: {error}")))?;
        let document = Self { key, json };
        if document.field("/version", Value::as_str)? != "1" {
            return Err(document.unsupported("its manifest has a version other than 1"));
        }
        if !document.json["encryption"].is_null() {
            return Err(document.unsupported("Aiven's plugin has encrypted it"));
        }
        Ok(document)
    }

    /// Checks the document against the segment's metadata.
    pub(super) fn manifest(&self, stem: String, segment: &RemoteSegment) -> io::Result<Manifest> {
        let size: u32 = self.number("/chunkIndex/originalFileSize")?;
        if size != segment.size {
            let fault = format!("describes a log of {size} bytes, but the segment has {}", segment.size);
            return Err(corrupt(&self.key, fault));
        }
        let chunks = self.field("/compression", Value::as_bool)?.then(|| self.chunks(size)).transpose()?;
        let mut indexes = [const { 0..0 }; 5];
        for (kind, name) in IndexKind::ALL.into_iter().zip(INDEX_NAMES) {
            let path = format!("/segmentIndexes/{name}");
            if kind != IndexKind::Transaction || self.json.pointer(&path) != Some(&Value::Null) {
                let position: u32 = self.number(&format!("{path}/position"))?;
                let size: u32 = self.number(&format!("{path}/size"))?;
                indexes[kind as usize] = position.into()..u64::from(position) + u64::from(size);
            }
        }
        Ok(Manifest { chunks, indexes: Some(indexes), ..Manifest::plain(stem, segment) })
    }

    fn chunks(&self, log_size: u32) -> io::Result<Chunks> {
        let size = self.number::<u32>("/chunkIndex/originalChunkSize")?.min(log_size).max(1);
        if size > MAX_CHUNK_BYTES {
            return Err(self.unsupported(&format!("its compressed chunks exceed {} MiB", MAX_CHUNK_BYTES >> 20)));
        }
        self.field("/chunkIndex/transformedChunks", |text| Chunks::decode(text.as_str()?, size, log_size))
    }

    /// The metadata at the time of the upload. It must be that of the segment in `key`.
    pub(super) fn segment(&self, key: &SegmentKey) -> io::Result<RemoteSegment> {
        let path = |name| format!("/remoteLogSegmentMetadata/{name}");
        let start = key.start_offset.0;
        Ok(RemoteSegment {
            partition: key.partition.clone(),
            id: self
                .field(&path("remoteLogSegmentId/id"), |it| it.as_str()?.parse().ok().filter(|id| key.id == *id))?,
            start_offset: Offset(self.field(&path("startOffset"), |it| it.as_i64().filter(|it| *it == start))?),
            last_offset: Offset(
                self.field(&path("endOffset"), |it| it.as_i64().filter(|it| (start..i64::MAX).contains(it)))?,
            ),
            max_timestamp_ms: self.number(&path("maxTimestampMs"))?,
            size: self.number("/chunkIndex/originalFileSize")?,
            epochs: self.field(&path("segmentLeaderEpochs"), epochs)?,
            txn_index_empty: self.field("/segmentIndexes/transaction", |it| Some(it.is_null() || it["size"] == 0))?,
            custom_metadata: None,
            state: SegmentState::CopyFinished,
            broker: BrokerId(self.number(&path("brokerId"))?),
            event_timestamp_ms: self.number(&path("eventTimestampMs"))?,
        })
    }

    fn field<'a, T>(&'a self, path: &str, read: impl FnOnce(&'a Value) -> Option<T>) -> io::Result<T> {
        let value = self.json.pointer(path).and_then(read);
        value.ok_or_else(|| corrupt(&self.key, format_args!("{path} is missing or invalid")))
    }

    fn number<T: TryFrom<i64>>(&self, path: &str) -> io::Result<T> {
        self.field(path, |value| value.as_i64()?.try_into().ok())
    }

    fn unsupported(&self, reason: &str) -> io::Error {
        let message = format!("{}: Milena cannot read this segment, because {reason}", self.key);
        io::Error::new(io::ErrorKind::Unsupported, message)
    }
}

fn epochs(map: &Value) -> Option<Vec<EpochEntry>> {
    let entries = map.as_object()?.iter().map(|(epoch, offset)| {
        Some(EpochEntry { epoch: LeaderEpoch(epoch.parse().ok()?), start_offset: Offset(offset.as_i64()?) })
    });
    let mut entries: Vec<_> = entries.collect::<Option<_>>()?;
    entries.sort_by_key(|entry| entry.epoch);
    let ascends = entries.is_sorted_by(|one, next| one.epoch < next.epoch && one.start_offset <= next.start_offset);
    (ascends && !entries.is_empty()).then_some(entries)
}

/// The manifest of a new segment. `frames` has the sizes of its chunks if they are compressed.
pub(super) fn encode(
    segment: &RemoteSegment,
    data: &SegmentData,
    chunk_size: u32,
    frames: Option<&[u32]>,
) -> io::Result<String> {
    let kind = if frames.is_some() { "variable" } else { "fixed" };
    let mut chunk_index = json!({"type": kind, "originalChunkSize": chunk_size, "originalFileSize": segment.size});
    if let Some(frames) = frames {
        chunk_index["transformedChunks"] = encode_sizes(frames)?.into();
    } else {
        chunk_index["transformedChunkSize"] = chunk_size.into();
        chunk_index["finalTransformedChunkSize"] =
            segment.size.checked_sub(1).map_or(0, |it| it % chunk_size + 1).into();
    }
    let mut indexes = Map::new();
    let mut position = 0;
    for (kind, name) in IndexKind::ALL.into_iter().zip(INDEX_NAMES) {
        let size = data.index(kind).map(|index| index.len());
        indexes.insert(name.into(), size.map(|size| json!({"position": position, "size": size})).into());
        position += size.unwrap_or(0);
    }
    let epochs: Map<_, _> =
        segment.epochs.iter().map(|it| (it.epoch.0.to_string(), it.start_offset.0.into())).collect();
    let partition = json!({
        "topicId": segment.partition.topic_id.to_string(),
        "topicPartition": {"topic": &*segment.partition.topic, "partition": segment.partition.partition},
    });
    let manifest = json!({
        "version": "1",
        "chunkIndex": chunk_index,
        "segmentIndexes": indexes,
        "compression": frames.is_some(),
        "remoteLogSegmentMetadata": {
            "remoteLogSegmentId": {"topicIdPartition": partition, "id": segment.id.to_string()},
            "startOffset": segment.start_offset.0,
            "endOffset": segment.last_offset.0,
            "maxTimestampMs": segment.max_timestamp_ms,
            "brokerId": segment.broker.0,
            "eventTimestampMs": segment.event_timestamp_ms,
            "segmentLeaderEpochs": epochs,
            "txnIdxEmpty": segment.txn_index_empty,
        },
    });
    Ok(manifest.to_string())
}
