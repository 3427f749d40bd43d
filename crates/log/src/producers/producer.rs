//! One producer's epoch and recent batches, and the validation of its next batch.

use milena_records::add_sequence;
use milena_types::Offset;

use super::verification::Verification;
use super::{Content, ProducerAppendError, ProducerBatch, ProducerState};
use crate::fields::{Reader, Writer};

/// Batches retained per producer: the maximum it may have in flight.
const MAX_RETAINED_BATCHES: usize = 5;
/// No sequence, no timestamp, no epoch.
const NONE: i8 = -1;

/// A batch that was written.
#[derive(Debug, Clone, Copy, Default)]
struct Written {
    last_sequence: i32,
    offset_delta: i32,
    last_offset: Offset,
    timestamp: i64,
}

impl Written {
    fn first_sequence(&self) -> i32 {
        let first = self.last_sequence.wrapping_sub(self.offset_delta);
        // Sequence numbers wrap to 0 after the maximum, which masking the sign bit reproduces.
        if self.last_sequence < 0 { first } else { first & i32::MAX }
    }

    fn first_offset(&self) -> Offset {
        self.last_offset - i64::from(self.offset_delta)
    }
}

/// The state of one producer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Producer {
    epoch: i16,
    count: u8,
    coordinator_epoch: i32,
    current_txn_first_offset: Option<Offset>,
    last_timestamp: i64,
    /// When its last batch was written, ms since 1970; -1 if that is not known.
    pub(super) written_ms: i64,
    /// The retained batches are the first `count` entries, oldest first.
    batches: [Written; MAX_RETAINED_BATCHES],
}

impl Producer {
    /// A producer with no writes. Its first batch may have any epoch and sequence.
    pub(crate) fn new() -> Self {
        Self {
            epoch: NONE.into(),
            count: 0,
            coordinator_epoch: NONE.into(),
            current_txn_first_offset: None,
            last_timestamp: NONE.into(),
            written_ms: NONE.into(),
            batches: [Written::default(); MAX_RETAINED_BATCHES],
        }
    }

    fn batches(&self) -> &[Written] {
        &self.batches[..usize::from(self.count)]
    }

    /// Whether the producer has written in a later epoch than this one.
    pub(super) fn has_newer_epoch(&self, epoch: i16) -> bool {
        epoch < self.epoch
    }

    /// First offset of the open transaction.
    pub(crate) fn open_transaction(&self) -> Option<Offset> {
        self.current_txn_first_offset
    }

    pub(crate) fn has_open_transaction(&self, epoch: i16) -> bool {
        self.current_txn_first_offset.is_some() && self.epoch == epoch
    }

    /// Fails if `batch` duplicates one of the retained batches.
    pub(super) fn check_duplicate(&self, batch: &ProducerBatch) -> Result<(), ProducerAppendError> {
        let sequences = (batch.base_sequence, batch.last_sequence());
        let same = |written: &&Written| (written.first_sequence(), written.last_sequence) == sequences;
        if batch.epoch == self.epoch
            && batch.has_sequences()
            && let Some(written) = self.batches().iter().find(same)
        {
            return Err(ProducerAppendError::Duplicate {
                first_offset: written.first_offset(),
                timestamp: written.timestamp,
            });
        }
        Ok(())
    }

    /// Validates `batch`, which is not a duplicate. `verification` is the one that starts its transaction.
    pub(super) fn validate(
        &self,
        batch: &ProducerBatch,
        verification: Option<&Verification>,
    ) -> Result<(), ProducerAppendError> {
        if batch.epoch < self.epoch {
            return Err(ProducerAppendError::InvalidProducerEpoch);
        }
        if batch.has_sequences() && !self.is_in_sequence(batch, verification) {
            return Err(ProducerAppendError::OutOfOrderSequence);
        }
        if batch.content == Content::Plain && self.current_txn_first_offset.is_some() {
            return Err(ProducerAppendError::InvalidTransactionState);
        }
        Ok(())
    }

    fn is_in_sequence(&self, batch: &ProducerBatch, verification: Option<&Verification>) -> bool {
        let sequence = batch.base_sequence;
        if let Some(verification) = verification {
            let must_be_first = verification.epoch_bumps && self.count == 0;
            // The next sequence of a known producer overtakes nothing. A lower one is a late copy of a written batch.
            let overtakes = self.epoch < 0 && sequence > verification.lowest_sequence;
            if (must_be_first && sequence != 0) || overtakes {
                return false;
            }
        }

        // Sequences restart at 0 in each epoch. An unknown producer may have expired, so it may continue anywhere.
        let expected = match self.batches().last() {
            Some(last) if batch.epoch == self.epoch => add_sequence(last.last_sequence, 1),
            _ => 0,
        };
        self.epoch < 0 || sequence == expected
    }

    /// Validates a marker. With transaction version 2 it must bump the epoch. The same epoch is accepted only with no
    /// open transaction, as in a retry.
    pub(super) fn validate_marker(
        &self,
        epoch: i16,
        coordinator_epoch: i32,
        transaction_version: i16,
    ) -> Result<(), ProducerAppendError> {
        let is_late = epoch == self.epoch && transaction_version >= 2 && self.current_txn_first_offset.is_some();
        if epoch < self.epoch || is_late {
            return Err(ProducerAppendError::InvalidProducerEpoch);
        }
        if coordinator_epoch < self.coordinator_epoch {
            return Err(ProducerAppendError::CoordinatorFenced);
        }
        Ok(())
    }

    /// Applies `batch` without [validation](Self::validate), because the log is authoritative.
    pub(crate) fn apply(&mut self, batch: &ProducerBatch) {
        // Sequences restart in a new epoch, so the retained batches can match no later one.
        if batch.epoch != self.epoch {
            self.epoch = batch.epoch;
            self.count = 0;
        }
        self.last_timestamp = batch.timestamp;
        self.written_ms = batch.written_ms;

        // A marker has no sequence, and takes no place among the retained batches.
        if let Content::End(end) = batch.content {
            self.coordinator_epoch = end.coordinator_epoch;
            self.current_txn_first_offset = None;
            return;
        }

        if usize::from(self.count) == MAX_RETAINED_BATCHES {
            self.batches.copy_within(1.., 0);
            self.count -= 1;
        }
        self.batches[usize::from(self.count)] = Written {
            last_sequence: batch.last_sequence(),
            offset_delta: batch.offset_delta(),
            last_offset: batch.last_offset,
            timestamp: batch.timestamp,
        };
        self.count += 1;

        if batch.content == Content::Transactional && self.current_txn_first_offset.is_none() {
            self.current_txn_first_offset = Some(batch.base_offset);
        }
    }

    /// The time of its last write, unless it has an open transaction. By the timestamp alone, a producer of old events
    /// would be forgotten while it writes, and its retries would be written twice.
    pub(crate) fn idle_since_ms(&self) -> Option<i64> {
        self.current_txn_first_offset.is_none().then_some(self.last_timestamp.max(self.written_ms))
    }

    /// The offset of its last batch, if the time of that write is not known.
    pub(super) fn undated_offset(&self) -> Option<Offset> {
        self.batches().last().filter(|_| self.written_ms < 0).map(|last| last.last_offset)
    }

    pub(crate) fn state(&self, producer_id: i64) -> ProducerState {
        let last = self.batches().last();
        ProducerState {
            producer_id,
            epoch: self.epoch,
            last_sequence: last.map_or(NONE.into(), |last| last.last_sequence),
            last_offset: last.map(|last| last.last_offset),
            offset_delta: last.map_or(0, |last| last.offset_delta),
            timestamp: self.last_timestamp,
            coordinator_epoch: self.coordinator_epoch,
            current_txn_first_offset: self.current_txn_first_offset,
        }
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        let transaction = Offset::to_wire(self.current_txn_first_offset);
        out.numbers([
            self.epoch.into(),
            self.coordinator_epoch.into(),
            transaction,
            self.last_timestamp,
            self.count.into(),
        ]);

        for batch in self.batches() {
            out.numbers([batch.last_sequence.into(), batch.offset_delta.into(), batch.last_offset.0, batch.timestamp]);
        }
    }

    pub(super) fn decode(fields: &mut Reader<'_>) -> Option<Self> {
        let [epoch, coordinator_epoch, transaction, last_timestamp, count] = fields.numbers()?;
        let mut producer = Self {
            epoch: epoch.try_into().ok()?,
            count: count.try_into().ok()?,
            coordinator_epoch: coordinator_epoch.try_into().ok()?,
            current_txn_first_offset: Offset::from_wire(transaction),
            last_timestamp,
            ..Self::new()
        };

        // The count comes from a file, so one above the maximum must fail and not panic.
        for batch in producer.batches.get_mut(..usize::from(producer.count))? {
            let [last_sequence, offset_delta, last_offset, timestamp] = fields.numbers()?;
            *batch = Written {
                last_sequence: last_sequence.try_into().ok()?,
                offset_delta: offset_delta.try_into().ok()?,
                last_offset: Offset(last_offset),
                timestamp,
            };
        }
        Some(producer)
    }

    /// Restores a producer from a snapshot, which has only its last batch.
    pub(crate) fn from_state(state: &ProducerState) -> Self {
        let mut producer = Self {
            epoch: state.epoch,
            coordinator_epoch: state.coordinator_epoch,
            current_txn_first_offset: state.current_txn_first_offset,
            last_timestamp: state.timestamp,
            ..Self::new()
        };

        if let Some(last_offset) = state.last_offset {
            producer.count = 1;
            producer.batches[0] = Written {
                last_sequence: state.last_sequence,
                offset_delta: state.offset_delta,
                last_offset,
                timestamp: state.timestamp,
            };
        }
        producer
    }
}
