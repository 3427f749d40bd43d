//! ConsumerGroupDescribe. v1: each member's group protocol.

use std::sync::Arc;

use milena_api::{Api, Cost, Handler, HandlerFuture, ListenerKind, OwnedRequest, frame};
use milena_coordinator::group::{GroupError, Reply, Request};
use milena_protocol::messages::consumer_group_describe_response::{Assignment, DescribedGroup};
use milena_protocol::messages::{ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse};
use milena_protocol::{ApiKey, Str};

use super::common::{Described, array_bytes, describe, rejection, text_bytes};
use crate::coordinators::GroupProtocol;
use crate::guarded::GuardedCoordinators;

/// Describes groups that use the consumer protocol.
pub(in crate::handlers) const API: Api<Arc<GuardedCoordinators>> = Api::per_resource(
    ApiKey::CONSUMER_GROUP_DESCRIBE,
    0..=1,
    ListenerKind::Broker,
    Cost::Admin,
    Handler::Later(handle),
);

fn handle(request: OwnedRequest, coordinators: Arc<GuardedCoordinators>) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let request: ConsumerGroupDescribeRequest<'_> = call.request()?;
        let (ids, with_operations) = (&request.group_ids, request.include_authorized_operations);
        let groups =
            describe(&coordinators, call.session, ids, with_operations, |id| Request::DescribeConsumers(id)).await?;
        frame(|out| call.respond(out, &ConsumerGroupDescribeResponse { groups, ..Default::default() }))
    })
}

impl Described for DescribedGroup<'static> {
    const PROTOCOL: GroupProtocol = GroupProtocol::Consumer;

    fn from_reply(reply: Reply, authorized_operations: i32) -> Result<Self, GroupError> {
        let Reply::DescribeConsumers(group) = reply else { return Err(rejection(reply)) };
        Ok(Self { authorized_operations, ..group })
    }

    fn from_error(group_id: Str<'static>, error: GroupError) -> Self {
        Self { group_id, error_code: error.code.0, error_message: error.message, ..Default::default() }
    }

    fn bytes(&self) -> usize {
        let assignment = |it: &Assignment<'_>| {
            array_bytes(&it.topic_partitions, |it| it.topic_name.len() + size_of_val(&*it.partitions))
        };
        array_bytes(&self.members, |it| {
            text_bytes([&it.member_id, &it.client_id, &it.client_host])
                + text_bytes([&it.instance_id, &it.rack_id, &it.subscribed_topic_regex].into_iter().flatten())
                + text_bytes(&it.subscribed_topic_names)
                + assignment(&it.assignment)
                + assignment(&it.target_assignment)
        })
    }
}
