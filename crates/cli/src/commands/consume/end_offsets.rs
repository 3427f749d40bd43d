//! Tracks whether a consumer has reached the end offsets that it saw at startup.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use futures_util::future::join_all;
use milena_client::admin::{OffsetSpec, Outcomes};
use milena_client::{Admin, Consumer, Error, TopicPartition};
use milena_operations::{abbreviate, fetch};
use milena_protocol::ErrorCode;

use super::CHECK_TIMEOUT;
use crate::output::warn;

/// The end offsets of the partitions that have not been read to the end yet.
#[derive(Debug, Clone, Default)]
pub(crate) struct EndOffsets(BTreeMap<TopicPartition, i64>);

impl EndOffsets {
    /// Fetches the end offset of each partition. `is_committed` is the consumer's isolation level.
    pub(crate) async fn fetch(
        admin: &Admin,
        consumer: &mut Consumer,
        partitions: &[TopicPartition],
        is_committed: bool,
    ) -> Result<Self> {
        let listed = consumer.end_offsets(partitions).await;
        Ok(Self(or_served_ends(admin, listed, is_committed).await?))
    }

    /// Fetches the high watermark of each partition. The last stable offset would leave out the records that follow an open
    /// transaction.
    pub(super) async fn high_watermarks(admin: &Admin, partitions: &[TopicPartition]) -> Result<Self> {
        let latest = partitions.iter().map(|partition| (partition.clone(), OffsetSpec::Latest)).collect();
        let listed = admin.list_offsets(latest).await.into_iter();
        let listed = listed.map(|(partition, end)| (partition, end.map(|it| it.offset.unwrap_or(i64::MAX)))).collect();
        Ok(Self(or_served_ends(admin, listed, false).await?))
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

/// As [`with_served_ends`], and fails if a partition has neither.
async fn or_served_ends(
    admin: &Admin,
    listed: Outcomes<TopicPartition, i64>,
    is_committed: bool,
) -> Result<BTreeMap<TopicPartition, i64>> {
    let mut ends = BTreeMap::new();
    for (partition, end) in with_served_ends(admin, listed, is_committed).await {
        let end = end.with_context(|| format!("partition {partition}"))?;
        ends.insert(partition, end);
    }
    Ok(ends)
}

/// The `listed` end offsets. A leader that is cut off from its cluster gives none, because it may have a successor. Its
/// records must still be readable, so they end where it serves them, with a warning.
pub(super) async fn with_served_ends(
    admin: &Admin,
    listed: Outcomes<TopicPartition, i64>,
    is_committed: bool,
) -> Outcomes<TopicPartition, i64> {
    let admin = admin.within(CHECK_TIMEOUT);
    let lookups = listed.into_iter().map(async |(partition, end)| {
        let served = match &end {
            Err(error) if is_unanswered(error) => fetch::served_end(&admin, &partition, is_committed).await.ok(),
            _ => None,
        };
        (partition, end, served)
    });

    let mut ends = Vec::new();
    let mut unconfirmed = Vec::new();
    for (partition, end, served) in join_all(lookups).await {
        if served.is_some() {
            unconfirmed.push(partition.clone());
        }
        ends.push((partition, served.map_or(end, Ok)));
    }

    if !unconfirmed.is_empty() {
        let partitions = abbreviate(unconfirmed);
        warn(&format!("the leader of {partitions} cannot confirm that it still leads; another may have later records"));
    }
    ends
}

/// Whether a lookup has failed because no leader answered it in time.
pub(super) fn is_unanswered(error: &Error) -> bool {
    matches!(error, Error::Timeout { .. }) || error.code() == Some(ErrorCode::NOT_LEADER_OR_FOLLOWER)
}
