//! [`Client::unless_replaced`] for the producer and the consumer. It uses their clock readings and their timer, so that a
//! Produce or Fetch request needs neither of its own.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::Instant;

use super::Client;
use super::overdue::{OVERDUE, Role, check_interval};
use crate::abort_on_drop::AbortOnDrop;
use crate::connections::Node;
use crate::error::Error;

/// Watches the wait for one broker.
#[derive(Debug, Default)]
pub(crate) struct Watchdog {
    next_check: Option<Instant>,
    first_check: Option<Instant>,
    check: Option<AbortOnDrop<()>>,
}

impl Watchdog {
    /// Starts the clock for a request that the broker may hold for `max_wait`, unless it runs.
    pub(crate) fn start(&mut self, now: Instant, max_wait: Duration) {
        self.next_check.get_or_insert_with(|| now + (max_wait + OVERDUE));
    }

    /// Ends the wait.
    pub(crate) fn stop(&mut self) {
        *self = Self::default();
    }

    /// When the owner must call [`check`](Self::check).
    pub(crate) fn due(&self) -> Option<Instant> {
        self.next_check.filter(|_| self.check.is_none())
    }

    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.due().is_some_and(|due| due <= now)
    }

    /// Starts to ask the other brokers.
    pub(crate) fn check(&mut self, client: &Client, broker: i32, role: Role, now: Instant) {
        self.next_check = Some(now + check_interval(now - *self.first_check.get_or_insert(now)));
        self.check = Some(client.check_role(Node::Broker(broker), role));
    }

    /// Polls for the end of a check. After an error, the owner must abandon its requests and its connection.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        let Some(check) = &mut self.check else { return Poll::Pending };
        let checked = ready!(Pin::new(check).poll(cx));
        self.check = None;
        Poll::Ready(checked)
    }
}
