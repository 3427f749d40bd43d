//! The offsets and sizes of partitions, and their totals per topic.

use std::collections::BTreeMap;

use futures_util::future::{join_all, join3};
use milena_client::admin::{OffsetSpec, TopicListing, TopicPartition};
use milena_client::{Admin, Error, Metadata};

/// The size of log segments.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Size {
    /// Of the largest replica of each partition.
    pub bytes: i64,
    /// Of all replicas.
    pub replicated_bytes: i64,
}

/// Sums over the partitions of a topic. A sum is `None` if any partition lacks the figure.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TopicTotals {
    /// The sum of the log start offsets.
    pub start: Option<i64>,
    /// The sum of the high watermarks.
    pub end: Option<i64>,
    /// The size on disk, which needs the Describe permission on the cluster.
    pub size: Option<Size>,
}

/// All partitions of these topics.
pub fn partitions_of(topics: &[TopicListing]) -> Vec<TopicPartition> {
    let mut partitions = Vec::new();
    for topic in topics {
        let first = TopicPartition::new(&*topic.name, 0);
        partitions.extend((0..).take(topic.partitions).map(|partition| TopicPartition { partition, ..first.clone() }));
    }
    partitions
}

/// Looks up offsets. Partitions that fail are left out, and those without a leader or with a skipped one are not
/// waited for.
pub async fn list(
    admin: &Admin,
    mut partitions: Vec<TopicPartition>,
    spec: OffsetSpec,
) -> BTreeMap<TopicPartition, i64> {
    let known = admin.client().known();
    if !partitions.iter().all(|partition| has_leader(admin, &known, partition))
        && let Ok(fresh) = admin.client().all_topics().await
    {
        partitions.retain(|partition| has_leader(admin, &fresh, partition));
    }
    let requested = partitions.into_iter().map(|partition| (partition, spec)).collect();
    let listed = admin.list_offsets(requested).await;
    listed.into_iter().filter_map(|(partition, listed)| Some((partition, listed.ok()?.offset?))).collect()
}

fn has_leader(admin: &Admin, metadata: &Metadata, partition: &TopicPartition) -> bool {
    metadata
        .topic(&partition.topic)
        .and_then(|topic| topic.leader(partition.partition))
        .is_some_and(|id| !admin.skips(id))
}

/// The size of every partition on the brokers that respond.
///
/// # Errors
/// No broker describes its log directories.
pub async fn sizes(admin: &Admin) -> Result<BTreeMap<TopicPartition, Size>, Error> {
    let mut brokers: Vec<i32> = admin.describe_cluster().await?.brokers.iter().map(|broker| broker.id).collect();
    brokers.retain(|id| !admin.skips(*id));
    let requests: Vec<_> = brokers.chunks(1).map(|broker| admin.describe_log_dirs(broker)).collect();
    let described: Vec<_> = join_all(requests).await.into_iter().flatten().flatten().map(|(_, dirs)| dirs).collect();
    if let Some(Err(error)) = described.first().filter(|_| described.iter().all(Result::is_err)) {
        return Err(error.clone());
    }
    let mut sizes = BTreeMap::<TopicPartition, Size>::new();
    let replicas = described.into_iter().flatten().flatten().flat_map(|dir| dir.replicas);
    for (partition, replica) in replicas.filter(|(_, replica)| !replica.is_future) {
        let size = sizes.entry(partition).or_default();
        size.bytes = size.bytes.max(replica.size);
        size.replicated_bytes = size.replicated_bytes.saturating_add(replica.size);
    }
    Ok(sizes)
}

/// The totals of each topic, in the same order.
pub async fn topic_totals(admin: &Admin, topics: &[TopicListing]) -> Vec<TopicTotals> {
    let starts = list(admin, partitions_of(topics), OffsetSpec::Earliest);
    let ends = list(admin, partitions_of(topics), OffsetSpec::Latest);
    let (starts, ends, sizes) = join3(starts, ends, sizes(admin)).await;
    let sizes = sizes.unwrap_or_default();
    let totals = topics.chunks(1).map(partitions_of).map(|partitions| {
        let sum = |figure: &dyn Fn(&TopicPartition) -> Option<i64>| {
            partitions.iter().try_fold(0i64, |sum, partition| sum.checked_add(figure(partition)?))
        };
        let size = sum(&|it| Some(sizes.get(it)?.bytes)).zip(sum(&|it| Some(sizes.get(it)?.replicated_bytes)));
        TopicTotals {
            start: sum(&|it| starts.get(it).copied()),
            end: sum(&|it| ends.get(it).copied()),
            size: size.map(|(bytes, replicated_bytes)| Size { bytes, replicated_bytes }),
        }
    });
    totals.collect()
}
