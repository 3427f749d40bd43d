//! The log lines about groups. Each is logged when the coordinator decides, before its records are committed.

use std::fmt::{self, Arguments, Display};

use milena_protocol::{ErrorCode, Str};

use super::map::GroupType;

/// The deadline that a member missed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Timeout {
    Session,
    Join,
    Sync,
    Revocation,
}

/// The reason that a client gives in JoinGroup or LeaveGroup (KIP-800), displayed as the end of a sentence.
pub(super) struct ClientReason<'r>(pub(super) &'r Option<Str<'r>>);

impl Display for ClientReason<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.as_deref() {
            None | Some("") => Ok(()),
            Some(reason) => write!(f, " (client reason: {reason:.255})"),
        }
    }
}

pub(super) fn classic_rebalance_started(group: &str, generation: i32, reason: Arguments<'_>) {
    tracing::info!(group, protocol = %"classic", generation, %reason, "rebalance started");
}

pub(super) fn classic_rebalance_completed(group: &str, generation: i32, members: usize) {
    tracing::info!(group, protocol = %"classic", generation, members, "rebalance completed");
}

pub(super) fn rebalance_started<G: GroupType>(group: &str, epoch: i32, reason: Arguments<'_>) {
    tracing::info!(group, protocol = %G::NAME, epoch, %reason, "rebalance started");
}

pub(super) fn target_assignment_computed(group: &str, epoch: i32, members: usize) {
    tracing::info!(group, epoch, members, "target assignment computed");
}

pub(super) fn member_left(group: &str, member: &str) {
    tracing::info!(group, member, "member left");
}

pub(super) fn member_expired(group: &str, member: &str, timeout: Timeout) {
    let reason = match timeout {
        Timeout::Session => "no heartbeat within the session timeout",
        Timeout::Join => "no JoinGroup within the rebalance timeout",
        Timeout::Sync => "no SyncGroup within the rebalance timeout",
        Timeout::Revocation => "partitions not revoked within the rebalance timeout",
    };
    tracing::info!(group, member, %reason, "member expired");
}

pub(super) fn offsets_expired(group: &str, partitions: usize) {
    tracing::info!(group, partitions, "committed offsets expired");
}

pub(super) fn group_deleted(group: &str, reason: &str) {
    tracing::info!(group, %reason, "group deleted");
}

pub(super) fn share_state_failed(group: &str, error: ErrorCode) {
    tracing::warn!(group, error = %error.name(), "the share coordinator did not change the group's state");
}
