//! Sends file ranges without waiting for the disk. A send is first tried in the page cache. If it misses, a thread loads
//! the pages, and the connection then resumes.

use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use milena_io::{CachedOnly, File, Guess, background, platform};
use tokio::sync::Semaphore;

use crate::outgoing::FileRange;

/// The threads of one reactor that load the ranges of clients.
const CLIENT_THREADS: usize = 4;
/// All its threads. The others are left for replication.
pub(crate) const MAX_THREADS: usize = 2 * CLIENT_THREADS;
/// Bytes that a thread loads in one call.
const STEP_BYTES: u64 = 1 << 20;
/// Bytes that a thread loads before sending resumes.
const PREFETCH_BYTES: u64 = 4 << 20;

thread_local! {
    /// A permit for each of this reactor's [`CLIENT_THREADS`].
    static CLIENT_TURNS: Arc<Semaphore> = Arc::new(Semaphore::new(CLIENT_THREADS));
}

/// The page cache state of the file range that a connection is about to send.
#[derive(Default)]
pub(crate) struct Prefetcher {
    /// The bytes from the send position on that a thread has loaded, or is loading.
    loaded: u64,
    loading: Option<Pin<Box<dyn Future<Output = ()>>>>,
}

impl Prefetcher {
    /// Has `send` send up to the given number of bytes of a range. Pending while a thread loads them.
    #[inline(never)]
    pub(crate) fn poll_send(
        &mut self,
        cx: &mut Context<'_>,
        range: &FileRange,
        is_replication: bool,
        mut send: impl FnMut(u64) -> io::Result<usize>,
    ) -> Poll<io::Result<usize>> {
        if self.loading.is_none() {
            // Loaded pages are checked too, because a slow client leaves the kernel the time to evict them.
            let cached_only =
                CachedOnly::begin(if range.cold && self.loaded == 0 { Guess::Missing } else { Guess::Cached });
            let sent = send(if self.loaded > 0 { self.loaded } else { range.len });
            if !cached_only.has_missed() {
                return Poll::Ready(self.count(sent));
            }

            self.loaded = range.len.min(PREFETCH_BYTES);
            let bytes = range.position..range.position + self.loaded;
            self.loading = Some(Box::pin(load(Arc::clone(&range.file), bytes, is_replication)));
        }

        if let Some(loading) = &mut self.loading {
            ready!(loading.as_mut().poll(cx));
        }
        self.loading = None;

        // This send may block, so that it makes progress whatever the kernel reports, and meets the error of a failed load.
        Poll::Ready(self.count(send(self.loaded)))
    }

    fn count(&mut self, sent: io::Result<usize>) -> io::Result<usize> {
        sent.inspect(|count| self.loaded = self.loaded.saturating_sub(*count as u64))
    }
}

/// Loads a range on a thread.
#[allow(clippy::disallowed_methods, reason = "a file of the simulator is always cached")]
async fn load(file: Arc<dyn File>, bytes: Range<u64>, is_replication: bool) {
    let turn = if is_replication { None } else { CLIENT_TURNS.with(Arc::clone).acquire_owned().await.ok() };

    let job = move || {
        let _turn = turn;
        read(&*file, bytes.start, bytes.end - bytes.start)
    };
    // The send meets the same error.
    let _ = tokio::task::spawn_blocking(job).await;
}

/// Loads a range into the page cache.
fn read(file: &dyn File, mut position: u64, len: u64) -> io::Result<()> {
    let (file, end) = (file.os_file()?, position + len);
    while position < end {
        let read = platform::prefetch(&file, position, STEP_BYTES.min(end - position) as usize)?;
        if read == 0 {
            break;
        }
        position += read as u64;
        background::yield_if_due();
    }
    Ok(())
}

/// The tests use the simulated disk, because they can't control what the kernel caches.
#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Waker;

    use milena_io::{Disk, FileExt, OpenMode, SimDisk};

    use super::*;

    fn recent_range(disk: &SimDisk) -> FileRange {
        let file = disk.open("/segment".as_ref(), OpenMode::Create).unwrap();
        file.write_at(b"batch", 0).unwrap();
        FileRange { file, position: 0, len: 5, cold: false, owner: None }
    }

    fn send(range: &FileRange) -> impl FnMut(u64) -> io::Result<usize> {
        |len| range.file.read_at(&mut vec![0; len as usize], range.position)
    }

    #[tokio::test]
    async fn a_recent_range_that_was_evicted_waits_for_a_thread_but_replication_not_for_those_of_clients() {
        milena_testkit::wait::arm_watchdog();

        let disk = SimDisk::new(0);
        let range = recent_range(&disk);
        let busy = CLIENT_TURNS.with(Arc::clone).try_acquire_many_owned(CLIENT_THREADS as u32).unwrap();
        let mut client = Prefetcher::default();
        let mut is_sent =
            || client.poll_send(&mut Context::from_waker(Waker::noop()), &range, false, send(&range)).is_ready();
        assert!(is_sent());

        disk.evict();
        assert!(!is_sent());
        let mut follower = Prefetcher::default();
        assert_eq!(poll_fn(|cx| follower.poll_send(cx, &range, true, send(&range))).await.unwrap(), 5);
        assert!(!is_sent());

        drop(busy);
        assert_eq!(poll_fn(|cx| client.poll_send(cx, &range, false, send(&range))).await.unwrap(), 5);
        assert_eq!(client.loaded, 0);
    }

    #[test]
    fn reading_ends_with_the_file() {
        let file = tempfile::tempfile().unwrap();
        file.set_len(4096).unwrap();
        read(&file, 0, PREFETCH_BYTES).unwrap();
    }
}
