//! StreamsGroupTopologyDescriptionUpdate.

use std::sync::Arc;

use milena_acl::Operation;
use milena_api::{Api, Call, Cost, Handler, HandlerFuture, ListenerKind, OwnedRequest, frame};
use milena_coordinator::group::{DescriptionUpdate, GroupError, Reply, Request};
use milena_protocol::ApiKey;
use milena_protocol::messages::{
    StreamsGroupTopologyDescriptionUpdateRequest, StreamsGroupTopologyDescriptionUpdateResponse,
};

use super::common::{authorize, message, rejection, send};
use crate::coordinators::GroupProtocol;
use crate::guarded::GuardedCoordinators;

/// Stores the processor graph of a Streams group's topology.
pub(in crate::handlers) const API: Api<Arc<GuardedCoordinators>> = Api::per_resource(
    ApiKey::STREAMS_GROUP_TOPOLOGY_DESCRIPTION_UPDATE,
    0..=0,
    ListenerKind::Broker,
    Cost::Size,
    Handler::Later(handle),
);

fn handle(request: OwnedRequest, coordinators: Arc<GuardedCoordinators>) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let response = update(&call, &call.request()?, &coordinators).await.unwrap_or_else(|error| {
            StreamsGroupTopologyDescriptionUpdateResponse {
                error_code: error.code.0,
                error_message: error.message.or(message(error.code)),
                ..Default::default()
            }
        });
        frame(|out| call.respond(out, &response))
    })
}

async fn update(
    call: &Call<'_>,
    request: &StreamsGroupTopologyDescriptionUpdateRequest<'_>,
    coordinators: &GuardedCoordinators,
) -> Result<StreamsGroupTopologyDescriptionUpdateResponse<'static>, GroupError> {
    let group =
        authorize(coordinators, GroupProtocol::Streams, &call.session.caller, Operation::Read, &request.group_id)?;
    let update = DescriptionUpdate { request, bytes: call.body.len() };
    coordinators.groups().check_description(&update)?;
    match send(coordinators, &group, Request::UpdateDescription(update)).await? {
        Reply::Done => Ok(Default::default()),
        other => Err(rejection(other)),
    }
}
