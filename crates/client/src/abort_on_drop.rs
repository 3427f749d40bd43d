//! A task that progresses whether or not its handle is polled, and is aborted when the handle is dropped.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use tokio::task::JoinHandle;
use tracing::Instrument;

use crate::error::Error;

/// A task handle that aborts the task on drop. Resolves to [`Error::Closed`] if the runtime has shut down.
#[derive(Debug)]
pub(crate) struct AbortOnDrop<T>(JoinHandle<Result<T, Error>>);

impl<T: Send + 'static> AbortOnDrop<T> {
    pub(crate) fn spawn(work: impl Future<Output = Result<T, Error>> + Send + 'static) -> Self {
        // Boxed, so that tokio's task is compiled once for each `T`.
        Self(tokio::spawn(work.boxed().in_current_span()))
    }
}

impl<T> Future for AbortOnDrop<T> {
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(cx).map(|ended| ended.unwrap_or(Err(Error::Closed)))
    }
}

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}
