//! Regex subscriptions. The coordinator resolves each expression to topic names and stores the result in a record.

use std::sync::Arc;

use milena_acl::Caller;
use milena_ordered::CollectOrdered;

use super::member::Member;
use super::{ConsumerGroup, GroupWriter, Metadata, Resolved};
use crate::expression::whole_match;
use crate::group::{After, GroupCx, Groups, events};

/// Minimum interval between resolutions, ms.
const MIN_INTERVAL_MS: i64 = 10_000;

/// Validates an expression.
///
/// # Errors
/// The error message for the client.
pub(super) fn check(expression: &str) -> Result<(), String> {
    whole_match(expression)
        .map(drop)
        .map_err(|error| format!("SubscribedTopicRegex `{expression}` is not a valid regular expression: {error}."))
}

/// Whether the group's expressions need resolving after a heartbeat of `member`, because the expressions or the cluster
/// metadata have changed, or the ACLs may have.
pub(super) fn is_due(
    group: &ConsumerGroup,
    member: &Member,
    gone: &[Arc<str>],
    metadata: &dyn Metadata,
    now_ms: i64,
) -> bool {
    // All expressions are resolved together, so any of them has the time of the last resolution.
    let last = group.regexes.values().next();
    // The minimum interval does not apply if the clock was set back.
    if last.is_some_and(|last| (last.timestamp..=last.timestamp.saturating_add(MIN_INTERVAL_MS)).contains(&now_ms)) {
        return false;
    }

    let expressions = group.members_with(Some(member), gone).map(|member| &member.regex);
    let expressions = expressions.filter(|expression| !expression.is_empty()).collect_set();
    if expressions.is_empty() {
        return false;
    }
    if expressions.len() != group.regexes.len() {
        return true;
    }

    let Some(last) = last else { return true };
    let refresh_interval_ms = metadata.regex_refresh_interval_ms();
    let has_expired = refresh_interval_ms.is_some_and(|ms| now_ms.saturating_sub(last.timestamp) > ms);
    has_expired || group.regexes.values().any(|resolved| resolved.version < metadata.version())
}

impl Groups {
    /// Resolves all expressions of a group, and bumps the group epoch if the matching topics changed.
    pub(super) fn resolve(&mut self, id: &Arc<str>, caller: &Caller, cx: &mut GroupCx<'_, '_>) {
        let Some(group) = self.groups.get::<ConsumerGroup>(id) else { return };
        let metadata = Arc::clone(&cx.settings().metadata);
        let names = metadata.names();
        let mut records = cx.records();
        let mut writer = GroupWriter::new(id, &mut records);

        // This group holds only the new resolutions, so that the hash can be computed before they are replayed.
        let mut resolved = ConsumerGroup::default();
        let mut topics_changed = false;
        let expressions = group.members.values().map(|member| &member.regex).collect_set();
        for expression in expressions.into_iter().filter(|expression| !expression.is_empty()) {
            // Expressions are validated on arrival, but one stored by another release may not compile. It matches
            // nothing.
            let matches = whole_match(expression).ok();
            let matches = |name: &&String| matches.as_ref().is_some_and(|matches| matches(name));
            let topics =
                names.iter().filter(matches).filter(|name| caller.may_describe_topic(name)).cloned().collect_set();

            // An unresolved expression counts as matching no topics.
            topics_changed |= group.regexes.get(expression).map_or(!topics.is_empty(), |known| known.topics != topics);
            let found = Resolved { topics, version: metadata.version(), timestamp: cx.now().wall_ms };
            writer.regex(expression, &found);
            resolved.regexes.insert(expression.clone(), found);
        }

        for gone in group.regexes.keys().filter(|known| !resolved.regexes.contains_key(*known)) {
            writer.remove_regex(gone);
        }

        let hash = resolved.hash_of(group.members.values(), &*metadata);
        if topics_changed || hash != group.epochs.metadata_hash {
            let epoch = group.epochs.group + 1;
            writer.epoch(epoch, hash);
            let reason = format_args!("the topics that match its regular expressions changed");
            events::rebalance_started::<ConsumerGroup>(id, epoch, reason);
        }

        if !records.is_empty() {
            cx.write(records, After::Nothing);
        }
    }
}
