//! Measures stalls of the machine, without looking at the nodes under test.

use std::io::Write;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use anyhow::{Error, Result};
use milena_testkit::history::Violations;

const TICK: Duration = Duration::from_millis(250);
/// The nodes' timeouts leave them three seconds for several steps, each of which needs the CPU or the disk.
const MIN_STALL: Duration = Duration::from_millis(1500);

/// Runs `work`. Also returns the longest time that another thread needed meanwhile to wake up and fsync a byte.
pub(super) fn watch<T>(work: impl FnOnce() -> T) -> Result<(T, Duration)> {
    let mut file = tempfile::tempfile()?;
    watch_with(move || file.write_all(&[0]).and_then(|()| file.sync_data()), work)
}

fn watch_with<T>(
    mut probe: impl FnMut() -> std::io::Result<()> + Send + 'static,
    work: impl FnOnce() -> T,
) -> Result<(T, Duration)> {
    let (running, stopped) = channel::<()>();
    let mut last = Instant::now();
    let watchdog = std::thread::spawn(move || {
        let mut longest = Duration::ZERO;
        loop {
            probe()?;
            let is_stopped = stopped.recv_timeout(TICK) != Err(RecvTimeoutError::Timeout);
            let now = Instant::now();
            longest = longest.max((now - last).saturating_sub(TICK));
            last = now;
            if is_stopped {
                return anyhow::Ok(longest);
            }
        }
    });
    let value = work();
    drop(running);
    Ok((value, watchdog.join().expect("the watchdog does not panic")?))
}

/// Whether a stall can have caused an error. None can cause a violation of a guarantee.
pub(super) fn excuses(stall: Duration, error: &Error) -> bool {
    stall >= MIN_STALL && !error.is::<Violations>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_that_outlasts_the_work_is_measured() {
        let slow_disk = || {
            std::thread::sleep(2 * TICK);
            Ok(())
        };
        assert!(watch_with(slow_disk, || ()).unwrap().1 >= TICK);
    }

    #[test]
    fn only_a_stall_excuses_an_error_and_never_a_violation() {
        let timeout = Error::msg("a timeout");
        assert!(excuses(MIN_STALL, &timeout));
        assert!(!excuses(TICK, &timeout));
        assert!(!excuses(MIN_STALL, &Error::new(Violations(Vec::new())).context("a step")));
    }
}
