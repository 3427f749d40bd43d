//! Finds lagging followers, and sends the leaders' ISR changes to the controller, many in one AlterPartition request.

mod summary;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use milena_isr::{AlterPartitionOutcome, IsrProposal};
use milena_metadata::LeaderRecoveryState;
use milena_peers::controller_channel::{ControllerChannel, check};
use milena_peers::metadata_cache::MetadataCache;
use milena_protocol::messages::alter_partition_request::{BrokerState, PartitionData, TopicData};
use milena_protocol::messages::{AlterPartitionRequest, AlterPartitionResponse, alter_partition_response};
use milena_protocol::{ErrorCode, Uuid};
use milena_replica::partition::Partition;
use milena_replica::replicas::Replicas;
use milena_replica::storage::Storage;
use milena_runtime::{Env, Task};
use milena_types::{BrokerEpoch, BrokerId, PartitionEpoch};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::failover::Failover;
use summary::IsrChange;

/// Limit on the partitions in one request, each of which takes a metadata record.
const MAX_PARTITIONS: usize = 5_000;
/// The pause after a request that did not succeed for every partition.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);
/// The longest time between two checks for lagging followers in a cluster.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A topic id and a partition index.
type PartitionId = (Uuid, i32);
/// A proposal with its partition and the ISR that it would replace.
type Submitted = (Arc<Partition>, Vec<BrokerId>, IsrProposal);

/// The partitions whose proposals have to be sent. Each is queued at most once.
#[derive(Default)]
pub(crate) struct IsrChanges {
    queued: Mutex<BTreeMap<PartitionId, Arc<Partition>>>,
    submitted: Notify,
}

/// A handler can only submit a partition that it has.
impl milena_api::Guarded for IsrChanges {}

impl IsrChanges {
    /// Queues the partition's proposal.
    pub(crate) fn submit(&self, partition: &Arc<Partition>) {
        self.queued.lock().insert((partition.topic.id, partition.index), Arc::clone(partition));
        self.submitted.notify_one();
    }

    /// Starts the `isr` thread.
    ///
    /// # Errors
    /// When no thread can be started.
    pub(crate) fn start(
        storage: &Arc<Storage>,
        channel: &Arc<ControllerChannel>,
        metadata: &Arc<MetadataCache>,
        replicas: &Arc<Replicas>,
        failover: Arc<Failover>,
    ) -> io::Result<(Arc<Self>, Task)> {
        let env = storage.env();
        let storage = Arc::clone(storage);
        let changes = Arc::<Self>::default();
        let shared =
            (Arc::clone(&changes), env.clone(), Arc::clone(channel), Arc::clone(metadata), Arc::clone(replicas));
        let task = env.spawn("isr", |shutdown| async move {
            let (changes, env, channel, metadata, replicas) = &shared;
            let all = async {
                tokio::join!(
                    biased;
                    changes.send_proposals(channel),
                    changes.check_lag(env, metadata, replicas, &failover),
                    failover.watch_followers(env, metadata, |partition| changes.submit(partition)),
                    failover.probe_peers(env, metadata, &storage),
                    failover.return_leaderships(env, replicas),
                )
            };
            shutdown.unless_requested(all).await;
        })?;
        Ok((changes, task))
    }

    async fn check_lag(&self, env: &Env, metadata: &MetadataCache, replicas: &Replicas, failover: &Failover) {
        loop {
            let image = metadata.image().clone();
            let max_lag = metadata.config().replica_lag_time_max();
            let (now, is_active) = (env.monotonic(), |id| image.cluster().is_active(id));
            for partition in replicas.active().iter().filter(|partition| partition.is_leader()) {
                if partition.check_follower_lag(now, max_lag, is_active) {
                    self.submit(partition);
                }
            }
            failover.release_unaffected(replicas, now);
            let is_alone = image.cluster().brokers().all(|broker| broker.id == metadata.node.id);
            drop(image);
            sleep((max_lag / 2).clamp(RETRY_BACKOFF, if is_alone { Duration::MAX } else { MAX_CHECK_INTERVAL })).await;
        }
    }

    async fn send_proposals(&self, channel: &ControllerChannel) {
        let mut last_error = None;
        loop {
            let mut sent = self.take_queued();
            if sent.is_empty() {
                self.submitted.notified().await;
                continue;
            }
            let outcome = alter_partitions(channel, &mut sent).await;
            // INELIGIBLE_REPLICA only means that a follower was fenced a moment ago.
            if let Err(error) = outcome
                && error != ErrorCode::INELIGIBLE_REPLICA
                && last_error != Some(error)
            {
                tracing::warn!(%error, "the controller has not changed an ISR");
            }
            last_error = outcome.err();
            sent.values().for_each(|(partition, ..)| self.submit(partition));
            if outcome.is_err() {
                sleep(RETRY_BACKOFF).await;
            }
        }
    }

    fn take_queued(&self) -> BTreeMap<PartitionId, Submitted> {
        let taken = std::iter::from_fn(|| self.queued.lock().pop_first()).filter(|(_, it)| !it.is_retired());
        let proposed = taken.filter_map(|(id, it)| it.isr_proposal().map(|(isr, proposal)| (id, (it, isr, proposal))));
        proposed.take(MAX_PARTITIONS).collect()
    }
}

/// Sends the proposals, and leaves those in `sent` that have to be sent again.
///
/// # Errors
/// The error of the request, or of a proposal that is retried or may be made again.
async fn alter_partitions(
    channel: &ControllerChannel,
    sent: &mut BTreeMap<PartitionId, Submitted>,
) -> Result<(), ErrorCode> {
    let response = channel.call(3, request(channel, sent)).await?;
    let response: AlterPartitionResponse<'_> = response.decode()?;
    check(response.error_code)?;
    let mut outcome = Ok(());
    let mut changes = Vec::new();
    for topic in &response.topics {
        for result in &topic.partitions {
            let id = (topic.topic_id, result.partition_index);
            let Some(submitted) = sent.get(&id) else { continue };
            let (is_settled, error) = complete(submitted, result, &mut changes);
            if is_settled {
                sent.remove(&id);
            }
            outcome = outcome.and(error);
        }
    }
    summary::log(&changes);
    outcome.and(if sent.is_empty() { Ok(()) } else { Err(ErrorCode::UNKNOWN_SERVER_ERROR) })
}

fn request(channel: &ControllerChannel, sent: &BTreeMap<PartitionId, Submitted>) -> AlterPartitionRequest<'static> {
    let (broker_id, broker_epoch) = (channel.broker_id, channel.broker_epoch());
    let member = |&(id, epoch): &(BrokerId, Option<BrokerEpoch>)| BrokerState {
        broker_id: id.0,
        broker_epoch: BrokerEpoch::to_wire(if id == broker_id { broker_epoch } else { epoch }),
    };
    let mut topics: Vec<TopicData<'_>> = Vec::new();
    for (&(topic_id, partition_index), (.., proposal)) in sent {
        if topics.last().is_none_or(|topic| topic.topic_id != topic_id) {
            topics.push(TopicData { topic_id, partitions: Vec::new() });
        }
        topics.last_mut().expect("the topic was added").partitions.push(PartitionData {
            partition_index,
            leader_epoch: proposal.leader_epoch.0,
            new_isr_with_epochs: proposal.isr.iter().map(member).collect(),
            leader_recovery_state: LeaderRecoveryState::Recovered.value(),
            partition_epoch: proposal.partition_epoch.0,
            ..Default::default()
        });
    }
    AlterPartitionRequest { broker_id: broker_id.0, broker_epoch: BrokerEpoch::to_wire(broker_epoch), topics }
}

/// Applies the result of one proposal. Returns whether it needs no retry, and the error that calls for a pause.
fn complete(
    (partition, before, proposal): &Submitted,
    result: &alter_partition_response::PartitionData<'_>,
    changes: &mut Vec<IsrChange>,
) -> (bool, Result<(), ErrorCode>) {
    let metrics = partition.metrics();
    metrics.isr_failures.add(u64::from(result.error_code != 0));
    match ErrorCode(result.error_code) {
        ErrorCode::NONE if result.leader_epoch == proposal.leader_epoch.0 => {
            let isr = BrokerId::list_from_wire(&result.isr).to_vec();
            changes.push(IsrChange { partition: partition.to_string(), from: before.clone(), to: isr.clone() });
            metrics.isr_shrinks.add(u64::from(isr.len() < before.len()));
            metrics.isr_expands.add(u64::from(isr.len() > before.len()));
            let partition_epoch = PartitionEpoch(result.partition_epoch);
            partition.complete_isr_proposal(proposal, &AlterPartitionOutcome::Accepted { partition_epoch, isr });
            (true, Ok(()))
        }
        error @ (ErrorCode::INELIGIBLE_REPLICA | ErrorCode::OPERATION_NOT_ATTEMPTED) => {
            partition.complete_isr_proposal(proposal, &AlterPartitionOutcome::Rejected);
            (true, Err(error))
        }
        // The partition has changed, perhaps by an earlier attempt. The proposal stays in force until the metadata arrives.
        ErrorCode::NONE
        | ErrorCode::FENCED_LEADER_EPOCH
        | ErrorCode::INVALID_UPDATE_VERSION
        | ErrorCode::NEW_LEADER_ELECTED
        | ErrorCode::INVALID_REQUEST
        | ErrorCode::UNKNOWN_TOPIC_ID
        | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => (true, Ok(())),
        error => (false, Err(error)),
    }
}

#[cfg(test)]
mod tests {
    use milena_peers::controller_channel::testing::Scripted;
    use milena_protocol::{Message, framing};
    use milena_replica::partition::Leadership;
    use milena_replica::testing::partitions::{EPOCH, follower_fetch, led_by, topic};

    use super::*;

    /// Proposes to add broker 2, and has the controller return these errors in turn. Returns whether the proposal is
    /// still pending, and whether the follower is in the ISR.
    async fn expand(errors: &[ErrorCode]) -> (bool, bool) {
        let partition = Arc::clone(topic(&[&[]]).topics().partitions().next().unwrap());
        let leadership = Leadership { replicas: vec![BrokerId(1), BrokerId(2)], ..led_by(1, EPOCH, &[1]) };
        partition.apply_leadership(&leadership).unwrap();
        assert!(follower_fetch(&partition, 2, 0, 0).has_proposed);
        let left = Arc::new(Mutex::new(errors.to_vec()));
        let script = Arc::clone(&left);
        let controller = Scripted::new(move |frame| {
            let (_, mut body) = framing::decode_request_header(frame).unwrap();
            let topic = AlterPartitionRequest::decode(&mut body, 3).unwrap().topics.remove(0);
            let members = topic.partitions[0].new_isr_with_epochs.iter().map(|it| (it.broker_id, it.broker_epoch));
            assert_eq!(members.collect::<Vec<_>>(), [(1, 77), (2, -1)]);
            let (error_code, isr) = (script.lock().remove(0).0, vec![1, 2].into());
            let result = alter_partition_response::PartitionData {
                error_code,
                leader_epoch: EPOCH,
                partition_epoch: 1,
                isr,
                ..Default::default()
            };
            let topics =
                vec![alter_partition_response::TopicData { topic_id: topic.topic_id, partitions: vec![result] }];
            Ok(AlterPartitionResponse { topics, ..Default::default() })
        });
        let (changes, channel) = (IsrChanges::default(), ControllerChannel::new(controller, BrokerId(1)));
        channel.set_broker_epoch(BrokerEpoch(77));
        changes.submit(&partition);
        _ = tokio::time::timeout(Duration::from_secs(60), changes.send_proposals(&channel)).await;
        assert_eq!(*left.lock(), []);
        (partition.isr_proposal().is_some(), follower_fetch(&partition, 2, 0, 0).is_in_sync)
    }

    #[tokio::test(start_paused = true)]
    async fn a_proposal_is_retried_dropped_or_kept_as_the_error_requires() {
        assert_eq!(expand(&[ErrorCode::UNKNOWN_SERVER_ERROR, ErrorCode::NONE]).await, (false, true));
        assert_eq!(expand(&[ErrorCode::INELIGIBLE_REPLICA]).await, (false, false));
        assert_eq!(expand(&[ErrorCode::INVALID_UPDATE_VERSION]).await, (true, false));
    }
}
