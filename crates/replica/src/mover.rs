//! Copies live logs to other log directories (AlterReplicaLogDirs). A copy that has caught up waits here until the
//! controller has recorded its directory.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use milena_log::LogError;
use milena_runtime::{Env, ThreadPool};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::directory::DirectoryHealth;
use crate::partition::{FutureReplica, Partition};

/// The rate without a limit.
const UNLIMITED: u64 = i64::MAX as u64;

/// A partition and the future replica that it is copied to.
#[derive(Clone)]
pub struct ReplicaMove {
    /// The source.
    pub partition: Arc<Partition>,
    /// The copy.
    pub future: Arc<FutureReplica>,
}

impl ReplicaMove {
    /// The partition's current move, if it has one.
    pub(crate) fn of(partition: &Arc<Partition>) -> Option<Self> {
        partition.log_move().future().map(|future| Self { partition: Arc::clone(partition), future })
    }

    fn is_cancelled(&self) -> bool {
        self.partition.is_retired() || self.future.is_dropped()
    }
}

/// Copies logs on dedicated threads.
pub struct Mover {
    threads: ThreadPool,
    env: Env,
    state: Mutex<State>,
    stopping: AtomicBool,
    /// Notified when [`resume_throttled`](Self::resume_throttled) has a new deadline.
    pub(crate) throttle_changed: Notify,
    health: Arc<DirectoryHealth>,
}

#[derive(Default)]
struct State {
    /// Bytes per second, over all threads (`replica.alter.log.dirs.io.max.bytes.per.second`).
    rate: u64,
    /// When the next chunk may be copied, on the monotonic clock.
    throttled_until: Duration,
    /// Moves that wait for that time.
    throttled: Vec<ReplicaMove>,
    /// Moves whose future replica has caught up.
    caught_up: Vec<ReplicaMove>,
    /// Moves that failed or lack space, and wait for a retry.
    stalled: Vec<ReplicaMove>,
}

impl Mover {
    /// Creates a mover. Threads start on demand.
    pub(crate) fn new(env: &Env, health: Arc<DirectoryHealth>) -> Self {
        Self {
            threads: env.pool("mover", 1),
            env: env.clone(),
            state: Mutex::new(State { rate: UNLIMITED, ..State::default() }),
            stopping: AtomicBool::new(false),
            throttle_changed: Notify::new(),
            health,
        }
    }

    /// Sets the number of concurrent copies and their combined rate limit.
    pub fn configure(&self, threads: usize, bytes_per_second: i64) {
        self.threads.set_max_threads(threads);
        let mut state = self.state.lock();
        state.rate = u64::try_from(bytes_per_second).unwrap_or(0).max(1);
        state.throttled_until = Duration::ZERO;
        self.throttle_changed.notify_one();
    }

    /// Queues a copy.
    pub(crate) fn queue(self: &Arc<Self>, replica_move: ReplicaMove) {
        let mover = Arc::clone(self);
        self.threads.run(move || mover.copy(replica_move));
    }

    /// Requeues the stalled moves.
    pub(crate) fn retry_stalled(self: &Arc<Self>) {
        let stalled = std::mem::take(&mut self.state.lock().stalled);
        for replica_move in stalled {
            self.queue(replica_move);
        }
    }

    /// Requeues the throttled moves if the rate limit allows it, or else returns the time until it does.
    pub(crate) fn resume_throttled(self: &Arc<Self>) -> Option<Duration> {
        let mut state = self.state.lock();
        state.throttled.retain(|replica_move| !replica_move.is_cancelled());
        let left = state.throttled_until.saturating_sub(self.env.monotonic());
        if !left.is_zero() {
            return (!state.throttled.is_empty()).then_some(left);
        }

        let throttled = std::mem::take(&mut state.throttled);
        drop(state);
        for replica_move in throttled {
            self.queue(replica_move);
        }
        None
    }

    /// Whether moves wait for their future replicas to take over.
    #[cfg(test)]
    pub(crate) fn has_caught_up(&self) -> bool {
        !self.state.lock().caught_up.is_empty()
    }

    /// Removes and returns the moves whose future replicas have caught up.
    pub fn take_caught_up(&self) -> Vec<ReplicaMove> {
        let mut caught_up = std::mem::take(&mut self.state.lock().caught_up);
        caught_up.retain(|replica_move| !replica_move.is_cancelled());
        caught_up
    }

    /// Stops the threads, so that copying happens only on explicit calls.
    #[cfg(test)]
    pub(crate) fn stop_threads(&self) {
        self.threads.stop();
    }

    /// Keeps these moves for a later retry.
    pub fn stall(&self, moves: Vec<ReplicaMove>) {
        for replica_move in &moves {
            replica_move.future.release_space();
        }
        self.state.lock().stalled.extend(moves);
    }

    /// Stops each thread after its current chunk. Unfinished moves resume after the next start.
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
        self.threads.stop();
        *self.state.lock() = State { rate: UNLIMITED, ..State::default() };
    }

    /// Copies until the future replica has caught up or the rate limit is reached.
    pub(crate) fn copy(&self, replica_move: ReplicaMove) {
        let ReplicaMove { partition, future } = &replica_move;
        while !self.stopping.load(Ordering::Acquire) && !replica_move.is_cancelled() {
            // A throttled move frees its thread. The maintenance thread queues it again.
            if self.state.lock().throttled_until > self.env.monotonic() {
                self.state.lock().throttled.push(replica_move);
                self.throttle_changed.notify_one();
                return;
            }

            if partition.log_move().reserve_remaining(future).is_err() {
                self.stall(vec![replica_move]);
                return;
            }

            match self.copy_next(&replica_move) {
                Ok(0) => {
                    self.state.lock().caught_up.push(replica_move);
                    self.health.changed.notify_one();
                    return;
                }
                Ok(copied) => {
                    future.set_failing(false);
                    self.charge(copied);
                }
                Err(error) => {
                    if future.set_failing(true) {
                        tracing::error!(%partition, to = %future.directory.path().display(), %error, "a move between log directories failed and will be retried");
                    }
                    self.stall(vec![replica_move]);
                    return;
                }
            }
        }
    }

    /// Copies the next chunk of records or, after the last one, a `*.cut` file. Returns the bytes; 0 if none are left.
    fn copy_next(&self, ReplicaMove { partition, future }: &ReplicaMove) -> Result<usize, LogError> {
        let copied = partition.log_move().copy_chunk(future, self.env.now_ms())?;
        if copied == 0 || future.log().needs_flush() {
            future.flush()?;
        }
        if copied == 0 { partition.log_move().copy_kept_file(future) } else { Ok(copied) }
    }

    /// Counts copied bytes against the rate limit.
    fn charge(&self, bytes: usize) {
        let mut state = self.state.lock();
        if state.rate != UNLIMITED {
            let cost = Duration::from_secs_f64(bytes as f64 / state.rate as f64);
            state.throttled_until = state.throttled_until.max(self.env.monotonic()).saturating_add(cost);
        }
    }
}
