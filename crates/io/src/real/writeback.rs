//! Writes a file's dirty pages in steps ahead of an fsync, which would keep the CPU until it has submitted them all.
//!
//! Each step waits for the disk, so the steps end early when they protect no request or delay the fsync too much.

use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

use crate::{background, platform};

/// A step takes about 0.3 ms of CPU time.
const STEP_BYTES: u64 = 1 << 20;
/// The steps may take this long on average, after `GRACE`. A rotating or saturated disk is slower.
const MAX_STEP_TIME: Duration = Duration::from_millis(8);
const GRACE: Duration = Duration::from_millis(50);
/// The limit for one file, far below the default of `milena.log.stall.timeout.ms`.
const MAX_TIME: Duration = Duration::from_secs(4);
/// If the process uses less than this fraction of its CPUs, an fsync delays few requests.
const MIN_LOAD: f64 = 0.25;

/// Writes from the position in `cursor` on. Concurrent callers share the work through it.
pub(super) fn write_back(file: &File, cursor: &AtomicU64) -> io::Result<()> {
    let len = file.metadata()?.len();
    let advance = |position| Some(position + STEP_BYTES).filter(|end| *end < len);
    let started = Instant::now();
    let cpu_before = process_cpu_time();
    let mut steps = 0;
    while let Ok(position) = cursor.fetch_update(Ordering::Relaxed, Ordering::Relaxed, advance) {
        background::yield_if_due();
        match platform::sync_range(file, position, STEP_BYTES as usize) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => break,
            // The fsync would not report a failed write again.
            synced => synced?,
        }
        steps += 1;
        let busy = process_cpu_time().saturating_sub(cpu_before) / *background::CPUS;
        if !should_continue(steps, started.elapsed(), busy) {
            break;
        }
    }
    cursor.store(len, Ordering::Relaxed);
    Ok(())
}

/// `busy` is the process's time on each CPU during the steps.
fn should_continue(steps: u32, elapsed: Duration, busy: Duration) -> bool {
    elapsed < MAX_TIME.min(GRACE + MAX_STEP_TIME * steps) && busy >= elapsed.mul_f64(MIN_LOAD)
}

fn process_cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FileExt;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    #[test]
    fn the_steps_end_on_an_idle_process_on_a_slow_disk_and_at_the_time_limit() {
        assert!(should_continue(100, MS(400), MS(200)));
        assert!(!should_continue(100, MS(400), MS(40)));
        assert!(!should_continue(4, MS(100), MS(50)));
        assert!(!should_continue(1000, MS(4000), MS(2000)));
    }

    #[test]
    fn the_cursor_follows_a_file_that_grows_and_shrinks() {
        let file = tempfile::tempfile().unwrap();
        let cursor = AtomicU64::new(0);
        for len in [7, 3 * STEP_BYTES + 1, 5] {
            file.set_len(len).unwrap();
            file.write_at(b"end", len - 3).unwrap();
            write_back(&file, &cursor).unwrap();
            assert_eq!(cursor.load(Ordering::Relaxed), len);
        }
        assert_eq!(platform::sync_range(&file, 1, 4).is_err(), platform::is_portable());
    }
}
