//! A read-only view of the groups, for metrics.

use milena_protocol::Uuid;

use super::{Groups, ShareGroup};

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

impl Groups {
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
