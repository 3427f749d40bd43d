//! Reads the batches from an offset on. As in Kafka, they come from one segment.

use std::sync::Arc;

use milena_io::FileExt;
use milena_log::{AbortedTxn, Slice};
use milena_records::AnyBatch;
use milena_replica::buffer::Buffer;
use milena_replica::partition::{FetchedSlice, Isolation, Partition, Visible};
use milena_types::Offset;
use tokio::time::Instant;

use super::aborted::Transactions;
use super::batches::Batches;
use super::spans::{Span, Tiers};
use super::streams::Stream;
use super::{ReadError, Reader};

/// The parameters of a read.
pub(super) struct Query {
    pub partition: Arc<Partition>,
    pub offset: Offset,
    pub isolation: Isolation,
    pub max_bytes: usize,
    /// Whether the reader is a consumer that must not get the empty batches of a mirror's copy.
    pub hides_empty: bool,
}

/// Whole batches in memory.
pub(super) struct Records {
    slice: Slice,
    first_batch_bytes: usize,
    aborted: Vec<AbortedTxn>,
}

impl Records {
    /// Applies a byte limit as [`Partition::read`] does.
    pub(super) fn limited(&self, max_bytes: usize, at_least_one: bool) -> Option<FetchedSlice> {
        let len = self.slice.len.min(max_bytes).max(self.first_batch_bytes);
        (at_least_one || len <= max_bytes)
            .then(|| FetchedSlice { slice: Slice { len, ..self.slice.clone() }, aborted: self.aborted.clone() })
    }
}

enum Outcome {
    Found(Records),
    /// The span has no batch that is visible. Compaction may have removed its last ones.
    ContinueAt(Offset),
}

impl Reader {
    /// `None` if no record is visible.
    pub(super) async fn fetch(&self, query: &Query) -> Result<Option<Records>, ReadError> {
        let end = query.partition.readable_to(query.isolation);
        let mut offset = query.offset;
        while offset < end {
            let tiers = Tiers::of(&query.partition, &self.catalog)?;
            if offset >= tiers.log.local_log_start {
                return self.fetch_local_batch(query, offset).await;
            }
            let mut outcome = Err(ReadError::NoSegment(offset));
            for mut span in tiers.copies(offset) {
                span.offsets.end = span.offsets.end.min(end);
                outcome = self.fetch_span(query, &tiers, &span).await;
                if !outcome.as_ref().is_err_and(ReadError::is_damage) {
                    break;
                }
            }
            match outcome? {
                Outcome::Found(records) if !query.hides_empty => return Ok(Some(records)),
                Outcome::Found(records) => match query.partition.mirror().visible(&records.slice, offset)? {
                    Visible::Records(slice) => return Ok(Some(Records { slice, ..records })),
                    Visible::After(gap) if gap.end < end => offset = gap.end,
                    Visible::After(gap) => {
                        let marker = query.partition.mirror().end_marker(gap);
                        return Ok(marker.map(|slice| Records {
                            first_batch_bytes: slice.len,
                            slice,
                            aborted: Vec::new(),
                        }));
                    }
                },
                Outcome::ContinueAt(next) => offset = next,
            }
        }
        Ok(None)
    }

    async fn fetch_span(
        &self,
        query: &Query,
        tiers: &Tiers,
        Span { segment, offsets }: &Span,
    ) -> Result<Outcome, ReadError> {
        let previous = self.streams.lock().find(&query.partition, query.offset);
        let known = previous.as_ref().and_then(|stream| stream.position_before(segment.id, offsets.start));
        let mut batches = Batches::seek(&self.cache, segment, offsets.start, known).await?;
        let start = batches.position;
        let mut first_batch_bytes = None;
        let mut transactions = Transactions::default();
        let mut accept = |batch: &AnyBatch<'_>| {
            let is_visible = batch.last_offset() < offsets.end.0;
            if is_visible {
                first_batch_bytes.get_or_insert(batch.size());
                if query.isolation == Isolation::Committed {
                    transactions.note(batch);
                }
            }
            is_visible
        };
        // A compressed chunk is downloaded whole, and may be evicted before the next read.
        let max_bytes = query.max_bytes.max(batches.log.alignment() as usize / 4);
        let buffer = batches.read(max_bytes, &mut accept).await?;
        let Some(first_batch_bytes) = first_batch_bytes else { return Ok(Outcome::ContinueAt(offsets.end)) };
        let bytes = previous.as_ref().map_or(0, |stream| stream.bytes) + buffer.len() as u64;
        let stream = Stream { segment: segment.id, positions: start..batches.position, bytes, read_at: Instant::now() };
        self.streams.lock().advance(&query.partition, previous.as_ref(), &stream);
        self.read_ahead(tiers, &stream, transactions.exist);
        let read = Span { segment: Arc::clone(segment), offsets: offsets.start..batches.position.offset };
        let first_open = transactions.first_open().filter(|first| *first > offsets.start);
        let aborted = match (self.aborted(&query.partition, &read, transactions).await, first_open) {
            // The records before that transaction may not need the segment that has failed.
            (Err(_), Some(end)) => {
                return Box::pin(self.fetch_span(query, tiers, &Span { offsets: offsets.start..end, ..read })).await;
            }
            (aborted, _) => aborted?,
        };
        Ok(Outcome::Found(Records { slice: self.slice(buffer, segment.start_offset), first_batch_bytes, aborted }))
    }

    /// The first local batch, for a read in a gap that reaches up to it.
    async fn fetch_local_batch(&self, query: &Query, offset: Offset) -> Result<Option<Records>, ReadError> {
        let partition = Arc::clone(&query.partition);
        let Query { isolation, hides_empty, .. } = *query;
        let read = self.pool.call(move || {
            let offsets = offset..partition.readable_to(isolation);
            let found = if hides_empty {
                partition.mirror().read_for_consumer(offsets, 1, true, isolation)?
            } else {
                partition.read_range(offsets, 1, true, isolation)?
            };
            let Some(FetchedSlice { slice, aborted }) = found else { return Ok(None) };
            let mut bytes = vec![0; slice.len];
            slice.file.read_exact_at(&mut bytes, slice.position)?;
            Ok::<_, ReadError>(Some((Buffer(vec![bytes.into()]), aborted)))
        });
        let found = read.await.ok_or(ReadError::Stopped)??;
        Ok(found.map(|(buffer, aborted)| Records {
            first_batch_bytes: buffer.len(),
            slice: self.slice(buffer, offset),
            aborted,
        }))
    }

    fn slice(&self, buffer: Buffer, segment: Offset) -> Slice {
        let len = buffer.len();
        Slice { file: buffer.into_file(&self.unsent_bytes), position: 0, len, segment, cold: false, missing: None }
    }
}
