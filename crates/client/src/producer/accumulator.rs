//! Buffers unsent records in per-partition batches. The caller encodes each record directly into the open batch. The
//! sender takes a batch when it is full or its linger time has passed.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use milena_records::{BATCH_OVERHEAD, BatchBuilder, Compression};
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::batch_size::BatchSize;
use super::config::ProducerConfig;
use super::delivery::{Completion, Delivery, Outcome};
use super::partitioner::{self, Sticky};
use super::record::Record;
use crate::error::Error;
use crate::metadata::{Metadata, Topic};
use crate::metrics::ProducerMetrics;

/// A topic's index in the accumulator, and a partition.
pub(super) type Key = (usize, i32);

/// Safety factor on the estimated size of a compressed batch.
const ESTIMATE_MARGIN: f32 = 1.05;
/// Step sizes for the estimated compression ratio, which worsens quickly and improves slowly.
const RATIO_WORSE: f32 = 0.05;
const RATIO_BETTER: f32 = 0.005;

/// Why a record could not be appended immediately.
#[derive(Debug)]
pub(super) enum AppendError {
    /// The topic or the requested partition is unknown.
    Unknown,
    /// `buffer.memory` is exhausted.
    BufferFull,
    /// A permanent error.
    Failed(Error),
}

/// A batch that is being filled or waits to be sent.
#[derive(Debug)]
pub(super) struct OpenBatch {
    /// Increases in order of batch creation.
    pub(super) number: u64,
    pub(super) key: Key,
    pub(super) builder: BatchBuilder,
    pub(super) completion: Arc<Completion>,
    pub(super) created_at: Instant,
}

#[derive(Debug)]
pub(super) struct Accumulator {
    config: Arc<ProducerConfig>,
    template: BatchBuilder,
    pub(super) metrics: ProducerMetrics,
    state: Mutex<State>,
    /// Notifies the sender that it has work.
    pub(super) work: Notify,
    /// Notifies blocked callers that buffer memory may be available.
    memory_available: Notify,
}

#[derive(Debug)]
struct State {
    topics: Vec<TopicState>,
    names: FxHashMap<Arc<str>, usize>,
    /// Partitions that have batches.
    active: Vec<Key>,
    /// The total size of all unfinished batches, in bytes.
    used: usize,
    /// Whether a caller is waiting for buffer memory. If so, batches are sent without lingering.
    starved: bool,
    /// The error that rejects new records, once the producer has closed or failed.
    ended: Option<Error>,
    next_number: u64,
    /// Batches with a lower number are sent without lingering.
    flush_before: u64,
    unfinished: BTreeMap<u64, Arc<Completion>>,
    /// When the sender's timer next wakes it.
    sender_wakes_at: Option<Instant>,
    replaced: Vec<Replaced>,
    rng: Rng,
}

#[derive(Debug)]
struct TopicState {
    topic: Arc<Topic>,
    queues: Vec<Queue>,
    sticky: Sticky,
    batch_size: BatchSize,
    /// The estimated ratio of compressed to uncompressed size.
    ratio: f32,
}

#[derive(Debug, Default)]
struct Queue {
    batches: VecDeque<OpenBatch>,
    is_active: bool,
    /// Whether the sticky partitioner may choose it.
    is_eligible: bool,
}

/// A topic that has been created again. Its batches were partitioned for the former one, so they are to fail.
#[derive(Debug)]
pub(super) struct Replaced {
    pub(super) topic_index: usize,
    /// The first batch that can be for the new topic.
    pub(super) next_number: u64,
    /// Those that were not sent yet.
    pub(super) batches: Vec<OpenBatch>,
}

/// The result of [`Accumulator::take_ready`].
#[derive(Debug, Default)]
pub(super) struct Ready {
    pub(super) batches: Vec<OpenBatch>,
    /// When the next lingering batch becomes ready.
    pub(super) wake_at: Option<Instant>,
}

impl Accumulator {
    pub(super) fn new(config: Arc<ProducerConfig>, metrics: ProducerMetrics, rng: Rng) -> Self {
        let template = BatchBuilder::new()
            .compression(config.compression, config.level)
            .transactional(config.transactional_id.is_some());
        let state = Mutex::new(State::new(rng));
        Self { config, template, metrics, state, work: Notify::new(), memory_available: Notify::new() }
    }

    /// Writes a record into its batch.
    pub(super) fn append(&self, record: &Record<'_>, timestamp: i64) -> Result<Delivery, AppendError> {
        let size = record.size_bound();
        self.check_size(size)?;
        let mut guard = self.state.lock();
        let state = &mut *guard;
        if let Some(error) = &state.ended {
            return Err(AppendError::Failed(error.clone()));
        }
        let topic_index = *state.names.get(record.topic).ok_or(AppendError::Unknown)?;
        if state.used + size + BATCH_OVERHEAD > self.config.buffer_memory {
            state.starved = true;
            drop(guard);
            self.work.notify_one();
            return Err(AppendError::BufferFull);
        }
        let (partition, sticky) = self.partition(&mut state.topics[topic_index], record, &mut state.rng)?;
        let (is_new, full) = self.ensure_batch(state, (topic_index, partition), size);
        let topic = &mut state.topics[topic_index];
        let batch = topic.queues[partition as usize].batches.back_mut().expect("ensure_batch provided a batch");
        let before = if is_new { 0 } else { batch.builder.uncompressed_size() };
        let index = batch.builder.count();
        batch.builder.push_named(timestamp, record.key, record.value, record.headers);
        let delivery = Delivery::new(Arc::clone(&batch.completion), index, timestamp);
        let added = batch.builder.uncompressed_size() - before;
        let now_full = topic.ratio * batch.builder.uncompressed_size() as f32 >= self.config.batch_size as f32;
        let (number, since) = (batch.number, batch.created_at);
        if sticky {
            topic.sticky.added(added, self.config.batch_size, now_full || full);
        }
        state.used += added;
        let at_once = now_full || full || state.starved || number < state.flush_before;
        let wake = (is_new || at_once) && state.wakes_sender((!at_once).then(|| since + self.config.ready_after()));
        drop(guard);
        if wake {
            self.work.notify_one();
        }
        Ok(delivery)
    }

    fn check_size(&self, size: usize) -> Result<(), AppendError> {
        let size = size + BATCH_OVERHEAD;
        for (limit, key) in
            [(self.config.max_request_size, "max.request.size"), (self.config.buffer_memory, "buffer.memory")]
        {
            if size > limit {
                return Err(AppendError::Failed(Error::RecordTooLarge { size, limit, key }));
            }
        }
        Ok(())
    }

    /// Returns the record's partition, and whether the sticky partitioner chose it.
    fn partition(
        &self,
        topic: &mut TopicState,
        record: &Record<'_>,
        rng: &mut Rng,
    ) -> Result<(i32, bool), AppendError> {
        let count = topic.topic.partitions.len();
        if count == 0 {
            return Err(AppendError::Unknown);
        }
        if let Some(partition) = record.partition {
            let exists = usize::try_from(partition).is_ok_and(|partition| partition < count);
            return if exists { Ok((partition, false)) } else { Err(AppendError::Unknown) };
        }
        if let Some(partitioner) = &self.config.partitioner {
            if let Some(partition) = partitioner.partition(&topic.topic, record.key, record.value) {
                let exists = usize::try_from(partition).is_ok_and(|partition| partition < count);
                let no_such = || Error::NoSuchPartition { partition, of: count };
                return if exists { Ok((partition, false)) } else { Err(AppendError::Failed(no_such())) };
            }
        } else if let Some(key) = record.key.filter(|_| !self.config.ignore_keys) {
            return Ok((partitioner::partition_of_key(key, count), false));
        }
        let TopicState { topic, queues, sticky, .. } = topic;
        let led = topic.partitions.iter().zip(&*queues).filter(|(_, queue)| queue.is_eligible);
        let waiting =
            led.map(|(partition, queue)| (partition.index, if self.config.adaptive { queue.batches.len() } else { 0 }));
        let choose = || {
            let chosen = partitioner::weighted(waiting, |total| rng.usize(..total));
            chosen.unwrap_or_else(|| rng.i32(0..count as i32))
        };
        Ok((sticky.current(choose), true))
    }

    /// Ensures that the partition's last batch can hold `size` more bytes. Returns whether a new batch was started, and
    /// whether that closed a full one.
    fn ensure_batch(&self, state: &mut State, key: Key, size: usize) -> (bool, bool) {
        let topic = &mut state.topics[key.0];
        let margin = if self.config.compression == Compression::None { 1.0 } else { ESTIMATE_MARGIN };
        let queue = &mut topic.queues[key.1 as usize];
        if let Some(batch) = queue.batches.back() {
            let then = (batch.builder.uncompressed_size() + size) as f32 * topic.ratio * margin;
            if then <= self.config.batch_size as f32 {
                return (false, false);
            }
        }
        let full = !queue.batches.is_empty();
        let completion = Arc::new(Completion::new(Arc::clone(&topic.topic.name), key.1));
        let number = state.next_number;
        state.next_number += 1;
        state.unfinished.insert(number, Arc::clone(&completion));
        let mut builder = self.template.clone();
        // A busy partition fills its batches, so allocate the full size up front.
        builder.reserve(if full { self.config.batch_size.max(size + BATCH_OVERHEAD) } else { size + BATCH_OVERHEAD });
        queue.batches.push_back(OpenBatch { number, key, builder, completion, created_at: Instant::now() });
        if !queue.is_active {
            queue.is_active = true;
            state.active.push(key);
        }
        (true, full)
    }

    /// Adds or updates a topic's metadata. The topic keeps its index, and removed partitions keep their batches, unless
    /// records are independent: see [`Replaced`].
    pub(super) fn put_topic(&self, topic: Arc<Topic>, cluster: &Metadata) {
        let mut guard = self.state.lock();
        let state = &mut *guard;
        let topic_index = *state.names.entry(Arc::clone(&topic.name)).or_insert_with(|| {
            let new = TopicState {
                topic: Arc::clone(&topic),
                queues: Vec::new(),
                sticky: Sticky::default(),
                batch_size: BatchSize::new(self.config.batch_size, self.config.max_batch_size),
                ratio: 1.0,
            };
            state.topics.push(new);
            state.topics.len() - 1
        });
        let known = &mut state.topics[topic_index];
        if self.config.has_independent_records && known.topic.id != topic.id {
            let batches = known.queues.iter_mut().flat_map(|queue| queue.batches.drain(..)).collect();
            state.replaced.push(Replaced { topic_index, next_number: state.next_number, batches });
            self.work.notify_one();
        }

        let partitions = known.queues.len().max(topic.partitions.len());
        known.queues.resize_with(partitions, Queue::default);
        let is_near = |leader| cluster.broker(leader).is_some_and(|it| it.rack.as_ref() == Some(&self.config.rack));
        let stays_near = self.config.is_rack_aware && topic.partitions.iter().filter_map(|it| it.leader).any(is_near);
        for (partition, queue) in (0..).zip(&mut known.queues) {
            queue.is_eligible = topic.leader(partition).is_some_and(|leader| !stays_near || is_near(leader));
        }
        known.sticky.leave_if(|partition| !known.queues[partition as usize].is_eligible);
        known.topic = topic;
    }

    pub(super) fn take_replaced(&self) -> Vec<Replaced> {
        std::mem::take(&mut self.state.lock().replaced)
    }

    /// Whether this very metadata is in use.
    pub(super) fn has_topic(&self, topic: &Arc<Topic>) -> bool {
        let state = self.state.lock();
        state.names.get(&topic.name).is_some_and(|index| Arc::ptr_eq(&state.topics[*index].topic, topic))
    }

    /// Has the next record without a key choose its partition anew, unless it can join a batch that waits.
    pub(super) fn leave_idle_partition(&self, topic: &str) {
        let State { names, topics, .. } = &mut *self.state.lock();
        if let Some(TopicState { sticky, queues, .. }) = names.get(topic).map(|index| &mut topics[*index]) {
            sticky.leave_if(|partition| queues[partition as usize].batches.is_empty());
        }
    }

    /// The largest partition count that a topic has had.
    pub(super) fn partition_queues(&self, topic_index: usize) -> usize {
        self.state.lock().topics[topic_index].queues.len()
    }

    /// Looks up a topic by index.
    pub(super) fn topic(&self, topic_index: usize) -> Arc<Topic> {
        Arc::clone(&self.state.lock().topics[topic_index].topic)
    }

    /// The empty builder that new batches are cloned from.
    pub(super) fn template(&self) -> &BatchBuilder {
        &self.template
    }

    /// Topics with a partition that this broker leads.
    pub(super) fn topics_led_by(&self, broker: i32) -> Vec<(usize, Arc<Topic>)> {
        let state = self.state.lock();
        let led = state
            .topics
            .iter()
            .enumerate()
            .filter(|(_, known)| known.topic.partitions.iter().any(|partition| partition.leader == Some(broker)));
        led.map(|(topic_index, known)| (topic_index, Arc::clone(&known.topic))).collect()
    }

    /// Takes the ready batches that `may_take` accepts, at most one per partition. `may_take` receives the batch's key,
    /// its topic's metadata and its uncompressed size.
    pub(super) fn take_ready(&self, now: Instant, mut may_take: impl FnMut(Key, &Arc<Topic>, usize) -> bool) -> Ready {
        let mut guard = self.state.lock();
        let state = &mut *guard;
        let mut ready = Ready::default();
        let (starved, flush_before) = (state.starved || state.ended.is_some(), state.flush_before);
        let topics = &mut state.topics;
        state.active.retain(|&key| {
            let topic = &mut topics[key.0];
            let queue = &mut topic.queues[key.1 as usize];
            let Some(first) = queue.batches.front() else {
                queue.is_active = false;
                return false;
            };
            let size = first.builder.uncompressed_size();
            let full = queue.batches.len() > 1 || topic.ratio * size as f32 >= self.config.batch_size as f32;
            let linger_ends = first.created_at + self.config.ready_after();
            if full || starved || first.number < flush_before || linger_ends <= now {
                let (count, size) = topic.batch_size.joinable(queue.batches.iter().map(|batch| &batch.builder));
                if may_take(key, &topic.topic, size) {
                    ready.batches.extend(queue.batches.drain(..count).reduce(|mut joined, next| {
                        state.unfinished.remove(&next.number);
                        state.used -= joined.builder.uncompressed_size() + next.builder.uncompressed_size();
                        joined.join(next);
                        state.used += joined.builder.uncompressed_size();
                        joined
                    }));
                    if let Some(next) = queue.batches.front() {
                        ready.wake_no_later_than(next.created_at + self.config.ready_after());
                    }
                }
            } else {
                ready.wake_no_later_than(linger_ends);
            }
            true
        });
        // Rotate, so that the same partitions do not always come first.
        if let Some(middle) = state.active.len().checked_sub(1).filter(|last| *last > 0) {
            state.active.rotate_left(1 + state.rng.usize(..middle));
        }
        state.sender_wakes_at = None;
        self.record_available_memory(state);
        ready
    }

    /// Records that the sender sleeps until `until` unless it is woken.
    pub(super) fn sender_waits(&self, until: Instant) {
        self.state.lock().sender_wakes_at = Some(until);
    }

    /// Updates a topic's estimated compression ratio after a batch was compressed from `from` to `to` bytes.
    pub(super) fn update_ratio(&self, topic_index: usize, from: usize, to: usize) {
        let observed = to as f32 / from.max(1) as f32;
        let topic = &mut self.state.lock().topics[topic_index];
        topic.ratio = if observed > topic.ratio {
            (topic.ratio + RATIO_WORSE).max(observed)
        } else {
            (topic.ratio - RATIO_BETTER).max(observed)
        };
    }

    /// Suits these topics' batches to the latency of a request.
    pub(super) fn acknowledged(&self, topic_indexes: impl Iterator<Item = usize>, latency: Duration) {
        let mut state = self.state.lock();
        topic_indexes.for_each(|index| state.topics[index].batch_size.acknowledged(latency));
    }

    /// Resets the estimate to no compression, after the broker rejected a batch of this topic as too large. Returns the
    /// size for its parts.
    pub(super) fn rejected(&self, topic_index: usize, bytes: usize) -> usize {
        let topic = &mut self.state.lock().topics[topic_index];
        topic.ratio = topic.ratio.max(1.0);
        topic.batch_size.rejected(bytes);
        topic.batch_size.current
    }

    /// Registers a part of a split batch and returns its number.
    pub(super) fn register_split_part(&self, completion: &Arc<Completion>) -> u64 {
        let mut state = self.state.lock();
        let number = state.next_number;
        state.next_number += 1;
        state.unfinished.insert(number, Arc::clone(completion));
        number
    }

    /// Removes a completed batch and releases its buffer memory.
    pub(super) fn finished(&self, number: u64, memory: usize) {
        let mut state = self.state.lock();
        state.unfinished.remove(&number);
        state.used -= memory;
        self.record_available_memory(&state);
        let waited_for = std::mem::take(&mut state.starved);
        drop(state);
        if waited_for {
            self.memory_available.notify_waiters();
        }
    }

    fn record_available_memory(&self, state: &State) {
        self.metrics.buffer_available_bytes.set(self.config.buffer_memory.saturating_sub(state.used) as f64);
    }

    /// Takes the queued batches that were created no later than `oldest`.
    pub(super) fn take_older_than(&self, oldest: Instant) -> Vec<OpenBatch> {
        let mut state = self.state.lock();
        let State { active, topics, .. } = &mut *state;
        let mut old = Vec::new();
        for (topic_index, partition) in active.iter() {
            let batches = &mut topics[*topic_index].queues[*partition as usize].batches;
            while batches.front().is_some_and(|batch| batch.created_at <= oldest) {
                old.extend(batches.pop_front());
            }
        }
        old
    }

    /// Takes all batches of the selected partitions.
    pub(super) fn take_where(&self, which: impl Fn(&Key) -> bool) -> Vec<OpenBatch> {
        let mut state = self.state.lock();
        let State { active, topics, .. } = &mut *state;
        let which = active.iter().filter(|key| which(key));
        which
            .flat_map(|(topic_index, partition)| {
                std::mem::take(&mut topics[*topic_index].queues[*partition as usize].batches)
            })
            .collect()
    }

    /// The creation time of the oldest queued batch.
    pub(super) fn oldest(&self) -> Option<Instant> {
        let state = self.state.lock();
        let first =
            |&(topic_index, partition): &Key| state.topics[topic_index].queues[partition as usize].batches.front();
        state.active.iter().filter_map(first).map(|batch| batch.created_at).min()
    }

    /// Resolves when [`append`](Self::append) may find free memory. Create it before the append, or the notification
    /// can be missed.
    pub(super) fn memory_available(&self) -> tokio::sync::futures::Notified<'_> {
        self.memory_available.notified()
    }

    /// Makes all current batches ready, and returns the completions of all unfinished batches.
    pub(super) fn flush(&self) -> Vec<Arc<Completion>> {
        let mut state = self.state.lock();
        state.flush_before = state.next_number;
        let unfinished = state.unfinished.values().cloned().collect();
        drop(state);
        self.work.notify_one();
        unfinished
    }

    /// Rejects further records with `error`. Buffered batches are sent without lingering.
    pub(super) fn end(&self, error: Error) {
        self.state.lock().ended.get_or_insert(error);
        self.memory_available.notify_waiters();
        self.work.notify_one();
    }

    /// Fails all unfinished batches with `error`, because the sender has stopped.
    pub(super) fn abandon(&self, error: &Error) {
        self.end(error.clone());
        let unfinished = std::mem::take(&mut self.state.lock().unfinished);
        for completion in unfinished.values() {
            completion.complete(Outcome::Failed { error: error.clone(), records: None });
        }
    }

    /// Whether any batch is unfinished.
    pub(super) fn has_unfinished(&self) -> bool {
        !self.state.lock().unfinished.is_empty()
    }

    /// Whether the accumulator rejects new records and all batches have completed.
    pub(super) fn is_drained(&self) -> bool {
        let state = self.state.lock();
        state.ended.is_some() && state.unfinished.is_empty()
    }
}

impl State {
    fn new(rng: Rng) -> Self {
        Self {
            topics: Vec::new(),
            names: FxHashMap::default(),
            active: Vec::new(),
            used: 0,
            starved: false,
            ended: None,
            next_number: 0,
            flush_before: 0,
            unfinished: BTreeMap::new(),
            sender_wakes_at: None,
            replaced: Vec::new(),
            rng,
        }
    }

    /// Whether the sender must be woken for work that is due at `at`, or immediately if `None`.
    fn wakes_sender(&mut self, at: Option<Instant>) -> bool {
        // The sender may have scanned the queues already and be about to sleep.
        let Some(wakes_at) = self.sender_wakes_at else { return true };
        if at.is_some_and(|at| at >= wakes_at) {
            return false;
        }
        self.sender_wakes_at = None;
        true
    }
}

impl Ready {
    fn wake_no_later_than(&mut self, at: Instant) {
        self.wake_at = Some(self.wake_at.map_or(at, |before| before.min(at)));
    }
}
