//! ListGroups. v1: throttle time. v3: flexible. v4: by state. v5: by type.

use std::collections::BTreeSet;
use std::sync::Arc;

use milena_coordinator::group::{ListFilter, Reply as GroupReply, Request};
use milena_protocol::messages::{ListGroupsRequest, ListGroupsResponse};
use milena_protocol::{ApiKey, ErrorCode, Str};

use crate::dispatch::frame;
use crate::registry::{Api, Handler, HandlerFuture};
use crate::request::OwnedRequest;
use crate::services::Services;

/// Lists the groups that this broker coordinates.
pub const API: Api = Api::new(ApiKey::LIST_GROUPS, 0..=5, Handler::Later(handle));

fn handle(request: OwnedRequest, services: Arc<Services>) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let asked: ListGroupsRequest<'_> = call.request()?;
        let (states, types) = (lower_case(&asked.states_filter), lower_case(&asked.types_filter));
        let filter = || ListFilter { states: &states, types: &types };
        let answers = services.coordinators.groups().request_all(|| Request::List(filter()));
        let mut response = ListGroupsResponse::default();
        for answer in answers {
            match answer.get().await {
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
        frame(|out| call.answer(out, &response))
    })
}

/// Normalizes filter names, which are case-insensitive.
fn lower_case(names: &[Str<'_>]) -> BTreeSet<String> {
    names.iter().map(|name| name.trim().to_ascii_lowercase()).collect()
}
