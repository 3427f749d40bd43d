//! This broker's coordinators: one engine for each partition of an internal topic that it leads. A cheap request runs on the
//! reactor that received it, under the shard's lock. Other requests and all timers run in the pool `shard`. The
//! `coordinator` thread keeps the time, and the `txn-sender` thread sends requests to other brokers.
//!
//! | module | contents |
//! |---|---|
//! | `coordinator` | all engines of one topic: routing by key, loading, unloading |
//! | `shard` | one engine with its partition: requests, writes, responses |
//! | `queued` | copies of the requests that wait for an engine |
//! | `response` | a response that may come later |
//! | `listing` | listings and scrapes, in pages |
//! | `load` | replaying a partition into an engine |
//! | `alarm` | waking the timer thread |
//! | `groups` | the group coordinator's settings and metadata |
//! | `topic_changes` | the recent changes of topics that groups must notice |
//! | `transactions` | the transaction coordinator's settings and effects |
//! | `markers` | writing transaction markers, here and on other brokers |
//! | `verify` | whether a transaction may write to partitions |
//! | `share_states` | the share coordinator's settings and effects |
//! | `persister` | takes share state to its coordinator, here or on another broker |
//! | `mirrored` | takes a mirror's group offsets |

mod alarm;
mod coordinator;
mod groups;
mod listing;
mod load;
mod markers;
mod metrics;
mod mirrored;
mod persister;
mod queued;
mod response;
mod shard;
mod share_states;
#[cfg(test)]
pub(crate) mod testing;
mod topic_changes;
mod transactions;
mod verify;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use milena_coordinator::DeletedTopic;
use milena_coordinator::group::{self, Groups};
use milena_coordinator::share::ShareStates;
use milena_coordinator::transaction::{Request, Transactions};
use milena_log::ProducerAppendError;
use milena_metadata::{Delta, Image, Topic};
use milena_peers::metadata_cache::MetadataCache;
use milena_peers::producer_ids::ProducerIds;
use milena_peers::sender::BrokerQueues;
use milena_peers::topic_client::{OffsetSpec, PartitionRef, Requester, Route, TopicClient};
use milena_protocol::ErrorCode;
use milena_remote::backup::shutdown::LastState;
use milena_replica::replicas::{Replicas, Topics};
use milena_runtime::{Env, Shutdown, Task, ThreadPool};
use milena_types::Offset;
use parking_lot::{Mutex, RwLock};

use crate::failover::{Failover, Successors};
use alarm::Alarm;
pub(crate) use coordinator::{Coordinator, CoordinatorEngine};
pub(crate) use groups::GroupProtocol;
pub(crate) use markers::MarkerWriter;
pub(crate) use persister::{Persister, PersisterResponse};
pub(crate) use response::CoordinatorResponse;
use topic_changes::TopicChanges;
use transactions::PendingAborts;
use verify::PeerVerification;
pub(crate) use verify::{TransactionSupportedOperation, Verification, VerificationRequest, partition_errors};

/// The topic of the group coordinator.
pub(crate) const GROUPS_TOPIC: &str = Groups::TOPIC;
/// The topic of the transaction coordinator.
pub(crate) const TRANSACTIONS_TOPIC: &str = Transactions::TOPIC;
/// The topic of the share coordinator.
pub(crate) const SHARE_TOPIC: &str = ShareStates::TOPIC;

/// Backoff after the `txn-sender` thread has failed to start.
const SPAWN_BACKOFF: Duration = Duration::from_secs(1);

/// A coordinator's duties other than handling requests.
trait HostedCoordinator: Send + Sync {
    /// Loads and unloads engines to match the hosted partitions.
    fn follow(&self, topics: &Topics, image: &Image);

    /// Notifies the engines of the topics that the newly visible image deletes, and starts the loads that waited for it.
    fn published(&self, deleted: &[DeletedTopic]);

    /// Has the timers fired that are due, and returns the next deadline, in ticks.
    fn fire(&self) -> Option<i64>;

    /// Stops all engines.
    fn stop(&self);
}

/// State shared by all engines.
pub(crate) struct Shared {
    metadata: Arc<MetadataCache>,
    failover: Arc<Failover>,
    env: Env,
    alarm: Alarm,
    /// Runs the events for which an engine is lent.
    pool: ThreadPool,
    /// Held for reading while a scrape may borrow an engine.
    inspections: RwLock<()>,
    topic_changes: Arc<TopicChanges>,
    /// Of the engines that have ended, by topic and partition.
    last_states: Mutex<BTreeMap<(&'static str, i32), LastState>>,
    keeps_commits: AtomicBool,
}

impl Shared {
    fn new(metadata: Arc<MetadataCache>, failover: Arc<Failover>, env: Env) -> Arc<Self> {
        let threads = usize::try_from(metadata.config().group_coordinator_threads()).unwrap_or(1);
        Arc::new(Self {
            pool: env.pool("shard", threads),
            inspections: RwLock::default(),
            metadata,
            failover,
            env,
            alarm: Alarm::default(),
            topic_changes: Arc::default(),
            last_states: Mutex::default(),
            keeps_commits: false.into(),
        })
    }

    /// The monotonic clock that timers use, in ms.
    fn ticks_ms(&self) -> i64 {
        i64::try_from(self.env.monotonic().as_millis()).unwrap_or(i64::MAX)
    }
}

/// All coordinators.
pub(crate) struct Coordinators {
    shared: Arc<Shared>,
    groups: Arc<Coordinator<Groups>>,
    markers: Arc<MarkerWriter>,
    transactions: Coordinator<Transactions>,
    verifications: BrokerQueues<PeerVerification>,
    aborts: Arc<PendingAborts>,
    persister: Arc<Persister>,
    share_lag: TopicClient,
    dead_letters: TopicClient,
    /// It is here because the `txn-sender` thread sends its requests.
    successors: Successors,
    producer_ids: ProducerIds,
}

impl Coordinators {
    /// Creates coordinators without partitions.
    pub(crate) fn new(
        env: &Env,
        metadata: Arc<MetadataCache>,
        replicas: Arc<Replicas>,
        failover: Arc<Failover>,
        producer_ids: ProducerIds,
        create_topic: persister::CreateInternalTopic,
    ) -> Arc<Self> {
        let shared = Shared::new(metadata, failover, env.clone());
        let persister = Persister::new(Arc::clone(&shared), create_topic);
        let groups = Arc::new(Coordinator::new(Arc::clone(&shared), groups::perform(Arc::clone(&persister))));
        let share_lag = TopicClient::new(env, &shared.metadata, "share-lag", Route::Direct(Arc::clone(&replicas)));
        let dead_letters = TopicClient::new(env, &shared.metadata, "dead-letter", Route::Listener);
        let successors = Successors::new(env, &shared.metadata);
        let markers =
            Arc::new(MarkerWriter::new(Arc::clone(&shared), replicas, Arc::clone(&groups), Arc::clone(&persister)));
        let aborts = Arc::<PendingAborts>::default();
        let perform = transactions::perform(Arc::clone(&markers), Arc::clone(&aborts));
        let transactions = Coordinator::new(Arc::clone(&shared), perform);
        Arc::new(Self {
            shared,
            groups,
            markers,
            transactions,
            verifications: BrokerQueues::new("txn-verification"),
            aborts,
            persister,
            share_lag,
            dead_letters,
            successors,
            producer_ids,
        })
    }

    /// The wall clock, in ms since 1970.
    pub(crate) fn now_ms(&self) -> i64 {
        self.shared.env.now_ms()
    }

    /// How long WriteTxnMarkers waits for a commit: `request.timeout.ms`.
    pub(crate) fn marker_timeout(&self) -> Duration {
        self.shared.metadata.config().request_timeout()
    }

    /// Returns an unused producer id.
    ///
    /// # Errors
    /// COORDINATOR_LOAD_IN_PROGRESS, which clients retry.
    pub(crate) async fn next_producer_id(&self) -> Result<i64, ErrorCode> {
        self.producer_ids.discard_outdated(self.shared.metadata.image().next_producer_id());
        self.producer_ids.next().await
    }

    /// The transaction coordinator.
    pub(crate) fn transactions(&self) -> &Coordinator<Transactions> {
        &self.transactions
    }

    /// The writer of transaction markers.
    pub(crate) fn markers(&self) -> &MarkerWriter {
        &self.markers
    }

    /// The group coordinator, which also stores committed offsets.
    pub(crate) fn groups(&self) -> &Coordinator<Groups> {
        &self.groups
    }

    /// Whether a classic group has members.
    pub(crate) fn has_members(&self, id: &str) -> impl Future<Output = Result<bool, ErrorCode>> + use<> {
        let response = self.groups.request(id, group::Request::Describe(id));
        async { Ok(matches!(response.get().await?, group::Reply::Describe(it) if !it.members.is_empty())) }
    }

    /// The way to the share coordinators.
    pub(crate) fn persister(&self) -> &Arc<Persister> {
        &self.persister
    }

    /// The client that writes dead-letter queues.
    pub(crate) fn dead_letters(&self) -> &TopicClient {
        &self.dead_letters
    }

    /// The way to the brokers that may lead in place of this one.
    pub(crate) fn successors(&self) -> &Successors {
        &self.successors
    }

    /// Starts to get a partition's high watermark from its leader.
    pub(crate) fn end_offset(&self, topic: &Topic, index: i32) -> CoordinatorResponse<Offset> {
        let Some(leader) = topic.partition(index).and_then(|partition| partition.leader) else {
            return CoordinatorResponse::Now(Err(ErrorCode::LEADER_NOT_AVAILABLE));
        };
        let partition = PartitionRef::of(topic, index, None);
        CoordinatorResponse::Later(self.share_lag.queue_offset(
            leader,
            Requester::Consumer,
            OffsetSpec::Latest,
            partition,
        ))
    }

    /// The level of `share.version`. Share groups are disabled at 0.
    pub(crate) fn share_version(&self) -> i16 {
        self.shared.metadata.image().features().share_version()
    }

    /// Groups come first, because transaction markers are written to their partitions.
    fn all(&self) -> [&dyn HostedCoordinator; 3] {
        [&*self.groups, &self.transactions, &self.persister.local]
    }

    /// Loads and unloads engines to match the hosted partitions. The thread that applies metadata calls this for every
    /// image that changes a topic, before it is visible.
    pub(crate) fn follow(&self, topics: &Topics, image: &Image) {
        self.all().into_iter().for_each(|coordinator| coordinator.follow(topics, image));
    }

    /// Call before each image becomes visible.
    pub(crate) fn record_changes(&self, image: &Image, delta: &Delta) {
        self.shared.topic_changes.record(&self.shared.metadata.image(), image, delta);
    }

    /// Call after each image has become visible, with the topics that it deletes.
    pub(crate) fn published(&self, deleted: &[DeletedTopic]) {
        self.all().into_iter().for_each(|coordinator| coordinator.published(deleted));
    }

    /// Starts the thread that fires timers.
    ///
    /// # Errors
    /// When no thread can be started.
    pub(crate) fn start(self: &Arc<Self>) -> std::io::Result<Task> {
        let coordinators = Arc::clone(self);
        self.shared.env.spawn("coordinator", |shutdown| async move {
            let timers = coordinators.fire_timers();
            let aborts = coordinators.abort_with_new_ids();
            let all = async { tokio::join!(biased; timers, aborts, coordinators.persister.run_tasks()) };
            tokio::join!(biased; shutdown.unless_requested(all), coordinators.host_sender(&shutdown));
        })
    }

    /// Runs the `txn-sender` thread from the first request for another broker until the shutdown.
    async fn host_sender(self: &Arc<Self>, shutdown: &Shutdown) {
        if let Some(sender) = shutdown.unless_requested(self.start_sender()).await {
            shutdown.requested().await;
            sender.stop().await;
        }
    }

    async fn start_sender(self: &Arc<Self>) -> Task {
        tokio::select! {
            biased;
            () = self.markers.queues.used() => {}
            () = self.verifications.used() => {}
            () = self.persister.queues.used() => {}
            () = self.dead_letters.used() => {}
            () = self.share_lag.used() => {}
            () = self.successors.client.used() => {}
        }
        let mut has_failed = false;
        loop {
            let coordinators = Arc::clone(self);
            let started = self.shared.env.spawn_networked("txn-sender", |shutdown| async move {
                let Self { shared, markers, verifications, persister, dead_letters, share_lag, successors, .. } =
                    &*coordinators;
                let Shared { env, metadata, .. } = &**shared;
                let all = async {
                    tokio::join!(
                        biased;
                        markers.queues.serve(env, metadata),
                        verifications.serve(env, metadata),
                        persister.queues.serve(env, metadata),
                        dead_letters.serve(),
                        share_lag.serve(),
                        successors.client.serve(),
                    )
                };
                shutdown.unless_requested(all).await;
            });
            match started {
                Ok(sender) => return sender,
                Err(error) if !has_failed => {
                    tracing::error!(%error, "the txn-sender thread can't start; it will be retried")
                }
                Err(_) => {}
            }
            has_failed = true;
            tokio::time::sleep(SPAWN_BACKOFF).await;
        }
    }

    async fn fire_timers(&self) {
        loop {
            self.shared.alarm.begin(self.shared.ticks_ms());
            let next = self.all().into_iter().filter_map(HostedCoordinator::fire).min();
            self.shared.alarm.sleep(next, self.shared.ticks_ms()).await;
        }
    }

    /// Aborts the timed-out transactions whose producer epoch is exhausted, each with a new producer id. After a failure
    /// the transaction stays open until the next check for timeouts.
    async fn abort_with_new_ids(&self) {
        loop {
            for id in self.aborts.next().await {
                if let Ok(fresh_id) = self.next_producer_id().await {
                    self.transactions.request(&id, Request::Abort { id: &id, fresh_id });
                }
            }
        }
    }

    /// From now on, the [last state](Self::take_last_states) of an engine includes its commits.
    pub(crate) fn keep_commits(&self) {
        self.shared.keeps_commits.store(true, Ordering::Relaxed);
    }

    /// How the last engine of each partition has ended.
    pub(crate) fn take_last_states(&self) -> Vec<LastState> {
        std::mem::take(&mut *self.shared.last_states.lock()).into_values().collect()
    }

    /// Stops all engines for good. Pending requests get NOT_COORDINATOR.
    pub(crate) fn stop(&self) {
        self.all().into_iter().for_each(HostedCoordinator::stop);

        // An engine that is lent leaves its last state when it returns.
        self.shared.pool.stop();
        drop(self.shared.inspections.write());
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
