//! Cached cluster metadata: brokers, topics and leaders. Each update replaces the whole snapshot, so callers may keep
//! one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use milena_protocol::messages::metadata_response::{MetadataResponsePartition, MetadataResponseTopic};
use milena_protocol::messages::{DescribeClusterResponse, MetadataResponse};
use milena_protocol::{ErrorCode, Uuid};
use rustc_hash::FxHashMap;
use tokio::time::Instant;

/// First version of Metadata whose leader epochs can be trusted. Older brokers report stale ones during a reassignment.
const RELIABLE_EPOCHS: i16 = 9;

/// A broker of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Broker {
    /// `node.id`.
    pub id: i32,
    /// The host that clients connect to.
    pub host: String,
    /// The port that clients connect to.
    pub port: u16,
    /// `broker.rack`.
    pub rack: Option<String>,
}

impl Broker {
    /// A broker as a response describes it.
    pub(crate) fn new(id: i32, host: &str, port: i32, rack: Option<&str>) -> Self {
        Self { id, host: host.to_owned(), port: u16::try_from(port).unwrap_or(0), rack: rack.map(str::to_owned) }
    }
}

/// The new leader of a partition, as a Produce or Fetch response names it (KIP-951).
#[derive(Debug)]
pub(crate) struct LeaderHint {
    /// The topic's metadata when the request was sent.
    pub(crate) topic: Arc<Topic>,
    pub(crate) partition: i32,
    pub(crate) leader: i32,
    pub(crate) epoch: i32,
}

impl LeaderHint {
    /// The hint in a partition's response, unless it names no leader that is newer than the one in `topic`.
    pub(crate) fn new(topic: &Arc<Topic>, partition: i32, leader: i32, epoch: i32) -> Option<Self> {
        let is_newer = leader >= 0 && epoch > topic.partition(partition)?.leader_epoch;
        is_newer.then(|| Self { topic: Arc::clone(topic), partition, leader, epoch })
    }
}

/// A partition of a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Partition {
    /// The partition index.
    pub index: i32,
    /// The broker that leads it; `None` while there is none.
    pub leader: Option<i32>,
    /// The leader epoch, or -1 if the broker reports no reliable one.
    pub leader_epoch: i32,
    /// Brokers that have a replica, the preferred leader first.
    pub replicas: Vec<i32>,
    /// The in-sync replicas.
    pub isr: Vec<i32>,
    /// The offline replicas.
    pub offline: Vec<i32>,
}

/// The metadata of an existing topic.
#[derive(Debug)]
pub struct Topic {
    /// The topic name.
    pub name: Arc<str>,
    /// The topic id, or zero if the broker does not report one.
    pub id: Uuid,
    /// Whether it is an internal topic.
    pub is_internal: bool,
    /// The partitions, sorted by index and without gaps.
    pub partitions: Vec<Partition>,
    fetched: Instant,
    used: AtomicBool,
    expired: AtomicBool,
}

impl Topic {
    /// A topic without partitions.
    #[cfg(test)]
    pub(crate) fn of(name: &str, id: Uuid) -> Self {
        let reported = MetadataResponseTopic { topic_id: id, ..Default::default() };
        topic(name, &reported, None, Instant::now())
    }

    /// The broker that leads a partition.
    pub fn leader(&self, partition: i32) -> Option<i32> {
        self.partition(partition)?.leader
    }

    /// Looks up a partition by index.
    pub fn partition(&self, partition: i32) -> Option<&Partition> {
        self.partitions.get(usize::try_from(partition).ok()?)
    }

    /// Marks the topic as stale, because a leader turned out to be wrong or missing.
    #[doc(hidden)]
    pub fn expire(&self) {
        self.expired.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_expired(&self) -> bool {
        self.expired.load(Ordering::Relaxed)
    }

    /// Whether the topic was fetched no earlier than `oldest` and has not been marked stale.
    pub(crate) fn is_fresh(&self, oldest: Option<Instant>) -> bool {
        !self.expired.load(Ordering::Relaxed) && oldest.is_none_or(|oldest| self.fetched >= oldest)
    }
}

/// A snapshot of the cluster's metadata.
#[derive(Debug, Clone, Default)]
pub struct Metadata {
    /// The cluster id, if the broker reported one.
    pub cluster_id: Option<String>,
    /// The node to send controller requests to.
    pub controller: Option<i32>,
    brokers: FxHashMap<i32, Arc<Broker>>,
    topics: FxHashMap<Arc<str>, Arc<Topic>>,
    pub(crate) fetched: Option<Instant>,
}

impl Metadata {
    /// The live brokers, in arbitrary order.
    pub fn brokers(&self) -> impl Iterator<Item = &Arc<Broker>> {
        self.brokers.values()
    }

    /// A broker by its id.
    pub fn broker(&self, id: i32) -> Option<&Arc<Broker>> {
        self.brokers.get(&id)
    }

    /// The cached topics, in arbitrary order.
    pub fn topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics.values()
    }

    /// Looks up a cached topic.
    pub fn topic(&self, name: &str) -> Option<&Arc<Topic>> {
        let topic = self.topics.get(name)?;
        topic.used.store(true, Ordering::Relaxed);
        Some(topic)
    }

    /// The names of the topics that were looked up since they were fetched.
    pub(crate) fn used_topics(&self) -> Vec<Arc<str>> {
        let used = self.topics.values().filter(|topic| topic.used.load(Ordering::Relaxed));
        used.map(|topic| Arc::clone(&topic.name)).collect()
    }

    /// A copy whose broker list is marked stale.
    pub(crate) fn expired(&self) -> Self {
        Self { fetched: None, ..self.clone() }
    }

    /// A copy without brokers and with every topic expired, so that the next request goes to `bootstrap.servers`.
    pub(crate) fn without_brokers(&self) -> Self {
        self.topics.values().for_each(|topic| topic.expire());
        Self { topics: self.topics.clone(), ..Self::default() }
    }

    /// A copy with newer leaders and their endpoints. A changed topic is expired, because a hint has no replicas and no
    /// ISR.
    pub(crate) fn with_leaders(&self, hints: &[LeaderHint], endpoints: &[Broker]) -> Self {
        let mut updated = self.clone();
        updated.brokers.extend(endpoints.iter().map(|broker| (broker.id, Arc::new(broker.clone()))));
        let mut changed = FxHashMap::default();
        for hint in hints {
            let Some(known) = self.topics.get(&hint.topic.name).filter(|known| known.id == hint.topic.id) else {
                continue;
            };
            let topic = changed.entry(&known.name).or_insert_with(|| Topic {
                name: Arc::clone(&known.name),
                partitions: known.partitions.clone(),
                used: AtomicBool::new(true),
                expired: AtomicBool::new(true),
                ..**known
            });
            let partition = usize::try_from(hint.partition).ok().and_then(|index| topic.partitions.get_mut(index));
            if let Some(partition) = partition.filter(|partition| partition.leader_epoch < hint.epoch) {
                (partition.leader, partition.leader_epoch) = (Some(hint.leader), hint.epoch);
            }
        }
        updated.topics.extend(changed.into_iter().map(|(name, topic)| (Arc::clone(name), Arc::new(topic))));
        updated
    }

    /// Builds metadata from a DescribeCluster response that lists controllers.
    pub(crate) fn from_controllers(response: &DescribeClusterResponse<'_>, now: Instant) -> Self {
        let controllers = response.brokers.iter().map(|controller| {
            let id = controller.broker_id;
            (id, Arc::new(Broker::new(id, &controller.host, controller.port, None)))
        });
        Self {
            cluster_id: Some(response.cluster_id.to_string()),
            controller: (response.controller_id >= 0).then_some(response.controller_id),
            brokers: controllers.collect(),
            topics: FxHashMap::default(),
            fetched: Some(now),
        }
    }

    /// Merges a Metadata response into a copy. Topics missing from the response are kept if they were fetched since
    /// `keep_since` or are in use, unless the response covers `all` topics. Topics reported as unknown are removed.
    pub(crate) fn with(
        &self,
        (response, version): (&MetadataResponse<'_>, i16),
        all: bool,
        keep_since: Option<Instant>,
        now: Instant,
    ) -> Self {
        let brokers = response.brokers.iter().map(|broker| {
            (broker.node_id, Arc::new(Broker::new(broker.node_id, &broker.host, broker.port, broker.rack.as_deref())))
        });
        let is_kept =
            |topic: &Topic| topic.used.load(Ordering::Relaxed) || keep_since.is_none_or(|since| topic.fetched >= since);
        let mut topics = if all { FxHashMap::default() } else { self.topics.clone() };
        topics.retain(|_, topic| is_kept(topic));
        topics.reserve(response.topics.len().saturating_sub(topics.len()));
        for reported in &response.topics {
            let Some(name) = reported.name.as_deref() else { continue };
            if reported.error_code == 0 {
                let mut topic = topic(name, reported, self.topics.get(name).map(|topic| &**topic), now);
                if version < RELIABLE_EPOCHS {
                    topic.partitions.iter_mut().for_each(|partition| partition.leader_epoch = -1);
                }
                topics.insert(Arc::clone(&topic.name), Arc::new(topic));
            } else if reported.error_code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.0 {
                topics.remove(name);
            }
        }
        Self {
            cluster_id: response.cluster_id.as_deref().map(str::to_owned),
            controller: (response.controller_id >= 0).then_some(response.controller_id),
            brokers: brokers.collect(),
            topics,
            fetched: Some(now),
        }
    }
}

fn topic(name: &str, reported: &MetadataResponseTopic<'_>, before: Option<&Topic>, now: Instant) -> Topic {
    // Without an id, a lower epoch after an error may be that of a topic that was deleted and created again.
    let before =
        before.filter(|before| before.id == reported.topic_id && (before.id != Uuid::ZERO || !before.is_expired()));
    let mut partitions: Vec<_> = reported.partitions.iter().map(partition).collect();
    partitions.sort_by_key(|partition| partition.index);
    for partition in &mut partitions {
        // Stale metadata from a lagging broker must not replace a newer leader epoch.
        if let Some(newer) = before.and_then(|topic| topic.partition(partition.index))
            && newer.leader_epoch > partition.leader_epoch
            && partition.leader_epoch >= 0
        {
            partition.clone_from(newer);
        }
    }
    // Partitions are looked up by position, so drop any that follow a gap in the indexes.
    let known = (0..).zip(&partitions).take_while(|(index, partition)| *index == partition.index).count();
    partitions.truncate(known);
    Topic {
        name: before.map_or_else(|| name.into(), |before| Arc::clone(&before.name)),
        id: reported.topic_id,
        is_internal: reported.is_internal,
        partitions,
        fetched: now,
        used: AtomicBool::new(false),
        expired: AtomicBool::new(false),
    }
}

fn partition(reported: &MetadataResponsePartition<'_>) -> Partition {
    Partition {
        index: reported.partition_index,
        leader: (reported.leader_id >= 0).then_some(reported.leader_id),
        leader_epoch: reported.leader_epoch,
        replicas: reported.replica_nodes.to_vec(),
        isr: reported.isr_nodes.to_vec(),
        offline: reported.offline_replicas.to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reported(leader: i32, epoch: i32) -> MetadataResponse<'static> {
        let partition = |index| MetadataResponsePartition {
            partition_index: index,
            leader_id: leader,
            leader_epoch: epoch,
            ..Default::default()
        };
        let topic = MetadataResponseTopic {
            name: Some("t".into()),
            partitions: milena_protocol::Structs::Items(vec![partition(1), partition(0), partition(3)]),
            ..Default::default()
        };
        MetadataResponse { topics: vec![topic], ..Default::default() }
    }

    #[test]
    fn an_older_leader_epoch_does_not_replace_a_newer_one() {
        let now = Instant::now();
        let metadata = Metadata::default().with((&reported(1, 5), RELIABLE_EPOCHS), false, None, now);
        let metadata = metadata.with((&reported(2, 4), RELIABLE_EPOCHS), false, None, now);
        assert_eq!(metadata.topic("t").unwrap().leader(0), Some(1));
        let metadata = metadata.with((&reported(-1, 6), RELIABLE_EPOCHS), false, None, now);
        assert_eq!(metadata.topic("t").unwrap().leader(0), None);
    }

    #[test]
    fn an_expired_topic_without_an_id_accepts_a_lower_leader_epoch() {
        let metadata = Metadata::default().with((&reported(1, 5), RELIABLE_EPOCHS), false, None, Instant::now());
        metadata.topic("t").unwrap().expire();
        let metadata = metadata.with((&reported(2, 0), RELIABLE_EPOCHS), false, None, Instant::now());
        assert_eq!(metadata.topic("t").unwrap().leader(0), Some(2));
    }

    #[test]
    fn partitions_are_in_order_and_end_before_a_gap() {
        let metadata = Metadata::default().with((&reported(1, 5), RELIABLE_EPOCHS), false, None, Instant::now());
        let topic = metadata.topic("t").unwrap();
        assert_eq!(topic.partitions.iter().map(|p| p.index).collect::<Vec<_>>(), [0, 1]);
        assert_eq!((topic.leader(-1), topic.leader(2)), (None, None));
    }

    #[test]
    fn a_topic_that_is_gone_is_forgotten() {
        let metadata = Metadata::default().with((&reported(1, 5), RELIABLE_EPOCHS), false, None, Instant::now());
        let mut gone = reported(1, 5);
        gone.topics[0].error_code = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.0;
        assert!(metadata.with((&gone, RELIABLE_EPOCHS), false, None, Instant::now()).topic("t").is_none());
    }

    #[test]
    fn an_old_topic_is_forgotten_unless_it_is_in_use() {
        let (refreshed, later) = (Instant::now(), Instant::now() + std::time::Duration::from_secs(1));
        let metadata = Metadata::default().with((&reported(1, 5), RELIABLE_EPOCHS), false, None, refreshed);
        let none = MetadataResponse::default();
        assert_eq!(metadata.with((&none, RELIABLE_EPOCHS), false, Some(refreshed), later).topics().count(), 1);
        assert_eq!(metadata.with((&none, RELIABLE_EPOCHS), false, Some(later), later).topics().count(), 0);
        assert!(metadata.topic("t").is_some());
        assert_eq!(metadata.with((&none, RELIABLE_EPOCHS), false, Some(later), later).topics().count(), 1);
    }
}
