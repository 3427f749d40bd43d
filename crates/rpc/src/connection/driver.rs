//! The future that drives a connection. It owns the stream, writes requests in order and hands responses to their
//! callers. Any error fails all pending requests and closes the connection.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::AsyncWrite;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, Sleep};

use super::frames::FrameReader;
use super::sasl::SaslSession;
use super::{ConnectionConfig, RequestFrame};
use crate::error::RpcError;
use crate::metrics::{ConnectionMetrics, MetricsGuard, ms};
use crate::transport::Transport;

/// The error message for a response with an unexpected correlation id.
pub(super) const BAD_CORRELATION_ID: &str = "the correlation id of a response matches no request";
/// The maximum number of in-flight requests. Further requests wait in the queue.
const MAX_IN_FLIGHT: usize = 1024;
/// The number of unwritten bytes at which the driver stops taking requests from the queue.
const MAX_UNWRITTEN: usize = 1 << 20;
/// The maximum number of slices in one vectored write.
const MAX_IO_SLICES: usize = 64;

/// A request to send.
#[derive(Debug)]
pub(super) struct Command {
    pub(super) frame: RequestFrame,
    /// The correlation id in the frame's header.
    pub(super) correlation: i32,
    /// The timeout for the response.
    pub(super) timeout: Duration,
    /// Whether a response is expected.
    pub(super) expects_response: bool,
    pub(super) reply: oneshot::Sender<Result<Bytes, RpcError>>,
}

/// A request that waits for its response or, if it expects none, for its write to complete.
struct PendingRequest {
    correlation: i32,
    deadline: Instant,
    timeout: Duration,
    max_response: Option<usize>,
    reply: oneshot::Sender<Result<Bytes, RpcError>>,
}

/// A frame that is not completely written.
struct UnwrittenFrame {
    pieces: VecDeque<Bytes>,
    /// Set if the request expects no response.
    without_response: Option<PendingRequest>,
}

/// Why the driver stops serving requests.
enum Interruption {
    /// The connection is idle, or no longer has any users.
    Unused,
    /// An I/O error, protocol error or timeout.
    Failed(RpcError),
    /// The SASL session must be renewed, and nothing is in flight.
    SessionEnds,
}

/// The driver's state.
pub(super) struct Driver {
    stream: Box<dyn Transport>,
    address: Arc<str>,
    commands: mpsc::Receiver<Command>,
    no_more_commands: bool,
    sasl: Option<SaslSession>,
    /// The request that waits for the renewal of the SASL session.
    held: Option<Command>,
    unwritten: VecDeque<UnwrittenFrame>,
    unwritten_bytes: usize,
    /// Whether written bytes may still be buffered in the transport.
    unflushed: bool,
    in_flight: VecDeque<PendingRequest>,
    frames: FrameReader,
    metrics: MetricsGuard,
    max_idle: Duration,
    last_use: Instant,
    /// Fires no later than the next request deadline or idle timeout.
    timer: Pin<Box<Sleep>>,
}

impl Driver {
    pub(super) fn new(
        stream: Box<dyn Transport>,
        sasl: Option<SaslSession>,
        address: Arc<str>,
        commands: mpsc::Receiver<Command>,
        config: ConnectionConfig<'_>,
        metrics: ConnectionMetrics,
    ) -> Self {
        Self {
            stream,
            address,
            commands,
            no_more_commands: false,
            sasl,
            held: None,
            unwritten: VecDeque::new(),
            unwritten_bytes: 0,
            unflushed: false,
            in_flight: VecDeque::new(),
            frames: FrameReader::new(config.max_response),
            metrics: MetricsGuard::new(metrics),
            max_idle: config.max_idle,
            last_use: Instant::now(),
            timer: Box::pin(tokio::time::sleep(config.max_idle)),
        }
    }

    /// Runs until the connection closes, and returns the reason.
    pub(super) async fn run(mut self) -> RpcError {
        let error = loop {
            match poll_fn(|cx| self.poll(cx)).await {
                Interruption::Unused => {
                    break RpcError::disconnected(&self.address, io::ErrorKind::NotConnected.into());
                }
                Interruption::Failed(error) => break error,
                Interruption::SessionEnds => {
                    if let Err(error) = Box::pin(self.reauthenticate()).await {
                        break error;
                    }
                }
            }
        };
        self.commands.close();
        let unwritten = self.unwritten.into_iter().filter_map(|frame| frame.without_response);
        for request in self.in_flight.into_iter().chain(unwritten) {
            // The caller may have dropped its receiver.
            let _ = request.reply.send(Err(error.clone()));
        }
        while let Some(command) = self.held.take().or_else(|| self.commands.try_recv().ok()) {
            let _ = command.reply.send(Err(error.clone()));
        }
        error
    }

    async fn reauthenticate(&mut self) -> Result<(), RpcError> {
        if let Some(sasl) = &mut self.sasl {
            sasl.authenticate(&mut *self.stream, &self.address).await?;
        }
        self.held.take().into_iter().for_each(|command| self.enqueue(command));
        Ok(())
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Interruption> {
        loop {
            let full = !self.take_commands(cx);
            let progressed = self.write(cx).and_then(|wrote| Ok(self.read(cx)? || wrote));
            match progressed {
                Err(source) => return Poll::Ready(Interruption::Failed(RpcError::disconnected(&self.address, source))),
                Ok(true) if full => {}
                Ok(_) => break,
            }
        }
        if self.held.is_some() && self.is_written() && self.in_flight.is_empty() {
            return Poll::Ready(Interruption::SessionEnds);
        }
        if self.no_more_commands && self.is_written() && self.in_flight.iter().all(|r| r.reply.is_closed()) {
            return Poll::Ready(Interruption::Unused);
        }
        self.poll_timeouts(cx)
    }

    fn is_written(&self) -> bool {
        self.unwritten.is_empty() && !self.unflushed
    }

    /// Takes requests from the queue. Returns `false` if a limit stopped it.
    fn take_commands(&mut self, cx: &mut Context<'_>) -> bool {
        while !self.no_more_commands && self.held.is_none() {
            if self.in_flight.len() >= MAX_IN_FLIGHT || self.unwritten_bytes >= MAX_UNWRITTEN {
                return false;
            }
            match self.commands.poll_recv(cx) {
                Poll::Ready(Some(command)) if self.sasl.as_ref().is_some_and(SaslSession::is_due) => {
                    self.held = Some(command);
                }
                Poll::Ready(Some(command)) => self.enqueue(command),
                Poll::Ready(None) => self.no_more_commands = true,
                Poll::Pending => break,
            }
        }
        true
    }

    fn enqueue(&mut self, command: Command) {
        if command.reply.is_closed() {
            return;
        }
        let Command { frame, correlation, timeout, expects_response, reply } = command;
        self.metrics.request_total.increment(1);
        self.last_use = Instant::now();
        let deadline = self.last_use + timeout;
        if deadline < self.timer.deadline() {
            self.timer.as_mut().reset(deadline);
        }
        let mut without_response =
            Some(PendingRequest { correlation, deadline, timeout, max_response: frame.max_response, reply });
        if expects_response {
            self.in_flight.extend(without_response.take());
        }
        let pieces = pieces(frame);
        self.unwritten_bytes += pieces.iter().map(Bytes::len).sum::<usize>();
        self.unwritten.push_back(UnwrittenFrame { pieces, without_response });
    }

    /// Writes as much as the socket accepts. Returns whether it wrote anything.
    fn write(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        let mut wrote = false;
        while !self.unwritten.is_empty() {
            let mut slices = [IoSlice::new(&[]); MAX_IO_SLICES];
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
                && let Some(request) = frame.without_response
            {
                let _ = request.reply.send(Ok(Bytes::new()));
            }
        }
    }

    /// Reads the available bytes and dispatches complete responses. Returns whether it read anything.
    fn read(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        let mut received = false;
        while let Poll::Ready(bytes) = self.frames.poll_read(&mut *self.stream, cx)? {
            self.metrics.incoming_byte_total.increment(bytes as u64);
            received = true;
            while let Some(frame) = self.next_response()? {
                self.complete_request(frame)?;
            }
        }
        Ok(received)
    }

    fn next_response(&mut self) -> io::Result<Option<Bytes>> {
        let Some(max) = self.in_flight.front().and_then(|request| request.max_response) else {
            return self.frames.next().map_err(io::Error::other);
        };
        let error = match self.frames.next_owned(max) {
            Ok(frame) => return Ok(frame),
            Err(error) => error,
        };

        // Only this request learns the size. The later ones lose their connection, and are retried.
        if let Some(request) = self.in_flight.pop_front() {
            let _ = request.reply.send(Err(RpcError::disconnected(&self.address, io::Error::other(error))));
        }
        Err(io::Error::other("the response to an earlier request has exceeded its limit"))
    }

    fn complete_request(&mut self, frame: Bytes) -> io::Result<()> {
        let correlation = frame.first_chunk::<4>().map(|id| i32::from_be_bytes(*id));
        let request = self.in_flight.pop_front().filter(|request| Some(request.correlation) == correlation);
        let Some(request) = request else { return Err(io::Error::other(BAD_CORRELATION_ID)) };
        self.last_use = Instant::now();
        self.metrics.response_total.increment(1);
        self.metrics.request_latency_ms.record(ms(request.timeout - (request.deadline - self.last_use)));
        let _ = request.reply.send(Ok(frame));
        Ok(())
    }

    /// All pending requests.
    fn pending_requests(&self) -> impl Iterator<Item = &PendingRequest> {
        self.in_flight.iter().chain(self.unwritten.iter().filter_map(|frame| frame.without_response.as_ref()))
    }

    /// Ends the connection when a request times out or the idle timeout expires.
    fn poll_timeouts(&mut self, cx: &mut Context<'_>) -> Poll<Interruption> {
        while self.timer.as_mut().poll(cx).is_ready() {
            let now = Instant::now();
            if let Some(expired) = self.pending_requests().find(|request| request.deadline <= now) {
                let address = Arc::clone(&self.address);
                return Poll::Ready(Interruption::Failed(RpcError::Timeout { address, after: expired.timeout }));
            }
            let idle_at = self.last_use + self.max_idle;
            if self.in_flight.is_empty() && self.is_written() && idle_at <= now {
                return Poll::Ready(Interruption::Unused);
            }
            let due = self.pending_requests().map(|request| request.deadline).min();
            // The connection is not idle while requests are pending, so check again later.
            let idle_at = if idle_at <= now { now + self.max_idle } else { idle_at };
            self.timer.as_mut().reset(due.map_or(idle_at, |due| due.min(idle_at)));
        }
        Poll::Pending
    }
}

/// Splits a frame into the slices to write, with the gap buffers spliced in.
fn pieces(frame: RequestFrame) -> VecDeque<Bytes> {
    let mut rest = Bytes::from(frame.bytes);
    let mut pieces = VecDeque::with_capacity(2 * frame.gaps.len() + 1);
    let mut position = 0;
    for (at, bytes) in frame.gaps {
        pieces.push_back(rest.split_to(at - position));
        pieces.push_back(bytes);
        position = at;
    }
    pieces.push_back(rest);
    pieces.retain(|piece| !piece.is_empty());
    pieces
}
