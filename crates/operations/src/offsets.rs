//! The offsets and sizes of partitions, and their totals per topic.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::{join_all, join3};
use milena_client::admin::{OffsetSpec, TopicListing, TopicPartition};
use milena_client::{Admin, Error, Metadata, Target, Topic, check};
use milena_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use milena_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};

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
    read_sizes(admin, &DescribeLogDirsRequest { topics: None, ..Default::default() }).await
}

/// As [`sizes`], for the partitions of these topics.
///
/// # Errors
/// No broker describes its log directories.
pub async fn sizes_of(admin: &Admin, topics: &[Arc<Topic>]) -> Result<BTreeMap<TopicPartition, Size>, Error> {
    let topics = topics.iter().map(|topic| DescribableLogDirTopic {
        topic: (&*topic.name).into(),
        partitions: topic.partitions.iter().map(|partition| partition.index).collect(),
    });
    read_sizes(admin, &DescribeLogDirsRequest { topics: Some(topics.collect()), ..Default::default() }).await
}

async fn read_sizes(
    admin: &Admin,
    request: &DescribeLogDirsRequest<'_>,
) -> Result<BTreeMap<TopicPartition, Size>, Error> {
    let mut brokers: Vec<i32> = admin.describe_cluster().await?.brokers.iter().map(|broker| broker.id).collect();
    brokers.retain(|id| !admin.skips(*id));
    let requests: Vec<_> = brokers
        .iter()
        .map(|&id| admin.client().call(Target::Broker(id), request).read(|it| replica_sizes(&it)))
        .collect();
    let described = join_all(requests).await;
    if let Some(Err(error)) = described.first().filter(|_| described.iter().all(Result::is_err)) {
        return Err(error.clone());
    }
    // Merging the brokers' sorted lists takes far fewer comparisons than inserting each replica into a map.
    let mut sizes: Vec<_> = described.into_iter().flatten().flatten().collect();
    sizes.sort_by(|(one, _), (other, _)| one.cmp(other));
    sizes.dedup_by(|(partition, replica), (previous, size)| {
        let is_same = partition == previous;
        if is_same {
            size.bytes = size.bytes.max(replica.bytes);
            size.replicated_bytes = size.replicated_bytes.saturating_add(replica.bytes);
        }
        is_same
    });
    Ok(sizes.into_iter().collect())
}

fn replica_sizes(response: &DescribeLogDirsResponse<'_>) -> Result<Vec<(TopicPartition, Size)>, Error> {
    check(response.error_code, None)?;
    let mut sizes = Vec::new();
    for topic in response.results.iter().flat_map(|dir| &dir.topics) {
        let name: Arc<str> = Arc::from(&*topic.name);
        for replica in topic.partitions.iter().filter(|replica| !replica.is_future_key) {
            let size = Size { bytes: replica.partition_size, replicated_bytes: replica.partition_size };
            sizes.push((TopicPartition::new(Arc::clone(&name), replica.partition_index), size));
        }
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
