//! Reads that never wait for the disk, for network threads.
//!
//! While a [`CachedOnly`] lives, its thread reads files from the page cache alone. A read that would need the disk
//! *misses*: it fails with `WouldBlock`, and the caller repeats its work on a thread that may block. Opening a file misses
//! too, because its directory and its inode may have left memory.

use std::cell::Cell;
use std::fs;
use std::io::{self, ErrorKind};
use std::marker::PhantomData;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::Mutex;

use crate::{File, platform};

/// The distance between probed bytes. A log's pages are cached and evicted in order, so they form long runs.
const PROBE_STRIDE: usize = 128 << 10;
/// Pages that were written or probed this recently are the last that the kernel evicts, so they need no probe.
const FRESH_NANOS: u64 = 30_000_000;
/// Smaller writes are not noted as fresh. They are read back with a copy, which needs no probe.
const MIN_FRESH_BYTES: u64 = 4 << 10;
/// A read of up to this size is of a batch's header. The batch is often sent next.
const MAX_HEADER_BYTES: usize = 64;
/// The bytes from such a header on that need no probe, because it stands for them. They are on its page or the next.
const NEAR_BYTES: u64 = 4 << 10;

/// What to assume where the kernel or the file system cannot tell what is cached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Guess {
    /// The bytes are read, which may block.
    Cached,
    /// The read misses.
    Missing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Blocking,
    CachedOnly(Guess),
    /// All further reads fail, because a lookup may answer an error with a longer search.
    Missed,
}

thread_local! {
    static MODE: Cell<Mode> = const { Cell::new(Mode::Blocking) };
}

/// Keeps this thread's reads from waiting for the disk. It must not live across an `await`.
#[derive(Debug)]
pub struct CachedOnly {
    outer: Mode,
    thread: PhantomData<*const ()>,
}

impl CachedOnly {
    /// Begins without a miss.
    #[inline]
    pub fn begin(guess: Guess) -> Self {
        Self { outer: MODE.replace(Mode::CachedOnly(guess)), thread: PhantomData }
    }

    /// Returns whether a read has missed. The results of the reads, and of what has called them, then mean nothing.
    #[inline]
    pub fn has_missed(self) -> bool {
        MODE.get() == Mode::Missed
    }
}

impl Drop for CachedOnly {
    #[inline]
    fn drop(&mut self) {
        MODE.set(self.outer);
    }
}

fn miss() -> io::Error {
    MODE.set(Mode::Missed);
    ErrorKind::WouldBlock.into()
}

/// Misses if this thread must not wait for the disk.
pub(crate) fn check_may_block() -> io::Result<()> {
    if MODE.get() == Mode::Blocking { Ok(()) } else { Err(miss()) }
}

/// What is known of one file's pages.
#[derive(Debug, Default)]
pub(crate) struct Pages {
    /// The kernel cannot tell what it has cached of this file.
    is_opaque: AtomicBool,
    fresh: Mutex<FreshRange>,
    /// The bytes near the last header that was read.
    near_header: Mutex<FreshRange>,
}

#[derive(Debug, Default)]
struct FreshRange {
    bytes: Range<u64>,
    since_nanos: u64,
}

impl Pages {
    /// See [`File::read_at`].
    #[inline]
    pub(crate) fn read_at(&self, file: &fs::File, buf: &mut [u8], position: u64) -> io::Result<usize> {
        if MODE.get() != Mode::Blocking
            && let Some(read) = self.read_cached(file, buf, position)?
        {
            if (1..=MAX_HEADER_BYTES).contains(&read) {
                *self.near_header.lock() =
                    FreshRange { bytes: position..position + NEAR_BYTES, since_nanos: platform::coarse_nanos() };
            }
            return Ok(read);
        }
        file.read_at(buf, position)
    }

    /// See [`File::check_cached`].
    pub(crate) fn check(&self, file: &fs::File, bytes: Range<u64>) -> io::Result<()> {
        let now = platform::coarse_nanos();
        if MODE.get() == Mode::Blocking || self.fresh.lock().covers(&bytes, now) {
            return Ok(());
        }

        let is_known = |position: u64| self.near_header.lock().covers(&(position..position + 1), now);
        for position in probes(&bytes).filter(|position| !is_known(*position)) {
            if self.read_cached(file, &mut [0], position)?.is_none() {
                return Ok(());
            }
        }
        *self.fresh.lock() = FreshRange { bytes, since_nanos: now };
        Ok(())
    }

    /// Notes a write.
    #[inline]
    pub(crate) fn written(&self, bytes: Range<u64>) {
        if bytes.end - bytes.start >= MIN_FRESH_BYTES {
            self.fresh.lock().extend(bytes, platform::coarse_nanos());
        }
    }

    /// Returns `None` if the bytes are only guessed to be cached.
    #[inline]
    fn read_cached(&self, file: &fs::File, buf: &mut [u8], position: u64) -> io::Result<Option<usize>> {
        let Mode::CachedOnly(guess) = MODE.get() else { return Err(miss()) };

        let mut done = 0;
        while !self.is_opaque.load(Relaxed) {
            let at = position + done as u64;
            match platform::read_cached(file, &mut buf[done..], at) {
                Ok(read) if done + read == buf.len() => return Ok(Some(buf.len())),
                // Linux 5.9 and 5.10 may return 0 before the end of the file.
                Ok(0) => return if at >= file.len()? { Ok(Some(done)) } else { Err(miss()) },
                Ok(read) => done += read,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Err(miss()),
                Err(error) if error.kind() == ErrorKind::Unsupported => self.is_opaque.store(true, Relaxed),
                Err(error) => return Err(error),
            }
        }
        if guess == Guess::Cached { Ok(None) } else { Err(miss()) }
    }
}

impl FreshRange {
    fn covers(&self, bytes: &Range<u64>, now_nanos: u64) -> bool {
        now_nanos.saturating_sub(self.since_nanos) < FRESH_NANOS
            && self.bytes.start <= bytes.start
            && bytes.end <= self.bytes.end
    }

    /// The range starts over at half of its time, so that a reader has the other half for the latest write.
    fn extend(&mut self, bytes: Range<u64>, now_nanos: u64) {
        if bytes.start == self.bytes.end && now_nanos.saturating_sub(self.since_nanos) < FRESH_NANOS / 2 {
            self.bytes.end = bytes.end;
        } else {
            *self = Self { bytes, since_nanos: now_nanos };
        }
    }
}

/// The positions to probe. They ascend, because Linux loads a probed page, and an isolated page ahead of the rest makes it
/// read ahead in small pages.
fn probes(bytes: &Range<u64>) -> impl Iterator<Item = u64> {
    let last = bytes.end.saturating_sub(1);
    (bytes.start..last).step_by(PROBE_STRIDE).chain([last])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Disk, FileExt, OpenMode, RealDisk};

    #[test]
    fn a_range_is_probed_upwards_from_its_first_byte_to_its_last() {
        let stride = PROBE_STRIDE as u64;
        assert_eq!(Vec::from_iter(probes(&(10..stride + 15))), [10, stride + 10, stride + 14]);
        assert_eq!(Vec::from_iter(probes(&(10..11))), [10]);
    }

    #[test]
    fn a_range_is_fresh_only_shortly_after_its_first_write() {
        let mut fresh = FreshRange::default();
        fresh.extend(10..20, FRESH_NANOS);
        fresh.extend(20..30, FRESH_NANOS + 1);
        assert_eq!([10..30, 9..30, 10..31].map(|bytes| fresh.covers(&bytes, FRESH_NANOS + 1)), [true, false, false]);
        assert!(!fresh.covers(&(10..30), 2 * FRESH_NANOS));

        fresh.extend(30..40, 2 * FRESH_NANOS - 1);
        assert_eq!([30..40, 20..40].map(|bytes| fresh.covers(&bytes, 2 * FRESH_NANOS)), [true, false]);
    }

    #[test]
    fn opening_a_file_misses_and_so_does_every_later_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("segment");
        let file = RealDisk::new().open(&path, OpenMode::Create).unwrap();
        file.write_at(b"batch", 0).unwrap();

        let cached_only = CachedOnly::begin(Guess::Cached);
        assert_eq!(file.read_at(&mut [0; 9], 1).unwrap(), 4);
        assert_eq!(RealDisk::new().open(&path, OpenMode::Read).unwrap_err().kind(), ErrorKind::WouldBlock);
        assert_eq!(file.read_at(&mut [0], 0).unwrap_err().kind(), ErrorKind::WouldBlock);
        assert!(cached_only.has_missed());
        assert_eq!(file.read_all(9).unwrap(), b"batch");
    }

    #[test]
    fn the_guess_decides_where_the_kernel_cannot_tell() {
        let file = tempfile::tempfile().unwrap();
        file.write_at(b"batch", 0).unwrap();
        let pages = Pages { is_opaque: true.into(), ..Pages::default() };

        for guess in [Guess::Cached, Guess::Missing] {
            let cached_only = CachedOnly::begin(guess);
            let results = [pages.check(&file, 0..5).is_ok(), pages.read_at(&file, &mut [0], 0).is_ok()];
            assert_eq!(results, [guess == Guess::Cached; 2]);
            assert_eq!(cached_only.has_missed(), guess == Guess::Missing);
        }
    }
}
