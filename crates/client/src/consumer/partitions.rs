//! The consumer's per-partition state: assignment, position and errors. This module does no I/O.

use std::collections::VecDeque;

use milena_protocol::Uuid;
use rustc_hash::FxHashMap;
use tokio::time::Instant;

use super::range::{End, Range};
use crate::error::Error;
use crate::metrics::Lag;
use crate::topic_partition::TopicPartition;

/// The index of a partition that is or was assigned. It is stable for the consumer's lifetime.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Slot(u32);

/// A position in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Position {
    /// Offset of the next record.
    pub(super) offset: i64,
    /// Leader epoch of the previous record, if known.
    pub(super) leader_epoch: Option<i32>,
}

/// Placeholder for an unknown position.
pub(super) const NO_POSITION: Position = Position { offset: -1, leader_epoch: None };

/// A start offset that must be looked up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reset {
    Earliest,
    Latest,
    /// The first record at or after this timestamp (Unix ms), or the log end if there is none.
    Time(i64),
    /// The log start, because this offset is outside of the log.
    After(i64),
}

/// The state of a partition's position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    /// Unknown. The committed offset is fetched if there is a group.
    New,
    /// Needs a ListOffsets request to the leader.
    Reset(Reset),
    /// Needs validation against a new leader's log.
    Validate,
    /// Ready to fetch.
    Ready,
    /// Stopped by an error that is queued behind the buffered records.
    Halted,
}

/// An entry in the delivery queue.
#[derive(Debug)]
pub(super) enum Item {
    Range(Range),
    /// The fetch offset is out of range.
    OutOfRange,
    /// An error, and the partition's state after it is delivered.
    Failed(Error, State),
}

impl Item {
    /// Buffered bytes in this item.
    pub(super) fn len(&self) -> usize {
        if let Self::Range(range) = self { range.len() } else { 0 }
    }
}

/// The end offsets in the last fetch response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LogEnds {
    pub(super) high_watermark: i64,
    pub(super) last_stable: i64,
}

#[derive(Debug)]
pub(super) struct Partition {
    pub(super) name: TopicPartition,
    pub(super) assigned: bool,
    pub(super) paused: bool,
    /// Incremented to invalidate in-flight requests and buffered data.
    pub(super) position_version: u32,
    pub(super) state: State,
    /// Position of the next record to return.
    pub(super) position: Position,
    /// Position of the next record to fetch.
    pub(super) fetch: Position,
    /// The last known topic id. It changes if the topic is recreated.
    pub(super) topic_id: Uuid,
    /// The latest leader epoch in which the position is known to be valid, or -1.
    pub(super) leader_epoch: i32,
    /// The preferred read replica, and when it expires.
    pub(super) replica: Option<(i32, Instant)>,
    /// The broker whose fetch session contains the partition.
    pub(super) at: Option<i32>,
    /// A position lookup is in flight.
    pub(super) lookup_in_flight: bool,
    pub(super) failures: u32,
    pub(super) not_before: Option<Instant>,
    pub(super) ends: Option<LogEnds>,
    /// The lag metric.
    pub(super) lag: Option<Lag>,
    /// Items held back while the partition is paused.
    pub(super) held: VecDeque<Item>,
    dirty: bool,
}

impl Partition {
    fn new(name: TopicPartition) -> Self {
        Self {
            name,
            assigned: false,
            paused: false,
            position_version: 0,
            state: State::New,
            position: NO_POSITION,
            fetch: NO_POSITION,
            topic_id: Uuid::ZERO,
            leader_epoch: -1,
            replica: None,
            at: None,
            lookup_in_flight: false,
            failures: 0,
            not_before: None,
            ends: None,
            lag: None,
            held: VecDeque::new(),
            dirty: false,
        }
    }

    /// Discards in-flight requests and buffered records.
    fn restart(&mut self) {
        self.position_version = self.position_version.wrapping_add(1);
        self.lookup_in_flight = false;
        self.failures = 0;
        self.not_before = None;
        self.held.clear();
        self.fetch = self.position;
    }

    /// Records the topic id. If the topic was recreated, its old leader epochs are discarded.
    pub(super) fn note_topic(&mut self, id: Uuid) {
        if self.topic_id != id && self.topic_id != Uuid::ZERO {
            (self.position.leader_epoch, self.fetch.leader_epoch, self.leader_epoch) = (None, None, -1);
        }
        self.topic_id = id;
    }

    /// Whether its position is known.
    pub(super) fn is_positioned(&self) -> bool {
        matches!(self.state, State::Ready | State::Validate)
    }
}

/// All partitions that are or were assigned.
#[derive(Debug, Default)]
pub(super) struct Partitions {
    slots: Vec<Partition>,
    by_name: FxHashMap<TopicPartition, Slot>,
    /// Partitions whose fetch state must be re-evaluated.
    dirty: Vec<Slot>,
    assigned: usize,
}

impl Partitions {
    pub(super) fn get(&self, slot: Slot) -> &Partition {
        &self.slots[slot.0 as usize]
    }

    /// Borrows the partition and marks it dirty, so that it is re-evaluated before the next requests.
    pub(super) fn change(&mut self, slot: Slot) -> &mut Partition {
        let partition = &mut self.slots[slot.0 as usize];
        if !partition.dirty {
            partition.dirty = true;
            self.dirty.push(slot);
        }
        partition
    }

    /// Like [`change`](Self::change), but does not mark the partition dirty.
    pub(super) fn note(&mut self, slot: Slot) -> &mut Partition {
        &mut self.slots[slot.0 as usize]
    }

    /// Advances the position past records that were returned.
    pub(super) fn advance(&mut self, slot: Slot, end: End) {
        let leader_epoch = (end.leader_epoch >= 0).then_some(end.leader_epoch);
        self.note(slot).position = Position { offset: end.offset, leader_epoch };
    }

    /// The slot of a partition that is assigned.
    pub(super) fn slot(&self, name: &TopicPartition) -> Option<Slot> {
        self.by_name.get(name).copied().filter(|slot| self.get(*slot).assigned)
    }

    /// Whether the partition is still assigned and has not been restarted since `position_version`.
    pub(super) fn current(&self, slot: Slot, position_version: u32) -> bool {
        let partition = self.get(slot);
        partition.assigned && partition.position_version == position_version
    }

    pub(super) fn assigned(&self) -> impl Iterator<Item = (Slot, &Partition)> {
        let all = (0..).map(Slot).zip(&self.slots);
        all.filter(|(_, partition)| partition.assigned)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.assigned == 0
    }

    /// Assigns a partition, unless it is already assigned.
    pub(super) fn add(&mut self, name: TopicPartition) -> Slot {
        let slot = match self.by_name.get(&name) {
            Some(slot) => *slot,
            None => {
                let slot = Slot(self.slots.len() as u32);
                self.by_name.insert(name.clone(), slot);
                self.slots.push(Partition::new(name));
                slot
            }
        };
        if !self.get(slot).assigned {
            self.assigned += 1;
            let partition = self.change(slot);
            let name = partition.name.clone();
            let (position_version, at) = (partition.position_version, partition.at);
            *partition = Partition { assigned: true, position_version, at, dirty: true, ..Partition::new(name) };
            partition.restart();
        }
        slot
    }

    /// Unassigns a partition.
    pub(super) fn remove(&mut self, slot: Slot) {
        if self.get(slot).assigned {
            self.assigned -= 1;
            let partition = self.change(slot);
            partition.assigned = false;
            partition.lag = None;
            partition.restart();
        }
    }

    /// Moves the position, and discards buffered records.
    pub(super) fn seek(&mut self, slot: Slot, state: State, position: Position) {
        let partition = self.change(slot);
        (partition.state, partition.position) = (state, position);
        partition.replica = None;
        partition.restart();
    }

    /// Clears the position, and schedules an offset reset.
    pub(super) fn reset(&mut self, slot: Slot, to: Reset) {
        self.seek(slot, State::Reset(to), NO_POSITION);
    }

    /// Takes the dirty partitions, and marks them clean.
    pub(super) fn take_dirty(&mut self) -> Vec<Slot> {
        let dirty = std::mem::take(&mut self.dirty);
        for slot in &dirty {
            self.slots[slot.0 as usize].dirty = false;
        }
        dirty
    }

    /// Whether any partition is dirty.
    pub(super) fn has_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Marks all assigned partitions dirty, for example after a metadata refresh.
    pub(super) fn change_all(&mut self) {
        let all: Vec<Slot> = self.assigned().map(|(slot, _)| slot).collect();
        for slot in all {
            self.change(slot);
        }
    }
}
