//! Finds out whether the logs of the coordinators still have what was committed at an earlier backup. It asks where the
//! leader epoch of that time ends, as a follower does, so new records cannot hide a loss.

use std::collections::{BTreeMap, BTreeSet};

use milena_coordinator::partition_for;
use milena_coordinator::share::ShareKey;
use milena_metadata::{Image, OFFSETS_TOPIC};
use milena_peers::topic_client::{OffsetSpec, PartitionRef, Requester, TopicClient};
use milena_protocol::Uuid;
use milena_protocol::messages::OffsetForLeaderEpochRequest;
use milena_protocol::messages::offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use milena_rpc::RpcError;
use milena_types::{BrokerId, LeaderEpoch};

use crate::backup::{Backup, CommittedEnd, GroupKind};

const SHARE_TOPIC: &str = "__share_group_state";
const TOPICS: [&str; 2] = [OFFSETS_TOPIC, SHARE_TOPIC];

/// A partition of one of the coordinators' topics.
pub(super) struct Log {
    pub leader: Option<BrokerId>,
    partition: PartitionRef,
    topic_id: Uuid,
    leader_epoch: LeaderEpoch,
    earlier: Option<CommittedEnd>,
}

/// The topic, the index and the end of a log.
pub(super) type End = (String, i32, CommittedEnd);

pub(super) fn logs(image: &Image, backup: &Backup) -> Vec<Log> {
    let mut logs = Vec::new();
    for topic in TOPICS.into_iter().filter_map(|name| image.topics().get(name)) {
        let ends = backup.coordinator_ends.get(&*topic.name);
        logs.extend((0..).zip(&topic.partitions).map(|(index, it)| Log {
            leader: it.leader,
            partition: PartitionRef::of(topic, index, Some(it.leader_epoch)),
            topic_id: topic.id,
            leader_epoch: it.leader_epoch,
            earlier: ends.and_then(|ends| ends.get(&index)).copied(),
        }));
    }
    logs
}

/// Whether one of a broker's logs has lost committed records, or its response leaves that open. Only a log that has had an
/// election needs a request.
pub(super) async fn may_have_lost(client: &TopicClient, broker: BrokerId, logs: &[Log]) -> Result<bool, RpcError> {
    let known = logs.iter().filter_map(|log| Some((log, log.earlier.filter(|earlier| earlier.offset > 0)?)));
    if known.clone().any(|(log, earlier)| log.topic_id != earlier.topic_id) {
        return Ok(true);
    }
    let elected = Vec::from_iter(known.filter(|(log, earlier)| log.leader_epoch.0 != earlier.leader_epoch));
    if elected.is_empty() {
        return Ok(false);
    }

    let topics = elected.chunk_by(|(one, _), (other, _)| one.topic_id == other.topic_id).map(|of_topic| {
        let partitions = of_topic.iter().map(|(log, earlier)| OffsetForLeaderPartition {
            partition: log.partition.index,
            current_leader_epoch: -1,
            leader_epoch: earlier.leader_epoch,
        });
        OffsetForLeaderTopic {
            topic: of_topic[0].0.partition.topic.to_string().into(),
            partitions: partitions.collect(),
        }
    });
    let request = OffsetForLeaderEpochRequest { replica_id: client.metadata().node.id.0, topics: topics.collect() };
    let response = client.call(broker, &request, 4).await?;
    let response = response.decode()?;

    // An error comes with the offset -1.
    let end_offset = |at: &PartitionRef| {
        let topic = response.topics.iter().find(|topic| *topic.topic == *at.topic)?;
        topic.partitions.iter().find(|it| it.partition == at.index).map(|it| it.end_offset)
    };
    Ok(elected.iter().any(|(log, earlier)| end_offset(&log.partition) < Some(earlier.offset)))
}

/// The ends of those of a broker's logs that it reports.
pub(super) async fn ends(client: &TopicClient, broker: BrokerId, logs: &[Log]) -> Result<Vec<End>, RpcError> {
    if logs.is_empty() {
        return Ok(Vec::new());
    }

    let partitions = Vec::from_iter(logs.iter().map(|log| log.partition.clone()));
    let offsets = client.offsets(broker, Requester::Consumer, OffsetSpec::Latest, &partitions).await?;
    let ends = logs.iter().zip(offsets).filter_map(|(log, offset)| {
        let end = CommittedEnd { topic_id: log.topic_id, leader_epoch: log.leader_epoch.0, offset: offset.ok()?.0 };
        Some((log.partition.topic.to_string(), log.partition.index, end))
    });
    Ok(ends.collect())
}

/// Notes how far each coordinator was when the offsets of the groups in `fresh` were read. One that has reported the end of
/// its log but none of its groups is still loading, so the last state of its predecessor is newer than the backup.
pub(super) fn record_reads(image: &Image, backup: &mut Backup, ends: &[End], fresh: &BTreeSet<String>) {
    let mut has_responded = BTreeMap::<_, bool>::new();
    let mut note = |log: &'static str, key: &str, group: &String| {
        let Some(count) = image.topics().get(log).map(|topic| topic.partitions.len() as i32) else { return };
        *has_responded.entry((log, partition_for(key, count))).or_default() |= fresh.contains(group);
    };
    for topic in backup.topics.values() {
        for (kind, group, offsets) in topic.group_offsets() {
            match kind {
                GroupKind::Consumer => note(OFFSETS_TOPIC, group, group),
                GroupKind::Share => {
                    for &partition in offsets.keys() {
                        let key = ShareKey { topic: topic.id, group: group.as_str().into(), partition };
                        note(SHARE_TOPIC, &key.to_string(), group);
                    }
                }
            }
        }
    }

    let reads = backup.coordinator_reads.get_or_insert_default();
    for (log, index, end) in ends {
        if has_responded.get(&(log.as_str(), *index)) != Some(&false) {
            reads.entry(log.clone()).or_default().insert(*index, *end);
        }
    }
}
