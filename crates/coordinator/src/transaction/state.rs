//! The state of one transactional id, and its record format.

use std::collections::{BTreeMap, BTreeSet};

use milena_protocol::messages::TransactionLogValue;
use milena_protocol::messages::transaction_log_value::PartitionsSchema;
use milena_protocol::{DecodeError, Str};

use super::api::{Producer, TopicPartitions};
use crate::engine::Now;

/// Sentinel for an absent producer id.
pub(super) const NO_PRODUCER_ID: i64 = -1;
/// Sentinel for an absent producer epoch.
pub(super) const NO_EPOCH: i16 = -1;
/// Start time of a transactional id that has not started a transaction.
pub(super) const NOT_STARTED: i64 = -1;
/// The highest epoch given to a producer. The one above it is reserved for fencing.
pub(super) const LAST_EPOCH: i16 = i16::MAX - 1;
/// First version of the record that is flexible.
pub(super) const FIRST_FLEXIBLE_VERSION: i16 = 1;
/// Timeout value of externally prepared transactions, which never time out.
const NO_TIMEOUT: i32 = i32::MAX;

/// The state of a transaction. The discriminants are the values stored in records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// No transaction has started yet.
    Empty = 0,
    /// The transaction is open and has partitions.
    Ongoing = 1,
    /// The commit is decided, and markers are being written.
    PrepareCommit = 2,
    /// The abort is decided, and markers are being written.
    PrepareAbort = 3,
    /// The transaction was committed.
    CompleteCommit = 4,
    /// The transaction was aborted.
    CompleteAbort = 5,
}

impl State {
    pub(super) const ALL: [Self; 6] = [
        Self::Empty,
        Self::Ongoing,
        Self::PrepareCommit,
        Self::PrepareAbort,
        Self::CompleteCommit,
        Self::CompleteAbort,
    ];
    /// State names that Kafka defines but that no transaction is ever reported in.
    const NEVER_WRITTEN: [&'static str; 2] = ["Dead", "PrepareEpochFence"];

    /// Decodes the state from a record. Returns `None` for an unknown value.
    fn from_id(id: i8) -> Option<Self> {
        Self::ALL.get(usize::try_from(id).ok()?).copied()
    }

    /// Kafka's name for the state.
    pub fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Ongoing => "Ongoing",
            Self::PrepareCommit => "PrepareCommit",
            Self::PrepareAbort => "PrepareAbort",
            Self::CompleteCommit => "CompleteCommit",
            Self::CompleteAbort => "CompleteAbort",
        }
    }

    /// Whether a state of this name exists.
    pub fn is_name(name: &str) -> bool {
        Self::ALL.iter().any(|state| state.name() == name) || Self::NEVER_WRITTEN.contains(&name)
    }

    /// Whether the commit or abort is decided and markers are being written.
    pub(super) fn is_decided(self) -> bool {
        matches!(self, Self::PrepareCommit | Self::PrepareAbort)
    }

    /// Whether the state is PrepareCommit or CompleteCommit.
    pub(super) fn is_commit(self) -> bool {
        matches!(self, Self::PrepareCommit | Self::CompleteCommit)
    }

    /// The state that follows once all markers are written.
    pub(super) fn completed(self) -> Self {
        if self.is_commit() { Self::CompleteCommit } else { Self::CompleteAbort }
    }
}

/// Partitions by topic.
pub(super) type Partitions = BTreeMap<Box<str>, BTreeSet<i32>>;

/// The state of one transactional id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Transaction {
    /// The current producer id and epoch.
    pub(super) producer: Producer,
    /// The producer id before the last change.
    pub(super) previous_id: i64,
    /// The id that the producer gets when its transaction is complete.
    pub(super) next_id: i64,
    /// The previous epoch, if a retry may still carry it. Not persisted.
    pub(super) last_epoch: i16,
    pub(super) timeout_ms: i32,
    pub(super) state: State,
    /// The transaction's partitions. After the decision, only those that still need a marker.
    pub(super) partitions: Partitions,
    /// Start time of the transaction, ms since 1970.
    pub(super) started_ms: i64,
    /// When the open transaction times out on the monotonic clock, once a scan has seen it. Not persisted.
    pub(super) deadline_ticks_ms: Option<i64>,
    /// Time of the last update, ms since 1970.
    pub(super) updated_ms: i64,
    /// The client's transaction version.
    pub(super) client_version: i16,
    /// Set while a write is in flight, to the `last_epoch` that it will apply. Not persisted.
    pub(super) pending: Option<i16>,
}

impl Transaction {
    /// The placeholder state of a transactional id that has no record yet.
    pub(super) fn placeholder(producer_id: i64) -> Self {
        Self {
            producer: Producer { id: producer_id, epoch: NO_EPOCH },
            previous_id: NO_PRODUCER_ID,
            next_id: NO_PRODUCER_ID,
            last_epoch: NO_EPOCH,
            timeout_ms: 0,
            state: State::Empty,
            partitions: Partitions::new(),
            started_ms: NOT_STARTED,
            updated_ms: 0,
            client_version: 0,
            deadline_ticks_ms: None,
            pending: None,
        }
    }

    /// Restores the state from a record.
    ///
    /// # Errors
    /// When the record's transaction status is unknown.
    pub(super) fn from_value(value: &TransactionLogValue<'_>) -> Result<Self, DecodeError> {
        let status = value.transaction_status;
        let state = State::from_id(status).ok_or(DecodeError::UnknownRecordType(status.unsigned_abs().into()))?;

        let mut partitions = Partitions::new();
        for topic in value.transaction_partitions.iter().flatten() {
            let known: &mut BTreeSet<i32> = partitions.entry(topic.topic.as_ref().into()).or_default();
            known.extend(topic.partition_ids.iter());
        }

        Ok(Self {
            producer: Producer { id: value.producer_id, epoch: value.producer_epoch },
            previous_id: value.previous_producer_id,
            next_id: value.next_producer_id,
            last_epoch: NO_EPOCH,
            timeout_ms: value.transaction_timeout_ms,
            state,
            partitions,
            started_ms: value.transaction_start_timestamp_ms,
            updated_ms: value.transaction_last_update_timestamp_ms,
            client_version: value.client_transaction_version,
            deadline_ticks_ms: None,
            pending: None,
        })
    }

    /// The record value for the given version. Version 0 has fewer fields.
    pub(super) fn value(&self, version: i16) -> TransactionLogValue<'_> {
        let topics = self.partitions.iter().map(|(topic, partitions)| PartitionsSchema {
            topic: Str::Owned(topic.to_string()),
            partition_ids: partitions.iter().copied().collect::<Vec<_>>().into(),
        });

        let newer = if version >= FIRST_FLEXIBLE_VERSION {
            TransactionLogValue {
                previous_producer_id: self.previous_id,
                next_producer_id: self.next_id,
                client_transaction_version: self.client_version,
                ..Default::default()
            }
        } else {
            TransactionLogValue::default()
        };

        TransactionLogValue {
            producer_id: self.producer.id,
            producer_epoch: self.producer.epoch,
            transaction_timeout_ms: self.timeout_ms,
            transaction_status: self.state as i8,
            transaction_partitions: (self.state != State::Empty).then(|| topics.collect()),
            transaction_last_update_timestamp_ms: self.updated_ms,
            transaction_start_timestamp_ms: self.started_ms,
            ..newer
        }
    }

    /// Returns a copy that has transitioned to `state`.
    pub(super) fn next(&self, state: State, now_ms: i64) -> Self {
        Self { previous_id: self.producer.id, state, updated_ms: now_ms, pending: None, ..self.clone() }
    }

    /// Whether a write or markers are in flight, so that no request may change the state.
    pub(super) fn is_busy(&self) -> bool {
        self.pending.is_some() || self.state.is_decided()
    }

    /// Whether the producer has exhausted its epochs.
    pub(super) fn is_exhausted(&self) -> bool {
        self.producer.epoch >= LAST_EPOCH
    }

    /// The number of partitions.
    pub(super) fn len(&self) -> usize {
        self.partitions.values().map(BTreeSet::len).sum()
    }

    pub(super) fn has(&self, topic: &str, partition: i32) -> bool {
        self.partitions.get(topic).is_some_and(|partitions| partitions.contains(&partition))
    }

    pub(super) fn has_all(&self, partitions: TopicPartitions<'_>) -> bool {
        partitions.iter().all(|(topic, partition)| self.has(topic, *partition))
    }

    pub(super) fn add(&mut self, partitions: TopicPartitions<'_>) {
        for (topic, partition) in partitions {
            if let Some(known) = self.partitions.get_mut(&**topic) {
                known.insert(*partition);
            } else {
                self.partitions.insert((**topic).into(), BTreeSet::from([*partition]));
            }
        }
    }

    pub(super) fn remove(&mut self, partitions: TopicPartitions<'_>) {
        for (topic, partition) in partitions {
            let Some(known) = self.partitions.get_mut(&**topic) else { continue };
            known.remove(partition);
            if known.is_empty() {
                self.partitions.remove(&**topic);
            }
        }
    }

    /// Gives an open transaction a deadline that holds if the wall clock goes back.
    pub(super) fn set_deadline(&mut self, now: Now) {
        if self.state == State::Ongoing && self.deadline_ticks_ms.is_none() {
            let age_ms = now.wall_ms.saturating_sub(self.started_ms).max(0);
            self.deadline_ticks_ms = Some((now.ticks_ms + i64::from(self.timeout_ms)).saturating_sub(age_ms));
        }
    }

    /// Whether the open transaction has exceeded its timeout, by either clock.
    pub(super) fn is_overdue(&self, now: Now) -> bool {
        self.state == State::Ongoing
            && self.pending.is_none()
            && self.timeout_ms != NO_TIMEOUT
            && (self.started_ms.saturating_add(i64::from(self.timeout_ms)) < now.wall_ms
                || self.deadline_ticks_ms.is_some_and(|deadline| deadline < now.ticks_ms))
    }
}
