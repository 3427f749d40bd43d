//! Share groups and Streams groups that Apache Kafka has stored in the partition. Their own APIs are not served, but they
//! hold their names: Kafka cannot load a partition in which two groups have the same name.

use std::collections::BTreeSet;
use std::sync::Arc;

use milena_protocol::messages::list_groups_response::ListedGroup;
use milena_protocol::messages::{
    StreamsGroupCurrentMemberAssignmentKey, StreamsGroupMemberMetadataKey, StreamsGroupMetadataKey,
    StreamsGroupTargetAssignmentMemberKey, StreamsGroupTargetAssignmentMetadataKey, StreamsGroupTopologyKey,
};
use milena_protocol::{DecodeError, ErrorCode};

use super::{GroupCx, Groups, Timer};
use crate::engine::Replayed;
use crate::records::{Records, decode};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GroupType {
    Share,
    Streams,
}

/// The meaning of a record's tombstone.
#[derive(Clone, Copy)]
enum Tombstone {
    RemovesGroup,
    RemovesMember,
    /// An assignment or the topology goes; neither is kept in memory.
    Ignored,
}

/// A share group or a Streams group.
#[derive(Debug)]
pub(super) struct OtherGroup {
    group_type: GroupType,
    /// The members that have records.
    members: BTreeSet<String>,
    /// A session timeout has passed since the partition was loaded. Members cannot send heartbeats to this broker, so all
    /// have expired. Their records stay until the group is deleted.
    sessions_expired: bool,
}

impl OtherGroup {
    pub(super) fn is_empty(&self) -> bool {
        self.members.is_empty() || self.sessions_expired
    }

    fn is_share(&self) -> bool {
        self.group_type == GroupType::Share
    }

    /// Whether JoinGroup replaces it by a classic group, as when a Streams application goes back to the classic protocol.
    pub(super) fn yields_to_classic(&self) -> bool {
        !self.is_share() && self.is_empty()
    }

    /// Checks an offset commit. `epoch` is negative for a client that is not a member.
    pub(super) fn may_commit(&self, epoch: i32, is_unnamed_transaction: bool) -> Result<(), ErrorCode> {
        match self.group_type {
            GroupType::Share => Err(ErrorCode::GROUP_ID_NOT_FOUND),
            GroupType::Streams if is_unnamed_transaction || (epoch < 0 && self.is_empty()) => Ok(()),
            GroupType::Streams => Err(ErrorCode::UNKNOWN_MEMBER_ID),
        }
    }

    /// Checks an OffsetFetch.
    pub(super) fn may_fetch(&self, member: Option<&str>, epoch: i32) -> Result<(), ErrorCode> {
        if self.is_share() || (member.is_none() && epoch < 0) { Ok(()) } else { Err(ErrorCode::UNKNOWN_MEMBER_ID) }
    }

    pub(super) fn type_name(&self) -> &'static str {
        if self.is_share() { "share" } else { "streams" }
    }

    pub(super) fn state(&self) -> &'static str {
        if self.is_empty() { "Empty" } else { "Stable" }
    }

    pub(super) fn listed(&self, id: &str) -> ListedGroup<'static> {
        ListedGroup {
            group_id: id.to_owned().into(),
            protocol_type: self.type_name().into(),
            group_state: self.state().into(),
            group_type: self.type_name().into(),
        }
    }

    pub(super) fn loaded(&self, id: &Arc<str>, cx: &mut GroupCx<'_, '_>) {
        if !self.is_empty() {
            let timeout_ms =
                cx.settings().metadata.group_config(id, &format!("{}.session.timeout.ms", self.type_name()));
            cx.set_timer(Timer::OtherSessions(Arc::clone(id)), timeout_ms);
        }
    }

    /// Adds the tombstones of a Streams group, in the order that Kafka's replay requires.
    pub(super) fn remove_streams_group(&self, id: &str, records: &mut Records) {
        assert!(!self.is_share(), "share group {id} has state in another topic and cannot be deleted");
        let group_id = || id.into();
        for member in &self.members {
            let member_id = || member.as_str().into();
            records.remove(&StreamsGroupCurrentMemberAssignmentKey { group_id: group_id(), member_id: member_id() });
            records.remove(&StreamsGroupTargetAssignmentMemberKey { group_id: group_id(), member_id: member_id() });
            records.remove(&StreamsGroupMemberMetadataKey { group_id: group_id(), member_id: member_id() });
        }
        records.remove(&StreamsGroupTargetAssignmentMetadataKey { group_id: group_id() });
        records.remove(&StreamsGroupMetadataKey { group_id: group_id() });
        records.remove(&StreamsGroupTopologyKey { group_id: group_id() });
    }
}

/// The group type of a record type, whether its key has a member id after the group id, and what its tombstone means.
fn classify(record_type: i16) -> Option<(GroupType, bool, Tombstone)> {
    use GroupType::{Share, Streams};
    Some(match record_type {
        10 => (Share, true, Tombstone::RemovesMember),
        11 => (Share, false, Tombstone::RemovesGroup),
        12 | 15 => (Share, false, Tombstone::Ignored),
        13 | 14 => (Share, true, Tombstone::Ignored),
        17 => (Streams, false, Tombstone::RemovesGroup),
        19 => (Streams, true, Tombstone::RemovesMember),
        20 | 23 => (Streams, false, Tombstone::Ignored),
        21 | 22 => (Streams, true, Tombstone::Ignored),
        _ => return None,
    })
}

impl Groups {
    /// Replays a record of a share group or a Streams group, and skips any other. Only keys are read.
    pub(super) fn replay_other(&mut self, record: &Replayed<'_>) -> Result<(), DecodeError> {
        let Some((group_type, has_member, tombstone)) = classify(record.kind) else { return Ok(()) };
        // All keys have one of these two layouts.
        let (id, member) = if has_member {
            let key: StreamsGroupMemberMetadataKey<'_> = decode(record.key, 0)?;
            (key.group_id, Some(key.member_id))
        } else {
            (decode::<StreamsGroupMetadataKey<'_>>(record.key, 0)?.group_id, None)
        };
        let known = self.others.get_mut(&*id).filter(|group| group.group_type == group_type);
        let member = member.map(String::from);
        match (record.value.is_some(), known, tombstone) {
            (true, Some(group), _) => group.members.extend(member),
            // Compaction can leave any record as a group's first, also after offsets that looked like a classic group's.
            (true, None, _) => {
                self.groups.remove(&*id);
                self.consumers.remove(&*id);
                let group = OtherGroup { group_type, members: member.into_iter().collect(), sessions_expired: false };
                self.others.insert(id.into(), group);
            }
            (false, Some(_), Tombstone::RemovesGroup) => drop(self.others.remove(&*id)),
            (false, Some(group), Tombstone::RemovesMember) => drop(group.members.remove(&member.unwrap_or_default())),
            (false, ..) => {}
        }
        Ok(())
    }

    pub(super) fn is_share_group(&self, id: &str) -> bool {
        self.others.get(id).is_some_and(OtherGroup::is_share)
    }

    pub(super) fn expire_other_sessions(&mut self, id: &str) {
        if let Some(group) = self.others.get_mut(id) {
            group.sessions_expired = true;
        }
    }
}
