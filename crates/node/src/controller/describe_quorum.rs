//! DescribeQuorum. v1: last fetch times. v2: directory ids, voter endpoints, error messages.

use std::borrow::Cow;

use milena_controller::{Request, RequestError};
use milena_protocol::messages::DescribeQuorumRequest;
use milena_protocol::messages::describe_quorum_response::{
    DescribeQuorumResponse, Listener, Node as NodeAddress, PartitionData, ReplicaState, TopicData,
};
use milena_protocol::{ErrorCode, Uuid};
use milena_quorum::{MetadataLog, Now};
use milena_raft::wire::METADATA_TOPIC;
use milena_raft::{ReplicaKey, ReplicaProgress, Voter};
use milena_types::{BrokerId, Offset};

/// First version with directory ids and the voters' endpoints. The encoder does not drop them in older versions.
const FIRST_DIRECTORY_VERSION: i16 = 2;

pub(super) fn handle(request: &Request, log: &MetadataLog, now: Now) -> Result<Vec<u8>, RequestError> {
    let body: DescribeQuorumRequest<'_> = request.decode()?;
    let mut response = response(&body, log, now);
    if request.version < FIRST_DIRECTORY_VERSION {
        response.nodes.clear();
        let partitions = response.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
        let replicas =
            partitions.flat_map(|partition| partition.current_voters.iter_mut().chain(&mut partition.observers));
        replicas.for_each(|replica| replica.replica_directory_id = Uuid::ZERO);
    }
    Ok(request.encode_response(&response)?)
}

fn response<'r>(request: &'r DescribeQuorumRequest<'_>, log: &'r MetadataLog, now: Now) -> DescribeQuorumResponse<'r> {
    let is_metadata = match &request.topics[..] {
        [topic] => topic.topic_name == METADATA_TOPIC && matches!(&topic.partitions[..], [p] if p.partition_index == 0),
        _ => false,
    };
    let error_message = Some(Cow::Borrowed(""));
    let engine = log.engine();
    if !is_metadata || !engine.is_leader() {
        let code = if is_metadata { ErrorCode::NOT_LEADER_OR_FOLLOWER } else { ErrorCode::UNKNOWN_TOPIC_OR_PARTITION };
        return DescribeQuorumResponse { topics: failed(request, code), error_message, ..Default::default() };
    }
    let (leader, voters, progress) =
        (engine.current_leader(), log.voters(), engine.progress(now.monotonic, log.view()));
    let voter_state = |voter: &Voter| match progress.iter().find(|(key, _)| *key == voter.key) {
        Some((key, progress)) => fetcher_state(*key, progress, now),
        None if leader.id == Some(voter.key.id) => {
            state(voter.key, log.view().end().end_offset.0, now.wall_ms, now.wall_ms)
        }
        None => state(voter.key, -1, -1, -1),
    };
    let observers = progress.iter().filter(|(key, _)| !voters.contains(*key));
    let partition = PartitionData {
        leader_id: BrokerId::to_wire(leader.id),
        leader_epoch: leader.epoch.0,
        high_watermark: Offset::to_wire(engine.is_caught_up().then(|| engine.high_watermark())),
        current_voters: voters.iter().map(voter_state).collect(),
        observers: observers.map(|(key, progress)| fetcher_state(*key, progress, now)).collect(),
        error_message: error_message.clone(),
        ..Default::default()
    };
    let topic_name = Cow::Borrowed(METADATA_TOPIC);
    let topics = vec![TopicData { topic_name, partitions: vec![partition] }];
    let nodes = voters.iter().map(address).collect();
    DescribeQuorumResponse { topics, nodes, error_message, ..Default::default() }
}

/// Fails every partition.
fn failed<'r>(request: &'r DescribeQuorumRequest<'_>, code: ErrorCode) -> Vec<TopicData<'r>> {
    let is_unknown = code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
    let message =
        if is_unknown { "This server does not host this topic-partition." } else { "This node is not the leader." };
    let failed = |partition_index| PartitionData {
        partition_index,
        error_code: code.0,
        error_message: Some(Cow::Borrowed(message)),
        ..Default::default()
    };
    let topics = request.topics.iter().map(|topic| TopicData {
        topic_name: Cow::Borrowed(&topic.topic_name),
        partitions: topic.partitions.iter().map(|partition| failed(partition.partition_index)).collect(),
    });
    topics.collect()
}

fn fetcher_state(key: ReplicaKey, progress: &ReplicaProgress, now: Now) -> ReplicaState {
    let wall_ms = |time| now.wall_ms - now.monotonic.saturating_sub(time).as_millis() as i64;
    state(key, progress.end_offset.0, wall_ms(progress.last_fetch), progress.last_caught_up.map_or(-1, wall_ms))
}

fn state(
    key: ReplicaKey,
    log_end_offset: i64,
    last_fetch_timestamp: i64,
    last_caught_up_timestamp: i64,
) -> ReplicaState {
    let (replica_id, replica_directory_id) = (key.id.0, key.directory_id);
    ReplicaState { replica_id, replica_directory_id, log_end_offset, last_fetch_timestamp, last_caught_up_timestamp }
}

fn address(voter: &Voter) -> NodeAddress<'_> {
    let listeners = voter.endpoints.iter().map(|endpoint| Listener {
        name: Cow::Borrowed(&endpoint.name),
        host: Cow::Borrowed(&endpoint.host),
        port: endpoint.port,
    });
    NodeAddress { node_id: voter.key.id.0, listeners: listeners.collect() }
}
