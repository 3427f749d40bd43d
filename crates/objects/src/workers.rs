//! The threads of a store, and its limits on concurrent requests.

use std::ops::Range;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use std::{io, thread};

use milena_io::objects::{Body, Pending};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::error::OpenError;

/// A request fails after this time without progress.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The unit of an upload. S3 needs at least 5 MiB.
pub(crate) const PART_BYTES: usize = 8 << 20;
/// Uploads up to this size do not wait behind segments.
const SMALL_BYTES: usize = 1 << 20;

pub(crate) fn part_ranges(size: u64) -> impl Iterator<Item = Range<u64>> {
    (0..size).step_by(PART_BYTES).map(move |start| start..size.min(start + PART_BYTES as u64))
}

/// One limit for each kind of request.
pub(crate) struct Budgets<T> {
    pub(crate) downloads: T,
    uploads: T,
    pub(crate) transient: T,
    pub(crate) others: T,
}

impl<T> Budgets<T> {
    pub(crate) fn new(budget: fn(usize) -> T) -> Self {
        Self { downloads: budget(64), uploads: budget(4), transient: budget(128), others: budget(16) }
    }

    pub(crate) fn of_upload(&self, body: &Body) -> &T {
        match body {
            Body::Bytes(bytes) if bytes.len() <= SMALL_BYTES => &self.others,
            _ => &self.uploads,
        }
    }
}

/// Single-threaded runtimes. Each ends when its sender is dropped.
pub(crate) struct Workers {
    runtimes: Vec<(Handle, oneshot::Sender<()>)>,
    next: AtomicUsize,
}

impl Workers {
    pub(crate) fn start(count: usize) -> Result<Self, OpenError> {
        let runtimes = (0..count).map(start_runtime).collect::<io::Result<_>>().map_err(|error| {
            OpenError::new(format!("starting a thread: {error}"), "raise the limits on processes and open files")
        })?;
        Ok(Self { runtimes, next: AtomicUsize::new(0) })
    }

    /// The runtimes in turn.
    pub(crate) fn runtime(&self) -> &Handle {
        &self.runtimes[self.next.fetch_add(1, Ordering::Relaxed) % self.runtimes.len()].0
    }

    pub(crate) fn spawn<T: Send + 'static>(&self, work: Pending<'static, T>) -> Task<T> {
        Task(self.runtime().spawn(work))
    }

    pub(crate) fn spawn_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Task<T> {
        Task(self.runtime().spawn_blocking(work))
    }
}

fn start_runtime(index: usize) -> io::Result<(Handle, oneshot::Sender<()>)> {
    let runtime = Builder::new_current_thread().enable_all().thread_name("objects-io").build()?;
    let handle = runtime.handle().clone();
    let (stop, stopped) = oneshot::channel();
    thread::Builder::new().name(format!("objects-{index}")).spawn(move || {
        let _ = runtime.block_on(stopped);
        runtime.shutdown_background();
    })?;
    Ok((handle, stop))
}

/// Work on a store's thread. Dropping it cancels the work, unless that is blocking and has begun.
pub(crate) struct Task<T>(JoinHandle<io::Result<T>>);

impl<T> Future for Task<T> {
    type Output = io::Result<T>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context).map(|outcome| outcome?)
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}
