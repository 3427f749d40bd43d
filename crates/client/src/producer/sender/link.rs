//! The sender's state for one broker: its connection or connection attempt, and its in-flight requests.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use milena_rpc::Throttle;
use tokio::time::Instant;

use crate::client::{Client, Watchdog};
use crate::connection::{Connection, LazyConnection};
use crate::error::Error;
use crate::metadata::Topic;
use crate::producer::batch::SealedBatch;

/// An in-flight Produce request.
pub(super) struct InFlight {
    response: Pin<Box<dyn Future<Output = Result<Bytes, Error>> + Send>>,
    pub(super) version: i16,
    pub(super) sent_at: Instant,
    pub(super) batches: Vec<(Arc<Topic>, SealedBatch)>,
    /// The throttle state of the connection that it was sent on.
    pub(super) throttle: Throttle,
}

#[derive(Default)]
pub(super) struct Link {
    connection: LazyConnection,
    /// Whether [`Event::Closed`] is due.
    closed: bool,
    pub(super) in_flight: VecDeque<InFlight>,
    pub(super) watchdog: Watchdog,
    /// No new attempt to connect before this.
    pub(super) not_before: Option<Instant>,
}

/// An event on a link.
pub(super) enum Event {
    /// The connection attempt succeeded.
    Connected,
    /// The connection attempt failed, or the broker is overdue and has been replaced.
    NotConnected(Error),
    /// The connection was found closed, and a reconnect has started.
    Closed,
    /// The broker is overdue, and keeps its partitions.
    Overdue,
    /// A request got its response or failed.
    Completed(InFlight, Result<Bytes, Error>),
}

impl Link {
    /// Returns the connection if it is open. Otherwise starts a connection attempt.
    pub(super) fn connection(&mut self, client: &Client, broker: i32) -> Option<&Connection> {
        let was_connected = self.connection.is_held();
        self.connection.get(|| {
            self.closed |= was_connected;
            let client = client.clone();
            async move { client.connection_of(client.shared_connections(), broker).await }
        })
    }

    /// Queues a request. Its order on the connection is fixed once its future has been polled.
    pub(super) fn send(
        &mut self,
        response: impl Future<Output = Result<Bytes, Error>> + Send + 'static,
        version: i16,
        batches: Vec<(Arc<Topic>, SealedBatch)>,
        throttle: Throttle,
    ) {
        self.in_flight.push_back(InFlight {
            response: Box::pin(response),
            version,
            sent_at: Instant::now(),
            batches,
            throttle,
        });
    }

    /// The time until which sending is paused, because the broker throttles or connecting has failed.
    pub(super) fn paused_until(&self, now: Instant) -> Option<Instant> {
        match self.connection.open() {
            Some(connection) => connection.throttle().until(now),
            None => self.not_before.filter(|at| *at > now),
        }
    }

    /// Whether a request or a connection attempt is in progress.
    pub(super) fn is_waiting(&self) -> bool {
        !self.in_flight.is_empty() || self.connection.is_connecting()
    }

    /// Polls for the next event.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Event> {
        if std::mem::take(&mut self.closed) {
            return Poll::Ready(Event::Closed);
        }
        if let Poll::Ready(connected) = self.connection.poll(cx) {
            self.watchdog.stop();
            return Poll::Ready(connected.map_or_else(Event::NotConnected, |()| Event::Connected));
        }
        // Poll in order, so that requests reach the connection, and complete, in that order.
        for index in 0..self.in_flight.len() {
            if let Poll::Ready(response) = self.in_flight[index].response.as_mut().poll(cx)
                && let Some(request) = self.in_flight.remove(index)
            {
                self.watchdog.stop();
                return Poll::Ready(Event::Completed(request, response));
            }
        }
        let Err(error) = ready!(self.watchdog.poll(cx)) else { return Poll::Ready(Event::Overdue) };
        // The requests fail in order and with an unknown result, as when a connection is lost.
        self.watchdog.stop();
        self.connection = LazyConnection::default();
        for request in &mut self.in_flight {
            request.response = Box::pin(std::future::ready(Err(error.clone())));
        }
        Poll::Ready(Event::NotConnected(error))
    }
}
