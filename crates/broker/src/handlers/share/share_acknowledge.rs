//! ShareAcknowledge. v2: renewals and the lock timeout (KIP-1222). Needs Read on the group and on each topic. The response
//! waits until the share coordinator has committed the changes.

use std::sync::Arc;

use milena_acl::Operation;
use milena_api::{Api, Call, Cost, Handler, ListenerKind, Pool, RequestError, defer, frame, write_response};
use milena_net::Replies;
use milena_protocol::messages::ShareAcknowledgeRequest;
use milena_protocol::messages::share_acknowledge_response::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareAcknowledgeResponse, ShareAcknowledgeTopicResponse,
};
use milena_protocol::{ApiKey, ErrorCode};

use super::acknowledgements::{
    PARTITION_BYTES, PendingAcknowledgements, State, admit, cost, leader_hints, requested_partitions,
};
use crate::share::{FINAL_EPOCH, INITIAL_EPOCH};

/// Acknowledges acquired records, or closes a share session.
pub(in crate::handlers) const API: Api<State> = Api::per_resource(
    ApiKey::SHARE_ACKNOWLEDGE,
    1..=2,
    ListenerKind::Broker,
    Cost::Counted(Pool::Fetch, cost),
    Handler::MaybeDeferred(serve),
);

fn serve(call: &Call<'_>, state: &State, replies: &mut Replies<'_>) -> Result<(), RequestError> {
    let (pending, acquisition_lock_timeout_ms) = match start(call, &call.request()?, state) {
        Ok(started) => started,
        Err(error) => {
            let response = ShareAcknowledgeResponse { error_code: error.0, ..Default::default() };
            return replies.try_ready(|out| call.respond(out, &response));
        }
    };
    let (header, client, state) = (call.header.detached(), Arc::clone(call.session), state.clone());
    let claim = replies.claim(pending.count() * PARTITION_BYTES);
    let respond = async move {
        let (results, _claim) = (pending.finish().await, claim);
        let (mut hints, mut responses) =
            (leader_hints(&state, &client), Vec::<ShareAcknowledgeTopicResponse<'_>>::new());
        for ((topic_id, partition_index), error, error_message) in results {
            let mut data = PartitionData { partition_index, error_code: error.0, error_message, ..Default::default() };
            if error == ErrorCode::NOT_LEADER_OR_FOLLOWER {
                let (leader_id, leader_epoch) = hints.current_leader("", topic_id, partition_index);
                data.current_leader = LeaderIdAndEpoch { leader_id, leader_epoch };
            }
            match responses.last_mut().filter(|topic| topic.topic_id == topic_id) {
                Some(topic) => topic.partitions.push(data),
                None => responses.push(ShareAcknowledgeTopicResponse { topic_id, partitions: vec![data] }),
            }
        }
        let node_endpoints = hints.endpoints(|node_id, host, port, rack| NodeEndpoint { node_id, host, port, rack });
        let response =
            ShareAcknowledgeResponse { acquisition_lock_timeout_ms, responses, node_endpoints, ..Default::default() };
        frame(|out| write_response(&header, out, &response).map(drop))
    };
    defer(Box::pin(respond), replies);
    Ok(())
}

/// Applies the acknowledgements. Also returns the group's lock duration, in ms.
fn start(
    call: &Call<'_>,
    request: &ShareAcknowledgeRequest<'_>,
    (sessions, replicas, metadata, _): &State,
) -> Result<(PendingAcknowledgements, i32), ErrorCode> {
    let partitions = request.topics.iter().map(|topic| topic.partitions.len()).sum();
    let session =
        admit(call, metadata, [&request.group_id, &request.member_id], request.share_session_epoch, partitions)?;
    if session.epoch == INITIAL_EPOCH {
        return Err(ErrorCode::INVALID_SHARE_SESSION_EPOCH);
    }
    let member = sessions.update(&session, &[], &[])?;
    let config = sessions.group_config(&session.group);
    let (requested, topics) = (requested_partitions!(request), replicas.topics(&call.session.caller, Operation::Read));
    let pending =
        PendingAcknowledgements::start(&requested, request.is_renew_ack, (sessions, &topics), &member, &config);
    if session.epoch == FINAL_EPOCH {
        sessions.close(&member);
    }
    Ok((pending, config.rules.lock_duration_ms))
}
