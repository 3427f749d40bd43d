//! The reply to a frame that is served on another thread than its connection's.

use std::borrow::Cow;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use crate::frames::Gate;
use crate::limits::ReceiveMemory;
use crate::queue::{ReplyLimits, ReplyQueue};
use crate::{Outgoing, Replies, Reply};

/// No further frame follows, so nothing needs a limit.
const NO_LIMITS: ReplyLimits = ReplyLimits { max_in_flight: usize::MAX, max_unsent_bytes: usize::MAX };

/// Stands in for a connection's [`Replies`] on another thread, for one frame.
pub struct DetachedReplies {
    memory: Arc<ReceiveMemory>,
}

/// A finished reply on its way back to the connection's thread.
pub struct DetachedReply {
    /// Empty if the frame gets no response.
    frame: Outgoing,
    close: Option<Cow<'static, str>>,
}

impl DetachedReplies {
    /// A stand-in for `replies`. Pass its result to [`Replies::later`].
    pub fn new(replies: &Replies<'_>) -> Self {
        Self { memory: Arc::clone(replies.memory()) }
    }

    /// Lets `serve` reply to one frame, and waits until that reply is complete.
    pub async fn collect(self, serve: impl FnOnce(&mut Replies<'_>)) -> DetachedReply {
        let mut queue = ReplyQueue::new();
        serve(&mut Replies::new(&mut queue, &Gate::default(), &self.memory, None, NO_LIMITS));

        poll_fn(|cx| {
            queue.poll(cx);
            if queue.has_outstanding() { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
        let close = queue.take_closing().map(|closing| closing.reason);
        DetachedReply { frame: queue.out, close }
    }
}

impl From<DetachedReply> for Reply {
    fn from(DetachedReply { frame, close }: DetachedReply) -> Self {
        let reply = if frame.is_empty() { Self::none() } else { Self::frame(frame) };
        Self { close, ..reply }
    }
}
