//! The free space of a log directory's volume, and the floor (`milena.log.min.free.bytes`).
//!
//! A reading of the file system lasts until the next tick of a timer. Meanwhile every byte that the process writes counts
//! against it, on whichever volume. So the estimate is low, except for what other processes write.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, Ordering};

use milena_io::Space;
use parking_lot::Mutex;

use super::Directory;

const MAX_DEFAULT_FLOOR: u64 = 512 << 20;
/// A reading also expires this many times while a floor's worth is written, so that fast work notices other processes.
const READINGS_PER_FLOOR: u64 = 8;

/// The state of a volume, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FreeSpace {
    /// Directories with the same device share their space.
    pub device: u64,
    /// It includes the space that is reserved and not written yet.
    pub free: u64,
    /// Above 0.
    pub floor: u64,
}

/// What all log directories share.
#[derive(Debug)]
pub(crate) struct Volumes {
    /// Negative for the default.
    min_free_bytes: AtomicI64,
    /// The bytes that background work has yet to write, by device.
    reserved: Mutex<BTreeMap<u64, u64>>,
}

impl Volumes {
    pub(super) fn new() -> Self {
        Self { min_free_bytes: AtomicI64::new(-1), reserved: Mutex::default() }
    }

    pub(crate) fn set_min_free_bytes(&self, bytes: i64) {
        self.min_free_bytes.store(bytes, Ordering::Relaxed);
    }

    fn floor(&self, total: u64) -> u64 {
        u64::try_from(self.min_free_bytes.load(Ordering::Relaxed)).unwrap_or(MAX_DEFAULT_FLOOR.min(total / 20))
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
        self.reserved.lock().entry(device).and_modify(|all| *all -= bytes);
    }
}

/// The last reading of a directory's file system, and the bytes that the process had written before it.
#[derive(Default)]
pub(super) struct LastReading(Mutex<Option<(Space, u64)>>);

impl Directory {
    /// Estimates the free space. It reads the file system, which can block, only if the last reading has expired.
    /// `None` if there is no floor, or the file system reports no size.
    pub fn free_space(&self) -> Option<FreeSpace> {
        let disk = self.files.disk();
        let volumes = &self.health.volumes;
        let last = *self.last_reading.0.lock();
        let written = disk.bytes_written();
        let (space, before) = match last {
            Some((space, before)) if written - before <= volumes.floor(space.total) / READINGS_PER_FLOOR => {
                (space, before)
            }
            _ => {
                let space = disk.space(self.path()).ok().filter(|space| space.total > 0)?;
                *self.last_reading.0.lock().insert((space, written))
            }
        };
        let free = space.usable.saturating_sub(written - before);
        Some(FreeSpace { device: space.device, free, floor: volumes.floor(space.total) }).filter(|it| it.floor > 0)
    }

    /// Makes the next [`free_space`](Self::free_space) read the file system.
    pub(crate) fn expire_free_space(&self) {
        *self.last_reading.0.lock() = None;
    }
}
