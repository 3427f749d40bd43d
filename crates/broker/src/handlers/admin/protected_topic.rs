//! DeleteTopics and CreatePartitions. They are forwarded to the controller, except for the schema registry's topic.

use std::sync::Arc;

use milena_acl::Operation;
use milena_api::{Api, Call, Handler, HandlerFuture, OwnedRequest, RequestError, frame};
use milena_metadata::SCHEMAS_TOPIC;
use milena_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use milena_protocol::messages::delete_topics_response::DeletableTopicResult;
use milena_protocol::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, DeleteTopicsRequest, DeleteTopicsResponse,
};
use milena_protocol::{ApiKey, ErrorCode, Message, Reader, Writer};

use super::forwarded::forward_response;
use crate::forwarder::{Forwarder, RequestKind};
use crate::guarded::GuardedMetadata;
use crate::handlers::services::Schemas;

type State = (Arc<Forwarder>, GuardedMetadata, Schemas);

pub(in crate::handlers) const DELETE_TOPICS: Api<State> =
    Api::forwarded(ApiKey::DELETE_TOPICS, 1..=6, Handler::Later(delete_topics));

pub(in crate::handlers) const CREATE_PARTITIONS: Api<State> =
    Api::forwarded(ApiKey::CREATE_PARTITIONS, 0..=3, Handler::Later(create_partitions));

/// The message of POLICY_VIOLATION.
pub(super) const MESSAGE: &str = "The schema registry needs _schemas, with one partition and cleanup.policy=compact. \
    To delete or change the topic, restart the brokers without the registry.";

fn delete_topics(request: OwnedRequest, (forwarder, metadata, Schemas(registry)): State) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        if let Some(topic_id) = metadata.protected_topic(registry.as_deref(), &call.session.caller, Operation::Delete) {
            let mut rest: DeleteTopicsRequest<'_> = call.request()?;
            let requested = rest.topics.len() + rest.topic_names.len();
            rest.topics.retain(|topic| topic.topic_id != topic_id && topic.name.as_deref() != Some(SCHEMAS_TOPIC));
            rest.topic_names.retain(|name| name != SCHEMAS_TOPIC);
            if rest.topics.len() + rest.topic_names.len() < requested {
                let body = forward(&forwarder, &request, &rest).await?;
                let mut response = DeleteTopicsResponse::decode(&mut Reader::new(&body), call.header.version)?;
                response.responses.push(DeletableTopicResult {
                    name: Some(SCHEMAS_TOPIC.into()),
                    topic_id,
                    error_code: ErrorCode::POLICY_VIOLATION.0,
                    error_message: Some(MESSAGE.into()),
                });
                return frame(|out| call.respond(out, &response));
            }
        }
        forward_response::<DeleteTopicsResponse<'_>>(&call, &forwarder.forward(&call, RequestKind::Write).await?)
    })
}

fn create_partitions(request: OwnedRequest, (forwarder, metadata, Schemas(registry)): State) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        if metadata.protected_topic(registry.as_deref(), &call.session.caller, Operation::Alter).is_some() {
            let mut rest: CreatePartitionsRequest<'_> = call.request()?;
            if rest.topics.extract_if(.., |topic| topic.name == SCHEMAS_TOPIC).count() > 0 {
                let body = forward(&forwarder, &request, &rest).await?;
                let mut response = CreatePartitionsResponse::decode(&mut Reader::new(&body), call.header.version)?;
                response.results.push(CreatePartitionsTopicResult {
                    name: SCHEMAS_TOPIC.into(),
                    error_code: ErrorCode::POLICY_VIOLATION.0,
                    error_message: Some(MESSAGE.into()),
                });
                return frame(|out| call.respond(out, &response));
            }
        }
        forward_response::<CreatePartitionsResponse<'_>>(&call, &forwarder.forward(&call, RequestKind::Write).await?)
    })
}

/// Forwards `rest` in place of a request's body.
async fn forward<'r>(
    forwarder: &Forwarder,
    request: &OwnedRequest,
    rest: &impl Message<'r>,
) -> Result<Vec<u8>, RequestError> {
    let call = request.call();
    let mut body = Writer::new();
    rest.encode(&mut body, call.header.version)?;
    forwarder.forward(&Call { body: &body.into_bytes(), ..call }, RequestKind::Write).await
}
