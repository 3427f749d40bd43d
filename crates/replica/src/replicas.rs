//! The hosted partitions, by topic. The metadata determines which ones should exist.

use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use milena_metadata::MAX_NAME_LENGTH;
use milena_metadata::PartitionId;
use milena_protocol::{ErrorCode, Uuid};
use parking_lot::Mutex;
use rpds::HashTrieMapSync;
use rustc_hash::FxBuildHasher;

use crate::activity::Activity;
use crate::event_log::EventLog;
use crate::partition::{Partition, TopicIdentity};

/// A topic, with the state of each of its partitions on this broker.
pub struct HostedTopic {
    /// The topic's name and id.
    pub identity: Arc<TopicIdentity>,
    partitions: Vec<HostedPartition>,
}

/// The state of a partition on this broker.
#[derive(Clone)]
enum HostedPartition {
    /// Unknown, or its log could not be created.
    Unknown,
    /// The partition has no replica on this broker.
    Remote,
    Online(Arc<Partition>),
    /// The partition's log directory has failed.
    Offline,
}

/// The new state of one partition.
struct Change {
    topic: Arc<TopicIdentity>,
    index: i32,
    hosted: HostedPartition,
}

impl HostedTopic {
    /// Looks up a partition; `None` when it does not exist or its directory has failed.
    pub fn partition(&self, index: i32) -> Option<&Arc<Partition>> {
        self.replica(index).ok()
    }

    /// Looks up a partition that this broker leads.
    ///
    /// # Errors
    /// As [`replica`](Self::replica), and NOT_LEADER_OR_FOLLOWER for a follower.
    #[inline]
    pub fn leader(&self, index: i32) -> Result<&Arc<Partition>, ErrorCode> {
        let partition = self.replica(index)?;
        partition.check_leader(None).map(|()| partition)
    }

    /// Looks up this broker's replica of a partition, in any role.
    ///
    /// # Errors
    /// KAFKA_STORAGE_ERROR when its directory has failed, NOT_LEADER_OR_FOLLOWER when only other brokers have one, else
    /// UNKNOWN_TOPIC_OR_PARTITION.
    #[inline]
    pub fn replica(&self, index: i32) -> Result<&Arc<Partition>, ErrorCode> {
        match usize::try_from(index).ok().and_then(|index| self.partitions.get(index)) {
            Some(HostedPartition::Online(partition)) => Ok(partition),
            Some(HostedPartition::Offline) => Err(ErrorCode::KAFKA_STORAGE_ERROR),
            Some(HostedPartition::Remote) => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
            Some(HostedPartition::Unknown) | None => Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        }
    }

    /// All hosted partitions that are online.
    pub fn partitions(&self) -> impl Iterator<Item = &Arc<Partition>> {
        self.partitions.iter().filter_map(|hosted| {
            #[cfg(test)]
            crate::visits::note();
            if let HostedPartition::Online(partition) = hosted { Some(partition) } else { None }
        })
    }
}

/// A snapshot of the hosted topics. Clones share their structure, so a change does not copy the other topics.
#[derive(Default, Clone)]
pub struct Topics {
    /// Clients choose the names, so this map uses a randomly seeded hasher.
    by_name: HashTrieMapSync<String, Arc<HostedTopic>>,
    by_id: HashTrieMapSync<Uuid, Arc<HostedTopic>, FxBuildHasher>,
}

impl Topics {
    /// Looks up a topic by name.
    #[inline]
    pub fn by_name(&self, name: &str) -> Option<&Arc<HostedTopic>> {
        // No topic has a longer name, and hashing it for each requested partition would be slow.
        if name.len() > MAX_NAME_LENGTH { None } else { self.by_name.get(name) }
    }

    /// Looks up a topic by id.
    #[inline]
    pub fn by_id(&self, id: Uuid) -> Option<&Arc<HostedTopic>> {
        self.by_id.get(&id)
    }

    /// All topics, in an order that depends only on their ids.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<HostedTopic>> {
        self.by_id.values()
    }

    /// All partitions of all topics.
    pub fn partitions(&self) -> impl Iterator<Item = &Arc<Partition>> {
        self.iter().flat_map(|topic| topic.partitions())
    }

    fn remove(&mut self, id: Uuid) -> Option<Arc<HostedTopic>> {
        let topic = Arc::clone(self.by_id.get(&id)?);
        self.by_id.remove_mut(&id);
        self.by_name.remove_mut(&topic.identity.name);
        Some(topic)
    }

    /// Adds or replaces partitions of one topic.
    fn put(&mut self, added: &[Change]) {
        let Some(Change { topic: identity, .. }) = added.first() else { return };
        let known = self.by_id.get(&identity.id);
        let identity = Arc::clone(known.map_or(identity, |topic| &topic.identity));

        let mut partitions = known.map_or_else(Vec::new, |topic| topic.partitions.clone());
        for Change { topic, index, hosted } in added {
            debug_assert_eq!(topic.id, identity.id, "partition {index} belongs to another topic");
            let index = *index as usize;
            if partitions.len() <= index {
                partitions.resize(index + 1, HostedPartition::Unknown);
            }
            partitions[index] = hosted.clone();
        }

        let topic = Arc::new(HostedTopic { identity, partitions });
        self.by_name.insert_mut(topic.identity.name.clone(), Arc::clone(&topic));
        self.by_id.insert_mut(topic.identity.id, topic);
    }
}

/// The partitions hosted here.
#[derive(Default)]
pub struct Replicas {
    topics: ArcSwap<Topics>,
    pub(crate) activity: Arc<Activity>,
    /// The partitions that have left `topics`. Few are kept, because each keeps the name of its topic in memory.
    removed: Mutex<EventLog<(Arc<TopicIdentity>, i32), 256>>,
}

/// The partitions that were active at one moment.
pub struct ActivePartitions {
    ids: Vec<PartitionId>,
    topics: Arc<Topics>,
}

impl ActivePartitions {
    /// In the order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Partition>> {
        self.ids.chunk_by(|one, other| one.0 == other.0).flat_map(|ids| {
            let topic = self.topics.by_id(ids[0].0);
            ids.iter().filter_map(move |(_, index)| topic?.partition(*index))
        })
    }
}

/// When a task has last asked for [changes](Replicas::changed_since).
#[derive(Default)]
pub(crate) struct Visit {
    is_repeated: bool,
    rests: usize,
    removals: usize,
}

/// What has happened since a [`Visit`].
pub(crate) struct Changes {
    /// The partitions that were removed or went offline. Some may be back.
    pub removed: Vec<(Arc<TopicIdentity>, i32)>,
    /// The partitions that are new, or whose logs may have changed.
    pub changed: ActivePartitions,
}

impl Replicas {
    /// A snapshot of the current topics.
    #[inline]
    pub fn topics(&self) -> Guard<Arc<Topics>> {
        self.topics.load()
    }

    /// The partitions that a periodic task must visit. The others are idle.
    pub fn active(&self) -> ActivePartitions {
        ActivePartitions { ids: self.activity.active(), topics: self.topics.load_full() }
    }

    /// The changes since the last visit. With `None`, the caller must read all partitions anew.
    pub(crate) fn changed_since(&self, visit: &mut Visit) -> Option<Changes> {
        let is_repeated = std::mem::replace(&mut visit.is_repeated, true);
        let removed = self.removed.lock().since(&mut visit.removals).map(|removed| removed.cloned().collect());
        let ids = self.activity.active_since(&mut visit.rests);

        // The snapshot is taken last, so it has all these changes.
        let changed = ActivePartitions { ids: ids?, topics: self.topics.load_full() };
        is_repeated.then_some(Changes { removed: removed?, changed })
    }

    /// Call when the snapshot without these partitions is stored.
    fn note_removed(&self, partitions: &[Arc<Partition>]) {
        let mut removed = self.removed.lock();
        for partition in partitions {
            removed.push((Arc::clone(&partition.topic), partition.index));
        }
    }

    /// Takes the removed partitions off the list of the active ones.
    pub(crate) fn forget_removed(&self) {
        self.activity
            .retain(|(topic, index)| self.topics().by_id(topic).is_some_and(|it| it.partition(index).is_some()));
    }

    /// Adds partitions. Only the thread that applies metadata calls this.
    pub fn add(&self, added: Vec<Arc<Partition>>) {
        self.put(added.iter().map(|partition| Change {
            topic: Arc::clone(&partition.topic),
            index: partition.index,
            hosted: HostedPartition::Online(Arc::clone(partition)),
        }));

        for partition in &added {
            partition.register(&self.activity);
        }
    }

    /// Adds partitions whose log directory is offline. Only the thread that applies metadata calls this.
    pub fn add_offline(&self, added: impl IntoIterator<Item = (Arc<TopicIdentity>, i32)>) {
        self.put(added.into_iter().map(|(topic, index)| Change { topic, index, hosted: HostedPartition::Offline }));
    }

    /// Adds partitions that have no replica on this broker. Only the thread that applies metadata calls this.
    pub fn add_remote(&self, added: impl IntoIterator<Item = (Arc<TopicIdentity>, i32)>) {
        self.put(added.into_iter().map(|(topic, index)| Change { topic, index, hosted: HostedPartition::Remote }));
    }

    /// Takes the partitions in failed directories offline, retires them and returns them. Only the thread that applies
    /// metadata calls this.
    pub fn take_offline(&self) -> Vec<Arc<Partition>> {
        let failed = |partition: &&Arc<Partition>| partition.directory().is_offline();
        let partitions: Vec<Arc<Partition>> = self.topics().partitions().filter(failed).cloned().collect();
        self.add_offline(partitions.iter().map(|partition| (Arc::clone(&partition.topic), partition.index)));

        for partition in &partitions {
            partition.retire();
        }
        partitions
    }

    fn put(&self, added: impl Iterator<Item = Change>) {
        let mut added: Vec<_> = added.collect();
        if added.is_empty() {
            return;
        }

        // Grouping by topic copies each topic's list of partitions only once.
        added.sort_by_key(|change| change.topic.id);
        let mut topics = Topics::clone(&self.topics.load());
        let replaced = added.iter().filter_map(|change| topics.by_id(change.topic.id)?.partition(change.index));
        let replaced = Vec::from_iter(replaced.cloned());
        for of_topic in added.chunk_by(|one, other| one.topic.id == other.topic.id) {
            topics.put(of_topic);
        }
        self.topics.store(Arc::new(topics));
        self.note_removed(&replaced);
    }

    /// Removes topics, retires their partitions and returns them. Only the thread that applies metadata calls this.
    pub fn remove(&self, ids: impl IntoIterator<Item = Uuid>) -> Vec<Arc<Partition>> {
        let mut topics = Topics::clone(&self.topics.load());
        let removed: Vec<_> = ids.into_iter().filter_map(|id| topics.remove(id)).collect();
        self.topics.store(Arc::new(topics));

        let partitions: Vec<_> = removed.iter().flat_map(|topic| topic.partitions().cloned()).collect();
        self.note_removed(&partitions);
        for partition in &partitions {
            partition.retire();
        }
        partitions
    }
}
