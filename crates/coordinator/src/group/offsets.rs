//! Committed offsets, and the pending offsets of open transactions.
//!
//! A group's offset for a partition is in one of two states. Only replayed records and markers change it.
//!
//! | state | entered by | OffsetFetch |
//! |---|---|---|
//! | pending | the record of a TxnOffsetCommit | ignores it, or returns UNSTABLE_OFFSET_COMMIT with `require_stable` |
//! | committed | the record of an OffsetCommit, or the commit marker of a pending offset | returns it |
//!
//! A partition can have one committed offset, and one pending offset for each producer. An abort marker removes its
//! producer's pending offsets, and a tombstone removes all offsets of its partition.
//!
//! The order of the records in `__consumer_offsets` decides which commit wins, not the order of the markers:
//!
//! ```text
//! log offset  record                              committed  pending
//! 10          OffsetCommit of 100                 100
//! 11          TxnOffsetCommit of 150, producer 7  100        150
//! 12          OffsetCommit of 120                 120        150
//! 13          commit marker of producer 7         120
//! ```
//!
//! Without the record at 12, the marker would have committed 150.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_ordered::CollectOrdered;
use milena_protocol::Uuid;
use milena_protocol::extended::OffsetCommitValue;
use milena_types::Offset;

use super::Metadata;
use crate::cost::are_few;

/// A committed offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CommittedOffset {
    pub(super) offset: i64,
    /// Epoch of the last consumed record's leader, or -1.
    pub(super) leader_epoch: i32,
    pub(super) metadata: Box<str>,
    /// When the offset was committed, ms since 1970.
    pub(super) commit_timestamp: i64,
    /// The expiry time if the client set one, ms since 1970.
    pub(super) expire_timestamp: Option<i64>,
    /// The topic id, or zero if unknown.
    pub(super) topic_id: Uuid,
    /// Whether a mirror committed the offset.
    pub(super) is_mirrored: bool,
    /// Log offset of the commit record.
    pub(super) record_offset: Offset,
}

impl CommittedOffset {
    pub(super) fn from_record(value: &OffsetCommitValue<'_>, record_offset: Offset) -> Self {
        Self {
            offset: value.offset,
            leader_epoch: value.leader_epoch,
            metadata: value.metadata.as_ref().into(),
            commit_timestamp: value.commit_timestamp,
            expire_timestamp: (value.expire_timestamp != -1).then_some(value.expire_timestamp),
            topic_id: value.topic_id,
            is_mirrored: value.is_copied,
            record_offset,
        }
    }

    /// Whether the topic was deleted, even if a new topic has the same name. Topic ids are never reused, and no event
    /// sees older metadata than an earlier commit did.
    pub(super) fn is_orphan(&self, metadata: &dyn Metadata) -> bool {
        self.topic_id != Uuid::ZERO && !metadata.has(self.topic_id)
    }

    /// Whether the offset has expired. Without an explicit expiry time, it expires `retention_ms` after `since`.
    pub(super) fn is_expired(&self, now_ms: i64, since: i64, retention_ms: i64) -> bool {
        match self.expire_timestamp {
            Some(end) => now_ms >= end,
            None => now_ms.saturating_sub(since) >= retention_ms,
        }
    }
}

/// The offsets of one group, by topic and partition.
pub(super) type GroupOffsets = BTreeMap<Arc<str>, BTreeMap<i32, CommittedOffset>>;

/// A group that has offsets of a topic.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Holder {
    topic: Arc<str>,
    group: Arc<str>,
    /// The producer id, if the offsets are pending.
    producer: Option<i64>,
}

#[derive(Debug, Default)]
struct ByGroup(BTreeMap<Arc<str>, GroupOffsets>);

impl ByGroup {
    fn get(&self, group: &str, topic: &str, partition: i32) -> Option<&CommittedOffset> {
        self.0.get(group)?.get(topic)?.get(&partition)
    }

    /// The index entry of a group's offsets of a topic, if it has any.
    fn holder(&self, group: &str, topic: &str, producer: Option<i64>) -> Option<Holder> {
        let (group, topics) = self.0.get_key_value(group)?;
        let (topic, _) = topics.get_key_value(topic)?;
        Some(Holder { topic: Arc::clone(topic), group: Arc::clone(group), producer })
    }

    fn holders(&self, producer: Option<i64>) -> impl Iterator<Item = Holder> {
        self.0.iter().flat_map(move |(group, topics)| {
            topics.keys().map(move |topic| Holder { topic: Arc::clone(topic), group: Arc::clone(group), producer })
        })
    }

    /// Stores an offset. Returns whether the partition had none.
    fn put(&mut self, group: &str, topic: &str, partition: i32, committed: CommittedOffset) -> bool {
        let topics = entry(&mut self.0, group);
        entry(topics, topic).insert(partition, committed).is_none()
    }

    /// Removes an offset, and returns whether there was one. The topic's last offset takes `holder` out of `index`.
    fn remove(&mut self, holder: &Holder, partition: i32, index: &mut BTreeSet<Holder>) -> bool {
        let Some(topics) = self.0.get_mut(&holder.group) else { return false };
        let Some(partitions) = topics.get_mut(&holder.topic) else { return false };
        let removed = partitions.remove(&partition);

        if partitions.is_empty() {
            topics.remove(&holder.topic);
            index.remove(holder);
        }
        if topics.is_empty() {
            self.0.remove(&holder.group);
        }

        removed.is_some()
    }
}

/// Returns the entry for `name`, allocating the key only if it is new.
fn entry<'m, V: Default>(map: &'m mut BTreeMap<Arc<str>, V>, name: &str) -> &'m mut V {
    if !map.contains_key(name) {
        map.insert(name.into(), V::default());
    }
    map.get_mut(name).expect("it was just inserted")
}

/// The offsets of all groups.
#[derive(Debug, Default)]
pub(super) struct Offsets {
    committed: ByGroup,
    len: usize,
    /// Pending transactional offsets, by producer id.
    pending: BTreeMap<i64, ByGroup>,
    /// For each group, the producers whose open transactions have pending offsets in it.
    open: BTreeMap<Arc<str>, BTreeSet<i64>>,
    /// An index of `committed` and `pending`, whose strings it shares.
    by_topic: BTreeSet<Holder>,
}

impl Offsets {
    /// Number of committed offsets.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, group: &str, topic: &str, partition: i32) -> Option<&CommittedOffset> {
        self.committed.get(group, topic, partition)
    }

    pub(super) fn of_group(&self, group: &str) -> Option<&GroupOffsets> {
        self.committed.0.get(group)
    }

    pub(super) fn put(&mut self, group: &str, topic: &str, partition: i32, committed: CommittedOffset) {
        if self.committed.put(group, topic, partition, committed) {
            self.len += 1;
            if let Some(holder) = self.committed.holder(group, topic, None) {
                self.by_topic.insert(holder);
            }
        }
    }

    pub(super) fn put_pending(
        &mut self,
        producer: i64,
        group: &str,
        topic: &str,
        partition: i32,
        committed: CommittedOffset,
    ) {
        let pending = self.pending.entry(producer).or_default();
        if pending.put(group, topic, partition, committed)
            && let Some(holder) = pending.holder(group, topic, Some(producer))
        {
            self.by_topic.insert(holder);
        }

        entry(&mut self.open, group).insert(producer);
    }

    /// Applies a tombstone, which also removes pending transactional offsets.
    pub(super) fn remove(&mut self, group: &str, topic: &str, partition: i32) {
        let mut holder = Holder { topic: topic.into(), group: group.into(), producer: None };
        if self.committed.remove(&holder, partition, &mut self.by_topic) {
            self.len -= 1;
        }

        // A transaction stays open in the group only while it has other pending offsets there.
        let Some(producers) = self.open.get_mut(group) else { return };
        producers.retain(|producer| {
            let Some(pending) = self.pending.get_mut(producer) else { return false };
            holder.producer = Some(*producer);
            pending.remove(&holder, partition, &mut self.by_topic);
            pending.0.contains_key(group)
        });
        if producers.is_empty() {
            self.open.remove(group);
        }
    }

    /// Applies a transaction marker: commits or discards the producer's pending offsets.
    pub(super) fn end_transaction(&mut self, producer: i64, committed: bool) {
        let Some(pending) = self.pending.remove(&producer) else { return };

        for holder in pending.holders(Some(producer)) {
            self.by_topic.remove(&holder);
        }
        for group in pending.0.keys() {
            if let Some(producers) = self.open.get_mut(group) {
                producers.remove(&producer);
                if producers.is_empty() {
                    self.open.remove(group);
                }
            }
        }

        if !committed {
            return;
        }

        for (group, topics) in pending.0 {
            for (topic, partitions) in topics {
                for (partition, offset) in partitions {
                    // The commit with the highest log offset wins, even if compaction removed the ones in between.
                    let existing = self.get(&group, &topic, partition);
                    if existing.is_none_or(|existing| offset.record_offset > existing.record_offset) {
                        self.put(&group, &topic, partition, offset);
                    }
                }
            }
        }
    }

    /// The committed offsets of each group, and then the pending ones with their producer id.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Option<i64>, &str, &GroupOffsets)> {
        let pending = self.pending.iter().map(|(producer, offsets)| (Some(*producer), offsets));
        let all = [(None, &self.committed)].into_iter().chain(pending);
        all.flat_map(|(producer, groups)| groups.0.iter().map(move |(group, topics)| (producer, &**group, topics)))
    }

    /// Whether an open transaction has offsets of a group.
    pub(super) fn has_open_transaction(&self, group: &str) -> bool {
        self.open.contains_key(group)
    }

    /// Whether a producer's open transaction has few offsets.
    pub(super) fn has_few_pending(&self, producer: i64) -> bool {
        let topics = self.pending.get(&producer).into_iter().flat_map(|groups| groups.0.values()).flatten();
        are_few(topics.map(|(_, partitions)| partitions.len()))
    }

    /// Whether an open transaction has a pending offset for this partition.
    pub(super) fn is_pending(&self, group: &str, topic: &str, partition: i32) -> bool {
        let producers = self.open.get(group).into_iter().flatten();
        let mut pending = producers.filter_map(|producer| self.pending.get(producer));
        pending.any(|offsets| offsets.get(group, topic, partition).is_some())
    }

    /// All partitions for which a group has a committed or pending offset.
    pub(super) fn keys_of_group(&self, group: &str) -> BTreeSet<(&str, i32)> {
        let producers = self.open.get(group).into_iter().flatten();
        let pending = producers.filter_map(|producer| self.pending.get(producer)?.0.get(group));
        let all = self.of_group(group).into_iter().chain(pending);
        all.flat_map(|topics| topics.iter())
            .flat_map(|(topic, partitions)| partitions.keys().map(move |partition| (&**topic, *partition)))
            .collect_set()
    }

    /// Group, topic and partition of all committed and pending offsets of a topic.
    pub(super) fn keys_of_topic(&self, topic: &str) -> impl Iterator<Item = (&str, &str, i32)> {
        let first = Holder { topic: topic.into(), group: Arc::default(), producer: None };
        let holders = self.by_topic.range(first..).take_while(move |holder| *holder.topic == *topic);
        holders.flat_map(|Holder { topic, group, producer }| {
            let offsets = producer.map_or(&self.committed, |producer| &self.pending[&producer]);
            offsets.0[group][topic].keys().map(|partition| (&**group, &**topic, *partition))
        })
    }

    pub(super) fn assert_invariants(&self) {
        let pending = self.pending.iter().flat_map(|(producer, offsets)| offsets.holders(Some(*producer)));
        assert_eq!(self.by_topic, self.committed.holders(None).chain(pending).collect_set(), "the index of offsets");
    }

    /// The groups that have committed or pending offsets.
    pub(super) fn groups(&self) -> BTreeSet<&str> {
        self.committed.0.keys().chain(self.open.keys()).map(|group| &**group).collect_set()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_offsets_of_a_topic_are_found_without_a_scan() {
        let committed = CommittedOffset::from_record(&OffsetCommitValue::default(), Offset(7));
        let mut offsets = Offsets::default();
        offsets.put("g", "t", 0, committed.clone());
        // These bypass the index, so only a scan finds them.
        offsets.committed.put("h", "t", 0, committed.clone());
        offsets.pending.entry(1).or_default().put("i", "t", 0, committed);
        assert_eq!(Vec::from_iter(offsets.keys_of_topic("t")), [("g", "t", 0)]);
    }

    #[test]
    fn the_index_finds_the_offsets_that_a_scan_finds() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut offsets = Offsets::default();
        for step in 0..2000 {
            let committed = CommittedOffset::from_record(&OffsetCommitValue::default(), Offset(step));
            let group = ["", "g", "h"][rng.usize(..3)];
            let topic = ["s", "t", "tt"][rng.usize(..3)];
            match rng.u8(..6) {
                0 => offsets.put(group, topic, rng.i32(0..2), committed),
                1 | 2 => offsets.put_pending(rng.i64(0..3), group, topic, rng.i32(0..2), committed),
                3 => offsets.end_transaction(rng.i64(0..3), rng.bool()),
                _ => offsets.remove(group, topic, rng.i32(0..2)),
            }
            offsets.assert_invariants();
            let keys =
                |group| offsets.keys_of_group(group).into_iter().map(move |(topic, index)| (group, topic, index));
            let scanned: BTreeSet<_> =
                offsets.groups().into_iter().flat_map(keys).filter(|key| key.1 == topic).collect();
            assert_eq!(scanned, offsets.keys_of_topic(topic).collect());
        }
    }

    #[test]
    fn a_transaction_is_open_in_a_group_as_long_as_it_has_offsets_there() {
        let committed = CommittedOffset::from_record(&OffsetCommitValue::default(), Offset(7));
        let mut offsets = Offsets::default();
        let open = |offsets: &Offsets| ["g", "h"].map(|group| offsets.has_open_transaction(group));
        offsets.put_pending(1, "g", "t", 0, committed.clone());
        offsets.put_pending(1, "h", "t", 0, committed.clone());
        offsets.put_pending(2, "h", "t", 0, committed);
        assert_eq!(open(&offsets), [true, true]);
        offsets.remove("g", "t", 0);
        assert_eq!(open(&offsets), [false, true]);
        offsets.end_transaction(1, true);
        assert_eq!((open(&offsets), offsets.len()), ([false, true], 1));
        offsets.end_transaction(2, false);
        assert_eq!((open(&offsets), offsets.len()), ([false, false], 1));
    }
}
