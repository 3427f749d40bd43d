//! A deadline for a whole test, which libtest lacks. It bounds the waits that have no timeout of their own: joins,
//! channel receives, pipe reads and awaits.

use std::cell::OnceCell;
use std::io::{self, Write};
use std::sync::mpsc::{self, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use std::{fs, process};

use rustix::process::{Pid, Signal, getpid, kill_process};

/// Only a hang reaches this, also when eight unoptimized tests share two cores.
const SECONDS_PER_ROUND: u64 = 600;
/// The exit code of libtest after a failed test.
const FAILURE: i32 = 101;

thread_local! {
    /// libtest runs each test on a new thread, so this is dropped when the test ends.
    static WATCHDOG: OnceCell<Watchdog> = const { OnceCell::new() };
}

/// Gives the calling test ten minutes for each of the [`rounds`](crate::rounds). After that, the test binary prints the
/// test's name, kills its child processes, and fails.
///
/// Fixtures call this. Only a thread's first call counts, so a loop cannot postpone the deadline. The deadline lasts until
/// the thread ends: do not call this on a thread that runs several tests, as those of libtest-mimic do.
pub fn arm_watchdog() {
    arm(Duration::from_secs(SECONDS_PER_ROUND.saturating_mul(crate::rounds().max(1))));
}

fn arm(timeout: Duration) {
    WATCHDOG.with(|watchdog| {
        watchdog.get_or_init(|| Watchdog::start(timeout));
    });
}

struct Watchdog {
    disarm: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Watchdog {
    fn start(timeout: Duration) -> Self {
        let test = thread::current().name().unwrap_or("<unnamed>").to_owned();
        let (disarm, disarmed) = mpsc::channel();

        let thread = thread::spawn(move || {
            if disarmed.recv_timeout(timeout).is_err() {
                fail(&test, timeout);
            }
        });
        Self { disarm, thread: Some(thread) }
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        let _ = self.disarm.send(());

        // Killing the children can unblock the test. It must not pass before the watchdog has ended the process.
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Ends the process, because a blocked thread cannot be unwound.
fn fail(test: &str, timeout: Duration) -> ! {
    // `eprintln!` would write to libtest's capture, which is lost at the exit.
    let _ = writeln!(io::stderr(), "\ntest {test} timed out after {timeout:?}; run it with --nocapture for its output");

    for child in descendants() {
        let _ = kill_process(child, Signal::KILL);
    }
    process::exit(FAILURE)
}

/// The children of this process and theirs, or nothing on a system without `/proc`.
fn descendants() -> Vec<Pid> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));
    pids.filter(|&pid| std::iter::successors(parent(pid), |&pid| parent(pid)).any(|pid| pid == getpid())).collect()
}

fn parent(pid: Pid) -> Option<Pid> {
    let status = fs::read_to_string(format!("/proc/{}/status", pid.as_raw_nonzero())).ok()?;
    let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"))?;
    Pid::from_raw(parent.trim().parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wait::wait_until;

    #[test]
    fn the_watchdog_ends_with_its_test() {
        let disarm = thread::spawn(|| {
            arm_watchdog();
            WATCHDOG.with(|watchdog| watchdog.get().unwrap().disarm.clone())
        });

        let disarm = disarm.join().unwrap();
        assert!(disarm.send(()).is_err(), "the watchdog still waits");
    }

    /// The test runs itself in a child process, where it hangs.
    #[test]
    #[cfg(target_os = "linux")]
    fn a_hanging_test_fails_by_name_and_leaves_no_process() {
        use std::io::Read;
        use std::process::{Command, Stdio};

        const HANGS: &str = "MILENA_TEST_HANGS";

        if std::env::var_os(HANGS).is_some() {
            let script = "sleep 300 & echo; wait";
            let mut shell = Command::new("sh").args(["-c", script]).stdout(Stdio::piped()).spawn().unwrap();
            shell.stdout.take().unwrap().read_exact(&mut [0]).unwrap();

            arm(Duration::from_millis(1));
            // A later call must not postpone the deadline.
            arm_watchdog();
            shell.wait().unwrap();
            return;
        }

        let name = thread::current().name().unwrap().to_owned();
        let mut test = Command::new(std::env::current_exe().unwrap());
        test.args(["--exact", &name]).env(HANGS, "1");

        // The shell and `sleep` inherit standard error, so the output ends only when both are gone.
        let output = thread::spawn(move || test.output().unwrap());
        wait_until("the test and its children to end", || output.is_finished());

        let output = output.join().unwrap();
        assert_eq!(output.status.code(), Some(FAILURE), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(&format!("test {name} timed out")), "{output:?}");
    }
}
