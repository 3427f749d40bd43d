//! AlterShareGroupOffsets.

use std::collections::BTreeMap;
use std::sync::Arc;

use milena_acl::Operation;
use milena_api::{Api, Call, Cost, Handler, HandlerFuture, ListenerKind, OwnedRequest, frame};
use milena_coordinator::group::{GroupError, PartitionChange, Reply, Request};
use milena_protocol::messages::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponsePartition as PartitionResult, AlterShareGroupOffsetsResponseTopic as TopicResult,
};
use milena_protocol::messages::{AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse};
use milena_protocol::{ApiKey, ErrorCode, Uuid};

use super::common::{authorize, message, rejection, send};
use crate::coordinators::GroupProtocol;
use crate::guarded::{GuardedCoordinators, GuardedMetadata};

type State = (Arc<GuardedCoordinators>, GuardedMetadata);

/// Sets the start offsets of an empty share group, and discards its in-flight state.
pub(in crate::handlers) const API: Api<State> = Api::per_resource(
    ApiKey::ALTER_SHARE_GROUP_OFFSETS,
    0..=0,
    ListenerKind::Broker,
    Cost::Admin,
    Handler::Later(handle),
);

fn handle(request: OwnedRequest, state: State) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let response =
            alter(&call, &call.request()?, &state).await.unwrap_or_else(|error| AlterShareGroupOffsetsResponse {
                error_code: error.code.0,
                error_message: error.message.or(message(error.code)),
                ..Default::default()
            });
        frame(|out| call.respond(out, &response))
    })
}

async fn alter<'r>(
    call: &Call<'_>,
    request: &AlterShareGroupOffsetsRequest<'r>,
    (coordinators, metadata): &State,
) -> Result<AlterShareGroupOffsetsResponse<'r>, GroupError> {
    let (caller, id) = (&call.session.caller, &*request.group_id);
    let group = authorize(coordinators, GroupProtocol::Share, caller, Operation::Read, id)?;
    let (mut found, mut changes) = (Vec::new(), BTreeMap::new());
    for requested in &request.topics {
        let topic = metadata.image(caller).topic(Operation::Read, &requested.topic_name).cloned();
        for (partition, start_offset) in requested.partitions.iter().map(|it| (it.partition_index, it.start_offset)) {
            if let Ok(topic) = &topic
                && topic.partition(partition).is_some()
            {
                let change = PartitionChange { topic: topic.id, partition, start_offset, error: ErrorCode::NONE };
                changes.insert((topic.id, partition), change);
            }
        }
        found.push(topic.map(|topic| topic.id));
    }
    let reply = send(coordinators, &group, Request::AlterShareOffsets(id, changes.into_values().collect())).await?;
    let Reply::ShareState(changes) = reply else { return Err(rejection(reply)) };
    let errors = changes.iter().map(|it| ((it.topic, it.partition), it.error)).collect::<BTreeMap<_, _>>();
    let responses = request.topics.iter().zip(found).map(|(requested, topic)| {
        let partitions = requested.partitions.iter().map(|it| {
            let error = topic.map_or_else(Some, |topic| errors.get(&(topic, it.partition_index)).copied());
            let error = error.unwrap_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
            PartitionResult { partition_index: it.partition_index, error_code: error.0, error_message: message(error) }
        });
        let visible = |_| metadata.image(caller).topic(Operation::Describe, &requested.topic_name).map(|it| it.id);
        TopicResult {
            topic_name: requested.topic_name.clone(),
            topic_id: topic.or_else(visible).unwrap_or(Uuid::ZERO),
            partitions: partitions.collect(),
        }
    });
    Ok(AlterShareGroupOffsetsResponse { responses: responses.collect(), ..Default::default() })
}
