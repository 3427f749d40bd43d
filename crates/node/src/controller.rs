//! The controller of this node: the handle that queues requests for it, and the driver that connects its engine to the
//! metadata log. The task in `quorum` runs the driver.

mod connections;
pub(crate) mod decisions;
mod describe_quorum;
mod driver;
mod membership;
mod raft_requests;
mod registration;
mod voter_changes;

use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use milena_controller::{Committed, Request, RequestError, Sender};
use milena_protocol::{ApiKey, DecodeError, EncodeError, ErrorCode, Message, Writer};
use milena_quorum::QuorumError;
use milena_raft::wire;
use tokio::sync::{mpsc, oneshot};

pub(crate) use connections::HeartbeatConnections;
pub(crate) use driver::{Driver, Responder};

/// Limit on the requests in each queue. Further callers wait to enqueue.
const MAX_QUEUED_REQUESTS: usize = 1000;

/// Why a request gets no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ControllerError {
    /// The request is malformed, or the controller does not serve its API.
    #[error(transparent)]
    Decode(DecodeError),
    /// The response is too large, or cannot be represented in the request's version.
    #[error(transparent)]
    Encode(EncodeError),
    /// The controller has stopped. The request may or may not have taken effect.
    #[error("the controller has stopped")]
    Stopped,
}

/// Why the controller fails to start or to stop cleanly.
#[derive(Debug, thiserror::Error)]
pub enum ControllerTaskError {
    /// A TLS store that the metadata log names cannot be used.
    #[error("the dynamic config of this node is invalid: {0}")]
    Stores(milena_security::SecurityError),
    /// Other nodes would reject the certificate of this listener.
    #[error("listener {0}: {1}")]
    Certificate(String, milena_security::SecurityError),
    /// The metadata log cannot be written or closed.
    #[error(transparent)]
    Quorum(#[from] QuorumError),
    /// The controller's thread cannot be started.
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
    /// The controller's task has panicked.
    #[error("the controller has failed; the next start recovers")]
    Panicked,
}

/// Sends requests to the controller in this process.
#[derive(Clone)]
pub(crate) struct ControllerHandle {
    clients: mpsc::Sender<(Request, Responder)>,
    brokers: mpsc::Sender<(Request, Responder)>,
    raft: mpsc::Sender<(Request, Responder)>,
    committed: Arc<Mutex<Committed>>,
    connections: HeartbeatConnections,
}

/// The receiving end of a [`ControllerHandle`].
pub(crate) struct RequestQueues {
    pub(crate) controller: ControllerQueue,
    /// These have a queue of their own, because the other requests may wait for a fetch to commit their records.
    pub(crate) raft: mpsc::Receiver<(Request, Responder)>,
}

/// The requests for the engine. Those of brokers go first, so that no session expires and no change of an ISR waits behind
/// the requests of clients.
pub(crate) struct ControllerQueue {
    brokers: mpsc::Receiver<(Request, Responder)>,
    clients: mpsc::Receiver<(Request, Responder)>,
}

impl ControllerQueue {
    pub(crate) async fn recv(&mut self) -> Option<(Request, Responder)> {
        tokio::select! {
            biased;
            Some(request) = self.brokers.recv() => Some(request),
            request = self.clients.recv() => request,
        }
    }

    pub(crate) fn try_recv(&mut self) -> Option<(Request, Responder)> {
        self.brokers.try_recv().or_else(|_| self.clients.try_recv()).ok()
    }
}

impl ControllerHandle {
    pub(crate) fn new(driver: &Driver) -> (Self, RequestQueues) {
        let [(clients, client_queue), (brokers, broker_queue), (raft, raft_queue)] =
            [(); 3].map(|()| mpsc::channel(MAX_QUEUED_REQUESTS));
        let controller = ControllerQueue { brokers: broker_queue, clients: client_queue };
        let queues = RequestQueues { controller, raft: raft_queue };
        (
            Self {
                clients,
                brokers,
                raft,
                committed: Arc::clone(&driver.committed),
                connections: driver.connections.clone(),
            },
            queues,
        )
    }

    pub(crate) fn connections(&self) -> &HeartbeatConnections {
        &self.connections
    }

    /// The committed metadata. It includes the records of every request that has got its response.
    pub(crate) fn committed(&self) -> Committed {
        self.committed.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Sends a request body and returns the response body, once its records are committed and published.
    ///
    /// # Errors
    /// [`ControllerError`]. All other failures are error codes in the response.
    pub(crate) async fn request(
        &self,
        key: ApiKey,
        version: i16,
        body: Box<[u8]>,
        sender: Sender,
    ) -> Result<Vec<u8>, ControllerError> {
        let (responder, response) = oneshot::channel();
        let queue = match key {
            _ if wire::is_raft_api(key) => &self.raft,
            ApiKey::BROKER_REGISTRATION
            | ApiKey::BROKER_HEARTBEAT
            | ApiKey::ALTER_PARTITION
            | ApiKey::ASSIGN_REPLICAS_TO_DIRS
            | ApiKey::ALLOCATE_PRODUCER_IDS => &self.brokers,
            _ => &self.clients,
        };
        queue.send((Request { key, version, body, sender }, responder)).await.map_err(|_| ControllerError::Stopped)?;
        response.await.map_err(|_| ControllerError::Stopped)?.map_err(|error| match error {
            RequestError::Decode(error) => ControllerError::Decode(error),
            RequestError::Encode(error) => ControllerError::Encode(error),
        })
    }
}

/// The error code of a response body that begins with a throttle time and an error code.
pub(crate) fn top_level_error(body: &[u8]) -> ErrorCode {
    body.first_chunk().map_or(ErrorCode::CORRUPT_MESSAGE, |&[_, _, _, _, a, b]| ErrorCode(i16::from_be_bytes([a, b])))
}

/// Encodes a request of this controller's own.
fn own_request<'a, M: Message<'a> + milena_protocol::Request>(message: &M, version: i16) -> Request {
    let mut body = Writer::new();
    message.encode(&mut body, version).expect("listener names and hosts fit a string field");
    Request { key: M::KEY, version, body: body.into_bytes().into(), sender: Sender::NODE }
}

#[cfg(test)]
mod tests;
