//! Retries for commands, which have no later round.

use std::io;
use std::time::Duration;

use tokio::time::Instant;

const MIN_BACKOFF: Duration = Duration::from_millis(250);

/// Repeats a request for `patience` while the store is busy or down. Its argument is true in the last attempt.
pub async fn retry<T>(patience: Duration, request: impl AsyncFn(bool) -> io::Result<T>) -> io::Result<T> {
    use io::ErrorKind::{NotConnected, Other, ResourceBusy, TimedOut};
    let mut waited = Duration::ZERO;
    let mut first_failure = None::<Instant>;
    loop {
        let is_last = waited >= patience;
        match request(is_last).await {
            Err(error) if !is_last && matches!(error.kind(), NotConnected | Other | ResourceBusy | TimedOut) => {}
            result => return result,
        }
        let since = first_failure.get_or_insert_with(Instant::now);
        tokio::time::sleep((waited / 4).max(MIN_BACKOFF)).await;
        waited = since.elapsed();
    }
}
