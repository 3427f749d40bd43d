//! DescribeShareGroupOffsets. v1: lag.

use std::sync::Arc;

use milena_acl::{Caller, Operation};
use milena_api::{Api, Handler, HandlerFuture, ListenerKind, OwnedRequest, ResponseBudget, YieldBudget, frame};
use milena_coordinator::group::{GroupError, Reply, Request};
use milena_coordinator::share::ShareKey;
use milena_metadata::Topic;
use milena_protocol::messages::describe_share_group_offsets_request::{
    DescribeShareGroupOffsetsRequestGroup as RequestedGroup, DescribeShareGroupOffsetsRequestTopic as RequestedTopic,
};
use milena_protocol::messages::describe_share_group_offsets_response::{
    DescribeShareGroupOffsetsResponseGroup as GroupResult,
    DescribeShareGroupOffsetsResponsePartition as PartitionResult,
    DescribeShareGroupOffsetsResponseTopic as TopicResult,
};
use milena_protocol::messages::{DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse};
use milena_protocol::{ApiKey, ErrorCode, Uuid};

use super::common::{authorize, message, rejection};
use crate::coordinators::{Coordinators, GroupProtocol};
use crate::guarded::GuardedMetadata;

type State = (Arc<Coordinators>, GuardedMetadata);

/// Returns the start offset and the lag of share partitions.
pub(in crate::handlers) const API: Api<State> =
    Api::per_resource(ApiKey::DESCRIBE_SHARE_GROUP_OFFSETS, 0..=1, ListenerKind::Broker, Handler::Later(handle));

/// Limit on the partitions of one request that are looked up at a time.
const MAX_IN_FLIGHT: usize = 500;

fn handle(request: OwnedRequest, state: State) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let request: DescribeShareGroupOffsetsRequest<'_> = call.request()?;
        let (mut groups, mut budget, mut yields) = (Vec::new(), ResponseBudget::default(), YieldBudget::default());
        for group in request.groups {
            yields.tick().await;
            let mut result = GroupResult { group_id: group.group_id.clone(), ..Default::default() };
            let topics = requested_topics(group, &call.session.caller, &state).await.unwrap_or_else(|error| {
                result.error_code = error.code.0;
                Vec::new()
            });
            let id = Arc::from(&*result.group_id);
            for topic in topics {
                let partitions = topic.partitions.len() * size_of::<PartitionResult<'_>>();
                budget.take(size_of::<TopicResult<'_>>() + topic.topic_name.len() + partitions)?;
                result.topics.push(describe_topic(&id, topic, &call.session.caller, &state).await);
            }
            groups.push(result);
        }
        frame(|out| call.respond(out, &DescribeShareGroupOffsetsResponse { groups, ..Default::default() }))
    })
}

/// The named topics, or else all partitions with state that the client may see.
async fn requested_topics<'r>(
    requested: RequestedGroup<'r>,
    caller: &Caller,
    (coordinators, metadata): &State,
) -> Result<Vec<RequestedTopic<'r>>, GroupError> {
    let group = authorize(coordinators, GroupProtocol::Share, caller, Operation::Describe, &requested.group_id)?;
    if let Some(topics) = requested.topics {
        return Ok(topics);
    }
    let reply = coordinators.groups().request(&group, Request::SharePartitions(group.name())).get().await?;
    let Reply::SharePartitions(topics) = reply else { return Err(rejection(reply)) };
    let image = metadata.image(caller);
    let topics = topics.into_iter().filter_map(|(id, partitions)| {
        let topic_name = image.topic_by_id(Operation::Describe, id).ok()?.name.to_string().into();
        Some(RequestedTopic { topic_name, partitions: partitions.into_iter().collect() })
    });
    Ok(topics.collect())
}

async fn describe_topic<'r>(
    group: &Arc<str>,
    requested: RequestedTopic<'r>,
    caller: &Caller,
    (coordinators, metadata): &State,
) -> TopicResult<'r> {
    let topic = metadata.image(caller).topic(Operation::Describe, &requested.topic_name).cloned();
    let without_state = |&partition_index| PartitionResult { partition_index, start_offset: -1, ..Default::default() };
    let mut partitions: Vec<_> = requested.partitions.iter().map(without_state).collect();
    match &topic {
        Ok(topic) => {
            for results in partitions.chunks_mut(MAX_IN_FLIGHT) {
                fill(results, group, topic, coordinators).await;
                tokio::task::yield_now().await;
            }
        }
        // As in OffsetFetch, an unknown partition has no offset and no error.
        Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => {}
        Err(error) => partitions.iter_mut().for_each(|result| fail(result, *error)),
    }
    TopicResult { topic_name: requested.topic_name, topic_id: topic.map_or(Uuid::ZERO, |topic| topic.id), partitions }
}

/// The lag counts the offsets from the start offset to the high watermark whose delivery is not complete.
async fn fill(results: &mut [PartitionResult<'_>], group: &Arc<str>, topic: &Arc<Topic>, coordinators: &Coordinators) {
    let key = |partition| ShareKey { group: Arc::clone(group), topic: topic.id, partition };
    let existing = results.iter_mut().filter(|result| topic.partition(result.partition_index).is_some());
    let summaries: Vec<_> =
        existing.map(|it| (coordinators.persister().summary(key(it.partition_index)), it)).collect();
    let mut ends = Vec::new();
    for (summary, result) in summaries {
        // Kafka reports unavailable state like missing state.
        let Ok(state) = summary.get().await else { continue };
        (result.start_offset, result.leader_epoch) = (state.start_offset, state.leader_epoch);
        if state.start_offset != -1 && state.delivery_complete_count != -1 {
            let done = state.start_offset.saturating_add(state.delivery_complete_count.into());
            ends.push((coordinators.end_offset(topic, result.partition_index), done, result));
        }
    }
    for (end, done, result) in ends {
        match end.get().await {
            Ok(end) => result.lag = end.saturating_sub(done),
            Err(error) => fail(result, error),
        }
    }
}

fn fail(result: &mut PartitionResult<'_>, error: ErrorCode) {
    (result.error_code, result.error_message) = (error.0, message(error));
}
