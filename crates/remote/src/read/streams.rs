//! Sequential readers. Each continues where its last read ended, without an index, and the records after that are downloaded
//! ahead. The window grows with the bytes read, up to an equal share of half the cache. The other half keeps records for
//! consumers that are a little behind.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

use milena_protocol::Uuid;
use milena_replica::partition::Partition;
use milena_types::Offset;
use tokio::time::Instant;

use super::Reader;
use super::batches::Position;
use super::cache::MAX_DOWNLOAD_BYTES;
use super::spans::Tiers;
use crate::layout::IndexKind;

const MAX_STREAMS: usize = 16_384;
/// A stream loses its share of the cache after this time without a read.
const ACTIVE_FOR: Duration = Duration::from_secs(15);
const MAX_IDLE: Duration = Duration::from_secs(300);
/// The window's size as a multiple of the bytes that the stream has read.
const WINDOW_GROWTH: u64 = 8;
const MIN_WINDOW_BYTES: u64 = 256 << 10;
const MAX_SEGMENTS_AHEAD: usize = 64;

/// The last read of a sequential reader.
#[derive(Clone)]
pub(super) struct Stream {
    pub segment: Uuid,
    pub positions: Range<Position>,
    /// The bytes of all its reads.
    pub bytes: u64,
    pub read_at: Instant,
}

impl Stream {
    /// A position at or before `offset`. The client may have taken only a part of the last read.
    pub(super) fn position_before(&self, segment: Uuid, offset: Offset) -> Option<Position> {
        [self.positions.end, self.positions.start].into_iter().find(|at| at.offset <= offset && segment == self.segment)
    }
}

#[derive(Default)]
pub(super) struct Streams {
    /// By topic id, partition and next offset.
    by_end: BTreeMap<(Uuid, i32, Offset), Stream>,
    /// How many were inactive at the last expiry.
    inactive: usize,
}

impl Streams {
    /// The stream that a read from `offset` continues.
    pub(super) fn find(&self, partition: &Partition, offset: Offset) -> Option<Stream> {
        let (_, stream) = self.by_end.range(key(partition, offset)..=key(partition, Offset(i64::MAX))).next()?;
        (stream.positions.start.offset <= offset).then(|| stream.clone())
    }

    pub(super) fn advance(&mut self, partition: &Partition, previous: Option<&Stream>, stream: &Stream) {
        if let Some(previous) = previous {
            self.by_end.remove(&key(partition, previous.positions.end.offset));
        }
        if self.by_end.len() < MAX_STREAMS && partition.is_remote(stream.positions.end.offset) {
            self.by_end.insert(key(partition, stream.positions.end.offset), stream.clone());
        }
    }

    pub(super) fn expire(&mut self) {
        let now = Instant::now();
        self.by_end.retain(|_, stream| now - stream.read_at < MAX_IDLE);
        self.inactive = self.by_end.values().filter(|stream| now - stream.read_at >= ACTIVE_FOR).count();
    }

    fn active(&self) -> usize {
        self.by_end.len().saturating_sub(self.inactive)
    }
}

fn key(partition: &Partition, offset: Offset) -> (Uuid, i32, Offset) {
    (partition.topic.id, partition.index, offset)
}

impl Reader {
    /// Starts the downloads of a stream's window, and protects those that exist from eviction.
    pub(super) fn read_ahead(&self, tiers: &Tiers, stream: &Stream, has_transactions: bool) {
        let Range { start, end: next } = stream.positions;
        let jobs = self.jobs.lock().len();
        let readers = self.streams.lock().active().max(jobs).max(1);
        let free = self.cache.capacity.saturating_sub(self.unsent_bytes.load(Ordering::Relaxed));
        let mut window = ((free / (2 * readers + 1)) as u64).min(stream.bytes.saturating_mul(WINDOW_GROWTH));
        // With a share of less than a read, the other readers would evict the window before it is used.
        if window < MIN_WINDOW_BYTES.max(next.byte - start.byte) {
            return;
        }
        let part_bytes = MAX_DOWNLOAD_BYTES.min(1 << (window / 2).ilog2());
        for span in tiers.spans(next.offset).map_while(Result::ok).take(MAX_SEGMENTS_AHEAD) {
            let segment = &span.segment;
            if segment.id != stream.segment && span.offsets.start > segment.start_offset {
                return drop(self.cache.index(segment, IndexKind::Offset));
            }
            let from = if segment.id == stream.segment { next.byte } else { 0 };
            let rest = u64::from(segment.size).saturating_sub(from);
            // The window advances by whole parts, which keeps the requests large.
            let to = if rest <= window { from + rest } else { (from + window) / part_bytes * part_bytes };
            self.cache.prefetch(segment, from..to, part_bytes);
            if has_transactions && !segment.txn_index_empty {
                drop(self.cache.index(segment, IndexKind::Transaction));
            }
            let Some(left) = window.checked_sub(rest) else { return };
            window = left;
        }
    }
}
