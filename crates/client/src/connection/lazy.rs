//! A connection that its owner keeps and reopens on demand.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use super::Connection;
use crate::error::Error;

type Connecting = Pin<Box<dyn Future<Output = Result<Connection, Error>> + Send>>;

/// An open connection, a connection attempt, or neither.
#[derive(Default)]
pub(crate) struct LazyConnection {
    open: Option<Connection>,
    connecting: Option<Connecting>,
}

impl LazyConnection {
    /// The connection, if it is open.
    pub(crate) fn open(&self) -> Option<&Connection> {
        self.open.as_ref().filter(|connection| !connection.is_closed())
    }

    /// Whether it holds a connection. A closed one is held until the next [`get`](Self::get).
    pub(crate) fn is_held(&self) -> bool {
        self.open.is_some()
    }

    /// Whether a connection attempt is in progress.
    pub(crate) fn is_connecting(&self) -> bool {
        self.connecting.is_some()
    }

    /// Returns the connection if it is open. Otherwise starts a connection attempt, unless one is in progress.
    pub(crate) fn get<F>(&mut self, connect: impl FnOnce() -> F) -> Option<&Connection>
    where
        F: Future<Output = Result<Connection, Error>> + Send + 'static,
    {
        if self.open().is_none() {
            self.open = None;
            if self.connecting.is_none() {
                self.connecting = Some(Box::pin(connect()));
            }
        }
        self.open.as_ref()
    }

    /// Polls the connection attempt.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        let Some(connecting) = &mut self.connecting else { return Poll::Pending };
        let connected = ready!(connecting.as_mut().poll(cx));
        self.connecting = None;
        Poll::Ready(connected.map(|connection| self.open = Some(connection)))
    }
}
