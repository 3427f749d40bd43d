//! ConsumerGroupHeartbeat. v1: client-generated member ids, regex subscriptions.

use std::sync::Arc;

use milena_acl::Operation;
use milena_coordinator::group::{ConsumerHeartbeat, Reply, Request};
use milena_net::{Outgoing, Replies};
use milena_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use milena_protocol::{ApiKey, ErrorCode};

use super::common::{authorize, client_host};
use crate::coordinators::{CoordinatorResponse, GroupProtocol};
use crate::guarded::GuardedCoordinators;
use milena_api::ListenerKind;
use milena_api::{Api, Cost, Handler};
use milena_api::{Call, Header, RequestError, write_response};

/// Joins, stays in or leaves a group that uses the consumer protocol.
pub(in crate::handlers) const API: Api<Arc<GuardedCoordinators>> = Api::per_resource(
    ApiKey::CONSUMER_GROUP_HEARTBEAT,
    0..=1,
    ListenerKind::Broker,
    Cost::Size,
    Handler::MaybeDeferred(serve),
);

/// First version in which the client generates the member id.
const FIRST_OWN_ID_VERSION: i16 = 1;

fn serve(
    call: &Call<'_>,
    coordinators: &Arc<GuardedCoordinators>,
    replies: &mut Replies<'_>,
) -> Result<(), RequestError> {
    let request: ConsumerGroupHeartbeatRequest<'_> = call.request()?;
    let (id, caller) = (request.group_id.clone(), &call.session.caller);
    let group = match authorize(coordinators, GroupProtocol::Consumer, caller, Operation::Read, &id) {
        Ok(group) => group,
        Err(error) => return CoordinatorResponse::Now(Err(error)).send(call, replies, write),
    };
    let heartbeat = ConsumerHeartbeat {
        request,
        client_id: call.header.client_id.as_deref().unwrap_or_default(),
        client_host: &client_host(call),
        requires_member_id: call.header.version >= FIRST_OWN_ID_VERSION,
        caller,
    };
    coordinators.groups().request(&group, Request::ConsumerHeartbeat(heartbeat)).send(call, replies, write)
}

fn write(header: &Header<'_>, reply: Result<Reply, ErrorCode>, out: &mut Outgoing) -> Result<(), RequestError> {
    let response = match reply {
        Ok(Reply::ConsumerHeartbeat(response)) => response,
        other => {
            let error = other.err().unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR);
            ConsumerGroupHeartbeatResponse { error_code: error.0, ..Default::default() }
        }
    };
    write_response(header, out, &response).map(drop)
}
