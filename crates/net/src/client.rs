//! The part of a connection that can move between reactors.

use std::any::Any;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use milena_security::sasl::Revocation;
use tokio::sync::mpsc;

use crate::accept::Accepted;
use crate::admission::Admission;
use crate::handshake::Established;
use crate::limits::Permit;
use crate::listener_set::Removal;
use crate::received::ReceiveBuffer;
use crate::stream::Stream;
use crate::{Peer, Service};

/// Each reactor's queue of the clients that move to it. The connection limits bound them.
pub(crate) type MoveQueues<S> = Arc<[mpsc::UnboundedSender<Box<Client<S>>>]>;

/// A socket with its session and its unserved requests.
pub(crate) struct Client<S: Service> {
    /// First, so that the session ends before the socket closes.
    pub(crate) session: Session<S>,
    pub(crate) stream: Stream,
    pub(crate) received: ReceiveBuffer,
    pub(crate) removal: Removal,
    /// Only during a move. Otherwise its reactor watches it.
    pub(crate) revocation: Option<Revocation>,
    pub(crate) admission: Arc<Admission>,
    _permit: Permit,
}

/// Disconnects from the service when dropped.
pub(crate) struct Session<S: Service> {
    pub(crate) peer: Peer,
    pub(crate) service: Arc<S>,
    /// `Some` until dropped.
    pub(crate) state: Option<S::Session>,
}

impl<S: Service> Client<S> {
    /// Begins the session of an accepted connection.
    pub(crate) fn connect(service: Arc<S>, (accepted, user): Established) -> io::Result<Self> {
        let Accepted { socket: stream, peer, permit, removal, admission } = accepted;
        let state = Some(catch_panic(|| service.connect(&peer, user))?);
        let session = Session { peer, service, state };
        let received = ReceiveBuffer::default();
        Ok(Self { session, stream, received, removal, revocation: None, admission, _permit: permit })
    }

    /// Completes a move to the calling reactor.
    pub(crate) fn arrive(mut self, reactor: usize) -> io::Result<Self> {
        self.stream = self.stream.reregister()?;
        let Session { peer, service, state } = &mut self.session;
        peer.reactor = reactor;
        catch_panic(|| state.iter_mut().for_each(|state| service.moved(state, peer)))?;
        Ok(self)
    }
}

impl<S: Service> Drop for Session<S> {
    fn drop(&mut self) {
        if let Some(state) = self.state.take()
            && let Err(error) = catch_panic(|| self.service.disconnect(state))
        {
            tracing::error!(peer = %self.peer.remote, "while closing a connection, {error}");
        }
    }
}

fn catch_panic<T>(call: impl FnOnce() -> T) -> io::Result<T> {
    catch_unwind(AssertUnwindSafe(call))
        .map_err(|panic| io::Error::other(format!("the service panicked: {}", panic_message(&*panic))))
}

/// The message of a panic payload.
pub(crate) fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}
