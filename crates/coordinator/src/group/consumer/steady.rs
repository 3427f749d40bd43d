//! Recognizes a ConsumerGroupHeartbeat that changes nothing, as nearly all do. Its cost does not depend on the number of
//! the group's members or topics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_protocol::Str;

use super::heartbeat::is_full_request;
use super::member::Member;
use super::{Change, ConsumerGroup, Metadata};
use crate::cost::are_few;
use crate::engine::Now;
use crate::group::membership::JOIN;
use crate::group::{ConsumerHeartbeat, GroupSettings, Groups};

impl Groups {
    /// Whether handling a heartbeat with these settings and at this time is a small, bounded amount of work: it writes
    /// no record, computes no hash or assignment, matches no expression, and has a small response.
    pub(in crate::group) fn is_steady(
        &self,
        heartbeat: &ConsumerHeartbeat<'_>,
        settings: &GroupSettings,
        now: Now,
    ) -> bool {
        let request = &heartbeat.request;
        let names = request.subscribed_topic_names.iter().map(Vec::len);
        let owned = request.topic_partitions.iter().flatten().map(|topic| topic.partitions.len());
        if !are_few(names.chain(owned)) {
            return false;
        }

        let Some((_, member)) = self.unchanged_member(heartbeat, &*settings.metadata, now.wall_ms) else {
            return false;
        };
        !is_full_request(request) || are_few(member.assigned.values().map(BTreeMap::len))
    }

    /// Returns the group's id and the sender if the heartbeat changes neither of them.
    pub(super) fn unchanged_member(
        &self,
        heartbeat: &ConsumerHeartbeat<'_>,
        metadata: &dyn Metadata,
        now_ms: i64,
    ) -> Option<(&Arc<str>, &Member)> {
        let request = &heartbeat.request;
        let (id, group) = self.groups.get_key_value::<ConsumerGroup>(&request.group_id)?;
        let member = group.members.get(&*request.member_id)?;

        let holds_instance = |instance: &str| group.static_members.get(instance) == Some(&member.id);
        let is_member_unchanged = request.member_epoch > JOIN
            && request.member_epoch == member.epoch
            && request.instance_id.as_deref().is_none_or(holds_instance)
            && member.is_at_rest(group.epochs.target, request.topic_partitions.as_deref())
            && is_up_to_date(member, heartbeat);
        let is_unchanged = is_member_unchanged
            && group.compared_version == Some(metadata.version())
            && !group.epochs.is_assignment_due::<ConsumerGroup>(id, group.epochs.group, metadata, now_ms)
            && !group.is_resolution_due(Change::default(), metadata, now_ms);
        is_unchanged.then_some((id, member))
    }
}

/// Whether a member has all values that its heartbeat carries. Some clients repeat them in each heartbeat.
fn is_up_to_date(member: &Member, heartbeat: &ConsumerHeartbeat<'_>) -> bool {
    let request = &heartbeat.request;
    let keeps = |sent: &Option<Str<'_>>, known: Option<&str>| sent.is_none() || sent.as_deref() == known;
    let has_names = |sent: &Vec<Str<'_>>| {
        sent.iter().map(|name| &**name).collect::<BTreeSet<_>>().into_iter().eq(member.names.iter().map(String::as_str))
    };

    member.classic.is_none()
        && member.client_id == heartbeat.client_id
        && member.client_host == heartbeat.client_host
        && [-1, member.rebalance_timeout_ms].contains(&request.rebalance_timeout_ms)
        && keeps(&request.instance_id, member.instance.as_deref())
        && keeps(&request.rack_id, member.rack.as_deref())
        && keeps(&request.server_assignor, member.assignor.as_deref())
        && keeps(&request.subscribed_topic_regex, Some(&member.regex))
        && request.subscribed_topic_names.as_ref().is_none_or(has_names)
}
