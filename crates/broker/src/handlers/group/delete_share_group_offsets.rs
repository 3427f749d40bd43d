//! DeleteShareGroupOffsets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_acl::Operation;
use milena_api::{Api, Call, Cost, Handler, HandlerFuture, ListenerKind, OwnedRequest, frame};
use milena_coordinator::group::{GroupError, Reply, Request};
use milena_protocol::messages::delete_share_group_offsets_response::DeleteShareGroupOffsetsResponseTopic as TopicResult;
use milena_protocol::messages::{DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse};
use milena_protocol::{ApiKey, ErrorCode, Uuid};

use super::common::{authorize, message, rejection, send};
use crate::coordinators::GroupProtocol;
use crate::guarded::{GuardedCoordinators, GuardedMetadata};

type State = (Arc<GuardedCoordinators>, GuardedMetadata);

/// Deletes an empty share group's state of topics.
pub(in crate::handlers) const API: Api<State> = Api::per_resource(
    ApiKey::DELETE_SHARE_GROUP_OFFSETS,
    0..=0,
    ListenerKind::Broker,
    Cost::Admin,
    Handler::Later(handle),
);

fn handle(request: OwnedRequest, state: State) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let response =
            delete(&call, &call.request()?, &state).await.unwrap_or_else(|error| DeleteShareGroupOffsetsResponse {
                error_code: error.code.0,
                error_message: error.message.or(message(error.code)),
                ..Default::default()
            });
        frame(|out| call.respond(out, &response))
    })
}

async fn delete<'r>(
    call: &Call<'_>,
    request: &DeleteShareGroupOffsetsRequest<'r>,
    (coordinators, metadata): &State,
) -> Result<DeleteShareGroupOffsetsResponse<'r>, GroupError> {
    let (caller, id) = (&call.session.caller, &*request.group_id);
    let group = authorize(coordinators, GroupProtocol::Share, caller, Operation::Delete, id)?;
    let find = |name: &str| metadata.image(caller).topic(Operation::Read, name).map(|topic| topic.id);
    let found: Vec<_> = request.topics.iter().map(|topic| find(&topic.topic_name)).collect();
    let reply = send(
        coordinators,
        &group,
        Request::DeleteShareOffsets(id, found.iter().flatten().copied().collect::<BTreeSet<_>>()),
    )
    .await?;
    let Reply::ShareState(changes) = reply else { return Err(rejection(reply)) };
    let mut errors = changes.iter().map(|it| (it.topic, ErrorCode::NONE)).collect::<BTreeMap<_, _>>();
    errors.extend(changes.iter().filter(|it| !it.error.is_none()).map(|it| (it.topic, it.error)));
    let responses = request.topics.iter().zip(found).map(|(requested, topic)| {
        let (topic_id, error, error_message) = match topic.map(|topic| errors.get_key_value(&topic)) {
            Ok(Some((topic, error))) => (*topic, *error, message(*error)),
            Ok(None) => (
                Uuid::ZERO,
                ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                Some("The group has no offsets of this topic.".into()),
            ),
            Err(error) => (Uuid::ZERO, error, message(error)),
        };
        TopicResult { topic_name: requested.topic_name.clone(), topic_id, error_code: error.0, error_message }
    });
    Ok(DeleteShareGroupOffsetsResponse { responses: responses.collect(), ..Default::default() })
}
