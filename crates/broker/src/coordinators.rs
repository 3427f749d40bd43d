//! This broker's coordinators: one engine for each hosted partition of an internal topic. A request runs on the reactor
//! that received it, under the engine's lock. The `coordinator` thread fires timers.
//!
//! | module | contents |
//! |---|---|
//! | `coordinator` | all engines of one topic: routing by key, loading, unloading |
//! | `shard` | one engine with its partition: requests, writes, responses |
//! | `load` | replaying a partition into an engine |
//! | `alarm` | waking the timer thread |
//! | `groups` | the group coordinator's settings and metadata |
//! | `transactions` | the transaction coordinator's settings and marker writes |
//! | `verify` | whether a transaction may write to partitions |

mod alarm;
mod coordinator;
mod groups;
mod load;
mod shard;
mod transactions;
mod verify;

use std::sync::Arc;
use std::thread::JoinHandle;

use milena_coordinator::group::Groups;
use milena_coordinator::transaction::Transactions;
use milena_io::Clock;
use milena_log::ProducerAppendError;
use milena_metadata::Image;
use milena_protocol::ErrorCode;

pub use coordinator::Coordinator;
pub use shard::Answer;
pub use transactions::MarkerWriter;
pub use verify::{Begin, TransactionSupportedOperation};

use crate::replicas::{Replicas, Topics};
use crate::services::MetadataCache;
use crate::storage::Failures;
use crate::vital;
use alarm::Alarm;

/// A coordinator's duties other than handling requests.
trait HostedCoordinator: Send + Sync {
    /// Loads and unloads engines to match the hosted partitions.
    fn follow(&self, topics: &Topics, image: &Image);

    /// Notifies the engines of deleted topics.
    fn topics_deleted(&self, names: &[String]);

    /// Fires the timers that are due and returns the next deadline, in ticks.
    fn fire(&self) -> Option<i64>;

    /// Stops all engines.
    fn stop(&self);
}

/// State shared by all engines.
struct Shared {
    live: Arc<MetadataCache>,
    clock: Arc<dyn Clock>,
    alarm: Alarm,
}

impl Shared {
    /// The monotonic clock that timers use, in ms.
    fn ticks_ms(&self) -> i64 {
        i64::try_from(self.clock.monotonic().as_millis()).unwrap_or(i64::MAX)
    }
}

/// All coordinators.
pub struct Coordinators {
    shared: Arc<Shared>,
    groups: Arc<Coordinator<Groups>>,
    markers: Arc<MarkerWriter>,
    transactions: Coordinator<Transactions>,
}

/// The running timer thread.
pub struct CoordinatorThread {
    coordinators: Arc<Coordinators>,
    thread: JoinHandle<()>,
}

impl Coordinators {
    /// Creates coordinators without partitions.
    pub fn new(live: Arc<MetadataCache>, clock: Arc<dyn Clock>, replicas: Arc<Replicas>) -> Self {
        let shared = Arc::new(Shared { live, clock, alarm: Alarm::default() });
        let groups = Arc::new(Coordinator::new(Arc::clone(&shared), Arc::new(|_, never| match never {})));
        let markers = Arc::new(MarkerWriter::new(Arc::clone(&shared), replicas, Arc::clone(&groups)));
        let perform = markers.perform();
        Self { transactions: Coordinator::new(Arc::clone(&shared), perform), groups, markers, shared }
    }

    /// The transaction coordinator.
    pub fn transactions(&self) -> &Coordinator<Transactions> {
        &self.transactions
    }

    /// The writer of transaction markers.
    pub fn markers(&self) -> &MarkerWriter {
        &self.markers
    }

    /// The group coordinator, which also stores committed offsets.
    pub fn groups(&self) -> &Coordinator<Groups> {
        &self.groups
    }

    /// Whether the consumer group protocol is enabled.
    pub fn speaks_consumer(&self) -> bool {
        groups::speaks_consumer(&self.shared.live)
    }

    /// Groups come first, because transaction markers are written to their partitions.
    fn all(&self) -> [&dyn HostedCoordinator; 2] {
        [&*self.groups, &self.transactions]
    }

    /// Loads and unloads engines to match the hosted partitions. Only the thread that applies metadata calls this.
    pub fn follow(&self, topics: &Topics, image: &Image) {
        self.all().into_iter().for_each(|coordinator| coordinator.follow(topics, image));
    }

    /// Notifies the engines of deleted topics.
    pub fn topics_deleted(&self, names: &[String]) {
        self.all().into_iter().for_each(|coordinator| coordinator.topics_deleted(names));
    }

    /// Starts the thread that fires timers.
    ///
    /// # Errors
    /// When no thread can be started.
    pub(crate) fn start(self: &Arc<Self>, failures: &Arc<Failures>) -> std::io::Result<CoordinatorThread> {
        let coordinators = Arc::clone(self);
        let run = move || {
            let shared = &coordinators.shared;
            while shared.alarm.begin() {
                let next = coordinators.all().into_iter().filter_map(HostedCoordinator::fire).min();
                shared.alarm.sleep(next.map(|at| at.saturating_sub(shared.ticks_ms())), next);
            }
        };
        let thread = vital::spawn(failures, "coordinator", run)?;
        Ok(CoordinatorThread { coordinators: Arc::clone(self), thread })
    }
}

impl CoordinatorThread {
    /// Stops the thread and all engines. Pending requests get NOT_COORDINATOR.
    pub fn stop(self) {
        self.coordinators.shared.alarm.stop();
        // A panic in the thread has already been reported.
        let _ = self.thread.join();
        self.coordinators.all().into_iter().for_each(HostedCoordinator::stop);
    }
}

/// The error code for a rejected transaction marker or coordinator batch.
fn marker_error(why: ProducerAppendError) -> ErrorCode {
    match why {
        ProducerAppendError::Duplicate { .. } | ProducerAppendError::OutOfOrderSequence => {
            ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER
        }
        ProducerAppendError::InvalidProducerEpoch => ErrorCode::INVALID_PRODUCER_EPOCH,
        ProducerAppendError::InvalidTransactionState => ErrorCode::INVALID_TXN_STATE,
        ProducerAppendError::CoordinatorFenced => ErrorCode::TRANSACTION_COORDINATOR_FENCED,
    }
}
