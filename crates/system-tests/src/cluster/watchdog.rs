//! Measures stalls of the machine, without looking at the nodes under test.

use std::io::Write;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use anyhow::Result;

const TICK: Duration = Duration::from_millis(250);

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
}
