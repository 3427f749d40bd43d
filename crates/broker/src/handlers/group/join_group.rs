//! JoinGroup. v1: rebalance timeout. v2: throttle time. v4: a new member is first given an id. v5: static members. v6:
//! flexible. v7: protocol type in the response. v8: reason. v9: the leader may skip the assignment.

use std::sync::Arc;

use milena_acl::Operation;
use milena_coordinator::group::{Join, Reply, Request};
use milena_net::{Outgoing, Replies};
use milena_protocol::messages::{JoinGroupRequest, JoinGroupResponse};
use milena_protocol::{ApiKey, ErrorCode};

use crate::coordinators::CoordinatorResponse;
use crate::guarded::GuardedCoordinators;
use milena_api::ListenerKind;
use milena_api::{Api, Cost, Handler};
use milena_api::{Call, Header, RequestError, write_response};

/// Joins a classic group.
pub(in crate::handlers) const API: Api<Arc<GuardedCoordinators>> =
    Api::per_resource(ApiKey::JOIN_GROUP, 0..=9, ListenerKind::Broker, Cost::Size, Handler::MaybeDeferred(serve));

/// First version with a rebalance timeout.
const FIRST_REBALANCE_TIMEOUT_VERSION: i16 = 1;
/// First version in which a new member must rejoin with its assigned id.
const FIRST_MEMBER_ID_VERSION: i16 = 4;
/// First version in which the response's protocol name may be null.
const FIRST_NULL_PROTOCOL_VERSION: i16 = 7;
/// First version in which the leader may skip the assignment.
const FIRST_SKIP_ASSIGNMENT_VERSION: i16 = 9;

fn serve(
    call: &Call<'_>,
    coordinators: &Arc<GuardedCoordinators>,
    replies: &mut Replies<'_>,
) -> Result<(), RequestError> {
    let mut request: JoinGroupRequest<'_> = call.request()?;
    let version = call.header.version;
    if version < FIRST_REBALANCE_TIMEOUT_VERSION {
        request.rebalance_timeout_ms = request.session_timeout_ms;
    }
    let id = request.group_id.clone();
    let group = match call.session.caller.group(Operation::Read, &id) {
        Ok(group) => group,
        Err(error) => return CoordinatorResponse::Now(Err(error)).send(call, replies, write),
    };
    let groups = coordinators.groups();
    let client_id = call.header.client_id.as_deref().unwrap_or_default();
    if let Err(error) = groups.check_join(&request, client_id) {
        let rejected = JoinGroupResponse { member_id: request.member_id.to_string().into(), ..rejected(error) };
        return CoordinatorResponse::Now(Ok(Reply::Join(rejected))).send(call, replies, write);
    }
    let client_host = format!("/{}", milena_net::address::java_text(call.session.peer.remote.ip()));
    let join = Join {
        request,
        client_id,
        client_host: &client_host,
        requires_member_id: version >= FIRST_MEMBER_ID_VERSION,
        skips_assignment: version >= FIRST_SKIP_ASSIGNMENT_VERSION,
    };
    groups.request(&group, Request::Join(join)).send(call, replies, write)
}

fn write(header: &Header<'_>, reply: Result<Reply, ErrorCode>, out: &mut Outgoing) -> Result<(), RequestError> {
    let mut response = match reply {
        Ok(Reply::Join(response)) => response,
        other => rejected(other.err().unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR)),
    };
    if header.version < FIRST_NULL_PROTOCOL_VERSION {
        response.protocol_name.get_or_insert_default();
        response.protocol_type = None;
    }
    write_response(header, out, &response).map(drop)
}

fn rejected(error: ErrorCode) -> JoinGroupResponse<'static> {
    JoinGroupResponse { error_code: error.0, generation_id: -1, protocol_name: None, ..Default::default() }
}
