//! The records that consumer, share and Streams groups have in common. These records differ only in their types, so
//! the schemas of consumer groups encode all of them.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::marker::PhantomData;

use milena_protocol::messages::consumer_group_target_assignment_member_value::TopicPartition;
use milena_protocol::messages::{
    ConsumerGroupMemberMetadataKey as MemberKey, ConsumerGroupMetadataKey as GroupKey,
    ConsumerGroupTargetAssignmentMemberValue as TargetValue,
    ConsumerGroupTargetAssignmentMetadataValue as TargetEpochValue,
};
use milena_protocol::{DecodeError, Message};

use super::Groups;
use super::membership::{Partitions, Protocol};
use crate::engine::Replayed;
use crate::records::{Records, decode, versioned};

/// Version of all keys and values.
const VERSION: i16 = 0;

/// The record types of a group type.
pub(super) struct RecordTypes {
    /// The group epoch. Its tombstone deletes the group.
    pub(super) group: i16,
    /// The assignment epoch.
    pub(super) target_epoch: i16,
    /// A member's metadata. Its tombstone removes the member.
    pub(super) member: i16,
    /// A member's target assignment.
    pub(super) target: i16,
    /// A member's epoch and current assignment.
    pub(super) current: i16,
    /// The record that only this group type has.
    pub(super) own: i16,
}

impl RecordTypes {
    pub(super) fn contains(&self, kind: i16) -> bool {
        [self.group, self.target_epoch, self.member, self.target, self.current, self.own].contains(&kind)
    }
}

/// Writes the records of one group.
pub(super) struct GroupWriter<'w, G> {
    pub(super) group: &'w str,
    pub(super) records: &'w mut Records,
    protocol: PhantomData<G>,
}

impl<'w, G: Protocol> GroupWriter<'w, G> {
    pub(super) fn new(group: &'w str, records: &'w mut Records) -> Self {
        Self { group, records, protocol: PhantomData }
    }

    pub(super) fn put<'v>(&mut self, kind: i16, value: &impl Message<'v>) {
        self.records.put_as(kind, &GroupKey { group_id: self.group.into() }, value, VERSION);
    }

    pub(super) fn remove(&mut self, kind: i16) {
        self.records.remove_as(kind, &GroupKey { group_id: self.group.into() });
    }

    pub(super) fn put_for<'v>(&mut self, kind: i16, member: &str, value: &impl Message<'v>) {
        self.records.put_as(kind, &MemberKey { group_id: self.group.into(), member_id: member.into() }, value, VERSION);
    }

    pub(super) fn remove_for(&mut self, kind: i16, member: &str) {
        self.records.remove_as(kind, &MemberKey { group_id: self.group.into(), member_id: member.into() });
    }

    pub(super) fn target_epoch(&mut self, assignment_epoch: i32, assignment_timestamp: i64) {
        self.put(G::RECORDS.target_epoch, &TargetEpochValue { assignment_epoch, assignment_timestamp });
    }

    /// Writes the target assignment of a member of a consumer or share group.
    pub(super) fn target(&mut self, member: &str, partitions: &Partitions) {
        let topics = partitions.iter().map(|(id, all)| TopicPartition { topic_id: *id, partitions: listed(all) });
        self.put_for(G::RECORDS.target, member, &TargetValue { topic_partitions: topics.collect() });
    }

    /// Writes a member's tombstones, in the order that Kafka's replay requires.
    pub(super) fn remove_member(&mut self, member: &str) {
        for kind in [G::RECORDS.current, G::RECORDS.target, G::RECORDS.member] {
            self.remove_for(kind, member);
        }
    }
}

impl Groups {
    /// Replays one of the record types of `G`. Tombstones of unknown groups are ignored.
    pub(super) fn replay_as<G: Protocol>(&mut self, record: &Replayed<'_>) -> Result<(), DecodeError> {
        let types = G::RECORDS;
        let MemberKey { group_id, member_id } = if [types.member, types.target, types.current].contains(&record.kind) {
            decode(record.key, VERSION)?
        } else {
            MemberKey { group_id: decode::<GroupKey<'_>>(record.key, VERSION)?.group_id, member_id: "".into() }
        };

        if record.value.is_none() {
            if record.kind == types.group {
                self.groups.remove::<G>(&group_id);
            }
            return self.groups.replay::<G>(&group_id, &member_id, record);
        }

        // Compaction can leave any record as a group's first, also after offsets that looked like a simple group's.
        let group = self.groups.get_or_replace::<G>(&group_id);
        if record.kind == types.target_epoch
            && let Some(value) = value::<TargetEpochValue>(record)?
        {
            let epochs = group.epochs_mut();
            epochs.target = value.assignment_epoch;
            epochs.target_timestamp = value.assignment_timestamp;
        }
        self.groups.replay::<G>(&group_id, &member_id, record)
    }
}

/// A record's value; `None` for a tombstone.
pub(super) fn value<'a, M: Message<'a>>(record: &Replayed<'a>) -> Result<Option<M>, DecodeError> {
    versioned(record.value)?.map(|(version, value)| decode(value, version)).transpose()
}

/// The value that [`GroupWriter::target`] has written.
pub(super) fn target_value(record: &Replayed<'_>) -> Result<Option<Partitions>, DecodeError> {
    let topic =
        |topic: &TopicPartition<'_>| (topic.topic_id, topic.partitions.iter().copied().collect::<BTreeSet<_>>());
    Ok(value::<TargetValue<'_>>(record)?
        .map(|value| value.topic_partitions.iter().map(topic).collect::<BTreeMap<_, _>>()))
}

/// Partitions as an array of the protocol.
pub(super) fn listed(partitions: &BTreeSet<i32>) -> Cow<'static, [i32]> {
    partitions.iter().copied().collect()
}
