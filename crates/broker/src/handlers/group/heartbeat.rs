//! Heartbeat. v1: throttle time. v3: static members. v4: flexible.

use std::sync::Arc;

use milena_acl::Operation;
use milena_coordinator::group::{Reply, Request};
use milena_net::{Outgoing, Replies};
use milena_protocol::messages::{HeartbeatRequest, HeartbeatResponse};
use milena_protocol::{ApiKey, ErrorCode};

use crate::coordinators::CoordinatorResponse;
use crate::guarded::GuardedCoordinators;
use milena_api::ListenerKind;
use milena_api::{Api, Cost, Handler};
use milena_api::{Call, Header, RequestError, write_response};

/// Keeps a classic group member's session alive.
pub(in crate::handlers) const API: Api<Arc<GuardedCoordinators>> =
    Api::per_resource(ApiKey::HEARTBEAT, 0..=4, ListenerKind::Broker, Cost::Size, Handler::MaybeDeferred(serve));

fn serve(
    call: &Call<'_>,
    coordinators: &Arc<GuardedCoordinators>,
    replies: &mut Replies<'_>,
) -> Result<(), RequestError> {
    let request: HeartbeatRequest<'_> = call.request()?;
    let id = request.group_id.clone();
    let result = match call.session.caller.group(Operation::Read, &id) {
        Err(error) => CoordinatorResponse::Now(Err(error)),
        Ok(_) if id.is_empty() => CoordinatorResponse::Now(Err(ErrorCode::INVALID_GROUP_ID)),
        Ok(group) => coordinators.groups().request(&group, Request::Heartbeat(request)),
    };
    result.send(call, replies, write)
}

fn write(header: &Header<'_>, reply: Result<Reply, ErrorCode>, out: &mut Outgoing) -> Result<(), RequestError> {
    let response = match reply {
        Ok(Reply::Heartbeat(response)) => response,
        // The members are not loaded yet, so any sender may be one.
        Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS) => HeartbeatResponse::default(),
        other => {
            let error = other.err().unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR);
            HeartbeatResponse { error_code: error.0, ..Default::default() }
        }
    };
    write_response(header, out, &response).map(drop)
}
