//! One connection's replies, in request order. Deferred replies are polled in the connection's task: the first with the
//! task's own waker, and the others only after their own wakers fire.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use crate::later::{self, RecyclableFuture};
use crate::metrics::ReplyTimer;
use crate::outgoing::{Outgoing, TooLong};
use crate::reply::{Content, Pipelining, Reply};
use crate::spare;
use crate::stall::RequestTypes;

/// Number of unsent file ranges at which a connection's next frames wait.
const MAX_UNSENT_RANGES: usize = 1024;

/// Maximum slot capacity kept by a connection with no deferred replies.
const MAX_IDLE_SLOTS: usize = 8;

/// Limits on a connection's queued replies, at which serving pauses.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReplyLimits {
    pub(crate) max_in_flight: usize,
    pub(crate) max_unsent_bytes: usize,
}

/// A deferred reply, and the ready replies queued behind it.
struct Slot {
    state: SlotState,
    /// No further frame is served until this reply is built.
    holds: bool,
    after: Outgoing,
    timer: Option<ReplyTimer>,
    request_type: Option<u8>,
}

enum SlotState {
    /// Not polled yet, and behind other replies.
    Fresh(Pin<Box<dyn RecyclableFuture<Reply>>>),
    /// Polled with the task's waker, because it was at the front.
    First(Pin<Box<dyn RecyclableFuture<Reply>>>),
    /// Polled with its own waker, because other replies were ahead of it.
    Behind(Pin<Box<dyn RecyclableFuture<Reply>>>, Arc<SlotWaker>),
    /// Resolved.
    Done(Reply),
}

/// Records which deferred reply woke the task.
struct SlotWaker {
    woken: AtomicBool,
    task: Waker,
}

impl SlotWaker {
    /// A waker that counts as woken, in recycled memory if this thread has some.
    fn new(task: &Waker) -> Arc<Self> {
        let waker = Self { woken: AtomicBool::new(true), task: task.clone() };
        let Some(mut recycled) = spare::take::<Arc<Self>>() else { return Arc::new(waker) };
        *Arc::get_mut(&mut recycled).expect("a spare waker is not shared") = waker;
        recycled
    }

    fn recycle(mut self: Arc<Self>) {
        if let Some(waker) = Arc::get_mut(&mut self) {
            waker.task = Waker::noop().clone();
            spare::keep(self, size_of::<Self>());
        }
    }
}

impl Wake for SlotWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

/// How a connection is about to end.
#[derive(Debug)]
pub(crate) struct Closing {
    /// The reason that is logged.
    pub(crate) reason: Cow<'static, str>,
    /// Close without sending the remaining replies.
    pub(crate) now: bool,
}

/// The replies of one connection that are not sent yet.
pub(crate) struct ReplyQueue {
    /// Output that is ready to send.
    pub(crate) out: Outgoing,
    slots: VecDeque<Slot>,
    /// Total bytes of the replies waiting in slots.
    behind: u64,
    /// Number of trailing slots that have never been polled.
    fresh: usize,
    /// Number of slots that pause serving.
    held: usize,
    /// A queued reply closes the connection, so no further frame is served.
    shut: bool,
    /// Set when that reply reaches the front of the queue.
    closing: Option<Closing>,
    /// The type of the latest request.
    request_type: Option<u8>,
    /// The types of the requests that this turn has served or completed.
    turn_types: RequestTypes,
}

impl ReplyQueue {
    pub(crate) fn new() -> Self {
        Self {
            out: Outgoing::empty(),
            slots: VecDeque::new(),
            behind: 0,
            fresh: 0,
            held: 0,
            shut: false,
            closing: None,
            request_type: None,
            turn_types: RequestTypes::default(),
        }
    }

    #[inline]
    pub(crate) fn begin_turn(&mut self) {
        self.turn_types = RequestTypes::default();
    }

    #[inline]
    pub(crate) fn set_request_type(&mut self, request_type: u8) {
        self.request_type = Some(request_type);
        self.turn_types.insert(request_type);
    }

    /// The types of the requests that this turn may have worked on.
    pub(crate) fn turn_types(&self) -> Vec<u8> {
        let mut types = self.turn_types;
        for request_type in self.slots.iter().filter_map(|slot| slot.request_type) {
            types.insert(request_type);
        }

        // A turn without any has only sent earlier replies.
        let types = types.to_vec();
        if types.is_empty() { Vec::from_iter(self.request_type) } else { types }
    }

    /// Calls `write` with the buffer that the next ready reply belongs in.
    pub(crate) fn append<R>(&mut self, write: impl FnOnce(&mut Outgoing) -> R) -> R {
        let Some(slot) = self.slots.back_mut() else { return write(&mut self.out) };
        let before = slot.after.len();
        let result = write(&mut slot.after);
        self.behind += slot.after.len() - before;
        result
    }

    /// Queues a deferred reply.
    pub(crate) fn push(&mut self, reply: Pin<Box<dyn RecyclableFuture<Reply>>>, pipelining: Pipelining) {
        let holds = pipelining == Pipelining::Hold;
        self.held += usize::from(holds);
        self.fresh += 1;
        let state = if self.slots.is_empty() { SlotState::First(reply) } else { SlotState::Fresh(reply) };
        self.slots.push_back(Slot {
            state,
            holds,
            after: Outgoing::empty(),
            timer: None,
            request_type: self.request_type,
        });
    }

    /// Stops `timer` when the last queued reply is ready to send. An immediate reply behind a timed one is ready now.
    pub(crate) fn time(&mut self, timer: ReplyTimer) {
        match self.slots.back_mut() {
            Some(slot) if slot.timer.is_none() => slot.timer = Some(timer),
            _ => timer.stop(),
        }
    }

    /// Closes the connection after the queued replies are sent.
    pub(crate) fn close(&mut self, reason: Cow<'static, str>) {
        self.shut = true;
        match self.slots.back_mut() {
            // Queue the close behind the last deferred reply.
            Some(_) => self.push(later::future(std::future::ready(Reply::close(reason))), Pipelining::Hold),
            None => self.close_as(Closing { reason, now: false }),
        }
    }

    /// Closes the connection and discards the queued replies.
    pub(crate) fn close_now(&mut self, reason: Cow<'static, str>) {
        self.close_as(Closing { reason, now: true });
    }

    fn close_as(&mut self, closing: Closing) {
        self.slots.clear();
        (self.behind, self.fresh, self.held) = (0, 0, 0);
        self.shut = true;
        self.closing.get_or_insert(closing);
    }

    /// Whether serving has stopped for good.
    #[inline]
    pub(crate) fn is_shut(&self) -> bool {
        self.shut
    }

    /// How the connection is about to end.
    #[inline]
    pub(crate) fn closing(&self) -> Option<&Closing> {
        self.closing.as_ref()
    }

    /// Like [`Self::closing`], but takes the value.
    pub(crate) fn take_closing(&mut self) -> Option<Closing> {
        self.closing.take()
    }

    /// Whether replies are outstanding.
    #[inline]
    pub(crate) fn has_outstanding(&self) -> bool {
        !self.slots.is_empty()
    }

    /// Whether replies are outstanding, and all their requests have a type that is `selected`.
    pub(crate) fn awaits_only(&self, selected: impl Fn(u8) -> bool) -> bool {
        self.has_outstanding() && self.slots.iter().all(|slot| slot.request_type.is_some_and(&selected))
    }

    /// Whether every reply has been sent.
    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty() && self.out.is_empty()
    }

    /// Memory held by unsent replies, in bytes.
    #[inline]
    pub(crate) fn held(&self) -> u64 {
        let behind = match self.behind {
            0 => 0,
            _ => self.slots.iter().map(Slot::held).sum(),
        };
        (self.out.bytes.capacity() + behind) as u64
    }

    /// Whether one more frame may be served.
    #[inline]
    pub(crate) fn may_serve(&self, limits: ReplyLimits) -> bool {
        self.held == 0
            && !self.shut
            && self.slots.len() < limits.max_in_flight
            && self.out.ranges_left() < MAX_UNSENT_RANGES
            && self.out.len() + self.behind <= limits.max_unsent_bytes as u64
    }

    /// Polls the replies that were woken since the last call, and moves finished ones from the front to the output.
    #[inline]
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) {
        if !self.slots.is_empty() {
            self.poll_from(0, cx);
        }
    }

    /// Like [`Self::poll`], but only for replies queued since the last poll.
    #[inline]
    pub(crate) fn poll_fresh(&mut self, cx: &mut Context<'_>) {
        if self.fresh > 0 {
            self.poll_from(self.slots.len() - self.fresh, cx);
        }
    }

    fn poll_from(&mut self, from: usize, cx: &mut Context<'_>) {
        self.fresh = 0;
        for index in from..self.slots.len() {
            let slot = &mut self.slots[index];
            let Some(reply) = slot.state.poll(cx) else { continue };
            self.behind += reply.len();
            // A reply that is written later must not see the effects of later requests.
            if !matches!(reply.content, Content::Write(_)) {
                self.held -= usize::from(std::mem::take(&mut slot.holds));
            }
            self.shut |= reply.close.is_some();
            slot.state.resolve(reply);
        }
        while let Some(Slot { state: SlotState::Done(_), .. }) = self.slots.front()
            && let Some(Slot { state: SlotState::Done(reply), after, holds, timer, request_type }) =
                self.slots.pop_front()
        {
            self.held -= usize::from(holds);
            self.behind -= reply.len() + after.len();
            if let Some(request_type) = request_type {
                self.turn_types.insert(request_type);
            }
            self.send(reply, after);
            if let Some(timer) = timer {
                timer.stop();
            }
        }
        if self.slots.is_empty() && self.slots.capacity() > MAX_IDLE_SLOTS {
            self.slots = VecDeque::new();
        }
    }

    fn send(&mut self, reply: Reply, after: Outgoing) {
        let sealed = match reply.content {
            Content::Nothing => Ok(()),
            Content::Frame(frame) => self.out.append_frame(frame),
            Content::Write(writer) => {
                let mark = self.out.begin();
                if let Err(reason) = writer.write(&mut self.out) {
                    self.out.abandon(mark);
                    return self.close_as(Closing { reason: reason.into(), now: false });
                }
                self.out.seal(mark)
            }
        };
        let close = reply.close.or(sealed.err().map(|TooLong| Cow::Borrowed(TooLong::REASON)));
        match close {
            Some(reason) => self.close_as(Closing { reason, now: false }),
            None if after.is_empty() && after.errors.is_none() => {}
            None => self.out.append(after),
        }
    }
}

impl Slot {
    /// Memory held by the slot, in bytes.
    fn held(&self) -> usize {
        let reply = match &self.state {
            SlotState::Done(Reply { content: Content::Frame(frame), .. }) => frame.bytes.capacity(),
            _ => 0,
        };
        reply + self.after.bytes.capacity()
    }
}

impl SlotState {
    /// Replaces the future with its reply.
    fn resolve(&mut self, reply: Reply) {
        match std::mem::replace(self, Self::Done(reply)) {
            Self::First(future) => future.recycle(),
            Self::Behind(future, waker) => {
                future.recycle();
                waker.recycle();
            }
            Self::Fresh(_) | Self::Done(_) => {}
        }
    }

    /// Polls the future if it may have been woken. Returns the reply if it has just completed.
    fn poll(&mut self, cx: &mut Context<'_>) -> Option<Reply> {
        if let Self::Fresh(_) = self
            && let Self::Fresh(reply) = std::mem::replace(self, Self::Done(Reply::none()))
        {
            *self = Self::Behind(reply, SlotWaker::new(cx.waker()));
        }
        let polled = match self {
            Self::First(reply) => reply.as_mut().poll(cx),
            Self::Behind(reply, waker) if waker.woken.swap(false, Ordering::AcqRel) => {
                let own = Waker::from(Arc::clone(waker));
                reply.as_mut().poll(&mut Context::from_waker(&own))
            }
            Self::Behind(..) | Self::Fresh(_) | Self::Done(_) => Poll::Pending,
        };
        match polled {
            Poll::Ready(reply) => Some(reply),
            Poll::Pending => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waker_is_reused_unless_something_can_still_wake_it() {
        let mut queue = ReplyQueue::new();
        let (wakers, _kept) = std::sync::mpsc::channel();
        for _ in 0..3 {
            queue.push(later::future(std::future::ready(Reply::none())), Pipelining::Continue);
            let wakers = wakers.clone();
            let keeps_waker = std::future::poll_fn(move |cx| {
                wakers.send(cx.waker().clone()).unwrap();
                Poll::Ready(Reply::none())
            });
            queue.push(later::future(keeps_waker), Pipelining::Continue);
            queue.push(later::future(std::future::ready(Reply::none())), Pipelining::Continue);
        }
        queue.poll(&mut Context::from_waker(Waker::noop()));
        assert!(queue.is_empty());
        assert_eq!(std::iter::from_fn(spare::take::<Arc<SlotWaker>>).count(), 1);
    }
}
