//! Changes of a group's state in the share coordinator. Each has three steps: the intent is committed to the group's
//! log, the broker performs a [`StateChange`], and the result is recorded. After a crash between them, the next
//! heartbeat repeats an initialization, and the next delete request repeats a deletion.

use std::collections::BTreeSet;
use std::sync::Arc;

use milena_protocol::{ErrorCode, Uuid};

use super::{GroupWriter, ShareGroup};
use crate::engine::Ticket;
use crate::group::membership::Partitions;
use crate::group::{After, GroupCx, GroupError, Groups, Metadata, Reply, Timer, events};
use crate::records::Records;

/// The start offset that leaves the choice to `share.auto.offset.reset`.
const NO_START_OFFSET: i64 = -1;

/// The partitions that may have state in the share coordinator.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct StatePartitions {
    pub(super) initializing: Partitions,
    pub(super) initialized: Partitions,
    pub(super) deleting: BTreeSet<Uuid>,
}

/// Calls to the share coordinator. The broker fills in their errors, and returns the change in
/// [`Request::ShareStateChanged`](crate::group::Request::ShareStateChanged).
#[derive(Debug)]
pub struct StateChange {
    /// The group id.
    pub group: Arc<str>,
    /// The state epoch to initialize the partitions with. `None` deletes their state.
    pub state_epoch: Option<i32>,
    /// The partitions.
    pub partitions: Vec<PartitionChange>,
    pub(super) then: Then,
}

/// One partition of a [`StateChange`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitionChange {
    /// The topic id.
    pub topic: Uuid,
    /// The partition index.
    pub partition: i32,
    /// The start offset of an initialization, or -1.
    pub start_offset: i64,
    /// The result.
    pub error: ErrorCode,
}

/// The request that waits for a change.
#[derive(Debug, Clone, Copy)]
pub(super) enum Then {
    Nothing,
    Reply(Ticket),
    DeleteGroup(Ticket),
}

/// The timer that is set while a change of a topic's state is in flight.
pub(super) fn state_timer(group: &Arc<str>, topic: Uuid) -> Timer {
    Timer::ShareState { group: Arc::clone(group), topic }
}

fn all_partitions((topic, count): (Uuid, i32), start_offset: i64) -> impl Iterator<Item = PartitionChange> {
    (0..count).map(move |partition| PartitionChange { topic, partition, start_offset, error: ErrorCode::NONE })
}

impl StatePartitions {
    fn topics(&self) -> BTreeSet<Uuid> {
        self.initializing.keys().chain(self.initialized.keys()).chain(&self.deleting).copied().collect()
    }

    /// The partitions that need state, given the id and the partition count of a topic. Those added to a topic in use
    /// start at 0, so no record is skipped.
    pub(super) fn uninitialized(&self, topic: (Uuid, i32)) -> impl Iterator<Item = PartitionChange> {
        let known = self.initialized.get(&topic.0);
        let start_offset = if known.is_some() { 0 } else { NO_START_OFFSET };
        all_partitions(topic, start_offset)
            .filter(move |change| known.is_none_or(|known| !known.contains(&change.partition)))
    }

    /// Applies the intent of a change.
    fn begin(&mut self, change: &StateChange) {
        for &PartitionChange { topic, partition, .. } in &change.partitions {
            if change.state_epoch.is_some() {
                self.deleting.remove(&topic);
                self.initializing.entry(topic).or_default().insert(partition);
            } else {
                self.deleting.insert(topic);
                self.initializing.remove(&topic);
                self.initialized.remove(&topic);
            }
        }
    }

    /// Applies the result of a change. A partition that failed stays initializing, and a topic stays deleting.
    fn finish(&mut self, change: &StateChange) {
        let failed =
            change.partitions.iter().filter(|it| !it.error.is_none()).map(|it| it.topic).collect::<BTreeSet<_>>();
        for &PartitionChange { topic, partition, error, .. } in &change.partitions {
            // A heartbeat's topic succeeds as a whole, or its remaining partitions would count as added ones.
            let is_reset = change.state_epoch.is_some() && matches!(change.then, Then::Reply(_)) && error.is_none();
            if failed.contains(&topic) && !is_reset {
                continue;
            }

            if change.state_epoch.is_none() {
                self.deleting.remove(&topic);
            } else if self.initializing.get_mut(&topic).is_some_and(|pending| pending.remove(&partition)) {
                self.initialized.entry(topic).or_default().insert(partition);
            }
        }
    }
}

impl StateChange {
    /// The timer of each topic in the change.
    fn timers(&self) -> impl Iterator<Item = Timer> {
        self.partitions.chunk_by(|a, b| a.topic == b.topic).map(|topic| state_timer(&self.group, topic[0].topic))
    }

    /// Hands the change to the broker once its intent is committed.
    pub(in crate::group) fn recorded(self, outcome: Result<(), ErrorCode>, cx: &mut GroupCx<'_, '_>) {
        let Err(error) = outcome else { return cx.effect(self) };

        for timer in self.timers() {
            cx.cancel_timer(&timer);
        }
        if let Then::Reply(ticket) | Then::DeleteGroup(ticket) = self.then {
            cx.reply(ticket, Reply::Rejected(error.into()));
        }
    }
}

impl ShareGroup {
    /// Writes `records` and the intent of a change. `reply` is sent after their commit.
    pub(super) fn begin(
        &self,
        change: StateChange,
        reply: Option<(Ticket, Reply)>,
        mut records: Records,
        cx: &mut GroupCx<'_, '_>,
    ) {
        let mut partitions = self.partitions.clone();
        partitions.begin(&change);
        let metadata = &*cx.settings().metadata;
        if partitions != self.partitions {
            GroupWriter::new(&change.group, &mut records).state_partitions(&partitions, metadata);
        }

        // The timers keep other changes away from these topics until the result arrives or the change counts as failed.
        let retry_ms = cx.settings().share_retry_interval_ms;
        for timer in change.timers() {
            cx.set_timer(timer, retry_ms);
        }

        let after = match reply {
            Some((ticket, reply)) => After::Reply(ticket, reply),
            None => After::Nothing,
        };
        cx.write(records, After::ShareState(change, Box::new(after)));
    }

    /// Begins an admin request's change, unless one of its topics has a change in flight. No epoch orders two
    /// resets or a deletion, so a late retry of the earlier change could undo the later one.
    fn begin_exclusive(&self, ticket: Ticket, change: StateChange, cx: &mut GroupCx<'_, '_>) {
        if change.timers().any(|timer| cx.has_timer(&timer)) {
            return cx.reply(ticket, Reply::Rejected(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS.into()));
        }
        self.begin(change, None, cx.records(), cx);
    }

    /// Waits for the deletions that the previous coordinator may still be retrying.
    pub(super) fn await_deletions(&self, id: &Arc<str>, cx: &mut GroupCx<'_, '_>) {
        let retry_ms = cx.settings().share_retry_interval_ms;
        for topic in &self.partitions.deleting {
            cx.set_timer(state_timer(id, *topic), retry_ms);
        }
    }

    /// Deletes the state of `topics`, or with `None` all state and then the group.
    pub(in crate::group) fn delete_state(
        &self,
        ticket: Ticket,
        id: &str,
        topics: Option<&BTreeSet<Uuid>>,
        cx: &mut GroupCx<'_, '_>,
    ) {
        let metadata = &*cx.settings().metadata;
        let deleted = self.partitions.topics().into_iter().filter(|id| topics.is_none_or(|topics| topics.contains(id)));
        let deleted = deleted.filter_map(|id| metadata.partitions(&metadata.name(id)?));
        let partitions = deleted.flat_map(|topic| all_partitions(topic, NO_START_OFFSET)).collect();

        let then = if topics.is_some() { Then::Reply(ticket) } else { Then::DeleteGroup(ticket) };
        self.begin_exclusive(ticket, StateChange { group: id.into(), state_epoch: None, partitions, then }, cx);
    }

    /// Returns the group if it has no members. Fails with NON_EMPTY_GROUP.
    pub(in crate::group) fn require_empty(&self) -> Result<&Self, GroupError> {
        if self.is_empty() { Ok(self) } else { Err(ErrorCode::NON_EMPTY_GROUP.into()) }
    }

    /// The topics that may have state in the share coordinator.
    pub(in crate::group) fn state_topics(&self) -> BTreeSet<Uuid> {
        self.partitions.topics()
    }

    /// The number of partitions that may have state, and of topics that are being deleted.
    pub(in crate::group) fn state_len(&self) -> usize {
        let StatePartitions { initializing, initialized, deleting } = &self.partitions;
        initializing.values().chain(initialized.values()).map(BTreeSet::len).sum::<usize>() + deleting.len()
    }

    /// Adds a record without the deleted topics, if the group has any.
    pub(in crate::group) fn remove_deleted_topics(&self, id: &str, metadata: &dyn Metadata, records: &mut Records) {
        if !self.partitions.topics().into_iter().all(|topic| metadata.has(topic)) {
            GroupWriter::new(id, records).state_partitions(&self.partitions, metadata);
        }
    }
}

impl Groups {
    /// Sets start offsets. This creates a group that does not exist.
    pub(in crate::group) fn alter_share_offsets(
        &self,
        ticket: Ticket,
        id: &str,
        partitions: Vec<PartitionChange>,
        cx: &mut GroupCx<'_, '_>,
    ) -> Result<(), GroupError> {
        let new = ShareGroup::default();
        let group = if self.groups.any(id).is_none() { &new } else { self.groups.require::<ShareGroup>(id)? };

        let change = StateChange {
            group: id.into(),
            state_epoch: Some(group.epochs.group),
            partitions,
            then: Then::Reply(ticket),
        };
        group.require_empty()?.begin_exclusive(ticket, change, cx);
        Ok(())
    }

    /// Records the result of a change, and replies to the request that caused it.
    pub(in crate::group) fn share_state_changed(&self, change: StateChange, cx: &mut GroupCx<'_, '_>) {
        for timer in change.timers() {
            cx.cancel_timer(&timer);
        }

        let id = &*change.group;
        let mut error = change.partitions.iter().map(|it| it.error).find(|error| !error.is_none());
        if let Some(error) = error {
            events::share_state_failed(id, error);
        }

        let mut records = cx.records();
        if let Some(group) = self.groups.get::<ShareGroup>(id) {
            let mut partitions = group.partitions.clone();
            partitions.finish(&change);

            let metadata = &*cx.settings().metadata;
            // The group may have come into use during the deletion of its state.
            let is_used = !group.is_empty() || partitions.topics().into_iter().any(|topic| metadata.has(topic));
            if is_used && error.is_none() {
                error = Some(ErrorCode::NON_EMPTY_GROUP);
            }

            let mut writer = GroupWriter::new(id, &mut records);
            if matches!(change.then, Then::DeleteGroup(_)) && error.is_none() {
                writer.remove_group();
                events::group_deleted(id, "DeleteGroups request");
            } else if partitions != group.partitions {
                writer.state_partitions(&partitions, metadata);
            }
        }

        let (ticket, reply) = match change.then {
            Then::Nothing => return cx.write(records, After::Nothing),
            Then::Reply(ticket) => (ticket, Reply::ShareState(change.partitions)),
            Then::DeleteGroup(ticket) => (ticket, Reply::deleted(id, error.unwrap_or(ErrorCode::NONE))),
        };
        cx.await_commit(ticket);
        cx.write(records, After::Reply(ticket, reply));
    }
}
