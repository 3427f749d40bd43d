//! The thread that owns the metadata log. A metadata change is a function from the image to records and a response. The
//! records are fsynced, then applied to the image and the partitions, and only then is the response sent.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;

use milena_controller::{Records, View};
use milena_io::Clock;
use milena_metadata::VersionedRecord;
use milena_quorum::{MetadataLog, QuorumError};
use tokio::sync::{mpsc, oneshot};

use crate::features::{self, Registrations};
use crate::publisher::Publisher;
use crate::replica_directories;
use crate::services::MetadataCache;
use crate::vital;

/// Limit on queued changes.
const QUEUE: usize = 1000;

/// Why a change failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ControllerError {
    /// The metadata log can't be written.
    #[error("the metadata log can't be written")]
    Storage,
    /// The function that decides the change panicked.
    #[error("the controller could not decide")]
    Undecided,
    /// The broker is stopping.
    #[error("the broker is stopping")]
    Stopping,
}

type Change = Box<dyn FnOnce(View<'_>) -> (Records, Answer) + Send>;
type Answer = Box<dyn FnOnce(bool) + Send>;

/// Submits changes to the controller.
#[derive(Clone)]
pub struct ControllerHandle {
    changes: mpsc::Sender<Change>,
}

impl ControllerHandle {
    /// Applies a change. `decide` sees the latest state and returns records and a response. The response is returned
    /// once the records are durable and in the image.
    ///
    /// # Errors
    /// [`ControllerError`]; then nothing was changed.
    pub async fn change<R: Send + 'static>(
        &self,
        decide: impl FnOnce(View<'_>) -> (Records, R) + Send + 'static,
    ) -> Result<R, ControllerError> {
        let (send, receive) = oneshot::channel();
        let change = with_answer(decide, send);
        self.changes.send(change).await.map_err(|_| ControllerError::Stopping)?;
        // While the controller runs, only a panic leaves a change without a response.
        let unanswered =
            || if self.changes.is_closed() { ControllerError::Stopping } else { ControllerError::Undecided };
        receive.await.unwrap_or_else(|_| Err(unanswered()))
    }

    /// Queues a change without waiting for its result. Returns false if the queue is full.
    pub fn try_change(&self, decide: impl FnOnce(View<'_>) -> Records + Send + 'static) -> bool {
        let (send, _) = oneshot::channel();
        self.changes.try_send(with_answer(move |view| (decide(view), ()), send)).is_ok()
    }

    /// The handle of a stopped controller.
    #[cfg(test)]
    pub(crate) fn stopped() -> Self {
        Self { changes: mpsc::channel(1).0 }
    }
}

fn with_answer<R: Send + 'static>(
    decide: impl FnOnce(View<'_>) -> (Records, R) + Send + 'static,
    send: oneshot::Sender<Result<R, ControllerError>>,
) -> Change {
    Box::new(move |view| {
        let (records, response) = decide(view);
        let answer = move |committed: bool| {
            // The caller's connection may have closed.
            let _ = send.send(committed.then_some(response).ok_or(ControllerError::Storage));
        };
        (records, Box::new(answer) as Answer)
    })
}

/// The running controller.
pub struct Controller {
    thread: JoinHandle<MetadataLog>,
}

impl Controller {
    /// Starts the thread. It ends when the last [`ControllerHandle`] is gone.
    ///
    /// # Errors
    /// When no thread can be started.
    pub fn start(
        log: MetadataLog,
        live: Arc<MetadataCache>,
        publisher: Publisher,
        node: Registrations,
        clock: Arc<dyn Clock>,
    ) -> std::io::Result<(Self, ControllerHandle)> {
        let (changes, queue) = mpsc::channel(QUEUE);
        let failures = Arc::clone(publisher.storage.failures());
        let thread = vital::spawn(&failures, "controller", move || run(log, &live, &publisher, &node, &*clock, queue))?;
        Ok((Self { thread }, ControllerHandle { changes }))
    }

    /// Waits for the thread to exit and returns the metadata log.
    pub fn join(self) -> Option<MetadataLog> {
        self.thread.join().ok()
    }
}

fn run(
    mut log: MetadataLog,
    live: &MetadataCache,
    publisher: &Publisher,
    node: &Registrations,
    clock: &dyn Clock,
    mut queue: mpsc::Receiver<Change>,
) -> MetadataLog {
    while let Some(change) = queue.blocking_recv() {
        let (image, config) = (live.image.load_full(), live.config.load_full());
        let view = View { image: &image, kraft_version: log.kraft_version(), config: &config };
        let Some((records, answer)) = decide(change, view) else { continue };
        let committed = records.is_empty() || commit(&mut log, records, publisher, node, clock.now_ms());
        answer(committed);
        publisher.make_missing();
        replica_directories::report_to_controller(&mut log, publisher, clock.now_ms());
        if let Err(error) = log.maybe_snapshot(clock.now_ms()) {
            tracing::error!(%error, "no snapshot of the metadata could be written");
        }
    }
    log
}

/// Runs a change's decision, or returns `None` if it panics. A panic changes nothing and does not stop the controller.
/// The caller gets an error.
fn decide(change: Change, view: View<'_>) -> Option<(Records, Answer)> {
    let decided = catch_unwind(AssertUnwindSafe(|| change(view)));
    decided.inspect_err(|_| tracing::error!("a decision of the controller has panicked; nothing was changed")).ok()
}

/// Fsyncs records, then publishes them.
fn commit(
    log: &mut MetadataLog,
    mut records: Records,
    publisher: &Publisher,
    node: &Registrations,
    now_ms: i64,
) -> bool {
    let version = log.image().features().metadata_version();
    let committed = features::raise_kraft_version(log, &mut records, publisher, node, now_ms).and_then(|()| {
        let records: Vec<_> = records.into_iter().map(|record| VersionedRecord::at(record, version)).collect();
        let appended = log.append(&records, now_ms)?;
        publisher.follow(appended.loaded);
        features::follow(log, publisher, node, version, now_ms)
    });
    let Err(error) = committed else { return true };
    tracing::error!(%error, "the metadata log can't be written");
    // The log has waited a minute for a file descriptor and accepts no more records.
    let gave_up = matches!(&error, QuorumError::Log(error) if error.is_out_of_files());
    if error.is_disk_failure() || gave_up {
        publisher.storage.metadata_failed();
    }
    false
}

#[cfg(test)]
mod tests {
    use milena_config::{BrokerConfig, Settings};
    use milena_metadata::Image;

    use super::*;

    #[test]
    fn a_decision_that_panics_has_no_records_and_no_answer() {
        let (image, config) = (Image::default(), BrokerConfig::load(&Settings::new()).unwrap());
        let (send, receive) = oneshot::channel::<Result<(), ControllerError>>();
        let change = with_answer(|_| panic!("a bad decision"), send);
        assert!(decide(change, View { image: &image, kraft_version: 0, config: &config }).is_none());
        assert!(receive.blocking_recv().is_err());
    }

    #[test]
    fn who_asked_for_a_decision_that_panics_is_not_told_of_a_stop() {
        let (changes, mut queue) = mpsc::channel(1);
        let handle = ControllerHandle { changes };
        let controller = std::thread::spawn(move || {
            let (image, config) = (Image::default(), BrokerConfig::load(&Settings::new()).unwrap());
            for _ in 0..2 {
                let change = queue.blocking_recv().unwrap();
                if let Some((_, answer)) = decide(change, View { image: &image, kraft_version: 0, config: &config }) {
                    answer(true);
                }
            }
        });
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let bad = |_: View<'_>| -> (Records, ()) { panic!("a bad decision") };
        assert_eq!(runtime.block_on(handle.change(bad)), Err(ControllerError::Undecided));
        assert_eq!(runtime.block_on(handle.change(|_| (Records::new(), 7))), Ok(7));
        controller.join().unwrap();
        assert_eq!(runtime.block_on(handle.change(|_| (Records::new(), 7))), Err(ControllerError::Stopping));
    }
}
