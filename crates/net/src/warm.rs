//! Bringing ranges of files into the page cache before they are sent, so that no reactor waits for the disk: a thread
//! reads what is not there, and the connection goes on when it is.

use std::fs::File;
use std::io::{self, IoSliceMut};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use rustix::io::{ReadWriteFlags, preadv2};
use tokio::task::JoinHandle;

/// Bytes that are looked for at once.
const PROBED: u64 = 1 << 20;
/// Distance between the bytes that are looked at: the pages of a log come and go in their order, so in long runs. A shorter run
/// that is missing can be overlooked; then the reactor waits for one read.
const GAP: u64 = 512 << 10;
/// Bytes that a thread brings in before sending goes on.
const AHEAD: u64 = 4 << 20;

/// What is known of the file range that a connection is about to send.
#[derive(Debug, Default)]
pub(crate) struct Warmth {
    /// Bytes from the place on where sending goes on that are in the page cache.
    warm: u64,
    /// A thread that makes so many bytes warm.
    reading: Option<(JoinHandle<io::Result<()>>, u64)>,
}

impl Warmth {
    /// How many of the next bytes can be sent without waiting for the disk, at least one; pending while a thread reads
    /// them. A read that fails is no news: sending finds out what is wrong with the file.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>, file: &Arc<File>, position: u64, len: u64) -> Poll<u64> {
        if self.reading.is_none() && self.warm == 0 {
            let probed = len.min(PROBED);
            if is_cached(file, position, probed) {
                self.warm = probed;
            } else {
                let (file, ahead) = (Arc::clone(file), len.min(AHEAD));
                self.reading = Some((tokio::task::spawn_blocking(move || read(&file, position, ahead)), ahead));
            }
        }
        if let Some((thread, ahead)) = &mut self.reading {
            // A panic of the thread is no news either.
            let _ = ready!(Pin::new(thread).poll(cx));
            self.warm = *ahead;
            self.reading = None;
        }
        Poll::Ready(self.warm)
    }

    /// So many bytes were sent.
    pub(crate) fn sent(&mut self, count: u64) {
        self.warm = self.warm.saturating_sub(count);
    }
}

/// Whether a read of this range would not wait, as far as some of its bytes tell. A file system that can't say so
/// counts as one that waits.
fn is_cached(file: &File, position: u64, len: u64) -> bool {
    let mut byte = [0];
    let is_there = |at| preadv2(file, &mut [IoSliceMut::new(&mut byte)], at, ReadWriteFlags::NOWAIT).is_ok();
    probes(position, len).all(is_there)
}

/// The bytes that are looked at: the last of each gap, for the start mostly shares a page with what was just read or sent. They go
/// upwards, since Linux fetches a page that is looked for: one that lies alone ahead of the rest makes it read ahead in small pages.
fn probes(position: u64, len: u64) -> impl Iterator<Item = u64> {
    (1..=len.div_ceil(GAP)).map(move |gaps| position + len.min(gaps * GAP) - 1)
}

/// Brings a range into the page cache by sending it nowhere. That copies nothing, and is an ordinary read to Linux: it reads ahead, into
/// large pages, which are cheaper to make and to send than those of `POSIX_FADV_WILLNEED`.
fn read(file: &File, mut position: u64, len: u64) -> io::Result<()> {
    let (nowhere, end) = (File::options().write(true).open("/dev/null")?, position + len);
    while position < end {
        let count = PROBED.min(end - position) as usize;
        if rustix::fs::sendfile(&nowhere, file, Some(&mut position), count)? == 0 {
            break;
        }
        // A reactor on the same processor does not wait for the whole range.
        std::thread::yield_now();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use rustix::fs::{Advice, fadvise};

    use super::*;

    const LEN: u64 = 3 << 20;
    /// Bytes of the largest page of a file.
    const PAGE: u64 = 2 << 20;

    /// A file on a disk that is written back and dropped from the page cache.
    fn cold_file(len: u64) -> Arc<File> {
        let mut file = tempfile::tempfile_in(env!("CARGO_MANIFEST_DIR")).unwrap();
        file.write_all(&vec![7; len as usize]).unwrap();
        file.sync_all().unwrap();
        fadvise(&file, 0, None, Advice::DontNeed).unwrap();
        Arc::new(file)
    }

    #[test]
    fn a_range_is_warm_once_a_thread_has_read_it() {
        let runtime = crate::reactor::runtime().unwrap();
        let file = cold_file(LEN);
        assert!(!is_cached(&file, 4097, LEN - 4097));
        let mut warmth = Warmth::default();
        runtime.block_on(async {
            let warm = std::future::poll_fn(|cx| warmth.poll(cx, &file, 4097, LEN - 4097)).await;
            assert_eq!(warm, LEN - 4097);
        });
        assert!(is_cached(&file, 4097, LEN - 4097));
        warmth.sent(1000);
        assert_eq!(warmth.warm, LEN - 5097);
    }

    #[test]
    fn what_is_in_the_page_cache_is_sent_at_once_a_probe_at_a_time() {
        let file = cold_file(LEN);
        read(&file, 0, LEN).unwrap();
        let mut cx = Context::from_waker(std::task::Waker::noop());
        let mut warmth = Warmth::default();
        let mut position = 0;
        for expected in [PROBED, PROBED, PROBED - 5, 5] {
            let len = if expected == 5 { 5 } else { LEN - position - 5 };
            let Poll::Ready(warm) = warmth.poll(&mut cx, &file, position, len) else { panic!("nothing is to be read") };
            assert_eq!(warm, expected);
            warmth.sent(warm);
            position += warm;
        }
        assert_eq!(position, LEN);
    }

    #[test]
    fn a_run_of_pages_that_is_missing_inside_of_a_range_is_seen() {
        for (position, len) in [(0, 3 * PAGE), (PAGE - 4096, 8192)] {
            let file = cold_file(3 * PAGE);
            read(&file, 0, 3 * PAGE).unwrap();
            fadvise(&*file, PAGE, std::num::NonZero::new(PAGE), Advice::DontNeed).unwrap();
            assert!(!is_cached(&file, position, len));
            assert!(is_cached(&file, 0, PAGE) && is_cached(&file, 2 * PAGE, PAGE));
        }
    }

    #[test]
    fn a_range_is_probed_upwards_to_its_last_byte() {
        assert_eq!(probes(10, 2 * GAP + 5).collect::<Vec<_>>(), [GAP + 9, 2 * GAP + 9, 2 * GAP + 14]);
        assert_eq!(probes(10, GAP).collect::<Vec<_>>(), [GAP + 9]);
        assert_eq!(probes(10, 1).collect::<Vec<_>>(), [10]);
    }

    #[test]
    fn reading_ends_with_the_file() {
        read(&cold_file(4096), 0, LEN).unwrap();
    }
}
