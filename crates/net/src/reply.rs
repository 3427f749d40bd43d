//! The outcome of a deferred reply, and its effect on later frames.

use std::borrow::Cow;
use std::fmt;

use crate::Outgoing;
use crate::later::{self, WriteReply};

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
