//! The connections to a controller on another node. Each kind of request has one, so that no kind waits for another. They
//! live in a task that starts with the first request, so callers need no runtime that can use sockets.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use milena_config::BrokerConfig;
use milena_protocol::messages::{CreateTopicsResponse, EnvelopeResponse};
use milena_protocol::{ApiKey, DecodeError, ErrorCode, Message, framing};
use milena_rpc::{ExpectedNode, NodeApiVersions, Peer, RpcError};
use milena_runtime::{Env, Task};
use milena_types::BrokerId;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::controller::top_level_error;

/// Limit on the requests that wait for one connection. Further callers wait to enqueue.
const MAX_QUEUED_REQUESTS: usize = 1000;

/// The kinds of requests.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Heartbeat,
    AlterPartition,
    Directories,
    ProducerIds,
    Forwarding,
}

impl Kind {
    const ALL: [Self; 5] =
        [Self::Heartbeat, Self::AlterPartition, Self::Directories, Self::ProducerIds, Self::Forwarding];

    fn of(key: ApiKey) -> Self {
        match key {
            ApiKey::BROKER_REGISTRATION | ApiKey::BROKER_HEARTBEAT => Self::Heartbeat,
            ApiKey::ALTER_PARTITION => Self::AlterPartition,
            ApiKey::ASSIGN_REPLICAS_TO_DIRS => Self::Directories,
            ApiKey::ALLOCATE_PRODUCER_IDS => Self::ProducerIds,
            _ => Self::Forwarding,
        }
    }
}

type Response = Result<Vec<u8>, ErrorCode>;
type LastVersions = Arc<Mutex<Option<Arc<NodeApiVersions>>>>;

struct Request {
    id: BrokerId,
    host: String,
    port: u16,
    key: ApiKey,
    version: i16,
    frame: Vec<u8>,
}

type Queued = (Request, oneshot::Sender<Response>);

/// Sends requests to controllers. Dropping it closes the connections.
pub(super) struct PeerController {
    env: Env,
    node_id: BrokerId,
    request_timeout: Duration,
    heartbeat_timeout: Duration,
    versions: LastVersions,
    connections: Mutex<Option<Connections>>,
}

struct Connections {
    /// By [`Kind`].
    queues: [mpsc::Sender<Queued>; Kind::ALL.len()],
    _task: Task,
}

impl PeerController {
    pub(super) fn new(env: &Env, config: &BrokerConfig) -> Self {
        let request_timeout = config.controller_socket_timeout();
        // After a lost heartbeat there must be time for another before the session expires.
        let heartbeat_timeout = config.broker_heartbeat_interval().max(config.broker_session_timeout() / 2);
        Self {
            env: env.clone(),
            node_id: config.node_id(),
            request_timeout,
            heartbeat_timeout: heartbeat_timeout.min(request_timeout),
            versions: Arc::default(),
            connections: Mutex::default(),
        }
    }

    /// The API versions of the controller that was last connected to.
    pub(super) fn api_versions(&self) -> Option<Arc<NodeApiVersions>> {
        self.versions.lock().clone()
    }

    /// Sends a frame as [`ControllerTransport::send`](milena_broker::ControllerTransport::send) does. Cancelling it
    /// withdraws a queued request, and closes the connection of one in flight.
    pub(super) async fn send(&self, id: BrokerId, host: &str, port: u16, frame: Vec<u8>) -> Response {
        let (header, _) = framing::decode_request_header(&frame).expect("the broker has encoded the header");
        let (key, version) = (ApiKey(header.request_api_key), header.request_api_version);
        let kind = Kind::of(key);
        let queue = self.queue(kind).map_err(|error| {
            tracing::error!(%error, "cannot start the thread for requests to the controller");
            ErrorCode::NETWORK_EXCEPTION
        })?;
        let exchange = async {
            let (responder, response) = oneshot::channel();
            queue.send((Request { id, host: host.to_owned(), port, key, version, frame }, responder)).await.ok()?;
            response.await.ok()
        };
        let limit = if kind == Kind::Heartbeat { self.heartbeat_timeout } else { self.request_timeout };
        let response = timeout(limit, exchange).await.map_err(|_| ErrorCode::NOT_CONTROLLER)?;
        // Without a response, the task has panicked.
        response.unwrap_or(Err(ErrorCode::NETWORK_EXCEPTION))
    }

    fn queue(&self, kind: Kind) -> io::Result<mpsc::Sender<Queued>> {
        let connections = &mut *self.connections.lock();
        let connections = match connections {
            Some(connections) => connections,
            None => connections.insert(self.start()?),
        };
        Ok(connections.queues[kind as usize].clone())
    }

    fn start(&self) -> io::Result<Connections> {
        let channels = Kind::ALL.map(|_| mpsc::channel(MAX_QUEUED_REQUESTS));
        let queues = channels.each_ref().map(|(sender, _)| sender.clone());
        let (connector, versions) = (self.env.controller_connector(), Arc::clone(&self.versions));
        let (client_id, request_timeout) = (self.node_id.to_string(), self.request_timeout);
        let task = self.env.spawn_networked("controller-rpc", move |shutdown| async move {
            let peer = || Peer::new(Arc::clone(&connector), client_id.clone(), request_timeout);
            let [a, b, c, d, e] = channels.map(|(_, queue)| serve(peer(), queue, &versions));
            shutdown.unless_requested(async { tokio::join!(biased; a, b, c, d, e) }).await;
        })?;
        Ok(Connections { queues, _task: task })
    }
}

/// Sends the requests of one queue, one at a time.
async fn serve(mut peer: Peer, mut queue: mpsc::Receiver<Queued>, versions: &LastVersions) {
    while let Some((request, mut responder)) = queue.recv().await {
        let result = tokio::select! {
            biased;
            () = responder.closed() => continue,
            result = exchange(&mut peer, request, versions) => result,
        };
        _ = responder.send(result.map_err(|error| {
            tracing::debug!(%error, "a request to the controller has failed");
            match error {
                RpcError::UnsupportedVersion { .. } => ErrorCode::UNSUPPORTED_VERSION,
                _ => ErrorCode::NOT_CONTROLLER,
            }
        }));
    }
}

async fn exchange(peer: &mut Peer, request: Request, last_versions: &LastVersions) -> Result<Vec<u8>, RpcError> {
    let Request { id, host, port, key, version, frame } = request;
    peer.set_expected_node(Some(ExpectedNode::Always(id.0)));
    let versions = peer.connect(&host, port).await?;
    *last_versions.lock() = Some(Arc::clone(&versions));
    versions.highest(key, &(version..=version)).inspect_err(|_| peer.note_outcome(false))?;
    let response = peer.call_frame(&host, port, frame).await?;
    // The caller reports a malformed response.
    note_response(peer, key, version, &response).unwrap_or_else(|_| peer.note_outcome(false));
    Ok(response.into())
}

fn note_response(peer: &mut Peer, key: ApiKey, version: i16, frame: &[u8]) -> Result<(), DecodeError> {
    let (_, mut body) = framing::decode_response_header(frame, key, version)?;
    match key {
        ApiKey::ENVELOPE => peer.note_response(&EnvelopeResponse::decode(&mut body, version)?),
        ApiKey::CREATE_TOPICS => peer.note_response(&CreateTopicsResponse::decode(&mut body, version)?),
        _ => peer.note_outcome(top_level_error(&frame[frame.len() - body.remaining()..]) == ErrorCode::NONE),
    }
    Ok(())
}

#[cfg(test)]
mod tests;
