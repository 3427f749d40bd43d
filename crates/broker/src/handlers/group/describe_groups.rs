//! DescribeGroups. v1: throttle time. v3: authorized operations. v4: static members. v5: flexible. v6: a group that does not
//! exist is an error.

use std::sync::Arc;

use milena_acl::{Operation, ResourceType};
use milena_coordinator::group::{Reply as GroupReply, Request};
use milena_metadata::ApiError;
use milena_protocol::messages::describe_groups_request::DescribeGroupsRequest;
use milena_protocol::messages::describe_groups_response::{
    DescribeGroupsResponse, DescribedGroup, DescribedGroupMember,
};
use milena_protocol::{ApiKey, ErrorCode, Str};

use crate::guarded::GuardedCoordinators;
use milena_api::ListenerKind;
use milena_api::frame;
use milena_api::{Api, Cost, Handler, HandlerFuture};
use milena_api::{OwnedRequest, ResponseBudget, YieldBudget};

/// Describes groups and their members.
pub(in crate::handlers) const API: Api<Arc<GuardedCoordinators>> =
    Api::per_resource(ApiKey::DESCRIBE_GROUPS, 0..=6, ListenerKind::Broker, Cost::Admin, Handler::Later(handle));

/// First version in which a group that does not exist is an error.
const FIRST_NOT_FOUND_VERSION: i16 = 6;
/// State of a group that does not exist.
const DEAD: &str = "Dead";

fn handle(request: OwnedRequest, coordinators: Arc<GuardedCoordinators>) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let requested: DescribeGroupsRequest<'_> = call.request()?;
        let version = call.header.version;
        let mut groups = Vec::with_capacity(requested.groups.len());
        let mut budget = ResponseBudget::new(call.session);
        let mut yields = YieldBudget::default();
        for id in &requested.groups {
            yields.tick().await;
            let caller = &call.session.caller;
            let response = async {
                coordinators
                    .groups()
                    .request(&caller.group(Operation::Describe, id)?, Request::Describe(id))
                    .get()
                    .await
            };
            let operations = caller.operations(ResourceType::Group, id, requested.include_authorized_operations);
            let group = described(id, response.await, operations, version);
            budget.take(bytes_of(&group))?;
            groups.push(group);
        }
        frame(|out| call.respond(out, &DescribeGroupsResponse { groups, ..Default::default() }))
    })
}

/// Memory used by a group's description, in bytes.
fn bytes_of(group: &DescribedGroup<'_>) -> usize {
    let member = |member: &DescribedGroupMember<'_>| {
        let texts = member.member_id.len() + member.client_id.len() + member.client_host.len();
        size_of::<DescribedGroupMember<'_>>() + texts + member.member_metadata.len() + member.member_assignment.len()
    };
    size_of::<DescribedGroup<'_>>() + group.members.iter().map(member).sum::<usize>()
}

fn described<'r>(
    id: &'r Str<'r>,
    response: Result<GroupReply, ErrorCode>,
    operations: i32,
    version: i16,
) -> DescribedGroup<'r> {
    let mut group = match response {
        Ok(GroupReply::Describe(group)) => group,
        other => {
            let error = other.err().unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR);
            return DescribedGroup { group_id: id.as_ref().into(), error_code: error.0, ..Default::default() };
        }
    };
    let message = group.error_message.take();
    if version >= FIRST_NOT_FOUND_VERSION && group.group_state == DEAD {
        let message = message.unwrap_or_else(|| format!("Group {id} not found.").into());
        let error = ApiError::new(ErrorCode::GROUP_ID_NOT_FOUND, message);
        (group.error_code, group.error_message) = (error.code.0, error.message);
    } else {
        group.authorized_operations = operations;
    }
    group
}
