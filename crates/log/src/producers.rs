//! Producer state of a partition, used by the log: each idempotent producer's last writes, sequence and duplicate
//! checks, and open transactions. `restore` and `snapshot` handle persistence.
//!
//! A producer is in one of three states:
//!
//! - *Unknown*: it has written nothing, or has expired. Its first batch may have any epoch, and any sequence
//!   unless a verification restricts it.
//! - *Known*: the log remembers its epoch and its last five batches.
//! - *In a transaction*: it is known, and has written a transactional batch that no marker has followed yet.
//!
//! For example, these batches of a new producer reach a log that ends at offset 10:
//!
//! ```text
//! epoch   sequences   result
//! 0       0 to 2      written at offsets 10 to 12
//! 0       3 to 4      written at offsets 13 to 14
//! 0       0 to 2      Duplicate, with the first offset 10
//! 0       7           OutOfOrderSequence, because 5 is next
//! 1       0           written at offset 15; a new epoch begins at sequence 0
//! 0       5           InvalidProducerEpoch
//! ```
//!
//! An append [validates](Producers::validate) all its batches, writes them, and only then
//! [applies](Producers::apply) them. Followers and recovery apply batches without validation.

mod producer;
mod restore;
pub(crate) mod snapshot;
mod table;
mod transactions;
mod verification;

use std::collections::BTreeMap;
use std::hint::black_box;
use std::ops::RangeInclusive;

use milena_records::layout::REGISTRY_PRODUCER_ID;
use milena_records::{Batch, EndTransaction};
use milena_types::Offset;

pub(crate) use producer::Producer;
pub(crate) use restore::{RestoreSource, Restored, remove_snapshots, replay, restore, state_at, write_snapshot};
pub use table::ProducerTable;
use transactions::Transactions;
use verification::Verifications;
pub use verification::{VerificationGuard, VerificationStart};

use crate::aborted::AbortedTxn;
use crate::fields::{Reader, Writer};
use crate::names::PartitionFiles;
use crate::scan::Header;
use crate::segment::Segment;

/// The most producers that a task visits in one hold of the log's lock.
pub(crate) const PAGE: usize = 1000;
/// Maximum capacity of [`Producers::pending`] kept between appends.
const MAX_PENDING_CAPACITY: usize = 32;

/// Why an append skipped a batch of an idempotent producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProducerAppendError {
    /// The batch's sequence numbers match one of its producer's last five batches.
    Duplicate {
        /// Offset of the first record of the batch that was written.
        first_offset: Offset,
        /// Largest timestamp of that batch, ms.
        timestamp: i64,
    },
    /// The batch's base sequence is not the expected one.
    OutOfOrderSequence,
    /// The producer has written with a higher epoch.
    InvalidProducerEpoch,
    /// The batch's transaction is not known to be open, or the batch is non-transactional while its producer has an
    /// open transaction.
    InvalidTransactionState,
    /// A newer coordinator epoch has already written a marker.
    CoordinatorFenced,
}

/// The state of one producer, as stored in snapshots and returned by DescribeProducers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerState {
    /// The producer.
    pub producer_id: i64,
    /// Its newest epoch.
    pub epoch: i16,
    /// Sequence of its last record; -1 without one in this epoch.
    pub last_sequence: i32,
    /// Offset of its last record in this epoch.
    pub last_offset: Option<Offset>,
    /// Last offset delta of its last batch.
    pub offset_delta: i32,
    /// Largest timestamp of its last batch, ms.
    pub timestamp: i64,
    /// Epoch of the transaction coordinator that wrote its last marker; -1 without one.
    pub coordinator_epoch: i32,
    /// First offset of its open transaction.
    pub current_txn_first_offset: Option<Offset>,
}

/// The producer-related fields of a batch header.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProducerBatch {
    pub(crate) producer_id: i64,
    pub(crate) epoch: i16,
    pub(crate) base_sequence: i32,
    pub(crate) base_offset: Offset,
    pub(crate) last_offset: Offset,
    pub(crate) timestamp: i64,
    /// When it was first written, ms since 1970; -1 if it is read from a file.
    pub(crate) written_ms: i64,
    pub(crate) content: Content,
}

/// A batch's role in transactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Content {
    Plain,
    Transactional,
    End(EndTransaction),
}

impl Content {
    /// `None` for a control batch that ends no transaction.
    fn of(is_control: bool, is_transactional: bool, end: Option<EndTransaction>) -> Option<Self> {
        match (is_control, is_transactional) {
            (true, _) => end.map(Self::End),
            (false, true) => Some(Self::Transactional),
            (false, false) => Some(Self::Plain),
        }
    }
}

impl ProducerBatch {
    /// `None` for a batch without a producer id, and for a control batch that ends no transaction.
    #[inline(always)]
    pub(crate) fn of(batch: &Batch<'_>) -> Option<Self> {
        if !batch.has_producer_id() {
            return None;
        }
        Some(Self {
            producer_id: batch.producer_id(),
            epoch: batch.producer_epoch(),
            base_sequence: batch.base_sequence(),
            base_offset: Offset(batch.base_offset()),
            last_offset: Offset(batch.last_offset()),
            timestamp: batch.max_timestamp(),
            written_ms: -1,
            content: Content::of(batch.is_control(), batch.is_transactional(), EndTransaction::of(batch))?,
        })
    }

    /// `end` is the decoded marker of a control batch.
    pub(crate) fn of_header(header: &Header, end: Option<EndTransaction>) -> Option<Self> {
        if header.producer_id < 0 {
            return None;
        }
        Some(Self {
            producer_id: header.producer_id,
            epoch: header.producer_epoch,
            base_sequence: header.base_sequence,
            base_offset: header.base_offset,
            last_offset: header.last_offset,
            timestamp: header.max_timestamp,
            written_ms: -1,
            content: Content::of(header.is_control(), header.is_transactional(), end)?,
        })
    }

    /// False for batches written by a coordinator rather than a client.
    fn has_sequences(&self) -> bool {
        self.base_sequence >= 0
    }

    fn offset_delta(&self) -> i32 {
        // Offsets of a batch are its base and a 32-bit delta; both were checked when it was parsed.
        i32::try_from(self.last_offset - self.base_offset).unwrap_or(i32::MAX)
    }

    fn last_sequence(&self) -> i32 {
        if self.has_sequences() { milena_records::add_sequence(self.base_sequence, self.offset_delta()) } else { -1 }
    }
}

/// The state in a resume point. Unlike a snapshot, that has all retained batches, and the transactions with unreplicated
/// markers.
#[derive(Debug)]
pub(crate) struct CapturedProducers {
    all: ProducerTable,
    ended: Writer,
}

impl CapturedProducers {
    /// An estimate of the memory that it holds once all producers have written again, bytes.
    pub(crate) fn size(&self) -> usize {
        self.all.len() * size_of::<Producer>() + self.ended.0.len()
    }

    pub(crate) fn encode(&self) -> Writer {
        let mut out = Writer::default();
        self.all.encode(&mut out);
        out.0.extend_from_slice(&self.ended.0);
        out
    }
}

/// The producers of one partition. Does not allocate while empty.
#[derive(Debug, Default)]
pub(crate) struct Producers {
    all: ProducerTable,
    /// Producer state as it will be once the current append's batches are written.
    pending: Vec<(i64, Producer)>,
    transactions: Transactions,
    verifications: Verifications,
}

impl Producers {
    /// Prefetches the first producer, often the only one, into the CPU caches.
    pub(crate) fn prefetch(&self) {
        black_box(self.all.iter().next().copied());
    }

    /// Resets the pending state before an append validates its batches.
    pub(crate) fn begin_append(&mut self) {
        if self.pending.capacity() > MAX_PENDING_CAPACITY {
            self.pending = Vec::new();
        }
        self.pending.clear();
    }

    /// Validates a batch against the written and [admitted](Self::admit) batches. With `verify`, a batch that starts a
    /// transaction needs the `guard` of the current verification.
    pub(crate) fn validate(
        &self,
        batch: &ProducerBatch,
        verify: bool,
        guard: Option<VerificationGuard>,
    ) -> Result<(), ProducerAppendError> {
        let pending = self.pending.iter().find(|(id, _)| *id == batch.producer_id).map(|(_, producer)| producer);
        let known = pending.or_else(|| self.all.get(batch.producer_id));
        let producer = known.copied().unwrap_or_else(Producer::new);

        // Duplicates come first: a retry of a written batch would fail the checks below.
        producer.check_duplicate(batch)?;

        // A marker ends the verification. A guard that is no longer the current one thus shows that the transaction
        // may have ended since the coordinator confirmed it.
        let is_open = producer.has_open_transaction(batch.epoch);
        let verification = if is_open { None } else { self.verifications.get(batch.producer_id) };
        let begins = batch.content == Content::Transactional && !is_open;
        if verify && begins && !verification.is_some_and(|verification| Some(verification.guard) == guard) {
            return Err(ProducerAppendError::InvalidTransactionState);
        }

        producer.validate(batch, verification)
    }

    /// Whether a marker may be written, by the rules of the transaction version.
    pub(crate) fn validate_marker(
        &self,
        producer_id: i64,
        epoch: i16,
        end: EndTransaction,
        transaction_version: i16,
    ) -> Result<(), ProducerAppendError> {
        let Some(producer) = self.all.get(producer_id) else { return Ok(()) };
        producer.validate_marker(epoch, end.coordinator_epoch, transaction_version)
    }

    /// Whether a producer has an open transaction in this epoch, which implies that the coordinator knows of it.
    pub(crate) fn has_open_transaction(&self, producer_id: i64, epoch: i16) -> bool {
        self.all.get(producer_id).is_some_and(|producer| producer.has_open_transaction(epoch))
    }

    /// Starts a verification or joins the pending one; `None` if the transaction is already open.
    pub(crate) fn verify(
        &mut self,
        start: &VerificationStart,
    ) -> Result<Option<VerificationGuard>, ProducerAppendError> {
        if self.all.get(start.producer_id).is_some_and(|producer| producer.has_newer_epoch(start.epoch)) {
            return Err(ProducerAppendError::InvalidProducerEpoch);
        }
        if self.has_open_transaction(start.producer_id, start.epoch) {
            return Ok(None);
        }

        Ok(Some(self.verifications.begin(start)))
    }

    /// Remembers a batch that its producer will retry.
    pub(crate) fn postpone(&mut self, batch: &ProducerBatch, now_ms: i64) {
        let ProducerBatch { producer_id, epoch, base_sequence, .. } = *batch;
        if batch.has_sequences() {
            self.verifications.postpone(&VerificationStart {
                producer_id,
                epoch,
                base_sequence,
                epoch_bumps: false,
                now_ms,
            });
        }
    }

    /// Counts the batch as written when later batches of this append are validated.
    pub(crate) fn admit(&mut self, batch: &ProducerBatch) {
        if let Some((_, producer)) = self.pending.iter_mut().find(|(id, _)| *id == batch.producer_id) {
            return producer.apply(batch);
        }

        // The batch is applied to a copy, because the write may still fail.
        let mut producer = self.all.get(batch.producer_id).copied().unwrap_or_else(Producer::new);
        producer.apply(batch);
        self.pending.push((batch.producer_id, producer));
    }

    /// Applies a batch that is in the log. Returns the transaction index entry if it aborts a transaction.
    pub(crate) fn apply(&mut self, batch: &ProducerBatch) -> Option<AbortedTxn> {
        let producer = match self.all.get_mut(batch.producer_id) {
            Some(producer) => producer,
            None => self.add(batch.producer_id),
        };
        let open_before = producer.open_transaction();
        producer.apply(batch);
        let open_after = producer.open_transaction();

        if batch.content == Content::Plain {
            self.verifications.end_postponed(batch.producer_id);
        } else {
            let marker_epoch = matches!(batch.content, Content::End(_)).then_some(batch.epoch);
            self.verifications.end(batch.producer_id, marker_epoch);
        }

        // A marker without an open transaction has no records to abort, and gets no index entry.
        match (open_before, open_after, batch.content) {
            (None, Some(first_offset), _) => self.transactions.begin(first_offset),
            (Some(first_offset), None, Content::End(end)) => {
                let last_stable_offset = self.transactions.end(first_offset, batch.last_offset);
                if !end.committed {
                    let ProducerBatch { producer_id, last_offset, .. } = *batch;
                    return Some(AbortedTxn { producer_id, first_offset, last_offset, last_stable_offset });
                }
            }
            _ => {}
        }
        None
    }

    #[cold]
    fn add(&mut self, id: i64) -> &mut Producer {
        self.all.insert(id, Producer::new());
        self.all.get_mut(id).expect("it was just inserted")
    }

    /// The last id of the page that begins at `first`. A page has at most [`PAGE`] producers, and as many verifications.
    pub(crate) fn page_end(&self, first: i64) -> i64 {
        let next_producer = self.all.range(first..=i64::MAX).nth(PAGE).map(|(id, _)| id);
        let next_verification = self.verifications.ids_from(first).nth(PAGE);
        next_producer.into_iter().chain(next_verification).min().map_or(i64::MAX, |next| next - 1)
    }

    /// Gives each producer that was read from a file the write time of the segment with its last batch. Its own time is not
    /// stored, and cannot be later.
    pub(crate) fn assume_write_times(&mut self, files: &PartitionFiles, segments: &[Segment]) {
        let undated = self.all.range(i64::MIN..=i64::MAX).filter_map(|(id, it)| Some((id, it.undated_offset()?)));
        let mut times = BTreeMap::new();

        for (id, offset) in Vec::from_iter(undated) {
            let Some(segment) = segments[..segments.partition_point(|it| it.base_offset <= offset)].last() else {
                continue;
            };
            let written_ms =
                times.entry(segment.base_offset).or_insert_with(|| segment.written_ms(files).unwrap_or(-1));
            self.all.get_mut(id).expect("it was listed").written_ms = *written_ms;
        }
    }

    /// Removes those of the producers `ids` that have been idle for `expiration_ms` and have no open transaction.
    pub(crate) fn expire(&mut self, ids: RangeInclusive<i64>, now_ms: i64, expiration_ms: i64) {
        let is_expired = |since_ms: i64| now_ms.saturating_sub(since_ms) >= expiration_ms;

        let expired = Vec::from_iter(self.idle(ids.clone()).filter_map(|(id, ms)| is_expired(ms).then_some(id)));
        self.all.remove(&expired);
        self.verifications.expire(ids, is_expired);
    }

    /// The earliest time from which one of the producers `ids` or its verification ages, ms since 1970.
    pub(crate) fn oldest_ms(&self, ids: RangeInclusive<i64>) -> Option<i64> {
        self.idle(ids.clone()).map(|(_, since_ms)| since_ms).chain(self.verifications.oldest_ms(ids)).min()
    }

    /// Those of the producers `ids` that can expire, each with the time of its last write.
    fn idle(&self, ids: RangeInclusive<i64>) -> impl Iterator<Item = (i64, i64)> {
        // The registry's sequence excludes concurrent writers, which must not depend on their clocks.
        let expirable = self.all.range(ids).filter(|(id, _)| *id != REGISTRY_PRODUCER_ID);
        expirable.filter_map(|(id, producer)| Some((id, producer.idle_since_ms()?)))
    }

    /// Drops the completed transactions whose markers are below the high watermark.
    pub(crate) fn replicated_to(&mut self, high_watermark: Offset) {
        self.transactions.replicated_to(high_watermark);
    }

    /// First offset of a transaction that is open, or whose marker is not known to be replicated.
    pub(crate) fn first_unstable_offset(&self) -> Option<Offset> {
        self.transactions.first_unstable_offset()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    /// Captures the state for a resume point, without visiting each producer.
    pub(crate) fn capture(&self) -> CapturedProducers {
        let mut ended = Writer::default();
        self.transactions.encode_ended(&mut ended);
        CapturedProducers { all: self.all.clone(), ended }
    }

    pub(crate) fn decode(fields: &mut Reader<'_>) -> Option<Self> {
        let mut producers = Self::default();
        for _ in 0..fields.count()? {
            let [id] = fields.numbers()?;
            producers.insert(id, Producer::decode(fields)?);
        }
        producers.transactions.decode_ended(fields)?;
        Some(producers)
    }

    fn insert(&mut self, id: i64, producer: Producer) {
        if let Some(first_offset) = producer.open_transaction() {
            self.transactions.begin(first_offset);
        }
        self.all.insert(id, producer);
    }

    /// Ordered by producer id.
    pub(crate) fn states(&self) -> impl Iterator<Item = ProducerState> {
        self.all.states()
    }

    pub(crate) fn table(&self) -> &ProducerTable {
        &self.all
    }

    pub(crate) fn from_states(states: impl Iterator<Item = ProducerState>) -> Self {
        let mut producers = Self::default();
        for state in states {
            producers.insert(state.producer_id, Producer::from_state(&state));
        }
        producers
    }
}

#[cfg(test)]
#[path = "producers/tests.rs"]
mod tests;
