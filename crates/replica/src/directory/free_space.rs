//! The free space of a log directory's volume, and the floor (`milena.log.min.free.bytes`).
//!
//! A reading of the file system lasts until the next tick of a timer. Meanwhile every byte that the process
//! writes counts against it, on whichever volume. So the estimate is low, except for what other processes write.
//! Near the floor, each append takes a reading.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use milena_io::Space;
use milena_log::{LogError, Preparation};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Directory;
use crate::floor::{Fill, PREPARATION_FLOORS, RECLAIM_FLOORS, Writer, floor};

/// A reading also expires this many times while a floor's worth is written, so that fast work notices other processes.
const READINGS_PER_FLOOR: u64 = 8;

/// The state of a volume, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FreeSpace {
    /// Directories with the same device share their space.
    pub device: u64,
    /// The size of the volume.
    pub total: u64,
    /// The free space, including what is reserved and not written yet.
    pub free: u64,
    /// The minimum free space; 0 if there is none.
    pub floor: u64,
}

impl FreeSpace {
    pub(crate) fn is_below(self, floors: u64) -> bool {
        self.free < self.floor.saturating_mul(floors)
    }

    pub(crate) fn after(self, bytes: u64) -> Self {
        Self { free: self.free.saturating_sub(bytes), ..self }
    }
}

/// What all log directories share.
#[derive(Debug)]
pub(crate) struct Volumes {
    /// `milena.log.min.free.bytes`; negative for the default.
    min_free_bytes: AtomicI64,
    /// The bytes that background work has yet to write, by device.
    reserved: Mutex<BTreeMap<u64, u64>>,
    /// Notified when appends need the space that is reserved ahead.
    pub(crate) is_low: Notify,
}

impl Volumes {
    pub(super) fn new() -> Self {
        Self { min_free_bytes: AtomicI64::new(-1), reserved: Mutex::default(), is_low: Notify::new() }
    }

    pub(crate) fn set_min_free_bytes(&self, bytes: i64) {
        self.min_free_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn min_free_bytes(&self) -> i64 {
        self.min_free_bytes.load(Ordering::Relaxed)
    }

    fn floor(&self, total: u64) -> u64 {
        floor(self.min_free_bytes(), total)
    }

    /// Changes a reservation from `held` to `wanted` bytes, unless all together would exceed `limit`. The error has the
    /// bytes of the other reservations.
    pub(crate) fn reserve(&self, device: u64, held: u64, wanted: u64, limit: u64) -> Result<(), u64> {
        let mut reserved = self.reserved.lock();
        let all = reserved.entry(device).or_default();
        let others = *all - held;
        *all = others.checked_add(wanted).filter(|all| *all <= limit).ok_or(others)?;
        Ok(())
    }

    pub(crate) fn release(&self, device: u64, bytes: u64) {
        if let Some(all) = self.reserved.lock().get_mut(&device) {
            *all -= bytes;
        }
    }
}

/// A directory's view of its volume.
#[derive(Default)]
pub(super) struct Gauge {
    reading: Mutex<Option<Reading>>,
    fill: Mutex<Fill>,
    /// Appends need no further check until the process has written this many bytes.
    unchecked_until: AtomicU64,
    /// Some log may have space reserved ahead of its appends.
    has_prepared: AtomicBool,
}

#[derive(Clone, Copy)]
struct Reading {
    space: Space,
    /// The bytes that the process had written before the reading.
    written: u64,
    is_expired: bool,
}

impl Directory {
    /// Whether the volume has no space for anything optional. It can block, as [`Self::free_space`].
    pub(crate) fn is_short_of_space(&self) -> bool {
        self.free_space().is_some_and(|space| space.is_below(PREPARATION_FLOORS))
    }

    /// Estimates the free space. It reads the file system, which can block, only if the last reading has expired.
    /// `None` if there is no floor, or the file system reports no size.
    pub fn free_space(&self) -> Option<FreeSpace> {
        let disk = self.files.disk();
        let last = *self.gauge.reading.lock();
        let written = disk.bytes_written();

        let lifetime = |it: Reading| self.health.volumes.floor(it.space.total) / READINGS_PER_FLOOR;
        if last.is_none_or(|it| it.is_expired || written - it.written > lifetime(it)) {
            let space = disk.space(self.path()).ok().filter(|space| space.total > 0);
            *self.gauge.reading.lock() = space.map(|space| Reading { space, written, is_expired: false });
        }

        self.last_free_space().filter(|it| it.floor > 0)
    }

    /// The estimate from the last reading, however old. It never blocks.
    pub(crate) fn last_free_space(&self) -> Option<FreeSpace> {
        let Reading { space: Space { total, usable, device }, written, .. } = (*self.gauge.reading.lock())?;
        let free = usable.saturating_sub(self.files.disk().bytes_written() - written);
        Some(FreeSpace { device, total, free, floor: self.health.volumes.floor(total) })
    }

    /// Makes the next [`free_space`](Self::free_space) read the file system.
    pub(crate) fn expire_free_space(&self) {
        if let Some(reading) = &mut *self.gauge.reading.lock() {
            reading.is_expired = true;
        }
        self.gauge.unchecked_until.store(0, Ordering::Relaxed);
    }

    /// Reads the file system, and updates [`is_full`](Self::is_full).
    pub(crate) fn measure(&self) -> Option<FreeSpace> {
        self.expire_free_space();
        let space = self.free_space();
        self.update_fill(space, 0);
        space
    }

    /// Whether producers are rejected for lack of space. It never blocks.
    pub fn is_full(&self) -> bool {
        *self.gauge.fill.lock() != Fill::Writable
    }

    /// Whether files that may be deleted should go at once.
    pub(crate) fn is_near_floor(&self) -> bool {
        !self.is_offline() && self.free_space().is_some_and(|space| space.is_below(RECLAIM_FLOORS))
    }

    fn update_fill(&self, space: Option<FreeSpace>, bytes: u64) {
        let mut fill = self.gauge.fill.lock();
        let next = space.map_or(Fill::Writable, |space| fill.next(space.free, space.floor, bytes));
        let before = std::mem::replace(&mut *fill, next);
        drop(fill);

        let path = self.path().display();
        match (before, next, space) {
            (Fill::Writable, Fill::Full(_), Some(FreeSpace { free, floor, .. })) => {
                tracing::warn!(%path, free, floor, "a log directory has reached milena.log.min.free.bytes; producers are rejected");
            }
            (Fill::Full(_), Fill::Writable, _) => {
                tracing::info!(%path, "a log directory has space for producers again")
            }
            _ => {}
        }
    }

    /// Call before appending `bytes` to a partition of `topic`.
    ///
    /// # Errors
    /// One that [is a full disk](LogError::is_disk_full), if too little would stay free.
    #[inline]
    pub(crate) fn check_space(&self, writer: Writer, topic: &str, bytes: usize) -> Result<(), LogError> {
        if self.files.disk().bytes_written() + (bytes as u64) < self.gauge.unchecked_until.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.check_margin(writer.to_topic(topic), bytes as u64)
    }

    #[cold]
    fn check_margin(&self, writer: Writer, bytes: u64) -> Result<(), LogError> {
        let written = self.files.disk().bytes_written();
        let Some(space) = self.free_space() else {
            // Without a floor or a size, there is nothing to check until the reading expires.
            self.gauge.unchecked_until.store(u64::MAX, Ordering::Relaxed);
            return Ok(());
        };

        // The maintenance thread then releases the space that logs have reserved ahead of their appends.
        if space.is_below(PREPARATION_FLOORS) && self.gauge.has_prepared.load(Ordering::Relaxed) {
            self.health.volumes.is_low.notify_one();
        }

        // The estimate is good enough while 1.5 floors stay free. The next appends then skip this check.
        let is_far_from_floor = !space.after(bytes + space.floor / 2).is_below(1);
        if is_far_from_floor && !self.is_full() {
            self.gauge.unchecked_until.store(written + space.floor / READINGS_PER_FLOOR, Ordering::Relaxed);
            return Ok(());
        }

        // Take a new reading: the estimate counts neither freed space nor the rounding of files to whole blocks.
        let Some(space) = self.measure() else { return Ok(()) };
        if writer == Writer::Producer {
            self.update_fill(Some(space), bytes);
        }

        // In a full directory, even a small batch of a producer waits, so that it cannot overtake a rejected one.
        let margin = writer.margin(space.floor);
        if space.free >= margin + bytes && !(writer == Writer::Producer && self.is_full()) {
            return Ok(());
        }

        let reason = format!(
            "{} bytes are free, and this write must leave {margin} (see milena.log.min.free.bytes)",
            space.free
        );
        let source = io::Error::new(io::ErrorKind::StorageFull, reason);
        Err(LogError::Io { operation: "writing to", path: self.absolute_path(), source })
    }

    /// Runs a log's preparation, which reserves space only while there is plenty.
    pub(crate) fn prepare(&self, preparation: Preparation) {
        let _call = self.calls.begin();
        if self.free_space().is_some_and(|space| space.after(preparation.bytes()).is_below(PREPARATION_FLOORS)) {
            preparation.without_space().run();
            return;
        }

        preparation.run();
        self.gauge.has_prepared.store(true, Ordering::Release);
    }

    /// Whether a preparation has reserved space since the last call.
    pub(crate) fn take_prepared(&self) -> bool {
        self.gauge.has_prepared.swap(false, Ordering::AcqRel)
    }
}
