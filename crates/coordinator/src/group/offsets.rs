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

use milena_protocol::Uuid;
use milena_protocol::messages::OffsetCommitValue;
use milena_types::Offset;

use super::Metadata;
use crate::cost::{are_few, starting_at};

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

/// A group's committed offsets of a topic, or one of its pending offsets.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Holder {
    topic: Arc<str>,
    group: Arc<str>,
    /// The partition and the producer id of a pending offset.
    pending: Option<(i32, i64)>,
}

#[derive(Debug, Default)]
struct ByGroup(BTreeMap<Arc<str>, GroupOffsets>);

impl ByGroup {
    fn get(&self, group: &str, topic: &str, partition: i32) -> Option<&CommittedOffset> {
        self.0.get(group)?.get(topic)?.get(&partition)
    }

    /// The index entry of a group's offsets of a topic, if it has any.
    fn holder(&self, group: &str, topic: &str, pending: Option<(i32, i64)>) -> Option<Holder> {
        let (group, topics) = self.0.get_key_value(group)?;
        let (topic, _) = topics.get_key_value(topic)?;
        Some(Holder { topic: Arc::clone(topic), group: Arc::clone(group), pending })
    }

    /// The index entries of a producer's pending offsets, or with `None` of committed offsets, which repeat.
    fn holders(&self, producer: Option<i64>) -> impl Iterator<Item = Holder> {
        self.0.iter().flat_map(move |(group, topics)| {
            topics.iter().flat_map(move |(topic, partitions)| {
                partitions.keys().map(move |partition| Holder {
                    topic: Arc::clone(topic),
                    group: Arc::clone(group),
                    pending: producer.map(|producer| (*partition, producer)),
                })
            })
        })
    }

    /// Stores an offset. Returns whether the partition had none.
    fn put(&mut self, group: &str, topic: &str, partition: i32, committed: CommittedOffset) -> bool {
        let topics = entry(&mut self.0, group);
        entry(topics, topic).insert(partition, committed).is_none()
    }

    /// Removes an offset, and returns whether there was one. `holder` leaves `index` with its last offset.
    fn remove(&mut self, holder: &Holder, partition: i32, index: &mut BTreeSet<Holder>) -> bool {
        let Some(topics) = self.0.get_mut(&holder.group) else { return false };
        let Some(partitions) = topics.get_mut(&holder.topic) else { return false };
        let removed = partitions.remove(&partition);

        if partitions.is_empty() || holder.pending.is_some() {
            index.remove(holder);
        }
        if partitions.is_empty() {
            topics.remove(&holder.topic);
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

    /// The committed offsets of each group, starting at `group`.
    pub(super) fn starting_at(&self, group: &str) -> impl Iterator<Item = (&Arc<str>, &GroupOffsets)> + use<'_> {
        starting_at(&self.committed.0, group)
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
            && let Some(holder) = pending.holder(group, topic, Some((partition, producer)))
        {
            self.by_topic.insert(holder);
        }

        entry(&mut self.open, group).insert(producer);
    }

    /// Applies a tombstone, which also removes pending transactional offsets.
    pub(super) fn remove(&mut self, group: &str, topic: &str, partition: i32) {
        let mut holder = Holder { topic: topic.into(), group: group.into(), pending: None };
        if self.committed.remove(&holder, partition, &mut self.by_topic) {
            self.len -= 1;
        }

        for producer in self.pending_producers(group, topic, partition).collect::<Vec<_>>() {
            let pending = self.pending.get_mut(&producer).expect("the index has only pending offsets");
            holder.pending = Some((partition, producer));
            pending.remove(&holder, partition, &mut self.by_topic);

            // A transaction stays open in the group only while it has other pending offsets there.
            if !pending.0.contains_key(group) {
                self.close(group, producer);
            }
        }
    }

    /// Notes that a producer has no pending offsets in a group any more.
    fn close(&mut self, group: &str, producer: i64) {
        let Some(producers) = self.open.get_mut(group) else { return };
        producers.remove(&producer);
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
            self.close(group, producer);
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
        self.pending_producers(group, topic, partition).next().is_some()
    }

    /// The producers that have a pending offset for this partition.
    fn pending_producers(&self, group: &str, topic: &str, partition: i32) -> impl Iterator<Item = i64> {
        let holders = self.open.get_key_value(group).into_iter().flat_map(move |(group, _)| {
            let topic = Arc::<str>::from(topic);
            let holder = |producer| Holder {
                topic: Arc::clone(&topic),
                group: Arc::clone(group),
                pending: Some((partition, producer)),
            };
            self.by_topic.range(holder(i64::MIN)..=holder(i64::MAX))
        });
        holders.filter_map(|holder| Some(holder.pending?.1))
    }

    /// All partitions for which a group has a committed or pending offset.
    pub(super) fn keys_of_group(&self, group: &str) -> BTreeSet<(&str, i32)> {
        let producers = self.open.get(group).into_iter().flatten();
        let pending = producers.filter_map(|producer| self.pending.get(producer)?.0.get(group));
        let all = self.of_group(group).into_iter().chain(pending);
        all.flat_map(|topics| topics.iter())
            .flat_map(|(topic, partitions)| partitions.keys().map(move |partition| (&**topic, *partition)))
            .collect()
    }

    /// The groups that have committed or pending offsets of a topic, starting at `from`. Each comes with the log offset
    /// of its newest record for each partition.
    pub(super) fn of_topic<'o>(
        &'o self,
        topic: &str,
        from: &Arc<str>,
    ) -> impl Iterator<Item = (&'o Arc<str>, BTreeMap<i32, Offset>)> + use<'o> {
        let topic = Arc::<str>::from(topic);
        let first = Holder { topic: Arc::clone(&topic), group: Arc::clone(from), pending: None };
        let mut holders = self.by_topic.range(first..).take_while(move |holder| holder.topic == topic).peekable();

        std::iter::from_fn(move || {
            let group = &holders.peek().copied()?.group;
            let mut newest = BTreeMap::new();
            while let Some(Holder { topic, pending, .. }) = holders.next_if(|holder| holder.group == *group) {
                let offsets = match *pending {
                    None => self.committed.0[group][topic].range(..),
                    Some((partition, producer)) => self.pending[&producer].0[group][topic].range(partition..=partition),
                };
                for (partition, offset) in offsets {
                    let newest = newest.entry(*partition).or_insert(offset.record_offset);
                    *newest = offset.record_offset.max(*newest);
                }
            }
            Some((group, newest))
        })
    }

    pub(super) fn assert_invariants(&self) {
        let pending = self.pending.iter().flat_map(|(producer, offsets)| offsets.holders(Some(*producer)));
        assert_eq!(
            self.by_topic,
            self.committed.holders(None).chain(pending).collect::<BTreeSet<_>>(),
            "the index of offsets"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys_of_topic<'o>(offsets: &'o Offsets, topic: &'o str) -> Vec<(&'o str, &'o str, i32)> {
        let groups = offsets.of_topic(topic, &Arc::default());
        groups.flat_map(|(group, newest)| newest.into_keys().map(move |index| (&**group, topic, index))).collect()
    }

    #[test]
    fn the_offsets_of_a_topic_are_found_without_a_scan() {
        let committed = CommittedOffset::from_record(&OffsetCommitValue::default(), Offset(7));
        let mut offsets = Offsets::default();
        offsets.put("g", "t", 0, committed.clone());
        // These bypass the index, so only a scan finds them.
        offsets.committed.put("h", "t", 0, committed.clone());
        offsets.pending.entry(1).or_default().put("i", "t", 0, committed);
        assert_eq!(keys_of_topic(&offsets, "t"), [("g", "t", 0)]);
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
            let scanned: Vec<_> = ["", "g", "h"].into_iter().flat_map(keys).filter(|key| key.1 == topic).collect();
            assert_eq!(scanned, keys_of_topic(&offsets, topic));
            let is_pending = offsets.pending.values().any(|pending| pending.get(group, topic, 0).is_some());
            assert_eq!(offsets.is_pending(group, topic, 0), is_pending);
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
