//! One user's view of the cluster. The requests that grow with the cluster are cached briefly.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::LocalBoxFuture;
use milena_client::admin::{GroupListing, OffsetSpec};
use milena_client::{Admin, Topic, TopicPartition};
use milena_http::StatusCode;
use milena_inspect::doctor::{self, Findings};
use milena_inspect::groups::{self, PartitionLag};
use milena_inspect::offsets;

use crate::error::{PageError, Result};

/// A result is kept for this time, plus `COST_FACTOR` times as long as it took, so that polling loads a cluster little.
const MIN_AGE: Duration = Duration::from_secs(1);
const COST_FACTOR: u32 = 10;
const MAX_AGE: Duration = Duration::from_secs(30);
/// A page is shown without an optional part that takes longer, so that it stays usable during an outage.
const PART_TIMEOUT: Duration = Duration::from_secs(5);

/// A figure for each partition.
pub(crate) type PerPartition = BTreeMap<TopicPartition, i64>;

/// A group with its offsets, which are empty if they cannot be read.
pub(crate) struct GroupOffsets {
    pub(crate) listing: GroupListing,
    pub(crate) partitions: Vec<PartitionLag>,
}

struct CacheEntry<T> {
    requested: Instant,
    expires: Instant,
    result: Result<Arc<T>>,
}

/// Locked while loading, so that concurrent pages share one request.
type Cache<T> = tokio::sync::Mutex<Option<CacheEntry<T>>>;

pub(crate) struct ClusterView {
    pub(crate) admin: Admin,
    changed: parking_lot::Mutex<Instant>,
    topics: Cache<Vec<Arc<Topic>>>,
    sizes: Cache<PerPartition>,
    groups: Cache<Vec<GroupOffsets>>,
    findings: Cache<Findings>,
}

impl ClusterView {
    pub(crate) fn new(admin: Admin) -> Self {
        let (topics, sizes, groups, findings) = Default::default();
        Self { admin, changed: Instant::now().into(), topics, sizes, groups, findings }
    }

    /// Expires the caches after a change.
    pub(crate) fn invalidate(&self) {
        *self.changed.lock() = Instant::now();
    }

    async fn cached<T>(&self, cache: &Cache<T>, load: LocalBoxFuture<'_, Result<T>>) -> Result<Arc<T>> {
        let mut slot = cache.lock().await;
        let requested = Instant::now();
        if let Some(entry) = slot.as_ref().filter(|it| requested < it.expires && it.requested > *self.changed.lock()) {
            return entry.result.clone();
        }
        let result = load.await.map(Arc::new);
        let expires = Instant::now() + MAX_AGE.min(MIN_AGE + requested.elapsed() * COST_FACTOR);
        slot.insert(CacheEntry { requested, expires, result }).result.clone()
    }

    /// The topics that the user may describe, sorted by name.
    pub(crate) async fn topics(&self) -> Result<Arc<Vec<Arc<Topic>>>> {
        let load = async {
            let mut topics: Vec<_> = self.admin.client().all_topics().await?.topics().cloned().collect();
            topics.sort_unstable_by(|one, other| one.name.cmp(&other.name));
            Ok(topics)
        };
        self.cached(&self.topics, Box::pin(load)).await
    }

    /// The bytes of each partition's largest replica. Empty without Describe on the cluster.
    pub(crate) async fn sizes(&self) -> Arc<PerPartition> {
        let load = async {
            let sizes = optional(offsets::sizes(&self.admin)).await?;
            Ok(sizes.into_iter().map(|(partition, size)| (partition, size.bytes)).collect())
        };
        self.cached(&self.sizes, Box::pin(load)).await.unwrap_or_default()
    }

    /// The groups that the user may describe, sorted by id.
    pub(crate) async fn groups(&self) -> Result<Arc<Vec<GroupOffsets>>> {
        let load = async {
            let listings = optional(self.admin.list_groups(&[], &[])).await?;
            let lags = optional(async { Ok(groups::lags(&self.admin, &listings).await) }).await;
            let mut lags = lags.into_iter().flatten().map(Result::unwrap_or_default);
            let group = |listing| GroupOffsets { listing, partitions: lags.next().unwrap_or_default() };
            Ok(listings.into_iter().map(group).collect())
        };
        self.cached(&self.groups, Box::pin(load)).await
    }

    pub(crate) async fn findings(&self) -> Result<Arc<Findings>> {
        let load = async {
            let mut findings = Findings::default();
            doctor::check(&self.admin, &mut findings).await?;
            Ok(findings)
        };
        self.cached(&self.findings, Box::pin(load)).await
    }

    /// The offsets of the topics' partitions that have a leader.
    pub(crate) async fn offsets(&self, topics: &[Arc<Topic>], spec: OffsetSpec) -> PerPartition {
        let partitions = topics.iter().flat_map(|topic| {
            let online = topic.partitions.iter().filter(|partition| partition.leader.is_some());
            online.map(|partition| TopicPartition::new(Arc::clone(&topic.name), partition.index))
        });
        optional(async { Ok(offsets::list(&self.admin, partitions.collect(), spec).await) }).await.unwrap_or_default()
    }
}

/// Runs a request that a page can do without.
pub(crate) async fn optional<T>(request: impl Future<Output = Result<T, milena_client::Error>>) -> Result<T> {
    let result = tokio::time::timeout(PART_TIMEOUT, Box::pin(request)).await;
    Ok(result.map_err(|_| PageError::new(StatusCode::GATEWAY_TIMEOUT, "The cluster did not respond in time."))??)
}

/// The sum over a topic's partitions, unless one is missing.
pub(crate) fn topic_sum(figures: &PerPartition, topic: &Topic) -> Option<i64> {
    let figure = |index| figures.get(&TopicPartition::new(Arc::clone(&topic.name), index));
    topic.partitions.iter().map(|partition| figure(partition.index)).sum()
}

/// The sum of the known lags, if there are any.
pub(crate) fn total_lag(partitions: &[PartitionLag]) -> Option<i64> {
    partitions.iter().any(|partition| partition.lag.is_some()).then(|| groups::total_lag(partitions))
}
