//! A consumer group: the coordinator computes the target assignment, and members reconcile to it through heartbeats.
//!
//! | group state | meaning |
//! |---|---|
//! | Empty | the group has no members |
//! | Assigning | the group epoch was bumped, and the target assignment for it has not been computed yet |
//! | Reconciling | a member has not reached the target assignment |
//! | Stable | every member is in the assignment epoch and owns its target |
//!
//! Each member has its own `MemberState`, because a partition moves only after its previous owner has revoked it
//! (KIP-848). For example, A owns all four partitions of a topic in epoch 2. B joins, which bumps the group epoch to
//! 3, with the targets 0 and 1 for A, and 2 and 3 for B:
//!
//! ```text
//! heartbeat             sender's state  epoch  assigned  revoking
//! B joins               Unreleased      3      none
//! A reports 0, 1, 2, 3  Unrevoked       2      0, 1      2, 3
//! A reports 0, 1        Stable          3      0, 1
//! B reports none        Stable          3      2, 3
//! ```
//!
//! A can still commit offsets for 2 and 3 while it revokes them. It is removed from the group if it does not confirm
//! the revocation within its rebalance timeout.
//!
//! | module | contents |
//! |---|---|
//! | `assign` | the assignors |
//! | `member` | a member, and its reconciliation to the target assignment |
//! | `subscriptions` | the members' subscriptions in sum, and the metadata hash |
//! | `record` | writing and replaying the group's records |
//! | `step` | the effect of one request on its member and the group |
//! | `heartbeat`, `steady` | ConsumerGroupHeartbeat; one that changes nothing |
//! | `regex` | regex subscriptions |
//! | `classic`, `embedded` | classic-protocol members; their embedded consumer protocol |
//! | `migrate` | upgrade from and downgrade to a classic group |
//! | `leave` | members that leave or time out |
//! | `cost` | the other requests that are cheap |
//! | `describe` | ConsumerGroupDescribe |

mod assign;
mod classic;
mod cost;
mod describe;
mod embedded;
mod heartbeat;
mod leave;
mod member;
mod migrate;
mod record;
mod regex;
mod steady;
mod step;
mod subscriptions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_protocol::messages::OffsetCommitRequest;
use milena_protocol::{ErrorCode, Uuid};

use super::membership::{Epochs, MemberState, Partitions, Protocol, check_commit_epoch};
use super::{GroupCx, Groups, Metadata, Timer, metadata};
pub use classic::Joined;
pub use heartbeat::PendingHeartbeat;
use member::Member;
pub use migrate::Downgraded;
use regex::Resolution;
use subscriptions::{Change, Subscriptions};

type GroupWriter<'w> = super::record::GroupWriter<'w, ConsumerGroup>;

/// The topics that a regular expression resolved to.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Resolved {
    topics: BTreeSet<String>,
    /// The metadata version up to which `topics` is known to be valid.
    version: i64,
    /// When the expression was resolved, ms since 1970.
    timestamp: i64,
}

/// A consumer group.
#[derive(Debug, Default)]
pub(super) struct ConsumerGroup {
    epochs: Epochs,
    /// The target assignment of each member.
    targets: BTreeMap<Arc<str>, Partitions>,
    members: BTreeMap<Arc<str>, Member>,
    /// Member ids of static members, by instance id.
    static_members: BTreeMap<String, Arc<str>>,
    /// The owner of each partition, including partitions pending revocation.
    owners: BTreeMap<(Uuid, i32), Arc<str>>,
    subscriptions: Subscriptions,
    /// The resolution of the regular expressions that is in progress.
    resolution: Option<Box<Resolution>>,
    /// Version of the metadata that the hash was last compared with.
    compared_version: Option<i64>,
}

impl ConsumerGroup {
    pub(super) fn len(&self) -> usize {
        self.members.len()
    }

    /// Whether the group has no members.
    pub(super) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Kafka's name for the group's state.
    pub(super) fn state(&self) -> &'static str {
        if self.members.is_empty() {
            "Empty"
        } else {
            self.epochs.state(self.members.values().map(|member| (member.state, member.epoch)))
        }
    }

    /// Looks up a static member by instance id.
    fn static_member(&self, instance: &str) -> Option<&Member> {
        self.static_members.get(instance).and_then(|id| self.members.get(id))
    }

    fn member_or_new(&mut self, id: &str) -> &mut Member {
        if !self.members.contains_key(id) {
            self.insert(Member::new(id.into()));
        }
        self.members.get_mut(id).expect("it was just inserted")
    }

    /// Removes a member's partitions from `owners`.
    fn release(&mut self, id: &str) {
        let Some(member) = self.members.get(id) else { return };
        for (topic, partitions) in member.assigned.iter().chain(&member.revoking) {
            for partition in partitions.keys() {
                if self.owners.get(&(*topic, *partition)) == Some(&member.id) {
                    self.owners.remove(&(*topic, *partition));
                }
            }
        }
    }

    /// Adds a member's partitions to `owners`.
    fn claim(&mut self, id: &str) {
        let Some(member) = self.members.get(id) else { return };
        for (topic, partitions) in member.assigned.iter().chain(&member.revoking) {
            for partition in partitions.keys() {
                self.owners.insert((*topic, *partition), Arc::clone(&member.id));
            }
        }
    }

    /// Adds or replaces a member, without a change of `owners`.
    fn insert(&mut self, mut member: Member) {
        if let Some(instance) = &member.instance {
            self.static_members.insert(instance.clone(), Arc::clone(&member.id));
        }

        self.subscriptions.add(&mut member);
        if let Some(replaced) = self.members.insert(Arc::clone(&member.id), member) {
            self.subscriptions.remove(&replaced);
        }
    }

    /// Iterates over the members after a change, by id.
    fn members_after<'m>(&'m self, change: Change<'m>) -> impl Iterator<Item = &'m Member> {
        let mut members = self.members.iter().collect::<BTreeMap<_, _>>();
        for removed in change.removed {
            members.remove(&removed.id);
        }
        members.extend(change.added.map(|added| (&added.id, added)));
        members.into_values()
    }

    /// Whether any member subscribes to a topic.
    pub(super) fn is_subscribed_to(&self, topic: &str) -> bool {
        self.subscriptions.has_topic(topic)
    }

    /// The name of the group's assignor after a change.
    fn assignor(&self, change: Change<'_>, metadata: &dyn Metadata) -> String {
        match self.subscriptions.assignor(change) {
            Some(preferred) => preferred.to_owned(),
            None => metadata.assignors().into_iter().next().unwrap_or_default(),
        }
    }

    /// Checks a member's commit.
    ///
    /// # Errors
    /// UNKNOWN_MEMBER_ID, ILLEGAL_GENERATION, UNSUPPORTED_VERSION or STALE_MEMBER_EPOCH.
    pub(super) fn may_commit(&self, request: &OffsetCommitRequest<'_>, version: i16) -> Result<(), ErrorCode> {
        let member = self.members.get(&*request.member_id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        let epoch = request.generation_id_or_member_epoch;

        // A classic-protocol member sends its member epoch as the generation.
        if member.classic.is_some() {
            return if member.epoch == epoch { Ok(()) } else { Err(ErrorCode::ILLEGAL_GENERATION) };
        }

        // Partitions pending revocation count as owned, so that the member can commit before it releases them.
        let has_owned = |topic, partition| {
            let since =
                [&member.assigned, &member.revoking].into_iter().find_map(|owned| owned.get(&topic)?.get(&partition));
            since.is_some_and(|since| *since <= epoch)
        };
        check_commit_epoch(epoch, member.epoch, version, || {
            request
                .topics
                .iter()
                .all(|topic| topic.partitions.iter().all(|it| has_owned(topic.topic_id, it.partition_index)))
        })
    }

    /// Checks that a member may fetch offsets.
    ///
    /// # Errors
    /// UNKNOWN_MEMBER_ID, ILLEGAL_GENERATION or STALE_MEMBER_EPOCH.
    pub(super) fn may_fetch(&self, member: &str, epoch: i32) -> Result<(), ErrorCode> {
        let known = self.members.get(member).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        if known.epoch == epoch {
            Ok(())
        } else if known.classic.is_some() {
            Err(ErrorCode::ILLEGAL_GENERATION)
        } else {
            Err(ErrorCode::STALE_MEMBER_EPOCH)
        }
    }

    /// Starts the members' session and revocation timers after loading.
    pub(super) fn loaded(&self, id: &Arc<str>, cx: &mut GroupCx<'_, '_>) {
        for member in self.members.values() {
            Self::start_session(id, &member.id, cx);
            if member.state == MemberState::Unrevoked && member.classic.is_none() {
                let timer = Timer::Revocation { group: Arc::clone(id), member: Arc::clone(&member.id) };
                cx.set_timer(timer, member.rebalance_timeout_ms.into());
            }
        }
    }
}

impl Groups {
    /// Lets a consumer group catch up with the changes of topics. Call this before an event that may need its hash.
    pub(super) fn refresh_consumer_group(&mut self, id: &str, metadata: &dyn Metadata) {
        let Some(group) = self.groups.get_mut::<ConsumerGroup>(id) else { return };
        group.subscriptions.refresh(metadata);

        if let Some(version) = &mut group.compared_version {
            metadata::skip_unrelated_changes(version, metadata, |topic| group.subscriptions.has_topic(topic));
        }
    }
}

/// Returns the member id, generating one if `id` is empty.
fn member_id(id: &str, cx: &mut GroupCx<'_, '_>) -> Arc<str> {
    if id.is_empty() { cx.random_id().to_string().into() } else { id.into() }
}
