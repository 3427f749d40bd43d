//! Keeps the keys of an identity provider current. Only [`Jwks::wait`] waits for the provider.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use milena_http_client::{Backoff, HttpError};

use super::endpoint::Endpoint;
use super::fetcher::Fetcher;
use super::keys::{self, Key};
use crate::properties::{Properties, SecurityError, read_file};

pub(super) const URL: &str = "sasl.oauthbearer.jwks.endpoint.url";
/// Kafka has no settings for these two, and uses the defaults of jose4j.
const TIMEOUT: Duration = Duration::from_secs(20);
const MIN_RETRIES: u32 = 3;

pub(in crate::sasl) struct Jwks {
    /// The name that the URL was set with.
    setting: String,
    fetcher: Arc<Fetcher<Arc<[Key]>>>,
    is_file: bool,
    interval: Duration,
    /// The interval after a failure or an unknown key id. It keeps clients from causing many requests.
    short_interval: Duration,
    is_stale: AtomicBool,
}

impl Jwks {
    /// Reads a file, or starts the first fetch.
    pub(super) fn new(properties: &Properties, options: &Properties) -> Result<Self, SecurityError> {
        let endpoint = Endpoint::new(properties, URL, options, TIMEOUT, TIMEOUT)?;
        let millis = |key, default| properties.number(key, default).map(Duration::from_millis);
        let backoff = Backoff {
            initial: millis("sasl.oauthbearer.jwks.endpoint.retry.backoff.ms", 100)?,
            total: millis("sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms", 10_000)?,
            min_retries: MIN_RETRIES,
        };
        let jwks = Self {
            setting: properties.name(URL).to_owned(),
            is_file: matches!(endpoint, Endpoint::File(_)),
            fetcher: Fetcher::new(backoff, Box::new(move || load(&endpoint))),
            interval: millis("sasl.oauthbearer.jwks.endpoint.refresh.ms", 3_600_000)?,
            short_interval: backoff.total,
            is_stale: AtomicBool::new(false),
        };
        jwks.fetch();
        if jwks.is_file {
            jwks.wait(Duration::ZERO)?;
        }
        Ok(jwks)
    }

    /// `None` until the first fetch has succeeded.
    pub(super) fn keys(&self) -> Option<Arc<[Key]>> {
        self.fetcher.state.lock().value.clone()
    }

    /// The number of [`keys`](Self::keys).
    pub(in crate::sasl) fn count(&self) -> Option<usize> {
        self.keys().map(|keys| keys.len())
    }

    /// Brings the next fetch forward.
    pub(super) fn mark_stale(&self) {
        self.is_stale.store(true, Ordering::Relaxed);
    }

    /// Waits for the outcome of the last fetch.
    pub(in crate::sasl) fn wait(&self, limit: Duration) -> Result<(), SecurityError> {
        let mut state = self.fetcher.state.lock();
        self.fetcher.wait(&mut state, limit);
        self.report(state.failure())
    }

    /// Starts a fetch if that is due. Returns the error of the previous one once.
    pub(in crate::sasl) fn refresh(&self) -> Result<(), SecurityError> {
        let mut state = self.fetcher.state.lock();
        if state.is_running {
            return Ok(());
        }
        let error = state.error.take();
        if error.is_some() || self.is_file || state.value.as_ref().is_none_or(|keys| keys.is_empty()) {
            self.mark_stale();
        }
        let elapsed = state.changed_at.elapsed();
        drop(state);
        if elapsed >= self.interval || (elapsed >= self.short_interval && self.is_stale.load(Ordering::Relaxed)) {
            self.fetch();
        }
        self.report(error)
    }

    fn fetch(&self) {
        self.is_stale.store(false, Ordering::Relaxed);
        if self.is_file { self.fetcher.run() } else { self.fetcher.start(&mut self.fetcher.state.lock()) }
    }

    fn report(&self, error: Option<HttpError>) -> Result<(), SecurityError> {
        error.map_or(Ok(()), |error| Err(SecurityError { key: self.setting.clone(), reason: error.reason }))
    }
}

fn load(endpoint: &Endpoint) -> Result<Arc<[Key]>, HttpError> {
    let body = match endpoint {
        Endpoint::File(path) => read_file(path).map_err(HttpError::permanent)?,
        // Unlike a token request, Kafka retries this one after a rejection too.
        Endpoint::Http(provider) => provider.call(&[], None)?.success(&[]).map_err(HttpError::retriable)?,
    };
    keys::parse(&body).map(Arc::from).ok_or_else(|| HttpError::permanent("not a JWKS; use the provider's jwks_uri"))
}
