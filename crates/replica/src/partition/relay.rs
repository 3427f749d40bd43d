//! A leader's side of the relay. Appended records are kept from the followers in other racks until they are in the object
//! store, and those followers then get pointers to them. Losing this state only sends the records directly.

mod queue;
mod spans;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use milena_log::Log;
use milena_protocol::messages::fetch_response::RelayPointer;
use milena_types::{AtomicOffset, BrokerId, Offset, Route};
use parking_lot::Mutex;

use super::{CommitTicket, Partition};
use crate::floor::Writer;
pub use queue::{AppendedRange, FULL_OBJECT_BYTES, PendingObject, RelayQueue};
pub use spans::{Relayed, StoredRange};
use spans::{Span, Spans};

/// The state of [`RelayView`].
pub(super) struct RelayState {
    /// `milena.relay.enable`, which changes under the log's lock.
    is_enabled: AtomicBool,
    /// The objects may lack records below this offset.
    gap_end: AtomicOffset,
    /// Lock it after the role.
    spans: Mutex<Spans>,
}

impl RelayState {
    pub(super) fn new(is_enabled: bool) -> Self {
        Self { is_enabled: is_enabled.into(), gap_end: AtomicOffset::new(Offset::ZERO), spans: Mutex::default() }
    }
}

/// The partition's part in the relay.
#[derive(Clone, Copy)]
pub struct RelayView<'a> {
    partition: &'a Partition,
    relay: &'a RelayState,
}

impl Partition {
    /// See [`RelayView`].
    #[inline]
    pub fn relay(&self) -> RelayView<'_> {
        RelayView { partition: self, relay: &self.relay }
    }
}

impl RelayView<'_> {
    /// Whether the topic has the relay.
    #[inline]
    pub fn is_enabled(self) -> bool {
        self.relay.is_enabled.load(Ordering::Relaxed)
    }

    /// Whether the topic has the relay, and uploads do not pause.
    #[inline]
    pub fn is_relaying(self) -> bool {
        self.is_enabled() && self.partition.flusher.relay.is_uploading()
    }

    /// Forgets what is held, once a new leader epoch or setting is published. The caller wakes the waiters.
    pub(super) fn reset(self, log: &Log) {
        self.relay.is_enabled.store(self.partition.settings().has_relay, Ordering::Relaxed);
        self.relay.gap_end.store(log.log_end_offset(), Ordering::Relaxed);
        *self.relay.spans.lock() = Spans::default();
    }

    /// Call after an append to the locked log, before its end is published. Returns whether all followers wait for the
    /// object that gets the records. `shared` is this partition. The size of the append is the growth of the log
    /// since `size_before`, if that is given, and otherwise `bytes`.
    #[inline]
    pub(super) fn on_append(
        self,
        shared: &Arc<Partition>,
        log: &Log,
        writer: Writer,
        bytes: usize,
        size_before: Option<u64>,
    ) -> bool {
        if !self.is_enabled() {
            return false;
        }
        let bytes = size_before.map_or(bytes, |before| (log.size() - before) as usize);
        self.add_append(shared, log, bytes, matches!(writer, Writer::Cluster))
    }

    /// Adds an append to the open object. Returns whether all followers wait for that object.
    fn add_append(self, shared: &Arc<Partition>, log: &Log, bytes: usize, is_marker: bool) -> bool {
        let partition = self.partition;
        let offsets = partition.log_end_offset()..log.log_end_offset();
        let mut state = partition.state.lock();
        let Some(leader) = state.leading().filter(|_| !offsets.is_empty()) else { return false };

        let queue = &partition.flusher.relay;
        let mut spans = self.relay.spans.lock();
        let mut objects = queue.objects.lock();
        let is_restorable = uploads_segments(log);
        if !is_restorable || objects.is_empty() {
            self.note_gap(offsets.end);
        }
        let Some(open) = objects.back_mut() else {
            spans.bypass = if queue.was_opened.load(Ordering::Relaxed) { Route::UploadFailed } else { Route::Off };
            return false;
        };

        // The producer's next transaction waits for a marker, and nothing commits under min ISR.
        let is_urgent = is_marker && spans.last_in(&open.object, offsets.start).is_none_or(|last| !last.is_held);
        let may_hold =
            queue.is_uploading() && !is_urgent && !partition.role.is_under_min_isr() && !queue.is_shutting_down();
        let followers = leader.relay_use().filter_map(|(id, is_relayed)| is_relayed.then_some(id));
        let is_offered = may_hold && followers.clone().next().is_some();
        let is_held = is_offered && queue.is_holding();
        if !is_held {
            spans.bypass = if !queue.is_uploading() {
                Route::UploadFailed
            } else if is_urgent || is_offered {
                Route::Small
            } else {
                Route::CatchUp
            };
            if !is_restorable && !is_offered {
                return false;
            }
        }

        // The object needs a range only if a follower or a restore will read it. Consecutive appends share one.
        match spans.last_in(&open.object, offsets.start).filter(|last| last.is_held == is_held) {
            _ if !is_held && !is_restorable => {}
            Some(last) => {
                let range = &mut open.ranges[last.index];
                last.offsets.end = offsets.end;
                range.offsets.end = offsets.end;
                range.bytes += bytes;
                range.is_restorable |= is_restorable;
            }
            None => {
                let object = Arc::clone(&open.object);
                let span = Span { offsets: offsets.clone(), object, index: open.ranges.len(), is_held };
                spans.push(span, partition.high_watermark());
                open.ranges.push(AppendedRange {
                    partition: Arc::clone(shared),
                    epoch: partition.leader_epoch(),
                    previous_epoch: log.epoch_for_offset(offsets.start - 1),
                    offsets,
                    bytes,
                    followers: followers.filter(|_| is_held).collect(),
                    is_restorable,
                });
            }
        }

        let is_first = open.bytes == 0;
        if is_offered {
            open.offered_bytes += bytes;
        }
        open.bytes += bytes;
        if is_first {
            open.opened_at = partition.flusher.monotonic();
            queue.changed.notify_one();
        }
        if open.bytes >= FULL_OBJECT_BYTES {
            queue::open_next(&mut objects);
            queue.changed.notify_one();
        }
        is_held && leader.relay_use().all(|(_, is_relayed)| is_relayed)
    }

    /// Adds the markers from `first` on to the open object. A replica has appended them before it leads, so no follower
    /// waits for them, but a restore would end at the gap. `shared` is this partition.
    pub(super) fn add_markers(self, shared: &Arc<Partition>, log: &Log, first: Offset) {
        const MAX_MARKER_BYTES: usize = 128;
        let partition = self.partition;
        let offsets = first..log.log_end_offset();
        let queue = &partition.flusher.relay;
        let mut objects = queue.objects.lock();
        let is_needed = self.is_enabled() && uploads_segments(log) && !offsets.is_empty();
        let Some(open) = objects.back_mut().filter(|_| is_needed) else { return };

        let bytes = offsets.end.0.abs_diff(first.0) as usize * MAX_MARKER_BYTES;
        open.ranges.push(AppendedRange {
            partition: Arc::clone(shared),
            epoch: partition.leader_epoch(),
            previous_epoch: log.epoch_for_offset(first - 1),
            offsets,
            bytes,
            followers: Vec::new(),
            is_restorable: true,
        });
        if open.bytes == 0 {
            open.opened_at = partition.flusher.monotonic();
            queue.changed.notify_one();
        }
        open.bytes += bytes;
    }

    /// The first offset that a relayed follower at `offset` cannot have yet.
    pub fn released_offset(self, offset: Offset) -> Offset {
        self.partition.log_end_offset().min(self.relay.spans.lock().released(offset))
    }

    /// What a relayed follower gets for `offset`. Its pointers are added to `pointers`.
    pub fn lookup(self, follower: BrokerId, offset: Offset, pointers: &mut Vec<RelayPointer>) -> Relayed {
        let partition = self.partition;
        // Loaded first, because an append has its span before it is published.
        let log_end = partition.log_end_offset();
        if offset >= log_end {
            return Relayed::Held;
        }
        if partition.flusher.relay.is_shutting_down() {
            return Relayed::Direct(log_end, Route::CatchUp);
        }

        let found = self.relay.spans.lock().lookup(follower, offset, |span, range, position| {
            pointers.push(RelayPointer {
                topic_id: partition.topic.id,
                partition: partition.index,
                first_offset: span.offsets.start.0,
                object: span.object.number,
                position: position.cast_signed(),
                length: range.length.cast_signed(),
                checksum: range.checksum.cast_signed(),
            });
        });

        // Records after the log end that was loaded above may be held.
        if let Relayed::Direct(end, route) = found { Relayed::Direct(end.min(log_end), route) } else { found }
    }

    /// Whether acks=1 waits for the commit, because the relay delays these records. A planned change of the leader would
    /// otherwise lose a linger's worth of acknowledged ones.
    #[inline]
    pub fn delays(self, ticket: CommitTicket) -> bool {
        self.is_enabled()
            && !self.partition.role.is_under_min_isr()
            && self.relay.spans.lock().has_delayed(self.partition.high_watermark()..ticket.end_offset)
    }

    /// Notes that records below `end` are in no object.
    pub fn note_gap(self, end: Offset) {
        self.relay.gap_end.fetch_max(end, Ordering::Relaxed);
    }

    /// The base offset of a tiered leader's active segment, and whether the objects lack some of its records. `None` if
    /// the segment is empty. Waits for the log's lock.
    pub fn active_segment(self) -> Option<(Offset, bool)> {
        let log = self.partition.log.lock();
        if !self.partition.is_leader() || !uploads_segments(&log) {
            return None;
        }

        let base = log.segment_base_offsets().last().filter(|base| *base < log.log_end_offset())?;
        Some((base, base < self.relay.gap_end.load(Ordering::Relaxed)))
    }
}

/// Whether the log's segments are copied to tiered storage.
fn uploads_segments(log: &Log) -> bool {
    log.config().tiering.is_some_and(|tiering| !tiering.copy_disabled)
}
