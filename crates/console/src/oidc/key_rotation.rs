//! Lets the brokers fetch the key of a new token before a page depends on it.
//!
//! A provider may sign with a key as soon as it publishes it. Each broker, Kafka's too, rejects the first token with that key,
//! and only then fetches the keys. Its error is the same as for an invalid token.

use std::time::Duration;

use futures_util::future::join_all;
use milena_client::{Admin, ClientBuilder, Target};
use milena_http::StatusCode;
use milena_security::sasl::BearerToken;
use tokio::time::{Instant, sleep_until, timeout};

use crate::error::{PageError, Result};

/// How long a broker may reject a valid token. Milena fetches the keys at most every 10 s, and checks for that every 2 s.
pub(crate) const KEY_FETCH_TIME: Duration = Duration::from_secs(15);
/// The pauses grow, because each rejection is a line in the broker's logs.
const MIN_PAUSE: Duration = Duration::from_millis(500);
const MAX_PAUSE: Duration = Duration::from_secs(3);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Authenticates at each broker until it accepts the token, cannot be reached, or has had the time to fetch the keys.
pub(super) async fn present_to_brokers(client: &ClientBuilder, token: &str) {
    // The session's own client reports all errors.
    let Ok(client) = client.clone().bearer_token(BearerToken::new(token.to_owned())).build() else { return };
    let admin = &client.admin();
    let present = async |target| retry_while_rejected(async || authenticate(admin, target).await).await;

    if present(Target::Any).await.is_ok()
        && let Ok(Ok(cluster)) = timeout(CONNECT_TIMEOUT, client.cluster()).await
    {
        join_all(cluster.brokers().map(|broker| present(Target::Broker(broker.id)))).await;
    }
    client.close(Duration::ZERO).await;
}

async fn authenticate(admin: &Admin, target: Target<'_>) -> Result<()> {
    let admin = admin.detached();
    let connection = timeout(CONNECT_TIMEOUT, Box::pin(admin.client().connection(target))).await;
    admin.client().close(Duration::ZERO).await;

    connection.map_err(|_| PageError::timed_out())??;
    Ok(())
}

async fn retry_while_rejected(attempt: impl AsyncFn() -> Result<()>) -> Result<()> {
    let deadline = Instant::now() + KEY_FETCH_TIME;
    let is_rejection = |error: &PageError| error.status == StatusCode::UNAUTHORIZED && !error.lacks_mechanism();

    let mut pause = MIN_PAUSE;
    loop {
        let outcome = attempt().await;
        if !outcome.as_ref().is_err_and(is_rejection) || Instant::now() >= deadline {
            return outcome;
        }

        sleep_until(deadline.min(Instant::now() + pause)).await;
        pause = MAX_PAUSE.min(pause * 2);
    }
}

#[cfg(test)]
mod tests {
    use milena_client::AuthenticationCause::{NoMechanism, Rejected};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_rejected_token_is_retried_and_only_for_the_time_of_a_fetch() {
        let rejection = |cause, text: &str| {
            PageError::from(milena_client::Error::Authentication { address: "a:1".into(), cause, reason: text.into() })
        };
        for (error, accepted_from, expected) in [
            (rejection(Rejected, "invalid_token"), 0, (true, 0)),
            (rejection(Rejected, "invalid_token"), 12, (true, 12)),
            (rejection(Rejected, "invalid_token"), 16, (false, 15)),
            (rejection(NoMechanism, "the listener has PLAIN"), 1, (false, 0)),
            (PageError::timed_out(), 1, (false, 0)),
        ] {
            let start = Instant::now();
            let seconds = || start.elapsed().as_secs();
            let attempt = async || if seconds() >= accepted_from { Ok(()) } else { Err(error.clone()) };

            let is_accepted = retry_while_rejected(attempt).await.is_ok();
            assert_eq!((is_accepted, seconds()), expected, "{error} until second {accepted_from}");
        }
    }
}
