//! ListGroups. v1: throttle time. v3: flexible. v4: by state. v5: by type.

use std::collections::BTreeSet;
use std::sync::Arc;

use milena_coordinator::group::{ListFilter, Reply as GroupReply};
use milena_ordered::CollectOrdered;
use milena_protocol::messages::{ListGroupsRequest, ListGroupsResponse};
use milena_protocol::{ApiKey, ErrorCode, Str};

use crate::guarded::GuardedCoordinators;
use milena_api::ListenerKind;
use milena_api::OwnedRequest;
use milena_api::frame;
use milena_api::{Api, Handler, HandlerFuture};

/// Lists the groups that this broker coordinates.
pub(in crate::handlers) const API: Api<Arc<GuardedCoordinators>> =
    Api::per_resource(ApiKey::LIST_GROUPS, 0..=5, ListenerKind::Broker, Handler::Later(handle));

fn handle(request: OwnedRequest, coordinators: Arc<GuardedCoordinators>) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let requested: ListGroupsRequest<'_> = call.request()?;
        let (states, types) = (lower_case(&requested.states_filter), lower_case(&requested.types_filter));
        let filter = || ListFilter { states: &states, types: &types };
        let responses = coordinators.groups().list(&call.session.caller, filter).await;
        let mut response = ListGroupsResponse::default();
        for result in responses {
            match result {
                Ok(GroupReply::List(groups)) => response.groups.extend(groups),
                // The partition has moved to another broker.
                Err(ErrorCode::NOT_COORDINATOR) => {}
                other => {
                    let error = other.err().unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR);
                    response = ListGroupsResponse { error_code: error.0, ..Default::default() };
                    break;
                }
            }
        }
        frame(|out| call.respond(out, &response))
    })
}

/// Normalizes filter names, which are case-insensitive.
fn lower_case(names: &[Str<'_>]) -> BTreeSet<String> {
    names.iter().map(|name| name.trim().to_ascii_lowercase()).collect_set()
}
