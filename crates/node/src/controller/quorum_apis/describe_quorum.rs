//! DescribeQuorum. v1: last fetch times. v2: directory ids, voter endpoints, error messages.

use std::borrow::Cow;

use milena_controller::{Request, RequestError};
use milena_protocol::messages::DescribeQuorumRequest;
use milena_protocol::messages::describe_quorum_response::{
    DescribeQuorumResponse, Listener, Node as NodeAddress, PartitionData, ReplicaState, TopicData,
};
use milena_protocol::{ErrorCode, Uuid};
use milena_raft::Voter;

use super::QuorumStatus;

const METADATA_TOPIC: &str = "__cluster_metadata";
/// First version with directory ids and the voters' endpoints. The encoder does not drop them in older versions.
const FIRST_DIRECTORY_VERSION: i16 = 2;

pub(super) fn handle(request: &Request, quorum: &QuorumStatus<'_>, now_ms: i64) -> Result<Vec<u8>, RequestError> {
    let body: DescribeQuorumRequest<'_> = request.decode()?;
    let mut response = response(&body, quorum, now_ms);
    if request.version < FIRST_DIRECTORY_VERSION {
        response.nodes.clear();
        let partitions = response.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
        let voters = partitions.flat_map(|partition| &mut partition.current_voters);
        voters.for_each(|voter| voter.replica_directory_id = Uuid::ZERO);
    }
    Ok(request.encode_response(&response)?)
}

fn response<'r>(
    request: &'r DescribeQuorumRequest<'_>,
    quorum: &QuorumStatus<'r>,
    now_ms: i64,
) -> DescribeQuorumResponse<'r> {
    let is_metadata = match &request.topics[..] {
        [topic] => topic.topic_name == METADATA_TOPIC && matches!(&topic.partitions[..], [p] if p.partition_index == 0),
        _ => false,
    };
    let error_message = Some(Cow::Borrowed(""));
    if !is_metadata {
        return DescribeQuorumResponse { topics: unknown(request), error_message, ..Default::default() };
    }
    let (voters, end) = (quorum.voters, quorum.high_watermark.0);
    let partition = PartitionData {
        leader_id: quorum.leader.0,
        leader_epoch: quorum.epoch.0,
        high_watermark: end,
        current_voters: voters.iter().map(|voter| replica(voter, end, now_ms)).collect(),
        error_message: error_message.clone(),
        ..Default::default()
    };
    let topic_name = Cow::Borrowed(METADATA_TOPIC);
    let topics = vec![TopicData { topic_name, partitions: vec![partition] }];
    let nodes = voters.iter().map(address).collect();
    DescribeQuorumResponse { topics, nodes, error_message, ..Default::default() }
}

/// Fails every partition. Used unless the request names exactly the metadata partition.
fn unknown<'r>(request: &'r DescribeQuorumRequest<'_>) -> Vec<TopicData<'r>> {
    let unknown = |partition_index| PartitionData {
        partition_index,
        error_code: ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.0,
        error_message: Some(Cow::Borrowed("This server does not host this topic-partition.")),
        ..Default::default()
    };
    let topics = request.topics.iter().map(|topic| TopicData {
        topic_name: Cow::Borrowed(&topic.topic_name),
        partitions: topic.partitions.iter().map(|partition| unknown(partition.partition_index)).collect(),
    });
    topics.collect()
}

/// The state of the leader, which is always caught up.
fn replica(voter: &Voter, log_end_offset: i64, now_ms: i64) -> ReplicaState {
    ReplicaState {
        replica_id: voter.key.id.0,
        replica_directory_id: voter.key.directory_id,
        log_end_offset,
        last_fetch_timestamp: now_ms,
        last_caught_up_timestamp: now_ms,
    }
}

fn address(voter: &Voter) -> NodeAddress<'_> {
    let listeners = voter.endpoints.iter().map(|endpoint| Listener {
        name: Cow::Borrowed(&endpoint.name),
        host: Cow::Borrowed(&endpoint.host),
        port: endpoint.port,
    });
    NodeAddress { node_id: voter.key.id.0, listeners: listeners.collect() }
}
