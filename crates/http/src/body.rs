//! Response bodies.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use tokio::sync::mpsc;

/// How many chunks the sender of a stream can be ahead of the connection.
const MAX_QUEUED_CHUNKS: usize = 1;

/// The body of a response.
#[derive(Debug)]
pub enum Body {
    /// Sent with its length. If the server has no memory to keep it until then, the response is status 503 instead.
    Full(Bytes),
    /// Sent with its length. The handler accounts for its memory, as with [`hold`](crate::hold).
    Held(Bytes),
    /// Sent chunk by chunk, until all senders are dropped. The handler accounts for the chunks.
    Stream(mpsc::Receiver<Bytes>),
}

impl Body {
    /// A streamed body. The channel closes when the client disconnects.
    pub fn channel() -> (mpsc::Sender<Bytes>, Self) {
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_CHUNKS);
        (sender, Self::Stream(receiver))
    }
}

impl Default for Body {
    fn default() -> Self {
        Self::Full(Bytes::new())
    }
}

impl<T: Into<Bytes>> From<T> for Body {
    fn from(bytes: T) -> Self {
        Self::Full(bytes.into())
    }
}

impl hyper::body::Body for Body {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let chunk = match self.get_mut() {
            Self::Full(bytes) | Self::Held(bytes) => Poll::Ready((!bytes.is_empty()).then(|| std::mem::take(bytes))),
            Self::Stream(chunks) => chunks.poll_recv(context),
        };
        chunk.map(|chunk| chunk.map(Frame::data).map(Ok))
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Full(bytes) | Self::Held(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Stream(_) => SizeHint::new(),
        }
    }
}
