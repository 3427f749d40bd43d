//! The persistent state of a share partition, and the operations on it. Numbers are as on the wire.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

pub use milena_protocol::messages::share_snapshot_value::StateBatch;
use milena_protocol::{ErrorCode, Uuid};

/// Converts state batches to `$type`. Each message has its own type with the same fields.
#[macro_export]
macro_rules! convert_state_batches {
    ($batches:expr => $($type:ident)::+) => {
        $batches
            .iter()
            .map(|batch| $($type)::+ {
                first_offset: batch.first_offset,
                last_offset: batch.last_offset,
                delivery_state: batch.delivery_state,
                delivery_count: batch.delivery_count,
            })
            .collect::<Vec<_>>()
    };
}

/// Identifies a share partition. It displays as its coordinator key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShareKey {
    /// The topic id, which comes first so that the keys of a topic are a range.
    pub topic: Uuid,
    /// The group id.
    pub group: Arc<str>,
    /// The partition index.
    pub partition: i32,
}

impl fmt::Display for ShareKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.group, self.topic, self.partition)
    }
}

/// The error of one partition in a response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {message}", code.name())]
pub struct ShareError {
    /// The error code.
    pub code: ErrorCode,
    /// The error message.
    pub message: Cow<'static, str>,
}

impl ShareError {
    /// An error with its own message.
    pub fn new(code: ErrorCode, message: impl Into<Cow<'static, str>>) -> Self {
        Self { code, message: message.into() }
    }
}

impl From<ErrorCode> for ShareError {
    fn from(code: ErrorCode) -> Self {
        Self::new(code, code.text())
    }
}

/// The persistent state of a share partition, or a change to it.
#[derive(Debug, Clone, PartialEq)]
pub struct ShareState {
    /// Raised when the state is initialized again, which fences earlier writers.
    pub state_epoch: i32,
    /// The epoch of the partition's leader that has read the state.
    pub leader_epoch: i32,
    /// Delivery of the records below this offset is complete. -1 until `share.auto.offset.reset` has been applied.
    pub start_offset: i64,
    /// How many records from the start offset on are acknowledged or archived; -1 if unknown.
    pub delivery_complete_count: i32,
    /// The states from the start offset on. An offset without one is available.
    pub batches: Vec<StateBatch>,
}

impl ShareState {
    /// The number of offsets that need no further delivery, if it is known. The lag is the high watermark minus this.
    pub fn completed(&self) -> Option<i64> {
        let is_known = self.start_offset != -1 && self.delivery_complete_count != -1;
        is_known.then(|| self.start_offset.saturating_add(self.delivery_complete_count.into()))
    }
}

impl Eq for ShareState {}

impl Default for ShareState {
    fn default() -> Self {
        Self { state_epoch: 0, leader_epoch: 0, start_offset: -1, delivery_complete_count: -1, batches: Vec::new() }
    }
}

/// An operation of the share coordinator on one share partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StateOperation {
    /// Creates or replaces the state.
    Initialize {
        /// The new state epoch.
        state_epoch: i32,
        /// The new start offset, or -1.
        start_offset: i64,
    },
    /// Returns the state, and fences the leaders of earlier epochs.
    Read {
        /// The reader's leader epoch.
        leader_epoch: i32,
    },
    /// Merges a change into the state. Writes may be repeated and reordered.
    Write(ShareState),
    /// Deletes the state.
    Delete,
    /// Returns the state without its batches.
    Summary,
}

/// The result of an operation. An operation that reads nothing returns the default state.
pub type StateResult = Result<ShareState, ShareError>;
