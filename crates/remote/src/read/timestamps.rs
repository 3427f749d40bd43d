//! Lookups by time. The local log is searched first, so a segment that is deleted locally meanwhile is not missed.

use std::cmp::Reverse;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use milena_log::TimestampOffset;
use milena_memory::Use;
use milena_records::{Decompressor, RecordError, any_batches};
use milena_replica::partition::Partition;
use milena_replica::settings::MAX_DECOMPRESSED_BYTES;
use milena_types::{LeaderEpoch, Offset};
use tokio::time::timeout;

use super::batches::{Batches, Position};
use super::spans::{Span, Tiers};
use super::{ReadError, Reader, field};
use crate::layout::IndexKind;
use crate::metrics::Activity;

type Found = Option<TimestampOffset>;

/// Which of the records from a timestamp on is wanted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Goal {
    First,
    Largest,
}

impl Reader {
    /// The first record of both tiers at or after `timestamp`, or without one, the first with the largest timestamp. `local` is
    /// the result in the local log. The default of `limit` is `remote.list.offsets.request.timeout.ms`.
    pub fn find_timestamp(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        timestamp: Option<i64>,
        local: Found,
        limit: Option<Duration>,
    ) -> BoxFuture<'static, Result<Found, ReadError>> {
        let limit = limit.unwrap_or_else(|| self.config.load().remote_list_offsets_request_timeout());
        let reader = Arc::clone(self);
        let partition = Arc::clone(partition);
        self.call(Box::pin(async move {
            let _delayed = reader.metrics.begin(Activity::DelayedListOffsets);
            let found = timeout(limit, reader.search(&partition, timestamp, local)).await;
            let found = found.inspect_err(|_| reader.metrics.expired_list_offsets.add(1))?;
            found.inspect_err(|error| reader.report(&partition, error))
        }))
    }

    /// The largest timestamp of the remote segment with `offset`. It comes from the metadata, so the store gets no request.
    pub fn largest_timestamp_around(&self, partition: &Partition, offset: Offset) -> Option<i64> {
        Some(Tiers::of(partition, &self.catalog).ok()?.copies(offset).first()?.segment.max_timestamp_ms)
    }

    async fn search(&self, partition: &Partition, timestamp: Option<i64>, local: Found) -> Result<Found, ReadError> {
        loop {
            let tiers = Tiers::of(partition, &self.catalog)?;
            if local.is_some_and(|local| local.offset < tiers.log.log_start) {
                // The client's retry searches the local log again.
                return Err(ReadError::NotReady);
            }
            let found = match timestamp {
                Some(timestamp) => self.first_since(&tiers, timestamp).await.map(|found| found.or(local)),
                None => self.largest(&tiers, local).await,
            };
            // Retention may have overtaken the search.
            let log_start = partition.log_start_offset();
            if log_start == tiers.log.log_start
                || found.as_ref().is_ok_and(|found| found.is_none_or(|it| it.offset >= log_start))
            {
                return found;
            }
        }
    }

    async fn first_since(&self, tiers: &Tiers, timestamp: i64) -> Result<Found, ReadError> {
        for span in tiers.spans(tiers.log.log_start) {
            if let Some(found) = self.search_span(&span?, timestamp, Goal::First).await? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    async fn largest(&self, tiers: &Tiers, mut best: Found) -> Result<Found, ReadError> {
        let rank = |found: &TimestampOffset| (found.timestamp, Reverse(found.offset));
        let best_case = |span: &Span| (span.segment.max_timestamp_ms, Reverse(span.offsets.start));
        let mut spans = tiers.spans(tiers.log.log_start).collect::<Result<Vec<_>, _>>()?;
        spans.sort_by_key(best_case);
        while let Some(span) = spans.pop().filter(|span| best.is_none_or(|best| rank(&best) < best_case(span))) {
            let mut found = self.search_span(&span, span.segment.max_timestamp_ms, Goal::First).await?;
            if found.is_none() {
                // The segment's largest timestamp is below the log start offset, or in another lineage.
                found = self.search_span(&span, best.map_or(0, |best| best.timestamp), Goal::Largest).await?;
            }
            best = best.into_iter().chain(found).max_by_key(rank);
        }
        Ok(best)
    }

    async fn search_span(&self, span: &Span, timestamp: i64, goal: Goal) -> Result<Found, ReadError> {
        if span.segment.max_timestamp_ms < timestamp {
            return Ok(None);
        }
        let mut batches = self.seek_timestamp(span, timestamp).await?;
        let mut search = Search { goal, timestamp, offsets: span.offsets.clone(), found: None };
        while !search.is_done() && !batches.is_at_end() && batches.position.offset < span.offsets.end {
            let buffer = batches.step(&mut |_| true).await?;
            let decompressor = Decompressor::new(MAX_DECOMPRESSED_BYTES).within(self.env.memory(Use::Decompression));
            let searched = self.pool.call(move || search.scan(&buffer.get(0..buffer.len()), decompressor));
            search = searched.await.ok_or(ReadError::Stopped)?.map_err(|error| batches.reject(error))?;
        }
        Ok(search.found)
    }

    /// Skips batches that are below the span or older than `timestamp`.
    async fn seek_timestamp(&self, Span { segment, offsets }: &Span, timestamp: i64) -> Result<Batches<'_>, ReadError> {
        let index = self.cache.index(segment, IndexKind::Time).await?;
        let entries = index.as_chunks::<12>().0;
        let time_of = |entry: &[u8; 12]| i64::from_be_bytes(field(entry, 0));
        let offset_of =
            |entry: &[u8; 12]| segment.start_offset.saturating_add(u32::from_be_bytes(field(entry, 8)).into());
        let older = entries[..entries.partition_point(|entry| time_of(entry) < timestamp)].last().copied();
        drop(index);
        let Some(entry) = older.filter(|entry| offset_of(entry) > offsets.start) else {
            return Batches::seek(&self.cache, segment, offsets.start, None).await;
        };
        let mut batches = Batches::seek(&self.cache, segment, offset_of(&entry), None).await?;
        // The index has no checksum, so an entry counts only if its batch confirms it.
        let indexed = time_of(&entry);
        if batches.read(0, &mut |batch| batch.max_timestamp() == indexed).await?.is_empty() {
            batches.position = Position::start_of(segment);
        }
        Ok(batches)
    }
}

/// A search among the records of a span.
struct Search {
    goal: Goal,
    timestamp: i64,
    offsets: Range<Offset>,
    found: Found,
}

impl Search {
    fn is_done(&self) -> bool {
        self.goal == Goal::First && self.found.is_some()
    }

    fn wants(&self, timestamp: i64) -> bool {
        !self.is_done() && timestamp >= self.timestamp && self.found.is_none_or(|found| timestamp > found.timestamp)
    }

    /// Decompresses, so it may be slow. The batches are verified.
    fn scan(mut self, batches: &[u8], mut decompressor: Decompressor) -> Result<Self, RecordError> {
        for batch in any_batches(batches).flatten() {
            if !self.wants(batch.max_timestamp()) {
                continue;
            }
            let leader_epoch = LeaderEpoch::from_wire(batch.partition_leader_epoch());
            batch.each_timestamp(&mut decompressor, &mut |timestamp, offset| {
                if self.wants(timestamp) && self.offsets.contains(&Offset(offset)) {
                    self.found = Some(TimestampOffset { timestamp, offset: Offset(offset), leader_epoch });
                }
            })?;
        }
        Ok(self)
    }
}
