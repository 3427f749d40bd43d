//! Vote, BeginQuorumEpoch and EndQuorumEpoch. v1: directory ids, endpoints (KIP-853). Vote v2: pre-vote (KIP-996).

use milena_protocol::messages::{
    BeginQuorumEpochRequest, BeginQuorumEpochResponse, EndQuorumEpochRequest, EndQuorumEpochResponse, VoteRequest,
    VoteResponse, begin_quorum_epoch_request, begin_quorum_epoch_response, end_quorum_epoch_request,
    end_quorum_epoch_response, vote_request, vote_response,
};
use milena_protocol::{ErrorCode, Uuid};
use milena_types::{BrokerId, LeaderEpoch, Offset};

use super::{Checked, METADATA_TOPIC, check, check_cluster_id, current_leader, error_code, leader_node, only, replica};
use crate::log::OffsetAndEpoch;
use crate::message::{BeginQuorumEpoch, EndQuorumEpoch, Reply, Request, Response, Vote};
use crate::voters::{ReplicaKey, VoterEndpoint};

fn recipient(id: i32, directory_id: Uuid) -> Option<ReplicaKey> {
    (id >= 0).then(|| replica(id, directory_id))
}

fn endpoint(name: &str, host: &str, port: u16) -> VoterEndpoint {
    VoterEndpoint { name: name.to_owned(), host: host.to_owned(), port }
}

pub(super) fn vote_request<'a>(vote: &Vote, cluster_id: &'a str) -> VoteRequest<'a> {
    let voter = vote.voter.unwrap_or(replica(-1, Uuid::ZERO));
    let partition = vote_request::PartitionData {
        partition_index: 0,
        replica_epoch: vote.epoch.0,
        replica_id: vote.candidate.id.0,
        replica_directory_id: vote.candidate.directory_id,
        voter_directory_id: voter.directory_id,
        last_offset_epoch: vote.log_end.epoch.0,
        last_offset: vote.log_end.end_offset.0,
        pre_vote: vote.pre_vote,
    };
    let topic = vote_request::TopicData { topic_name: METADATA_TOPIC.into(), partitions: vec![partition] };
    VoteRequest { cluster_id: Some(cluster_id.into()), voter_id: voter.id.0, topics: vec![topic] }
}

pub(super) fn from_vote_request(request: &VoteRequest<'_>, cluster_id: &str) -> Checked {
    check_cluster_id(request.cluster_id.as_deref(), cluster_id)?;
    let topic = only(&request.topics, |topic| topic.topic_name == METADATA_TOPIC)?;
    let partition = only(&topic.partitions, |partition| partition.partition_index == 0)?;

    let log_end =
        OffsetAndEpoch { end_offset: Offset(partition.last_offset), epoch: LeaderEpoch(partition.last_offset_epoch) };
    Ok(Request::Vote(Vote {
        candidate: replica(partition.replica_id, partition.replica_directory_id),
        voter: recipient(request.voter_id, partition.voter_directory_id),
        epoch: LeaderEpoch(partition.replica_epoch),
        log_end,
        pre_vote: partition.pre_vote,
    }))
}

pub(super) fn begin_request<'a>(begin: &'a BeginQuorumEpoch, cluster_id: &'a str) -> BeginQuorumEpochRequest<'a> {
    use begin_quorum_epoch_request::{LeaderEndpoint, PartitionData, TopicData};
    let voter = begin.voter.unwrap_or(replica(-1, Uuid::ZERO));
    let partition = PartitionData {
        partition_index: 0,
        voter_directory_id: voter.directory_id,
        leader_id: begin.leader_id.0,
        leader_epoch: begin.epoch.0,
    };

    let endpoints = begin.endpoints.iter();
    BeginQuorumEpochRequest {
        cluster_id: Some(cluster_id.into()),
        voter_id: voter.id.0,
        topics: vec![TopicData { topic_name: METADATA_TOPIC.into(), partitions: vec![partition] }],
        leader_endpoints: endpoints
            .map(|e| LeaderEndpoint { name: e.name.as_str().into(), host: e.host.as_str().into(), port: e.port })
            .collect(),
    }
}

pub(super) fn from_begin_request(request: &BeginQuorumEpochRequest<'_>, cluster_id: &str) -> Checked {
    check_cluster_id(request.cluster_id.as_deref(), cluster_id)?;
    let topic = only(&request.topics, |topic| topic.topic_name == METADATA_TOPIC)?;
    let partition = only(&topic.partitions, |partition| partition.partition_index == 0)?;
    Ok(Request::BeginQuorumEpoch(BeginQuorumEpoch {
        leader_id: BrokerId(partition.leader_id),
        voter: recipient(request.voter_id, partition.voter_directory_id),
        epoch: LeaderEpoch(partition.leader_epoch),
        endpoints: request.leader_endpoints.iter().map(|e| endpoint(&e.name, &e.host, e.port)).collect(),
    }))
}

pub(super) fn end_request<'a>(end: &'a EndQuorumEpoch, cluster_id: &'a str) -> EndQuorumEpochRequest<'a> {
    use end_quorum_epoch_request::{LeaderEndpoint, PartitionData, ReplicaInfo, TopicData};
    let candidate = |key: &ReplicaKey| ReplicaInfo { candidate_id: key.id.0, candidate_directory_id: key.directory_id };
    let partition = PartitionData {
        partition_index: 0,
        leader_id: end.leader_id.0,
        leader_epoch: end.epoch.0,
        preferred_successors: end.successors.iter().map(|key| key.id.0).collect(),
        preferred_candidates: end.successors.iter().map(candidate).collect(),
    };

    let endpoints = end.endpoints.iter();
    EndQuorumEpochRequest {
        cluster_id: Some(cluster_id.into()),
        topics: vec![TopicData { topic_name: METADATA_TOPIC.into(), partitions: vec![partition] }],
        leader_endpoints: endpoints
            .map(|e| LeaderEndpoint { name: e.name.as_str().into(), host: e.host.as_str().into(), port: e.port })
            .collect(),
    }
}

pub(super) fn from_end_request(request: &EndQuorumEpochRequest<'_>, cluster_id: &str) -> Checked {
    check_cluster_id(request.cluster_id.as_deref(), cluster_id)?;
    let topic = only(&request.topics, |topic| topic.topic_name == METADATA_TOPIC)?;
    let partition = only(&topic.partitions, |partition| partition.partition_index == 0)?;

    // Each version has one of the two lists.
    let ids = partition.preferred_successors.iter().map(|id| replica(*id, Uuid::ZERO));
    let keys = partition.preferred_candidates.iter().map(|c| replica(c.candidate_id, c.candidate_directory_id));
    Ok(Request::EndQuorumEpoch(EndQuorumEpoch {
        leader_id: BrokerId(partition.leader_id),
        epoch: LeaderEpoch(partition.leader_epoch),
        successors: ids.chain(keys).collect(),
        endpoints: request.leader_endpoints.iter().map(|e| endpoint(&e.name, &e.host, e.port)).collect(),
    }))
}

/// The three responses have the same fields, and Vote has `vote_granted` too.
macro_rules! response {
    ($to_wire:ident, $from_wire:ident, $module:ident::$message:ident, $reply:expr $(, $granted:ident)?) => {
        pub(super) fn $to_wire(response: &Response, version: i16) -> $message<'_> {
            let partition = $module::PartitionData {
                partition_index: 0,
                error_code: error_code(response.result),
                leader_id: BrokerId::to_wire(response.leader.id),
                leader_epoch: response.leader.epoch.0,
                $($granted: response.result == Ok(Reply::Vote(true)),)?
            };
            let topic = $module::TopicData { topic_name: METADATA_TOPIC.into(), partitions: vec![partition] };
            let nodes = leader_node(&response.leader, version >= 1)
                .map(|(node_id, host, port)| $module::NodeEndpoint { node_id, host: host.into(), port });
            $message { error_code: 0, topics: vec![topic], node_endpoints: nodes.collect() }
        }

        pub(super) fn $from_wire(response: &$message<'_>) -> Result<Response, ErrorCode> {
            check(response.error_code)?;
            let topic = only(&response.topics, |topic| topic.topic_name == METADATA_TOPIC)?;
            let partition = only(&topic.partitions, |partition| partition.partition_index == 0)?;
            let nodes = response.node_endpoints.iter().map(|node| (node.node_id, &*node.host, node.port.into()));
            let leader = current_leader(partition.leader_id, partition.leader_epoch, nodes);
            Ok(Response { leader, result: check(partition.error_code).map(|()| $reply$((partition.$granted))?) })
        }
    };
}

response!(vote_response, from_vote_response, vote_response::VoteResponse, Reply::Vote, vote_granted);
response!(
    begin_response,
    from_begin_response,
    begin_quorum_epoch_response::BeginQuorumEpochResponse,
    Reply::Acknowledged
);
response!(end_response, from_end_response, end_quorum_epoch_response::EndQuorumEpochResponse, Reply::Acknowledged);
