//! The rules that consumer, share and Streams groups have in common (KIP-848). A change bumps the group epoch, the
//! coordinator computes a target assignment for that epoch, and each member moves to it through its heartbeats.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_config::group_key::GroupKey;
use milena_protocol::{DecodeError, ErrorCode, Str, Uuid};

use super::events::Timeout;
use super::map::{Group, GroupType};
use super::record::RecordTypes;
use super::{GroupCx, GroupError, Groups, Metadata, Timer};
use crate::engine::Replayed;

/// Epoch of a member that joins.
pub(super) const JOIN: i32 = 0;
/// Epoch of a member that leaves.
pub(super) const LEAVE: i32 = -1;
/// Epoch of a static member that leaves temporarily.
pub(super) const LEAVE_TEMPORARILY: i32 = -2;
/// Initial group epoch and assignment epoch.
pub const FIRST_EPOCH: i32 = 1;
/// First version of OffsetCommit that supports member epochs.
const FIRST_MEMBER_EPOCH_VERSION: i16 = 9;
/// Maximum length of a client id, bytes. An id that is not valid UTF-8 grows when it is decoded.
const MAX_CLIENT_ID_BYTES: usize = i16::MAX as usize;

/// Partitions by topic.
pub type Partitions = BTreeMap<Uuid, BTreeSet<i32>>;

/// A group type whose assignment the coordinator computes.
pub(super) trait Protocol: GroupType + Default {
    const RECORDS: RecordTypes;
    /// The type's group configs.
    const SESSION_TIMEOUT: GroupKey<i64>;
    const HEARTBEAT_INTERVAL: GroupKey<i64>;
    const ASSIGNMENT_INTERVAL: GroupKey<i64>;

    fn epochs_mut(&mut self) -> &mut Epochs;

    /// Applies a record. `member` is empty unless the record belongs to a member.
    fn replay(&mut self, member: &str, record: &Replayed<'_>) -> Result<(), DecodeError>;

    /// Starts or restarts a member's session timer with the group's configured timeout.
    fn start_session(group: &Arc<str>, member: &Arc<str>, cx: &mut GroupCx<'_, '_>) {
        let timeout_ms = cx.settings().metadata.group_config(group, Self::SESSION_TIMEOUT);
        start_session_of(group, member, timeout_ms, cx);
    }

    fn heartbeat_interval_ms(group: &str, metadata: &dyn Metadata) -> i32 {
        i32::try_from(metadata.group_config(group, Self::HEARTBEAT_INTERVAL)).unwrap_or(i32::MAX)
    }
}

/// The versions of a group and of its target assignment.
#[derive(Debug)]
pub(super) struct Epochs {
    /// The group epoch, which is bumped when the inputs of the assignment change.
    pub(super) group: i32,
    /// Hash of the metadata of the group's topics.
    pub(super) metadata_hash: i64,
    /// The group epoch for which the target assignment was computed.
    pub(super) target: i32,
    /// When the target assignment was computed, ms since 1970, or 0 if never.
    pub(super) target_timestamp: i64,
}

impl Default for Epochs {
    fn default() -> Self {
        Self { group: FIRST_EPOCH, metadata_hash: 0, target: FIRST_EPOCH, target_timestamp: 0 }
    }
}

impl Epochs {
    /// Whether the target assignment is older than `epoch` and the assignment interval has passed. A timestamp in the
    /// future, from another coordinator's clock, delays nothing.
    pub(super) fn is_assignment_due<G: Protocol>(
        &self,
        id: &str,
        epoch: i32,
        metadata: &dyn Metadata,
        now_ms: i64,
    ) -> bool {
        let since = self.target_timestamp;
        let interval = || since..since.saturating_add(metadata.group_config(id, G::ASSIGNMENT_INTERVAL));
        epoch > self.target && (since == 0 || !interval().contains(&now_ms))
    }

    /// The state of a group that has members, given each one's state and epoch.
    pub(super) fn state(&self, mut members: impl Iterator<Item = (MemberState, i32)>) -> &'static str {
        if self.group > self.target {
            "Assigning"
        } else if members.all(|member| member == (MemberState::Stable, self.target)) {
            "Stable"
        } else {
            "Reconciling"
        }
    }
}

/// A member's reconciliation state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum MemberState {
    /// The member owns its target assignment as of its epoch.
    #[default]
    Stable,
    /// The member must revoke partitions or tasks first.
    Unrevoked,
    /// The member waits for partitions or tasks that other members have not released.
    Unreleased,
    /// Written by a release that knows more states.
    Unknown,
}

impl MemberState {
    /// Decodes the state from a record type that numbers the states from `first`.
    pub(super) fn of(number: i8, first: i8) -> Self {
        match number.wrapping_sub(first) {
            0 => Self::Stable,
            1 => Self::Unrevoked,
            2 => Self::Unreleased,
            _ => Self::Unknown,
        }
    }

    /// The inverse of [`of`](Self::of).
    pub(super) fn number(self, first: i8) -> i8 {
        if self == Self::Unknown { i8::MAX } else { first + self as i8 }
    }
}

impl Groups {
    /// Removes a member that has missed a deadline.
    pub(super) fn member_timeout(
        &mut self,
        id: &Arc<str>,
        member: &Arc<str>,
        timeout: Timeout,
        cx: &mut GroupCx<'_, '_>,
    ) {
        self.refresh_consumer_group(id, &*cx.settings().metadata);
        match self.groups.any(id) {
            Some(Group::Consumer(group)) => group.member_timeout(id, member, timeout, cx),
            Some(Group::Share(_)) => self.share_member_timeout(id, member, timeout, cx),
            Some(Group::Streams(_)) => self.streams_member_timeout(id, member, timeout, cx),
            Some(Group::Classic(_)) | None => {}
        }
    }
}

/// Starts or restarts a member's session timer with the given timeout.
pub(super) fn start_session_of(group: &Arc<str>, member: &Arc<str>, timeout_ms: i64, cx: &mut GroupCx<'_, '_>) {
    cx.set_timer(Timer::MemberSession { group: Arc::clone(group), member: Arc::clone(member) }, timeout_ms);
}

/// Cancels all timers of a member.
pub(super) fn cancel_timers(group: &Arc<str>, member: &Arc<str>, cx: &mut GroupCx<'_, '_>) {
    let group = || Arc::clone(group);
    let member = || Arc::clone(member);
    cx.cancel_timer(&Timer::MemberSession { group: group(), member: member() });
    cx.cancel_timer(&Timer::Revocation { group: group(), member: member() });
    cx.cancel_timer(&Timer::ClassicJoin { group: group(), member: member() });
    cx.cancel_timer(&Timer::ClassicSync { group: group(), member: member() });
}

/// Checks a heartbeat's client id, and that none of the named ids is blank.
pub(super) fn check_ids(client_id: &str, ids: &[(&str, Option<&Str<'_>>)]) -> Result<(), GroupError> {
    if client_id.len() > MAX_CLIENT_ID_BYTES {
        return Err(GroupError::invalid("ClientId is too long to be stored."));
    }

    for (name, id) in ids {
        if id.is_some_and(|id| id.trim().is_empty()) {
            return Err(GroupError::invalid(format!("{name} can't be empty.")));
        }
    }
    Ok(())
}

/// Checks that a group of `members` can admit another one.
pub(super) fn check_size<G: Protocol>(members: usize, max_size: usize) -> Result<(), GroupError> {
    if members < max_size {
        return Ok(());
    }
    let full = format!("The {} group has reached its maximum capacity of {max_size} members.", G::NAME);
    Err(GroupError::new(ErrorCode::GROUP_MAX_SIZE_REACHED, full))
}

/// Returns the holder of an instance id if its member id is `id`.
pub(super) fn check_instance<'m, M>(
    holder: Option<(&Arc<str>, &'m M)>,
    id: &str,
    instance: &str,
) -> Result<&'m M, GroupError> {
    match holder {
        None => Err(GroupError::new(ErrorCode::UNKNOWN_MEMBER_ID, format!("Instance id {instance} is unknown."))),
        Some((holder, _)) if **holder != *id => {
            let message = format!("Static member {id} with instance id {instance} was fenced by member {holder}.");
            Err(GroupError::new(ErrorCode::FENCED_INSTANCE_ID, message))
        }
        Some((_, member)) => Ok(member),
    }
}

/// Checks the epoch of a member's commit. An older one is accepted if the member has owned all partitions since then.
///
/// For example, a member in epoch 3 got partition 0 in epoch 2 and partition 2 in epoch 3. A commit with epoch 2
/// succeeds for partition 0 alone, and fails as a whole with STALE_MEMBER_EPOCH if it includes partition 2.
pub(super) fn check_commit_epoch(
    received: i32,
    current: i32,
    version: i16,
    has_owned_all: impl FnOnce() -> bool,
) -> Result<(), ErrorCode> {
    if version < FIRST_MEMBER_EPOCH_VERSION {
        Err(ErrorCode::UNSUPPORTED_VERSION)
    } else if received == current || (received < current && has_owned_all()) {
        Ok(())
    } else {
        Err(ErrorCode::STALE_MEMBER_EPOCH)
    }
}

pub(super) fn unknown_member(group: &str, member: &str) -> GroupError {
    GroupError::new(ErrorCode::UNKNOWN_MEMBER_ID, format!("Member {member} is not a member of group {group}."))
}

pub(super) fn unreleased_instance(instance: &str, holder: &str) -> GroupError {
    GroupError::new(
        ErrorCode::UNRELEASED_INSTANCE_ID,
        format!("Instance id {instance} is still in use by member {holder}."),
    )
}

pub(super) fn fenced_epoch(received: i32, current: i32) -> GroupError {
    let message =
        format!("The member's epoch is {current}, not {received}. It must give up its assignment and rejoin.");
    GroupError::new(ErrorCode::FENCED_MEMBER_EPOCH, message)
}

/// A copy of `text` for a response.
pub(super) fn owned_str(text: impl AsRef<str>) -> Str<'static> {
    text.as_ref().to_owned().into()
}
