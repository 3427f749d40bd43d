//! The share coordinator. A share partition's state is its last snapshot plus the updates after it. The topic is not
//! compacted: the log is deleted up to the oldest snapshot in use, and idle partitions get new snapshots so that this
//! offset advances.
//!
//! A share partition is uninitialized until [`StateOperation::Initialize`], and again after a deletion. A leader
//! reads the state before it writes, which fences the leaders of earlier epochs. If the state is reset or deleted
//! after a read, it counts as *replaced*, and writes fail until the next read, or until it is pruned.
//!
//! For example, with two updates per snapshot:
//!
//! | offset | record | the log may be deleted below |
//! |---|---|---|
//! | 0, 1 | the first snapshots of the share partitions A and B | 0 |
//! | 2, 3 | two updates of A | 0 |
//! | 4 | the third change of A, as a snapshot | 1, because B still needs its snapshot |
//! | 5 | a copy of the snapshot of B, which is idle | 4 |

mod scans;

use std::cmp::Ordering;
use std::collections::BTreeMap;

use milena_protocol::messages::{
    ShareSnapshotKey, ShareSnapshotValue, ShareUpdateKey, ShareUpdateValue, share_update_value,
};
use milena_protocol::{DecodeError, ErrorCode, Uuid};
use milena_types::Offset;

use super::batches::{Batches, merge};
use super::{ShareError, ShareKey, ShareState, StateBatch, StateOperation, StateResult};
use crate::convert_state_batches;
use crate::cost::MAX_CHEAP_ITEMS;
use crate::engine::{Cx, DeletedTopic, Engine, Now, Replayed, Ticket};
use crate::records::{Records, decode, versioned};

const SNAPSHOT: i16 = 0;
const UPDATE: i16 = 1;
const VALUE_VERSION: i16 = 0;
/// For how long, at least, the reader of a replaced state is fenced. Leaders check for a reset far more often.
const FENCE_MS: i64 = 600_000;

/// The share coordinator's settings.
pub struct StateSettings {
    /// `share.coordinator.snapshot.update.records.per.snapshot`.
    pub updates_per_snapshot: i64,
    /// `share.coordinator.cold.partition.snapshot.interval.ms`.
    pub cold_snapshot_interval_ms: i64,
    /// `share.coordinator.state.topic.prune.interval.ms`.
    pub prune_interval_ms: i64,
    /// Whether a partition exists, by topic id and index.
    pub exists: Box<dyn Fn(Uuid, i32) -> bool>,
}

/// A request to the share coordinator.
pub enum StateRequest<'r> {
    /// An operation on one share partition.
    Apply(&'r ShareKey, &'r StateOperation),
    /// Topics have been deleted.
    TopicsDeleted(&'r [DeletedTopic]),
}

/// A scan, or its next page.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum StateTimer {
    /// Writes snapshots of idle share partitions.
    ColdSnapshots,
    /// Deletes redundant records.
    Prune,
    /// Removes the state of deleted topics.
    Deletions,
    /// Removes the state of topics that were deleted before the load.
    Orphans,
}

/// What follows a commit.
pub enum AfterCommit {
    /// The response to a request.
    Reply(Ticket, ShareState),
    /// Deleting the records below an offset.
    Prune(Offset),
    /// Nothing.
    Nothing,
}

/// The share partitions of one partition of `__share_group_state`.
#[derive(Default)]
pub struct ShareStates {
    all: BTreeMap<ShareKey, StoredState>,
    /// The states that were reset or deleted since their last read, with the time in ticks. A write to one is based on
    /// the old state. The state epoch may not show that, because a group that is created again repeats its epochs.
    replaced: BTreeMap<ShareKey, i64>,
    /// The offset after the last record.
    end_offset: Offset,
    /// The number of states whose last snapshot is a cold one.
    copies: usize,
    /// The number of batches in all states.
    batches: usize,
    scans: scans::Scans,
}

#[derive(Default)]
struct StoredState {
    /// The last snapshot, with the later updates applied. Its batches are in the next field.
    value: ShareSnapshotValue,
    batches: Batches,
    /// The offset of that snapshot, from which the log is needed.
    snapshot_offset: Offset,
    /// The number of updates since that snapshot.
    updates: i64,
    /// The highest leader epoch so far. Unlike the epoch in `value`, an initialization does not reset it.
    max_leader_epoch: i32,
    /// Whether a leader may have the state in memory.
    has_reader: bool,
}

impl StoredState {
    /// Whether the last snapshot is a cold one. Such a copy keeps the creation time of its original.
    fn is_copy(&self) -> bool {
        self.value.create_timestamp != self.value.write_timestamp
    }

    fn summary(&self) -> ShareState {
        let ShareSnapshotValue { state_epoch, leader_epoch, start_offset, delivery_complete_count, .. } = self.value;
        ShareState { state_epoch, leader_epoch, start_offset, delivery_complete_count, batches: Vec::new() }
    }

    fn next_snapshot(&self, write_timestamp: i64) -> ShareSnapshotValue {
        let snapshot_epoch = self.value.snapshot_epoch.wrapping_add(1);
        ShareSnapshotValue {
            snapshot_epoch,
            write_timestamp,
            state_batches: self.batches.to_vec(),
            ..self.value.clone()
        }
    }

    /// Whether the next change is written as a snapshot. A large state takes about as many updates as it has batches, so
    /// that its snapshots add a constant cost to each.
    fn is_snapshot_due(&self, settings: &StateSettings) -> bool {
        self.updates >= settings.updates_per_snapshot.max(self.batches.len().saturating_sub(MAX_CHEAP_ITEMS) as i64)
    }

    /// Adds the record of a change: an update, or a snapshot if there are enough updates.
    fn record(&self, key: &ShareKey, change: ShareState, records: &mut Records, cx: &Cx<'_, '_, ShareStates>) {
        // Writes may be repeated and reordered, so the start offset never goes back. The count is relative to a start
        // offset, and comes from the side that has the later one.
        let start_offset = change.start_offset.max(self.value.start_offset);
        let delivery_complete_count = match change.start_offset.cmp(&self.value.start_offset) {
            Ordering::Less => self.value.delivery_complete_count,
            Ordering::Equal => self.value.delivery_complete_count.max(change.delivery_complete_count),
            Ordering::Greater => change.delivery_complete_count,
        };
        let update = ShareUpdateValue {
            snapshot_epoch: self.value.snapshot_epoch,
            leader_epoch: change.leader_epoch,
            start_offset,
            delivery_complete_count,
            state_batches: convert_state_batches!(merge(change.batches, start_offset) => share_update_value::StateBatch),
        };

        if !self.is_snapshot_due(cx.settings()) {
            let ShareSnapshotKey { group_id, topic_id, partition } = snapshot_key(key);
            return records.put(&ShareUpdateKey { group_id, topic_id, partition }, &update, VALUE_VERSION);
        }

        let now_ms = cx.now().wall_ms;
        let mut snapshot = ShareSnapshotValue { create_timestamp: now_ms, ..self.next_snapshot(now_ms) };
        update_fields(&mut snapshot, &update);
        snapshot.state_batches.extend(convert_state_batches!(update.state_batches => StateBatch));
        snapshot.state_batches = merge(snapshot.state_batches, snapshot.start_offset);
        records.put(&snapshot_key(key), &snapshot, VALUE_VERSION);
    }
}

/// Applies an update, apart from its batches.
fn update_fields(value: &mut ShareSnapshotValue, update: &ShareUpdateValue) {
    // In an update, -1 means that the field is unchanged.
    if update.start_offset != -1 {
        value.start_offset = update.start_offset;
    }
    if update.leader_epoch != -1 {
        value.leader_epoch = update.leader_epoch;
    }
    value.delivery_complete_count = update.delivery_complete_count;
}

fn snapshot_key(key: &ShareKey) -> ShareSnapshotKey<'_> {
    ShareSnapshotKey { group_id: (*key.group).into(), topic_id: key.topic, partition: key.partition }
}

impl ShareStates {
    /// The number of share partitions.
    pub fn count(&self) -> usize {
        self.all.len()
    }

    /// The memory of their batches.
    pub fn batch_bytes(&self) -> usize {
        self.batches * Batches::ENTRY_BYTES
    }

    /// The start offset of each share partition, or -1 if it has none yet.
    pub fn start_offsets(&self) -> impl Iterator<Item = (&ShareKey, i64)> {
        self.all.iter().map(|(key, state)| (key, state.value.start_offset))
    }

    /// Validates an operation in Kafka's order, and returns the current state.
    fn check(
        &self,
        key: &ShareKey,
        operation: &StateOperation,
        settings: &StateSettings,
    ) -> Result<Option<&StoredState>, ShareError> {
        let (leader_epoch, state_epoch) = match operation {
            StateOperation::Initialize { state_epoch, .. } => (None, Some(*state_epoch)),
            StateOperation::Read { leader_epoch } => (Some(*leader_epoch), None),
            StateOperation::Write(change) => (Some(change.leader_epoch), Some(change.state_epoch)),
            StateOperation::Delete | StateOperation::Summary => (None, None),
        };

        let is_below = |epoch: Option<i32>, min| epoch.is_some_and(|epoch| epoch < min);
        let invalid = |message| Err(ShareError::new(ErrorCode::INVALID_REQUEST, message));
        if key.partition < 0 || is_below(leader_epoch, 0) || is_below(state_epoch, 0) {
            return invalid("the partition and the epochs must not be negative");
        }

        match self.all.get(key) {
            None if leader_epoch.is_some() => invalid("the share partition is not initialized"),
            Some(it) if is_below(leader_epoch, it.max_leader_epoch) => Err(ErrorCode::FENCED_LEADER_EPOCH.into()),
            Some(it) if is_below(state_epoch, it.value.state_epoch) => Err(ErrorCode::FENCED_STATE_EPOCH.into()),
            _ if !(settings.exists)(key.topic, key.partition) => Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.into()),
            stored => Ok(stored),
        }
    }

    /// Adds an operation's record, and returns its result.
    fn apply(
        &self,
        key: &ShareKey,
        operation: &StateOperation,
        records: &mut Records,
        cx: &Cx<'_, '_, Self>,
    ) -> StateResult {
        match (operation, self.check(key, operation, cx.settings())?) {
            (&StateOperation::Initialize { state_epoch, start_offset }, stored) => {
                let snapshot = ShareSnapshotValue {
                    snapshot_epoch: stored.map_or(0, |stored| stored.value.snapshot_epoch.wrapping_add(1)),
                    state_epoch,
                    start_offset,
                    delivery_complete_count: if start_offset == -1 { -1 } else { 0 },
                    create_timestamp: cx.now().wall_ms,
                    write_timestamp: cx.now().wall_ms,
                    ..Default::default()
                };
                records.put(&snapshot_key(key), &snapshot, VALUE_VERSION);
            }

            // Only a deletion or a summary passes the check without a state.
            (_, None) => {}

            (&StateOperation::Read { leader_epoch }, Some(stored)) => {
                let summary = ShareState { leader_epoch, ..stored.summary() };
                // The new leader epoch is written, so that it fences earlier leaders also after a restart.
                if leader_epoch != stored.value.leader_epoch {
                    stored.record(key, summary.clone(), records, cx);
                }
                return Ok(ShareState { batches: stored.batches.to_vec(), ..summary });
            }

            (StateOperation::Write(_), Some(_)) if self.replaced.contains_key(key) => {
                return Err(ErrorCode::FENCED_STATE_EPOCH.into());
            }
            (StateOperation::Write(change), Some(stored)) => {
                let change = ShareState { leader_epoch: stored.value.leader_epoch, ..change.clone() };
                stored.record(key, change, records, cx);
            }

            (StateOperation::Delete, Some(_)) => records.remove(&snapshot_key(key)),
            (StateOperation::Summary, Some(stored)) => return Ok(stored.summary()),
        }
        Ok(ShareState::default())
    }

    /// Fences the reader of a state that a valid operation replaces, until the next read.
    fn track_reader(&mut self, key: &ShareKey, operation: &StateOperation, now_ms: i64) {
        match (operation, self.all.get_mut(key)) {
            (StateOperation::Read { .. }, Some(stored)) => {
                stored.has_reader = true;
                self.replaced.remove(key);
            }
            (StateOperation::Initialize { .. } | StateOperation::Delete, Some(stored)) if stored.has_reader => {
                self.replaced.insert(key.clone(), now_ms);
            }
            _ => {}
        }
    }

    fn schedule(cx: &mut Cx<'_, '_, Self>) {
        cx.set_timer_if_absent(StateTimer::ColdSnapshots, cx.settings().cold_snapshot_interval_ms);
        cx.set_timer_if_absent(StateTimer::Prune, cx.settings().prune_interval_ms);
    }
}

impl Engine for ShareStates {
    type Settings = StateSettings;
    type Request<'r> = StateRequest<'r>;
    type Reply = StateResult;
    type Timer = StateTimer;
    type After = AfterCommit;
    /// The records below this offset may be deleted.
    type Effect = Offset;

    fn replay(&mut self, record: &Replayed<'_>) -> Result<(), DecodeError> {
        self.end_offset = record.offset + 1;
        if !matches!(record.kind, SNAPSHOT | UPDATE) {
            return Ok(());
        }

        // Both keys have the same fields.
        let ShareSnapshotKey { group_id, topic_id, partition } = decode(record.key, 0)?;
        let key = ShareKey { group: group_id.into(), topic: topic_id, partition };
        let Some((version, value)) = versioned(record.value)? else {
            if let Some(stored) = self.all.remove(&key) {
                self.copies -= usize::from(stored.is_copy());
                self.batches -= stored.batches.len();
            }
            return Ok(());
        };

        // A pruned log may begin with updates, which a later snapshot or tombstone replaces.
        let stored = self.all.entry(key).or_default();
        let batches_before = stored.batches.len();
        if record.kind == SNAPSHOT {
            self.copies -= usize::from(stored.is_copy());
            stored.value = decode(value, version)?;
            self.copies += usize::from(stored.is_copy());
            stored.batches = Batches::of(std::mem::take(&mut stored.value.state_batches), stored.value.start_offset);
            stored.snapshot_offset = record.offset;
            stored.updates = 0;
        } else {
            let update = decode(value, version)?;
            update_fields(&mut stored.value, &update);
            stored.batches.apply(stored.value.start_offset, convert_state_batches!(update.state_batches => StateBatch));
            stored.updates += 1;
        }
        self.batches = self.batches + stored.batches.len() - batches_before;
        stored.max_leader_epoch = stored.max_leader_epoch.max(stored.value.leader_epoch);
        Ok(())
    }

    fn replay_end_of_transaction(&mut self, _: i64, _: bool) {}

    fn loaded(&mut self, cx: &mut Cx<'_, '_, Self>) {
        // A leader may have read any state from the previous coordinator.
        for stored in self.all.values_mut() {
            stored.has_reader = true;
        }

        self.remove_orphans(cx);
        Self::schedule(cx);
    }

    fn handle(&mut self, ticket: Ticket, request: StateRequest<'_>, cx: &mut Cx<'_, '_, Self>) {
        let (key, operation) = match request {
            StateRequest::Apply(key, operation) => (key, operation),
            StateRequest::TopicsDeleted(topics) => {
                self.topics_deleted(topics, cx);
                return cx.reply(ticket, Ok(ShareState::default()));
            }
        };

        let mut records = cx.records();
        let result = self.apply(key, operation, &mut records, cx);
        if result.is_ok() {
            self.track_reader(key, operation, cx.now().ticks_ms);
        }

        // Also a reply without a write of its own may show uncommitted state, and waits for the earlier writes.
        match result {
            Ok(state) if !records.is_empty() => cx.write(records, AfterCommit::Reply(ticket, state)),
            result => cx.reply_when_committed(ticket, result),
        }
    }

    fn fire(&mut self, timer: StateTimer, cx: &mut Cx<'_, '_, Self>) {
        match timer {
            StateTimer::ColdSnapshots => self.snapshot_cold_partitions(cx),
            StateTimer::Prune => self.prune(cx),
            StateTimer::Deletions => self.continue_deletions(cx),
            StateTimer::Orphans => self.remove_orphans(cx),
        }
        Self::schedule(cx);
    }

    fn settle(&mut self, after: AfterCommit, outcome: Result<(), ErrorCode>, cx: &mut Cx<'_, '_, Self>) {
        match after {
            AfterCommit::Reply(ticket, state) => cx.reply(ticket, outcome.map(|()| state).map_err(Into::into)),
            AfterCommit::Prune(offset) if outcome.is_ok() => cx.effect(offset),
            AfterCommit::Prune(_) | AfterCommit::Nothing => {}
        }
    }

    fn is_cheap(&self, request: &StateRequest<'_>, settings: &StateSettings, _: Now) -> bool {
        let StateRequest::Apply(key, operation) = request else { return false };
        let Some(stored) = self.all.get(key) else { return true };
        let is_small = |added: usize| stored.batches.len() + added <= MAX_CHEAP_ITEMS;
        match operation {
            StateOperation::Write(ShareState { start_offset, batches, .. }) => {
                is_small(batches.len())
                    || (!stored.is_snapshot_due(settings)
                        && stored.batches.visits_at_most(MAX_CHEAP_ITEMS, *start_offset, batches))
            }
            StateOperation::Read { .. } | StateOperation::Initialize { .. } | StateOperation::Delete => is_small(0),
            StateOperation::Summary => true,
        }
    }

    fn is_cheap_to_settle(&self, after: &AfterCommit) -> bool {
        !matches!(after, AfterCommit::Prune(_))
    }
}

#[cfg(test)]
mod tests;
