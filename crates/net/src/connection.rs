//! One connection, run as one task. Each wake-up polls deferred replies, serves buffered frames, sends ready replies
//! and reads once, and repeats until it would block.

mod login;

use std::borrow::Cow;
use std::future::poll_fn;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use crate::client::{Client, MoveQueues, panic_message};
use crate::close_reason::CloseReason;
use crate::frames::{FrameState, Frames, Gate};
use crate::outgoing::Piece;
use crate::prefetch::Prefetcher;
use crate::queue::{ReplyLimits, ReplyQueue};
use crate::replies::{MAX_TURN_COST, Replies};
use crate::reserve::{Allowance, Grant, HEAD_BYTES, Reservation};
use crate::round::{BRIEF_BYTES, Schedule, Turn, yield_turn};
use crate::state::{ConnectionEntry, Eviction, ReactorState, Registration};
use crate::unsent::{Unsent, max_buffered_bytes};
use crate::{Peer, Service, Stall};

/// Bytes sent per turn before yielding to other connections.
const MAX_SENT_PER_TURN: usize = 512 << 10;
/// Two steps of the turns' clock. Even the shortest turn can span one.
const MIN_MEASURED_TURN_NANOS: u64 = 20_000_000;

/// A connection on its reactor. The first fields are dropped in the order that closing needs.
pub(crate) struct Connection<S: Service> {
    registration: Registration,
    queue: ReplyQueue,
    client: Client<S>,
    reservation: Reservation,
    prefetcher: Prefetcher,
    unsent: Unsent,
    schedule: Schedule,
    /// Lower until the peer has authenticated.
    max_frame_bytes: usize,
    is_authenticated: bool,
    /// The peer has closed its sending side.
    eof: bool,
    /// Its reactor while the connections are spread.
    home: usize,
    /// The reactor that it moves to once its replies are sent.
    destination: Option<usize>,
    move_queues: MoveQueues<S>,
    entry: Rc<ConnectionEntry>,
    reactor: Rc<ReactorState>,
}

impl<S: Service> Connection<S> {
    /// Serves a client on the calling reactor until it closes or moves.
    pub(crate) fn spawn(mut client: Client<S>, reactor: Rc<ReactorState>, move_queues: MoveQueues<S>) {
        let id = client.session.peer.id;
        // After the service has looked up the listener's security, which a removed listener no longer has.
        let (entry, registration) = reactor.register(id, client.removal.clone());
        entry.replace_revocation(client.revocation.take());
        let mut connection = Self {
            registration,
            queue: ReplyQueue::new(),
            client,
            reservation: Reservation::None,
            prefetcher: Prefetcher::default(),
            unsent: Unsent::default(),
            schedule: Schedule::default(),
            max_frame_bytes: 0,
            is_authenticated: false,
            eof: false,
            home: reactor.shared.placement.home(id),
            destination: None,
            move_queues,
            entry,
            reactor,
        };
        connection.check_authentication();
        tokio::task::spawn_local(async move {
            if let Some(destination) = poll_fn(|cx| connection.poll(cx)).await {
                connection.move_to(destination);
            }
        });
    }

    #[cold]
    fn move_to(mut self, destination: usize) {
        self.client.revocation = self.entry.replace_revocation(None);
        drop(self.registration);
        if let Err(unsent) = self.move_queues[destination].send(Box::new(self.client)) {
            // That reactor has just begun to shut down.
            Self::spawn(*unsent.0, self.reactor, self.move_queues);
        }
    }

    /// A move restarts the connection's deadlines, so none of them may be running.
    #[cold]
    fn may_move_to(&self, destination: usize) -> bool {
        self.is_authenticated
            && !self.reactor.shared.memory.is_exhausted()
            && matches!(self.reservation, Reservation::None)
            && !self.has_stopped_reading()
            && !self.move_queues[destination].is_closed()
    }

    fn limits(&self) -> ReplyLimits {
        let config = &self.reactor.shared.config;
        // Deferred replies cannot move, and a client that pipelines might never be without one.
        let max_in_flight = if self.destination.is_some() { 0 } else { config.max_in_flight };
        ReplyLimits { max_in_flight, max_unsent_bytes: config.max_unsent_bytes }
    }

    /// Does all work that is possible without blocking.
    fn turn(&mut self, cx: &mut Context<'_>) -> Poll<CloseReason> {
        self.queue.poll(cx);
        let mut sent = 0;
        let mut cost = 0;
        let mut buffer_was_full = false;
        // The buffer exceeds this length only after a read.
        let mut unserved = self.client.received.len();
        loop {
            let received = self.client.received.len();
            if received > 0 {
                self.serve(&mut cost);
                self.queue.poll_fresh(cx);
            }
            if self.queue.closing().is_some_and(|closing| closing.now) {
                return Poll::Ready(self.close_reason());
            }
            if received > unserved && self.schedule.should_delay_send(self.outcome(received)) {
                return requeue(cx);
            }
            unserved = self.client.received.len();
            let flushed = match self.flush(cx, &mut sent) {
                Poll::Ready(Ok(())) => true,
                Poll::Ready(Err(e)) => return Poll::Ready(CloseReason::Failed(e)),
                Poll::Pending => false,
            };
            if cost > MAX_TURN_COST {
                yield_turn(cx);
                return Poll::Pending;
            }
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
                return if self.entry.waits_for_login_turn.get() { self.poll_departure(cx) } else { Poll::Pending };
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
        let all_replied = self.client.received.len() == 0 && !self.queue.has_outstanding();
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
        self.client.received.len() > 0
            && self.queue.may_serve(self.limits())
            && matches!(self.client.received.head(self.max_frame_bytes), FrameState::Complete(_))
    }

    /// Passes complete frames to the service, as far as the reply limits and the turn's `cost` allow.
    fn serve(&mut self, cost: &mut usize) {
        let limits = self.limits();
        while self.client.received.len() > 0 && self.queue.may_serve(limits) && *cost <= MAX_TURN_COST {
            let max_frame_bytes = self.max_frame_bytes;
            match self.client.received.head(max_frame_bytes) {
                FrameState::Complete(_) => {}
                FrameState::Unknown | FrameState::Partial(_) => return,
                FrameState::Invalid(prefix) => {
                    self.client.received.clear();
                    self.queue.close(Cow::Owned(format!(
                        "received a frame of {prefix} bytes, expected 0 to {max_frame_bytes}; socket.request.max.bytes or the \
                         memory limit sets the largest request"
                    )));
                    return;
                }
            }
            let Some(session) = &mut self.client.session.state else { return };
            let gate = Gate::default();
            let mut frames = Frames::new(self.client.received.bytes_mut(), max_frame_bytes, &gate);
            let memory = &self.reactor.shared.memory;
            let connection = Some((&*self.client.admission, &self.entry));
            let mut replies = Replies::new(&mut self.queue, &gate, memory, connection, limits);
            self.client.session.service.serve(session, &mut frames, &mut replies);
            *cost = cost.saturating_add(replies.cost());
            let taken = frames.taken();
            let bytes = frames.taken_bytes();
            if !replies.is_complete(taken) || taken == 0 {
                if replies.is_complete(taken) && !self.queue.may_serve(limits) {
                    // The service has muted the connection.
                    break;
                }
                let peer = self.client.session.peer.remote;
                tracing::error!(%peer, "the service took {taken} frames and did not reply to each exactly once");
                self.queue.close_now(Cow::Borrowed("frames without a reply"));
            }
            self.client.received.served(bytes, taken);
            self.reservation.served();
            self.reactor.end_frame(&self.entry);
            if !self.is_authenticated {
                self.check_authentication();
            }
        }
        if self.queue.is_shut() {
            self.client.received.clear();
        }
    }

    /// Sends ready replies. Pending while the socket is full, during a disk read, or after the per-turn limit.
    fn flush(&mut self, cx: &mut Context<'_>, sent: &mut usize) -> Poll<io::Result<()>> {
        if let Some(errors) = self.queue.out.errors.take() {
            self.client.session.service.count_errors(&errors);
            errors.recycle();
        }
        if self.queue.out.is_empty() {
            return Poll::Ready(Ok(()));
        }
        while let Some(piece) = self.queue.out.next() {
            if *sent >= MAX_SENT_PER_TURN {
                yield_turn(cx);
                return Poll::Pending;
            }
            let stream = &mut self.client.stream;
            let max_bytes =
                stream.buffered_bytes().map_or(usize::MAX, |_| max_buffered_bytes(&self.reactor.shared.responses));
            let result = match piece {
                Piece::Bytes { bytes, more } => stream.try_send(&bytes[..bytes.len().min(max_bytes)], more),
                Piece::File(range) => {
                    let out = &self.queue.out;
                    let send = |len: u64| {
                        stream.try_send_file(&*range.file, range.position, len.min(max_bytes as u64), out.len())
                    };
                    ready!(self.prefetcher.poll_send(cx, range, out.is_replication, send))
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
                    self.queue.out.shrink();
                    ready!(self.client.stream.poll_writable(cx))?;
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
        if let Reservation::Replying(_) = self.reservation
            && self.queue.is_empty()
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
        let max_frame_bytes = self.max_frame_bytes;
        let waiter = || self.reactor.waiter(&self.entry, cx.waker());
        let shared = &self.reactor.shared;
        let allowance =
            if self.client.received.fits(max_frame_bytes) && !matches!(self.reservation, Reservation::Reading(_)) {
                Allowance::UpTo(usize::MAX)
            } else {
                let may_overdraw = shared.config.may_overdraw && self.client.received.len() > HEAD_BYTES;
                let admit = |head: &[u8], size| {
                    let grant = match self.client.session.service.may_use_reserve(head) {
                        true => shared.reserves.for_replication(size, waiter()),
                        false if self.reactor.has_lasting_shortage() => shared.reserves.for_client(size),
                        false => None,
                    };
                    if grant.is_none() && may_overdraw { shared.reserves.overdraw(waiter) } else { grant }
                };
                let head = self.client.received.head(max_frame_bytes);
                self.reservation.allowance(head, self.client.received.bytes_mut(), admit)
            };
        if let Allowance::UpTo(_) = allowance {
            self.stop_waiting();
            return allowance;
        }
        self.entry.waits_for_memory.set(true);
        if shared.memory.wait(waiter()) {
            return allowance;
        }
        self.stop_waiting();
        Allowance::UpTo(usize::MAX)
    }

    fn stop_waiting(&self) {
        self.reactor.stop_waiting(self.client.session.peer.id, &self.entry);
    }

    /// Reads once. Returns whether it read all it could take, in which case more data may be available.
    fn read(&mut self, cx: &mut Context<'_>, allowance: Allowance) -> Poll<io::Result<bool>> {
        ready!(self.client.stream.poll_readable(cx))?;
        let mut pool = self.reactor.pool.borrow_mut();
        let mut head = [0; HEAD_BYTES];
        let free_space = match allowance {
            Allowance::Nothing => return Poll::Ready(Ok(false)),
            Allowance::Head(len) => &mut head[..len],
            Allowance::UpTo(max) => {
                let free_space = self.client.received.free_space(&mut pool, self.max_frame_bytes);
                let len = free_space.len().min(max);
                &mut free_space[..len]
            }
        };
        let count = match self.client.stream.try_read(free_space) {
            Ok(count) => count,
            Err(e) if matches!(e.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {
                return Poll::Ready(Ok(false));
            }
            Err(e) => return Poll::Ready(Err(e)),
        };
        let was_full = count == free_space.len();
        self.eof = count == 0;
        match allowance {
            Allowance::Head(_) => self.client.received.stash(&mut pool, &head[..count]),
            _ => self.client.received.filled(count),
        }
        self.reactor.touch(&self.entry);
        Poll::Ready(Ok(was_full))
    }

    /// Ends the turn, and returns unneeded buffers to the pool.
    fn release_buffers(&mut self) {
        let mut pool = self.reactor.pool.borrow_mut();
        self.client.received.release_buffers(&mut pool);
        if self.queue.out.is_empty() {
            pool.put_output(std::mem::take(&mut self.queue.out.bytes));
        }
        drop(pool);
        if !self.is_authenticated {
            self.claim_unauthenticated();
        }
        if let Reservation::Replying(Grant::Client(claim)) = &mut self.reservation {
            claim.raise_to(self.queue.held());
        }
        // A head alone must not get a connection closed, unless it has taken a part of a reserve.
        let has_grant = matches!(self.reservation, Reservation::Reading(_));
        let received = Some(self.client.received.held()).filter(|held| *held > HEAD_BYTES as u64 || has_grant);
        let replies = if self.queue.held() == 0 && self.unsent.is_empty() { 0 } else { self.hold_replies() };
        self.reactor.claim(&self.entry, received.unwrap_or(0) + replies);
    }

    /// Counts the memory of the unsent replies. Returns the part that is receive memory: all of it above the
    /// per-connection allowance, and otherwise what the share of responses cannot hold.
    #[cold]
    fn hold_replies(&mut self) -> u64 {
        let shared = &self.reactor.shared;
        let mut held = self.queue.held() as usize;
        if held > 0 {
            held += self.queue.out.list_bytes() + self.client.stream.buffered_bytes().unwrap_or(0);
        }

        let shared_bytes = if held > shared.config.max_unsent_bytes { 0 } else { held };
        (held - shared_bytes + self.unsent.hold(shared_bytes, &shared.responses)) as u64
    }

    fn wake_up(&mut self, cx: &mut Context<'_>) -> Poll<CloseReason> {
        self.entry.set_waker(cx.waker());
        if let Some(eviction) = self.entry.eviction()
            && !self.replies_before(eviction)
        {
            return Poll::Ready(CloseReason::Evicted(eviction));
        }
        if self.schedule.should_yield() {
            return requeue(cx);
        }
        if self.queue.out.bytes.capacity() == 0 {
            self.queue.out.bytes = self.reactor.pool.borrow_mut().take_output(self.schedule.is_brief());
        }
        self.reactor.spread_if_busy();
        let placed = self.reactor.shared.placement.reactor(self.home);
        self.destination = (placed != self.client.session.peer.reactor && self.may_move_to(placed)).then_some(placed);

        let started = self.reactor.turn_clock();
        self.queue.begin_turn();
        let end = self.turn(cx);
        self.release_buffers();
        let nanos = self.reactor.turn_clock() - started;
        if nanos >= MIN_MEASURED_TURN_NANOS {
            self.end_long_turn(Duration::from_nanos(nanos));
        }
        end
    }

    #[cold]
    fn end_long_turn(&self, duration: Duration) {
        if let Some(unreported) = self.reactor.record_long_turn(duration)
            && let Some(session) = &self.client.session.state
        {
            let stall = Stall { duration, request_types: self.queue.turn_types(), unreported };
            self.client.session.service.stalled(session, &stall);
        }
    }

    /// Completes when the connection has closed, or with its destination when it is ready to move.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<usize>> {
        match catch_unwind(AssertUnwindSafe(|| self.wake_up(cx))) {
            Ok(Poll::Pending) if self.destination.is_some() && self.queue.is_empty() => {
                return Poll::Ready(self.destination);
            }
            Ok(Poll::Pending) => return Poll::Pending,
            Ok(Poll::Ready(end)) => {
                let Peer { remote, listener, .. } = &self.client.session.peer;
                match &end {
                    CloseReason::Requested(_)
                    | CloseReason::Evicted(Eviction::Stalled | Eviction::Unauthenticated | Eviction::Revoked)
                        if !self.entry.is_close_logged.get() =>
                    {
                        tracing::info!(peer = %remote, %listener, "connection ended: {end}");
                    }
                    _ => tracing::debug!(peer = %remote, %listener, "connection ended: {end}"),
                }
                self.client.stream.discard_input();
            }
            Err(panic) => {
                let peer = self.client.session.peer.remote;
                tracing::error!(%peer, "closing the connection after a panic: {}", panic_message(&*panic));
            }
        }
        Poll::Ready(None)
    }
}

/// Reschedules the task behind the connections that are already known to be ready.
fn requeue(cx: &Context<'_>) -> Poll<CloseReason> {
    cx.waker().wake_by_ref();
    Poll::Pending
}
