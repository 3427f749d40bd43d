//! The running parts of a broker, and the order in which they stop.

use std::sync::Arc;

use milena_metadata::SCHEMAS_TOPIC;
use milena_mirror::Mirrors;
use milena_peers::producer_ids::ProducerIds;
use milena_peers::single_partition::SinglePartition;
use milena_peers::topic_client::{Route, TopicClient};
use milena_protocol::ErrorCode;
use milena_remote::tiering::Tiering;
use milena_replica::cleaner::LogCleaner;
use milena_replica::fetcher::Fetchers;
use milena_runtime::{Task, ThreadPool};

use super::BrokerError;
use crate::broker_core::BrokerCore;
use crate::coordinators::Coordinators;
use crate::lifecycle::LifecycleHandle;
use crate::monitor::BrokerMonitor;
use crate::request_threads::RequestThreads;

/// Everything but the reactors. Startup fills it step by step, so that a failure can stop what runs.
pub(super) struct Components {
    pub core: BrokerCore,
    pub lifecycle: LifecycleHandle,
    pub coordinators: Arc<Coordinators>,
    pub readers: ThreadPool,
    pub threads: RequestThreads,
    pub fetchers: Arc<Fetchers>,
    pub mirrors: Arc<Mirrors>,
    pub cleaner: Option<LogCleaner>,
    pub producer_ids: ProducerIds,
    pub tiering: Option<Tiering>,
    pub monitor: Arc<BrokerMonitor>,
    /// Whether the logs may have been opened.
    pub has_logs: bool,
    /// The tasks that write to logs. A new one that needs no place of its own in the shutdown goes here.
    pub log_tasks: Vec<Task>,
    /// The `lifecycle` and `metadata` threads, which the controlled shutdown needs.
    pub cluster_tasks: Vec<Task>,
}

impl Components {
    pub(super) fn schemas_log(&self) -> SinglePartition {
        let BrokerCore { env, metadata, replicas, .. } = &self.core;
        let client = TopicClient::new(env, metadata, "schemas", Route::Direct(Arc::clone(replicas)));
        SinglePartition { client, name: SCHEMAS_TOPIC }
    }

    /// Stops what a failed start has started. A clean shutdown stays one if no log was opened or the start was interrupted.
    pub(super) async fn abort_start(mut self, error: BrokerError) -> BrokerError {
        self.stop_log_work().await;
        self.stop_cluster_tasks().await;

        let BrokerCore { env, storage, replicas, channel, .. } = &self.core;
        match (&error, channel.broker_epoch()) {
            _ if env.fatal().check().is_err() => {}
            (_, epoch) if !self.has_logs => storage.restore_clean_markers(epoch),
            (BrokerError::Interrupted, Some(epoch)) => {
                return storage.close(replicas, epoch).map_or_else(Into::into, |()| error);
            }
            _ => {}
        }
        error
    }

    pub(super) fn has_active_peer(&self) -> bool {
        let metadata = &self.core.metadata;
        metadata.image().cluster().brokers().any(|broker| broker.id != metadata.node.id && broker.is_active())
    }

    /// Has the controller move the leaderships away. Returns at once if that is disabled or has happened.
    pub(super) async fn controlled_shutdown(&self) -> Result<(), ErrorCode> {
        let is_enabled = self.core.metadata.config().controlled_shutdown_enable();
        if is_enabled { self.lifecycle.shut_down().await } else { Ok(()) }
    }

    /// Stops everything that reads or writes logs.
    pub(super) async fn stop_log_work(&mut self) {
        // Retention's task is awaited below. From now on it skips the rest of its pass, which could take long.
        self.core.storage.stop_retention();

        // Records from other brokers and clusters stop first, because a mirror also commits to the coordinators.
        self.mirrors.stop().await;
        self.fetchers.stop().await;

        // Unfinished requests are dropped and their queued appends finish, so that none reaches a stopped coordinator.
        self.threads.stop().await;
        self.coordinators.stop();

        // The logs no longer grow, so no marker follows the relay's last uploads, and the coordinators' states are final.
        if let Some(tiering) = self.tiering.take() {
            tiering.stop(self.coordinators.take_last_states()).await;
        }

        // No request waits for these readers any more. A share task or a scrape that asks later gets no result.
        self.readers.stop();
        self.monitor.ages.stop();

        // The next start repeats an unfinished cleaning and resumes a move, so neither is awaited to its end.
        if let Some(cleaner) = self.cleaner.take() {
            cleaner.stop().await;
        }
        self.core.storage.mover().stop();
        for task in self.log_tasks.drain(..) {
            task.stop().await;
        }

        // Each part above may have queued an fsync, and those finish first.
        self.core.storage.flusher().stop();
    }

    pub(super) async fn stop_cluster_tasks(&mut self) {
        for task in self.cluster_tasks.drain(..) {
            task.stop().await;
        }
    }
}
