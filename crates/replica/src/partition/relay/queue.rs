//! Collects the appends of all relayed partitions into the broker's next objects. The queue has only offsets.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use milena_types::{BrokerId, LeaderEpoch, Offset, Route};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::spans::{Object, StoredRange};
use crate::partition::{Interest, Partition};

/// An object is closed before its linger ends once it has this many bytes of records.
pub const FULL_OBJECT_BYTES: usize = 4 << 20;

/// Consecutive records that a leader has appended in one epoch.
#[derive(Clone)]
pub struct AppendedRange {
    /// The partition whose log has the records.
    pub partition: Arc<Partition>,
    /// The leader epoch of the records.
    pub epoch: LeaderEpoch,
    /// The leader epoch of the preceding record.
    pub previous_epoch: Option<LeaderEpoch>,
    /// The offsets of the records.
    pub offsets: Range<Offset>,
    /// An upper bound of the size of the records.
    pub bytes: usize,
    /// The followers that wait for the records.
    pub followers: Vec<BrokerId>,
    /// Whether a restore needs the records.
    pub is_restorable: bool,
}

/// The ranges of one object. Dropping it releases their records.
pub struct PendingObject {
    pub(super) object: Arc<Object>,
    pub(super) ranges: Vec<AppendedRange>,
    /// The size of the ranges and of the offered records.
    pub(super) bytes: usize,
    /// The size of the records that followers wait for, or would if the queue held records.
    pub offered_bytes: usize,
    /// The time of the first append, on the monotonic clock.
    pub opened_at: Duration,
}

impl PendingObject {
    fn new(number: i64) -> Self {
        let object = Arc::new(Object { number, ..Object::default() });
        Self { object, ranges: Vec::new(), bytes: 0, offered_bytes: 0, opened_at: Duration::ZERO }
    }

    /// Each object has the number after the previous one's.
    pub fn number(&self) -> i64 {
        self.object.number
    }

    /// In the order of their first appends.
    pub fn ranges(&self) -> &[AppendedRange] {
        &self.ranges
    }

    /// Gives the followers the place of each range, or else the records. Only the first call counts.
    /// Takes no log's lock.
    pub fn release(&self, outcome: Result<Vec<StoredRange>, Route>) {
        if self.object.outcome.set(outcome).is_ok() {
            for range in &self.ranges {
                if !range.followers.is_empty() {
                    range.partition.waiters.wake_for(Interest::Append);
                }
            }
        }
    }
}

impl Drop for PendingObject {
    fn drop(&mut self) {
        self.release(Err(Route::UploadFailed));
    }
}

/// The objects that wait for the uploader. Lock it after a partition's spans.
#[derive(Default)]
pub struct RelayQueue {
    /// The open one is last. Empty before the uploader's start and after its end.
    pub(super) objects: Mutex<VecDeque<PendingObject>>,
    /// Whether the queue is open, and the uploads do not pause.
    is_uploading: AtomicBool,
    is_holding: AtomicBool,
    /// Whether the queue was ever open, which it is not on a broker without a store.
    pub(super) was_opened: AtomicBool,
    is_shutting_down: AtomicBool,
    /// An object has got its first bytes, or is full.
    pub changed: Notify,
}

impl RelayQueue {
    /// Takes appends from now on. The queue must be closed.
    pub fn open(&self, first_number: i64) {
        self.objects.lock().push_back(PendingObject::new(first_number));
        self.resume();
        self.was_opened.store(true, Ordering::Relaxed);
    }

    /// Takes no more appends, and returns the objects that it has.
    pub fn close(&self) -> VecDeque<PendingObject> {
        self.is_uploading.store(false, Ordering::Relaxed);
        std::mem::take(&mut self.objects.lock())
    }

    /// Holds no records until [`resume`](Self::resume), and returns the objects that may have held ones. The ranges that a
    /// restore needs are still collected.
    pub fn pause(&self) -> Vec<PendingObject> {
        let mut objects = self.objects.lock();
        self.is_uploading.store(false, Ordering::Relaxed);
        let count = objects.len();
        open_next(&mut objects);
        objects.drain(..count).collect()
    }

    /// Ends a pause.
    pub fn resume(&self) {
        self.is_uploading.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_uploading(&self) -> bool {
        self.is_uploading.load(Ordering::Relaxed)
    }

    /// Decides whether followers wait for the objects of the next appends.
    pub fn set_holding(&self, is_holding: bool) {
        self.is_holding.store(is_holding, Ordering::Relaxed);
    }

    pub(super) fn is_holding(&self) -> bool {
        self.is_holding.load(Ordering::Relaxed)
    }

    /// Holds no records from now on, and releases those of `partitions`.
    pub fn begin_shutdown<'p>(&self, partitions: impl Iterator<Item = &'p Arc<Partition>>) {
        self.is_shutting_down.store(true, Ordering::Relaxed);
        for partition in partitions {
            if partition.relay().is_enabled() {
                partition.waiters.wake_for(Interest::Append);
            }
        }
    }

    pub(super) fn is_shutting_down(&self) -> bool {
        self.is_shutting_down.load(Ordering::Relaxed)
    }

    /// When the oldest object is due, on the monotonic clock.
    pub fn due(&self, linger: Duration) -> Option<Duration> {
        let objects = self.objects.lock();
        let oldest = objects.front().filter(|oldest| oldest.bytes > 0)?;
        Some(if objects.len() > 1 { Duration::ZERO } else { oldest.opened_at + linger })
    }

    /// Takes the oldest object, which may be empty.
    pub fn take(&self) -> Option<PendingObject> {
        let mut objects = self.objects.lock();
        if objects.len() == 1 {
            open_next(&mut objects);
        }
        objects.pop_front()
    }
}

/// Opens the object after the last one, unless the queue is closed.
pub(super) fn open_next(objects: &mut VecDeque<PendingObject>) {
    if let Some(last) = objects.back() {
        objects.push_back(PendingObject::new(last.number() + 1));
    }
}
