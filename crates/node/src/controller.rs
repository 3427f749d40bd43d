//! The controller's task. It owns the metadata log, feeds the controller engine with requests, and publishes committed
//! metadata. All requests that are queued when a round starts share one fsync.

mod driver;
mod quorum_apis;
mod registration;

use std::future::pending;
use std::io;

use milena_config::BrokerConfig;
use milena_controller::{Request, RequestError};
use milena_metadata::{Image, Update};
use milena_protocol::{ApiKey, DecodeError, EncodeError, Uuid};
use milena_quorum::{MetadataLog, QuorumError};
use milena_runtime::{Env, Shutdown, Task};
use tokio::sync::{mpsc, oneshot};

use driver::{Driver, Responder};

/// Limit on requests that wait for the controller. Further callers wait to enqueue.
const MAX_QUEUED_REQUESTS: usize = 1000;
/// Limit on the requests of one round, and so on the deferred responses.
const MAX_REQUESTS_PER_ROUND: usize = 100;
/// Limit on committed changes that the broker has not received yet. At the limit the controller waits.
const MAX_QUEUED_UPDATES: usize = 64;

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

/// The running controller.
pub(crate) struct Controller {
    task: Task<Result<(), QuorumError>>,
    handle: ControllerHandle,
}

impl Controller {
    /// Registers this node as a controller, fences the broker of an earlier run, and starts the task. `config` is the
    /// static config. The broker in this process must register with the same `incarnation_id`.
    ///
    /// Also returns the committed image and the changes after it. Each change is sent before the responses that waited
    /// for it, so the task that receives the changes must not wait for a response without receiving.
    ///
    /// # Errors
    /// When the metadata log cannot be written or the thread cannot be started.
    pub(crate) fn start(
        env: &Env,
        log: MetadataLog,
        config: BrokerConfig,
        cluster_id: String,
        incarnation_id: Uuid,
    ) -> Result<(Self, Image, mpsc::Receiver<Update>), ControllerTaskError> {
        let driver = Driver::start(env.clone(), log, config, cluster_id, incarnation_id)?;
        let image = driver.image().clone();
        let (requests, queue) = mpsc::channel(MAX_QUEUED_REQUESTS);
        let (publisher, updates) = mpsc::channel(MAX_QUEUED_UPDATES);
        let task = env.spawn("controller", move |shutdown| run(driver, queue, publisher, shutdown));
        let task = task.map_err(ControllerTaskError::Thread)?;
        Ok((Self { task, handle: ControllerHandle { requests } }, image, updates))
    }

    /// A handle for sending requests.
    pub(crate) fn handle(&self) -> ControllerHandle {
        self.handle.clone()
    }

    /// Resigns and closes the metadata log. Queued requests fail with [`ControllerError::Stopped`].
    ///
    /// # Errors
    /// When the log cannot be closed or the task has panicked. The next start recovers.
    pub(crate) async fn stop(self) -> Result<(), ControllerTaskError> {
        Ok(self.task.stop().await.ok_or(ControllerTaskError::Panicked)??)
    }
}

/// Sends requests to the controller in this process.
#[derive(Clone)]
pub(crate) struct ControllerHandle {
    requests: mpsc::Sender<(Request, Responder)>,
}

impl ControllerHandle {
    /// Sends a request body and returns the response body, once its records are committed and published.
    ///
    /// # Errors
    /// [`ControllerError`]. All other failures are error codes in the response.
    pub(crate) async fn request(&self, key: ApiKey, version: i16, body: Box<[u8]>) -> Result<Vec<u8>, ControllerError> {
        let (responder, response) = oneshot::channel();
        self.requests.send((Request { key, version, body }, responder)).await.map_err(|_| ControllerError::Stopped)?;
        response.await.map_err(|_| ControllerError::Stopped)?.map_err(|error| match error {
            RequestError::Decode(error) => ControllerError::Decode(error),
            RequestError::Encode(error) => ControllerError::Encode(error),
        })
    }
}

async fn run(
    mut driver: Driver,
    mut queue: mpsc::Receiver<(Request, Responder)>,
    publisher: mpsc::Sender<Update>,
    shutdown: Shutdown,
) -> Result<(), QuorumError> {
    let serve = async {
        loop {
            let timeout = driver.time_to_deadline();
            let timer = async move {
                match timeout {
                    Some(timeout) => tokio::time::sleep(timeout).await,
                    None => pending().await,
                }
            };
            let first = tokio::select! {
                biased;
                Some(request) = queue.recv() => Some(request),
                () = timer => None,
            };
            let requests = first.into_iter().chain(std::iter::from_fn(|| queue.try_recv().ok()));
            let output = driver.run_round(requests.take(MAX_REQUESTS_PER_ROUND));
            for update in output.updates {
                // A node without a broker has no receiver.
                let _ = publisher.send(update).await;
            }
            for (responder, response) in output.responses {
                // The caller's connection may have closed.
                let _ = responder.send(response);
            }
            driver.maybe_snapshot();
            if shutdown.is_requested() {
                break;
            }
        }
    };
    shutdown.unless_requested(serve).await;
    driver.stop()
}

#[cfg(test)]
mod tests;
