//! The request log (`kafka.request.logger`): one DEBUG line for each request. While it is off, a request costs one check
//! of the level and carries a `None`.

use std::collections::BTreeMap;
use std::sync::Arc;

use milena_protocol::{ApiKey, ErrorCode};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::session::Session;

type ForEachCode<'a> = dyn Fn(&mut dyn FnMut(i16)) + 'a;

/// A request in progress. Its line is written when the last reference is dropped, so every request gets exactly one,
/// whether its response is immediate, deferred or never sent.
#[derive(Debug)]
pub struct LoggedRequest {
    key: ApiKey,
    version: i16,
    correlation_id: i32,
    client_id: Option<String>,
    session: Arc<Session>,
    bytes: usize,
    received: Instant,
    /// How often each error occurs in the response; `None` until there is a response.
    errors: Mutex<Option<BTreeMap<i16, usize>>>,
}

/// Whether requests are logged.
#[inline]
pub fn is_enabled() -> bool {
    tracing::enabled!(tracing::Level::DEBUG)
}

impl LoggedRequest {
    /// Starts the clock for a request of `bytes` bytes.
    #[cold]
    pub(crate) fn begin(
        (key, version): (ApiKey, i16),
        correlation_id: i32,
        client_id: Option<&str>,
        bytes: usize,
        session: &Arc<Session>,
    ) -> Arc<Self> {
        Arc::new(Self {
            key,
            version,
            correlation_id,
            client_id: client_id.map(str::to_owned),
            session: Arc::clone(session),
            bytes,
            received: Instant::now(),
            errors: Mutex::new(None),
        })
    }

    /// Records the response, whose error codes `for_each_code` passes to its argument. A later call replaces the result.
    #[cold]
    pub fn responded(&self, for_each_code: &ForEachCode<'_>) {
        let mut errors = BTreeMap::new();
        for_each_code(&mut |code| *errors.entry(code).or_default() += 1);
        errors.remove(&ErrorCode::NONE.0);
        *self.errors.lock() = Some(errors);
    }
}

impl Drop for LoggedRequest {
    fn drop(&mut self) {
        let counted = |(code, count)| match count {
            1 => ErrorCode(code).name().to_owned(),
            _ => format!("{}*{count}", ErrorCode(code).name()),
        };
        let error = match self.errors.get_mut().take() {
            None => "NO_RESPONSE".to_owned(),
            Some(errors) if errors.is_empty() => "NONE".to_owned(),
            Some(errors) => errors.into_iter().map(counted).collect::<Vec<_>>().join(","),
        };
        tracing::debug!(
            api = %self.key.name(),
            version = self.version,
            correlation_id = self.correlation_id,
            client_id = self.client_id.as_deref(),
            peer = %self.session.peer.remote,
            listener = %self.session.peer.listener,
            bytes = self.bytes,
            time_ms = format_args!("{:.3}", self.received.elapsed().as_secs_f64() * 1e3),
            %error,
            "request completed"
        );
    }
}
