//! The limits of reading records.

use milena_http::StatusCode;
use milena_operations::batches::{Fault, ReadError, Unreadable};
use tokio::sync::Semaphore;

use crate::error::{PageError, Result};

/// The size of one fetch. A broker exceeds it only for a single larger batch.
pub(crate) const MAX_FETCH_BYTES: usize = 1 << 20;

/// Bounds the threads that decode records, over all visitors.
static DECODERS: Semaphore = Semaphore::const_new(2);

impl From<Unreadable> for PageError {
    fn from(error: Unreadable) -> Self {
        let status = match error.fault {
            Fault::Damaged | Fault::TooLarge => StatusCode::INTERNAL_SERVER_ERROR,
            Fault::Busy => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, error)
    }
}

impl From<ReadError> for PageError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Client(error) => error.into(),
            ReadError::Memory(error) => error.into(),
        }
    }
}

/// Runs work that decompresses, waits for a schema registry or reads files, without blocking the HTTP thread.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let permit = DECODERS.acquire().await;
    let (sender, receiver) = tokio::sync::oneshot::channel();
    // Boxed, so that tokio's task code is compiled once.
    let job: Box<dyn FnOnce() + Send> = Box::new(move || drop((sender.send(work()), permit)));
    tokio::task::spawn_blocking(job);
    receiver.await.map_err(|_| PageError::internal("Decoding failed unexpectedly."))?
}
