//! The consumer's state for one broker: a dedicated connection, its fetch session, and the fetch in flight. The
//! connection is dedicated so that no other request waits behind a fetch.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::time::Instant;

use super::session::Session;
use crate::client::{Client, Watchdog};
use crate::connection::{Connection, LazyConnection};
use crate::connections::Connections;
use crate::error::Error;

/// A boxed future for a pending operation.
pub(super) type Waiting<T> = Pin<Box<dyn Future<Output = T> + Send>>;

#[derive(Default)]
pub(super) struct Link {
    connection: LazyConnection,
    in_flight: Option<(Waiting<Result<Bytes, Error>>, i16)>,
    pub(super) watchdog: Watchdog,
    pub(super) session: Session,
    /// The end of a throttle or retry backoff.
    pub(super) not_before: Option<Instant>,
    pub(super) failures: u32,
}

/// The result of a connection attempt or a fetch.
pub(super) enum Event {
    Connected,
    NotConnected(Error),
    /// A fetch response, and the version of its request.
    Completed(Result<Bytes, Error>, i16),
    /// The broker is overdue, and keeps its partitions.
    Overdue,
    /// The broker is overdue and has been replaced. The link has dropped its connection and its fetch.
    Abandoned(Error),
}

impl Link {
    /// Whether a fetch or a connection attempt can start now.
    pub(super) fn is_idle(&self, now: Instant) -> bool {
        self.in_flight.is_none() && !self.connection.is_connecting() && self.not_before.is_none_or(|until| until <= now)
    }

    /// Returns the connection if it is open, or else starts connecting.
    pub(super) fn connection(&mut self, client: &Client, own: &Connections, broker: i32) -> Option<Connection> {
        let connect = || {
            let client = client.clone();
            let own = own.clone();
            async move { client.connection_of(&own, broker).await }
        };
        self.connection.get(connect).cloned()
    }

    /// The open connection.
    pub(super) fn open(&self) -> Option<&Connection> {
        self.connection.open()
    }

    pub(super) fn send(&mut self, response: impl Future<Output = Result<Bytes, Error>> + Send + 'static, version: i16) {
        self.in_flight = Some((Box::pin(response), version));
    }

    /// Polls for the next event.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Event> {
        if let Poll::Ready(connected) = self.connection.poll(cx) {
            self.watchdog.stop();
            return Poll::Ready(connected.map_or_else(Event::NotConnected, |()| Event::Connected));
        }
        if let Some((response, version)) = &mut self.in_flight
            && let Poll::Ready(response) = response.as_mut().poll(cx)
        {
            let version = *version;
            self.in_flight = None;
            self.watchdog.stop();
            return Poll::Ready(Event::Completed(response, version));
        }
        let Err(error) = ready!(self.watchdog.poll(cx)) else { return Poll::Ready(Event::Overdue) };
        self.watchdog.stop();
        self.connection = LazyConnection::default();
        self.in_flight = None;
        Poll::Ready(Event::Abandoned(error))
    }
}
