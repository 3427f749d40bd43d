//! StreamsGroupHeartbeat. v1: topology descriptions, missing client tags, a 64-bit recovery lag.

use std::sync::Arc;

use milena_acl::Operation;
use milena_api::{Api, Call, Cost, Handler, HandlerFuture, ListenerKind, OwnedRequest, frame};
use milena_coordinator::group::{GroupError, Reply, Request, StreamsHeartbeat, StreamsReply};
use milena_metadata::{is_internal, validate_topic_name};
use milena_protocol::messages::{StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse};
use milena_protocol::{ApiKey, ErrorCode};

use super::common::{authorize, client_host, rejection, send};
use crate::auto_topics::AutoTopics;
use crate::coordinators::GroupProtocol;
use crate::guarded::GuardedCoordinators;

type State = (Arc<GuardedCoordinators>, Arc<AutoTopics>);

/// Joins, stays in or leaves a Streams group, and creates its internal topics.
pub(in crate::handlers) const API: Api<State> =
    Api::per_resource(ApiKey::STREAMS_GROUP_HEARTBEAT, 0..=1, ListenerKind::Broker, Cost::Size, Handler::Later(handle));

fn handle(request: OwnedRequest, state: State) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        match heartbeat(&call, &call.request()?, &state).await {
            Ok(reply) => frame(|out| {
                call.respond(out, &reply.response)?;
                reply.insert_endpoints(&mut out.bytes);
                Ok(())
            }),
            Err(GroupError { code, message }) => {
                let response =
                    StreamsGroupHeartbeatResponse { error_code: code.0, error_message: message, ..Default::default() };
                frame(|out| call.respond(out, &response))
            }
        }
    })
}

async fn heartbeat(
    call: &Call<'_>,
    request: &StreamsGroupHeartbeatRequest<'_>,
    (coordinators, auto_topics): &State,
) -> Result<Box<StreamsReply>, GroupError> {
    let (caller, client_id) = (&call.session.caller, call.header.client_id.as_deref().unwrap_or_default());
    let group = authorize(coordinators, GroupProtocol::Streams, caller, Operation::Read, &request.group_id)?;
    let heartbeat =
        StreamsHeartbeat { request, version: call.header.version, client_id, client_host: &client_host(call) };
    if let Some(topic) = heartbeat.topics().find(|topic| is_internal(topic) || validate_topic_name(topic).is_err()) {
        let message = format!("The topology uses a topic name that is invalid or reserved: '{topic}'.");
        return Err(GroupError::new(ErrorCode::STREAMS_INVALID_TOPOLOGY, message));
    }
    // As in Kafka, a denied topic takes precedence over an invalid field.
    for topic in heartbeat.topics() {
        caller.topic(Operation::Describe, topic)?;
    }
    heartbeat.check()?;
    let reply = send(coordinators, &group, Request::StreamsHeartbeat(heartbeat)).await?;
    let Reply::StreamsHeartbeat(mut reply) = reply else { return Err(rejection(reply)) };
    if !reply.missing_topics.is_empty() {
        let errors = auto_topics.create_for_streams(group.name(), std::mem::take(&mut reply.missing_topics), call);
        reply.add_creation_errors(&errors);
    }
    Ok(reply)
}
