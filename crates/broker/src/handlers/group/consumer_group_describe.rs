//! ConsumerGroupDescribe. v1: each member's group protocol.

use std::sync::Arc;

use milena_acl::{Caller, Operation, ResourceType};
use milena_coordinator::group::{Reply as GroupReply, Request};
use milena_protocol::messages::consumer_group_describe_request::ConsumerGroupDescribeRequest;
use milena_protocol::messages::consumer_group_describe_response::{
    Assignment, ConsumerGroupDescribeResponse, DescribedGroup, Member, TopicPartitions,
};
use milena_protocol::{ApiKey, ErrorCode, Str};

use crate::coordinators::Coordinators;
use milena_api::ListenerKind;
use milena_api::frame;
use milena_api::{Api, Handler, HandlerFuture};
use milena_api::{OwnedRequest, ResponseBudget, YieldBudget};

/// Describes groups that use the consumer protocol.
pub(in crate::handlers) const API: Api<Arc<Coordinators>> =
    Api::per_resource(ApiKey::CONSUMER_GROUP_DESCRIBE, 0..=1, ListenerKind::Broker, Handler::Later(handle));

fn handle(request: OwnedRequest, coordinators: Arc<Coordinators>) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let requested: ConsumerGroupDescribeRequest<'_> = call.request()?;
        let mut groups = Vec::with_capacity(requested.group_ids.len());
        let (mut budget, mut yields) = (ResponseBudget::default(), YieldBudget::default());
        for id in &requested.group_ids {
            yields.tick().await;
            let mut group = describe(id, &call.session.caller, &coordinators).await;
            if group.error_code == 0 {
                group.authorized_operations =
                    call.session.caller.operations(ResourceType::Group, id, requested.include_authorized_operations);
            }
            budget.take(bytes_of(&group))?;
            groups.push(group);
        }
        frame(|out| call.respond(out, &ConsumerGroupDescribeResponse { groups, ..Default::default() }))
    })
}

/// Memory used by a group's description, in bytes.
fn bytes_of(group: &DescribedGroup<'_>) -> usize {
    let topic = |topic: &TopicPartitions<'_>| {
        size_of::<TopicPartitions<'_>>() + topic.topic_name.len() + size_of_val(&*topic.partitions)
    };
    let assignment = |assigned: &Assignment<'_>| assigned.topic_partitions.iter().map(topic).sum::<usize>();
    let member = |member: &Member<'_>| {
        let names: usize = member.subscribed_topic_names.iter().map(|name| size_of_val(name) + name.len()).sum();
        let regex = member.subscribed_topic_regex.as_ref().map_or(0, |regex| regex.len());
        let texts = member.member_id.len() + member.client_id.len() + member.client_host.len() + regex;
        let assigned = assignment(&member.assignment) + assignment(&member.target_assignment);
        size_of::<Member<'_>>() + texts + names + assigned
    };
    size_of::<DescribedGroup<'_>>() + group.members.iter().map(member).sum::<usize>()
}

fn has_denied_topic(group: &DescribedGroup<'_>, caller: &Caller) -> bool {
    let assignments = group.members.iter().flat_map(|member| [&member.assignment, &member.target_assignment]);
    assignments.flat_map(|it| &it.topic_partitions).any(|it| caller.topic(Operation::Describe, &it.topic_name).is_err())
}

async fn describe<'r>(id: &'r Str<'r>, caller: &Caller, coordinators: &Arc<Coordinators>) -> DescribedGroup<'r> {
    let response = if !coordinators.is_consumer_protocol_enabled() {
        Err(ErrorCode::UNSUPPORTED_VERSION)
    } else {
        match caller.group(Operation::Describe, id) {
            Err(error) => Err(error),
            Ok(_) if id.is_empty() => Err(ErrorCode::INVALID_GROUP_ID),
            Ok(group) => coordinators.groups().request(&group, Request::DescribeConsumers(id)).get().await,
        }
    };
    match response {
        Ok(GroupReply::DescribeConsumers(group)) if has_denied_topic(&group, caller) => DescribedGroup {
            group_id: group.group_id,
            error_code: ErrorCode::TOPIC_AUTHORIZATION_FAILED.0,
            error_message: Some("The group is assigned topics that the client may not describe.".into()),
            ..Default::default()
        },
        Ok(GroupReply::DescribeConsumers(group)) => group,
        other => {
            let error = other.err().unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR);
            DescribedGroup { group_id: id.as_ref().into(), error_code: error.0, ..Default::default() }
        }
    }
}
