//! The subscriptions of a group's members in sum. Replay keeps the counts, so that no request has to visit all members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_protocol::Uuid;

use crate::group::Metadata;
use crate::group::metadata::SubscribedTopics;

/// Subscribed topic names, whether the topics exist or not. Members with equal names share one copy.
pub(super) type Names = Arc<BTreeSet<String>>;

/// A member's change whose records have not been replayed yet. `None` stands for no member.
#[derive(Clone, Copy, Default)]
pub(super) struct Change<'m> {
    pub(super) before: Option<&'m Names>,
    pub(super) after: Option<&'m Names>,
}

#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    /// The number of members that have each subscription.
    members: BTreeMap<Names, usize>,
    /// Counts each key of `members` as one subscription.
    pub(super) topics: SubscribedTopics,
}

impl Subscriptions {
    /// Counts a member, and returns the shared copy of its names.
    pub(super) fn add(&mut self, names: Names) -> Names {
        let entry = self.members.entry(names);
        let names = Arc::clone(entry.key());
        let count = entry.or_default();
        *count += 1;
        if *count == 1 {
            self.topics.add(&*names);
        }
        names
    }

    /// The inverse of [`add`](Self::add).
    pub(super) fn remove(&mut self, names: &Names) {
        let count = self.members.get_mut(names).expect("each member is counted");
        *count -= 1;
        if *count == 0 {
            self.members.remove(names);
            self.topics.remove(&**names);
        }
    }

    /// The part of a change that ends or introduces a subscription.
    fn net<'m>(&self, Change { before, after }: Change<'m>) -> Change<'m> {
        if before == after {
            return Change::default();
        }
        Change {
            before: before.filter(|names| self.members[*names] == 1),
            after: after.filter(|names| !self.members.contains_key(*names)),
        }
    }

    /// The metadata hash after a change.
    pub(super) fn hash(&self, change: Change<'_>, metadata: &dyn Metadata) -> i64 {
        let Change { before, after } = self.net(change);
        let [removed, added] = [before, after].map(|names| names.into_iter().flat_map(|names| &**names));
        self.topics.hash_after(removed, added, metadata)
    }

    /// The ids and partition counts of the existing topics after a change, in the order of their names.
    pub(super) fn existing(&self, change: Change<'_>, metadata: &dyn Metadata) -> Vec<(Uuid, i32)> {
        let Change { before, after } = self.net(change);
        let is_removed = |name| before.is_some_and(|names| names.contains(name));
        let kept = self.topics.iter().filter(|(name, count)| *count > 1 || !is_removed(*name)).map(|(name, _)| name);
        let names = kept.chain(after.into_iter().flat_map(|names| &**names)).collect::<BTreeSet<_>>();
        names.into_iter().filter_map(|name| metadata.partitions(name)).collect()
    }
}
