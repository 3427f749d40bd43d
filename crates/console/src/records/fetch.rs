//! The limits of reading records.

use milena_client::Client;
use milena_http::StatusCode;
use milena_memory::Share;
use milena_operations::batches::{Fault, Needs, ReadError, Reader, Unreadable};
use milena_records::Record;
use tokio::sync::Semaphore;

use crate::error::{PageError, Result};

/// The size of one fetch. A broker exceeds it only for a single larger batch.
pub(crate) const MAX_FETCH_BYTES: usize = 1 << 20;
/// A search has a record as stored, as hex or JSON, and in lower case.
pub(crate) const COPIES: usize = 3;
const HEADER_BYTES: usize = 64;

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

/// Reads the records of a page.
pub(crate) fn reader<'a>(client: &'a Client, memory: &'a Share) -> Reader<'a> {
    Reader { client, memory, needs: Needs { bytes: 0, copies: COPIES, copy_bytes } }
}

pub(crate) fn copy_bytes(Record { key, value, headers, .. }: &Record<'_>) -> usize {
    let parts: usize = [key, value].into_iter().flatten().map(|part| part.len()).sum();
    parts + headers.encoded().len() + HEADER_BYTES * headers.len()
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
