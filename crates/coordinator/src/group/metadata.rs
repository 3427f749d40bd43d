//! The groups' view of the cluster metadata, and Kafka's hash of it. A changed hash triggers a new assignment.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;

use milena_config::group_key::GroupKey;
use milena_protocol::Uuid;
use twox_hash::XxHash3_64;

/// The cluster's metadata as groups see it.
pub trait Metadata: Debug + Send + Sync {
    /// A position in the metadata log, which grows whenever a topic is created or deleted, or its [`TopicInfo`]
    /// changes.
    fn version(&self) -> i64;

    /// The names of the topics that have changed since a version, and possibly others. `None` if they are not known.
    fn changed_since(&self, _version: i64) -> Option<Vec<Arc<str>>> {
        None
    }

    /// Looks up a topic by name.
    fn topic(&self, name: &str) -> Option<TopicInfo>;

    /// The id of a topic.
    fn id(&self, name: &str) -> Option<Uuid> {
        self.topic(name).map(|topic| topic.id)
    }

    /// The id of a topic and its number of partitions, without the cost of reading its racks.
    fn partitions(&self, name: &str) -> Option<(Uuid, i32)> {
        self.topic(name).map(|topic| (topic.id, topic.partitions()))
    }

    /// The name of a topic.
    fn name(&self, id: Uuid) -> Option<String>;

    /// Whether a topic exists.
    fn has(&self, id: Uuid) -> bool {
        self.name(id).is_some()
    }

    /// The names of all topics.
    fn names(&self) -> Vec<String>;

    /// The names of the topics that sort after `name`, ascending.
    fn names_after<'n>(&'n self, name: &'n str) -> Box<dyn Iterator<Item = Arc<str>> + 'n> {
        let later = self.names().into_iter().filter(|later| **later > *name).collect::<BTreeSet<_>>();
        Box::new(later.into_iter().map(Arc::from))
    }

    /// How often regex subscriptions are resolved without a change of the topics; `None` if no ACLs apply.
    fn regex_refresh_interval_ms(&self) -> Option<i64> {
        None
    }

    /// The names of the assignors that members may request. The first one is the default.
    fn assignors(&self) -> Vec<String>;

    /// The value of a numeric group config.
    fn group_config(&self, group: &str, key: GroupKey<i64>) -> i64;

    /// The value of a group config that is a string or a list.
    fn group_config_text(&self, group: &str, key: GroupKey<String>) -> String;

    /// Whether Streams groups collect topology descriptions.
    fn stores_topology_descriptions(&self) -> bool {
        false
    }
}

/// A topic as groups see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicInfo {
    /// The topic id.
    pub id: Uuid,
    /// For each partition, the racks of those replicas whose brokers have one.
    pub racks: Vec<Vec<String>>,
}

impl TopicInfo {
    /// The number of partitions.
    pub fn partitions(&self) -> i32 {
        i32::try_from(self.racks.len()).unwrap_or(i32::MAX)
    }

    fn hash(&self, name: &str) -> i64 {
        let mut hashed = vec![0];
        // The id is hashed as two 64-bit numbers, which are little-endian like all others.
        let (most, least) = self.id.as_bytes().split_at(8);
        hashed.extend(most.iter().rev().chain(least.iter().rev()));
        put_text(name, &mut hashed);
        put_int(self.racks.len(), &mut hashed);

        for (partition, racks) in self.racks.iter().enumerate() {
            put_int(partition, &mut hashed);
            let mut racks = racks.clone();
            racks.sort();
            for rack in &racks {
                put_int(rack.encode_utf16().count(), &mut hashed);
                put_text(rack, &mut hashed);
            }
        }

        XxHash3_64::oneshot(&hashed).cast_signed()
    }
}

/// Raises the `version` that something was derived from to the current one, unless a topic that it `uses` has changed.
pub(super) fn skip_unrelated_changes(version: &mut i64, metadata: &dyn Metadata, uses: impl Fn(&str) -> bool) {
    let is_unrelated = |names: Vec<Arc<str>>| !names.iter().any(|name| uses(name));
    if *version < metadata.version() && metadata.changed_since(*version).is_some_and(is_unrelated) {
        *version = metadata.version();
    }
}

/// Kafka's hash of the named topics that exist: the hash of their hashes in name order, or 0 if none exists.
pub(super) fn hash_of<'n>(names: impl IntoIterator<Item = &'n String>, metadata: &dyn Metadata) -> i64 {
    combine(names.into_iter().collect::<BTreeSet<_>>().into_iter().filter_map(|name| topic_hash(name, metadata)))
}

fn topic_hash(name: &str, metadata: &dyn Metadata) -> Option<i64> {
    metadata.topic(name).map(|topic| topic.hash(name))
}

fn combine(topic_hashes: impl Iterator<Item = i64>) -> i64 {
    let hashed: Vec<u8> = topic_hashes.flat_map(i64::to_le_bytes).collect();
    if hashed.is_empty() { 0 } else { XxHash3_64::oneshot(&hashed).cast_signed() }
}

/// The topics that a group subscribes to, whether they exist or not, with a cache of their hashes.
///
/// Replay [adds](Self::add) and [removes](Self::remove) the subscriptions. A handler calls [`refresh`](Self::refresh)
/// before it asks for a hash. Without that call the hash is still right, but it may read every topic.
#[derive(Debug, Default)]
pub(super) struct SubscribedTopics {
    topics: BTreeMap<String, SubscribedTopic>,
    /// The metadata version of the cached hashes.
    version: Option<i64>,
    /// The cached hash of all `topics`.
    hash: Option<i64>,
}

#[derive(Debug, Default)]
struct SubscribedTopic {
    subscriptions: usize,
    hash: TopicHash,
}

#[derive(Debug, Default, Clone, Copy)]
enum TopicHash {
    #[default]
    Unknown,
    /// `None` if the topic does not exist.
    Known(Option<i64>),
}

impl SubscribedTopics {
    /// Counts a subscription to each of the topics.
    pub(super) fn add<'n>(&mut self, names: impl IntoIterator<Item = &'n String>) {
        for name in names {
            if let Some(topic) = self.topics.get_mut(name) {
                topic.subscriptions += 1;
            } else {
                self.topics.insert(name.clone(), SubscribedTopic { subscriptions: 1, hash: TopicHash::Unknown });
                self.hash = None;
            }
        }
    }

    /// The inverse of [`add`](Self::add). To replace a subscription, add the new one first, which keeps the hashes of
    /// the topics that both have.
    pub(super) fn remove<'n>(&mut self, names: impl IntoIterator<Item = &'n String>) {
        for name in names {
            let topic = self.topics.get_mut(name).expect("only a subscription that was added is removed");
            topic.subscriptions -= 1;
            if topic.subscriptions == 0 {
                self.topics.remove(name);
                self.hash = None;
            }
        }
    }

    /// Each topic with its number of subscriptions.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&String, usize)> {
        self.topics.iter().map(|(name, topic)| (name, topic.subscriptions))
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.topics.contains_key(name)
    }

    /// Brings the cache up to date. It reads only the topics that are new to the group or have changed.
    pub(super) fn refresh(&mut self, metadata: &dyn Metadata) {
        if self.version != Some(metadata.version()) {
            self.forget_changed(metadata);
            self.version = Some(metadata.version());
        }
        if self.hash.is_some() {
            return;
        }

        for (name, topic) in &mut self.topics {
            if matches!(topic.hash, TopicHash::Unknown) {
                topic.hash = TopicHash::Known(topic_hash(name, metadata));
            }
        }
        self.hash = Some(self.hash_after([], [], metadata));
    }

    fn forget_changed(&mut self, metadata: &dyn Metadata) {
        let older = self.version.filter(|version| *version < metadata.version());
        let Some(changed) = older.and_then(|version| metadata.changed_since(version)) else {
            for topic in self.topics.values_mut() {
                topic.hash = TopicHash::Unknown;
            }
            self.hash = None;
            return;
        };

        for name in changed {
            if let Some(topic) = self.topics.get_mut(&*name) {
                topic.hash = TopicHash::Unknown;
                self.hash = None;
            }
        }
    }

    /// The value of [`hash_of`] for the topics that remain if subscriptions are `removed` and `added`. It visits the
    /// other topics only if the group gains or loses one.
    pub(super) fn hash_after<'n>(
        &self,
        removed: impl IntoIterator<Item = &'n String>,
        added: impl IntoIterator<Item = &'n String>,
        metadata: &dyn Metadata,
    ) -> i64 {
        let mut counts: BTreeMap<&String, usize> = BTreeMap::new();
        let count_of = |name: &String| self.topics.get(name).map_or(0, |topic| topic.subscriptions);
        for name in added {
            *counts.entry(name).or_insert_with(|| count_of(name)) += 1;
        }
        for name in removed {
            *counts.entry(name).or_insert_with(|| count_of(name)) -= 1;
        }

        let is_current = self.version == Some(metadata.version());
        let has_same_topics = counts.iter().all(|(name, count)| (*count > 0) == self.contains(name));
        if let Some(hash) = self.hash.filter(|_| is_current && has_same_topics) {
            return hash;
        }

        let untouched = self.topics.keys().filter(|name| !counts.contains_key(name));
        let touched = counts.iter().filter(|(_, count)| **count > 0).map(|(name, _)| *name);
        let hashes = untouched.chain(touched).collect::<BTreeSet<_>>().into_iter().filter_map(|name| {
            match self.topics.get(name).map(|topic| topic.hash) {
                Some(TopicHash::Known(hash)) if is_current => hash,
                _ => topic_hash(name, metadata),
            }
        });
        combine(hashes)
    }
}

/// Appends a string as UTF-16, followed by its length.
fn put_text(text: &str, hashed: &mut Vec<u8>) {
    hashed.extend(text.encode_utf16().flat_map(u16::to_le_bytes));
    put_int(text.encode_utf16().count(), hashed);
}

fn put_int(number: usize, hashed: &mut Vec<u8>) {
    hashed.extend(i32::try_from(number).unwrap_or(i32::MAX).to_le_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    struct One(TopicInfo);

    impl Metadata for One {
        fn version(&self) -> i64 {
            0
        }
        fn topic(&self, name: &str) -> Option<TopicInfo> {
            (name == "foo").then(|| self.0.clone())
        }
        fn name(&self, _: Uuid) -> Option<String> {
            None
        }
        fn names(&self) -> Vec<String> {
            Vec::new()
        }
        fn assignors(&self) -> Vec<String> {
            Vec::new()
        }
        fn group_config_text(&self, _: &str, _: GroupKey<String>) -> String {
            String::new()
        }
        fn group_config(&self, _: &str, _: GroupKey<i64>) -> i64 {
            0
        }
    }

    #[test]
    fn hashes_are_kafkas() {
        let id = Uuid::from_bytes([1, 2, 3, 4, 5, 6, 7, 8, 0x11, 0x12, 0x13, 0x14, 0x15, 0x16, 0x17, 0x18]);
        let topic = TopicInfo { id, racks: vec![vec![], vec!["b".to_owned(), "a".to_owned()]] };
        // Expected values computed with Apache Kafka 4.4.0's own Utils.
        assert_eq!(topic.hash("foo"), -1_822_430_442_748_016_056);
        let names = ["foo".to_owned(), "gone".to_owned()];
        assert_eq!(hash_of(&names, &One(topic.clone())), 7_146_553_049_621_818_925);
        assert_eq!(hash_of(&names[1..], &One(topic)), 0);
    }
}
