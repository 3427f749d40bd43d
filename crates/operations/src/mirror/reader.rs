//! Reads a partition in both clusters, with its transaction markers. Each side holds one response and one decoded batch.

use std::collections::VecDeque;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::ops::Range;

use milena_client::admin::OffsetSpec;
use milena_client::{Admin, Corruption, Error, TopicPartition};
use milena_protocol::ErrorCode;
use milena_protocol::messages::fetch_response::PartitionData;
use milena_records::{AnyBatch, Batch, BatchError, Decompressor, Headers, any_batches};

use super::MirrorError;
use super::compare::{Comparison, Entry};
use super::logs::{in_partition, offsets};
use crate::fetch::fetch;

const FETCH_BYTES: i32 = 2 << 20;

/// The partitions that a command reads at the same time.
pub(super) const CONCURRENT_PARTITIONS: usize = 8;
const MAX_DECOMPRESSED_BYTES: usize = 256 << 20;
/// The offsets between two reports of progress.
const PROGRESS_STEP: i64 = 1000;

/// A partition in both clusters.
pub(super) struct Pair<'a> {
    pub target: &'a Admin,
    pub source: &'a Admin,
    pub partition: TopicPartition,
    pub is_compacted: bool,
}

impl Pair<'_> {
    /// Compares offsets that are below both high watermarks. The numbers passed to `progress` add up to their count.
    pub(super) async fn compare(&self, range: Range<i64>, progress: &dyn Fn(u64)) -> Result<Comparison, MirrorError> {
        let mut comparison = Comparison { is_compacted: self.is_compacted, ..Default::default() };
        let [mut local, mut source] =
            [self.target, self.source].map(|admin| Reader::new(admin, &self.partition, range.clone()));
        let named = |error| in_partition(&self.partition, error);
        let mut reported = range.start;
        loop {
            let here = local.peek().await.map_err(named)?;
            let there = source.peek().await.map_err(named).map_err(MirrorError::Source)?;
            comparison.start = local.log_start.max(source.log_start);
            let Some(offset) = comparison.step(here, there) else { break };
            local.pass(offset);
            source.pass(offset);
            if offset - reported >= PROGRESS_STEP {
                progress(offset.abs_diff(reported));
                reported = offset;
            }
        }
        progress(range.end.abs_diff(reported));
        Ok(comparison)
    }
}

struct Reader<'a> {
    admin: &'a Admin,
    partition: &'a TopicPartition,
    unread: Range<i64>,
    log_start: i64,
    /// Whole batches.
    fetched: Vec<u8>,
    decoded_bytes: usize,
    entries: VecDeque<Entry>,
    decompressor: Decompressor,
}

impl<'a> Reader<'a> {
    fn new(admin: &'a Admin, partition: &'a TopicPartition, offsets: Range<i64>) -> Self {
        Self {
            admin,
            partition,
            log_start: offsets.start,
            unread: offsets,
            fetched: Vec::new(),
            decoded_bytes: 0,
            entries: VecDeque::new(),
            decompressor: Decompressor::new(MAX_DECOMPRESSED_BYTES),
        }
    }

    async fn peek(&mut self) -> Result<Option<Entry>, Error> {
        while self.entries.is_empty() && !self.unread.is_empty() {
            if self.decoded_bytes == self.fetched.len() {
                Box::pin(self.refill()).await?;
                continue;
            }
            let batch = AnyBatch::first(&self.fetched[self.decoded_bytes..]).map_err(Corruption::from)?;
            self.decoded_bytes += batch.size();
            self.entries = decode(batch, &mut self.decompressor)?;
            self.entries.retain(|entry| self.unread.contains(&entry.offset));
            self.unread.start = self.unread.start.max(batch.next_offset());
        }
        Ok(self.entries.front().copied())
    }

    fn pass(&mut self, offset: i64) {
        if self.entries.front().is_some_and(|entry| entry.offset == offset) {
            self.entries.pop_front();
        }
    }

    async fn refill(&mut self) -> Result<(), Error> {
        let from = self.unread.start;
        match fetch(self.admin, self.partition, from, 1..=FETCH_BYTES, |data| whole_batches(data, from)).await {
            Err(error) if error.code() == Some(ErrorCode::OFFSET_OUT_OF_RANGE) => {
                let starts = offsets(self.admin, std::slice::from_ref(self.partition), OffsetSpec::Earliest).await?;
                self.log_start = starts.into_values().flatten().find(|start| *start > from).ok_or(error)?;
                self.unread.start = self.log_start;
            }
            fetched => {
                self.fetched = fetched?;
                self.decoded_bytes = 0;
            }
        }
        Ok(())
    }
}

/// Visits the batches that have these offsets, apart from those in old formats and those that retention deletes meanwhile.
pub(super) async fn for_each_batch(
    admin: &Admin,
    partition: &TopicPartition,
    offsets: Range<i64>,
    mut visit: impl FnMut(&Batch<'_>),
) -> Result<(), Error> {
    let mut reader = Reader::new(admin, partition, offsets);
    while !reader.unread.is_empty() {
        reader.fetched.clear();
        Box::pin(reader.refill()).await.map_err(|error| in_partition(partition, error))?;
        for batch in any_batches(&reader.fetched).map_while(Result::ok) {
            reader.unread.start = reader.unread.start.max(batch.next_offset());
            if let Some(batch) = batch.as_batch().filter(|batch| batch.base_offset() < reader.unread.end) {
                visit(batch);
            }
        }
    }
    Ok(())
}

/// The first offset of the oldest open transaction. `end` is a recent high watermark.
pub(super) async fn open_transaction(
    admin: &Admin,
    partition: &TopicPartition,
    end: i64,
) -> Result<Option<i64>, Error> {
    let first = |data: &PartitionData<'_>| Ok(Some(data.last_stable_offset).filter(|it| *it < data.high_watermark));
    fetch(admin, partition, end, 0..=FETCH_BYTES, first).await.map_err(|error| in_partition(partition, error))
}

/// Fails with a retriable error unless the batches reach beyond `from`.
fn whole_batches(data: &PartitionData<'_>, from: i64) -> Result<Vec<u8>, Error> {
    let bytes = data.records.as_ref().map(|records| records.bytes()).unwrap_or_default();
    let mut batches = any_batches(bytes);
    let mut end = from;
    for batch in &mut batches {
        match batch {
            Ok(batch) => end = batch.next_offset(),
            Err(BatchError::Truncated { .. }) => {}
            Err(error) => return Err(Corruption::from(error).into()),
        }
    }
    if end <= from {
        return Err(ErrorCode::OFFSET_NOT_AVAILABLE.into());
    }
    Ok(bytes[..batches.position()].to_vec())
}

fn decode(batch: AnyBatch<'_>, decompressor: &mut Decompressor) -> Result<VecDeque<Entry>, Corruption> {
    batch.verify_crc()?;
    let mut entries = VecDeque::new();
    let entry = |offset, timestamp, key: Option<&[u8]>, value: Option<&[u8]>, headers: Headers<'_>| Entry {
        offset,
        boundary: batch.as_batch().map_or(offset, |batch| batch.base_offset()),
        timestamp,
        key: hash(key),
        value: hash(value),
        headers: headers.iter().fold(0, |earlier, header| hash((earlier, header.key, header.value))),
        transaction: batch.as_batch().filter(|batch| batch.is_transactional()).map(|batch| batch.producer_id()),
        is_marker: batch.as_batch().is_some_and(|batch| batch.is_control()),
    };
    match batch {
        AnyBatch::Batch(batch) if batch.count() == 0 => {}
        AnyBatch::Batch(batch) => {
            for record in batch.records(decompressor)? {
                let it = record?;
                entries.push_back(entry(it.offset(&batch), it.timestamp(&batch), it.key, it.value, it.headers));
            }
        }
        AnyBatch::Legacy(message) => {
            for record in message.records(decompressor)? {
                let it = record?;
                entries.push_back(entry(it.offset, it.timestamp, it.key, it.value, Headers::new(0, &[])));
            }
        }
    }
    if let Some(last) = entries.back_mut() {
        last.boundary = batch.next_offset();
    }
    Ok(entries)
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

#[cfg(test)]
mod tests {
    use milena_records::{BatchBuilder, Compression, EndTransaction};

    use super::*;

    fn decoded(builder: BatchBuilder) -> VecDeque<Entry> {
        decode(AnyBatch::first(&builder.build().unwrap()).unwrap(), &mut Decompressor::new(1 << 20)).unwrap()
    }

    #[test]
    fn an_entry_depends_on_its_record_and_not_on_its_batch() {
        let mut both = BatchBuilder::new().base_offset(4).compression(Compression::Gzip, 1);
        both.push(1, None, None, &[]).push_named(2, Some(b""), Some(b""), &[("h", None)]);
        let mut second = BatchBuilder::new().base_offset(5).leader_epoch(9);
        second.push_named(2, Some(b""), Some(b""), &[("h", None)]);
        let both = decoded(both);
        assert_eq!(decoded(second), [both[1]]);
        assert_eq!([both[0].boundary, both[1].boundary], [4, 6]);
        assert!(both[0].key != both[1].key && both[0].value != both[1].value && both[0].headers != both[1].headers);
    }

    #[test]
    fn a_marker_has_its_producer_and_its_outcome() {
        let marker = |committed| decoded(EndTransaction { committed, coordinator_epoch: 0 }.marker(7, 0, 1))[0];
        assert!(marker(true).is_marker && marker(true).transaction == Some(7));
        assert_ne!(marker(true).key, marker(false).key);
    }
}
