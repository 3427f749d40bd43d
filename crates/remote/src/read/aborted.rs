//! The aborted transactions among remote records. A marker can be in any later segment of either tier, so the search goes on
//! until every transaction of the records is known to have ended.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use milena_log::AbortedTxn;
use milena_records::{AnyBatch, EndTransaction};
use milena_replica::partition::Partition;
use milena_types::Offset;

use super::spans::{Span, Tiers};
use super::{ReadError, Reader, state_after};
use crate::layout::IndexKind;
use crate::segment::RemoteSegment;

/// The transactions in the batches of a read.
#[derive(Default)]
pub(super) struct Transactions {
    pub exist: bool,
    /// The first offset in the read of each transaction whose end is unknown, by producer id.
    open: BTreeMap<i64, Offset>,
    /// The producer id and first offset of each transaction with an abort marker in the read, by the marker's offset.
    unlisted: BTreeMap<Offset, (i64, Offset)>,
    aborted: Vec<AbortedTxn>,
}

impl Transactions {
    pub(super) fn note(&mut self, batch: &AnyBatch<'_>) {
        let Some(batch) = batch.as_batch().filter(|batch| batch.is_transactional()) else { return };
        self.exist = true;
        let offset = Offset(batch.base_offset());
        if !batch.is_control() {
            self.open.entry(batch.producer_id()).or_insert(offset);
        } else if let Some(first) = self.open.remove(&batch.producer_id())
            && EndTransaction::of(batch).is_some_and(|marker| !marker.committed)
        {
            self.unlisted.insert(offset, (batch.producer_id(), first));
        }
    }

    /// The first offset of a transaction that has no marker in the read.
    pub(super) fn first_open(&self) -> Option<Offset> {
        self.open.values().copied().min()
    }

    /// Takes the next index entries, and keeps those that begin before `end`.
    fn add(&mut self, entries: impl Iterator<Item = AbortedTxn>, end: Offset) {
        for entry in entries {
            if entry.first_offset < end {
                self.aborted.push(entry);
                if entry.last_offset >= end {
                    self.open.remove(&entry.producer_id);
                }
            }
            let marked = self.unlisted.get(&entry.last_offset);
            if marked
                .is_some_and(|(producer_id, first)| *producer_id == entry.producer_id && entry.first_offset <= *first)
            {
                self.unlisted.remove(&entry.last_offset);
            }
            // Later aborted transactions start at or after this last stable offset.
            if entry.last_stable_offset >= end {
                return self.open.clear();
            }
        }
    }
}

impl Reader {
    pub(super) async fn aborted(
        &self,
        partition: &Arc<Partition>,
        read: &Span,
        mut transactions: Transactions,
    ) -> Result<Vec<AbortedTxn>, ReadError> {
        if !transactions.exist {
            return Ok(Vec::new());
        }
        let Range { start, end } = read.offsets;
        self.search_index(read, end, &mut transactions).await?;
        if let Some(marker) = transactions.unlisted.keys().next() {
            return Err(self
                .cache
                .reject(&read.segment, format!("the transaction index lacks the abort at offset {marker}")));
        }
        let mut searched_to = end;
        let mut last = Arc::clone(&read.segment);
        while !transactions.open.is_empty() {
            let tiers = Tiers::of(partition, &self.catalog)?;
            for span in tiers.spans(searched_to) {
                let search = async {
                    let span = span?;
                    self.search_index(&span, end, &mut transactions).await.map(|()| span)
                };
                let span = match search.await {
                    Ok(span) => span,
                    // A lost segment matters only to the transactions that reach it.
                    Err(_) if searched_to > last.last_offset && self.has_ended_all(&last, end).await => {
                        return Ok(transactions.aborted);
                    }
                    Err(error) => return Err(error),
                };
                if transactions.open.is_empty() {
                    return Ok(transactions.aborted);
                }
                searched_to = span.offsets.end;
                last = span.segment;
            }
            let partition = Arc::clone(partition);
            let local = self.pool.call(move || partition.tiering().aborted_between(start, end));
            let (local_start, entries) = local.await.ok_or(ReadError::Stopped)??;
            // Otherwise, local segments were deleted during the search.
            if local_start <= searched_to {
                transactions.add(entries.into_iter().filter(|entry| entry.last_offset >= searched_to), end);
                break;
            }
        }
        Ok(transactions.aborted)
    }

    /// Adds the transactions that begin before `end` and have their abort markers in a span.
    async fn search_index(
        &self,
        Span { segment, offsets }: &Span,
        end: Offset,
        transactions: &mut Transactions,
    ) -> Result<(), ReadError> {
        if segment.txn_index_empty {
            return Ok(());
        }
        let index = self.cache.index(segment, IndexKind::Transaction).await?;
        let entries = AbortedTxn::parse_index(&index, segment.start_offset..segment.last_offset.saturating_add(1));
        let entries =
            entries.ok_or_else(|| self.cache.reject(segment, "the transaction index has an invalid entry"))?;
        transactions.add(entries.into_iter().filter(|entry| offsets.contains(&entry.last_offset)), end);
        // Kafka before 4.0 does not flag empty indexes. The producer snapshot saves requesting all later ones.
        if index.is_empty()
            && offsets.end > segment.last_offset
            && !transactions.open.is_empty()
            && self.has_ended_all(segment, end).await
        {
            transactions.open.clear();
        }
        Ok(())
    }

    /// Whether a segment's snapshot shows that no transaction from before `end` is open after it.
    async fn has_ended_all(&self, segment: &Arc<RemoteSegment>, end: Offset) -> bool {
        let state = state_after(&self.cache, segment).await;
        state.is_ok_and(|state| {
            state.producers().iter().filter_map(|it| it.current_txn_first_offset).all(|first| first >= end)
        })
    }
}
