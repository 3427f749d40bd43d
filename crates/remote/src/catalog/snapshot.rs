//! The catalog's snapshot, which saves a restart from replaying the whole topic.
//!
//! ```text
//! file      = version:i16 topic-id:uuid [shard] crc32c:u32
//! shard     = offset:i64 last-epoch:i32 skipped-records:uvarint losses:uvarint [partition]
//! partition = topic-id:uuid index:i32 topic:string [segment:bytes] [epoch:i32 highest-offset:i64]
//! ```
//! The types are those of the protocol's flexible versions, and a list begins with its length as a uvarint. A segment
//! is a framed `RemoteLogSegmentMetadataRecord` with its current state.

use std::io;
use std::path::Path;
use std::sync::Arc;

use milena_io::{Disk, FileExt, OpenMode};
use milena_log::{LogError, replace_file};
use milena_protocol::{EncodeError, Reader, Writer};
use milena_records::crc32c;
use milena_types::{LeaderEpoch, Offset};

use super::record::{self, Event, InvalidRecord};
use super::state::{Position, Shard, State};
use super::{Catalog, Segments, TOPIC};
use crate::segment::TopicIdPartition;

/// Kafka ignores unknown files in a log directory, but not unknown directories.
const FILE_NAME: &str = "remote-log-metadata-checkpoint";
const VERSION: i16 = 0;
/// About ten million segments.
const MAX_BYTES: u64 = 1 << 30;

impl Catalog {
    /// Starts from the snapshot in a log directory, if it has an intact one. No partition is ready until its leader has
    /// accepted the position. Blocks on the disk.
    pub fn load(&self, disk: &dyn Disk, directory: &Path) {
        let path = directory.join(FILE_NAME);
        let bytes = disk.open(&path, OpenMode::Read).and_then(|file| file.read_all(MAX_BYTES));
        match bytes.and_then(|bytes| decode(&bytes).map_err(io::Error::other)) {
            Ok(state) => self.change(|old| *old = state),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => tracing::warn!(path = %path.display(), %error, "ignoring a snapshot; {TOPIC} is replayed"),
        }
    }

    /// Replaces the snapshot in a log directory. Blocks on the disk, without a lock.
    ///
    /// # Errors
    /// When the file can't be written. The previous one stays valid.
    pub fn save(&self, disk: &dyn Disk, directory: &Path) -> Result<(), LogError> {
        let state = self.copy_state();
        replace_file(disk, &directory.join(FILE_NAME), &encode(&state).expect("names and records were decoded before"))
    }
}

pub(super) fn encode(state: &State) -> Result<Vec<u8>, EncodeError> {
    let mut writer = Writer::new();
    writer.i16(VERSION);
    writer.uuid(state.topic_id);
    writer.uvarint(state.shards.len() as u32);
    for shard in &state.shards {
        writer.i64(shard.position.offset.0);
        writer.i32(LeaderEpoch::to_wire(shard.position.last_epoch));
        writer.uvarint(shard.skipped_records);
        writer.uvarint(shard.losses);
        writer.uvarint(shard.partitions.size() as u32);
        for (partition, segments) in &shard.partitions {
            writer.uuid(partition.topic_id);
            writer.i32(partition.partition);
            writer.string(true, &partition.topic)?;
            writer.uvarint(segments.len() as u32);
            segments.iter().try_for_each(|segment| writer.bytes(true, &record::encode_full(segment)))?;
            writer.uvarint(segments.highest_offsets.size() as u32);
            for (epoch, offset) in &segments.highest_offsets {
                writer.i32(epoch.0);
                writer.i64(offset.0);
            }
        }
    }
    let mut bytes = writer.into_bytes();
    bytes.extend(crc32c(&bytes).to_be_bytes());
    Ok(bytes)
}

pub(super) fn decode(bytes: &[u8]) -> Result<State, InvalidRecord> {
    let intact = bytes.split_last_chunk().filter(|(body, crc)| crc32c(body).to_be_bytes() == **crc);
    let mut reader = Reader::new(intact.ok_or(InvalidRecord::Field("checksum"))?.0);
    if reader.i16()? != VERSION {
        return Err(InvalidRecord::Field("version"));
    }
    let topic_id = reader.uuid()?;
    let shards = (0..reader.uvarint()?).map(|_| decode_shard(&mut reader)).collect::<Result<_, _>>()?;
    reader.finish()?;
    Ok(State { topic_id, shards })
}

fn decode_shard(reader: &mut Reader<'_>) -> Result<Shard, InvalidRecord> {
    let offset = Offset(reader.i64()?);
    Ok(Shard {
        position: Position { offset, last_epoch: LeaderEpoch::from_wire(reader.i32()?), is_ready: false },
        validated_in: None,
        skipped_records: reader.uvarint()?,
        losses: reader.uvarint()?,
        partitions: (0..reader.uvarint()?).map(|_| decode_partition(reader)).collect::<Result<_, _>>()?,
    })
}

fn decode_partition(reader: &mut Reader<'_>) -> Result<(TopicIdPartition, Arc<Segments>), InvalidRecord> {
    let partition =
        TopicIdPartition { topic_id: reader.uuid()?, partition: reader.i32()?, topic: reader.string(true)?.into() };
    let mut segments = Segments::default();
    for _ in 0..reader.uvarint()? {
        let Event::Segment(segment) = record::decode(&reader.bytes(true)?)? else {
            return Err(InvalidRecord::Field("record type"));
        };
        segments.add(segment);
    }
    for _ in 0..reader.uvarint()? {
        segments.highest_offsets.insert_mut(LeaderEpoch(reader.i32()?), Offset(reader.i64()?));
    }
    Ok((partition, Arc::new(segments)))
}
