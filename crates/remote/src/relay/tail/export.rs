//! Turns tails into ordinary remote segments. It needs no disk, which a pod may lack.
//!
//! The objects are read in the order of their uploads, and each partition's batches are collected in memory. Whenever that
//! is full, the largest collection becomes a segment. So the requests for objects do not grow with the partitions.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use milena_log::{RemoteState, SegmentBuilder};
use milena_records::EndTransaction;
use milena_replica::buffer::Buffer;
use milena_runtime::Env;
use milena_types::{BrokerId, Offset};

use super::download::download;
use super::{Located, RelayedRecords, SEGMENT_BYTES};
use crate::backup::shutdown::Decisions;
use crate::layout::{SegmentData, SegmentStore, corrupt, is_lasting};
use crate::retry::retry;
use crate::segment::{RemoteSegment, TopicIdPartition};

/// The records that are downloaded in one step.
const STEP_BYTES: usize = 32 << 20;
/// The memory that each long tail gets at least, and so the size of its segments. Further tails wait for another pass.
const MIN_SEGMENT_BYTES: usize = 2 << 20;
/// The segments that are uploaded at a time.
const CONCURRENCY: usize = 8;

/// What becomes of the records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// They are only read, for the state at the end of each tail.
    DryRun,
    /// They are stored.
    Store {
        /// Limit on the records that wait for their segments.
        buffer_bytes: usize,
    },
}

/// How far a tail was exported.
pub struct Exported {
    /// The state at the end of the partition's records, if it has any.
    pub state: Option<RemoteState>,
    /// The fault of the range at which the tail has ended early.
    pub fault: Option<io::Error>,
}

/// The export of some tails. Each one's segments are uploaded in order, so that the store has a shorter log after an error.
pub struct Export<'a> {
    sink: Sink<'a>,
    /// By the position of their tails. One that has ended is removed.
    writers: BTreeMap<usize, Writer<'a>>,
    /// The ranges that are left, with the positions of their tails.
    queue: VecDeque<(usize, &'a Located)>,
    ended: VecDeque<(usize, io::Result<Exported>)>,
}

struct Sink<'a> {
    env: &'a Env,
    store: &'a SegmentStore,
    patience: Duration,
    mode: Mode,
    decisions: Option<&'a Decisions>,
}

/// The progress of one tail.
struct Writer<'a> {
    partition: &'a TopicIdPartition,
    tail: &'a RelayedRecords,
    /// The number of ranges that it has had.
    done: usize,
    builder: SegmentBuilder,
    buffered_bytes: usize,
    /// Whether the other tails need its memory.
    must_finish_segment: bool,
    exported: Exported,
}

impl<'a> Export<'a> {
    /// None of the tails may be empty. Requests are retried for `patience`.
    pub fn new(
        env: &'a Env,
        store: &'a SegmentStore,
        tails: Vec<(&'a TopicIdPartition, &'a RelayedRecords)>,
        mode: Mode,
        patience: Duration,
    ) -> Self {
        let queue = order(tails.iter().map(|(_, tail)| *tail), mode);
        let writers = tails.into_iter().map(|(partition, tail)| Writer::new(partition, tail)).enumerate().collect();
        Self { sink: Sink { env, store, patience, mode, decisions: None }, writers, queue, ended: VecDeque::new() }
    }

    /// Ends each tail with the markers that it lacks for these transactions.
    #[must_use]
    pub fn completing(mut self, decisions: &'a Decisions) -> Self {
        self.sink.decisions = Some(decisions);
        self
    }

    /// Works until one more tail has ended, and returns its position. An error is the store's, and concerns only that tail.
    pub async fn next_ended(&mut self) -> Option<(usize, io::Result<Exported>)> {
        while self.ended.is_empty() && !self.queue.is_empty() {
            self.step().await;
        }
        self.ended.pop_front()
    }

    async fn step(&mut self) {
        let (positions, ranges): (Vec<_>, Vec<_>) = self.take_ranges().into_iter().unzip();
        let downloads = download(self.sink.store, &ranges, self.sink.patience).await;
        let mut by_tail = BTreeMap::<_, Vec<_>>::new();
        for (position, download) in positions.into_iter().zip(downloads) {
            by_tail.entry(position).or_default().push(download);
        }

        self.make_room();
        let sink = &self.sink;
        let work = self.writers.iter_mut().filter_map(|(position, writer)| {
            let downloads = by_tail.remove(position).unwrap_or_default();
            let has_work = writer.must_finish_segment || !downloads.is_empty();
            has_work.then_some(async move { (*position, writer.write(sink, downloads).await) })
        });
        let results: Vec<_> = stream::iter(work).buffer_unordered(CONCURRENCY).collect().await;

        for (position, result) in results {
            if result.is_err() || self.writers[&position].has_ended() {
                let writer = self.writers.remove(&position).expect("it has just worked");
                self.ended.push_back((position, result.map(|()| writer.exported)));
            }
        }
    }

    /// The next ranges of the tails that have not ended. It does not stop within an object.
    fn take_ranges(&mut self) -> Vec<(usize, &'a Located)> {
        let mut taken = Vec::<(usize, &Located)>::new();
        let mut bytes = 0;
        while let Some((position, range)) = self
            .queue
            .pop_front_if(|(_, next)| bytes < STEP_BYTES || taken.last().is_some_and(|(_, last)| last.key == next.key))
        {
            if self.writers.contains_key(&position) {
                bytes += range.entry.length as usize;
                taken.push((position, range));
            }
        }
        taken
    }

    /// Chooses the largest collections until the others fit into the buffer.
    fn make_room(&mut self) {
        let limit = match self.sink.mode {
            Mode::DryRun => STEP_BYTES,
            Mode::Store { buffer_bytes } => buffer_bytes,
        };
        let mut writers = Vec::from_iter(self.writers.values_mut());
        writers.sort_by_key(|writer| Reverse(writer.buffered_bytes));

        let mut total: usize = writers.iter().map(|writer| writer.buffered_bytes).sum();
        for writer in writers {
            writer.must_finish_segment = total > limit;
            total -= writer.buffered_bytes;
        }
    }
}

/// All ranges with the positions of their tails: each tail's in their order, and those of an object together where possible.
fn order<'a>(tails: impl Iterator<Item = &'a RelayedRecords>, mode: Mode) -> VecDeque<(usize, &'a Located)> {
    let mut ranked = Vec::new();
    let mut pass = 0;
    let mut pass_bytes = 0;
    for (position, tail) in tails.enumerate() {
        let share = tail.ranges.iter().map(|range| range.entry.length as usize).sum::<usize>().min(MIN_SEGMENT_BYTES);
        pass_bytes += share;
        if matches!(mode, Mode::Store { buffer_bytes } if pass_bytes > buffer_bytes) {
            pass += 1;
            pass_bytes = share;
        }

        // A range that was uploaded again is needed as early as those after it.
        let mut due = (i64::MAX, "");
        for (index, range) in tail.ranges.iter().enumerate().rev() {
            due = due.min((range.uploaded_ms, &range.key));
            ranked.push(((pass, due, position, index), range));
        }
    }

    ranked.sort_unstable_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|((_, _, position, _), range)| (position, range)).collect()
}

impl<'a> Writer<'a> {
    fn new(partition: &'a TopicIdPartition, tail: &'a RelayedRecords) -> Self {
        Self {
            partition,
            tail,
            done: 0,
            builder: tail.state.as_ref().map(SegmentBuilder::after).unwrap_or_default(),
            buffered_bytes: 0,
            must_finish_segment: false,
            exported: Exported { state: tail.state.clone(), fault: None },
        }
    }

    fn has_ended(&self) -> bool {
        self.done == self.tail.ranges.len() || self.exported.fault.is_some()
    }

    /// Adds the tail's next ranges.
    async fn write(&mut self, sink: &Sink<'_>, downloads: Vec<io::Result<Bytes>>) -> io::Result<()> {
        let log_start = self.tail.state.is_none().then_some(self.tail.start);
        for download in downloads {
            let range = &self.tail.ranges[self.done];
            match download.and_then(|bytes| chosen_batches(range, &bytes, log_start)) {
                Ok(records) => self.append(sink, &records).await?,
                Err(error) if is_lasting(&error) => {
                    self.exported.fault = Some(error);
                    break;
                }
                Err(error) => return Err(error),
            }
            self.done += 1;
        }

        if self.done == self.tail.ranges.len() {
            // Never in a segment of their own: a second run would find no tail to add them to.
            for marker in milena_records::batches(&self.missing_markers(sink)).flatten() {
                self.builder.push(&marker)?;
            }
        }
        if self.must_finish_segment || self.has_ended() {
            self.finish_segment(sink).await?;
        }
        Ok(())
    }

    /// The commit markers that follow the tail's last record.
    fn missing_markers(&self, sink: &Sink<'_>) -> Vec<u8> {
        let Some((decisions, epoch)) = sink.decisions.zip(self.tail.epoch()) else { return Vec::new() };
        let partition = (self.partition.topic_id, self.partition.partition);
        let end = self.tail.offsets().end;
        let committed = self.builder.producers().filter(|it| {
            it.current_txn_first_offset
                .is_some_and(|first| decisions.is_committed(partition, it.producer_id, first..end))
        });

        let mut markers = Vec::new();
        for (offset, producer) in (end.0..).zip(committed) {
            let commit = EndTransaction { committed: true, coordinator_epoch: producer.coordinator_epoch.max(0) };
            let marker = commit.marker(producer.producer_id, producer.epoch, producer.timestamp);
            let batch = marker.base_offset(offset).leader_epoch(epoch.0).build();
            markers.extend(batch.expect("a short batch without compression can be built"));
        }
        markers
    }

    async fn append(&mut self, sink: &Sink<'_>, records: &[u8]) -> io::Result<()> {
        for batch in milena_records::batches(records) {
            let batch = batch.map_err(io::Error::other)?;
            if !self.builder.admits(&batch, SEGMENT_BYTES as usize) {
                self.finish_segment(sink).await?;
            }
            self.builder.push(&batch)?;
            self.buffered_bytes += batch.bytes().len();
        }
        Ok(())
    }

    async fn finish_segment(&mut self, Sink { env, store, patience, mode, .. }: &Sink<'_>) -> io::Result<()> {
        let in_memory = |bytes: Vec<u8>| Buffer(vec![bytes.into()]).into_file(&Arc::default());
        let Some((export, state)) = self.builder.finish(env.now_ms(), in_memory) else { return Ok(()) };
        self.exported.state = Some(state);
        self.buffered_bytes = 0;
        if *mode == Mode::DryRun {
            return Ok(());
        }

        let segment = RemoteSegment::new_copy(self.partition.clone(), &export, BrokerId(-1), env)?;
        let data = SegmentData::from(export);
        retry(*patience, async |_| store.upload(&segment, data.clone()).await).await.map(drop)
    }
}

/// The batches of a range that have its chosen offsets. Only the start of the log can be inside of one.
fn chosen_batches(range: &Located, bytes: &Bytes, log_start: Option<Offset>) -> io::Result<Bytes> {
    let batches = || milena_records::any_batches(bytes).flatten();
    let offsets = &range.entry.offsets;

    let is_boundary = |offset: Offset| batches().any(|it| [it.base_offset(), it.next_offset()].contains(&offset.0));
    if !is_boundary(offsets.end) || !(Some(offsets.start) == log_start || is_boundary(offsets.start)) {
        return Err(corrupt(&range.key, "has batches that overlap those of another object"));
    }

    let size_below = |offset: Offset| -> usize {
        batches().take_while(|batch| batch.next_offset() <= offset.0).map(|batch| batch.size()).sum()
    };
    Ok(bytes.slice(size_below(offsets.start)..size_below(offsets.end)))
}

#[cfg(test)]
mod tests;
