//! OffsetFetch: reading a group's committed offsets.

use milena_protocol::ErrorCode;
use milena_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;

use super::api::Reply;
use super::map::Group;
use super::offsets::CommittedOffset;
use super::{GroupCx, Groups, MIRROR_EPOCH, Metadata};
use crate::engine::Ticket;

/// One group's committed offsets, with topics in request order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchedGroup {
    /// The group-level error, such as an unknown member or a stale member epoch.
    pub error: ErrorCode,
    /// Name and partitions of each topic.
    pub topics: Vec<(String, Vec<FetchedOffset>)>,
}

/// A group's committed offset for one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchedOffset {
    /// The partition index.
    pub partition: i32,
    /// The offset, or -1.
    pub offset: i64,
    /// Epoch of the last consumed record's leader, or -1.
    pub leader_epoch: i32,
    /// The metadata that the client committed with the offset.
    pub metadata: String,
    /// UNSTABLE_OFFSET_COMMIT if an open transaction has a pending offset for the partition.
    pub error: ErrorCode,
}

impl FetchedOffset {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.metadata.len()
    }

    fn none(partition: i32, error: ErrorCode) -> Self {
        Self { partition, offset: -1, leader_epoch: -1, metadata: String::new(), error }
    }

    fn some(partition: i32, committed: &CommittedOffset) -> Self {
        Self {
            partition,
            offset: committed.offset,
            leader_epoch: committed.leader_epoch,
            metadata: committed.metadata.clone().into(),
            error: ErrorCode::NONE,
        }
    }
}

impl FetchedGroup {
    /// Memory used by the offsets, bytes.
    pub fn bytes(&self) -> usize {
        self.topics.iter().flat_map(|(_, offsets)| offsets).map(FetchedOffset::bytes).sum()
    }
}

impl Groups {
    /// Handles OffsetFetch for one group.
    pub(super) fn fetch(
        &self,
        ticket: Ticket,
        group: &OffsetFetchRequestGroup<'_>,
        require_stable: bool,
        max_bytes: usize,
        cx: &mut GroupCx<'_, '_>,
    ) {
        if let Err(error) = self.may_fetch(group) {
            return cx.reply(ticket, Reply::Fetch(FetchedGroup { error, topics: Vec::new() }));
        }

        // Offsets are visible from their append, so the response waits until their records are committed.
        match self.fetched(group, require_stable, max_bytes, &*cx.settings().metadata) {
            Some(topics) => {
                cx.reply_when_committed(ticket, Reply::Fetch(FetchedGroup { error: ErrorCode::NONE, topics }));
            }
            None => {
                let rejected = FetchedGroup { error: ErrorCode::INVALID_REQUEST, topics: Vec::new() };
                cx.reply(ticket, Reply::Fetch(rejected));
            }
        }
    }

    /// Checks the sender's membership. Only consumer and Streams groups do so, and only if the request has a member id
    /// or a member epoch.
    fn may_fetch(&self, request: &OffsetFetchRequestGroup<'_>) -> Result<(), ErrorCode> {
        let member = request.member_id.as_deref();
        let epoch = request.member_epoch;
        let is_from_member = member.is_some() || epoch >= 0;

        match self.groups.any(&request.group_id) {
            Some(Group::Consumer(group)) if is_from_member => group.may_fetch(member.unwrap_or_default(), epoch),
            Some(Group::Streams(group)) if is_from_member => group.may_fetch(member.unwrap_or_default(), epoch),
            _ => Ok(()),
        }
    }

    /// Returns the requested offsets in request order, or `None` if they exceed `max_bytes` (a request can repeat a
    /// partition any number of times). Offsets of deleted topics are hidden even if their tombstones are missing.
    fn fetched(
        &self,
        group: &OffsetFetchRequestGroup<'_>,
        require_stable: bool,
        max_bytes: usize,
        metadata: &dyn Metadata,
    ) -> Option<Vec<(String, Vec<FetchedOffset>)>> {
        let id = &*group.group_id;
        let mut bytes_left = max_bytes;
        let mut fetch_within_budget = |topic: &str, partition: i32| {
            let found = if require_stable && self.offsets.is_pending(id, topic, partition) {
                FetchedOffset::none(partition, ErrorCode::UNSTABLE_OFFSET_COMMIT)
            } else {
                match self.offsets.get(id, topic, partition).filter(|committed| !committed.is_orphan(metadata)) {
                    Some(committed) if committed.is_mirrored && group.member_epoch == MIRROR_EPOCH => {
                        FetchedOffset { leader_epoch: MIRROR_EPOCH, ..FetchedOffset::some(partition, committed) }
                    }
                    Some(committed) => FetchedOffset::some(partition, committed),
                    None => FetchedOffset::none(partition, ErrorCode::NONE),
                }
            };
            bytes_left = bytes_left.checked_sub(found.bytes())?;
            Some(found)
        };

        let mut fetched = Vec::new();
        if let Some(topics) = &group.topics {
            for topic in topics {
                let offsets = topic.partition_indexes.iter().map(|index| fetch_within_budget(&topic.name, *index));
                fetched.push((topic.name.to_string(), offsets.collect::<Option<_>>()?));
            }
            return Some(fetched);
        }

        // A null topic list requests all offsets of the group.
        for (topic, partitions) in self.offsets.of_group(id).into_iter().flatten() {
            if partitions.values().all(|committed| committed.is_orphan(metadata)) {
                continue;
            }
            let current = partitions.iter().filter(|(_, committed)| !committed.is_orphan(metadata));
            let offsets = current.map(|(index, _)| fetch_within_budget(topic, *index));
            fetched.push((topic.to_string(), offsets.collect::<Option<_>>()?));
        }
        Some(fetched)
    }
}
