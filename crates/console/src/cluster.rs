//! One user's view of the cluster. The requests that grow with the cluster are cached briefly.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, stream};
use milena_client::admin::{AclFilter, GroupListing, OffsetSpec};
use milena_client::{Admin, Topic, TopicPartition};
use milena_operations::clients;
use milena_operations::configs::Cleanup;
use milena_operations::doctor::{self, Findings, Stores};
use milena_operations::groups::{self, PartitionLag};
use milena_operations::last_writes::{LastWrite, LastWrites};
use milena_operations::mirror::{Report, State};
use milena_operations::share_waits::Waits;
use milena_operations::{is_internal, offsets};

use crate::error::{PageError, Result};
use crate::rebalance::Rebalance;
use crate::status::{Probe, Status};

/// A result is kept for this time, plus `COST_FACTOR` times as long as it took, so that polling loads a cluster little.
const MIN_AGE: Duration = Duration::from_secs(1);
const COST_FACTOR: u32 = 10;
const MAX_AGE: Duration = Duration::from_secs(30);
/// A page is shown without an optional part that takes longer, so that it stays usable during an outage.
const PART_TIMEOUT: Duration = Duration::from_secs(5);
/// Every page of a topic waits for its note.
const NOTE_TIMEOUT: Duration = Duration::from_secs(1);
/// The time for all requests of a page.
pub(crate) const PAGE_TIMEOUT: Duration = Duration::from_secs(12);
const MAX_CONCURRENT_GROUPS: usize = 256;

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

/// The client and the caches of a session.
pub(crate) struct Cluster {
    pub(crate) admin: Admin,
    pub(crate) rebalance: Rebalance,
    probe: tokio::sync::Mutex<Probe>,
    changed: parking_lot::Mutex<Instant>,
    topics: Cache<Vec<Arc<Topic>>>,
    sizes: Cache<PerPartition>,
    groups: Cache<Vec<GroupOffsets>>,
    findings: Cache<Findings>,
    mirrors: Cache<Report>,
    mirror_states: Cache<Report>,
    ends: Cache<(PerPartition, Instant)>,
    has_acls: Cache<bool>,
    clients: Cache<clients::Report>,
    /// With the time of its first result.
    last_writes: tokio::sync::Mutex<(Instant, LastWrites)>,
    lag_notice: parking_lot::Mutex<String>,
    /// The last share group that was found to have no waits, and when.
    without_waits: parking_lot::Mutex<(String, Instant)>,
}

/// The cluster as one page sees it.
pub(crate) struct ClusterView {
    /// Skips the unresponsive brokers, and times out with the page.
    pub(crate) admin: Admin,
    pub(crate) status: Arc<Status>,
    started: Instant,
    shared: Arc<Cluster>,
}

impl Cluster {
    pub(crate) fn new(admin: Admin) -> Self {
        let probe = Probe::new(&admin).into();
        Self {
            admin,
            rebalance: Rebalance::default(),
            probe,
            changed: Instant::now().into(),
            topics: Cache::default(),
            sizes: Cache::default(),
            groups: Cache::default(),
            findings: Cache::default(),
            mirrors: Cache::default(),
            mirror_states: Cache::default(),
            ends: Cache::default(),
            has_acls: Cache::default(),
            clients: Cache::default(),
            last_writes: (Instant::now(), LastWrites::default()).into(),
            lag_notice: String::new().into(),
            without_waits: (String::new(), Instant::now()).into(),
        }
    }

    /// Expires the caches after a change.
    pub(crate) fn invalidate(&self) {
        *self.changed.lock() = Instant::now();
    }

    /// Starts a page. One that may wait for a missing controller gets connections of its own.
    pub(crate) async fn view(self: &Arc<Self>, needs_controller: bool) -> ClusterView {
        let started = Instant::now();
        let admin = self.admin.within(PAGE_TIMEOUT);
        let (status, has_changed) = Box::pin(self.probe.lock().await.status(&self.admin, started)).await;
        if has_changed {
            self.invalidate();
        }
        let may_wait = needs_controller && (status.is_stale() || !status.reports.unresponsive.is_empty());
        let admin = if may_wait { admin.detached() } else { admin };
        ClusterView { admin: admin.skipping(&status.reports.unresponsive), status, started, shared: Arc::clone(self) }
    }
}

impl ClusterView {
    pub(crate) fn time_left(&self) -> Duration {
        PAGE_TIMEOUT.saturating_sub(self.started.elapsed())
    }

    /// The client for a part of the page. Unlike [`optional`], its timeout keeps the results of the other brokers.
    pub(crate) fn part(&self) -> Admin {
        self.admin.within(PART_TIMEOUT)
    }

    /// Warns that a list lacks the contents of an internal topic's offline partitions, or returns an empty text.
    pub(crate) async fn coordinator_notice(&self, topic: &str, contents: &str) -> String {
        let topics = self.topics().await.unwrap_or_default();
        let partitions = topics.iter().filter(|it| *it.name == *topic).flat_map(|it| &it.partitions);
        match partitions.filter(|it| !self.status.is_online(it)).count() {
            0 => String::new(),
            count => {
                format!("{contents} may be missing: no coordinator responds for {count} of the partitions of {topic}.")
            }
        }
    }

    async fn cached<T>(&self, cache: &Cache<T>, load: LocalBoxFuture<'_, Result<T>>) -> Result<Arc<T>> {
        let mut slot = cache.lock().await;
        let requested = Instant::now();
        if let Some(entry) =
            slot.as_ref().filter(|it| requested < it.expires && it.requested > *self.shared.changed.lock())
        {
            return entry.result.clone();
        }
        let result = load.await.map(Arc::new);
        // The next page has more time.
        if self.time_left().is_zero() {
            return result;
        }
        let cost = if result.is_ok() { requested.elapsed() } else { Duration::ZERO };
        let expires = Instant::now() + MAX_AGE.min(MIN_AGE + cost * COST_FACTOR);
        slot.insert(CacheEntry { requested, expires, result }).result.clone()
    }

    /// The topics that the user may describe, sorted by name.
    pub(crate) async fn topics(&self) -> Result<Arc<Vec<Arc<Topic>>>> {
        let load = async {
            let metadata = self.admin.client().all_topics().await?;
            // With the name beside it, a comparison does not load the topic, which is rarely in the CPU's cache.
            let mut topics: Vec<_> = metadata.topics().map(|topic| (&*topic.name, Arc::clone(topic))).collect();
            topics.sort_unstable_by(|one, other| one.0.cmp(other.0));
            Ok(Vec::from_iter(topics.into_iter().map(|(_, topic)| topic)))
        };
        self.cached(&self.shared.topics, Box::pin(load)).await
    }

    /// Whether ACLs may be the reason for an empty list. Brokers leave out what the user may not describe, without an error.
    pub(crate) async fn acls_may_hide(&self) -> bool {
        if self.status.is_denied() {
            return true;
        }

        // A user who may describe a cluster without ACLs may describe everything. Without an authorizer, the request fails.
        let load = async { Ok(!self.part().describe_acls(&AclFilter::default()).await?.is_empty()) };
        self.cached(&self.shared.has_acls, Box::pin(load)).await.is_ok_and(|has_acls| *has_acls)
    }

    /// The bytes of each partition's largest replica. Empty without Describe on the cluster.
    pub(crate) async fn sizes(&self) -> Arc<PerPartition> {
        if self.status.is_denied() {
            return Arc::default();
        }
        let load = async {
            let sizes = offsets::sizes(&self.part().skipping(&self.status.reports.stalled())).await?;
            Ok(sizes.into_iter().map(|(partition, size)| (partition, size.bytes)).collect())
        };
        self.cached(&self.shared.sizes, Box::pin(load)).await.unwrap_or_default()
    }

    /// As [`sizes`](Self::sizes), for a few topics and without the cache.
    pub(crate) async fn sizes_of(&self, topics: &[Arc<Topic>]) -> PerPartition {
        if self.status.is_denied() {
            return PerPartition::new();
        }
        let admin = self.part().skipping(&self.status.reports.stalled());
        let sizes = Box::pin(offsets::sizes_of(&admin, topics)).await.unwrap_or_default();
        sizes.into_iter().map(|(partition, size)| (partition, size.bytes)).collect()
    }

    /// The groups that the user may describe, sorted by id.
    pub(crate) async fn groups(&self) -> Result<Arc<Vec<GroupOffsets>>> {
        let load = async {
            let listings = self.part().list_groups(&[], &[]).await.map_err(PageError::from);
            let report =
                |error: &PageError| *self.shared.lag_notice.lock() = format!("Groups are unavailable. {error}");
            Ok(self.read_lags(listings.inspect_err(report)?).await)
        };
        self.cached(&self.shared.groups, Box::pin(load)).await
    }

    /// What the last result of [`groups`](Self::groups) lacks, or an empty text.
    pub(crate) fn lag_notice(&self) -> String {
        self.shared.lag_notice.lock().clone()
    }

    /// Keeps the groups that respond in time, so that one failed broker does not hide the others.
    async fn read_lags(&self, listings: Vec<GroupListing>) -> Vec<GroupOffsets> {
        let mut lags: Vec<Option<Vec<PartitionLag>>> = vec![None; listings.len()];
        let requests = stream::iter(listings.iter().zip(&mut lags));
        let read = requests.for_each_concurrent(MAX_CONCURRENT_GROUPS, |(group, slot)| async move {
            *slot = Box::pin(groups::positions(&self.admin, group)).await.ok()
        });
        _ = tokio::time::timeout(PART_TIMEOUT, read).await;
        // This loads the topics first. Listing the offsets would otherwise fetch all their metadata a second time.
        let missing = self.coordinator_notice("__consumer_offsets", "Groups").await;
        let partitions = lags.iter().flatten().flatten().map(|it| it.partition.clone()).collect();
        let ends = self.list(partitions, OffsetSpec::Latest).await;
        for it in lags.iter_mut().flatten().flatten() {
            it.set_end(ends.get(&it.partition).copied());
        }

        // The lists show only totals, for which the start matters only without a committed offset.
        let uncommitted = lags.iter().flatten().flatten().filter(|it| it.committed.is_none() && it.needs_start());
        let partitions = uncommitted.map(|it| it.partition.clone()).collect();
        let starts = self.list(partitions, OffsetSpec::Earliest).await;
        for it in lags.iter_mut().flatten().flatten() {
            it.start = starts.get(&it.partition).copied();
        }
        let admin = self.admin.skipping(&self.status.reports.stalled());
        Box::pin(groups::add_ages(&admin, lags.iter_mut().flatten().flatten().collect())).await;

        let complete = lags.iter().flatten().filter(|group| group.iter().all(|it| it.end.is_some())).count();
        *self.shared.lag_notice.lock() = match lags.len() - complete {
            0 => missing,
            count => {
                format!("Lag is incomplete: offsets of {count} of {} groups are unavailable. {missing}", lags.len())
            }
        };
        let group = |(listing, lags): (_, Option<_>)| GroupOffsets { listing, partitions: lags.unwrap_or_default() };
        listings.into_iter().zip(lags).map(group).collect()
    }

    /// The high watermarks of all topics that are not internal, and when they were read.
    pub(crate) async fn all_ends(&self) -> Result<Arc<(PerPartition, Instant)>> {
        let load = async {
            let public: Vec<_> = self
                .topics()
                .await?
                .iter()
                .filter(|topic| !is_internal(&topic.name, topic.is_internal))
                .cloned()
                .collect();
            Ok((self.offsets(&public, OffsetSpec::Latest).await, Instant::now()))
        };
        self.cached(&self.shared.ends, Box::pin(load)).await
    }

    pub(crate) async fn findings(&self) -> Result<Arc<Findings>> {
        let load = async {
            let mut findings = Findings::default();
            doctor::check(&self.shared.admin, self.time_left(), Stores::Skip, &mut findings).await?;
            Ok(findings)
        };
        self.cached(&self.shared.findings, Box::pin(load)).await
    }

    pub(crate) async fn mirrors(&self) -> Result<Arc<Report>> {
        self.cached(&self.shared.mirrors, Box::pin(async { Ok(Report::read(&self.admin).await?) })).await
    }

    /// Why a mirrored or frozen topic takes no writes. Unknown without Describe on the cluster.
    pub(crate) async fn read_only_note(&self, name: &str) -> Option<String> {
        read_only_note(&*self.mirror_states().await?, name)
    }

    /// The mirrored and frozen topics, without their progress. Unknown without Describe on the cluster.
    pub(crate) async fn mirror_states(&self) -> Option<Arc<Report>> {
        if self.status.is_denied() {
            return None;
        }
        let load = async { Ok(Report::read_metadata(&self.admin.within(NOTE_TIMEOUT)).await?) };
        self.cached(&self.shared.mirror_states, Box::pin(load)).await.ok()
    }

    /// The same before a write, which can wait longer and must not rely on the cache.
    pub(crate) async fn write_refusal(&self, name: &str) -> Option<String> {
        if self.status.is_denied() {
            return None;
        }
        read_only_note(&Report::read_metadata(&self.admin.within(PART_TIMEOUT)).await.ok()?, name)
    }

    /// The retention and protection of those topics whose configs the user may read.
    pub(crate) async fn cleanups(&self, names: &[String]) -> BTreeMap<String, Cleanup> {
        Box::pin(Cleanup::read(&self.admin.within(NOTE_TIMEOUT), names)).await.unwrap_or_default()
    }

    /// The last write of each topic, in their order. It can be a minute old.
    pub(crate) async fn last_writes(&self, topics: &[Arc<Topic>]) -> Vec<LastWrite> {
        let mut cache = self.shared.last_writes.lock().await;
        if cache.0 < *self.shared.changed.lock() {
            *cache = (Instant::now(), LastWrites::default());
        }

        let wanted = topics.iter().map(|topic| (Arc::clone(&topic.name), topic.partitions.len())).collect();
        Box::pin(cache.1.read(&self.admin.skipping(&self.status.reports.stalled()), wanted)).await;
        topics.iter().map(|topic| cache.1.of(&topic.name)).collect()
    }

    /// A share group's waits. The user may not be allowed to read them, and each denial is a line in the audit log. So an
    /// open page that has found none asks again only after a minute.
    pub(crate) async fn waits(&self, group: &str) -> Option<Waits> {
        let (last, read_at) = self.shared.without_waits.lock().clone();
        if last == group && read_at.elapsed() < Duration::from_mins(1) {
            return None;
        }

        let waits = Box::pin(Waits::of_group(&self.part(), group)).await;
        if waits.is_none() {
            *self.shared.without_waits.lock() = (group.to_owned(), Instant::now());
        }
        waits
    }

    /// The clients of one topic, or of all.
    pub(crate) async fn clients(&self, topic: Option<&str>) -> Result<Arc<clients::Report>> {
        // Each denial is a line in the audit log, so an open page does not repeat it.
        if self.status.is_denied() {
            return Err(PageError::forbidden("The list of clients needs the Describe permission on the cluster."));
        }

        let filter = clients::Filter { topic: topic.map(str::to_owned), ..Default::default() };
        let load = Box::pin(async { Ok(clients::Report::read(&self.part(), &filter).await?) });
        if topic.is_some() { load.await.map(Arc::new) } else { self.cached(&self.shared.clients, load).await }
    }

    /// The offsets of the topics' partitions that have a leader.
    pub(crate) async fn offsets(&self, topics: &[Arc<Topic>], spec: OffsetSpec) -> PerPartition {
        let partitions = topics.iter().flat_map(|topic| {
            let online = topic.partitions.iter().filter(|partition| self.status.is_online(partition));
            online.map(|partition| TopicPartition::new(Arc::clone(&topic.name), partition.index))
        });
        self.list(partitions.collect(), spec).await
    }

    async fn list(&self, partitions: Vec<TopicPartition>, spec: OffsetSpec) -> PerPartition {
        Box::pin(offsets::list(&self.part(), partitions, spec)).await
    }
}

/// Runs a request that a page can do without.
pub(crate) async fn optional<T>(request: impl Future<Output = Result<T, milena_client::Error>>) -> Result<T> {
    let result = tokio::time::timeout(PART_TIMEOUT, Box::pin(request)).await;
    Ok(result.map_err(|_| PageError::timed_out())??)
}

/// The sum over a topic's partitions, unless one is missing.
pub(crate) fn topic_sum(figures: &PerPartition, topic: &Topic) -> Option<i64> {
    let figure = |index| figures.get(&TopicPartition::new(Arc::clone(&topic.name), index));
    topic.partitions.iter().map(|partition| figure(partition.index)).sum()
}

fn read_only_note(report: &Report, name: &str) -> Option<String> {
    let topic = report.topics.get(name)?;
    match (topic.state, &topic.origin) {
        (State::Promoted, _) => None,
        (State::Frozen, _) | (_, None) => Some(format!("Topic {name} is frozen, so its producers wait.")),
        (_, Some(it)) => Some(format!("Topic {name} is read-only until it is promoted in mirror {}.", it.mirror)),
    }
}
