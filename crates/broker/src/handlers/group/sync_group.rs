//! SyncGroup. v1: throttle time. v3: static members. v4: flexible. v5: protocol type and name, which must be those of the
//! group.

use std::sync::Arc;

use milena_acl::Operation;
use milena_coordinator::group::{Reply, Request};
use milena_net::{Outgoing, Replies};
use milena_protocol::messages::{SyncGroupRequest, SyncGroupResponse};
use milena_protocol::{ApiKey, ErrorCode};

use crate::coordinators::CoordinatorResponse;
use crate::guarded::GuardedCoordinators;
use milena_api::ListenerKind;
use milena_api::{Api, Cost, Handler};
use milena_api::{Call, Header, RequestError, write_response};

/// Distributes the leader's assignment to the members of a classic group.
pub(in crate::handlers) const API: Api<Arc<GuardedCoordinators>> =
    Api::per_resource(ApiKey::SYNC_GROUP, 0..=5, ListenerKind::Broker, Cost::Size, Handler::MaybeDeferred(serve));

/// First version that must name the protocol.
const FIRST_PROTOCOL_VERSION: i16 = 5;

fn serve(
    call: &Call<'_>,
    coordinators: &Arc<GuardedCoordinators>,
    replies: &mut Replies<'_>,
) -> Result<(), RequestError> {
    let request: SyncGroupRequest<'_> = call.request()?;
    let has_protocol = request.protocol_type.is_some() && request.protocol_name.is_some();
    let id = request.group_id.clone();
    let result = match call.session.caller.group(Operation::Read, &id) {
        _ if call.header.version >= FIRST_PROTOCOL_VERSION && !has_protocol => {
            CoordinatorResponse::Now(Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL))
        }
        Err(error) => CoordinatorResponse::Now(Err(error)),
        Ok(_) if id.is_empty() => CoordinatorResponse::Now(Err(ErrorCode::INVALID_GROUP_ID)),
        Ok(group) => coordinators.groups().request(&group, Request::Sync(request)),
    };
    result.send(call, replies, write)
}

fn write(header: &Header<'_>, reply: Result<Reply, ErrorCode>, out: &mut Outgoing) -> Result<(), RequestError> {
    let response = match reply {
        Ok(Reply::Sync(response)) => response,
        // The rebalance was lost with the previous coordinator, and clients do not expect that error here.
        Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS) => {
            SyncGroupResponse { error_code: ErrorCode::REBALANCE_IN_PROGRESS.0, ..Default::default() }
        }
        other => {
            let error = other.err().unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR);
            SyncGroupResponse { error_code: error.0, ..Default::default() }
        }
    };
    write_response(header, out, &response).map(drop)
}
