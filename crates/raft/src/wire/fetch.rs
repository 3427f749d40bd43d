//! Fetch. v13: topic ids. v15: ReplicaState. v16: node endpoints. v17: directory id. v18: high watermark.
//! FetchSnapshot. v1: directory id, node endpoints.

use std::time::Duration;

use milena_protocol::messages::{
    FetchRequest, FetchResponse, FetchSnapshotRequest, FetchSnapshotResponse, fetch_request, fetch_response,
    fetch_snapshot_request, fetch_snapshot_response,
};
use milena_protocol::{ErrorCode, Records, Uuid};
use milena_types::{BrokerId, LeaderEpoch, Offset};

use super::{Checked, METADATA_TOPIC, check, check_cluster_id, current_leader, error_code, leader_node, only, replica};
use crate::log::OffsetAndEpoch;
use crate::message::{Fetch, FetchSnapshot, Reply, Request, Response};

const METADATA_TOPIC_ID: Uuid = Uuid::ONE;
const FIRST_REPLICA_STATE_VERSION: i16 = 15;
const FIRST_ENDPOINTS_VERSION: i16 = 16;

fn saturating_i32(value: impl TryInto<i32>) -> i32 {
    value.try_into().unwrap_or(i32::MAX)
}

fn position(end_offset: i64, epoch: i32) -> OffsetAndEpoch {
    OffsetAndEpoch { end_offset: Offset(end_offset), epoch: LeaderEpoch(epoch) }
}

pub(super) fn request<'a>(fetch: &Fetch, version: i16, cluster_id: &'a str) -> FetchRequest<'a> {
    let partition = fetch_request::FetchPartition {
        current_leader_epoch: fetch.epoch.0,
        fetch_offset: fetch.log_end.end_offset.0,
        last_fetched_epoch: fetch.log_end.epoch.0,
        replica_directory_id: fetch.replica.directory_id,
        high_watermark: Offset::to_wire(fetch.high_watermark),
        ..Default::default()
    };
    let topic =
        fetch_request::FetchTopic { topic_id: METADATA_TOPIC_ID, partitions: vec![partition], ..Default::default() };

    let mut request = FetchRequest {
        cluster_id: Some(cluster_id.into()),
        max_wait_ms: saturating_i32(fetch.max_wait.as_millis()),
        max_bytes: saturating_i32(fetch.max_bytes),
        topics: vec![topic],
        ..Default::default()
    };

    if version >= FIRST_REPLICA_STATE_VERSION {
        request.replica_state.replica_id = fetch.replica.id.0;
    } else {
        request.replica_id = fetch.replica.id.0;
    }
    request
}

pub(super) fn from_request(request: &FetchRequest<'_>, version: i16, cluster_id: &str) -> Checked {
    check_cluster_id(request.cluster_id.as_deref(), cluster_id)?;
    let topic = only(&request.topics, |topic| topic.topic_id == METADATA_TOPIC_ID)?;
    let partition = only(&topic.partitions, |partition| partition.partition == 0)?;

    let id = if version >= FIRST_REPLICA_STATE_VERSION { request.replica_state.replica_id } else { request.replica_id };
    Ok(Request::Fetch(Fetch {
        replica: replica(id, partition.replica_directory_id),
        epoch: LeaderEpoch(partition.current_leader_epoch),
        log_end: position(partition.fetch_offset, partition.last_fetched_epoch),
        high_watermark: Offset::from_wire(partition.high_watermark),
        max_wait: Duration::from_millis(request.max_wait_ms.try_into().map_err(|_| ErrorCode::INVALID_REQUEST)?),
        max_bytes: request.max_bytes.try_into().unwrap_or(0),
    }))
}

pub(super) fn response<'a>(response: &'a Response, version: i16, records: &'a [u8]) -> FetchResponse<'a> {
    let leader = &response.leader;
    let mut partition = fetch_response::PartitionData {
        error_code: error_code(response.result),
        high_watermark: -1,
        current_leader: fetch_response::LeaderIdAndEpoch {
            leader_id: BrokerId::to_wire(leader.id),
            leader_epoch: leader.epoch.0,
        },
        records: Some(Records::Bytes(records)),
        ..Default::default()
    };
    match response.result {
        Ok(Reply::Records { high_watermark, log_start_offset }) => {
            partition.high_watermark = Offset::to_wire(high_watermark);
            partition.log_start_offset = log_start_offset.0;
        }
        Ok(Reply::Diverging(OffsetAndEpoch { end_offset, epoch })) => {
            partition.diverging_epoch = fetch_response::EpochEndOffset { epoch: epoch.0, end_offset: end_offset.0 };
        }
        Ok(Reply::Snapshot(OffsetAndEpoch { end_offset, epoch })) => {
            partition.snapshot_id = fetch_response::SnapshotId { end_offset: end_offset.0, epoch: epoch.0 };
        }
        _ => {}
    }

    let topic = fetch_response::FetchableTopicResponse {
        topic_id: METADATA_TOPIC_ID,
        partitions: vec![partition],
        ..Default::default()
    };
    let nodes = leader_node(leader, version >= FIRST_ENDPOINTS_VERSION).map(|(node_id, host, port)| {
        fetch_response::NodeEndpoint { node_id, host: host.into(), port: port.into(), rack: None }
    });
    FetchResponse { responses: vec![topic], node_endpoints: nodes.collect(), ..Default::default() }
}

pub(super) fn from_response<'a>(response: &FetchResponse<'a>) -> Result<(Response, &'a [u8]), ErrorCode> {
    check(response.error_code)?;
    let topic = only(&response.responses, |topic| topic.topic_id == METADATA_TOPIC_ID)?;
    let partition = only(&topic.partitions, |partition| partition.partition_index == 0)?;

    // The fields of an absent divergence or snapshot are -1. One that is only partly set is corrupt.
    let diverging = &partition.diverging_epoch;
    let snapshot = &partition.snapshot_id;
    let reply = if diverging.epoch >= 0 && diverging.end_offset >= 0 {
        Ok(Reply::Diverging(position(diverging.end_offset, diverging.epoch)))
    } else if snapshot.epoch >= 0 && snapshot.end_offset > 0 {
        Ok(Reply::Snapshot(position(snapshot.end_offset, snapshot.epoch)))
    } else if diverging.epoch >= 0 || snapshot.epoch >= 0 || snapshot.end_offset >= 0 {
        Err(ErrorCode::CORRUPT_MESSAGE)
    } else {
        let high_watermark = Offset::from_wire(partition.high_watermark);
        Ok(Reply::Records { high_watermark, log_start_offset: Offset(partition.log_start_offset) })
    };

    let nodes = response.node_endpoints.iter().map(|node| (node.node_id, &*node.host, node.port));
    let leader = current_leader(partition.current_leader.leader_id, partition.current_leader.leader_epoch, nodes);
    let records = partition.records.map_or(&[][..], |records| records.bytes());
    Ok((Response { leader, result: check(partition.error_code).and(reply) }, records))
}

pub(super) fn snapshot_request<'a>(fetch: &FetchSnapshot, cluster_id: &'a str) -> FetchSnapshotRequest<'a> {
    let OffsetAndEpoch { end_offset, epoch } = fetch.snapshot;
    let partition = fetch_snapshot_request::PartitionSnapshot {
        partition: 0,
        current_leader_epoch: fetch.epoch.0,
        snapshot_id: fetch_snapshot_request::SnapshotId { end_offset: end_offset.0, epoch: epoch.0 },
        position: fetch.position.cast_signed(),
        replica_directory_id: fetch.replica.directory_id,
    };
    FetchSnapshotRequest {
        cluster_id: Some(cluster_id.into()),
        replica_id: fetch.replica.id.0,
        max_bytes: saturating_i32(fetch.max_bytes),
        topics: vec![fetch_snapshot_request::TopicSnapshot {
            name: METADATA_TOPIC.into(),
            partitions: vec![partition],
        }],
    }
}

pub(super) fn from_snapshot_request(request: &FetchSnapshotRequest<'_>, cluster_id: &str) -> Checked {
    check_cluster_id(request.cluster_id.as_deref(), cluster_id)?;
    let topic = only(&request.topics, |topic| topic.name == METADATA_TOPIC)?;
    let partition = only(&topic.partitions, |partition| partition.partition == 0)?;
    Ok(Request::FetchSnapshot(FetchSnapshot {
        replica: replica(request.replica_id, partition.replica_directory_id),
        epoch: LeaderEpoch(partition.current_leader_epoch),
        snapshot: position(partition.snapshot_id.end_offset, partition.snapshot_id.epoch),
        // A negative position becomes one that is out of range.
        position: partition.position.cast_unsigned(),
        max_bytes: request.max_bytes.try_into().unwrap_or(0),
    }))
}

pub(super) fn snapshot_response<'a>(
    response: &'a Response,
    version: i16,
    bytes: &'a [u8],
) -> FetchSnapshotResponse<'a> {
    let leader = &response.leader;
    let mut partition = fetch_snapshot_response::PartitionSnapshot {
        error_code: error_code(response.result),
        current_leader: fetch_snapshot_response::LeaderIdAndEpoch {
            leader_id: BrokerId::to_wire(leader.id),
            leader_epoch: leader.epoch.0,
        },
        unaligned_records: Some(Records::Bytes(bytes)),
        ..Default::default()
    };
    if let Ok(Reply::Chunk { snapshot: OffsetAndEpoch { end_offset, epoch }, size, position, .. }) = response.result {
        partition.snapshot_id = fetch_snapshot_response::SnapshotId { end_offset: end_offset.0, epoch: epoch.0 };
        partition.size = size.cast_signed();
        partition.position = position.cast_signed();
    }

    let topic = fetch_snapshot_response::TopicSnapshot { name: METADATA_TOPIC.into(), partitions: vec![partition] };
    let nodes = leader_node(leader, version >= 1).map(|(node_id, host, port)| fetch_snapshot_response::NodeEndpoint {
        node_id,
        host: host.into(),
        port,
    });
    FetchSnapshotResponse { topics: vec![topic], node_endpoints: nodes.collect(), ..Default::default() }
}

pub(super) fn from_snapshot_response<'a>(
    response: &FetchSnapshotResponse<'a>,
) -> Result<(Response, &'a [u8]), ErrorCode> {
    check(response.error_code)?;
    let topic = only(&response.topics, |topic| topic.name == METADATA_TOPIC)?;
    let partition = only(&topic.partitions, |partition| partition.index == 0)?;

    let bytes = partition.unaligned_records.map_or(&[][..], |records| records.bytes());
    let reply = Reply::Chunk {
        snapshot: position(partition.snapshot_id.end_offset, partition.snapshot_id.epoch),
        size: partition.size.try_into().unwrap_or(0),
        position: partition.position.cast_unsigned(),
        len: bytes.len() as u64,
    };

    let nodes = response.node_endpoints.iter().map(|node| (node.node_id, &*node.host, node.port.into()));
    let leader = current_leader(partition.current_leader.leader_id, partition.current_leader.leader_epoch, nodes);
    Ok((Response { leader, result: check(partition.error_code).map(|()| reply) }, bytes))
}
