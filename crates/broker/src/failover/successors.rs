//! Requests to the brokers that may lead a partition in place of this one.

use std::sync::Arc;
use std::time::Duration;

use milena_peers::metadata_cache::MetadataCache;
use milena_peers::topic_client::{OffsetSpec, PartitionRef, Requester, Route, TopicClient};
use milena_protocol::ErrorCode;
use milena_replica::partition::Partition;
use milena_runtime::Env;
use milena_types::LeaderEpoch;
use tokio::time::{Instant, timeout_at};

/// After this time without a follower's answer, the controller's is probably sooner.
const MAX_CONFIRMATION: Duration = Duration::from_millis(100);

pub(crate) struct Successors {
    pub client: TopicClient,
}

impl Successors {
    pub(crate) fn new(env: &Env, metadata: &Arc<MetadataCache>) -> Self {
        Self { client: TopicClient::new(env, metadata, "successor", Route::Listener) }
    }

    /// Asks the followers whether they know of a later leader epoch, and returns the partitions for which one does, or has
    /// not answered. In all others, no successor had taken a write when this was called.
    pub(crate) async fn unconfirmed(&self, led: Vec<Arc<Partition>>) -> Vec<Arc<Partition>> {
        let ask = |partition: &Partition| {
            let Some((epoch, followers)) = partition.successors() else { return Vec::new() };
            let ask = |id| {
                let partition = reference(partition, Some(epoch));
                self.client.queue_offset(id, Requester::Debugging, OffsetSpec::Latest, partition)
            };
            followers.into_iter().map(ask).collect()
        };
        let asked = Vec::from_iter(led.into_iter().map(|partition| (ask(&partition), partition)));

        let deadline = Instant::now() + MAX_CONFIRMATION;
        let mut unconfirmed = Vec::new();
        for (answers, partition) in asked {
            for answer in answers {
                let answer = timeout_at(deadline, answer).await;
                if !matches!(answer, Ok(Ok(Ok(_) | Err(ErrorCode::UNKNOWN_LEADER_EPOCH)))) {
                    unconfirmed.push(partition);
                    break;
                }
            }
        }
        unconfirmed
    }
}

fn reference(partition: &Partition, leader_epoch: Option<LeaderEpoch>) -> PartitionRef {
    let topic = &partition.topic;
    PartitionRef { topic: topic.name.as_str().into(), topic_id: Some(topic.id), index: partition.index, leader_epoch }
}
