//! A read-only view of the groups, for metrics and backups.

use std::collections::BTreeMap;

use milena_ordered::CollectOrdered;
use milena_protocol::Uuid;

use super::{Groups, Metadata, ShareGroup};

/// One group.
pub struct GroupSummary<'g> {
    /// The group id.
    pub id: &'g str,
    /// The type, as in ListGroups.
    pub protocol: &'static str,
    /// The state, as in ListGroups.
    pub state: &'static str,
    /// The number of members.
    pub members: usize,
}

/// The offsets of one group in one topic.
pub struct TopicOffsets<'g> {
    /// The group id.
    pub group: &'g str,
    /// The topic's name.
    pub topic: &'g str,
    /// The producer whose open transaction the offsets belong to, unless they are committed.
    pub producer_id: Option<i64>,
    /// Each offset with its metadata, by partition.
    pub offsets: BTreeMap<i32, (i64, String)>,
}

impl Groups {
    /// All committed offsets, and then the pending ones that a commit would put in their place.
    pub fn all_offsets<'g>(&'g self, metadata: &'g dyn Metadata) -> impl Iterator<Item = TopicOffsets<'g>> {
        self.offsets.iter().flat_map(move |(producer_id, group, topics)| {
            topics.iter().map(move |(topic, partitions)| {
                let current = partitions.iter().filter(|(index, it)| {
                    let committed = self.offsets.get(group, topic, **index);
                    !it.is_orphan(metadata) && committed.is_none_or(|other| other.record_offset <= it.record_offset)
                });
                let offsets = current.map(|(index, it)| (*index, (it.offset, it.metadata.to_string()))).collect_map();
                TopicOffsets { group, topic, producer_id, offsets }
            })
        })
    }

    /// All groups.
    pub fn summaries(&self) -> impl Iterator<Item = GroupSummary<'_>> {
        self.groups.iter().map(|(id, it)| GroupSummary {
            id,
            protocol: it.type_name(),
            state: it.state(),
            members: it.len(),
        })
    }

    /// The partitions in which a share group has state, by topic id.
    pub fn share_partitions(&self, id: &str) -> impl Iterator<Item = (Uuid, Vec<i32>)> {
        let topics = self.groups.get(id).map(ShareGroup::initialized).into_iter().flatten();
        topics.map(|(topic, partitions)| (*topic, partitions.iter().copied().collect()))
    }

    /// A group's committed offsets: each topic with its partitions and their offsets.
    pub fn committed_offsets(&self, id: &str) -> impl Iterator<Item = (&str, Vec<(i32, i64)>)> {
        let topics = self.offsets.of_group(id).into_iter().flatten();
        topics.map(|(topic, offsets)| (&**topic, offsets.iter().map(|(index, it)| (*index, it.offset)).collect()))
    }
}
