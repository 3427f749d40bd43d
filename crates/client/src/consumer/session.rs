//! The client side of a fetch session (KIP-227). The broker caches the partitions and fetch offsets, so a request
//! carries only changes. This module does no I/O.

use std::sync::Arc;

use milena_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use milena_protocol::messages::{FetchRequest, FetchResponse};
use milena_protocol::{ErrorCode, Uuid};
use rustc_hash::FxHashMap;

use super::partitions::Slot;
use crate::metadata::Topic;

/// The epoch of a request that begins a session.
const FIRST_EPOCH: i32 = 0;
/// The epoch of a request that ends one.
const LAST_EPOCH: i32 = -1;
/// First version of Fetch with topic ids instead of names.
const TOPIC_IDS: i16 = 13;

/// The fetch parameters of a partition.
#[derive(Debug, Clone)]
pub(super) struct FetchTarget {
    pub(super) topic: Arc<Topic>,
    pub(super) partition: i32,
    pub(super) offset: i64,
    pub(super) leader_epoch: i32,
    /// The partition's `position_version` counter when these were set.
    pub(super) position_version: u32,
}

/// A partition that is no longer fetched.
#[derive(Debug)]
struct Forgotten {
    topic: Arc<Topic>,
    partition: i32,
}

#[derive(Debug, Default)]
pub(super) struct Session {
    /// 0 if there is no session.
    id: i32,
    epoch: i32,
    /// The partitions as sent to the broker.
    sent: FxHashMap<Slot, FetchTarget>,
    /// Changes for the next request. `None` removes a partition.
    changes: FxHashMap<Slot, Option<FetchTarget>>,
    forgotten: Vec<Forgotten>,
    /// The slots in `sent`, by topic and partition.
    slots: FxHashMap<Arc<str>, FxHashMap<i32, Slot>>,
    names: FxHashMap<Uuid, Arc<str>>,
}

impl Session {
    /// Adds or updates a partition in the next request.
    pub(super) fn set(&mut self, slot: Slot, target: FetchTarget) {
        self.changes.insert(slot, Some(target));
    }

    /// Removes a partition in the next request.
    pub(super) fn remove(&mut self, slot: Slot) {
        self.changes.insert(slot, None);
    }

    /// The partition's fetch parameters as of the latest request.
    pub(super) fn sent(&self, slot: Slot) -> Option<&FetchTarget> {
        self.sent.get(&slot)
    }

    /// Whether all topic ids are known.
    pub(super) fn has_ids(&self) -> bool {
        let all = self.sent.values().chain(self.changes.values().flatten());
        all.into_iter().all(|target| target.topic.id != Uuid::ZERO)
    }

    /// Whether the next request would fetch any partition.
    pub(super) fn is_requested(&self) -> bool {
        let added = self.changes.values().any(Option::is_some);
        added || self.sent.keys().any(|slot| !self.changes.contains_key(slot))
    }

    /// Applies the pending changes, and passes the resulting request to `build`.
    pub(super) fn request<T>(&mut self, version: i16, max_bytes: i32, build: impl FnOnce(FetchRequest<'_>) -> T) -> T {
        let mut updated: Vec<Slot> = Vec::with_capacity(self.changes.len());
        for (slot, change) in std::mem::take(&mut self.changes) {
            match change {
                Some(target) => {
                    self.update(slot, target, version);
                    updated.push(slot);
                }
                None => self.forget(slot),
            }
        }
        if self.epoch == FIRST_EPOCH {
            self.forgotten.clear();
            updated = self.sent.keys().copied().collect();
        }
        let forgotten = std::mem::take(&mut self.forgotten);
        let topics = by_topic(updated.iter().map(|slot| &self.sent[slot]), version, max_bytes);
        let request = FetchRequest {
            session_id: self.id,
            session_epoch: self.epoch,
            topics,
            forgotten_topics_data: forgotten.iter().map(|forgotten| forgotten_topic(forgotten, version)).collect(),
            ..Default::default()
        };
        build(request)
    }

    fn update(&mut self, slot: Slot, target: FetchTarget, version: i16) {
        let replaced = self.sent.get(&slot).filter(|sent| sent.topic.id != target.topic.id);
        if let Some(old) = replaced {
            self.names.remove(&old.topic.id);
            // Forgetting the old topic by name would also remove its replacement.
            if version >= TOPIC_IDS {
                self.forgotten.push(Forgotten { topic: Arc::clone(&old.topic), partition: old.partition });
            }
        }
        let name = &target.topic.name;
        if !self.slots.contains_key(name) {
            self.slots.insert(Arc::clone(name), FxHashMap::default());
        }
        if let Some(partitions) = self.slots.get_mut(name) {
            partitions.insert(target.partition, slot);
        }
        self.names.insert(target.topic.id, Arc::clone(name));
        self.sent.insert(slot, target);
    }

    fn forget(&mut self, slot: Slot) {
        let Some(FetchTarget { topic, partition, .. }) = self.sent.remove(&slot) else { return };
        if let Some(partitions) = self.slots.get_mut(&topic.name) {
            partitions.remove(&partition);
            if partitions.is_empty() {
                self.slots.remove(&topic.name);
                self.names.remove(&topic.id);
            }
        }
        self.forgotten.push(Forgotten { topic, partition });
    }

    /// Finds the slot of a partition in a response.
    pub(super) fn slot(&self, topic: &str, id: Uuid, partition: i32) -> Option<Slot> {
        let name = if topic.is_empty() { self.names.get(&id)? } else { topic };
        self.slots.get(name)?.get(&partition).copied()
    }

    /// Updates the session from a response. After a top-level error, no partition was processed and the next request is
    /// a full fetch.
    pub(super) fn completed(&mut self, response: &FetchResponse<'_>) -> Result<(), ErrorCode> {
        match ErrorCode(response.error_code) {
            ErrorCode::NONE => {
                self.epoch =
                    if response.session_id == 0 { FIRST_EPOCH } else { self.epoch.checked_add(1).unwrap_or(1) };
                self.id = response.session_id;
                Ok(())
            }
            code => {
                self.epoch = FIRST_EPOCH;
                if code == ErrorCode::FETCH_SESSION_ID_NOT_FOUND {
                    self.id = 0;
                }
                Err(code)
            }
        }
    }

    /// Handles a request that the broker may not have received. The next request replaces the session.
    pub(super) fn failed(&mut self) {
        self.epoch = FIRST_EPOCH;
    }

    /// The request that ends the session, if there is one.
    pub(super) fn end(&mut self) -> Option<FetchRequest<'static>> {
        let id = std::mem::take(&mut self.id);
        self.epoch = FIRST_EPOCH;
        (id != 0).then(|| FetchRequest { session_id: id, session_epoch: LAST_EPOCH, ..Default::default() })
    }
}

/// The topic name and id fields for this request version.
fn named(topic: &Topic, version: i16) -> (&str, Uuid) {
    if version < TOPIC_IDS { (&topic.name, Uuid::ZERO) } else { ("", topic.id) }
}

fn by_topic<'w>(all: impl Iterator<Item = &'w FetchTarget>, version: i16, max_bytes: i32) -> Vec<FetchTopic<'w>> {
    let mut topics: Vec<FetchTopic<'w>> = Vec::new();
    let mut indexes: FxHashMap<(Uuid, &str), usize> = FxHashMap::default();
    for target in all {
        let index = *indexes.entry((target.topic.id, &*target.topic.name)).or_insert_with(|| {
            let (name, topic_id) = named(&target.topic, version);
            topics.push(FetchTopic { topic: name.into(), topic_id, partitions: Vec::new() });
            topics.len() - 1
        });
        topics[index].partitions.push(FetchPartition {
            partition: target.partition,
            current_leader_epoch: target.leader_epoch,
            fetch_offset: target.offset,
            partition_max_bytes: max_bytes,
            ..Default::default()
        });
    }
    topics
}

fn forgotten_topic(forgotten: &Forgotten, version: i16) -> ForgottenTopic<'_> {
    let (name, topic_id) = named(&forgotten.topic, version);
    ForgottenTopic { topic: name.into(), topic_id, partitions: vec![forgotten.partition].into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consumer::partitions::Partitions;
    use crate::topic_partition::TopicPartition;

    /// The topic ids that a request of this version fetches and forgets after a topic's id changes.
    fn request_after_id_change(version: i16) -> (Vec<Uuid>, Vec<Uuid>) {
        let (before, after) = (Uuid::from_bytes([1; 16]), Uuid::from_bytes([2; 16]));
        let slot = Partitions::default().add(TopicPartition::new("t", 0));
        let target = |id| {
            let topic = Arc::new(Topic::of("t", id));
            FetchTarget { topic, partition: 0, offset: 0, leader_epoch: 0, position_version: 0 }
        };
        let mut session = Session::default();
        session.set(slot, target(before));
        session.request(version, 1, |_| ());
        session.completed(&FetchResponse { session_id: 5, ..Default::default() }).unwrap();
        session.set(slot, target(after));
        session.request(version, 1, |request| {
            let fetched = request.topics.iter().map(|topic| topic.topic_id).collect();
            (fetched, request.forgotten_topics_data.iter().map(|topic| topic.topic_id).collect())
        })
    }

    #[test]
    fn a_topic_with_a_new_id_replaces_the_old_one_and_is_not_forgotten_by_name() {
        let (before, after) = (Uuid::from_bytes([1; 16]), Uuid::from_bytes([2; 16]));
        assert_eq!(request_after_id_change(TOPIC_IDS), (vec![after], vec![before]));
        assert_eq!(request_after_id_change(TOPIC_IDS - 1), (vec![Uuid::ZERO], Vec::new()));
    }
}
