//! A client's token: from a file, or from a provider. All connections share a provider's token.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use milena_http_client::{Backoff, HttpError};

use super::endpoint::Endpoint;
use super::fetcher::{Fetcher, State};
use super::grant::{self, Grant};
use super::{assertion, client_message, extensions};
use crate::properties::{Properties, SecurityError, kafka_class, read_file};
use crate::sasl::TokenError;

const URL: &str = "sasl.oauthbearer.token.endpoint.url";
const RETRIEVER: &str = "sasl.oauthbearer.jwt.retriever.class";
const CONNECT_TIMEOUT: &str = "sasl.login.connect.timeout.ms";
const READ_TIMEOUT: &str = "sasl.login.read.timeout.ms";
const BACKOFF: &str = "sasl.login.retry.backoff.ms";
const MAX_BACKOFF: &str = "sasl.login.retry.backoff.max.ms";
const JWT_BEARER: &str = "oauthbearer.JwtBearerJwtRetriever";
/// Kafka has none, so there a lost connection ends all renewals.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// The time between attempts to replace a token that is still valid.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// How long logins wait for the replacement of a valid token.
const RENEWAL_WAIT: Duration = Duration::from_secs(1);
/// How long a login waits for the first token, which it gets before it connects.
const FIRST_WAIT: Duration = Duration::from_secs(30);
/// How long it waits once its token has expired: less than the default timeout of a connection's setup, which would hide the cause.
/// The request goes on, and serves the next connection.
const LOGIN_WAIT: Duration = Duration::from_secs(7);

/// Whether a login with a token reads the setting.
pub(crate) fn is_token_setting(key: &str) -> bool {
    let own = [URL, RETRIEVER, CONNECT_TIMEOUT, READ_TIMEOUT, BACKOFF, MAX_BACKOFF];
    own.contains(&key) || grant::KEYS.contains(&key) || assertion::KEYS.contains(&key)
}

pub(in crate::sasl) struct TokenSource {
    origin: Origin,
    /// The encoded SASL extensions (KIP-342).
    extensions: String,
}

enum Origin {
    File(String),
    Provider(Arc<Fetcher<Granted>>),
}

struct Granted {
    token: String,
    refresh_at: Instant,
    expires_at: Instant,
}

impl Granted {
    fn new((token, lifetime): (String, Duration), now: Instant) -> Self {
        // Half, so that the renewal of a session gets a new token.
        Self { token, refresh_at: now + lifetime / 2, expires_at: now + lifetime }
    }
}

impl TokenSource {
    pub(in crate::sasl) fn new(
        properties: &Properties,
        options: &BTreeMap<String, String>,
    ) -> Result<Self, SecurityError> {
        let retrievers = [
            "oauthbearer.DefaultJwtRetriever",
            "oauthbearer.FileJwtRetriever",
            "oauthbearer.ClientCredentialsJwtRetriever",
            JWT_BEARER,
        ];
        properties.check_class(RETRIEVER, &retrievers)?;
        let is_jwt_bearer = properties.get(RETRIEVER).and_then(kafka_class) == Some(JWT_BEARER);
        let extensions = extensions(properties, options, "extension_")?;
        let options = options.iter().collect();
        let millis = |key, default| properties.number(key, default).map(Duration::from_millis);
        let timeout = |key| millis(key, 0).map(|timeout| if timeout.is_zero() { DEFAULT_TIMEOUT } else { timeout });
        let origin = match Endpoint::new(properties, URL, &options, timeout(CONNECT_TIMEOUT)?, timeout(READ_TIMEOUT)?)?
        {
            Endpoint::File(_) if is_jwt_bearer => {
                return Err(properties.error(URL, "this grant needs an http: or https: URL"));
            }
            Endpoint::File(path) => Origin::File(path),
            Endpoint::Http(provider) => {
                let grant = Grant::new(properties, &options, is_jwt_bearer)?;
                let backoff =
                    Backoff { initial: millis(BACKOFF, 100)?, total: millis(MAX_BACKOFF, 10_000)?, min_retries: 0 };
                let attempt = move || Ok(Granted::new(grant.request(&provider)?, Instant::now()));
                Origin::Provider(Fetcher::new(backoff, Box::new(attempt)))
            }
        };
        Ok(Self { origin, extensions })
    }

    pub(in crate::sasl) fn needs_first_token(&self) -> bool {
        matches!(&self.origin, Origin::Provider(fetcher) if fetcher.state.lock().value.is_none())
    }

    /// The client's first message. It blocks.
    pub(in crate::sasl) fn message(&self) -> Result<String, TokenError> {
        let token = match &self.origin {
            Origin::File(path) => {
                read_file(path).map(|it| String::from_utf8_lossy(&it).into()).map_err(HttpError::permanent)
            }
            Origin::Provider(fetcher) => current(fetcher),
        };
        let token = token.map_err(|it| TokenError {
            is_retriable: it.is_retriable,
            origin: URL,
            source: io::Error::other(it),
        })?;
        Ok(client_message(token.trim(), &self.extensions))
    }
}

/// The provider's token, which is replaced first when that is due.
fn current(fetcher: &Arc<Fetcher<Granted>>) -> Result<String, HttpError> {
    let mut state = fetcher.state.lock();
    if state.is_due(Instant::now()) {
        fetcher.start(&mut state);
    }
    let limit = match state.value {
        None => FIRST_WAIT,
        Some(_) if state.is_valid(Instant::now()) => RENEWAL_WAIT.saturating_sub(state.changed_at.elapsed()),
        Some(_) => LOGIN_WAIT,
    };
    fetcher.wait(&mut state, limit);
    state.token(Instant::now())
}

impl State<Granted> {
    fn is_valid(&self, now: Instant) -> bool {
        self.value.as_ref().is_some_and(|granted| now < granted.expires_at)
    }

    fn is_due(&self, now: Instant) -> bool {
        let backs_off = self.error.is_some() && now < self.changed_at + RETRY_INTERVAL && self.is_valid(now);
        !backs_off && self.value.as_ref().is_none_or(|granted| granted.refresh_at <= now)
    }

    /// A valid token outlasts a failure. A new one is used even if this machine's clock says that it has expired.
    fn token(&self, now: Instant) -> Result<String, HttpError> {
        match self.failure() {
            Some(error) if !self.is_valid(now) => Err(error),
            _ => Ok(self.value.as_ref().expect("a fetch has succeeded").token.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    fn granted(token: &str, now: Instant) -> Granted {
        Granted::new((token.to_owned(), Duration::from_secs(1000)), now)
    }

    #[test]
    fn a_valid_token_outlasts_a_failure_of_the_provider() {
        let start = Instant::now();
        let mut state = State { value: None, error: None, is_running: false, changed_at: start };
        for (seconds, offered, expected) in [
            (0, Some("a"), Some("a")),
            (499, Some("b"), Some("a")),
            (500, None, Some("a")),
            (501, Some("b"), Some("a")),
            (600, Some("b"), Some("b")),
            (1599, None, Some("b")),
            (1600, None, None),
        ] {
            let now = start + Duration::from_secs(seconds);
            if state.is_due(now) {
                state.end(offered.map(|token| granted(token, now)).ok_or(HttpError::retriable("down")), now);
            }
            assert_eq!(state.token(now).ok().as_deref(), expected, "{seconds}");
        }
    }

    #[test]
    fn a_valid_token_is_used_while_the_provider_hangs() {
        milena_testkit::wait::arm_watchdog();

        static RELEASE: Barrier = Barrier::new(2);
        let attempt = || {
            RELEASE.wait();
            Ok(granted("b", Instant::now()))
        };
        let fetcher = Fetcher::new(Backoff::default(), Box::new(attempt));
        fetcher.state.lock().value = Some(Granted { refresh_at: Instant::now(), ..granted("a", Instant::now()) });
        assert_eq!(current(&fetcher).unwrap(), "a");
        RELEASE.wait();
        fetcher.wait(&mut fetcher.state.lock(), Duration::MAX);
        assert_eq!(current(&fetcher).unwrap(), "b");
    }
}
