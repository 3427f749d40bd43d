//! The task that drives a connection. It owns the stream, writes requests in order and hands responses to their
//! callers. Any error fails all pending requests and ends the task.

use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWrite};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, Sleep};

use super::Frame;
use super::frames::Frames;
use crate::config::ClientConfig;
use crate::error::Error;
use crate::metrics::{ConnectionMetrics, Open, ms};
use crate::transport::Transport;

/// The error message for a response with an unexpected correlation id.
pub(super) const UNASKED: &str = "an answer to nothing that was asked";
/// The maximum number of in-flight requests. Further requests wait in the queue.
const MAX_IN_FLIGHT: usize = 1024;
/// The number of unwritten bytes at which the driver stops taking requests from the queue.
const MAX_UNWRITTEN: usize = 1 << 20;
/// The maximum number of slices in one vectored write.
const MAX_PIECES: usize = 64;

/// A request to send.
#[derive(Debug)]
pub(super) struct Command {
    pub(super) frame: Frame,
    /// The correlation id in the frame's header.
    pub(super) correlation: i32,
    /// The timeout for the response.
    pub(super) timeout: Duration,
    /// Whether a response is expected.
    pub(super) answered: bool,
    pub(super) reply: oneshot::Sender<Result<Bytes, Error>>,
}

/// A request that waits for its response or, if it expects none, for its write to complete.
struct Waiting {
    correlation: i32,
    until: Instant,
    timeout: Duration,
    reply: oneshot::Sender<Result<Bytes, Error>>,
}

/// A frame that is not completely written.
struct Unwritten {
    pieces: VecDeque<Bytes>,
    /// Set if the request expects no response.
    unanswered: Option<Waiting>,
}

/// Why the task ends.
enum End {
    /// The connection is idle, or no longer has any users.
    Unused,
    /// An I/O error, protocol error or timeout.
    Failed(Error),
}

/// The task's state.
pub(super) struct Driver {
    stream: Box<dyn Transport>,
    address: Arc<str>,
    commands: mpsc::Receiver<Command>,
    no_more_commands: bool,
    unwritten: VecDeque<Unwritten>,
    unwritten_bytes: usize,
    /// Whether written bytes may still be buffered in the transport.
    unflushed: bool,
    in_flight: VecDeque<Waiting>,
    frames: Frames,
    /// The stream's current receive low-water mark, in bytes.
    low_water: usize,
    metrics: Open,
    max_idle: Duration,
    last_use: Instant,
    /// Fires no later than the next request deadline or idle timeout.
    timer: Pin<Box<Sleep>>,
}

impl Driver {
    pub(super) fn new(
        stream: Box<dyn Transport>,
        address: Arc<str>,
        commands: mpsc::Receiver<Command>,
        config: &ClientConfig,
        metrics: ConnectionMetrics,
    ) -> Self {
        Self {
            stream,
            address,
            commands,
            no_more_commands: false,
            unwritten: VecDeque::new(),
            unwritten_bytes: 0,
            unflushed: false,
            in_flight: VecDeque::new(),
            frames: Frames::new(config.max_response),
            low_water: 1,
            metrics: Open::new(metrics),
            max_idle: config.connections_max_idle,
            last_use: Instant::now(),
            timer: Box::pin(tokio::time::sleep(config.connections_max_idle)),
        }
    }

    /// Runs until the connection closes.
    pub(super) async fn run(mut self) {
        let end = poll_fn(|cx| self.poll(cx)).await;
        self.commands.close();
        let error = match end {
            End::Unused => Error::disconnected(&self.address, io::ErrorKind::NotConnected.into()),
            End::Failed(error) => error,
        };
        tracing::debug!(address = %self.address, %error, "connection ended");
        let unwritten = self.unwritten.into_iter().filter_map(|frame| frame.unanswered);
        for request in self.in_flight.into_iter().chain(unwritten) {
            // The caller may have dropped its receiver.
            let _ = request.reply.send(Err(error.clone()));
        }
        while let Ok(command) = self.commands.try_recv() {
            let _ = command.reply.send(Err(error.clone()));
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<End> {
        loop {
            let full = !self.take_commands(cx);
            let moved = self.write(cx).and_then(|wrote| Ok(self.read(cx)? || wrote));
            match moved {
                Err(source) => return Poll::Ready(End::Failed(Error::disconnected(&self.address, source))),
                Ok(true) if full => {}
                Ok(_) => break,
            }
        }
        if self.no_more_commands && self.is_written() && self.in_flight.iter().all(|r| r.reply.is_closed()) {
            return Poll::Ready(End::Unused);
        }
        self.check_time(cx)
    }

    fn is_written(&self) -> bool {
        self.unwritten.is_empty() && !self.unflushed
    }

    /// Takes requests from the queue. Returns `false` if a limit stopped it.
    fn take_commands(&mut self, cx: &mut Context<'_>) -> bool {
        while !self.no_more_commands {
            if self.in_flight.len() >= MAX_IN_FLIGHT || self.unwritten_bytes >= MAX_UNWRITTEN {
                return false;
            }
            match self.commands.poll_recv(cx) {
                Poll::Ready(Some(command)) => self.take(command),
                Poll::Ready(None) => self.no_more_commands = true,
                Poll::Pending => break,
            }
        }
        true
    }

    fn take(&mut self, command: Command) {
        if command.reply.is_closed() {
            return;
        }
        let Command { frame, correlation, timeout, answered, reply } = command;
        self.metrics.request_total.increment(1);
        self.last_use = Instant::now();
        let until = self.last_use + timeout;
        if until < self.timer.deadline() {
            self.timer.as_mut().reset(until);
        }
        let mut unanswered = Some(Waiting { correlation, until, timeout, reply });
        if answered {
            self.in_flight.extend(unanswered.take());
        }
        let pieces = pieces(frame);
        self.unwritten_bytes += pieces.iter().map(Bytes::len).sum::<usize>();
        self.unwritten.push_back(Unwritten { pieces, unanswered });
    }

    /// Writes as much as the socket accepts. Returns whether it wrote anything.
    fn write(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        let mut wrote = false;
        while !self.unwritten.is_empty() {
            let mut slices = [IoSlice::new(&[]); MAX_PIECES];
            let all = self.unwritten.iter().flat_map(|frame| &frame.pieces);
            let used = slices.iter_mut().zip(all).map(|(slice, piece)| *slice = IoSlice::new(piece)).count();
            match Pin::new(&mut self.stream).poll_write_vectored(cx, &slices[..used]) {
                Poll::Pending => return Ok(wrote),
                Poll::Ready(written) => match written? {
                    0 => return Err(io::ErrorKind::WriteZero.into()),
                    bytes => self.written(bytes),
                },
            }
            (wrote, self.unflushed) = (true, true);
        }
        if self.unflushed
            && let Poll::Ready(flushed) = Pin::new(&mut self.stream).poll_flush(cx)
        {
            flushed?;
            self.unflushed = false;
        }
        Ok(wrote)
    }

    /// Removes written bytes from the write queue.
    fn written(&mut self, mut bytes: usize) {
        self.unwritten_bytes -= bytes;
        self.metrics.outgoing_byte_total.increment(bytes as u64);
        while let Some(frame) = self.unwritten.front_mut() {
            while let Some(piece) = frame.pieces.front_mut() {
                let taken = piece.len().min(bytes);
                drop(piece.split_to(taken));
                bytes -= taken;
                if !piece.is_empty() {
                    return;
                }
                frame.pieces.pop_front();
            }
            if let Some(frame) = self.unwritten.pop_front()
                && let Some(request) = frame.unanswered
            {
                let _ = request.reply.send(Ok(Bytes::new()));
            }
        }
    }

    /// Reads the available bytes and dispatches complete responses. Returns whether it read anything.
    fn read(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        let mut came = false;
        loop {
            let read = pin!(self.stream.read_buf(self.frames.room())).poll(cx);
            match read {
                Poll::Pending => return self.set_low_water().map(|()| came),
                Poll::Ready(Ok(0)) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Poll::Ready(bytes) => {
                    self.metrics.incoming_byte_total.increment(bytes? as u64);
                    came = true;
                }
            }
            while let Some(frame) = self.frames.next().map_err(io::Error::other)? {
                self.answer(frame)?;
            }
        }
    }

    /// Avoids a wakeup for each chunk of a large response, which costs nearly as much as reading the chunk.
    fn set_low_water(&mut self) -> io::Result<()> {
        let bytes = self.frames.low_water();
        if std::mem::replace(&mut self.low_water, bytes) != bytes {
            self.stream.set_low_water(bytes)?;
        }
        Ok(())
    }

    fn answer(&mut self, frame: Bytes) -> io::Result<()> {
        let correlation = frame.first_chunk::<4>().map(|id| i32::from_be_bytes(*id));
        let request = self.in_flight.pop_front().filter(|request| Some(request.correlation) == correlation);
        let Some(request) = request else { return Err(io::Error::other(UNASKED)) };
        self.last_use = Instant::now();
        self.metrics.response_total.increment(1);
        self.metrics.request_latency_ms.record(ms(request.timeout - (request.until - self.last_use)));
        let _ = request.reply.send(Ok(frame));
        Ok(())
    }

    /// All pending requests.
    fn waiting(&self) -> impl Iterator<Item = &Waiting> {
        self.in_flight.iter().chain(self.unwritten.iter().filter_map(|frame| frame.unanswered.as_ref()))
    }

    /// Ends the connection when a request times out or the idle timeout expires.
    fn check_time(&mut self, cx: &mut Context<'_>) -> Poll<End> {
        while self.timer.as_mut().poll(cx).is_ready() {
            let now = Instant::now();
            if let Some(late) = self.waiting().find(|request| request.until <= now) {
                let what = format!("a request to {}", self.address);
                return Poll::Ready(End::Failed(Error::timeout(what, late.timeout, None)));
            }
            let idle_at = self.last_use + self.max_idle;
            if self.in_flight.is_empty() && self.is_written() && idle_at <= now {
                return Poll::Ready(End::Unused);
            }
            let due = self.waiting().map(|request| request.until).min();
            // The connection is not idle while requests are pending, so check again later.
            let idle_at = if idle_at <= now { now + self.max_idle } else { idle_at };
            self.timer.as_mut().reset(due.map_or(idle_at, |due| due.min(idle_at)));
        }
        Poll::Pending
    }
}

/// Splits a frame into the slices to write, with the gap buffers spliced in.
fn pieces(frame: Frame) -> VecDeque<Bytes> {
    let mut rest = Bytes::from(frame.bytes);
    let mut pieces = VecDeque::with_capacity(2 * frame.gaps.len() + 1);
    let mut cut = 0;
    for (at, bytes) in frame.gaps {
        pieces.push_back(rest.split_to(at - cut));
        pieces.push_back(bytes);
        cut = at;
    }
    pieces.push_back(rest);
    pieces.retain(|piece| !piece.is_empty());
    pieces
}
