//! Fetch sessions (KIP-227). The broker caches a client's partitions between requests, so that requests and responses
//! carry only changes. Sessions keep resolved partitions.
//!
//! A partition of a session is in one of two states:
//!
//! | state | meaning |
//! |---|---|
//! | in a [`Slot`] | Each request reads it. The response lists it only if it has records, an error or new offsets. |
//! | parked | It is idle. No request reads it until it changes or a request names it. |
//!
//! # Example
//!
//! 1. A request with epoch 0 names partition A at offset 100 and B at 50. The response lists both, has the records
//!    100 to 104 of A, and returns the id of the new session.
//! 2. The request with epoch 1 names only A, at 105. The session still has B at 50.
//! 3. B gets the record 50. The response lists only B. A slot that had records moves to the back, so that the byte
//!    limit of a response starves no partition.

mod cache;
mod parked;

use std::collections::HashMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use milena_net::spare;
use milena_protocol::{ErrorCode, Uuid, reused};
use parking_lot::Mutex;

use crate::guarded::GuardedTopics;
pub(crate) use cache::FetchSessions;
use milena_replica::partition::{FetchEpochs, Partition, TopicIdentity};
use milena_types::{LeaderEpoch, Offset};
use parked::ParkedSlots;
pub(crate) use parked::Terms;

/// Epoch of a request that begins a session.
pub(crate) const INITIAL_EPOCH: i32 = 0;
/// Epoch of a request that wants no session, or ends one.
pub(crate) const FINAL_EPOCH: i32 = -1;

/// The memory of a fetch without its partitions, with the state of the connection that a session keeps alive.
const BASE_BYTES: usize = 2 << 10;
/// That of a partition: its slot, and its entries in the maps and in the partition's waiters, all with spare capacity.
const PARTITION_BYTES: usize = 2 * size_of::<Slot>() + 192;
/// That of a topic's entry, or of its identity without the name.
const TOPIC_BYTES: usize = 96;

/// How large the partitions of a fetch are.
#[derive(Clone, Copy)]
pub(crate) struct Size {
    /// Their number.
    pub partitions: usize,
    /// Their memory.
    pub bytes: usize,
}

/// One partition that is fetched.
#[derive(Clone)]
pub(crate) struct Slot {
    /// The topic: both name and id if it is known, else only the one that the request gave.
    pub topic: Arc<TopicIdentity>,
    /// The partition index.
    pub index: i32,
    /// The hosted partition, or the error to return for it.
    pub partition: Result<Arc<Partition>, ErrorCode>,
    /// Next offset to fetch.
    pub offset: Offset,
    /// Limit on the bytes returned for this partition.
    pub max_bytes: i32,
    /// Leader epoch that the client knows, or negative.
    pub current_leader_epoch: i32,
    /// Epoch of the last record that the client has, or negative.
    pub last_fetched_epoch: i32,
    /// The high watermark last sent to the client.
    pub sent_high_watermark: i64,
    /// The log start offset last sent to the client.
    pub sent_log_start: i64,
    /// A follower's log start offset.
    pub log_start: Offset,
    /// Why a follower's progress was not recorded.
    pub follower_error: Option<ErrorCode>,
    /// Whether a follower was in the ISR when its progress was recorded.
    pub is_in_sync: bool,
    /// Whether a follower gets no records in this round.
    pub is_throttled: bool,
    /// How many responses in a row had nothing for a consumer, or for a follower in the ISR.
    pub idle_rounds: u8,
    forgotten: bool,
}

impl Slot {
    /// Creates a slot that has not been in a response yet.
    pub(crate) fn new(topic: Arc<TopicIdentity>, index: i32, partition: Result<Arc<Partition>, ErrorCode>) -> Self {
        Self {
            topic,
            index,
            partition,
            offset: Offset::ZERO,
            max_bytes: 0,
            current_leader_epoch: -1,
            last_fetched_epoch: -1,
            sent_high_watermark: -1,
            sent_log_start: -1,
            log_start: Offset(-1),
            follower_error: None,
            is_in_sync: false,
            is_throttled: false,
            idle_rounds: 0,
            forgotten: false,
        }
    }

    /// The epochs that the client has named.
    pub(crate) fn epochs(&self) -> FetchEpochs {
        FetchEpochs {
            current: LeaderEpoch::from_wire(self.current_leader_epoch),
            last_fetched: LeaderEpoch::from_wire(self.last_fetched_epoch),
        }
    }

    /// Counts a response that had nothing for the partition, or starts over.
    #[inline]
    pub(crate) fn count_round(&mut self, is_idle: bool) {
        self.idle_rounds = if is_idle { self.idle_rounds.saturating_add(1) } else { 0 };
    }

    /// Whether the topic or partition is unknown or denied.
    pub(crate) fn is_unknown(&self) -> bool {
        matches!(
            self.partition,
            Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
                | ErrorCode::UNKNOWN_TOPIC_ID
                | ErrorCode::TOPIC_AUTHORIZATION_FAILED)
        )
    }
}

/// Identifies a topic the way the session's requests do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TopicKey {
    /// By topic id.
    Id(Uuid),
    /// By topic name.
    Name(TopicName),
}

/// A topic compared and hashed by name only. An existing topic's name is shared instead of copied.
#[derive(Clone, Debug, Eq)]
pub(crate) struct TopicName(pub Arc<TopicIdentity>);

impl From<&str> for TopicName {
    fn from(name: &str) -> Self {
        Self(Arc::new(TopicIdentity { name: name.to_owned(), id: Uuid::ZERO }))
    }
}

impl PartialEq for TopicName {
    fn eq(&self, other: &Self) -> bool {
        self.0.name == other.0.name
    }
}

impl Hash for TopicKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        // One write is cheaper than the three of a derived hash.
        state.write(match self {
            Self::Id(id) => id.as_bytes(),
            Self::Name(name) => name.0.name.as_bytes(),
        });
    }
}

/// The partitions of a fetch, in the order in which they are served.
#[derive(Default)]
pub(crate) struct FetchPartitions {
    slots: Vec<Slot>,
    /// A topic's name is stored and looked up once for all its partitions. Clients choose the keys, so the maps use
    /// randomly seeded hashers.
    topics: HashMap<TopicKey, FetchedTopic>,
    /// Number of the topic that was added last.
    last_topic: u64,
    /// Each slot's index in `slots`.
    positions: HashMap<SlotKey, usize>,
    /// The number of slots removed from `positions` but still in `slots`.
    forgotten: usize,
    /// Counts the session's incremental requests.
    request: u64,
    /// The partitions that have no slot at present.
    parked: ParkedSlots,
    /// When a follower's progress was last recorded for all slots, on the monotonic clock.
    pub recorded_at: Duration,
}

impl FetchPartitions {
    /// An empty set that reuses the memory of an earlier fetch. Not for a session, which would keep the excess
    /// capacity.
    pub(crate) fn recycled() -> Arc<Mutex<Self>> {
        spare::take().unwrap_or_default()
    }

    /// Clears the partitions and keeps their memory for [`Self::recycled`], unless they are still shared.
    pub(crate) fn recycle(mut partitions: Arc<Mutex<Self>>) {
        let Some(Self { slots, topics, last_topic, positions, forgotten, request, parked: _, recorded_at: _ }) =
            Arc::get_mut(&mut partitions).map(Mutex::get_mut)
        else {
            return;
        };

        slots.clear();
        topics.clear();
        positions.clear();
        *last_topic = 0;
        *forgotten = 0;
        *request = 0;

        let bytes = size_of::<Self>()
            + slots.capacity() * size_of::<Slot>()
            + topics.capacity() * size_of::<(TopicKey, FetchedTopic)>()
            + positions.capacity() * size_of::<(SlotKey, usize)>();
        spare::keep(partitions, bytes);
    }

    /// The partitions of a topic, for adding or updating slots.
    pub(crate) fn topic(&mut self, key: TopicKey) -> TopicSlots<'_> {
        let topic = self.topics.entry(key).or_insert_with(|| {
            self.last_topic += 1;
            FetchedTopic { number: self.last_topic, slots: 0 }
        });
        TopicSlots { topic, slots: &mut self.slots, positions: &mut self.positions, parked: &mut self.parked }
    }

    /// Removes partitions.
    pub(crate) fn forget(&mut self, topics: impl IntoIterator<Item = (TopicKey, impl IntoIterator<Item = i32>)>) {
        for (key, partitions) in topics {
            let Some(topic) = self.topics.get_mut(&key) else { continue };
            for key in partitions.into_iter().map(|index| (topic.number, index)) {
                if let Some(at) = self.positions.remove(&key) {
                    self.slots[at].forgotten = true;
                    self.forgotten += 1;
                    topic.slots -= 1;
                } else if self.parked.take(key).is_some() {
                    topic.slots -= 1;
                }
            }

            if topic.slots == 0 {
                self.topics.remove(&key);
            }
        }

        if self.topics.capacity() > 4 * self.topics.len().max(4) {
            self.topics.shrink_to_fit();
        }
        self.drop_forgotten(0);
    }

    /// The slots that are not parked, in serving order.
    pub(crate) fn slots(&mut self) -> &mut [Slot] {
        &mut self.slots
    }

    /// Counts a new incremental request of the session and returns its number.
    pub(crate) fn begin_request(&mut self) -> u64 {
        self.request += 1;
        self.parked.begin_request();
        self.request
    }

    /// The number of the newest request. An older request's results no longer apply to these slots.
    pub(crate) fn newest_request(&self) -> u64 {
        self.request
    }

    /// The number of partitions, parked or not.
    pub(crate) fn len(&self) -> usize {
        self.slots.len() + self.parked.len()
    }

    /// Their number and their memory.
    pub(crate) fn size(&self) -> Size {
        // The client has chosen the name of an unknown topic, and the topic's key may keep a second copy.
        let unknown = self.slots.iter().filter(|slot| slot.partition.is_err());
        let names: usize = unknown.map(|slot| TOPIC_BYTES + 2 * slot.topic.name.len()).sum();

        let bytes = BASE_BYTES + self.len() * PARTITION_BYTES + self.topics.len() * TOPIC_BYTES + names;
        Size { partitions: self.len(), bytes }
    }

    /// Whether there are no partitions.
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Moves the slots for which `served` is true to the back, so that no partition starves.
    pub(crate) fn rotate(&mut self, served: impl Fn(usize) -> bool) {
        if (0..self.slots.len()).map(&served).is_sorted() {
            return;
        }

        // Both the waiting and the served slots keep their order.
        let mut new_positions = reused!(usize);
        new_positions.resize(self.slots.len(), 0);
        let waiting = (0..self.slots.len()).filter(|&at| !served(at)).count();
        let mut front = 0;
        let mut back = waiting;
        for (at, place) in new_positions.iter_mut().enumerate() {
            let next = if served(at) { &mut back } else { &mut front };
            *place = *next;
            *next += 1;
        }
        self.update_positions(&new_positions);

        // Each swap puts one slot in its final place, so no second vector of slots is needed.
        for at in 0..new_positions.len() {
            while new_positions[at] != at {
                let to = new_positions[at];
                self.slots.swap(at, to);
                new_positions.swap(at, to);
            }
        }
    }

    /// Gives an error to the slots whose topics are now denied.
    pub(crate) fn authorize_again(&mut self, topics: &GuardedTopics<'_>) {
        for slots in self.slots.chunk_by_mut(|slot, next| Arc::ptr_eq(&slot.topic, &next.topic)) {
            if slots.iter().any(|slot| slot.partition.is_ok())
                && let Err(error) = topics.check(&slots[0].topic.name)
            {
                for slot in slots {
                    slot.partition = Err(error);
                }
            }
        }
    }

    fn update_positions(&mut self, new_positions: &[usize]) {
        for at in self.positions.values_mut() {
            *at = new_positions[*at];
        }
    }

    /// Removes the slots that are marked as forgotten, all in one pass.
    fn drop_forgotten(&mut self, min_capacity: usize) {
        if std::mem::take(&mut self.forgotten) == 0 {
            return;
        }

        let mut kept = 0;
        let new_positions = reused!(usize).with(self.slots.iter().map(|slot| {
            kept += usize::from(!slot.forgotten);
            kept.saturating_sub(1)
        }));
        self.update_positions(&new_positions);

        self.slots.retain(|slot| !slot.forgotten);
        self.slots.shrink_to(min_capacity.max(2 * kept));
        self.positions.shrink_to(min_capacity.max(2 * kept));
    }
}

/// A topic with fetched partitions.
struct FetchedTopic {
    /// Identifies the topic in a [`SlotKey`].
    number: u64,
    /// The topic's slot count.
    slots: usize,
}

/// A topic number and a partition index.
type SlotKey = (u64, i32);

/// The partitions of one topic that are fetched.
pub(crate) struct TopicSlots<'p> {
    topic: &'p mut FetchedTopic,
    slots: &'p mut Vec<Slot>,
    positions: &'p mut HashMap<SlotKey, usize>,
    parked: &'p mut ParkedSlots,
}

impl TopicSlots<'_> {
    /// Returns a partition's slot, adding it if it is missing.
    pub(crate) fn entry(&mut self, index: i32, new: impl FnOnce() -> Slot) -> &mut Slot {
        let slots = &mut *self.slots;
        let key = (self.topic.number, index);
        let at = *self.positions.entry(key).or_insert_with(|| {
            if let Some(parked) = self.parked.take(key) {
                slots.push(parked);
            } else {
                self.topic.slots += 1;
                slots.push(new());
            }
            slots.len() - 1
        });
        &mut self.slots[at]
    }
}

#[cfg(test)]
mod tests;
