//! Requests to the brokers that may lead a partition in place of this one.

use std::sync::Arc;
use std::time::Duration;

use milena_peers::metadata_cache::MetadataCache;
use milena_peers::topic_client::{OffsetSpec, PartitionRef, Requester, Route, TopicClient};
use milena_protocol::ErrorCode;
use milena_replica::partition::{Drain, Partition};
use milena_runtime::Env;
use milena_types::{BrokerId, LeaderEpoch};
use tokio::time::{Instant, sleep, timeout_at};

use super::POLL_INTERVAL;

/// After this time without a follower's answer, the controller's is probably sooner.
const MAX_CONFIRMATION: Duration = Duration::from_millis(100);

pub(crate) struct Successors {
    pub client: TopicClient,
}

impl Successors {
    pub(crate) fn new(env: &Env, metadata: &Arc<MetadataCache>) -> Self {
        Self { client: TopicClient::new(env, metadata, "successor", Route::Listener).with_acks_1() }
    }

    /// Asks the followers whether they know of a later leader epoch, and returns the partitions for which one does, or has
    /// not answered. In all others, no successor had taken a write when this was called.
    pub(crate) async fn unconfirmed(&self, led: Vec<Arc<Partition>>) -> Vec<Arc<Partition>> {
        let ask = |partition: &Partition| {
            let Some((epoch, followers)) = partition.handover().successors() else { return Vec::new() };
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

    /// Sends a batch to the leader of a partition that this broker has [handed over](Drain::is_handed_over). Returns false
    /// if the batch is this broker's to append after all.
    ///
    /// # Errors
    /// The leader's, or NOT_LEADER_OR_FOLLOWER if none has taken the batch by `deadline`.
    pub(crate) async fn forward(
        &self,
        partition: &Partition,
        batch: &[u8],
        deadline: Instant,
    ) -> Result<bool, ErrorCode> {
        while Drain::is_handed_over(partition) {
            if let Some(leader) = self.leader_of(partition) {
                match self.client.queue_append(leader, reference(partition, None), batch.to_vec()).await {
                    // The successor has yet to apply its election, or to become exempt.
                    Err(ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::NOT_ENOUGH_REPLICAS) => {}
                    outcome => return outcome.map(|()| true),
                }
            }

            if partition.is_retired() || Instant::now() >= deadline {
                return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(false)
    }

    /// The other broker that clients are sent to. A slow disk may keep the partition from learning of it.
    fn leader_of(&self, partition: &Partition) -> Option<BrokerId> {
        let metadata = self.client.metadata();
        let image = metadata.routing_image();
        let leader = image.topics().get_by_id(partition.topic.id)?.partition(partition.index)?.leader;
        leader.filter(|leader| *leader != metadata.node.id)
    }
}

fn reference(partition: &Partition, leader_epoch: Option<LeaderEpoch>) -> PartitionRef {
    let topic = &partition.topic;
    PartitionRef { topic: topic.name.as_str().into(), topic_id: Some(topic.id), index: partition.index, leader_epoch }
}
