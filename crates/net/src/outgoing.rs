//! The output buffer: bytes and file ranges in sending order. The connection sends them.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use milena_io::{File, FileOwner};

use crate::frames::PREFIX_BYTES;
use crate::metrics::ReplyErrors;
use crate::spare;

/// A range of a file.
#[derive(Debug)]
pub struct FileRange {
    /// The file. It needs a descriptor only while it is being sent.
    pub file: Arc<dyn File>,
    /// Start of the range, in bytes.
    pub position: u64,
    /// Length of the range, in bytes.
    pub len: u64,
    /// Where the kernel cannot tell what it has cached, a thread loads the range before it is sent.
    pub cold: bool,
    /// Notified of a disk error in the range.
    pub owner: Option<Arc<dyn FileOwner>>,
}

impl FileRange {
    /// Handles a send error. Only disk errors are reported to the owner, and most errors are the socket's.
    pub(crate) fn failed(&self, error: &io::Error) {
        // A socket never returns EIO.
        let is_disk_error = rustix::io::Errno::from_io_error(error) == Some(rustix::io::Errno::IO);
        if let Some(owner) = self.owner.as_ref().filter(|_| is_disk_error) {
            owner.unreadable(rustix::io::Errno::IO.into());
        }
    }
}

/// A range that goes out after the first `at` bytes of [`Outgoing::bytes`].
#[derive(Debug)]
pub(crate) struct PlacedRange {
    pub(crate) at: usize,
    pub(crate) range: FileRange,
}

/// Number of sent file ranges that triggers compaction of the buffer.
const MAX_SENT_RANGES: usize = 64;
/// The unused capacity that a buffer may keep while its socket is full.
const MAX_SPARE_BYTES: usize = 16 << 10;
/// Initial capacity of a deferred reply, so that a short one needs no reallocation.
const INITIAL_FRAME_BYTES: usize = 128;

/// A part of an [`Outgoing`] that one system call sends.
#[derive(Debug)]
pub(crate) enum Piece<'a> {
    /// Bytes; `more` when a file range follows directly.
    Bytes { bytes: &'a [u8], more: bool },
    /// A range of a file.
    File(&'a FileRange),
}

/// A reply exceeds the maximum frame size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TooLong;

impl TooLong {
    /// The close reason that is logged.
    pub(crate) const REASON: &str = "a reply of 2 GiB or more";
}

/// Where a frame began in an [`Outgoing`].
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Mark {
    bytes: usize,
    ranges: usize,
    file_bytes: u64,
}

/// Replies as bytes interleaved with file ranges. Writers only append, and do not write length prefixes.
#[derive(Debug)]
pub struct Outgoing {
    /// Bytes to send. Earlier replies may already be in the buffer, so only append.
    pub bytes: Vec<u8>,
    pub(crate) ranges: Vec<PlacedRange>,
    /// Total unsent bytes in file ranges.
    file_bytes: u64,
    /// Number of bytes already sent.
    sent: usize,
    /// Number of ranges already sent.
    ranges_sent: usize,
    pub(crate) errors: Option<Box<ReplyErrors>>,
    /// Set to true whenever the socket takes bytes, until the buffer is empty.
    pub progress: Option<Arc<AtomicBool>>,
    /// The file ranges go to another replica, so they are loaded without waiting for those of clients.
    pub is_replication: bool,
}

impl Default for Outgoing {
    fn default() -> Self {
        Self::new()
    }
}

impl Outgoing {
    /// A buffer for one deferred reply, see [`Reply::frame`](crate::Reply::frame). The first 4 bytes of `bytes` are
    /// reserved for the length prefix.
    pub fn new() -> Self {
        let mut bytes = Vec::with_capacity(INITIAL_FRAME_BYTES);
        bytes.extend_from_slice(&[0; PREFIX_BYTES]);
        Self { bytes, ..Self::empty() }
    }

    /// Nothing to send; allocates nothing.
    pub(crate) const fn empty() -> Self {
        Self {
            bytes: Vec::new(),
            ranges: Vec::new(),
            file_bytes: 0,
            sent: 0,
            ranges_sent: 0,
            errors: None,
            progress: None,
            is_replication: false,
        }
    }

    /// Notes an error in a reply, for [`Service::count_errors`](crate::Service::count_errors).
    #[cold]
    pub fn note_error(&mut self, request_type: i16, code: i16) {
        *self.errors.get_or_insert_with(ReplyErrors::take).0.entry((request_type, code)).or_default() += 1;
    }

    /// Sends a range of a file after all bytes so far and before those appended later.
    pub fn file(&mut self, range: FileRange) {
        self.file_at(self.bytes.len(), range);
    }

    /// Sends a range of a file before the byte at `at` of [`Self::bytes`].
    ///
    /// # Panics
    /// If `at` is past the end or before an existing file range. Ranges must be added in order.
    pub fn file_at(&mut self, at: usize, range: FileRange) {
        let earliest = self.ranges.last().map_or(0, |placed| placed.at);
        assert!(
            (earliest..=self.bytes.len()).contains(&at),
            "a file range at {at}, not in {earliest}..={}",
            self.bytes.len()
        );
        if range.len > 0 {
            if self.ranges.capacity() == 0 {
                self.ranges = spare::take().unwrap_or_default();
            }
            self.file_bytes += range.len;
            self.ranges.push(PlacedRange { at, range });
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty() && self.ranges.is_empty()
    }

    /// Unsent bytes, including those in file ranges.
    #[inline]
    pub(crate) fn len(&self) -> u64 {
        (self.bytes.len() - self.sent) as u64 + self.file_bytes
    }

    /// The memory of its list of file ranges.
    #[inline]
    pub(crate) fn list_bytes(&self) -> usize {
        self.ranges.capacity() * size_of::<PlacedRange>()
    }

    /// Number of unsent file ranges.
    #[inline]
    pub(crate) fn ranges_left(&self) -> usize {
        self.ranges.len() - self.ranges_sent
    }

    /// Begins a frame.
    #[inline]
    pub(crate) fn begin(&mut self) -> Mark {
        let mark = Mark { bytes: self.bytes.len(), ranges: self.ranges.len(), file_bytes: self.file_bytes };
        self.bytes.extend_from_slice(&[0; PREFIX_BYTES]);
        mark
    }

    /// Ends the frame begun at `mark` by setting its length prefix. A frame too long for the prefix is dropped.
    ///
    /// # Errors
    /// [`TooLong`].
    #[inline]
    pub(crate) fn seal(&mut self, mark: Mark) -> Result<(), TooLong> {
        let body = self.bytes.len().checked_sub(mark.bytes + PREFIX_BYTES);
        let body = body.expect("a reply's writer only appends");
        let Ok(len) = i32::try_from(body as u64 + (self.file_bytes - mark.file_bytes)) else {
            self.abandon(mark);
            return Err(TooLong);
        };
        self.bytes[mark.bytes..mark.bytes + PREFIX_BYTES].copy_from_slice(&len.to_be_bytes());
        Ok(())
    }

    /// Drops the frame begun at `mark`.
    pub(crate) fn abandon(&mut self, mark: Mark) {
        self.bytes.truncate(mark.bytes);
        self.ranges.truncate(mark.ranges);
        self.file_bytes = mark.file_bytes;
    }

    /// Appends `other`, which must be entirely unsent.
    pub(crate) fn append(&mut self, other: Self) {
        if self.is_empty() && self.bytes.capacity() < other.bytes.len() {
            *self = other;
            return;
        }
        if let Some(errors) = other.errors {
            match &mut self.errors {
                Some(own) => own.merge(&errors),
                none => *none = Some(errors),
            }
        }
        self.progress = other.progress.or(self.progress.take());
        self.is_replication |= other.is_replication;
        let shift = self.bytes.len();
        self.bytes.extend_from_slice(&other.bytes);
        for placed in other.ranges {
            self.file_at(placed.at + shift, placed.range);
        }
    }

    /// Appends a standalone frame, see [`Self::new`].
    ///
    /// # Errors
    /// [`TooLong`].
    pub(crate) fn append_frame(&mut self, mut frame: Self) -> Result<(), TooLong> {
        frame.seal(Mark::default())?;
        self.append(frame);
        Ok(())
    }

    /// The next piece to send.
    #[inline]
    pub(crate) fn next(&self) -> Option<Piece<'_>> {
        let placed = self.ranges.get(self.ranges_sent);
        let end = placed.map_or(self.bytes.len(), |placed| placed.at);
        if self.sent < end {
            return Some(Piece::Bytes { bytes: &self.bytes[self.sent..end], more: placed.is_some() });
        }
        placed.map(|placed| Piece::File(&placed.range))
    }

    /// Records that `count` bytes of [`Self::next`] were sent.
    #[inline]
    pub(crate) fn advance(&mut self, count: usize) {
        if let Some(progress) = &self.progress {
            progress.store(true, Ordering::Relaxed);
        }
        let placed = self.ranges.get_mut(self.ranges_sent);
        let end = placed.as_ref().map_or(self.bytes.len(), |placed| placed.at);
        if self.sent < end {
            self.sent += count;
            return;
        }
        let range = &mut placed.expect("more bytes were sent than were queued").range;
        let count = count as u64;
        range.position += count;
        range.len -= count;
        self.file_bytes -= count;
        if range.len == 0 {
            self.ranges_sent += 1;
        }
    }

    /// Discards sent data once that is worth the copy, so that a peer that always lags can't make the buffer grow.
    pub(crate) fn compact(&mut self) {
        if self.sent < self.bytes.len() / 2 && self.ranges_sent < MAX_SENT_RANGES {
            return;
        }
        self.bytes.drain(..self.sent);
        self.ranges.drain(..self.ranges_sent);
        for placed in &mut self.ranges {
            placed.at -= self.sent;
        }
        (self.sent, self.ranges_sent) = (0, 0);
    }

    /// Frees most of a large buffer that has little to send, as it may wait for a slow peer.
    pub(crate) fn shrink(&mut self) {
        if self.bytes.capacity() > MAX_SPARE_BYTES + 2 * self.bytes.len() {
            self.bytes.shrink_to_fit();
        }
    }

    /// Clears the buffer after everything has been sent.
    #[inline]
    pub(crate) fn reset(&mut self) {
        self.progress = None;
        self.is_replication = false;
        debug_assert!(self.next().is_none());
        (self.sent, self.ranges_sent) = (0, 0);
        self.bytes.clear();
        let capacity_bytes = self.list_bytes();
        if capacity_bytes > 0 {
            self.ranges.clear();
            spare::keep(std::mem::take(&mut self.ranges), capacity_bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(position: u64, len: u64) -> FileRange {
        FileRange { file: Arc::new(tempfile::tempfile().unwrap()), position, len, cold: false, owner: None }
    }

    #[test]
    fn a_file_owner_is_notified_of_disk_errors_but_not_of_socket_errors() {
        #[derive(Debug, Default)]
        struct Owner(std::sync::atomic::AtomicUsize);
        impl FileOwner for Owner {
            fn unreadable(&self, error: io::Error) {
                assert_eq!(error.raw_os_error(), Some(rustix::io::Errno::IO.raw_os_error()));
                self.0.fetch_add(1, Ordering::Relaxed);
            }
        }
        let owner = Arc::new(Owner::default());
        let range = FileRange { owner: Some(owner.clone()), ..range(0, 1) };
        for errno in [rustix::io::Errno::PIPE, rustix::io::Errno::CONNRESET, rustix::io::Errno::IO] {
            range.failed(&errno.into());
        }
        range.failed(&io::ErrorKind::UnexpectedEof.into());
        assert_eq!(owner.0.load(Ordering::Relaxed), 1);
    }

    /// Drains `out`, returning bytes as they are and each file range as its position and length.
    fn pieces(out: &mut Outgoing, at_once: usize) -> Vec<(Vec<u8>, u64, u64)> {
        let mut pieces = Vec::new();
        while let Some(piece) = out.next() {
            let (piece, count) = match piece {
                Piece::Bytes { bytes, .. } => {
                    let count = bytes.len().min(at_once);
                    ((bytes[..count].to_vec(), 0, 0), count)
                }
                Piece::File(range) => {
                    let count = range.len.min(at_once as u64);
                    ((Vec::new(), range.position, count), count as usize)
                }
            };
            pieces.push(piece);
            out.advance(count);
            out.compact();
        }
        out.reset();
        pieces
    }

    #[test]
    fn a_frame_counts_its_files_and_sends_them_in_place() {
        let mut out = Outgoing::empty();
        let mark = out.begin();
        out.bytes.extend_from_slice(b"head");
        out.file(range(100, 7));
        out.bytes.extend_from_slice(b"tail");
        out.seal(mark).unwrap();
        let mut later = Outgoing::new();
        later.file(range(0, 3));
        out.append_frame(later).unwrap();
        assert_eq!(out.len(), 4 + 4 + 7 + 4 + 4 + 3);
        let expected = [
            (b"\0\0\0\x0fhead".to_vec(), 0, 0),
            (Vec::new(), 100, 7),
            (b"tail\0\0\0\x03".to_vec(), 0, 0),
            (Vec::new(), 0, 3),
        ];
        assert_eq!(pieces(&mut out, usize::MAX), expected);
        assert_eq!((out.is_empty(), out.len()), (true, 0));
    }

    #[test]
    fn partial_sends_deliver_each_byte_once() {
        let mut out = Outgoing::empty();
        for len in 1..=20_u8 {
            let mark = out.begin();
            out.bytes.extend(std::iter::repeat_n(len, usize::from(len)));
            out.file(range(1000, 5));
            out.seal(mark).unwrap();
        }
        let sent = pieces(&mut out, 3);
        let bytes: Vec<u8> = sent.iter().flat_map(|(bytes, ..)| bytes.clone()).collect();
        let expected: Vec<u8> =
            (1..=20).flat_map(|len| [&[0, 0, 0, len + 5][..], &vec![len; usize::from(len)]].concat()).collect();
        assert_eq!(bytes, expected);
        let ranges: Vec<_> =
            sent.iter().filter(|(bytes, ..)| bytes.is_empty()).map(|&(_, at, len)| (at, len)).collect();
        assert_eq!(ranges, [(1000, 3), (1003, 2)].repeat(20));
    }

    #[test]
    fn a_frame_that_is_too_long_for_its_prefix_is_dropped() {
        let mut out = Outgoing::empty();
        let mark = out.begin();
        out.bytes.push(1);
        out.file(range(0, i32::MAX as u64));
        assert_eq!((out.seal(mark), out.is_empty(), out.len()), (Err(TooLong), true, 0));
        let mut frame = Outgoing::new();
        frame.file(range(0, 1 << 32));
        assert_eq!((out.append_frame(frame), out.is_empty()), (Err(TooLong), true));
        let mark = out.begin();
        out.file(range(0, i32::MAX as u64));
        assert_eq!(out.seal(mark), Ok(()));
    }

    #[test]
    fn an_abandoned_frame_leaves_nothing() {
        let mut out = Outgoing::empty();
        let mark = out.begin();
        out.file(range(0, 5));
        out.abandon(mark);
        assert_eq!((out.is_empty(), out.len()), (true, 0));
    }
}
