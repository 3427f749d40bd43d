//! ListGroups. v1: throttle time. v3: flexible. v4: by state. v5: by type.

use std::collections::BTreeSet;
use std::sync::Arc;

use milena_coordinator::group::{ListFilter, Reply as GroupReply};
use milena_protocol::messages::{ListGroupsRequest, ListGroupsResponse};
use milena_protocol::{ApiKey, Str};

use crate::guarded::GuardedCoordinators;
use milena_api::ListenerKind;
use milena_api::OwnedRequest;
use milena_api::frame;
use milena_api::{Api, Cost, Handler, HandlerFuture};

/// Lists the groups that this broker coordinates.
pub(in crate::handlers) const API: Api<Arc<GuardedCoordinators>> =
    Api::per_resource(ApiKey::LIST_GROUPS, 0..=5, ListenerKind::Broker, Cost::Admin, Handler::Later(handle));

fn handle(request: OwnedRequest, coordinators: Arc<GuardedCoordinators>) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let requested: ListGroupsRequest<'_> = call.request()?;
        let filter =
            ListFilter { states: lower_case(&requested.states_filter), types: lower_case(&requested.types_filter) };
        let page = |reply| if let GroupReply::List(page) = reply { Some(page) } else { None };

        let response = match coordinators.groups().list(&call.session.caller, filter, page).await {
            Ok(groups) => ListGroupsResponse { groups, ..Default::default() },
            Err(error) => ListGroupsResponse { error_code: error.0, ..Default::default() },
        };
        frame(|out| call.respond(out, &response))
    })
}

/// Normalizes filter names, which are case-insensitive.
fn lower_case(names: &[Str<'_>]) -> BTreeSet<String> {
    names.iter().map(|name| name.trim().to_ascii_lowercase()).collect()
}
