//! Loads file ranges into the page cache before they are sent, so that a reactor does not block on the disk. A thread
//! reads the missing pages, and the connection then resumes.

use std::io::{self, IoSliceMut};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use milena_io::File;
use rustix::io::{ReadWriteFlags, preadv2};
use tokio::task::JoinHandle;

use crate::stream::{COPY_BYTES, lacks_sendfile};

/// Bytes probed at a time.
const PROBED: u64 = 1 << 20;
/// Distance between probed bytes. A log's pages are cached and evicted in order, so they form long runs. A shorter
/// missing run can go undetected, and then the reactor blocks for one read.
const GAP: u64 = 512 << 10;
/// Bytes that a thread loads before sending resumes.
const AHEAD: u64 = 4 << 20;

/// The page cache state of the file range that a connection is about to send.
#[derive(Debug, Default)]
pub(crate) struct Warmth {
    /// Bytes known to be cached, starting at the send position.
    warm: u64,
    /// The background read in progress, and its length.
    reading: Option<(JoinHandle<io::Result<()>>, u64)>,
}

impl Warmth {
    /// How many of the next bytes can be sent without blocking on the disk, at least one. Pending while a thread reads
    /// them. Read errors are ignored, because the send will hit them too.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>, file: &Arc<dyn File>, position: u64, len: u64) -> Poll<u64> {
        self.poll_with(cx, file, position, len, |at| is_cached(&**file, at))
    }

    /// Like [`poll`](Self::poll). `is_cached` returns whether the byte at a position is in the page cache.
    fn poll_with(
        &mut self,
        cx: &mut Context<'_>,
        file: &Arc<dyn File>,
        position: u64,
        len: u64,
        is_cached: impl Fn(u64) -> bool,
    ) -> Poll<u64> {
        if self.reading.is_none() && self.warm == 0 {
            let probed = len.min(PROBED);
            if probes(position, probed).all(is_cached) {
                self.warm = probed;
            } else {
                let (file, ahead) = (Arc::clone(file), len.min(AHEAD));
                self.reading = Some((tokio::task::spawn_blocking(move || read(&*file, position, ahead)), ahead));
            }
        }
        if let Some((thread, ahead)) = &mut self.reading {
            // A panic in the thread is ignored too.
            let _ = ready!(Pin::new(thread).poll(cx));
            self.warm = *ahead;
            self.reading = None;
        }
        Poll::Ready(self.warm)
    }

    /// Records that `count` bytes were sent.
    pub(crate) fn sent(&mut self, count: u64) {
        self.warm = self.warm.saturating_sub(count);
    }
}

/// Whether this byte can be read without blocking on the disk. False if the file system cannot report that.
fn is_cached(file: &dyn File, position: u64) -> bool {
    let read = |file| preadv2(file, &mut [IoSliceMut::new(&mut [0])], position, ReadWriteFlags::NOWAIT).is_ok();
    file.os_file().is_ok_and(read)
}

/// The positions to probe: the last byte of each gap, because the first usually shares a page with data that was just
/// read or sent. They ascend, because Linux loads a probed page, and an isolated page ahead of the rest makes it read
/// ahead in small pages.
fn probes(position: u64, len: u64) -> impl Iterator<Item = u64> {
    (1..=len.div_ceil(GAP)).map(move |gaps| position + len.min(gaps * GAP) - 1)
}

/// Loads a range into the page cache by sending it to `/dev/null`. That copies nothing, and Linux treats it as an
/// ordinary read: it reads ahead into large pages, which are cheaper to allocate and send than those of
/// `POSIX_FADV_WILLNEED`.
fn read(file: &dyn File, mut position: u64, len: u64) -> io::Result<()> {
    let (file, nowhere) = (file.os_file()?, std::fs::File::options().write(true).open("/dev/null")?);
    let end = position + len;
    while position < end {
        let count = PROBED.min(end - position) as usize;
        let read = match rustix::fs::sendfile(&nowhere, &*file, Some(&mut { position }), count).map_err(Into::into) {
            Err(error) if lacks_sendfile(&error) => file.read_at(&mut vec![0; count.min(COPY_BYTES)], position)?,
            read => read?,
        };
        if read == 0 {
            break;
        }
        position += read as u64;
        // Yield, so that a reactor on the same CPU does not wait for the whole range.
        std::thread::yield_now();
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

    /// The state after the first poll of a range: [`PROBED`] bytes if it counts as cached, otherwise all that a thread
    /// has read.
    fn first_answer(position: u64, is_cached: impl Fn(u64) -> bool) -> Warmth {
        let (file, mut warmth) = (file(LEN), Warmth::default());
        let warm = std::future::poll_fn(|cx| warmth.poll_with(cx, &file, position, LEN - position, &is_cached));
        let warm = crate::reactor::runtime().unwrap().block_on(warm);
        assert_eq!(warm, warmth.warm);
        warmth
    }

    #[test]
    fn a_range_is_warm_once_a_thread_has_read_it() {
        let mut warmth = first_answer(4097, |_| false);
        assert_eq!(warmth.warm, LEN - 4097);
        warmth.sent(1000);
        assert_eq!(warmth.warm, LEN - 5097);
    }

    #[test]
    fn what_is_in_the_page_cache_is_sent_at_once_a_probe_at_a_time() {
        let file = file(LEN);
        let mut cx = Context::from_waker(std::task::Waker::noop());
        let mut warmth = Warmth::default();
        let mut position = 0;
        for expected in [PROBED, PROBED, PROBED - 5, 5] {
            let len = if expected == 5 { 5 } else { LEN - position - 5 };
            assert_eq!(warmth.poll_with(&mut cx, &file, position, len, |_| true), Poll::Ready(expected));
            warmth.sent(expected);
            position += expected;
        }
        assert_eq!(position, LEN);
    }

    #[test]
    fn a_run_of_pages_that_is_missing_inside_of_a_range_is_seen() {
        for missing in [0..GAP, 4096..GAP + 4096, PROBED - 4096..LEN] {
            assert_eq!(first_answer(0, |at| !missing.contains(&at)).warm, LEN, "{missing:?}");
        }
        assert_eq!(first_answer(0, |at| at < PROBED).warm, PROBED);
    }

    #[test]
    fn a_range_is_probed_upwards_to_its_last_byte() {
        assert_eq!(probes(10, 2 * GAP + 5).collect::<Vec<_>>(), [GAP + 9, 2 * GAP + 9, 2 * GAP + 14]);
        assert_eq!(probes(10, GAP).collect::<Vec<_>>(), [GAP + 9]);
        assert_eq!(probes(10, 1).collect::<Vec<_>>(), [10]);
    }

    #[test]
    fn reading_ends_with_the_file() {
        read(&*file(4096), 0, LEN).unwrap();
    }
}
