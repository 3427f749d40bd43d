//! LeaveGroup. v1: throttle time. v3: several members, static ones by instance id. v4: flexible. v5: reason.

use std::sync::Arc;

use milena_acl::Operation;
use milena_coordinator::group::{Reply, Request};
use milena_net::{Outgoing, Replies};
use milena_protocol::messages::leave_group_request::{LeaveGroupRequest, MemberIdentity};
use milena_protocol::messages::leave_group_response::LeaveGroupResponse;
use milena_protocol::{ApiKey, ErrorCode};

use crate::coordinators::CoordinatorResponse;
use crate::guarded::GuardedCoordinators;
use milena_api::ListenerKind;
use milena_api::{Api, Cost, Handler};
use milena_api::{Call, Header, RequestError, write_response};

/// Removes members from a group.
pub(in crate::handlers) const API: Api<Arc<GuardedCoordinators>> =
    Api::per_resource(ApiKey::LEAVE_GROUP, 0..=5, ListenerKind::Broker, Cost::Size, Handler::MaybeDeferred(serve));

/// First version with a list of members.
const FIRST_MEMBERS_VERSION: i16 = 3;

fn serve(
    call: &Call<'_>,
    coordinators: &Arc<GuardedCoordinators>,
    replies: &mut Replies<'_>,
) -> Result<(), RequestError> {
    let mut request: LeaveGroupRequest<'_> = call.request()?;
    if call.header.version < FIRST_MEMBERS_VERSION {
        let member_id = std::mem::take(&mut request.member_id);
        request.members = vec![MemberIdentity { member_id, ..Default::default() }];
    }
    let id = request.group_id.clone();
    let result = match call.session.caller.group(Operation::Read, &id) {
        Err(error) => CoordinatorResponse::Now(Err(error)),
        Ok(_) if id.is_empty() => CoordinatorResponse::Now(Err(ErrorCode::INVALID_GROUP_ID)),
        Ok(group) => coordinators.groups().request(&group, Request::Leave(request)),
    };
    result.send(call, replies, write)
}

fn write(header: &Header<'_>, reply: Result<Reply, ErrorCode>, out: &mut Outgoing) -> Result<(), RequestError> {
    let mut response = match reply {
        Ok(Reply::Leave(response)) => response,
        other => {
            let error = other.err().unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR);
            LeaveGroupResponse { error_code: error.0, ..Default::default() }
        }
    };
    if header.version < FIRST_MEMBERS_VERSION {
        // The only member's error becomes the top-level error.
        let members = std::mem::take(&mut response.members);
        if let Some(member) = members.first().filter(|_| response.error_code == 0) {
            response.error_code = member.error_code;
        }
    }
    write_response(header, out, &response).map(drop)
}
