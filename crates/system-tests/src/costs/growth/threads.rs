//! The threads of a running server: whether they are idle, and their instructions under callgrind.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use milena_testkit::system;
use milena_testkit::wait::wait_for;

/// The name under which the network threads are counted together.
pub(super) const REACTORS: &str = "reactor-*";
/// The name of threads that have ended before they were counted, as those of an idle pool do.
pub(super) const ENDED: &str = "ended threads";

/// The threads are not read at one instant, so a single pass can miss work that one hands to another.
const IDLE_PASSES: usize = 5;

/// The instructions since the start of the process.
pub(super) struct Counts {
    /// The name and the count, by Valgrind's number of the thread.
    threads: BTreeMap<u32, (String, u64)>,
    pub(super) taken: Instant,
}

impl Counts {
    pub(super) fn zero() -> Self {
        Self { threads: BTreeMap::new(), taken: Instant::now() }
    }

    /// Asks the callgrind in which this process runs.
    pub(super) fn read(pid: u32) -> Result<Self> {
        let taken = Instant::now();
        let mut vgdb = Command::new("vgdb");
        vgdb.arg(format!("--pid={pid}")).args(["-c", "v.info scheduler", "-c", "status internal"]);
        let status = system::output(&mut vgdb)?;

        let names: BTreeMap<_, _> =
            status.lines().filter_map(task).filter_map(|(number, task)| Some((number, name(pid, task)?))).collect();
        let mut counts = BTreeMap::new();
        for (number, count) in status.lines().filter_map(instructions) {
            counts.insert(number, (names.get(&number).map_or(ENDED, String::as_str).to_owned(), count));
        }

        ensure!(counts.values().any(|(name, _)| name == REACTORS), "no network thread is counted in:\n{status}");
        Ok(Self { threads: counts, taken })
    }

    /// The instructions since `earlier`, by the name of the threads.
    pub(super) fn since(&self, earlier: &Self) -> BTreeMap<String, u64> {
        let mut by_name = BTreeMap::new();
        for (number, (name, count)) in &self.threads {
            // A new thread continues the count of an ended one whose number it gets.
            let before = earlier.threads.get(number).map_or(0, |(_, count)| *count);
            *by_name.entry(name.clone()).or_default() += count - before;
        }
        by_name
    }
}

/// Parses `Thread 2: status = VgTs_WaitSys syscall 202 (lwpid 1234)`.
fn task(line: &str) -> Option<(u32, &str)> {
    let (number, status) = line.strip_prefix("Thread ")?.split_once(':')?;
    Some((number.parse().ok()?, status.split_once("(lwpid ")?.1.strip_suffix(')')?))
}

/// Parses `events-2: 310898`. The line of a stack frame has two numbers before the colon.
fn instructions(line: &str) -> Option<(u32, u64)> {
    let (number, count) = line.strip_prefix("events-")?.split_once(": ")?;
    Some((number.parse().ok()?, count.trim().parse().ok()?))
}

/// A thread's name, with `*` for its number. Which of several threads gets the work is a matter of chance.
fn name(pid: u32, task: &str) -> Option<String> {
    // Valgrind gives the first thread its own name.
    if task == pid.to_string() {
        return Some("main".to_owned());
    }

    let name = fs::read_to_string(format!("/proc/{pid}/task/{task}/comm")).ok()?;
    Some(match name.split_once(|letter: char| letter.is_ascii_digit()) {
        Some((stem, _)) => format!("{stem}*"),
        None => name.trim_end().to_owned(),
    })
}

/// Waits for the work that follows a response. A thread that waits for a CPU or for the disk is not asleep, so a busy
/// machine only makes this take longer.
pub(super) fn wait_until_idle(pid: u32) -> Result<()> {
    wait_for("the server's threads to sleep", || {
        for _ in 0..IDLE_PASSES {
            for task in fs::read_dir(format!("/proc/{pid}/task"))? {
                let stat = fs::read_to_string(task?.path().join("stat"))?;
                ensure!(stat.contains(") S "), "{stat}");
            }
            std::thread::sleep(Duration::from_millis(2));
        }
        Ok(())
    })
}
