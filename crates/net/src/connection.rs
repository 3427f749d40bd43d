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

use crate::accept::Accepted;
use crate::frames::{FrameState, Frames, Gate};
use crate::handshake::Established;
use crate::limits::Permit;
use crate::outgoing::{FileRange, Piece};
use crate::prefetch::Prefetcher;
use crate::queue::{ReplyLimits, ReplyQueue};
use crate::received::ReceiveBuffer;
use crate::replies::Replies;
use crate::reserve::{Allowance, HEAD_BYTES, Reservation};
use crate::round::{BRIEF_BYTES, Schedule, Turn, yield_turn};
use crate::state::{ConnectionEntry, Eviction, ReactorState};
use crate::stream::Stream;
use crate::{Peer, Service};

/// Bytes sent per turn before yielding to other connections.
const MAX_SENT_PER_TURN: usize = 512 << 10;

/// Why a connection ends.
enum CloseReason {
    /// The peer closed the connection.
    Peer,
    /// The socket failed.
    Failed(io::Error),
    /// The service closed the connection, or a frame was invalid.
    Requested(Cow<'static, str>),
    Evicted(Eviction),
    /// The server is shutting down.
    Stopped,
}

impl fmt::Display for CloseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Peer => f.write_str("closed by the peer"),
            Self::Failed(e) => write!(f, "{e}"),
            Self::Requested(reason) => f.write_str(reason),
            Self::Evicted(Eviction::Idle) => f.write_str("idle for too long"),
            Self::Evicted(Eviction::Stalled) => f.write_str("its request stalled while the memory limit was reached"),
            Self::Evicted(Eviction::Unauthenticated) => {
                f.write_str("it has not authenticated within the limits of time and memory")
            }
            Self::Evicted(Eviction::ListenerRemoved) => f.write_str("its listener was removed"),
            Self::Stopped | Self::Evicted(Eviction::Shutdown) => f.write_str("the server is shutting down"),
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
    received: ReceiveBuffer,
    reservation: Reservation,
    queue: ReplyQueue,
    prefetcher: Prefetcher,
    schedule: Schedule,
    /// Lower until the peer has authenticated.
    max_frame_bytes: usize,
    is_authenticated: bool,
    /// Its part of the memory limit before authentication.
    unauthenticated_bytes: u64,
    /// The peer has closed its sending side.
    eof: bool,
    entry: Rc<ConnectionEntry>,
    reactor: Rc<ReactorState>,
    _permit: Permit,
}

// Nothing in it is pinned.
impl<S: Service> Unpin for Connection<S> {}

impl<S: Service> Connection<S> {
    /// Takes over an accepted connection on its reactor.
    pub(crate) fn open(reactor: Rc<ReactorState>, service: Arc<S>, (accepted, user): Established) -> io::Result<Self> {
        let Accepted { socket: stream, peer, permit, removal } = accepted;
        let session = catch_unwind(AssertUnwindSafe(|| service.connect(&peer, user)))
            .map_err(|panic| io::Error::other(format!("the service panicked: {}", message(&*panic))))?;
        // After the service has looked up the listener's security, which a removed listener no longer has.
        let entry = reactor.register(peer.id, removal);
        let mut connection = Self {
            stream,
            peer,
            service,
            session: Some(session),
            received: ReceiveBuffer::default(),
            reservation: Reservation::None,
            queue: ReplyQueue::new(),
            prefetcher: Prefetcher::default(),
            schedule: Schedule::default(),
            max_frame_bytes: 0,
            is_authenticated: false,
            unauthenticated_bytes: 0,
            eof: false,
            entry,
            reactor,
            _permit: permit,
        };
        connection.check_authentication();
        Ok(connection)
    }

    /// Lifts the deadline and the lower frame limit once the peer has authenticated.
    #[cold]
    fn check_authentication(&mut self) {
        let limit = self.session.as_ref().and_then(|session| self.service.unauthenticated_frame_limit(session));
        self.max_frame_bytes = limit.unwrap_or(usize::MAX).min(self.reactor.shared.config.max_frame_bytes);
        self.is_authenticated = limit.is_none();
        if self.is_authenticated {
            self.entry.unauthenticated_since.set(None);
            self.claim_unauthenticated(0);
        }
    }

    fn limits(&self) -> ReplyLimits {
        let config = &self.reactor.shared.config;
        ReplyLimits { max_in_flight: config.max_in_flight, max_unsent_bytes: config.max_unsent_bytes }
    }

    /// Does all work that is possible without blocking.
    fn turn(&mut self, cx: &mut Context<'_>) -> Poll<CloseReason> {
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
                return Poll::Ready(self.close_reason());
            }
            if received > unserved && self.schedule.should_delay_send(self.outcome(received)) {
                return requeue(cx);
            }
            unserved = self.received.len();
            let flushed = match self.flush(cx, &mut sent) {
                Poll::Ready(Ok(())) => true,
                Poll::Ready(Err(e)) => return Poll::Ready(CloseReason::Failed(e)),
                Poll::Pending => false,
            };
            if self.has_servable_frame() {
                continue;
            }
            if flushed
                && !self.queue.has_outstanding()
                && (self.queue.closing().is_some() || self.has_stopped_reading())
            {
                return Poll::Ready(self.close_reason());
            }
            let allowance = self.allowance(cx);
            if allowance == Allowance::Nothing {
                return Poll::Pending;
            }
            if buffer_was_full {
                // More data may be available, but other connections go first.
                yield_turn(cx);
                return Poll::Pending;
            }
            match ready!(self.read(cx, allowance)) {
                Ok(was_full) => buffer_was_full = was_full,
                Err(e) => return Poll::Ready(CloseReason::Failed(e)),
            }
        }
    }

    /// Classifies the turn that served `received` bytes as brief or long.
    fn outcome(&self, received: usize) -> Turn {
        let out = &self.queue.out;
        let all_replied = self.received.len() == 0 && !self.queue.has_outstanding();
        if !all_replied || received > BRIEF_BYTES || out.len() > BRIEF_BYTES as u64 {
            return Turn::Long;
        }
        Turn::Brief { has_replies: !out.is_empty() }
    }

    /// Whether reading has stopped for good.
    fn has_stopped_reading(&self) -> bool {
        self.eof || self.reactor.is_stopping()
    }

    fn close_reason(&mut self) -> CloseReason {
        match self.queue.take_closing() {
            Some(closing) => CloseReason::Requested(closing.reason),
            None if self.eof => CloseReason::Peer,
            None => CloseReason::Stopped,
        }
    }

    fn has_servable_frame(&self) -> bool {
        self.queue.may_serve(self.limits())
            && matches!(self.received.head(self.max_frame_bytes), FrameState::Complete(_))
    }

    /// Passes complete frames to the service, as far as the reply limits allow.
    fn serve(&mut self) {
        let limits = self.limits();
        while self.queue.may_serve(limits) {
            let max_frame_bytes = self.max_frame_bytes;
            match self.received.head(max_frame_bytes) {
                FrameState::Complete(_) => {}
                FrameState::Unknown | FrameState::Partial(_) => return,
                FrameState::Invalid(prefix) => {
                    self.received.clear();
                    self.queue.close(Cow::Owned(format!(
                        "received a frame of {prefix} bytes, expected 0 to {max_frame_bytes}"
                    )));
                    return;
                }
            }
            let Some(session) = &mut self.session else { return };
            let gate = Gate::default();
            let mut frames = Frames::new(self.received.bytes_mut(), max_frame_bytes, &gate);
            let mut replies = Replies::new(&mut self.queue, &gate, &self.reactor.shared.memory, limits);
            self.service.serve(session, &mut frames, &mut replies);
            let (taken, bytes) = (frames.taken(), frames.taken_bytes());
            if !replies.is_complete(taken) || taken == 0 {
                if replies.is_complete(taken) && !self.queue.may_serve(limits) {
                    // The service has muted the connection.
                    break;
                }
                tracing::error!(peer = %self.peer.remote, "the service took {taken} frames and did not reply to each exactly once");
                self.queue.close_now(Cow::Borrowed("frames without a reply"));
            }
            self.received.served(bytes, taken);
            self.reservation.served();
            self.reactor.begin_frame(&self.entry);
            if !self.is_authenticated {
                self.check_authentication();
            }
        }
        if self.queue.is_shut() {
            self.received.clear();
        }
    }

    /// Sends ready replies. Pending while the socket is full, during a disk read, or after the per-turn limit.
    fn flush(&mut self, cx: &mut Context<'_>, sent: &mut usize) -> Poll<io::Result<()>> {
        if let Some(errors) = self.queue.out.errors.take() {
            self.service.count_errors(&errors);
            errors.recycle();
        }
        while let Some(piece) = self.queue.out.next() {
            if *sent >= MAX_SENT_PER_TURN {
                yield_turn(cx);
                return Poll::Pending;
            }
            let result = match piece {
                Piece::Bytes { bytes, more } => self.stream.try_send(bytes, more),
                Piece::File(FileRange { file, position, len, cold: false, .. }) => {
                    self.stream.try_send_file(&**file, *position, *len)
                }
                Piece::File(FileRange { file, position, len, .. }) => {
                    let cached = ready!(self.prefetcher.poll(cx, file, *position, *len));
                    let sent = self.stream.try_send_file(&**file, *position, cached);
                    sent.inspect(|count| self.prefetcher.sent(*count as u64))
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

    /// What to read next. If the memory limit restricts it, registers for a wake-up.
    fn allowance(&mut self, cx: &Context<'_>) -> Allowance {
        if let Reservation::Replying { .. } = self.reservation
            && !self.queue.has_outstanding()
            && self.queue.out.is_empty()
        {
            self.reservation = Reservation::None;
        }
        let wants_read = !self.has_stopped_reading() && self.queue.may_serve(self.limits());
        if wants_read && self.reactor.shared.memory.is_exhausted() {
            return self.allowance_at_limit(cx);
        }
        self.stop_waiting();
        if wants_read { Allowance::UpTo(usize::MAX) } else { Allowance::Nothing }
    }

    #[cold]
    fn allowance_at_limit(&mut self, cx: &Context<'_>) -> Allowance {
        let (max_frame_bytes, id) = (self.max_frame_bytes, self.peer.id);
        let shared = &self.reactor.shared;
        let allowance = if self.received.fits(max_frame_bytes) && !matches!(self.reservation, Reservation::Reading(_)) {
            Allowance::UpTo(usize::MAX)
        } else {
            let received = (self.received.head(max_frame_bytes), &*self.received.bytes_mut());
            let recognizes = |head: &[u8]| self.service.may_use_reserve(head);
            self.reservation.allowance(&shared.reserve, (id, cx.waker()), received, recognizes)
        };
        if let Allowance::UpTo(_) = allowance {
            self.stop_waiting();
            return allowance;
        }
        self.entry.waits_for_memory.set(true);
        if shared.memory.wait(id, self.entry.claim.get(), cx.waker()) {
            return allowance;
        }
        self.stop_waiting();
        Allowance::UpTo(usize::MAX)
    }

    fn stop_waiting(&self) {
        if self.entry.waits_for_memory.replace(false) {
            self.reactor.shared.memory.cancel_wait(self.peer.id);
            self.reactor.shared.reserve.cancel_wait(self.peer.id);
        }
    }

    /// Reads once. Returns whether it read all it could take, in which case more data may be available.
    fn read(&mut self, cx: &mut Context<'_>, allowance: Allowance) -> Poll<io::Result<bool>> {
        ready!(self.stream.poll_readable(cx))?;
        let mut pool = self.reactor.pool.borrow_mut();
        let mut head = [0; HEAD_BYTES];
        let free_space = match allowance {
            Allowance::Nothing => return Poll::Ready(Ok(false)),
            Allowance::Head(len) => &mut head[..len],
            Allowance::UpTo(max) => {
                let free_space = self.received.free_space(&mut pool, self.max_frame_bytes);
                let len = free_space.len().min(max);
                &mut free_space[..len]
            }
        };
        let count = match self.stream.try_read(free_space) {
            Ok(count) => count,
            Err(e) if matches!(e.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {
                return Poll::Ready(Ok(false));
            }
            Err(e) => return Poll::Ready(Err(e)),
        };
        let was_full = count == free_space.len();
        self.eof = count == 0;
        match allowance {
            Allowance::Head(_) => self.received.stash(&mut pool, &head[..count]),
            _ => self.received.filled(count),
        }
        self.reactor.touch(&self.entry);
        Poll::Ready(Ok(was_full))
    }

    /// Ends the turn, and returns unneeded buffers to the pool.
    fn release_buffers(&mut self) {
        let mut pool = self.reactor.pool.borrow_mut();
        self.received.release_buffers(&mut pool);
        if self.queue.out.is_empty() {
            pool.put_output(std::mem::take(&mut self.queue.out.bytes));
        }
        drop(pool);
        // A head alone must not get a waiting connection closed.
        let received = Some(self.received.held()).filter(|held| *held > HEAD_BYTES as u64);
        self.claim(received.unwrap_or(0) + self.held_by_replies());
        if !self.is_authenticated {
            // The announced size counts, because the reserve sets it aside.
            let announced =
                if let FrameState::Partial(len) = self.received.head(self.max_frame_bytes) { len } else { 0 };
            self.claim_unauthenticated(self.received.held().max(announced as u64));
        }
    }

    #[cold]
    fn claim_unauthenticated(&mut self, bytes: u64) {
        let before = std::mem::replace(&mut self.unauthenticated_bytes, bytes);
        self.reactor.change_unauthenticated(self.peer.id, before, bytes);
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

    fn wake_up(&mut self, cx: &mut Context<'_>) -> Poll<CloseReason> {
        self.entry.set_waker(cx.waker());
        if let Some(eviction) = self.entry.eviction() {
            return Poll::Ready(CloseReason::Evicted(eviction));
        }
        if self.schedule.should_yield() {
            return requeue(cx);
        }
        if self.queue.out.bytes.capacity() == 0 {
            self.queue.out.bytes = self.reactor.pool.borrow_mut().take_output(self.schedule.is_brief());
        }
        let end = self.turn(cx);
        self.release_buffers();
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
                    CloseReason::Requested(_) | CloseReason::Evicted(Eviction::Stalled | Eviction::Unauthenticated) => {
                        tracing::info!(peer = %remote, %listener, "connection ended: {end}");
                    }
                    _ => tracing::debug!(peer = %remote, %listener, "connection ended: {end}"),
                }
                self.stream.discard_input();
            }
            Err(panic) => {
                tracing::error!(peer = %self.peer.remote, "closing the connection after a panic: {}", message(&*panic));
            }
        }
        Poll::Ready(())
    }
}

impl<S: Service> Drop for Connection<S> {
    fn drop(&mut self) {
        self.claim(0);
        self.claim_unauthenticated(0);
        self.stop_waiting();
        self.reactor.unregister(self.peer.id);
        let outstanding = std::mem::replace(&mut self.queue, ReplyQueue::new());
        let session = self.session.take();
        let ended = catch_unwind(AssertUnwindSafe(|| {
            drop(outstanding);
            session.into_iter().for_each(|session| self.service.disconnect(session));
        }));
        if let Err(panic) = ended {
            tracing::error!(peer = %self.peer.remote, "panic while closing a connection: {}", message(&*panic));
        }
    }
}

/// Reschedules the task behind the connections that are already known to be ready.
fn requeue(cx: &Context<'_>) -> Poll<CloseReason> {
    cx.waker().wake_by_ref();
    Poll::Pending
}

/// The message of a panic payload.
fn message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}
