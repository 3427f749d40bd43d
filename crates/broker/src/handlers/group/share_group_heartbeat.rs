//! ShareGroupHeartbeat. v1 is the first stable version.

use std::sync::Arc;

use milena_acl::Operation;
use milena_api::{Api, Call, Cost, Handler, HandlerFuture, ListenerKind, OwnedRequest, frame};
use milena_coordinator::group::{GroupError, Reply, Request, ShareHeartbeat};
use milena_protocol::ApiKey;
use milena_protocol::messages::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};

use super::common::{authorize, client_host, rejection, send};
use crate::coordinators::GroupProtocol;
use crate::guarded::GuardedCoordinators;

/// Joins, stays in or leaves a share group.
pub(in crate::handlers) const API: Api<Arc<GuardedCoordinators>> =
    Api::per_resource(ApiKey::SHARE_GROUP_HEARTBEAT, 1..=1, ListenerKind::Broker, Cost::Size, Handler::Later(handle));

fn handle(request: OwnedRequest, coordinators: Arc<GuardedCoordinators>) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let response = heartbeat(&call, &call.request()?, &coordinators).await.unwrap_or_else(|error| {
            ShareGroupHeartbeatResponse { error_code: error.code.0, error_message: error.message, ..Default::default() }
        });
        frame(|out| call.respond(out, &response))
    })
}

async fn heartbeat(
    call: &Call<'_>,
    request: &ShareGroupHeartbeatRequest<'_>,
    coordinators: &GuardedCoordinators,
) -> Result<ShareGroupHeartbeatResponse<'static>, GroupError> {
    let (caller, client_id) = (&call.session.caller, call.header.client_id.as_deref().unwrap_or_default());
    let group = authorize(coordinators, GroupProtocol::Share, caller, Operation::Read, &request.group_id)?;
    // As in Kafka, a denied topic takes precedence over an invalid field.
    for topic in request.subscribed_topic_names.iter().flatten() {
        caller.topic(Operation::Describe, topic)?;
    }
    let heartbeat = ShareHeartbeat { request, client_id, client_host: &client_host(call) };
    heartbeat.check()?;
    match send(coordinators, &group, Request::ShareHeartbeat(heartbeat)).await? {
        Reply::ShareHeartbeat(response) => Ok(response),
        other => Err(rejection(other)),
    }
}
