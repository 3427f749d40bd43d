//! AssignReplicasToDirs: a broker reports which log directory holds each of its replicas (KIP-858).

use std::collections::BTreeMap;

use milena_metadata::{Broker, Topic};
use milena_protocol::messages::assign_replicas_to_dirs_response::{DirectoryData, PartitionData, TopicData};
use milena_protocol::messages::{AssignReplicasToDirsRequest, AssignReplicasToDirsResponse};
use milena_protocol::{ErrorCode, Uuid};
use milena_types::{BrokerEpoch, BrokerId};

use super::change::{BrokerChange, Election, PartitionChange, PartitionChangeBuilder};
use crate::view::{Records, View};

/// Handles an AssignReplicasToDirs request. Each partition succeeds or fails independently. If one is listed twice, the
/// last entry wins.
pub(crate) fn assign_replicas_to_dirs(
    view: View<'_>,
    request: &AssignReplicasToDirsRequest,
) -> Result<(Records, AssignReplicasToDirsResponse), ErrorCode> {
    if !view.image.features().metadata_version().supports_directories() {
        return Err(ErrorCode::UNSUPPORTED_VERSION);
    }
    let broker = view.broker(BrokerId(request.broker_id), BrokerEpoch(request.broker_epoch))?;

    let mut changes = BTreeMap::new();
    let mut directories = Vec::new();
    for directory in &request.directories {
        let mut topics = Vec::new();
        for requested in &directory.topics {
            let topic = view.image.topics().get_by_id(requested.topic_id);
            let mut partitions = Vec::with_capacity(requested.partitions.len());
            for partition in &requested.partitions {
                let partition_index = partition.partition_index;
                let code = match topic {
                    None => ErrorCode::UNKNOWN_TOPIC_ID,
                    Some(topic) => match assign(view, broker, topic, partition_index, directory.id) {
                        Ok(change) => {
                            changes.insert((&*topic.name, partition_index), change);
                            ErrorCode::NONE
                        }
                        Err(code) => code,
                    },
                };
                partitions.push(PartitionData { partition_index, error_code: code.0 });
            }
            topics.push(TopicData { topic_id: requested.topic_id, partitions });
        }
        directories.push(DirectoryData { id: directory.id, topics });
    }

    let records = changes.into_values().flatten().map(Into::into).collect();
    Ok((records, AssignReplicasToDirsResponse { directories, ..Default::default() }))
}

/// A replica in a directory that is not online leaves the ISR and the leadership. One in an online directory may be
/// newly created and empty, so it starts an election only if its broker would have reported that.
fn assign(
    view: View<'_>,
    broker: &Broker,
    topic: &Topic,
    index: i32,
    directory: Uuid,
) -> Result<Option<PartitionChange>, ErrorCode> {
    let partition = topic.partition(index).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    if !partition.replicas.contains(&broker.id) {
        return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
    }

    let id = broker.id;
    let builder = PartitionChangeBuilder::new(view, topic, index, partition).directory(id, directory);
    if !broker.has_online(directory) {
        return Ok(builder.broker_change(BrokerChange::Leaving(id)).build());
    }

    let elects = partition.leader.is_none() && partition.replicas.len() > 1 && view.reports.logs(broker).is_some();
    let builder = if elects { builder.election(Election::Online) } else { builder };
    Ok(builder.build())
}
