//! Finds one page of matching records, merged from several partitions by timestamp.
//!
//! A scan keeps no state between requests. It stops at a time limit and returns the offsets that remain, which go into
//! the next URL. The browser shows the progress, and cancels by sending no further request.

use std::collections::VecDeque;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use milena_client::TopicPartition;
use milena_operations::batches::{Reader, StoredRecord, Visibility, reserve};
use milena_operations::dead_letters::DeadLetter;
use milena_schema::Part;
use tokio::sync::Semaphore;

use super::fetch::{MAX_FETCH_BYTES, blocking};
use super::payload::{Detail, Format, Payload};
use super::query::RecordQuery;
use crate::context::Context;
use crate::error::{PageError, Result};

/// How long a request goes on after it has read from every partition.
const TIME_LIMIT: Duration = Duration::from_millis(500);
/// The previews that one scan holds, unless it has more partitions.
const MAX_BUFFERED_HITS: usize = 2000;
/// About the size of a preview.
const HIT_BYTES: usize = 2 << 10;
/// The previews of a scan take one such part of the share, so that all scans together leave enough for a fetch.
const HITS_DIVISOR: usize = 20;
const MAX_CONCURRENT_FETCHES: usize = 8;
/// A backward window with more bytes is abandoned for a smaller one. This happens after a gap left by compaction.
const MAX_WINDOW_BYTES: usize = 8 << 20;
/// The headers that a preview shows.
const MAX_HEADERS: usize = 4;
/// Sizes the first fetch of a window.
const ASSUMED_RECORD_BYTES: i64 = 1024;

/// Further scans wait, which bounds the memory over all visitors.
static SCANS: Semaphore = Semaphore::const_new(4);

/// Offsets to read, by partition.
pub(crate) type Spans = Vec<(TopicPartition, Range<i64>)>;

/// The preview of a matching record.
pub(crate) struct Hit {
    pub(crate) partition: i32,
    pub(crate) offset: i64,
    pub(crate) timestamp: i64,
    pub(crate) key: Payload,
    pub(crate) value: Payload,
    /// The first few, each as its name and its value.
    pub(crate) headers: Vec<[Payload; 2]>,
    pub(crate) more_headers: usize,
    pub(crate) visibility: Visibility,
    pub(crate) letter: Option<DeadLetter>,
}

pub(crate) struct Scan<'a> {
    pub(crate) cx: &'a Context,
    pub(crate) query: Arc<RecordQuery>,
    pub(crate) newest_first: bool,
    pub(crate) limit: usize,
}

/// The state of one partition.
struct Lane {
    partition: TopicPartition,
    unread: Range<i64>,
    /// In the order of the scan.
    hits: VecDeque<Hit>,
    /// The timestamp that the scan has reached.
    reached: Option<i64>,
    /// The number of offsets to read next.
    window: i64,
}

/// The result of reading consecutive offsets.
#[derive(Default)]
struct Window {
    /// In offset order.
    hits: VecDeque<Hit>,
    first_timestamp: Option<i64>,
    last_timestamp: Option<i64>,
    next: i64,
    bytes: usize,
}

impl Scan<'_> {
    /// Returns the hits, and the offsets that remain.
    pub(crate) async fn run(&self, spans: Spans) -> Result<(Vec<Hit>, Spans)> {
        let _permit = SCANS.acquire().await;
        let memory = self.cx.options.read_memory();
        let max_hits = MAX_BUFFERED_HITS.min(memory.limit() / HITS_DIVISOR / HIT_BYTES);
        let _hits = reserve(memory, max_hits * HIT_BYTES).await?;

        let capacity = (max_hits / spans.len().max(1)).clamp(1, self.limit);
        let lane = |(partition, unread)| Lane {
            partition,
            unread,
            hits: VecDeque::new(),
            reached: None,
            window: capacity as i64,
        };
        let mut lanes: Vec<Lane> = spans.into_iter().map(lane).collect();
        for some in lanes.chunks_mut(MAX_CONCURRENT_FETCHES) {
            try_join_all(some.iter_mut().map(|lane| self.fill(lane, capacity))).await?;
        }
        let (mut hits, deadline) = (Vec::new(), Instant::now() + TIME_LIMIT);
        while hits.len() < self.limit {
            let open = lanes.iter_mut().filter(|lane| !lane.hits.is_empty() || !lane.unread.is_empty());
            let Some(lane) = open.min_by_key(|lane| self.rank(lane)) else { break };
            match lane.hits.pop_front() {
                Some(hit) => hits.push(hit),
                None if Instant::now() >= deadline => break,
                None => self.fill(lane, capacity).await?,
            }
        }
        Ok((hits, lanes.into_iter().map(|lane| self.remainder(lane)).collect()))
    }

    /// The lane with the lowest rank is next. A lane that has seen no record comes before all others.
    fn rank(&self, lane: &Lane) -> Option<i64> {
        let timestamp = lane.hits.front().map(|hit| hit.timestamp).or(lane.reached)?;
        Some(if self.newest_first { timestamp.saturating_neg() } else { timestamp })
    }

    fn remainder(&self, lane: Lane) -> (TopicPartition, Range<i64>) {
        let range = match lane.hits.front() {
            Some(hit) if self.newest_first => lane.unread.start..hit.offset + 1,
            Some(hit) => hit.offset..lane.unread.end,
            None => lane.unread,
        };
        (lane.partition, range)
    }

    /// Reads at least one offset of a lane that has no hits, and keeps up to `capacity` hits.
    async fn fill(&self, lane: &mut Lane, capacity: usize) -> Result<()> {
        if lane.unread.is_empty() {
            return Ok(());
        }
        if self.newest_first {
            return self.fill_backward(lane, capacity).await;
        }
        let window = self.read(lane, Window { next: lane.unread.start, ..Window::default() }, capacity).await?;
        (lane.unread.start, lane.reached, lane.hits) = (window.next, window.last_timestamp, window.hits);
        lane.window = lane.window.saturating_mul(4);
        Ok(())
    }

    /// Fetch only reads forward, so this reads a window below the end of the lane and keeps its last hits.
    async fn fill_backward(&self, lane: &mut Lane, capacity: usize) -> Result<()> {
        loop {
            let start = lane.unread.start.max(lane.unread.end - lane.window);
            let mut window = Window { next: start, ..Window::default() };
            while window.next < lane.unread.end && window.bytes < MAX_WINDOW_BYTES {
                window = self.read(lane, window, capacity).await?;
            }
            if window.next < lane.unread.end {
                lane.window = ((lane.unread.end - window.next) / 4).max(1);
                continue;
            }
            if let Some(oldest) = window.hits.front().filter(|_| window.hits.len() == capacity) {
                (lane.unread.end, lane.reached) = (oldest.offset, Some(oldest.timestamp));
            } else {
                (lane.unread.end, lane.reached) = (start, window.first_timestamp);
                lane.window = lane.window.saturating_mul(if window.bytes < MAX_WINDOW_BYTES / 4 { 3 } else { 1 });
            }
            lane.hits = window.hits.into_iter().rev().collect();
            return Ok(());
        }
    }

    /// Adds one fetch to a window.
    async fn read(&self, lane: &Lane, mut window: Window, capacity: usize) -> Result<Window> {
        let wanted = lane.window.saturating_mul(ASSUMED_RECORD_BYTES).max(window.bytes as i64);
        let reader = Reader::copying(self.cx.client(), self.cx.options.read_memory());
        let mut fetched = reader.fetch(&lane.partition, window.next, (wanted as usize).min(MAX_FETCH_BYTES)).await?;
        window.bytes += fetched.bytes.len();
        let (query, newest_first) = (Arc::clone(&self.query), self.newest_first);
        let (partition, range) = (lane.partition.partition, window.next..lane.unread.end);
        let decode = move || {
            window.next = fetched.visit::<PageError>(range, &mut |stored| {
                if stored.visibility != Visibility::Control {
                    window.add(&query, partition, stored, capacity)?;
                }
                let is_full = !newest_first && window.hits.len() == capacity;
                Ok(if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
            })?;
            Ok(window)
        };
        blocking(decode).await
    }
}

impl Window {
    fn add(&mut self, query: &RecordQuery, partition: i32, stored: &StoredRecord<'_>, capacity: usize) -> Result<()> {
        let &StoredRecord { offset, timestamp, ref record, visibility, .. } = stored;
        self.first_timestamp.get_or_insert(timestamp);
        self.last_timestamp = Some(timestamp);
        if query.matches(record)? {
            if self.hits.len() == capacity {
                self.hits.pop_front();
            }
            let [key, value] = [Part::Key, Part::Value].map(|it| query.decoder.payload(record, it, Detail::Preview));
            let letter = DeadLetter::of(record.headers);
            let preview = |bytes| Payload::new(bytes, Format::Auto, Detail::Preview);
            // A dead letter's own headers are many, and its reason is shown instead.
            let is_own = |key| letter.as_ref().is_some_and(|it| it.has_added(&String::from_utf8_lossy(key)));
            let mut others = record.headers.iter().filter(|header| !is_own(header.key));
            let headers = others.by_ref().take(MAX_HEADERS).map(|it| [Some(it.key), it.value].map(preview)).collect();
            let more_headers = others.count();
            self.hits.push_back(Hit {
                partition,
                offset,
                timestamp,
                key,
                value,
                headers,
                more_headers,
                visibility,
                letter,
            });
        }
        Ok(())
    }
}
