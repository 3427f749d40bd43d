//! Keeps a user's access token valid. One task owns the refresh token, so concurrent pages never use a rotated one twice.

use std::sync::{Arc, Weak};
use std::time::Duration;

use milena_client::ClientBuilder;
use milena_http::StatusCode;
use milena_security::sasl::BearerToken;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::key_rotation::present_to_brokers;
use super::provider::OidcProvider;
use super::tokens::Tokens;
use crate::error::{PageError, Result};

const MIN_INTERVAL: Duration = Duration::from_secs(1);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// A user's access token, which is refreshed until this is dropped.
pub(crate) struct Grant {
    pub(crate) token: BearerToken,
    pub(crate) display_name: Option<String>,
    id_token: Mutex<Option<String>>,
    expires: Mutex<Instant>,
    has_logged_out: watch::Sender<bool>,
}

impl Grant {
    /// `client` reaches the brokers, which get each token before it is used.
    pub(crate) async fn start(provider: Arc<OidcProvider>, client: ClientBuilder, tokens: Tokens) -> Arc<Self> {
        if tokens.is_jwt() {
            present_to_brokers(&client, &tokens.access).await;
        }

        let grant = Self::new(&tokens);
        let weak = Arc::downgrade(&grant);
        let mut has_logged_out = grant.has_logged_out.subscribe();
        tokio::task::spawn_local(async move {
            let user = tokens.user.clone();
            let scope = tokens.scope.clone();
            let warn = |error: &PageError| (provider.warn)(&format!("cannot refresh the token of {user:?}: {error}"));
            let refresh = async |token| {
                let new = Arc::clone(&provider).refresh(token, scope.clone()).await.inspect_err(warn)?;

                // Pages use the previous token meanwhile, so it must not expire.
                let time_left = weak.upgrade().map(|grant| *grant.expires.lock() - Instant::now());
                _ = timeout(time_left.unwrap_or_default() / 2, present_to_brokers(&client, &new.access)).await;
                Ok(new)
            };

            let last = keep_valid(&weak, &mut has_logged_out, tokens, refresh).await;
            // Not after a timeout, because some providers also revoke the tokens of the user's newer sessions.
            if let Some(token) = last.filter(|_| *has_logged_out.borrow())
                && let Err(error) = provider.revoke(token).await
            {
                tracing::debug!(%error, "console token not revoked");
            }
        });
        grant
    }

    fn new(tokens: &Tokens) -> Arc<Self> {
        Arc::new(Self {
            token: BearerToken::new(tokens.access.clone()),
            display_name: tokens.display_name(),
            id_token: Mutex::new(tokens.id.clone()),
            expires: Mutex::new(tokens.expires),
            has_logged_out: watch::Sender::new(false),
        })
    }

    pub(crate) fn has_ended(&self) -> bool {
        *self.expires.lock() <= Instant::now()
    }

    /// The latest one. A refresh need not return any.
    pub(crate) fn id_token(&self) -> Option<String> {
        self.id_token.lock().clone()
    }

    pub(crate) fn revoke_when_dropped(&self) {
        self.has_logged_out.send_replace(true);
    }
}

/// Returns the last refresh token once the grant is dropped, or `None` if it cannot be refreshed.
async fn keep_valid(
    grant: &Weak<Grant>,
    changes: &mut watch::Receiver<bool>,
    mut tokens: Tokens,
    refresh: impl AsyncFn(String) -> Result<Tokens>,
) -> Option<String> {
    let mut token = tokens.refresh.take()?;
    let mut max_pause = Duration::MAX;
    loop {
        // Half, so that a connection has the new token when it authenticates again (KIP-368).
        let pause = ((tokens.expires - Instant::now()) / 2).clamp(MIN_INTERVAL, max_pause);
        let dropped = async { while changes.changed().await.is_ok() {} };
        if timeout(pause, dropped).await.is_ok() {
            return Some(token);
        }
        let grant = grant.upgrade().filter(|grant| !grant.has_ended())?;
        match refresh(token.clone()).await {
            Ok(new) if new.user == tokens.user && !grant.has_ended() => {
                tokens = new;
                token = tokens.refresh.take().unwrap_or(token);
                grant.token.set(tokens.access.clone());
                *grant.expires.lock() = tokens.expires;
                if tokens.id.is_some() {
                    *grant.id_token.lock() = tokens.id.take();
                }
                max_pause = Duration::MAX;
            }
            Err(error) if error.status != StatusCode::UNAUTHORIZED => max_pause = MAX_RETRY_INTERVAL,
            _ => {
                *grant.expires.lock() = Instant::now();
                return None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    fn tokens(user: &str, access: &str, refresh: Option<&str>) -> Tokens {
        let expires = Instant::now() + Duration::from_secs(100);
        Tokens {
            access: access.into(),
            refresh: refresh.map(Into::into),
            id: None,
            scope: None,
            expires,
            user: user.into(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_grant_lasts_while_the_provider_refreshes_it() {
        // The responses; the second and the token of each request; the last access token and its end.
        for (responses, requests, access, end) in [
            ("rejected", "50:a", "first", 50),
            ("b same c rejected", "50:a 100:b 150:b 200:c", "c", 200),
            ("down b rejected", "50:a 60:a 110:b", "b", 110),
            ("stranger", "50:a", "first", 50),
            ("down", "50:a 60:a 70:a 80:a 90:a 95:a 97:a 98:a 99:a", "first", 100),
        ] {
            let start = Instant::now();
            let first = tokens("alice", "first", Some("a"));
            let grant = Grant::new(&first);
            let seen = RefCell::new(Vec::new());
            let refresh = async |token: String| {
                let response = responses.split(' ').nth(seen.borrow().len()).unwrap_or("down");
                seen.borrow_mut().push(format!("{}:{token}", start.elapsed().as_secs()));
                match response {
                    "down" => Err(PageError::timed_out()),
                    "rejected" => Err(PageError::new(StatusCode::UNAUTHORIZED, "")),
                    "stranger" => Ok(tokens("bob", response, None)),
                    _ => Ok(tokens("alice", response, Some(response).filter(|it| *it != "same"))),
                }
            };
            keep_valid(&Arc::downgrade(&grant), &mut grant.has_logged_out.subscribe(), first, refresh).await;
            assert_eq!(seen.borrow().join(" "), requests);
            assert_eq!((&*grant.token.get(), (*grant.expires.lock() - start).as_secs()), (access, end), "{responses}");
            assert!(grant.has_ended());
        }
    }
}
