//! Lets background work share a CPU with requests.
//!
//! The kernel leaves a busy thread on its CPU for milliseconds, whatever its priority. So background work runs in short
//! steps, and yields the CPU between them. Its threads keep their priority: they take locks that requests need, and
//! must not starve. On an idle CPU, a yield returns at once.
//!
//! Only the kernel's scheduler sees a yield, so the real clock does not affect a simulation.

use std::cell::Cell;
use std::io;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use crate::{File, FileExt};

/// The bounds of the time between two yields.
const MIN_SLICE: Duration = Duration::from_micros(100);
const MAX_SLICE: Duration = Duration::from_millis(1);
/// Other threads may run this many times as long as the background threads, which leaves those a fifth of a saturated CPU.
const MAX_WAIT_RATIO: u32 = 4;
/// The bytes that take about half of the shortest slice to copy or checksum.
pub const STEP_BYTES: usize = 128 << 10;
/// The bytes between two readings of the clock in [`yield_after`].
const CHECK_BYTES: usize = 8 << 10;

/// The number of CPUs that the process may use.
pub(crate) static CPUS: LazyLock<u32> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, |cpus| cpus.get() as u32));
/// The number of threads that have yielded and wait for a CPU.
static YIELDING: AtomicU32 = AtomicU32::new(0);

thread_local! {
    static SLICE_END: Cell<Instant> = Cell::new(Instant::now());
    static UNCHECKED_BYTES: Cell<usize> = const { Cell::new(0) };
}

/// Yields the CPU if this thread's slice has ended. The caller must not hold a log's lock.
pub fn yield_if_due() {
    let now = Instant::now();
    if now >= SLICE_END.get() {
        YIELDING.fetch_add(1, Ordering::Relaxed);
        std::thread::yield_now();
        let threads = YIELDING.fetch_sub(1, Ordering::Relaxed).div_ceil(*CPUS);
        let waited = now.elapsed();
        SLICE_END.set(now + waited + slice_after(waited, threads));
    }
}

/// As [`yield_if_due`], after a step of `bytes` that may be too short to pay for reading the clock.
#[inline]
pub fn yield_after(bytes: usize) {
    let unchecked = UNCHECKED_BYTES.take() + bytes;
    if unchecked < CHECK_BYTES { UNCHECKED_BYTES.set(unchecked) } else { yield_if_due() }
}

/// Linux charges a yield as a whole time slice, so short slices alone would starve the thread at full load.
/// The `threads` of one CPU divide the longer slice, or they would prolong each other's.
fn slice_after(waited: Duration, threads: u32) -> Duration {
    MIN_SLICE.max(MAX_SLICE.min(waited / MAX_WAIT_RATIO) / threads)
}

/// As [`FileExt::read_exact_at`], in steps.
pub fn read_exact_at(file: &dyn File, buf: &mut [u8], position: u64) -> io::Result<()> {
    for (step, position) in buf.chunks_mut(STEP_BYTES).zip((position..).step_by(STEP_BYTES)) {
        file.read_exact_at(step, position)?;
        yield_if_due();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slice_grows_with_the_wait_before_it() {
        let slices = [0, 400, 2_000, 1_000_000].map(|waited| slice_after(Duration::from_micros(waited), 1).as_micros());
        assert_eq!(slices, [100, 100, 500, 1_000]);
    }

    #[test]
    fn threads_that_wait_only_for_each_other_keep_the_shortest_slice() {
        for threads in 1..20 {
            assert_eq!(slice_after(MIN_SLICE * (threads - 1), threads), MIN_SLICE);
        }
    }

    #[test]
    fn a_read_in_steps_fills_the_buffer_or_fails() {
        let bytes = Vec::from_iter((0..2 * STEP_BYTES + 10).map(|at| (at % 251) as u8));
        let file = tempfile::tempfile().unwrap();
        file.write_at(&bytes, 0).unwrap();
        let mut read = vec![0; bytes.len() - 3];
        read_exact_at(&file, &mut read, 3).unwrap();
        assert!(read == bytes[3..]);
        assert_eq!(read_exact_at(&file, &mut read, 4).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }
}
