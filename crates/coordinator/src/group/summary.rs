//! A read-only view of the groups, for metrics and backups.

use std::collections::BTreeMap;
use std::sync::Arc;

use milena_protocol::Uuid;

use super::map::GroupType;
use super::scan::{Cursor, Entry};
use super::{Groups, Metadata, ShareGroup};
use crate::cost::Page;

/// One group.
pub struct GroupSummary {
    /// The type, as in ListGroups.
    pub protocol: &'static str,
    /// The state, as in ListGroups.
    pub state: &'static str,
}

/// A part of one group's progress. The offsets of a group come before the group.
pub enum Progress {
    /// The committed offsets of one topic.
    Offsets {
        /// The group id.
        id: Arc<str>,
        /// The topic's name.
        topic: Arc<str>,
        /// Pairs of partition and offset.
        offsets: Vec<(i32, i64)>,
    },
    /// The group itself.
    Group {
        /// The group id.
        id: Arc<str>,
        /// The number of members.
        members: usize,
        /// The partitions in which a share group has state, by topic id.
        share_partitions: Vec<(Uuid, Vec<i32>)>,
    },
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
                let offsets = current
                    .map(|(index, it)| (*index, (it.offset, it.metadata.to_string())))
                    .collect::<BTreeMap<_, _>>();
                TopicOffsets { group, topic, producer_id, offsets }
            })
        })
    }

    /// The page of groups that starts at the id `from`.
    pub fn summaries(&self, from: &str) -> Page<GroupSummary> {
        self.groups.page(from).filter_map(|(_, it)| Some(GroupSummary { protocol: it.type_name(), state: it.state() }))
    }

    /// The page of the groups' progress that starts at `from`.
    pub fn progress(&self, from: &Cursor) -> Page<Progress, Cursor> {
        self.scan(from).filter_map(|entry| match entry {
            Entry::Offsets { id, topic, partitions } => {
                let offsets = partitions.iter().map(|(index, it)| (*index, it.offset)).collect();
                Some(Progress::Offsets { id: Arc::clone(id), topic: Arc::clone(topic), offsets })
            }
            Entry::Group { id, group } => {
                let topics = ShareGroup::of(group).into_iter().flat_map(ShareGroup::initialized);
                let share_partitions = topics.map(|(topic, all)| (*topic, all.iter().copied().collect())).collect();
                Some(Progress::Group { id: Arc::clone(id), members: group.len(), share_partitions })
            }
        })
    }
}
