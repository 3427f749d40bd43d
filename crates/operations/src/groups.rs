//! The members, offsets and lag of groups of every type.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use milena_client::admin::{CommittedOffset, GroupDescription, GroupListing, OffsetSpec, Outcomes, TopicPartition};
use milena_client::{Admin, Error};
use milena_ordered::CollectOrdered;

use crate::offsets;

/// The type of a share group, which has start offsets in place of committed offsets.
pub const SHARE: &str = "share";
/// Groups whose offsets are requested at the same time.
const MAX_CONCURRENT: usize = 32;

/// A group's progress in a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionLag {
    /// The partition.
    pub partition: TopicPartition,
    /// The committed offset, or the start offset of a share group.
    pub committed: Option<i64>,
    /// The high watermark.
    pub end: Option<i64>,
    /// The offsets that are left to consume. Negative if the committed offset is beyond the end.
    pub lag: Option<i64>,
    /// The client id of a member that the partition is assigned to.
    pub client: Option<String>,
}

impl PartitionLag {
    fn new(partition: TopicPartition, committed: Option<i64>) -> Self {
        Self { partition, committed, end: None, lag: None, client: None }
    }
}

/// Describes a group of any type.
pub async fn describe(admin: &Admin, id: &str) -> Result<GroupDescription, Error> {
    Box::pin(admin.describe_any_group(id)).await
}

/// The partitions in which a group has an offset, without their end offsets.
async fn progress(admin: &Admin, id: &str, kind: &str) -> Result<Vec<PartitionLag>, Error> {
    if kind == SHARE {
        let offsets = admin.available_share_offsets(id).await?.into_iter();
        // The broker's lag leaves out the completed records after the start offset.
        return Ok(offsets
            .map(|(name, it)| PartitionLag {
                lag: it.and_then(|it| it.lag),
                ..PartitionLag::new(name, it.and_then(|it| it.start_offset))
            })
            .collect());
    }
    let committed = admin.committed_offsets(id).await?;
    Ok(committed.into_iter().map(|(partition, it)| PartitionLag::new(partition, Some(it.offset))).collect())
}

/// The committed offsets of a group of the type `kind`.
pub async fn committed(admin: &Admin, id: &str, kind: &str) -> Result<BTreeMap<TopicPartition, i64>, Error> {
    if kind == SHARE {
        let offsets = admin.share_offsets(id).await?.into_iter();
        return Ok(offsets.filter_map(|(name, it)| Some((name, it.start_offset?))).collect_map());
    }
    available_offsets(admin, id, kind).await
}

/// As [`committed`], without the offsets of a share group in offline partitions, which brokers do not report.
pub async fn available_offsets(admin: &Admin, id: &str, kind: &str) -> Result<BTreeMap<TopicPartition, i64>, Error> {
    Ok(progress(admin, id, kind).await?.into_iter().filter_map(|it| Some((it.partition, it.committed?))).collect_map())
}

/// Sets the offsets of a group of the type `kind`, which must have no members.
pub async fn alter_offsets(
    admin: &Admin,
    id: &str,
    kind: &str,
    offsets: &BTreeMap<TopicPartition, i64>,
) -> Result<Outcomes<TopicPartition, ()>, Error> {
    if kind == SHARE {
        return admin.alter_share_offsets(id, &Vec::from_iter(offsets.clone())).await;
    }
    let offsets: Vec<_> = offsets.iter().map(|(it, offset)| (it.clone(), CommittedOffset::at(*offset))).collect();
    admin.alter_offsets(id, &offsets).await
}

/// The lag of each partition that is assigned in the group or has a committed offset, sorted by partition.
pub async fn partition_lags(admin: &Admin, group: &GroupDescription) -> Result<Vec<PartitionLag>, Error> {
    let progress = progress(admin, &group.id, group.kind).await?;
    let mut lags = progress.into_iter().map(|it| (it.partition.clone(), it)).collect_map();
    for member in &group.members {
        for partition in &member.assignment {
            let lag = lags.entry(partition.clone()).or_insert_with(|| PartitionLag::new(partition.clone(), None));
            lag.client = Some(member.client_id.clone());
        }
    }
    add_end_offsets(admin, lags.values_mut().collect()).await;
    Ok(lags.into_values().collect())
}

/// For each group in order, the lag of its partitions with committed offsets. The clients are not looked up.
pub async fn lags(admin: &Admin, groups: &[GroupListing]) -> Vec<Result<Vec<PartitionLag>, Error>> {
    let mut all = Vec::new();
    for chunk in groups.chunks(MAX_CONCURRENT) {
        let requests: Vec<_> = chunk.iter().map(|group| progress(admin, &group.id, &group.kind)).collect();
        all.extend(join_all(requests).await);
    }
    let lags = all.iter_mut().flatten().flatten().collect();
    add_end_offsets(admin, lags).await;
    all
}

/// Runs after the committed offsets were read, so that a commit in between cannot make a lag negative.
async fn add_end_offsets(admin: &Admin, lags: Vec<&mut PartitionLag>) {
    let partitions = lags.iter().map(|it| it.partition.clone()).collect();
    let ends = offsets::list(admin, partitions, OffsetSpec::Latest).await;
    for it in lags {
        it.end = ends.get(&it.partition).copied();
        it.lag = it.lag.or_else(|| it.end?.checked_sub(it.committed?));
    }
}

/// The sum of the known lags.
pub fn total_lag(lags: &[PartitionLag]) -> i64 {
    lags.iter().filter_map(|it| it.lag).fold(0, |sum, lag| sum.saturating_add(lag.max(0)))
}
