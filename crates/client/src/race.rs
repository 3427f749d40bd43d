//! Staggered attempts, of which the first success wins, as in Happy Eyeballs (RFC 8305).

use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::sleep;

use crate::error::Error;

/// How long a connection attempt runs alone before the next address is tried too.
pub(crate) const CONNECT_DELAY: Duration = Duration::from_millis(250);

/// Starts the attempts in order: the next one when one fails, or `delay` after the previous one. Returns the index and value of
/// the first that succeeds and drops the others, or returns the last error.
pub(crate) async fn first_success<T>(
    attempts: Vec<impl Future<Output = Result<T, Error>>>,
    delay: Duration,
) -> Result<(usize, T), Error> {
    let mut waiting = attempts.into_iter().enumerate();
    let mut running = FuturesUnordered::new();
    let mut last = Error::from(milena_protocol::ErrorCode::BROKER_NOT_AVAILABLE);
    loop {
        if let Some((index, attempt)) = waiting.next() {
            running.push(async move { attempt.await.map(|value| (index, value)) });
        }
        tokio::select! {
            biased;
            ended = running.next() => match ended {
                Some(Ok(winner)) => return Ok(winner),
                Some(Err(error)) => last = error,
                None => return Err(last),
            },
            () = sleep(delay), if waiting.len() > 0 => {}
        }
    }
}
