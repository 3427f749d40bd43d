//! The handle through which a program observes a node.

use std::sync::Arc;

use milena_broker::{BrokerMonitor, PathWarning, PathWarnings};
use milena_config::BrokerConfig;
use milena_memory::Budget;
use milena_metrics::{Collector, Exposition, Registry, Slot};
use milena_replica::metrics::LOCK_TIMEOUT;
use milena_runtime::Env;
use milena_types::{BrokerId, Offset};

use crate::quorum::QuorumMetrics;

// A rollout reads these two reasons from pods that run another release, so their texts are frozen.
const NO_QUORUM: &str = "waiting for the controller quorum";
const NOT_RUNNING: &str = "starting or stopping";

/// The metrics and the readiness of one node. It exists before the node, so it also works during log recovery.
#[derive(Clone)]
pub struct Monitor {
    registry: Registry,
    memory: Budget,
    id: BrokerId,
    is_broker: bool,
    pub(crate) broker: Slot<BrokerMonitor>,
    pub(crate) quorum: Slot<QuorumMetrics>,
    pub(crate) path_warnings: Arc<PathWarnings>,
}

impl Monitor {
    /// A monitor for a node that will start with `config`.
    pub fn new(config: &BrokerConfig) -> Self {
        Self {
            registry: Registry::default(),
            memory: Budget::new(config.memory_scale()),
            id: config.node_id(),
            is_broker: config.is_broker(),
            broker: Slot::default(),
            quorum: Slot::default(),
            path_warnings: Arc::default(),
        }
    }

    /// Has the broker report these to `milena doctor`. Only the first call counts.
    pub fn set_path_warnings(&self, warnings: Vec<PathWarning>) {
        _ = self.path_warnings.0.set(warnings);
    }

    /// Has the components that start with `env` register their metrics here, and share this budget.
    pub(crate) fn attach(&self, env: Env) -> Env {
        env.with_metrics(self.registry.clone()).with_memory(self.memory.clone())
    }

    /// The node's memory budget, which the services beside it use too.
    pub fn memory(&self) -> &Budget {
        &self.memory
    }

    /// Adds the metrics of a service beside the node, for as long as `collector` lives.
    pub fn register<T: Collector>(&self, collector: Arc<T>) -> Arc<T> {
        self.registry.register(collector)
    }

    /// `node.id`.
    pub fn node_id(&self) -> BrokerId {
        self.id
    }

    /// Why the node is not ready, if it is not. With `in_sync`, a broker's replicas must have caught up too. A running
    /// broker stays ready without a quorum, because it still serves its partitions.
    pub fn unready_reason(&self, in_sync: bool) -> Option<&'static str> {
        match (self.broker.get(), self.quorum.get()) {
            (_, Some(quorum)) if in_sync && quorum.has_lost_vote() => {
                Some("not a voter with this disk: set controller.quorum.auto.join.enable=true")
            }
            (Some(broker), _) => broker.unready_reason(in_sync),
            (None, Some(quorum)) if !quorum.has_joined() => Some(NO_QUORUM),
            (None, Some(_)) if !self.is_broker => None,
            (None, _) => Some(NOT_RUNNING),
        }
    }

    /// Whether a text has the [`unready_reason`](Self::unready_reason) of a node that takes no part in a cluster.
    pub fn is_outside_quorum(text: &str) -> bool {
        text.contains(NO_QUORUM) || text.contains(NOT_RUNNING)
    }

    /// Writes all metrics. It blocks on the node's locks, and needs a runtime with sockets for the lag of groups.
    pub async fn collect(&self, out: &mut Exposition) {
        out.gauge("milena_ready", "1 while /readyz succeeds.").value(u8::from(self.unready_reason(false).is_none()));
        self.registry.collect(out);
        if let Some(broker) = self.broker.get() {
            broker.collect_lag(out).await;
        }
    }

    /// The base offset, the size and the largest timestamp of each segment of a local replica. May read the disk.
    pub fn segments(&self, topic: &str, partition: i32) -> Option<Vec<(Offset, u64, Option<i64>)>> {
        let replica = self.broker.get()?.replica(topic, partition)?;
        // A hung write must not keep the console's threads.
        drop(replica.try_log_for(LOCK_TIMEOUT)?);
        Some(replica.read_view(|log| log.view_of_all(), |view| view.describe_segments()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reasons_that_a_rollout_reads_have_their_released_texts() {
        assert_eq!([NO_QUORUM, NOT_RUNNING], ["waiting for the controller quorum", "starting or stopping"]);
    }
}
