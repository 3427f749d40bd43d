//! Tracks whether a consumer has reached the end offsets that it saw at startup.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use milena_client::{Consumer, TopicPartition};

/// The end offsets of the partitions that have not been read to the end yet.
#[derive(Debug, Default)]
pub(crate) struct EndOffsets(BTreeMap<TopicPartition, i64>);

impl EndOffsets {
    /// Fetches the end offset of each partition.
    pub(crate) async fn fetch(consumer: &mut Consumer, partitions: &[TopicPartition]) -> Result<Self> {
        let mut ends = BTreeMap::new();
        for (partition, end) in consumer.end_offsets(partitions).await {
            let end = end.with_context(|| format!("partition {partition}"))?;
            ends.insert(partition, end);
        }
        Ok(Self(ends))
    }

    /// The remaining partitions.
    pub(crate) fn partitions(&self) -> Vec<TopicPartition> {
        self.0.keys().cloned().collect()
    }

    /// The end offset of a remaining partition.
    pub(crate) fn get(&self, partition: &TopicPartition) -> i64 {
        self.0[partition]
    }

    /// Whether every partition was read to its end offset. Compares positions, because the last offsets may belong to
    /// records that are never delivered, such as transaction markers.
    pub(crate) async fn reached(&mut self, consumer: &mut Consumer) -> Result<bool> {
        while let Some((partition, end)) = self.0.first_key_value() {
            if consumer.position(partition).await? < *end {
                return Ok(false);
            }
            self.0.pop_first();
        }
        Ok(true)
    }
}
