//! The APIs that a broker forwards to the controller. Their version histories are with the controller's handlers.

use std::sync::Arc;
use std::time::Duration;

use milena_api::{Api, Call, Handler, HandlerFuture, OwnedRequest, RequestError, frame};
use milena_net::Outgoing;
use milena_protocol::messages::{self, CreateTopicsRequest, CreateTopicsResponse};
use milena_protocol::{ApiKey, ErrorCode, Message, Reader};
use tokio::time::timeout;

use crate::forwarder::{Forwarder, RequestKind};
use crate::guarded::GuardedMetadata;

macro_rules! forwarded {
    ($($key:ident, $versions:expr, $kind:ident, $response:ident;)*) => {$(
        pub(in crate::handlers) const $key: Api<Arc<Forwarder>> = Api::forwarded(
            ApiKey::$key,
            $versions,
            Handler::Later(|request, forwarder| {
                forward(request, forwarder, RequestKind::$kind, |call, response| forward_response::<messages::$response>(call, response))
            }),
        );
    )*};
}

forwarded! {
    ELECT_LEADERS, 0..=2, Write, ElectLeadersResponse;
    ALTER_PARTITION_REASSIGNMENTS, 0..=1, Write, AlterPartitionReassignmentsResponse;
    LIST_PARTITION_REASSIGNMENTS, 0..=0, Read, ListPartitionReassignmentsResponse;
    ALTER_CLIENT_QUOTAS, 0..=1, Write, AlterClientQuotasResponse;
    ALTER_USER_SCRAM_CREDENTIALS, 0..=0, Write, AlterUserScramCredentialsResponse;
    DESCRIBE_QUORUM, 0..=2, Read, DescribeQuorumResponse;
    UPDATE_FEATURES, 0..=2, Write, UpdateFeaturesResponse;
    UNREGISTER_BROKER, 0..=0, Write, UnregisterBrokerResponse;
    ADD_RAFT_VOTER, 0..=1, Write, AddRaftVoterResponse;
    REMOVE_RAFT_VOTER, 0..=0, Write, RemoveRaftVoterResponse;
    UNREGISTER_CONTROLLER, 0..=0, Write, UnregisterControllerResponse;
}

/// Also waits for the new topics, so that they can be used at once on this broker.
pub(in crate::handlers) const CREATE_TOPICS: Api<(Arc<Forwarder>, GuardedMetadata)> =
    Api::forwarded(ApiKey::CREATE_TOPICS, 2..=7, Handler::Later(create_topics));

/// Limit on the wait for a new topic. This broker may lag, or the topic may already be deleted.
const NEW_TOPIC_TIMEOUT: Duration = Duration::from_secs(1);

fn create_topics(request: OwnedRequest, (forwarder, metadata): (Arc<Forwarder>, GuardedMetadata)) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let response = forwarder.forward(&call, RequestKind::Write).await?;
        // The controller in this process publishes a change before it responds.
        if forwarder.api_versions().is_some() && !call.request::<CreateTopicsRequest<'_>>()?.validate_only {
            await_created(&metadata, &response, call.header.version).await;
            forwarder.await_metadata().await;
        }
        forward_response::<CreateTopicsResponse<'_>>(&call, &response)
    })
}

/// Waits for one of the topics that a response reports as created, because they are committed together.
async fn await_created(metadata: &GuardedMetadata, response: &[u8], version: i16) {
    let topics = CreateTopicsResponse::decode(&mut Reader::new(response), version).unwrap_or_default().topics;
    let Some(created) = topics.into_iter().find(|topic| topic.error_code == ErrorCode::NONE.0) else { return };
    // Before version 7, a response has no topic ids.
    _ = timeout(NEW_TOPIC_TIMEOUT, metadata.await_topic(&created.name, created.topic_id)).await;
}

fn forward(
    request: OwnedRequest,
    forwarder: Arc<Forwarder>,
    kind: RequestKind,
    forward_response: fn(&Call<'_>, &[u8]) -> Result<Outgoing, RequestError>,
) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        forward_response(&call, &forwarder.forward(&call, kind).await?)
    })
}

/// Frames the controller's response body, and passes its error codes to the metrics and the request log.
pub(super) fn forward_response<'r, M: Message<'r>>(call: &Call<'_>, body: &'r [u8]) -> Result<Outgoing, RequestError> {
    /// Decoding a larger response only to count its errors would stall the reactor.
    const MAX_COUNTED_BYTES: usize = 256 << 10;
    frame(|out| {
        if (body.len() <= MAX_COUNTED_BYTES || call.header.logged.is_some())
            && let Ok(response) = M::decode(&mut Reader::new(body), call.header.version)
        {
            milena_api::note_errors(&call.header, out, &response);
        }
        call.forward_response(out, body)
    })
}

#[cfg(test)]
mod tests {
    use milena_metadata::Image;
    use milena_peers::metadata_cache::MetadataCache;
    use milena_protocol::messages::TopicRecord;
    use milena_protocol::messages::create_topics_response::CreatableTopicResult;
    use milena_protocol::{Uuid, Writer};
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_response_waits_a_limited_time_for_the_created_topic() {
        const LAG: Duration = Duration::from_millis(30);
        let (topic_id, other_id) = (Uuid::from_bytes([1; 16]), Uuid::from_bytes([2; 16]));
        for (version, error_code, published, expected) in [
            (7, 0, topic_id, LAG),
            (5, 0, topic_id, LAG),
            (7, 0, other_id, NEW_TOPIC_TIMEOUT),
            (7, 36, topic_id, Duration::ZERO),
        ] {
            let (metadata, mut body, start) =
                (MetadataCache::for_test(Image::default(), &[]), Writer::new(), Instant::now());
            let topics = vec![CreatableTopicResult { name: "t".into(), topic_id, error_code, ..Default::default() }];
            CreateTopicsResponse { topics, ..Default::default() }.encode(&mut body, version).unwrap();
            let wait = async {
                await_created(&GuardedMetadata::new(Arc::clone(&metadata)), &body.into_bytes(), version).await;
                start.elapsed()
            };
            let publish = async {
                sleep(LAG).await;
                let record = TopicRecord { name: "t".into(), topic_id: published }.into();
                metadata.publish(Image::default().apply([&record]).unwrap().0, 0);
            };
            assert_eq!(tokio::join!(wait, publish).0, expected);
        }
    }
}
