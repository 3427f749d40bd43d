//! ConsumerGroupHeartbeat. v1: client-generated member ids, regex subscriptions.

use std::sync::Arc;

use milena_coordinator::group::{ConsumerHeartbeat, Reply, Request};
use milena_net::{Outgoing, Replies};
use milena_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use milena_protocol::{ApiKey, ErrorCode};

use crate::coordinators::CoordinatorResponse;
use crate::coordinators::Coordinators;
use milena_api::{Access, ListenerKind};
use milena_api::{Api, Handler};
use milena_api::{Call, Header, RequestError, write_response};

/// Joins, stays in or leaves a group that uses the consumer protocol.
pub(in crate::handlers) const API: Api<Arc<Coordinators>> = Api::new(
    ApiKey::CONSUMER_GROUP_HEARTBEAT,
    0..=1,
    ListenerKind::Broker,
    Access::PerResource,
    Handler::MaybeDeferred(serve),
);

/// First version in which the client generates the member id.
const FIRST_OWN_ID_VERSION: i16 = 1;

fn serve(call: &Call<'_>, coordinators: &Arc<Coordinators>, replies: &mut Replies<'_>) -> Result<(), RequestError> {
    let request: ConsumerGroupHeartbeatRequest<'_> = call.request()?;
    if !coordinators.is_consumer_protocol_enabled() {
        return CoordinatorResponse::Now(Err(ErrorCode::UNSUPPORTED_VERSION)).send(call, replies, write);
    }
    let group = request.group_id.clone();
    let client_host = format!("/{}", milena_net::address::java_text(call.session.peer.remote.ip()));
    let heartbeat = ConsumerHeartbeat {
        request,
        client_id: call.header.client_id.as_deref().unwrap_or_default(),
        client_host: &client_host,
        requires_member_id: call.header.version >= FIRST_OWN_ID_VERSION,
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
