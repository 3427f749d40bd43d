//! A service's replies, immediate or deferred. The queue orders and polls them.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use crate::Outgoing;
use crate::frames::Gate;
use crate::later::{self, WriteReply};
use crate::limits::{Claim, ReceiveMemory};
use crate::outgoing::TooLong;
use crate::queue::ReplyQueue;

/// Whether later frames are served while a deferred reply is pending. Replies are sent in order either way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pipelining {
    /// No further frame of the connection is served until the reply is ready.
    Hold,
    /// Further frames are served; their replies wait behind this one.
    Continue,
}

pub(crate) enum Content {
    Nothing,
    Frame(Outgoing),
    Write(Box<dyn WriteReply>),
}

/// The outcome of a deferred reply.
pub struct Reply {
    pub(crate) content: Content,
    pub(crate) close: Option<Cow<'static, str>>,
}

impl Reply {
    /// A complete frame. `frame` must come from [`Outgoing::new`], with one reply appended and no length prefix
    /// written.
    pub fn frame(frame: Outgoing) -> Self {
        Self { content: Content::Frame(frame), close: None }
    }

    /// A frame that is written directly into the connection's buffer when it reaches the front of the queue. If `write`
    /// fails, no frame is sent and the connection is closed with that reason.
    pub fn write(write: impl FnOnce(&mut Outgoing) -> Result<(), String> + 'static) -> Self {
        Self { content: Content::Write(later::writer(write)), close: None }
    }

    /// No response, as for a Produce with acks=0.
    pub fn none() -> Self {
        Self { content: Content::Nothing, close: None }
    }

    /// Closes the connection after all earlier replies are sent. Later replies are dropped.
    pub fn close(reason: impl Into<Cow<'static, str>>) -> Self {
        Self::none().then_close(reason)
    }

    /// Closes the connection after this reply is sent.
    #[must_use]
    pub fn then_close(self, reason: impl Into<Cow<'static, str>>) -> Self {
        Self { close: Some(reason.into()), ..self }
    }
}

impl Reply {
    /// Bytes held while the reply is queued, including those in file ranges.
    pub(crate) fn len(&self) -> u64 {
        match &self.content {
            Content::Frame(frame) => frame.len(),
            Content::Nothing | Content::Write(_) => 0,
        }
    }
}

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let content = match &self.content {
            Content::Nothing => "none",
            Content::Frame(_) => "frame",
            Content::Write(_) => "write",
        };
        f.debug_struct("Reply").field("content", &content).field("close", &self.close).finish()
    }
}

/// Collects the replies to the frames of one [`Service::serve`](crate::Service::serve) call, in frame order.
pub struct Replies<'a> {
    queue: &'a mut ReplyQueue,
    gate: &'a Gate,
    memory: &'a Arc<ReceiveMemory>,
    limits: ReplyLimits,
    given: usize,
}

/// Limits on a connection's queued replies, at which serving pauses.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReplyLimits {
    pub(crate) max_in_flight: usize,
    pub(crate) max_unsent_bytes: usize,
}

impl<'a> Replies<'a> {
    pub(crate) fn new(
        queue: &'a mut ReplyQueue,
        gate: &'a Gate,
        memory: &'a Arc<ReceiveMemory>,
        limits: ReplyLimits,
    ) -> Self {
        Self { queue, gate, memory, limits, given: 0 }
    }

    /// Counts `bytes` against the receive memory limit. A handler that copies a frame to reply later keeps the claim
    /// with the copy. At the limit, connections that need more memory are not read.
    pub fn claim(&self, bytes: usize) -> Claim {
        Claim::new(self.memory, bytes as u64)
    }

    /// An immediate reply. `write` appends it to the connection's buffer, without a length prefix.
    pub fn ready<R>(&mut self, write: impl FnOnce(&mut Outgoing) -> R) -> R {
        let (result, sealed) = self.queue.append(|out| {
            let mark = out.begin();
            let result = write(out);
            (result, out.seal(mark))
        });
        self.sealed(sealed);
        result
    }

    /// Completes an immediate reply. One that is too long closes the connection.
    fn sealed(&mut self, sealed: Result<(), TooLong>) {
        if sealed.is_err() {
            self.queue.close(Cow::Borrowed(TooLong::REASON));
        }
        self.given();
    }

    /// Like [`Self::ready`]. After an error nothing is queued, and the frame still needs a reply.
    ///
    /// # Errors
    /// Those of `write`.
    pub fn try_ready<R, E>(&mut self, write: impl FnOnce(&mut Outgoing) -> Result<R, E>) -> Result<R, E> {
        let (result, sealed) = self.queue.append(|out| {
            let mark = out.begin();
            let result = write(out);
            if result.is_err() {
                out.abandon(mark);
                return (result, Ok(()));
            }
            (result, out.seal(mark))
        });
        if result.is_ok() {
            self.sealed(sealed);
        }
        result
    }

    /// A deferred reply. The connection's task polls `reply`, starting right after this call of the service. Replies to
    /// later frames wait behind it. It is dropped if the connection closes.
    pub fn later(&mut self, reply: impl Future<Output = Reply> + 'static, pipelining: Pipelining) {
        self.queue.push(later::future(reply), pipelining);
        self.given();
    }

    /// Sends no reply for the frame, as for a Produce with acks=0.
    pub fn none(&mut self) {
        self.given();
    }

    /// Stops serving frames, and closes the connection after the queued replies are sent. It may replace the reply to a
    /// frame, or follow the reply to the last one. The reason is logged.
    pub fn close(&mut self, reason: impl Into<Cow<'static, str>>) {
        self.queue.close(reason.into());
        self.given();
    }

    /// Closes the connection immediately. Queued replies may be lost.
    pub fn close_now(&mut self, reason: impl Into<Cow<'static, str>>) {
        self.queue.close_now(reason.into());
        self.given();
    }

    fn given(&mut self) {
        self.given += 1;
        if !self.queue.may_serve(self.limits) {
            self.gate.shut();
        }
    }

    /// Whether each of `taken` frames has its reply.
    pub(crate) fn complete(&self, taken: usize) -> bool {
        self.given == taken || self.queue.is_shut()
    }
}
