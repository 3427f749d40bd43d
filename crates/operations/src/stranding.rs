//! More partitions move keys to other partitions. Compaction works within one, so no new value or tombstone removes the value
//! that a key has left behind.

use std::collections::BTreeSet;

use milena_client::admin::OffsetSpec;
use milena_client::{Admin, Error, TopicPartition};

use crate::configs::Cleanup;
use crate::offsets;

/// Why such a change is refused. It follows the name of a topic.
pub const REASON: &str = "is compacted and has records: with more partitions, keys move, and no new value or tombstone \
    removes their old values";

/// Those of these topics that are compacted, as far as the login may read their configs.
pub async fn compacted(admin: &Admin, topics: &[String]) -> Result<BTreeSet<String>, Error> {
    let cleanups = Cleanup::read(admin, topics).await?;
    Ok(cleanups.into_iter().filter(|(_, cleanup)| cleanup.compacts).map(|(name, _)| name).collect())
}

/// Whether growing to `count` partitions strands values.
pub async fn strands_values(admin: &Admin, topic: &str, count: i32) -> Result<bool, Error> {
    Ok(!compacted(admin, &[topic.to_owned()]).await?.is_empty() && moves_keys(admin, topic, count).await?)
}

/// Whether the topic has fewer than `count` partitions, and may have records. A partition without a leader may.
pub async fn moves_keys(admin: &Admin, topic: &str, count: i32) -> Result<bool, Error> {
    let described = admin.client().topic(topic, false).await?;
    if count < 1 || described.partition(count - 1).is_some() {
        return Ok(false);
    }

    let partitions = Vec::from_iter(described.partitions.iter().map(|it| TopicPartition::new(topic, it.index)));
    let starts = offsets::list(admin, partitions.clone(), OffsetSpec::Earliest).await;
    let ends = offsets::list(admin, partitions.clone(), OffsetSpec::Latest).await;
    Ok(starts.len() < partitions.len() || starts != ends)
}
