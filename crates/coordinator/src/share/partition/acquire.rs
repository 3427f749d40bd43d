//! Chooses the records of a ShareFetch from the offsets of the log's batches.

use std::ops::Range;
use std::sync::Arc;

use milena_protocol::messages::share_fetch_response::AcquiredRecords;
use milena_types::Offset;

use super::spans::Stage;
use super::{RecordState, SharePartition, Span};

/// Limit on the offsets by which completing a batch exceeds the limits of a fetch and of the in-flight records.
const MAX_OVERSHOOT: i64 = 10_000;
/// A read of a sparse state skips no more offsets in a row, because the response would have their bytes too.
const MAX_SKIPPED: i64 = 64;

/// A record batch in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogBatch {
    /// The batch's offsets.
    pub offsets: Range<Offset>,
    /// The batch's position in the bytes that were read.
    pub bytes: Range<usize>,
    /// Whether the batch belongs to an aborted transaction, and the group reads committed records only.
    pub is_aborted: bool,
    /// Until when to hold a new batch that the group's delay does not allow yet. Only the last batch of a read has it.
    pub due_ms: Option<i64>,
}

/// The limits of a ShareFetch.
#[derive(Debug, Clone, Copy)]
pub struct AcquireLimits {
    /// How many records to acquire. At least 1.
    pub max_records: i64,
    /// The preferred size of a range of acquired records.
    pub batch_size: i64,
    /// The acquire mode `record_limit` (KIP-1206). Otherwise the last batch is completed.
    pub is_strict: bool,
}

/// An acquisition in progress.
struct Acquirer<'a> {
    /// The state that the acquired records get.
    lock: RecordState,
    limits: AcquireLimits,
    batches: &'a [LogBatch],
    /// How many more records are wanted.
    budget: i64,
    /// How many more records a throttled redelivery may take.
    throttle: Option<i64>,
    /// The [`Span::acquisition`] of the last records that were taken.
    previous: Option<Range<Offset>>,
    acquired: Vec<AcquiredRecords>,
}

impl<'a> Acquirer<'a> {
    /// The batches that end after `offset`.
    fn batches_from(&self, offset: Offset) -> &'a [LogBatch] {
        &self.batches[self.batches.partition_point(|batch| batch.offsets.end <= offset)..]
    }

    /// The end of the batch in which the budget runs out.
    fn rounded_end(&self, first: Offset) -> Offset {
        let end = first + self.budget;
        let batch = self.batches_from(end).first().filter(|batch| batch.offsets.start < end);
        batch.map_or(end, |batch| batch.offsets.end.min(end + MAX_OVERSHOOT))
    }

    /// Whether the delivery count of a span lets this acquisition take it. Sets the throttle if one begins here.
    /// `continues` is whether the span was first acquired together with the records that were taken last.
    ///
    /// As in Kafka, records that have used half of their deliveries come in ever smaller portions, and alone in their
    /// last one. So a record that crashes its consumers does not take its neighbours with it. With a limit of 5,
    /// the offsets 100 to 107 come together three times, then four at a time, and then one by one.
    fn admit(&mut self, span: &Span, continues: bool, delivery_limit: i16) -> bool {
        let count = span.delivery_count;
        let threshold = (delivery_limit - delivery_limit / 2).max(2);
        let is_last = delivery_limit > 2 && count >= delivery_limit - 1;

        match self.throttle {
            Some(left) => left != 0 && !is_last && continues,
            None if count < threshold => true,
            // Throttled records do not join others, so they wait for the next fetch.
            None if self.previous.is_some() => false,
            None => {
                let portion = (span.acquisition.end - span.acquisition.start) >> (count - threshold + 1).min(63);
                self.throttle = Some(if is_last { 1 } else { portion.max(1) });
                true
            }
        }
    }

    /// How far to acquire an available span from `first` on; `None` ends the acquisition.
    fn choose_end(&mut self, first: Offset, span: &Span, delivery_limit: i16) -> Option<Offset> {
        let is_new = span.delivery_count == 0;
        let continues = self.previous.as_ref() == Some(&span.acquisition);

        // Unless the limit is strict, records that were acquired together are redelivered together, beyond the budget.
        if self.budget <= 0 && (self.limits.is_strict || !continues || is_new) {
            return None;
        }
        if !self.admit(span, continues, delivery_limit) {
            return None;
        }

        let end = if self.limits.is_strict {
            first + self.budget
        } else if is_new {
            // New records form ranges of whole batches, of about the preferred size.
            let mut starts = self.batches_from(first).iter().map(|batch| batch.offsets.start);
            let next_range = starts.find(|start| *start - first >= self.limits.batch_size.max(1));
            self.rounded_end(first).min(next_range.unwrap_or(Offset::MAX))
        } else {
            span.end
        };
        Some(end.min(span.end).min(first.saturating_add(self.throttle.unwrap_or(i64::MAX))))
    }

    /// Locks a span, which begins at `first`.
    fn take(&mut self, first: Offset, span: &mut Span) {
        span.state = self.lock.clone();
        span.delivery_count = span.delivery_count.saturating_add(1);

        let continues = self.previous.as_ref() == Some(&span.acquisition);
        self.previous = Some(span.acquisition.clone());

        // The spans of one earlier acquisition form one range in the response, if they join and have the same count.
        let last_offset = span.end.0 - 1;
        let delivery_count = span.delivery_count;
        match self.acquired.last_mut() {
            Some(last) if continues && last.last_offset + 1 == first.0 && last.delivery_count == delivery_count => {
                last.last_offset = last_offset;
            }
            _ => self.acquired.push(AcquiredRecords { first_offset: first.0, last_offset, delivery_count }),
        }
    }
}

impl SharePartition {
    /// The first span from `from` on that can be acquired.
    fn next_acquirable(&self, from: Offset, skips_overdue: bool) -> Option<Offset> {
        let ready = self.spans.next_at(Stage::Ready, from);
        if skips_overdue || self.spans.totals().overdue == 0 {
            return ready;
        }
        ready.into_iter().chain(self.spans.next_at(Stage::Retry, from)).min()
    }

    /// The first offset that can be acquired; `None` at the limit of in-flight records, or before a delayed one.
    pub fn next_offset(&self) -> Option<Offset> {
        let in_flight = self.next_acquirable(Offset::ZERO, self.skips_overdue());
        in_flight.or_else(|| (self.capacity() > 0).then_some(self.end))
    }

    /// The offsets whose batches [`acquire`](Self::acquire) needs, from the [next offset](Self::next_offset) on.
    pub fn offsets_to_read(&self, max_records: i64) -> Option<Range<Offset>> {
        let from = self.next_offset()?;
        let mut left = max_records;
        let mut reached = from;
        let is_sparse = self.is_sparse();
        let is_far = |next: Offset, reached: Offset| is_sparse && next - reached > MAX_SKIPPED;
        let skips_overdue = self.skips_overdue();
        while let Some(first) = self.next_acquirable(reached, skips_overdue) {
            let span = &self.spans.by_offset()[&first];
            if is_far(first, reached) {
                return Some(from..reached);
            }
            if span.is_overdue(&self.backoff) {
                // It is delivered alone.
                return Some(from..reached.max(from + 1));
            }
            if span.end - first >= left {
                // A redelivery may exceed the limit, up to the end of the earlier acquisition.
                let end = if span.delivery_count == 0 { first + left } else { span.acquisition.end };
                return Some(from..end);
            }
            left -= span.end - first;
            reached = span.end;
        }
        if is_far(self.end, reached) {
            return Some(from..reached);
        }

        // The rest are records that have never been in flight.
        Some(from..self.end.saturating_add(left.min(self.capacity()).max(0)))
    }

    /// Acquires records for a member. `batches` are consecutive, and begin with the log's first batch that ends after
    /// the [next offset](Self::next_offset). Aborted records, and offsets before the first batch, are archived.
    pub fn acquire(
        &mut self,
        member: &Arc<str>,
        limits: AcquireLimits,
        batches: &[LogBatch],
        now_ms: i64,
    ) -> Vec<AcquiredRecords> {
        let Some(from) = self.next_offset() else { return Vec::new() };
        let skips_overdue = self.skips_overdue();
        self.has_just_retried = false;
        let (Some(first_batch), Some(last_batch)) = (batches.first(), batches.last()) else { return Vec::new() };
        let read_end = if last_batch.due_ms.is_some() { last_batch.offsets.start } else { last_batch.offsets.end };

        // Without capacity, only records that are in flight already can be acquired. As in Kafka, a small capacity limits
        // those too, but not in a sparse state, which waiting records often fill.
        let capacity = self.capacity();
        let limits_all = capacity > 0 && !self.is_sparse();
        let budget = if limits_all { limits.max_records.min(capacity) } else { limits.max_records };
        let deadline_ms = now_ms + i64::from(self.rules.lock_duration_ms);
        let lock = RecordState::Acquired { member: Arc::clone(member), deadline_ms };
        let mut acquirer =
            Acquirer { lock, limits, batches, budget, throttle: None, previous: None, acquired: Vec::new() };

        if from < first_batch.offsets.start {
            self.archive_gap(from..first_batch.offsets.start);
        }

        let mut first = from;
        loop {
            first = self.next_acquirable(first, skips_overdue).unwrap_or(self.end);
            if first >= read_end {
                break;
            }

            // No in-flight record is left to acquire, so new records come in flight, unless this is a throttled
            // redelivery.
            if first == self.end && capacity > 0 && acquirer.budget > 0 && acquirer.throttle.is_none() {
                acquirer.budget = acquirer.budget.min(capacity);
                let affordable_end = first.saturating_add(self.memory_capacity());
                self.extend(acquirer.rounded_end(first).min(read_end).min(affordable_end), RecordState::Available, 0);
            }

            let Some(span) = self.spans.by_offset().get(&first) else { break };
            let Some(end) = acquirer.choose_end(first, span, self.rules.delivery_limit) else { break };
            self.has_just_retried |= span.is_overdue(&self.backoff);
            first = self.deliver(first..end.min(read_end), &mut acquirer);
        }

        if last_batch.due_ms.is_some() && self.end >= read_end {
            self.delayed_until_ms = last_batch.due_ms;
        }
        self.assert_invariants();
        acquirer.acquired
    }

    /// Archives the available offsets that compaction has removed.
    fn archive_gap(&mut self, gap: Range<Offset>) {
        if self.spans.first().is_none() {
            // With no record in flight, the start offset moves past the gap.
            self.end = gap.end;
            return;
        }

        self.extend(gap.end, RecordState::Available, 0);
        self.spans.update_range(gap, &self.backoff, |_, span| {
            if span.is_acquirable() {
                span.change(RecordState::Archived);
            }
        });
        self.needs_write = true;
    }

    /// Locks or archives the beginning of one span, up to the next boundary of aborted records. Returns where it ended.
    fn deliver(&mut self, Range { start: first, end }: Range<Offset>, acquirer: &mut Acquirer<'_>) -> Offset {
        let batches = acquirer.batches_from(first);
        let is_aborted = batches[0].is_aborted;
        let boundary = batches.iter().find(|batch| batch.is_aborted != is_aborted || batch.offsets.start >= end);
        let end = boundary.map_or(end, |batch| batch.offsets.start.min(end));

        acquirer.budget -= end - first;
        if let Some(left) = &mut acquirer.throttle {
            *left -= end - first;
        }

        self.needs_write |= is_aborted;
        self.spans.update_range(first..end, &self.backoff, |_, span| {
            if span.delivery_count == 0 && !acquirer.limits.is_strict {
                span.acquisition = first..end;
            }
            if is_aborted {
                span.change(RecordState::Archived);
            } else {
                acquirer.take(first, span);
            }
        });
        end
    }
}
