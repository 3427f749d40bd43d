//! StreamsGroupDescribe. v1: topology description, assignor name.

use std::sync::Arc;

use milena_api::{Api, Cost, Handler, HandlerFuture, ListenerKind, OwnedRequest, frame};
use milena_coordinator::group::{GroupError, Reply, Request};
use milena_protocol::messages::streams_group_describe_response::DescribedGroup;
use milena_protocol::messages::{StreamsGroupDescribeRequest, StreamsGroupDescribeResponse};
use milena_protocol::{ApiKey, Message, Str, Writer};

use super::common::{Described, describe, rejection};
use crate::coordinators::GroupProtocol;
use crate::guarded::GuardedCoordinators;

/// Describes Streams groups.
pub(in crate::handlers) const API: Api<Arc<GuardedCoordinators>> =
    Api::per_resource(ApiKey::STREAMS_GROUP_DESCRIBE, 0..=1, ListenerKind::Broker, Cost::Admin, Handler::Later(handle));

fn handle(request: OwnedRequest, coordinators: Arc<GuardedCoordinators>) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let request: StreamsGroupDescribeRequest<'_> = call.request()?;
        let (ids, with_operations) = (&request.group_ids, request.include_authorized_operations);
        let with_description = request.include_topology_description;
        let groups = describe(&coordinators, call.session, ids, with_operations, |id| Request::DescribeStreams {
            id,
            with_description,
        })
        .await?;
        frame(|out| call.respond(out, &StreamsGroupDescribeResponse { groups, ..Default::default() }))
    })
}

impl Described for DescribedGroup<'static> {
    const PROTOCOL: GroupProtocol = GroupProtocol::Streams;

    fn from_reply(reply: Reply, authorized_operations: i32) -> Result<Self, GroupError> {
        let Reply::DescribeStreams(group) = reply else { return Err(rejection(reply)) };
        Ok(Self { authorized_operations, ..*group })
    }

    fn from_error(group_id: Str<'static>, error: GroupError) -> Self {
        Self { group_id, error_code: error.code.0, error_message: error.message, ..Default::default() }
    }

    fn bytes(&self) -> usize {
        /// An empty string takes one byte in a message, and this many in memory.
        const MAX_EXPANSION: usize = size_of::<Str<'_>>();
        let (mut encoded, response) =
            (Writer::new(), StreamsGroupDescribeResponse { groups: vec![self.clone()], ..Default::default() });
        // A group that cannot be encoded fails again in the response.
        let _ = response.encode(&mut encoded, StreamsGroupDescribeResponse::MAX_VERSION);
        encoded.into_bytes().len() * MAX_EXPANSION
    }
}
