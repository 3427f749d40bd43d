//! One connection, run as one task. Each wake-up polls deferred replies, serves buffered frames, sends ready replies
//! and reads once, and repeats until it would block.

use std::any::Any;
use std::borrow::Cow;
use std::fmt;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use crate::frames::{Frames, Gate, Head};
use crate::limits::Permit;
use crate::outgoing::{FileRange, Piece};
use crate::queue::ReplyQueue;
use crate::reactor::{Accepted, Entry, Reactor, Verdict};
use crate::received::Received;
use crate::replies::{Replies, ReplyLimits};
use crate::round::{BRIEF_BYTES, Place, Served};
use crate::stream::Stream;
use crate::warm::Warmth;
use crate::{Peer, Service};

/// Bytes sent per turn before yielding to other connections.
const MAX_SENT_PER_TURN: usize = 512 << 10;

/// Why a connection ends.
enum End {
    /// The peer closed the connection.
    Peer,
    /// The socket failed.
    Failed(io::Error),
    /// The service closed the connection, or a frame was invalid.
    Reason(Cow<'static, str>),
    Swept(Verdict),
    /// The server is shutting down.
    Stopped,
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Peer => f.write_str("closed by the peer"),
            Self::Failed(e) => write!(f, "{e}"),
            Self::Reason(reason) => f.write_str(reason),
            Self::Swept(Verdict::Idle) => f.write_str("idle for too long"),
            Self::Swept(Verdict::Stalled) => f.write_str("memory is short, and a frame takes too long"),
            Self::Stopped => f.write_str("the server stops"),
        }
    }
}

/// A connection. The future completes when the connection closes.
pub(crate) struct Connection<S: Service> {
    stream: Stream,
    peer: Peer,
    service: Arc<S>,
    /// `Some` until the connection is dropped.
    session: Option<S::Session>,
    received: Received,
    queue: ReplyQueue,
    warmth: Warmth,
    place: Place,
    /// The peer has closed its sending side.
    eof: bool,
    entry: Rc<Entry>,
    reactor: Rc<Reactor>,
    _permit: Permit,
}

// Nothing in it is pinned.
impl<S: Service> Unpin for Connection<S> {}

impl<S: Service> Connection<S> {
    /// Takes over an accepted connection on its reactor.
    pub(crate) fn open(reactor: Rc<Reactor>, service: Arc<S>, accepted: Accepted) -> io::Result<Self> {
        let Accepted { socket, peer, permit } = accepted;
        let stream = Stream::new(socket)?;
        let session = catch_unwind(AssertUnwindSafe(|| service.connect(&peer)))
            .map_err(|panic| io::Error::other(format!("a panic: {}", message(&*panic))))?;
        let entry = reactor.enter(peer.id);
        Ok(Self {
            stream,
            peer,
            service,
            session: Some(session),
            received: Received::default(),
            queue: ReplyQueue::new(),
            warmth: Warmth::default(),
            place: Place::default(),
            eof: false,
            entry,
            reactor,
            _permit: permit,
        })
    }

    fn limits(&self) -> ReplyLimits {
        let config = &self.reactor.shared.config;
        ReplyLimits { max_in_flight: config.max_in_flight, max_unsent_bytes: config.max_unsent_bytes }
    }

    fn max_frame_bytes(&self) -> usize {
        self.reactor.shared.config.max_frame_bytes
    }

    /// Does all work that is possible without blocking.
    fn turn(&mut self, cx: &mut Context<'_>) -> Poll<End> {
        self.queue.poll(cx);
        let mut sent = 0;
        let mut buffer_was_full = false;
        // The buffer exceeds this length only after a read.
        let mut unserved = self.received.len();
        loop {
            let received = self.received.len();
            self.serve();
            self.queue.poll_fresh(cx);
            if self.queue.closing().is_some_and(|closing| closing.now) {
                return Poll::Ready(self.end());
            }
            if received > unserved && self.place.puts_off(self.outcome(received)) {
                return go_behind(cx);
            }
            unserved = self.received.len();
            let flushed = match self.flush(cx, &mut sent) {
                Poll::Ready(Ok(())) => true,
                Poll::Ready(Err(e)) => return Poll::Ready(End::Failed(e)),
                Poll::Pending => false,
            };
            if self.has_servable_frame() {
                continue;
            }
            if flushed && !self.queue.has_outstanding() && (self.queue.closing().is_some() || self.is_last_turn()) {
                return Poll::Ready(self.end());
            }
            if !self.may_read(cx) {
                return Poll::Pending;
            }
            if buffer_was_full {
                // More data may be available, but other connections go first.
                yield_turn(cx);
                return Poll::Pending;
            }
            match ready!(self.read(cx)) {
                Ok(was_full) => buffer_was_full = was_full,
                Err(e) => return Poll::Ready(End::Failed(e)),
            }
        }
    }

    /// Classifies the turn that served `received` bytes as brief or long.
    fn outcome(&self, received: usize) -> Served {
        let out = &self.queue.out;
        let is_answered = self.received.len() == 0 && !self.queue.has_outstanding();
        if !is_answered || received > BRIEF_BYTES || out.len() > BRIEF_BYTES as u64 {
            return Served::AtLength;
        }
        Served::Briefly { has_replies: !out.is_empty() }
    }

    /// Whether reading has stopped for good.
    fn is_last_turn(&self) -> bool {
        self.eof || self.reactor.is_stopping()
    }

    fn end(&mut self) -> End {
        match self.queue.take_closing() {
            Some(closing) => End::Reason(closing.reason),
            None if self.eof => End::Peer,
            None => End::Stopped,
        }
    }

    fn has_servable_frame(&self) -> bool {
        self.queue.may_serve(self.limits()) && matches!(self.received.head(self.max_frame_bytes()), Head::Complete(_))
    }

    /// Passes complete frames to the service, as far as the reply limits allow.
    fn serve(&mut self) {
        let (limits, max_frame_bytes) = (self.limits(), self.max_frame_bytes());
        let Some(session) = &mut self.session else { return };
        while self.queue.may_serve(limits) {
            match self.received.head(max_frame_bytes) {
                Head::Complete(_) => {}
                Head::Unknown | Head::Partial(_) => return,
                Head::Hostile(prefix) => {
                    self.received.clear();
                    self.queue.close(Cow::Owned(format!("a frame of {prefix} bytes, not 0 to {max_frame_bytes}")));
                    return;
                }
            }
            let gate = Gate::default();
            let mut frames = Frames::new(self.received.bytes_mut(), max_frame_bytes, &gate);
            let mut replies = Replies::new(&mut self.queue, &gate, &self.reactor.shared.memory, limits);
            self.service.serve(session, &mut frames, &mut replies);
            let (taken, bytes) = (frames.taken(), frames.taken_bytes());
            if !replies.complete(taken) || taken == 0 {
                tracing::error!(peer = %self.peer.remote, "the service took {taken} frames and did not answer each once");
                self.queue.close_now(Cow::Borrowed("unanswered frames"));
            }
            self.received.served(bytes, taken);
            self.reactor.begin_frame(&self.entry);
        }
        if self.queue.is_shut() {
            self.received.clear();
        }
    }

    /// Sends ready replies. Pending while the socket is full, during a disk read, or after the per-turn limit.
    fn flush(&mut self, cx: &mut Context<'_>, sent: &mut usize) -> Poll<io::Result<()>> {
        while let Some(piece) = self.queue.out.next() {
            if *sent >= MAX_SENT_PER_TURN {
                yield_turn(cx);
                return Poll::Pending;
            }
            let result = match piece {
                Piece::Bytes { bytes, more } => self.stream.try_send(bytes, more),
                Piece::File(FileRange { file, position, len, cold: false, .. }) => {
                    self.stream.try_send_file(file, *position, *len)
                }
                Piece::File(FileRange { file, position, len, .. }) => {
                    let warm = ready!(self.warmth.poll(cx, file, *position, *len));
                    let sent = self.stream.try_send_file(file, *position, warm);
                    sent.inspect(|count| self.warmth.sent(*count as u64))
                }
            };
            match result {
                Ok(count) => {
                    *sent += count;
                    self.queue.out.advance(count);
                    self.reactor.touch(&self.entry);
                }
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => {
                    self.queue.out.compact();
                    ready!(self.stream.poll_writable(cx))?;
                }
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => {
                    if let Some(Piece::File(range)) = self.queue.out.next() {
                        range.failed(&e);
                    }
                    return Poll::Ready(Err(e));
                }
            }
        }
        self.queue.out.reset();
        Poll::Ready(Ok(()))
    }

    /// Whether to read more frames. If only the memory limit prevents it, registers for a wake-up.
    fn may_read(&mut self, cx: &Context<'_>) -> bool {
        let wanted = !self.is_last_turn() && self.queue.may_serve(self.limits());
        let memory = &self.reactor.shared.memory;
        let waits = wanted
            && memory.is_short()
            && !self.received.fits(self.max_frame_bytes())
            && memory.wait(self.peer.id, self.entry.claim.get(), cx.waker());
        if self.entry.waits_for_memory.replace(waits) && !waits {
            memory.forget(self.peer.id);
        }
        wanted && !waits
    }

    /// Reads once. Returns whether the buffer filled up, in which case more data may be available.
    fn read(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        ready!(self.stream.poll_readable(cx))?;
        let mut pool = self.reactor.pool.borrow_mut();
        let room = self.received.room(&mut pool, self.reactor.shared.config.max_frame_bytes);
        let count = match self.stream.try_read(room) {
            Ok(count) => count,
            Err(e) if matches!(e.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {
                return Poll::Ready(Ok(false));
            }
            Err(e) => return Poll::Ready(Err(e)),
        };
        let was_full = count == room.len();
        self.eof = count == 0;
        self.received.filled(count);
        self.reactor.touch(&self.entry);
        Poll::Ready(Ok(was_full))
    }

    /// Ends the turn, and returns unneeded buffers to the pool.
    fn settle(&mut self) {
        let mut pool = self.reactor.pool.borrow_mut();
        self.received.settle(&mut pool);
        if self.queue.out.is_empty() {
            pool.put_output(std::mem::take(&mut self.queue.out.bytes));
        }
        drop(pool);
        self.claim(self.received.held() + self.held_by_replies());
    }

    /// Memory held by replies if it exceeds the per-connection allowance, otherwise 0.
    fn held_by_replies(&self) -> u64 {
        let held = self.queue.held();
        if held > self.reactor.shared.config.max_unsent_bytes as u64 { held } else { 0 }
    }

    fn claim(&self, bytes: u64) {
        let claimed = self.entry.claim.replace(bytes);
        if claimed == 0 {
            self.reactor.begin_frame(&self.entry);
        }
        if claimed != bytes {
            self.reactor.shared.memory.change(claimed, bytes);
        }
    }

    fn wake_up(&mut self, cx: &mut Context<'_>) -> Poll<End> {
        self.entry.remember(cx.waker());
        if let Some(verdict) = self.entry.verdict() {
            return Poll::Ready(End::Swept(verdict));
        }
        if self.place.steps_back() {
            return go_behind(cx);
        }
        if self.queue.out.bytes.capacity() == 0 {
            self.queue.out.bytes = self.reactor.pool.borrow_mut().take_output(self.place.is_brief());
        }
        let end = self.turn(cx);
        self.settle();
        end
    }
}

impl<S: Service> Future for Connection<S> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        match catch_unwind(AssertUnwindSafe(|| self.wake_up(cx))) {
            Ok(Poll::Pending) => return Poll::Pending,
            Ok(Poll::Ready(end)) => {
                let Peer { remote, listener, .. } = &self.peer;
                match &end {
                    End::Reason(_) | End::Swept(Verdict::Stalled) => {
                        tracing::info!(peer = %remote, %listener, "connection ended: {end}");
                    }
                    _ => tracing::debug!(peer = %remote, %listener, "connection ended: {end}"),
                }
                self.stream.end();
            }
            Err(panic) => {
                tracing::error!(peer = %self.peer.remote, "a panic ends the connection: {}", message(&*panic));
            }
        }
        Poll::Ready(())
    }
}

impl<S: Service> Drop for Connection<S> {
    fn drop(&mut self) {
        self.claim(0);
        if self.entry.waits_for_memory.get() {
            self.reactor.shared.memory.forget(self.peer.id);
        }
        self.reactor.leave(self.peer.id);
        let outstanding = std::mem::replace(&mut self.queue, ReplyQueue::new());
        let session = self.session.take();
        let ended = catch_unwind(AssertUnwindSafe(|| {
            drop(outstanding);
            session.into_iter().for_each(|session| self.service.disconnect(session));
        }));
        if let Err(panic) = ended {
            tracing::error!(peer = %self.peer.remote, "a panic after the connection's end: {}", message(&*panic));
        }
    }
}

/// Reschedules the task behind the connections that are already known to be ready.
fn go_behind(cx: &Context<'_>) -> Poll<End> {
    cx.waker().wake_by_ref();
    Poll::Pending
}

/// Reschedules the task for after the runtime has polled for I/O. A plain wake-up would run before that, so a few busy
/// connections could starve the others for many turns.
fn yield_turn(cx: &mut Context<'_>) {
    let first_poll_defers = std::pin::pin!(tokio::task::yield_now()).poll(cx);
    debug_assert!(first_poll_defers.is_pending());
}

/// The message of a panic payload.
fn message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("without a message")
}
