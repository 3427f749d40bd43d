//! The result of replaying the metadata topic. It does no I/O.

use std::sync::Arc;

use milena_protocol::Uuid;
use milena_records::{Batch, BatchError, Decompressor, batches};
use milena_types::{LeaderEpoch, Offset};
use rpds::RedBlackTreeMapSync;

use super::EndOffset;
use super::record::{self, Event, InvalidRecord, metadata_partition};
use super::{Segments, TOPIC};
use crate::segment::{RemoteSegment, SegmentState, TopicIdPartition};

/// Brokers write small batches. Any producer can write a huge one, which each broker would then hold at each start.
const MAX_DECOMPRESSED_BYTES: usize = 4 << 20;

/// How far a partition of the metadata topic is replayed.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    /// The offset to fetch.
    pub offset: Offset,
    /// The epoch of the last batch, from which the leader detects a truncation (KIP-595).
    pub last_epoch: Option<LeaderEpoch>,
    /// Whether the replay has reached the end since the start of the broker or the last reset.
    pub is_ready: bool,
}

#[derive(Default, Clone)]
pub(super) struct State {
    pub topic_id: Uuid,
    /// One for each partition of the metadata topic.
    pub shards: Vec<Shard>,
}

#[derive(Default, Clone)]
pub(super) struct Shard {
    pub position: Position,
    /// The last leader that has accepted the position.
    pub validated_in: Option<LeaderEpoch>,
    /// Persistent, so that a scan can use a copy instead of the lock.
    pub partitions: RedBlackTreeMapSync<TopicIdPartition, Arc<Segments>>,
    pub skipped_records: u32,
    pub losses: u32,
}

impl State {
    pub(super) fn index_of(&self, partition: &TopicIdPartition) -> Option<i32> {
        (!self.shards.is_empty()).then(|| metadata_partition(partition, self.shards.len()))
    }

    pub(super) fn shard_of(&self, partition: &TopicIdPartition) -> Option<&Shard> {
        Some(&self.shards[self.index_of(partition)? as usize])
    }

    pub(super) fn set_topic(&mut self, topic_id: Uuid, count: usize) {
        if self.topic_id == topic_id && self.shards.len() == count {
            return;
        }
        // Any partition may get another shard, and must see its count rise.
        let used = self.shards.iter().filter(|shard| shard.position.offset > Offset::ZERO || shard.losses > 0);
        let losses = used.map(|shard| shard.incidents().saturating_add(1)).max().unwrap_or(0);
        if losses > 0 {
            tracing::warn!(
                "{TOPIC} was created again or has more partitions; segments will be registered from the store"
            );
        }
        *self = Self { topic_id, shards: vec![Shard { losses, ..Shard::default() }; count] };
    }

    pub(super) fn has_reached(&self, index: i32, end: EndOffset) -> bool {
        let shard = self.shards.get(index as usize).filter(|_| self.topic_id == end.topic_id);
        shard.is_some_and(|shard| shard.validated_in >= Some(end.leader_epoch) && shard.position.offset >= end.offset)
    }

    /// Applies fetched batches. A corrupt one is not skipped, because another replica may repair it.
    pub(super) fn replay(&mut self, index: i32, bytes: &[u8]) -> Result<(), BatchError> {
        let mut decompressor = Decompressor::new(MAX_DECOMPRESSED_BYTES);
        for (number, batch) in batches(bytes).enumerate() {
            let batch = match batch {
                // A response is cut at its size limit.
                Err(BatchError::Truncated { .. }) if number > 0 => break,
                batch => batch?,
            };
            batch.verify_crc()?;
            if !batch.is_control()
                && let Err(error) = self.replay_batch(index, &batch, &mut decompressor)
            {
                self.skip(index, batch.base_offset(), &error);
            }
            let position = &mut self.shards[index as usize].position;
            position.offset = position.offset.max(Offset(batch.next_offset()));
            position.last_epoch = LeaderEpoch::from_wire(batch.partition_leader_epoch());
        }
        Ok(())
    }

    fn replay_batch(
        &mut self,
        index: i32,
        batch: &Batch<'_>,
        decompressor: &mut Decompressor,
    ) -> Result<(), InvalidRecord> {
        let first = self.shards[index as usize].position.offset;
        for record in batch.records(decompressor)? {
            let record = record?;
            let offset = record.offset(batch);
            // A compacted metadata topic (KIP-1266) has keys, and tombstones for deleted segments.
            if let Some(value) = record.value.filter(|_| offset >= first.0)
                && let Err(error) = self.apply(index, value)
            {
                self.skip(index, offset, &error);
            }
        }
        Ok(())
    }

    fn skip(&mut self, partition: i32, offset: i64, error: &InvalidRecord) {
        let skipped = &mut self.shards[partition as usize].skipped_records;
        *skipped = skipped.saturating_add(1);
        if skipped.is_power_of_two() {
            tracing::warn!(partition, offset, total = *skipped, %error, "a record of {TOPIC} is skipped");
        }
    }

    pub(super) fn apply(&mut self, index: i32, value: &[u8]) -> Result<(), InvalidRecord> {
        let event = record::decode(value)?;
        let partition = match &event {
            Event::Segment(segment) => &segment.partition,
            Event::Update(partition, _) | Event::PartitionDeletion { partition, .. } => partition,
        };
        let expected = metadata_partition(partition, self.shards.len());
        if expected != index {
            return Err(InvalidRecord::Misplaced(expected));
        }
        let shard = &mut self.shards[index as usize];
        match event {
            Event::Segment(segment) if segment.state != SegmentState::CopyStarted => {
                return Err(InvalidRecord::Field("state"));
            }
            Event::Segment(segment) => shard.add(segment),
            Event::Update(partition, update) => {
                if let Some(segments) = shard.partitions.get_mut(&partition) {
                    Arc::make_mut(segments).update(update);
                }
            }
            Event::PartitionDeletion { partition, is_finished: true } => _ = shard.partitions.remove_mut(&partition),
            Event::PartitionDeletion { .. } => {}
        }
        Ok(())
    }
}

impl Shard {
    pub(super) fn add(&mut self, segment: RemoteSegment) {
        if !self.partitions.contains_key(&segment.partition) {
            self.partitions.insert_mut(segment.partition.clone(), Arc::default());
        }
        let segments = self.partitions.get_mut(&segment.partition).expect("it exists or was just inserted");
        Arc::make_mut(segments).add(segment);
    }

    /// Rises whenever a segment may have gone missing.
    pub(super) fn incidents(&self) -> u32 {
        self.losses.saturating_add(self.skipped_records)
    }

    /// Goes on at `offset`: after a gap with the segments so far, and after a truncation without them.
    pub(super) fn restart_at(&mut self, offset: Offset) {
        if offset <= self.position.offset {
            *self = Self { losses: self.incidents(), ..Self::default() };
        }
        self.losses = self.losses.saturating_add(1);
        self.position = Position { offset, last_epoch: None, is_ready: false };
    }
}
