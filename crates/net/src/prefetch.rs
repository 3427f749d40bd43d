//! Loads file ranges into the page cache before they are sent, so that a reactor does not block on the disk. A thread
//! reads the missing pages, and the connection then resumes.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use milena_io::{File, background, platform};
use tokio::task::JoinHandle;

/// Bytes probed at a time.
const PROBE_BYTES: u64 = 1 << 20;
/// Distance between probed bytes. A log's pages are cached and evicted in order, so they form long runs. A shorter
/// missing run can go undetected, and then the reactor blocks for one read.
const PROBE_STRIDE: u64 = 512 << 10;
/// Bytes that a thread loads before sending resumes.
const PREFETCH_BYTES: u64 = 4 << 20;

/// The page cache state of the file range that a connection is about to send.
#[derive(Debug, Default)]
pub(crate) struct Prefetcher {
    /// Bytes known to be cached, starting at the send position.
    cached: u64,
    /// The background read in progress, and its length.
    reading: Option<(JoinHandle<io::Result<()>>, u64)>,
}

impl Prefetcher {
    /// How many of the next bytes can be sent without blocking on the disk, at least one. Pending while a thread reads
    /// them. Read errors are ignored, because the send will hit them too.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>, file: &Arc<dyn File>, position: u64, len: u64) -> Poll<u64> {
        self.poll_with(cx, file, position, len, |at| is_cached(&**file, at))
    }

    /// Like [`poll`](Self::poll). `is_cached` returns whether the byte at a position is in the page cache.
    #[allow(clippy::disallowed_methods, reason = "a simulated file is always cached")]
    fn poll_with(
        &mut self,
        cx: &mut Context<'_>,
        file: &Arc<dyn File>,
        position: u64,
        len: u64,
        is_cached: impl Fn(u64) -> bool,
    ) -> Poll<u64> {
        if self.reading.is_none() && self.cached == 0 {
            let probed = len.min(PROBE_BYTES);
            if probes(position, probed).all(is_cached) {
                self.cached = probed;
            } else {
                let (file, ahead) = (Arc::clone(file), len.min(PREFETCH_BYTES));
                self.reading = Some((tokio::task::spawn_blocking(move || read(&*file, position, ahead)), ahead));
            }
        }
        if let Some((thread, ahead)) = &mut self.reading {
            // A panic in the thread is ignored too.
            let _ = ready!(Pin::new(thread).poll(cx));
            self.cached = *ahead;
            self.reading = None;
        }
        Poll::Ready(self.cached)
    }

    /// Records that `count` bytes were sent.
    pub(crate) fn sent(&mut self, count: u64) {
        self.cached = self.cached.saturating_sub(count);
    }
}

/// Whether this byte can be read without blocking on the disk. False if the file system cannot report that.
fn is_cached(file: &dyn File, position: u64) -> bool {
    match file.os_file() {
        Ok(file) => platform::is_cached(&file, position),
        // A simulated file is in memory.
        Err(error) => error.kind() == io::ErrorKind::Unsupported,
    }
}

/// The positions to probe: the last byte of each gap, because the first usually shares a page with data that was just
/// read or sent. They ascend, because Linux loads a probed page, and an isolated page ahead of the rest makes it read
/// ahead in small pages.
fn probes(position: u64, len: u64) -> impl Iterator<Item = u64> {
    (1..=len.div_ceil(PROBE_STRIDE)).map(move |gaps| position + len.min(gaps * PROBE_STRIDE) - 1)
}

/// Loads a range into the page cache.
fn read(file: &dyn File, mut position: u64, len: u64) -> io::Result<()> {
    let (file, end) = (file.os_file()?, position + len);
    while position < end {
        let read = platform::prefetch(&file, position, PROBE_BYTES.min(end - position) as usize)?;
        if read == 0 {
            break;
        }
        position += read as u64;
        background::yield_if_due();
    }
    Ok(())
}

/// The tests stub the page cache probe, because they can't control what the kernel caches.
#[cfg(test)]
mod tests {
    use super::*;

    const LEN: u64 = 3 << 20;

    fn file(len: u64) -> Arc<dyn File> {
        let file = tempfile::tempfile().unwrap();
        file.set_len(len).unwrap();
        Arc::new(file)
    }

    /// The state after the first poll of a range: [`PROBE_BYTES`] bytes if it counts as cached, otherwise all that a thread
    /// has read.
    fn first_poll(position: u64, is_cached: impl Fn(u64) -> bool) -> Prefetcher {
        let (file, mut prefetcher) = (file(LEN), Prefetcher::default());
        let cached = std::future::poll_fn(|cx| prefetcher.poll_with(cx, &file, position, LEN - position, &is_cached));
        let cached = tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(cached);
        assert_eq!(cached, prefetcher.cached);
        prefetcher
    }

    #[test]
    fn a_range_counts_as_cached_once_a_thread_has_read_it() {
        let mut prefetcher = first_poll(4097, |_| false);
        assert_eq!(prefetcher.cached, LEN - 4097);
        prefetcher.sent(1000);
        assert_eq!(prefetcher.cached, LEN - 5097);
    }

    #[test]
    fn a_cached_range_is_sent_without_waiting_one_probe_at_a_time() {
        let file = file(LEN);
        let mut cx = Context::from_waker(std::task::Waker::noop());
        let mut prefetcher = Prefetcher::default();
        let mut position = 0;
        for expected in [PROBE_BYTES, PROBE_BYTES, PROBE_BYTES - 5, 5] {
            let len = if expected == 5 { 5 } else { LEN - position - 5 };
            assert_eq!(prefetcher.poll_with(&mut cx, &file, position, len, |_| true), Poll::Ready(expected));
            prefetcher.sent(expected);
            position += expected;
        }
        assert_eq!(position, LEN);
    }

    #[test]
    fn missing_pages_inside_a_range_are_detected() {
        for missing in [0..PROBE_STRIDE, 4096..PROBE_STRIDE + 4096, PROBE_BYTES - 4096..LEN] {
            assert_eq!(first_poll(0, |at| !missing.contains(&at)).cached, LEN, "{missing:?}");
        }
        assert_eq!(first_poll(0, |at| at < PROBE_BYTES).cached, PROBE_BYTES);
    }

    #[test]
    fn a_range_is_probed_upwards_to_its_last_byte() {
        assert_eq!(
            probes(10, 2 * PROBE_STRIDE + 5).collect::<Vec<_>>(),
            [PROBE_STRIDE + 9, 2 * PROBE_STRIDE + 9, 2 * PROBE_STRIDE + 14]
        );
        assert_eq!(probes(10, PROBE_STRIDE).collect::<Vec<_>>(), [PROBE_STRIDE + 9]);
        assert_eq!(probes(10, 1).collect::<Vec<_>>(), [10]);
    }

    #[test]
    fn reading_ends_with_the_file() {
        read(&*file(4096), 0, LEN).unwrap();
    }
}
