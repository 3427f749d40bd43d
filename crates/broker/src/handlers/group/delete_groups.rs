//! DeleteGroups. v1: throttle time. v2: flexible. v3: message.

use std::collections::BTreeSet;
use std::sync::Arc;

use milena_acl::Operation;
use milena_coordinator::group::{GroupError, Reply as GroupReply, Request};
use milena_protocol::ApiKey;
use milena_protocol::messages::delete_groups_request::DeleteGroupsRequest;
use milena_protocol::messages::delete_groups_response::{DeletableGroupResult, DeleteGroupsResponse};

use super::common::rejection;
use crate::guarded::GuardedCoordinators;
use milena_api::ListenerKind;
use milena_api::frame;
use milena_api::{Api, Cost, Handler, HandlerFuture};
use milena_api::{OwnedRequest, YieldBudget};

/// Deletes groups. A group that is named twice gets one result.
pub(in crate::handlers) const API: Api<Arc<GuardedCoordinators>> =
    Api::per_resource(ApiKey::DELETE_GROUPS, 0..=3, ListenerKind::Broker, Cost::Admin, Handler::Later(handle));

fn handle(request: OwnedRequest, coordinators: Arc<GuardedCoordinators>) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let requested: DeleteGroupsRequest<'_> = call.request()?;
        let mut seen = BTreeSet::new();
        let mut results = Vec::with_capacity(requested.groups_names.len());
        let mut budget = YieldBudget::default();
        for id in requested.groups_names.iter().filter(|id| seen.insert(&***id)) {
            budget.tick().await;
            let deleted = async {
                let group = call.session.caller.group(Operation::Delete, id)?;
                coordinators.groups().request(&group, Request::Delete(id)).get().await
            };
            results.push(match deleted.await {
                Ok(GroupReply::Delete(deleted)) => deleted,
                other => {
                    let error = other.map_or_else(GroupError::from, rejection).code;
                    DeletableGroupResult { group_id: id.as_ref().into(), error_code: error.0, ..Default::default() }
                }
            });
        }
        frame(|out| call.respond(out, &DeleteGroupsResponse { results, ..Default::default() }))
    })
}
