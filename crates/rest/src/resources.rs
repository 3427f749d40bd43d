//! The memory and the threads that all requests share.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use milena_http::Body;
use milena_memory::{Lease, Share};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::Metrics;
use crate::error::{Code, Result};

/// A request that waits holds its body, and must still be sent in time.
const MAX_WAIT: Duration = Duration::from_secs(2);
const FULL: &str = "The memory for records is full.";

/// The memory for the records of one request, and for the response about them.
pub(crate) struct Reserved {
    lease: Lease,
    metrics: Arc<Metrics>,
}

impl Reserved {
    /// Waits briefly for `bytes`, or for as many as are sure to become free.
    pub(crate) async fn wait(memory: &Share, bytes: usize, metrics: &Arc<Metrics>) -> Result<Self> {
        // The logins of the proxy and of the console may have an eighth each.
        let bytes = bytes.min(memory.limit() / 4 * 3);
        let lease = match memory.try_take(bytes) {
            Ok(lease) => Some(lease),
            Err(_) => Box::pin(timeout(MAX_WAIT, memory.take(bytes))).await.ok().and_then(|lease| lease.ok()),
        };
        let lease = lease.ok_or_else(|| Code::UNAVAILABLE.because(FULL))?;

        metrics.buffer_bytes.fetch_add(bytes, Relaxed);
        Ok(Self { lease, metrics: Arc::clone(metrics) })
    }

    /// Ensures at least `bytes`. It does not wait, because that could deadlock with a part in hand.
    pub(crate) fn grow(&mut self, bytes: usize) -> Result<()> {
        let before = self.lease.bytes();
        if bytes <= before {
            return Ok(());
        }

        let most = self.lease.share().limit() / 8 * 7;
        if bytes > most {
            return Err(Code::TOO_LARGE.because(format!(
                "The records need more than {most} bytes of memory, which is the most for a request under the node's \
                 memory limit. Send a smaller body: it counts twice."
            )));
        }
        self.lease.try_resize(bytes).map_err(|_| Code::UNAVAILABLE.because(FULL))?;
        self.metrics.buffer_bytes.fetch_add(bytes - before, Relaxed);
        Ok(())
    }

    /// Keeps at most `bytes`.
    pub(crate) fn shrink(&mut self, bytes: usize) {
        let freed = self.lease.bytes().saturating_sub(bytes);
        self.lease.resize(self.lease.bytes() - freed);
        self.metrics.buffer_bytes.fetch_sub(freed, Relaxed);
    }

    /// A response's body, which keeps as much of this as it needs until it is sent.
    pub(crate) fn hold(mut self, text: Vec<u8>) -> Body {
        self.shrink(text.capacity());
        Body::Held(milena_http::hold(text, self))
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        self.metrics.buffer_bytes.fetch_sub(self.lease.bytes(), Relaxed);
    }
}

/// Runs a limited number of jobs beside the listener's only thread.
pub(crate) struct Workers(Arc<Semaphore>);

impl Workers {
    pub(crate) fn new(threads: usize) -> Self {
        Self(Arc::new(Semaphore::new(threads)))
    }

    pub(crate) async fn run<T: Send + 'static>(&self, job: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
        // The job goes on if its caller disconnects, so it has the permit.
        let permit = Arc::clone(&self.0).acquire_owned().await;
        let (result, _permit) = tokio::task::spawn_blocking(move || (job(), permit))
            .await
            .map_err(|_| Code::INTERNAL.because("The request has failed unexpectedly."))?;
        result
    }
}

#[cfg(test)]
mod tests {
    use milena_memory::{Budget, Use};

    use super::*;
    use crate::body::parse;
    use crate::format::Format;

    #[tokio::test(start_paused = true)]
    async fn records_get_413_if_they_never_fit_and_503_if_they_do_not_fit_now() {
        let memory = Budget::new(Some(256 << 20)).share(Use::HttpWrites).clone();
        let accept = async |record: &str, count| {
            let body = format!(r#"{{"records":[{}]}}"#, vec![record; count].join(","));
            let mut reserved = Reserved::wait(&memory, body.len(), &Arc::default()).await?;
            parse(body.as_bytes(), "", Format::Json, &mut |bytes| reserved.grow(bytes)).map(|_| reserved)
        };
        let code = |result: Result<Reserved>| result.err().map(|error| error.code);
        let line = format!(r#"{{"value":"{}"}}"#, "x".repeat(165));
        let headers = format!(r#"{{"headers":[{}]}}"#, vec![r#"{"key":""}"#; 1000].join(","));

        let first = accept(&line, 20_000).await.unwrap();
        assert_eq!(code(accept(&line, 20_000).await), Some(Code::UNAVAILABLE));
        drop(first);
        assert_eq!(code(accept(&headers, 200).await), Some(Code::TOO_LARGE));
        assert_eq!(memory.used(), 0);
    }
}
