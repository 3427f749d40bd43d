//! Reusable boxes for the future and the writer of a deferred reply. A box holds an `Option`, so that it can be emptied
//! and kept as a [`spare`] for the next value of the same type.

use std::pin::Pin;
use std::task::{Context, Poll};

use crate::{Outgoing, spare};

/// The future of a reply.
pub(crate) trait RecyclableFuture<T> {
    /// As [`Future::poll`].
    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T>;

    /// Drops the future and keeps its box.
    fn recycle(self: Pin<Box<Self>>);
}

pub(crate) fn future<F: Future + 'static>(reply: F) -> Pin<Box<dyn RecyclableFuture<F::Output>>> {
    let mut boxed: Pin<Box<Option<F>>> = spare::take().unwrap_or_else(|| Box::pin(None));
    boxed.set(Some(reply));
    boxed
}

impl<F: Future + 'static> RecyclableFuture<F::Output> for Option<F> {
    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        self.as_pin_mut().expect("only a spare box is empty").poll(cx)
    }

    fn recycle(mut self: Pin<Box<Self>>) {
        self.set(None);
        spare::keep(self, size_of::<Self>());
    }
}

/// Writes a reply once all earlier replies are written.
pub(crate) trait WriteReply {
    /// Writes the reply and keeps the box for reuse.
    fn write(self: Box<Self>, out: &mut Outgoing) -> Result<(), String>;
}

pub(crate) fn writer<W: FnOnce(&mut Outgoing) -> Result<(), String> + 'static>(write: W) -> Box<dyn WriteReply> {
    let mut boxed: Box<Option<W>> = spare::take().unwrap_or_default();
    *boxed = Some(write);
    boxed
}

impl<W: FnOnce(&mut Outgoing) -> Result<(), String> + 'static> WriteReply for Option<W> {
    fn write(mut self: Box<Self>, out: &mut Outgoing) -> Result<(), String> {
        let write = Option::take(&mut self).expect("only a spare box is empty");
        spare::keep(self, size_of::<Self>());
        write(out)
    }
}
