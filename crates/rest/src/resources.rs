//! The memory and the threads that all requests share.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::error::{Code, Result};

pub(crate) const WRITE_BYTES: usize = 128 << 20;
/// Apart from the other, so that slow downloads cannot fail a write.
pub(crate) const READ_BYTES: usize = 64 << 20;

/// The memory for records on their way, and for the responses about them.
pub(crate) struct Budget<const BYTES: usize>(Arc<Semaphore>);

/// A part of the budget, which returns when this is dropped.
pub(crate) struct Reserved(OwnedSemaphorePermit);

impl<const BYTES: usize> Default for Budget<BYTES> {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(BYTES)))
    }
}

impl<const BYTES: usize> Budget<BYTES> {
    /// Refuses rather than waits, because a request that waits holds its body.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<Reserved> {
        let permit = u32::try_from(bytes).ok().and_then(|bytes| Arc::clone(&self.0).try_acquire_many_owned(bytes).ok());
        permit.map(Reserved).ok_or_else(|| Code::UNAVAILABLE.because("The buffer for records is full."))
    }

    pub(crate) fn used(&self) -> usize {
        BYTES - self.0.available_permits()
    }
}

impl Reserved {
    /// A response's body, which keeps as much of this as it needs until it is sent.
    pub(crate) fn hold(mut self, text: Vec<u8>) -> Bytes {
        struct Held(Vec<u8>, #[expect(dead_code, reason = "only dropped")] Reserved);
        impl AsRef<[u8]> for Held {
            fn as_ref(&self) -> &[u8] {
                &self.0
            }
        }

        drop(self.0.split(self.0.num_permits().saturating_sub(text.capacity())));
        Bytes::from_owner(Held(text, self))
    }
}

/// Runs a limited number of jobs beside the listener's only thread.
pub(crate) struct Workers(Arc<Semaphore>);

impl Workers {
    pub(crate) fn new(threads: usize) -> Self {
        Self(Arc::new(Semaphore::new(threads)))
    }

    pub(crate) async fn run<T: Send + 'static>(&self, job: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
        // The job goes on if its caller disconnects, so it has the permit.
        let permit = Arc::clone(&self.0).acquire_owned().await;
        let (result, _permit) = tokio::task::spawn_blocking(move || (job(), permit))
            .await
            .map_err(|_| Code::INTERNAL.because("The request has failed unexpectedly."))?;
        result
    }
}
