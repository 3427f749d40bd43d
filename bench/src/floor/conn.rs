//! The floor's side of a connection: a pooled receive buffer, and a queue of bytes and file ranges.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::net::TcpStream;
use std::ops::Range;
use std::rc::Rc;

use anyhow::{Result, ensure};
use rustix::net::{SendFlags, send};

use super::log::{Log, PartitionId, Position};

/// Bytes of a receive buffer; a larger request makes its buffer grow.
const BUFFER_BYTES: usize = 256 << 10;
/// Longest request taken, in bytes.
const MAX_FRAME: usize = 100 << 20;

/// Receive buffers that no connection holds.
#[derive(Default)]
pub(super) struct Pool(Vec<Vec<u8>>);

impl Pool {
    fn take(&mut self) -> Vec<u8> {
        self.0.pop().unwrap_or_else(|| vec![0; BUFFER_BYTES])
    }
}

/// A fetch that waits for data.
pub(super) struct WaitingFetch {
    /// A copy of the request.
    pub request: Vec<u8>,
    /// When it completes even without data, in ns of the server's clock.
    pub deadline: u64,
}

/// Whether the coordinator has added the partitions of a connection's next transactional Produce.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verification {
    Needed,
    Requested,
    Done,
}

/// A connection.
pub(super) struct Conn {
    /// The socket.
    pub stream: TcpStream,
    /// Received bytes: `start..end` is not handled yet.
    pub buffer: Vec<u8>,
    start: usize,
    end: usize,
    /// Bytes of replies; the queue says in which order they and file ranges go out.
    pub out: Vec<u8>,
    out_sent: usize,
    queue: VecDeque<Piece>,
    /// Whether the event loop watches for room in the socket.
    pub wants_write: bool,
    /// The deadline that the event loop last armed a timer for, in ns of the server's clock.
    pub armed: u64,
    /// The fetch that waits.
    pub fetch: Option<WaitingFetch>,
    /// Partitions that list this connection among their consumers.
    pub follows: Vec<PartitionId>,
    /// Whether this wake-up has work for the connection.
    pub touched: bool,
    /// Whether the other end is a node of the cluster.
    pub is_peer: bool,
    pub verification: Verification,
    /// Responses that wait for followers: the start in `out`, and the position that must be replicated.
    pub delayed: VecDeque<(usize, Position)>,
}

enum Piece {
    /// The next bytes of `out`.
    Bytes(usize),
    /// A range of a partition's file.
    File { file: Rc<File>, position: u64, len: usize },
}

impl Conn {
    /// Takes over an accepted socket.
    pub(super) fn new(stream: TcpStream) -> Result<Self> {
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        Ok(Self {
            stream,
            buffer: Vec::new(),
            start: 0,
            end: 0,
            out: Vec::new(),
            out_sent: 0,
            queue: VecDeque::new(),
            wants_write: false,
            armed: 0,
            fetch: None,
            follows: Vec::new(),
            touched: false,
            is_peer: false,
            verification: Verification::Needed,
            delayed: VecDeque::new(),
        })
    }

    /// Reads once; `false` when the client has closed.
    pub(super) fn receive(&mut self, pool: &mut Pool) -> Result<bool> {
        if self.buffer.is_empty() {
            self.buffer = pool.take();
        }
        match self.stream.read(&mut self.buffer[self.end..]) {
            Ok(0) => Ok(false),
            Ok(len) => {
                self.end += len;
                Ok(true)
            }
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Ok(true),
            Err(e) => Err(e.into()),
        }
    }

    /// The next whole request in the buffer, without its length prefix.
    pub(super) fn next_frame(&mut self) -> Option<Range<usize>> {
        let len = self.frame_len().filter(|_| self.verification != Verification::Requested)?;
        let from = self.start + 4;
        (self.end >= from + len).then(|| {
            self.start = from + len;
            from..from + len
        })
    }

    /// Leaves the request at `start` in the buffer until it is verified.
    pub(super) fn await_verification(&mut self, start: usize) {
        self.start = start - 4;
        self.verification = Verification::Requested;
    }

    fn frame_len(&self) -> Option<usize> {
        let prefix = self.buffer[self.start..self.end].first_chunk::<4>()?;
        Some(u32::from_be_bytes(*prefix) as usize)
    }

    /// After the handled requests are written: moves the rest to the front, or gives the buffer back.
    pub(super) fn tidy(&mut self, pool: &mut Pool) -> Result<()> {
        if self.start == self.end {
            (self.start, self.end) = (0, 0);
            if !self.buffer.is_empty() {
                pool.0.push(std::mem::take(&mut self.buffer));
            }
            return Ok(());
        }
        if self.start > 0 {
            self.buffer.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
        }
        let need = 4 + self.frame_len().unwrap_or(0);
        ensure!(need <= MAX_FRAME, "a request of {need} bytes");
        if self.buffer.len() < need {
            self.buffer.resize(need, 0);
        }
        Ok(())
    }

    /// Queues the bytes put onto `out` since it was `from` long.
    pub(super) fn queue_bytes(&mut self, from: usize) {
        let len = self.out.len() - from;
        match self.queue.back_mut() {
            Some(Piece::Bytes(bytes)) => *bytes += len,
            _ => self.queue.push_back(Piece::Bytes(len)),
        }
    }

    /// Queues a range of a partition's file.
    pub(super) fn queue_file(&mut self, file: Rc<File>, position: u64, len: usize) {
        self.queue.push_back(Piece::File { file, position, len });
    }

    /// Releases the responses that are replicated, and returns the partition that delays the next.
    pub(super) fn release(&mut self, log: &mut Log) -> Option<PartitionId> {
        while log.is_replicated(self.delayed.front()?.1) {
            self.delayed.pop_front();
        }
        // With pipelining, some response may always be delayed, and `out` is never cleared.
        if self.out_sent >= BUFFER_BYTES {
            let sent = std::mem::take(&mut self.out_sent);
            self.out.drain(..sent);
            self.delayed.iter_mut().for_each(|(start, _)| *start -= sent);
        }
        self.delayed.front().map(|(_, (id, _))| *id)
    }

    /// Sends up to the first delayed response; `false` when the socket is full.
    pub(super) fn flush(&mut self) -> Result<bool> {
        let limit = self.delayed.front().map_or(usize::MAX, |(start, _)| *start);
        loop {
            let mut flags = SendFlags::NOSIGNAL;
            // A header alone must not wake a follower.
            flags.set(SendFlags::MORE, self.is_peer && self.queue.len() > 1);
            let Some(piece) = self.queue.front_mut() else { break };
            let (sent, left) = match piece {
                Piece::Bytes(_) if self.out_sent == limit => return Ok(true),
                Piece::Bytes(len) => {
                    let bytes = &self.out[self.out_sent..limit.min(self.out_sent + *len)];
                    let sent = send(&self.stream, bytes, flags).or_else(when_full)?;
                    self.out_sent += sent;
                    *len -= sent;
                    (sent, *len)
                }
                Piece::File { file, position, len } => {
                    let sent = rustix::fs::sendfile(&self.stream, &*file, Some(position), *len).or_else(when_full)?;
                    *len -= sent;
                    (sent, *len)
                }
            };
            if sent == 0 && left > 0 {
                return Ok(false);
            }
            if left == 0 {
                self.queue.pop_front();
            }
        }
        self.out.clear();
        self.out_sent = 0;
        Ok(true)
    }
}

/// A full socket takes nothing.
fn when_full(e: rustix::io::Errno) -> rustix::io::Result<usize> {
    match e {
        rustix::io::Errno::AGAIN | rustix::io::Errno::INTR => Ok(0),
        e => Err(e),
    }
}
