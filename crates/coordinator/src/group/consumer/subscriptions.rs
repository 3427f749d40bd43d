//! The subscriptions of a group's members in sum. Replay keeps the counts, so that no request has to visit all members.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use super::member::{Member, Names};
use super::{Metadata, Resolved};
use crate::group::metadata::SubscribedTopics;

/// The number of members that have each value.
#[derive(Debug, Default, PartialEq, Eq)]
struct Counts<K>(BTreeMap<K, usize>);

impl<K: Ord + Clone> Counts<K> {
    fn of<Q: Ord + ?Sized>(&self, key: &Q) -> usize
    where
        K: Borrow<Q>,
    {
        self.0.get(key).copied().unwrap_or(0)
    }

    /// Returns whether the value is new.
    fn add(&mut self, key: &K) -> bool {
        let count = self.0.entry(key.clone()).or_default();
        *count += 1;
        *count == 1
    }

    /// Returns whether no member has the value any more.
    fn remove(&mut self, key: &K) -> bool {
        let count = self.0.get_mut(key).expect("only a member that was counted is removed");
        *count -= 1;
        *count == 0 && self.0.remove(key).is_some()
    }

    /// The values that no member has after a change, and the value that is new.
    fn changes<'k>(
        &self,
        removed: impl Iterator<Item = &'k K>,
        added: Option<&'k K>,
    ) -> (BTreeSet<&'k K>, Option<&'k K>) {
        let mut removals: BTreeMap<&K, usize> = BTreeMap::new();
        for key in removed.filter(|key| Some(*key) != added) {
            *removals.entry(key).or_default() += 1;
        }

        let unused = removals.into_iter().filter(|(key, removals)| self.of(*key) == *removals);
        (unused.map(|(key, _)| key).collect::<BTreeSet<_>>(), added.filter(|key| self.of(*key) == 0))
    }
}

/// A change of the members whose records have not been replayed yet. An updated member is both removed and added.
#[derive(Clone, Copy, Default)]
pub(super) struct Change<'m> {
    pub(super) removed: &'m [&'m Member],
    pub(super) added: Option<&'m Member>,
}

/// What the members subscribe to, and which assignors and protocols they ask for.
#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    names: Counts<Names>,
    expressions: Counts<String>,
    /// The resolved expressions. All are resolved together.
    resolved: BTreeMap<String, Resolved>,
    /// Counts each of `names`, and each of `expressions` that is resolved, as one subscription.
    topics: SubscribedTopics,
    assignors: Counts<String>,
    classic_members: usize,
    classic_protocols: Counts<String>,
}

impl Subscriptions {
    /// Counts a member. Members with equal topic names get to share one copy of them.
    pub(super) fn add(&mut self, member: &mut Member) {
        if let Some((shared, _)) = self.names.0.get_key_value(&member.names) {
            member.names = Arc::clone(shared);
        }
        if self.names.add(&member.names) {
            self.topics.add(&*member.names);
        }
        if let Some(expression) = member.expression()
            && self.expressions.add(expression)
        {
            self.topics.add(matches(&self.resolved, expression));
        }

        if let Some(assignor) = &member.assignor {
            self.assignors.add(assignor);
        }
        self.classic_members += usize::from(member.classic.is_some());
        for protocol in classic_protocols(member) {
            self.classic_protocols.add(&protocol);
        }
    }

    /// The inverse of [`add`](Self::add).
    pub(super) fn remove(&mut self, member: &Member) {
        if self.names.remove(&member.names) {
            self.topics.remove(&*member.names);
        }
        if let Some(expression) = member.expression()
            && self.expressions.remove(expression)
        {
            self.topics.remove(matches(&self.resolved, expression));
        }

        if let Some(assignor) = &member.assignor {
            self.assignors.remove(assignor);
        }
        self.classic_members -= usize::from(member.classic.is_some());
        for protocol in classic_protocols(member) {
            self.classic_protocols.remove(&protocol);
        }
    }

    /// Replaces or removes the resolution of an expression.
    pub(super) fn set_resolved(&mut self, expression: &str, resolved: Option<Resolved>) {
        if self.has_expression(expression) {
            self.topics.add(resolved.iter().flat_map(|resolved| &resolved.topics));
            self.topics.remove(matches(&self.resolved, expression));
        }

        match resolved {
            Some(resolved) => self.resolved.insert(expression.to_owned(), resolved),
            None => self.resolved.remove(expression),
        };
    }

    pub(super) fn resolved(&self) -> &BTreeMap<String, Resolved> {
        &self.resolved
    }

    /// Notes that no topic that an expression matches has changed up to a metadata version.
    pub(super) fn confirm_resolved(&mut self, version: i64) {
        for resolved in self.resolved.values_mut() {
            resolved.version = resolved.version.max(version);
        }
    }

    /// The members' expressions that sort after `expression`, ascending.
    pub(super) fn expressions_after<'s>(&'s self, expression: &str) -> impl Iterator<Item = &'s String> + use<'s> {
        let range = (Bound::Excluded(expression), Bound::Unbounded);
        self.expressions.0.range::<str, _>(range).map(|(expression, _)| expression)
    }

    pub(super) fn has_expression(&self, expression: &str) -> bool {
        self.expressions.of(expression) > 0
    }

    /// The number of different expressions after a change.
    pub(super) fn expression_count(&self, change: Change<'_>) -> usize {
        let (unused, new) = self.expression_changes(change);
        self.expressions.0.len() - unused.len() + usize::from(new.is_some())
    }

    /// The expressions that a change leaves without a member, and the one that it introduces.
    pub(super) fn expression_changes<'m>(&self, change: Change<'m>) -> (BTreeSet<&'m String>, Option<&'m String>) {
        let removed = change.removed.iter().filter_map(|member| member.expression());
        self.expressions.changes(removed, change.added.and_then(Member::expression))
    }

    /// The topics that a member subscribes to, whether they exist or not. A topic may appear twice.
    pub(super) fn topics_of<'m>(&'m self, member: &'m Member) -> impl Iterator<Item = &'m String> {
        member.names.iter().chain(matches(&self.resolved, &member.regex))
    }

    /// Whether a topic is one of [`topics_of`](Self::topics_of).
    pub(super) fn is_topic_of(&self, member: &Member, topic: &str) -> bool {
        member.names.contains(topic) || self.resolved.get(&member.regex).is_some_and(|it| it.topics.contains(topic))
    }

    /// Whether any member subscribes to a topic.
    pub(super) fn has_topic(&self, topic: &str) -> bool {
        self.topics.contains(topic)
    }

    /// See [`SubscribedTopics::refresh`].
    pub(super) fn refresh(&mut self, metadata: &dyn Metadata) {
        self.topics.refresh(metadata);
    }

    /// The metadata hash after a change.
    pub(super) fn hash(&self, change: Change<'_>, metadata: &dyn Metadata) -> i64 {
        let removed_names = change.removed.iter().map(|member| &member.names);
        let (unused_names, new_names) = self.names.changes(removed_names, change.added.map(|member| &member.names));
        let (unused_expressions, new_expression) = self.expression_changes(change);

        let matches = |expression: &String| matches(&self.resolved, expression);
        let removed = unused_names.into_iter().flat_map(|names| &**names);
        let removed = removed.chain(unused_expressions.into_iter().flat_map(matches));
        let added = new_names.into_iter().flat_map(|names| &**names);
        let added = added.chain(new_expression.into_iter().flat_map(matches));
        self.topics.hash_after(removed, added, metadata)
    }

    /// The metadata hash if `resolved`, which has only expressions of members, replaces all resolutions.
    pub(super) fn hash_with_resolved(&self, resolved: &BTreeMap<String, Resolved>, metadata: &dyn Metadata) -> i64 {
        let removed = self.expressions.0.keys().flat_map(|expression| matches(&self.resolved, expression));
        self.topics.hash_after(removed, resolved.values().flat_map(|resolved| &resolved.topics), metadata)
    }

    /// The assignor that most members prefer after a change, or `None` if no member names one. The last name wins a
    /// tie.
    pub(super) fn assignor<'m>(&'m self, change: Change<'m>) -> Option<&'m str> {
        let mut votes = self.assignors.0.iter().map(|(name, votes)| (name, *votes)).collect::<BTreeMap<_, _>>();
        if let Some(name) = change.added.and_then(|member| member.assignor.as_ref()) {
            *votes.entry(name).or_default() += 1;
        }
        for name in change.removed.iter().filter_map(|member| member.assignor.as_ref()) {
            *votes.entry(name).or_default() -= 1;
        }

        let votes = votes.into_iter().filter(|(_, votes)| *votes > 0);
        votes.max_by_key(|(_, votes)| *votes).map(|(name, _)| name.as_str())
    }

    /// The number of members that use the classic protocol.
    pub(super) fn classic_members(&self) -> usize {
        self.classic_members
    }

    /// Whether all classic-protocol members support an embedded protocol.
    pub(super) fn is_supported_by_all(&self, protocol: &str) -> bool {
        self.classic_protocols.of(protocol) == self.classic_members
    }
}

/// The topics that an expression is resolved to.
fn matches<'r>(
    resolved: &'r BTreeMap<String, Resolved>,
    expression: &str,
) -> impl Iterator<Item = &'r String> + use<'r> {
    resolved.get(expression).into_iter().flat_map(|resolved| &resolved.topics)
}

fn classic_protocols(member: &Member) -> BTreeSet<String> {
    member.classic.iter().flat_map(|classic| classic.protocols.names()).map(str::to_owned).collect()
}
