//! One request and its retries: routing, version selection and timeouts.

mod attempts;

use std::borrow::Borrow;
use std::ops::RangeBounds;
use std::time::Duration;

use milena_protocol::Request;
use tokio::time::{Instant, sleep};

use self::attempts::{Attempts, Failure, Options};
use crate::client::{Client, Role};
use crate::connection::Reply;
use crate::coordinators::CoordinatorKind;
use crate::downgrade::Downgrade;
use crate::error::Error;
use crate::topic_partition::TopicPartition;

/// The node to send a request to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Target<'a> {
    /// Any broker.
    Any,
    /// The controller, or a broker that forwards to it.
    Controller,
    /// The broker with this id.
    Broker(i32),
    /// The leader of a topic's partition.
    Leader(&'a str, i32),
    /// The coordinator of a group, of a transactional id or of a share group's partition.
    Coordinator(CoordinatorKind, &'a str),
}

impl Target<'_> {
    pub(crate) fn role(self) -> Role {
        match self {
            Self::Any | Self::Controller => Role::Controller,
            Self::Broker(_) => Role::Member,
            Self::Leader(topic, partition) => Role::LeaderOfAll(vec![TopicPartition::new(topic, partition)]),
            Self::Coordinator(kind, key) => Role::Coordinator(kind, key.to_owned()),
        }
    }
}

/// A request that has not been sent yet; see [`Client::call`]. Dropping the response future cancels the call.
#[derive(Debug)]
#[must_use = "nothing is sent before `read` or `reply`"]
pub struct Call<'a, R> {
    request: &'a R,
    options: Options<'a>,
}

/// A call whose request is rewritten for older brokers. As a field of [`Call`], the function would make that invariant in `R`.
#[must_use = "nothing is sent before `read`"]
pub(crate) struct DowngradingCall<'a, R> {
    call: Call<'a, R>,
    downgrade: Downgrade<R>,
}

impl<R: Request> DowngradingCall<'_, R> {
    /// As [`Call::read`].
    pub(crate) async fn read<T>(
        self,
        mut read: impl for<'r> FnMut(R::Response<'r>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.call.run(self.downgrade, |reply| read(reply.decode()?)).await
    }
}

/// A downgrade that never rewrites the request. It returns a reference so that the call's future does not need `R:
/// Send`.
fn unchanged<'a, R>(_: &R, _: i16) -> Option<&'a R> {
    None
}

impl<'a, R: Request> Call<'a, R> {
    pub(crate) fn new(client: &'a Client, target: Target<'a>, request: &'a R) -> Self {
        let config = client.config();
        let options = Options {
            client,
            target,
            versions: 0..=i16::MAX,
            within: client.api_timeout(),
            request_timeout: config.request_timeout,
            once: false,
            max_response: None,
            led: Vec::new(),
        };
        Self { request, options }
    }

    /// Restricts the API versions, for a request whose content needs particular ones.
    pub fn versions(mut self, versions: impl RangeBounds<i16>) -> Self {
        use std::ops::Bound::{Excluded, Included, Unbounded};
        let first = match versions.start_bound() {
            Included(first) => *first,
            Excluded(before) => before.saturating_add(1),
            Unbounded => 0,
        };
        let last = match versions.end_bound() {
            Included(last) => *last,
            Excluded(after) => after.saturating_sub(1),
            Unbounded => i16::MAX,
        };
        self.options.versions = first..=last;
        self
    }

    /// Sets the timeout for all attempts together, overriding `default.api.timeout.ms`.
    pub fn within(mut self, time: Duration) -> Self {
        self.options.within = time;
        self
    }

    /// Sets the timeout for one attempt, overriding `request.timeout.ms`. Use it for requests that wait on the broker.
    pub fn request_timeout(mut self, time: Duration) -> Self {
        self.options.request_timeout = time;
        self
    }

    /// Fails at a larger response, before that is read. The connection keeps no buffer of a large response.
    #[doc(hidden)]
    pub fn max_response(mut self, bytes: usize) -> Self {
        self.options.max_response = Some(bytes);
        self
    }

    /// Disables retries.
    pub fn once(mut self) -> Self {
        self.options.once = true;
        self
    }

    /// Makes one attempt at a broker that the caller chose as the leader of these partitions.
    pub(crate) fn once_at_leader_of<'p>(mut self, partitions: impl Iterator<Item = &'p TopicPartition>) -> Self {
        self.options.led = partitions.cloned().collect();
        self.once()
    }

    /// Rewrites the request for older versions that cannot encode it.
    pub(crate) fn downgrade(self, downgrade: Downgrade<R>) -> DowngradingCall<'a, R> {
        DowngradingCall { call: self, downgrade }
    }

    /// Returns the undecoded response. Only routing and transport errors are retried, not error codes in the response.
    ///
    /// # Errors
    /// The last attempt's error, wrapped in [`Error::Timeout`] if the call timed out.
    pub async fn reply(self) -> Result<Reply<R>, Error> {
        self.run(unchanged, Ok).await
    }

    /// Decodes the response and maps it with `read`. If `read` returns a retriable error, the request is retried. So
    /// `read` should return an error that affects only part of the response, such as one topic of many, inside its `Ok`
    /// value.
    ///
    /// # Errors
    /// The last attempt's error, wrapped in [`Error::Timeout`] if the call timed out.
    pub async fn read<T>(self, mut read: impl for<'r> FnMut(R::Response<'r>) -> Result<T, Error>) -> Result<T, Error> {
        self.run(unchanged, |reply| read(reply.decode()?)).await
    }

    /// As [`read`](Self::read), for a result that keeps a part of the response's frame.
    ///
    /// # Errors
    /// As for `read`.
    #[doc(hidden)]
    pub async fn read_reply<T>(self, read: impl FnMut(Reply<R>) -> Result<T, Error>) -> Result<T, Error> {
        self.run(unchanged, read).await
    }

    async fn run<T>(
        self,
        downgrade: Downgrade<R, impl Borrow<R>>,
        mut read: impl FnMut(Reply<R>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut attempts = Attempts::new(R::KEY, self.options);
        loop {
            let failure = match attempt(&attempts, self.request, downgrade).await {
                Ok(reply) => match attempts.span.in_scope(|| read(reply)) {
                    Ok(value) => return Ok(value),
                    Err(error) => Failure::Error(error),
                },
                Err(failure) => failure,
            };
            attempts.back_off(failure).await?;
        }
    }
}

async fn attempt<R: Request>(
    attempts: &Attempts<'_>,
    request: &R,
    downgrade: Downgrade<R, impl Borrow<R>>,
) -> Result<Reply<R>, Failure> {
    let route = attempts.connect().await?;
    let version = route.version;
    let throttle = route.connection.throttle().clone();
    let (frame, correlation) = {
        let older = downgrade(request, version);
        route.connection.encode(older.as_ref().map_or(request, Borrow::borrow), version).map_err(Failure::Error)?
    };
    Ok(Reply::new(attempts.exchange(route, frame, correlation).await?, version, throttle))
}

impl Client {
    /// Retries `operation` until it succeeds, fails with a non-retriable error or times out.
    pub(crate) async fn with_retries<T, F: Future<Output = Result<T, Error>>>(
        &self,
        what: &str,
        within: Duration,
        mut operation: impl FnMut() -> F,
    ) -> Result<T, Error> {
        let deadline = Instant::now() + within;
        for failures in 1.. {
            let error = match operation().await {
                Err(error) if error.is_retriable() => error,
                other => return other,
            };
            let backoff = self.retry_delay(failures);
            if Instant::now() + backoff >= deadline {
                return Err(Error::timeout(what, within, Some(error)));
            }
            sleep(backoff).await;
        }
        unreachable!("the loop only exits by returning")
    }
}
