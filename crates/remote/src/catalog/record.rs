//! The records of the metadata topic, and their partitions.

use std::collections::BTreeMap;

use milena_log::EpochEntry;
use milena_protocol::messages::{
    remote_log_segment_metadata_record as full, remote_log_segment_metadata_update_record as update,
};
use milena_protocol::{DecodeError, RemoteLogRecord, Uuid, Writer};
use milena_types::{BrokerId, LeaderEpoch, Offset};

use crate::segment::{RemoteSegment, SegmentState, TopicIdPartition};

const DELETE_PARTITION_FINISHED: i8 = 2;

/// A decoded record.
#[derive(Debug, PartialEq)]
pub(super) enum Event {
    Segment(RemoteSegment),
    Update(TopicIdPartition, Update),
    PartitionDeletion { partition: TopicIdPartition, is_finished: bool },
}

/// A new state of a segment.
#[derive(Debug, PartialEq)]
pub(super) struct Update {
    pub id: Uuid,
    pub state: SegmentState,
    pub broker: BrokerId,
    pub event_timestamp_ms: i64,
    pub custom_metadata: Option<Box<[u8]>>,
}

/// Why a record is skipped.
#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidRecord {
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error(transparent)]
    Batch(#[from] milena_records::RecordError),
    #[error("invalid {0}")]
    Field(&'static str),
    #[error("it belongs to partition {0}")]
    Misplaced(i32),
}

/// The partition of the metadata topic that has the records of `partition`, by Kafka's
/// `RemoteLogMetadataTopicPartitioner`. `count` is at least 1.
pub fn metadata_partition(partition: &TopicIdPartition, count: usize) -> i32 {
    let (high, low) = partition.topic_id.kafka_order();
    let fold = |half: i64| (half ^ (half >> 32)) as i32;
    let parts = [fold(low), fold(high), partition.partition];
    let hash = parts.into_iter().fold(1_i32, |hash, part| hash.wrapping_mul(31).wrapping_add(part));
    (murmur2(hash.to_be_bytes()) & i32::MAX) % count as i32
}

/// Kafka's hash of a key of four bytes.
fn murmur2(key: [u8; 4]) -> i32 {
    const SEED: u32 = 0x9747_b28c;
    let multiply = |value: u32| value.wrapping_mul(0x5bd1_e995);
    let word = multiply(u32::from_le_bytes(key));
    let hash = multiply(SEED ^ key.len() as u32) ^ multiply(word ^ word >> 24);
    let hash = multiply(hash ^ hash >> 13);
    (hash ^ hash >> 15).cast_signed()
}

/// The value of the record for a segment's state: all its fields for `CopyStarted`, and otherwise an update.
pub fn encode(segment: &RemoteSegment) -> Vec<u8> {
    if segment.state == SegmentState::CopyStarted {
        return encode_full(segment);
    }
    let TopicIdPartition { topic_id: id, partition, ref topic } = segment.partition;
    let topic_id_partition = update::TopicIdPartitionEntry { name: (&**topic).into(), id, partition };
    framed(&RemoteLogRecord::RemoteLogSegmentMetadataUpdate(update::RemoteLogSegmentMetadataUpdateRecord {
        remote_log_segment_id: update::RemoteLogSegmentIdEntry { topic_id_partition, id: segment.id },
        broker_id: segment.broker.0,
        event_timestamp_ms: segment.event_timestamp_ms,
        custom_metadata: segment.custom_metadata.as_deref().map(Into::into),
        remote_log_segment_state: segment.state as i8,
    }))
}

pub(super) fn encode_full(segment: &RemoteSegment) -> Vec<u8> {
    let TopicIdPartition { topic_id: id, partition, ref topic } = segment.partition;
    let topic_id_partition = full::TopicIdPartitionEntry { name: (&**topic).into(), id, partition };
    let entry = |it: &EpochEntry| full::SegmentLeaderEpochEntry { leader_epoch: it.epoch.0, offset: it.start_offset.0 };
    framed(&RemoteLogRecord::RemoteLogSegmentMetadata(full::RemoteLogSegmentMetadataRecord {
        remote_log_segment_id: full::RemoteLogSegmentIdEntry { topic_id_partition, id: segment.id },
        start_offset: segment.start_offset.0,
        end_offset: segment.last_offset.0,
        broker_id: segment.broker.0,
        max_timestamp_ms: segment.max_timestamp_ms,
        event_timestamp_ms: segment.event_timestamp_ms,
        segment_leader_epochs: segment.epochs.iter().map(entry).collect(),
        segment_size_in_bytes: segment.size.cast_signed(),
        custom_metadata: segment.custom_metadata.as_deref().map(Into::into),
        remote_log_segment_state: segment.state as i8,
        txn_index_empty: segment.txn_index_empty,
    }))
}

fn framed(record: &RemoteLogRecord<'_>) -> Vec<u8> {
    let mut writer = Writer::new();
    record.encode_framed(&mut writer, 0).expect("a topic's name is short, and version 0 has all fields");
    writer.into_bytes()
}

pub(super) fn decode(value: &[u8]) -> Result<Event, InvalidRecord> {
    Ok(match RemoteLogRecord::decode_framed(value)?.0 {
        RemoteLogRecord::RemoteLogSegmentMetadata(record) => Event::Segment(segment(record)?),
        RemoteLogRecord::RemoteLogSegmentMetadataUpdate(record) => {
            let entry = record.remote_log_segment_id.topic_id_partition;
            let update = Update {
                id: record.remote_log_segment_id.id,
                state: state(record.remote_log_segment_state)?,
                broker: BrokerId(record.broker_id),
                event_timestamp_ms: record.event_timestamp_ms,
                custom_metadata: record.custom_metadata.map(Into::into),
            };
            Event::Update(partition(entry.id, &entry.name, entry.partition)?, update)
        }
        RemoteLogRecord::RemotePartitionDeleteMetadata(record) => {
            let entry = record.topic_id_partition;
            let is_finished = record.remote_partition_delete_state == DELETE_PARTITION_FINISHED;
            Event::PartitionDeletion { partition: partition(entry.id, &entry.name, entry.partition)?, is_finished }
        }
        RemoteLogRecord::RemoteLogSegmentMetadataSnapshot(_) => return Err(InvalidRecord::Field("record type")),
    })
}

fn segment(record: full::RemoteLogSegmentMetadataRecord<'_>) -> Result<RemoteSegment, InvalidRecord> {
    if record.start_offset < 0 || !(record.start_offset..i64::MAX).contains(&record.end_offset) {
        return Err(InvalidRecord::Field("offsets"));
    }
    let epochs = record.segment_leader_epochs.iter().map(|it| (it.leader_epoch, it.offset)).collect::<BTreeMap<_, _>>();
    if epochs.is_empty() || epochs.values().any(|offset| *offset < 0) {
        return Err(InvalidRecord::Field("leader epochs"));
    }
    // `collect` would allocate four entries, and most segments have one.
    let mut entries = Vec::with_capacity(epochs.len());
    entries.extend(
        epochs
            .into_iter()
            .map(|(epoch, offset)| EpochEntry { epoch: LeaderEpoch(epoch), start_offset: Offset(offset) }),
    );
    let entry = record.remote_log_segment_id.topic_id_partition;
    Ok(RemoteSegment {
        partition: partition(entry.id, &entry.name, entry.partition)?,
        id: record.remote_log_segment_id.id,
        start_offset: Offset(record.start_offset),
        last_offset: Offset(record.end_offset),
        max_timestamp_ms: record.max_timestamp_ms,
        size: record.segment_size_in_bytes.try_into().map_err(|_| InvalidRecord::Field("size"))?,
        epochs: entries,
        txn_index_empty: record.txn_index_empty,
        custom_metadata: record.custom_metadata.map(Into::into),
        state: state(record.remote_log_segment_state)?,
        broker: BrokerId(record.broker_id),
        event_timestamp_ms: record.event_timestamp_ms,
    })
}

/// Clients can write the topic, and the name becomes part of object keys.
fn partition(topic_id: Uuid, topic: &str, partition: i32) -> Result<TopicIdPartition, InvalidRecord> {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if partition < 0 || !(1..=249).contains(&topic.len()) || !topic.bytes().all(is_legal) {
        return Err(InvalidRecord::Field("topic or partition"));
    }
    Ok(TopicIdPartition { topic_id, partition, topic: topic.into() })
}

fn state(id: i8) -> Result<SegmentState, InvalidRecord> {
    use SegmentState::{CopyFinished, CopyStarted, DeleteFinished, DeleteStarted};
    let states = [CopyStarted, CopyFinished, DeleteStarted, DeleteFinished];
    states.into_iter().find(|state| *state as i8 == id).ok_or(InvalidRecord::Field("state"))
}
