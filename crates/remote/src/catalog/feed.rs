//! The catalog as the consumer of the metadata topic sees it. An `index` is a partition of the topic that was set last.

use milena_protocol::Uuid;
use milena_records::BatchError;
use milena_types::{LeaderEpoch, Offset};

use super::{Catalog, EndOffset, Position, TOPIC};

impl Catalog {
    /// Names the metadata topic. Another id or partition count than before discards all segments.
    pub fn set_topic(&self, topic_id: Uuid, partitions: usize) {
        self.change(|state| state.set_topic(topic_id, partitions));
    }

    /// Where to fetch.
    pub fn position(&self, index: i32) -> Position {
        self.0.state.read().shards[index as usize].position
    }

    /// The positions of all partitions.
    pub fn offsets(&self) -> Vec<Offset> {
        self.0.state.read().shards.iter().map(|shard| shard.position.offset).collect()
    }

    /// The number of segments of all partitions.
    pub fn segment_count(&self) -> usize {
        self.copy_state().shards.iter().flat_map(|shard| shard.partitions.values()).map(|it| it.len()).sum()
    }

    /// Applies the batches, if any, that the leader of `leader_epoch` has returned for the position. The partition
    /// becomes ready if that reaches `end`.
    ///
    /// # Errors
    /// At a corrupt batch, which becomes the position.
    pub fn replay(
        &self,
        index: i32,
        leader_epoch: LeaderEpoch,
        batches: &[u8],
        end: Option<EndOffset>,
    ) -> Result<(), BatchError> {
        self.change(|state| {
            state.shards[index as usize].validated_in = Some(leader_epoch);
            state.replay(index, batches)?;
            let is_at_end = end.is_some_and(|end| state.has_reached(index, end));
            state.shards[index as usize].position.is_ready |= is_at_end;
            Ok(())
        })
    }

    /// Goes on at the log start offset, because the leader's log does not have the position.
    pub fn restart_at(&self, index: i32, log_start: Offset) {
        let position = self.position(index).offset;
        tracing::warn!(partition = index, %position, %log_start, "{TOPIC} has lost records; segments will be registered from the store");
        self.change(|state| state.shards[index as usize].restart_at(log_start));
    }

    /// Drops the highest offsets of the deleted topics' partitions, once those have no segments.
    pub fn forget_deleted(&self, exists: impl Fn(Uuid) -> bool) {
        for (index, copy) in self.copy_state().shards.iter().enumerate() {
            let empty = copy.partitions.iter().filter(|(_, segments)| segments.is_empty());
            for (partition, _) in empty.filter(|(partition, _)| !exists(partition.topic_id)) {
                // It may have got a segment since the copy.
                if let Some(shard) = self.0.state.write().shards.get_mut(index)
                    && shard.partitions.get(partition).is_some_and(|segments| segments.is_empty())
                {
                    shard.partitions.remove_mut(partition);
                }
            }
        }
    }
}
