//! Times a synchronous write of 4 KiB in a log directory. The logs' own fsyncs cannot compare two disks, because their
//! sizes and numbers differ. The probe writes only while those are slow, or on request, so an idle node writes nothing.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use milena_io::{FileExt, OpenMode};
use milena_runtime::{Env, ThreadPool};
use parking_lot::Mutex;

use super::{Directory, SLOW_SYNC};

/// Kafka ignores the files in a log directory that it does not know.
const FILE: &str = ".milena-probe";
/// A file system may compress a block of zeros away.
static BLOCK: [u8; 4096] = [1; 4096];
/// The shortest time between the starts of two writes.
const INTERVAL: Duration = Duration::from_secs(1);
/// How long the probing goes on after a slow call, and how long a result is kept.
const WINDOW: Duration = Duration::from_secs(10);
/// A result is out of date if no write has followed it for this long.
const MAX_AGE: Duration = Duration::from_secs(3);

/// The timed writes of one directory.
pub struct SyncProbe {
    env: Env,
    is_found_slow: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The probe's own thread, so that a write waits for nothing but the disk.
    thread: Option<ThreadPool>,
    next_at: Duration,
    running_since: Option<Duration>,
    /// When the last successful writes ended, and their times. The newest is last.
    results: VecDeque<(Duration, Duration)>,
}

impl SyncProbe {
    pub(super) fn new(env: &Env) -> Self {
        Self { env: env.clone(), is_found_slow: AtomicBool::new(false), state: Mutex::default() }
    }

    /// Records whether the disk is slower than others. It is then timed also while the logs are idle, to find its recovery.
    pub fn set_found_slow(&self, is_slow: bool) {
        self.is_found_slow.store(is_slow, Relaxed);
    }

    /// The time that a write takes now; `None` if that is not known.
    pub fn time(&self) -> Option<Duration> {
        let now = self.env.monotonic();
        let state = self.state.lock();
        let followed_at = state.running_since.unwrap_or(now);
        let last = state.results.back().filter(|(ended_at, _)| followed_at < *ended_at + MAX_AGE);

        // A write that has only just begun does not show that the disk is fast.
        let running = state.running_since.map(|since| now.saturating_sub(since)).filter(|time| *time >= SLOW_SYNC);
        running.max(last.map(|(_, time)| *time))
    }

    /// The longest time of a write in the last 10 s, or zero without one.
    pub fn peak(&self) -> Duration {
        let now = self.env.monotonic();
        let state = self.state.lock();
        let recent = state.results.iter().filter(|(ended_at, _)| now < *ended_at + WINDOW).map(|(_, time)| *time);
        recent.chain(state.running_since.map(|since| now.saturating_sub(since))).max().unwrap_or_default()
    }
}

impl Directory {
    /// Whether a call has been slow lately, or the disk [has been found slow](SyncProbe::set_found_slow).
    pub fn is_suspected_slow(&self) -> bool {
        self.probe.is_found_slow.load(Relaxed) || self.calls.was_slow_within(WINDOW)
    }

    /// Starts a timed write if one is due, and it is requested or the disk is suspected. It does not block.
    pub fn run_probe(self: &Arc<Self>, is_requested: bool) {
        if self.is_offline() || !(is_requested || self.is_suspected_slow()) {
            return;
        }

        let env = &self.probe.env;
        let now = env.monotonic();
        let mut state = self.probe.state.lock();
        if state.running_since.is_some() || now < state.next_at {
            return;
        }
        state.running_since = Some(now);
        state.next_at = now + INTERVAL;

        let directory = Arc::clone(self);
        if env.is_simulated() {
            tokio::task::spawn_local(directory.simulate_probe());
            return;
        }
        let thread = state.thread.get_or_insert_with(|| env.pool("disk-probe", 1)).clone();
        drop(state);
        thread.run(move || directory.end_probe(directory.write_probe()));
    }

    fn write_probe(&self) -> io::Result<()> {
        let file = self.files.disk().open(&self.path().join(FILE), OpenMode::Create)?;
        file.write_at(&BLOCK, 0)?;
        file.sync_data()
    }

    /// A simulated fsync cannot block, so its time passes here.
    async fn simulate_probe(self: Arc<Self>) {
        let disk = self.files.disk();
        while disk.is_hung(self.path()) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }

        // The earlier fsyncs were those of other tasks.
        disk.take_fsync_time();
        let result = if self.is_offline() { Err(io::ErrorKind::Other.into()) } else { self.write_probe() };
        tokio::time::sleep(disk.take_fsync_time()).await;
        self.end_probe(result);
    }

    fn end_probe(&self, result: io::Result<()>) {
        let now = self.probe.env.monotonic();
        let mut state = self.probe.state.lock();
        let began_at = state.running_since.take().unwrap_or(now);
        state.results.retain(|(ended_at, _)| now < *ended_at + WINDOW);

        match result {
            Ok(()) => state.results.push_back((now, now.saturating_sub(began_at))),
            // No record depends on this file, so only the logs' own errors fail the directory.
            Err(error) => tracing::debug!(path = %self.path().display(), %error, "cannot time a write"),
        }
    }
}
