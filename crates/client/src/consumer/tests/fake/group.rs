//! A scripted coordinator for a group with one member, for both protocols.

use std::time::Duration;

use milena_protocol::messages::consumer_group_heartbeat_response::{Assignment, TopicPartitions};
use milena_protocol::messages::join_group_response::JoinGroupResponseMember;
use milena_protocol::messages::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, HeartbeatResponse, JoinGroupRequest,
    JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse, SyncGroupRequest, SyncGroupResponse,
};
use milena_protocol::{ApiKey, ErrorCode};

use super::{ReceivedRequest, TOPIC_ID};
use crate::test_peer::Peer;

#[derive(Debug, Default)]
pub(crate) struct Group {
    /// The member epoch or generation. A new one delivers the current assignment.
    pub(crate) epoch: i32,
    /// The target assignment under the consumer protocol.
    pub(crate) assigned: Vec<i32>,
    /// Error codes for the next heartbeats or joins.
    pub(crate) codes: Vec<ErrorCode>,
    /// Epochs of the heartbeats received.
    pub(crate) heartbeats: Vec<i32>,
    /// Simulated time for the other members to join.
    pub(crate) join_delay: Duration,
    /// The throttle time in classic heartbeat responses.
    pub(crate) throttle_time_ms: i32,
    /// Members of the classic protocol that have left.
    pub(crate) left: Vec<String>,
}

/// A response from the coordinator.
pub(super) enum Reply {
    Consumer(ConsumerGroupHeartbeatResponse<'static>),
    Join(JoinGroupResponse<'static>),
    Sync(SyncGroupResponse<'static>),
    Heartbeat(HeartbeatResponse),
    Leave(LeaveGroupResponse<'static>),
}

impl Reply {
    pub(super) async fn send(&self, peer: &mut Peer, received: &ReceivedRequest) {
        let (id, version) = (received.id, received.version);
        match self {
            Self::Consumer(response) => peer.respond(id, version, response).await,
            Self::Join(response) => peer.respond(id, version, response).await,
            Self::Sync(response) => peer.respond(id, version, response).await,
            Self::Heartbeat(response) => peer.respond(id, version, response).await,
            Self::Leave(response) => peer.respond(id, version, response).await,
        }
    }
}

impl Group {
    pub(super) fn reply(&mut self, received: &ReceivedRequest) -> Option<Reply> {
        Some(match received.api {
            ApiKey::CONSUMER_GROUP_HEARTBEAT => Reply::Consumer(self.consumer_heartbeat(&received.body())),
            ApiKey::JOIN_GROUP => Reply::Join(self.join(&received.body())),
            ApiKey::SYNC_GROUP => Reply::Sync(sync(&received.body())),
            ApiKey::HEARTBEAT => {
                let error_code = self.codes.pop().map_or(0, |code| code.0);
                Reply::Heartbeat(HeartbeatResponse { error_code, throttle_time_ms: self.throttle_time_ms })
            }
            ApiKey::LEAVE_GROUP => {
                let request: LeaveGroupRequest<'_> = received.body();
                self.left.extend(request.members.iter().map(|member| member.member_id.to_string()));
                Reply::Leave(LeaveGroupResponse::default())
            }
            _ => return None,
        })
    }

    fn consumer_heartbeat(
        &mut self,
        request: &ConsumerGroupHeartbeatRequest<'_>,
    ) -> ConsumerGroupHeartbeatResponse<'static> {
        self.heartbeats.push(request.member_epoch);
        if let Some(code) = self.codes.pop() {
            return ConsumerGroupHeartbeatResponse { error_code: code.0, ..Default::default() };
        }
        let leaves = request.member_epoch < 0;
        let topics = || vec![TopicPartitions { topic_id: TOPIC_ID, partitions: self.assigned.clone().into() }];
        let assignment = || Assignment { topic_partitions: topics() };
        ConsumerGroupHeartbeatResponse {
            member_epoch: if leaves { request.member_epoch } else { self.epoch },
            heartbeat_interval_ms: 1000,
            assignment: (!leaves && request.member_epoch != self.epoch).then(assignment),
            ..Default::default()
        }
    }

    fn join(&mut self, request: &JoinGroupRequest<'_>) -> JoinGroupResponse<'static> {
        if let Some(code) = self.codes.pop() {
            return JoinGroupResponse { error_code: code.0, member_id: "me".into(), ..Default::default() };
        }
        let metadata = request.protocols[0].metadata.to_vec().into();
        let member = JoinGroupResponseMember { member_id: "me".into(), metadata, ..Default::default() };
        JoinGroupResponse {
            generation_id: self.epoch,
            protocol_name: Some(request.protocols[0].name.to_string().into()),
            leader: "me".into(),
            member_id: "me".into(),
            members: vec![member],
            ..Default::default()
        }
    }
}

/// The member is its own leader.
fn sync(request: &SyncGroupRequest<'_>) -> SyncGroupResponse<'static> {
    SyncGroupResponse { assignment: request.assignments[0].assignment.to_vec().into(), ..Default::default() }
}
