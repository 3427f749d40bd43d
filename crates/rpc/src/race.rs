//! Staggered attempts, of which the first success wins, as in Happy Eyeballs (RFC 8305).

use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use milena_protocol::ErrorCode;
use tokio::time::sleep;

/// How long a connection attempt runs alone before the next address is tried too.
pub const CONNECT_DELAY: Duration = Duration::from_millis(250);

/// Starts the attempts in order: the next one when one fails, or `delay` after the previous one. Returns the index and value of
/// the first that succeeds and drops the others.
///
/// # Errors
/// The last error, or `BROKER_NOT_AVAILABLE` if there are no attempts.
pub async fn first_success<T, E: From<ErrorCode>>(
    attempts: Vec<impl Future<Output = Result<T, E>>>,
    delay: Duration,
) -> Result<(usize, T), E> {
    let mut waiting = attempts.into_iter().enumerate();
    let mut running = FuturesUnordered::new();
    let mut last = E::from(ErrorCode::BROKER_NOT_AVAILABLE);
    loop {
        if let Some((index, attempt)) = waiting.next() {
            running.push(async move { attempt.await.map(|value| (index, value)) });
        }
        tokio::select! {
            biased;
            result = running.next() => match result {
                Some(Ok(winner)) => return Ok(winner),
                Some(Err(error)) => last = error,
                None => return Err(last),
            },
            () = sleep(delay), if waiting.len() > 0 => {}
        }
    }
}
