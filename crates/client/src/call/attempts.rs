//! The steps of a call that do not depend on the type of its request. They are boxed, because the body of an `async fn`
//! is compiled again in every crate that awaits it.

use std::ops::RangeInclusive;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use milena_protocol::ApiKey;
use milena_rpc::RequestFrame;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::{Instrument, Span};

use super::Target;
use crate::client::{Client, Role};
use crate::connection::Connection;
use crate::connections::Node;
use crate::error::Error;
use crate::metadata::Broker;
use crate::topic_partition::TopicPartition;

type Step<'a, T, E> = Pin<Box<dyn Future<Output = Result<T, E>> + Send + Sync + 'a>>;

/// A call without its request.
#[derive(Debug)]
pub(super) struct Options<'a> {
    pub(super) client: &'a Client,
    pub(super) target: Target<'a>,
    pub(super) versions: RangeInclusive<i16>,
    pub(super) within: Duration,
    pub(super) request_timeout: Duration,
    pub(super) once: bool,
    pub(super) max_response: Option<usize>,
    /// The partitions whose leader the target is, if it does not say so itself.
    pub(super) led: Vec<TopicPartition>,
}

/// The state of a running call.
pub(super) struct Attempts<'a> {
    key: ApiKey,
    options: Options<'a>,
    pub(super) span: Span,
    deadline: Instant,
    failures: u32,
    last_error: Option<Error>,
}

/// The destination of one attempt.
pub(super) struct Route {
    /// `None` if any broker will do.
    broker: Option<Arc<Broker>>,
    pub(super) connection: Connection,
    pub(super) version: i16,
}

/// Why an attempt failed.
pub(super) enum Failure {
    Error(Error),
    /// The whole call has timed out.
    Deadline,
}

impl<'a> Attempts<'a> {
    pub(super) fn new(key: ApiKey, options: Options<'a>) -> Self {
        let span = tracing::debug_span!("call", api = key.name(), target = ?options.target);
        let deadline = Instant::now() + options.within;
        Self { key, options, span, deadline, failures: 0, last_error: None }
    }

    /// Connects to the target, selects the version, and waits until the connection is not throttled.
    pub(super) fn connect(&self) -> Step<'_, Route, Failure> {
        let client = self.options.client;
        self.until_deadline(async move {
            let broker = match client.cached_route(self.options.target).filter(|_| self.options.once) {
                None => client.route(self.options.target).await?,
                cached => cached,
            };
            let connect = async {
                let connection = match &broker {
                    Some(broker) => client.connection_to(broker).await?,
                    None => client.any().await?,
                };
                let version = connection.versions().highest(self.key, &self.options.versions)?;
                connection.throttle().wait().await;
                Ok(Route { broker: broker.clone(), connection, version })
            };
            self.unless_replaced(broker.as_ref().map(|broker| Node::Broker(broker.id)), connect).await
        })
    }

    /// Sends a request frame, and returns the response frame.
    pub(super) fn exchange(&self, route: Route, frame: RequestFrame, correlation: i32) -> Step<'_, Bytes, Failure> {
        let frame = RequestFrame { max_response: self.options.max_response, ..frame };
        let broker = route.broker.as_ref().map(|broker| broker.id);
        let exchange = self.until_deadline(async move {
            let node = broker.map(Node::Broker).or_else(|| self.options.client.node_of(&route.connection));
            let response = route.connection.exchange_frame(frame, correlation, self.options.request_timeout, true);
            self.unless_replaced(node, response).await
        });
        Box::pin(exchange.inspect(move |result| {
            if let (Err(Failure::Deadline), Some(broker)) = (result, broker) {
                self.options.client.on_abandoned_request(broker);
            }
        }))
    }

    /// Waits until the next attempt is due, or returns the call's error if there is none.
    pub(super) fn back_off(&mut self, failure: Failure) -> Step<'_, (), Error> {
        Box::pin(async move {
            let delay = self.retry_delay(failure)?;
            sleep(delay).await;
            Ok(())
        })
    }

    fn retry_delay(&mut self, failure: Failure) -> Result<Duration, Error> {
        let _entered = self.span.enter();
        let Options { client, target, within, once, max_response, .. } = self.options;
        let is_oversized = |error: &Error| max_response.is_some_and(|max| error.oversized_response() > Some(max));
        let error = match failure {
            Failure::Error(error) if error.is_retriable() && !is_oversized(&error) => error,
            Failure::Error(error) => return Err(error),
            Failure::Deadline => {
                let error = Error::timeout(self.key.name(), within, self.last_error.take());
                client.handle_error(target, &error);
                return Err(error);
            }
        };
        client.handle_error(target, &error);
        if once {
            return Err(error);
        }
        self.failures += 1;
        let delay = client.retry_delay(if error.awaits_transaction() { 1 } else { self.failures });
        tracing::debug!(api = self.key.name(), %error, failures = self.failures, "retrying");
        if Instant::now() + delay >= self.deadline {
            return Err(Error::timeout(self.key.name(), within, Some(error)));
        }
        self.last_error = Some(error);
        Ok(delay)
    }

    fn until_deadline<'s, T>(
        &'s self,
        step: impl Future<Output = Result<T, Error>> + Send + Sync + 's,
    ) -> Step<'s, T, Failure> {
        let step = timeout_at(self.deadline, step).instrument(self.span.clone());
        Box::pin(step.map(|result| result.map_err(|_| Failure::Deadline)?.map_err(Failure::Error)))
    }

    async fn unless_replaced<T>(
        &self,
        node: Option<Node>,
        step: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let Options { client, target, led, .. } = &self.options;
        let role = || if led.is_empty() { target.role() } else { Role::LeaderOfAll(led.clone()) };
        match node {
            Some(node) => client.unless_replaced(node, role, Duration::ZERO, step).await,
            None => step.await,
        }
    }
}
