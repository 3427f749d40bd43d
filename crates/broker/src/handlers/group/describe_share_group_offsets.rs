//! DescribeShareGroupOffsets. v1: lag.

use std::sync::Arc;

use milena_acl::{Authorized, Operation, kind};
use milena_api::{Api, Cost, Handler, HandlerFuture, ListenerKind, OwnedRequest, ResponseBudget, YieldBudget, frame};
use milena_coordinator::group::{GroupError, Reply, Request};
use milena_metadata::Topic;
use milena_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestTopic as RequestedTopic;
use milena_protocol::messages::describe_share_group_offsets_response::{
    DescribeShareGroupOffsetsResponseGroup as GroupResult,
    DescribeShareGroupOffsetsResponsePartition as PartitionResult,
    DescribeShareGroupOffsetsResponseTopic as TopicResult,
};
use milena_protocol::messages::{DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse};
use milena_protocol::{ApiKey, ErrorCode, Uuid};

use super::common::{authorize, message, rejection};
use crate::coordinators::{GroupProtocol, PersisterResponse};
use crate::guarded::{GuardedCoordinators, GuardedMetadata};

type State = (Arc<GuardedCoordinators>, GuardedMetadata);

/// A group's result, with the data to look up its partitions.
struct PendingGroup<'r> {
    result: GroupResult<'r>,
    /// `None` after an error.
    group: Option<Authorized<'r, kind::Group>>,
    /// The metadata of each topic in the result.
    topics: Vec<Option<Arc<Topic>>>,
}

/// Returns the start offset and the lag of share partitions.
pub(in crate::handlers) const API: Api<State> = Api::per_resource(
    ApiKey::DESCRIBE_SHARE_GROUP_OFFSETS,
    0..=1,
    ListenerKind::Broker,
    Cost::Admin,
    Handler::Later(handle),
);

/// Limit on the partitions of one request that are looked up at a time.
const MAX_IN_FLIGHT: usize = 500;

fn handle(request: OwnedRequest, state: State) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let mut request: DescribeShareGroupOffsetsRequest<'_> = call.request()?;
        let mut groups = Vec::new();
        let mut budget = ResponseBudget::new(call.session);
        let mut yields = YieldBudget::default();
        let caller = &call.session.caller;
        for requested in &mut request.groups {
            yields.tick().await;
            let mut result = GroupResult { group_id: requested.group_id.clone(), ..Default::default() };
            let found = async {
                let group =
                    authorize(&state.0, GroupProtocol::Share, caller, Operation::Describe, &requested.group_id)?;
                Ok((requested_topics(&group, requested.topics.take(), &state).await?, Some(group)))
            };
            let (topics, group) = found.await.unwrap_or_else(|error: GroupError| {
                result.error_code = error.code.0;
                (Vec::new(), None)
            });
            let mut existing = Vec::new();
            for topic in topics {
                let partitions = topic.partitions.len() * size_of::<PartitionResult<'_>>();
                budget.take(size_of::<TopicResult<'_>>() + topic.topic_name.len() + partitions)?;
                let found = state.1.image(caller).topic(Operation::Describe, &topic.topic_name).cloned();
                result.topics.push(without_state(topic, &found));
                existing.push(found.ok());
            }
            groups.push(PendingGroup { result, group, topics: existing });
        }
        fill_all(&mut groups, &state.0).await;
        let groups = groups.into_iter().map(|pending| pending.result).collect();
        frame(|out| call.respond(out, &DescribeShareGroupOffsetsResponse { groups, ..Default::default() }))
    })
}

/// The named topics, or else all partitions with state that the client may see.
async fn requested_topics<'r>(
    group: &Authorized<'_, kind::Group>,
    named: Option<Vec<RequestedTopic<'r>>>,
    (coordinators, metadata): &State,
) -> Result<Vec<RequestedTopic<'r>>, GroupError> {
    if let Some(topics) = named {
        return Ok(topics);
    }
    let reply = coordinators.groups().request(group, Request::SharePartitions(group.name())).get().await?;
    let Reply::SharePartitions(topics) = reply else { return Err(rejection(reply)) };
    let image = metadata.image(group.caller());
    let topics = topics.into_iter().filter_map(|(id, partitions)| {
        let topic_name = image.topic_by_id(Operation::Describe, id).ok()?.name.to_string().into();
        Some(RequestedTopic { topic_name, partitions: partitions.into_iter().collect() })
    });
    Ok(topics.collect())
}

fn without_state<'r>(requested: RequestedTopic<'r>, topic: &Result<Arc<Topic>, ErrorCode>) -> TopicResult<'r> {
    let (topic_id, error) = match topic {
        Ok(topic) => (topic.id, ErrorCode::NONE),
        // As in OffsetFetch, an unknown partition has no offset and no error.
        Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => (Uuid::ZERO, ErrorCode::NONE),
        Err(error) => (Uuid::ZERO, *error),
    };
    let partitions = requested.partitions.iter().map(|&partition_index| PartitionResult {
        partition_index,
        start_offset: -1,
        error_code: error.0,
        error_message: message(error),
        ..Default::default()
    });
    TopicResult { topic_name: requested.topic_name, topic_id, partitions: partitions.collect() }
}

/// Looks up the partitions that exist.
async fn fill_all(groups: &mut [PendingGroup<'_>], coordinators: &GuardedCoordinators) {
    let mut batch = Vec::new();
    for pending in groups {
        for (results, topic) in pending.result.topics.iter_mut().zip(&pending.topics) {
            let (Some(id), Some(topic)) = (&pending.group, topic) else { continue };
            for result in results.partitions.iter_mut().filter(|it| topic.partition(it.partition_index).is_some()) {
                batch.push((coordinators.share_summary(id, topic, result.partition_index), topic, result));
                if batch.len() == MAX_IN_FLIGHT {
                    fill(std::mem::take(&mut batch), coordinators).await;
                    tokio::task::yield_now().await;
                }
            }
        }
    }
    fill(batch, coordinators).await;
}

/// The lag counts the offsets from the start offset to the high watermark whose delivery is not complete.
async fn fill(
    summaries: Vec<(PersisterResponse, &Arc<Topic>, &mut PartitionResult<'_>)>,
    coordinators: &GuardedCoordinators,
) {
    let mut ends = Vec::new();
    for (summary, topic, result) in summaries {
        let Ok(state) = summary.get().await.inspect_err(|error| fail(result, error.code)) else { continue };
        (result.start_offset, result.leader_epoch) = (state.start_offset, state.leader_epoch);
        if let Some(done) = state.completed() {
            ends.push((coordinators.end_offset(topic, result.partition_index), done, result));
        }
    }
    for (end, done, result) in ends {
        match end.get().await {
            Ok(end) => result.lag = end.0.saturating_sub(done),
            Err(error) => fail(result, error),
        }
    }
}

fn fail(result: &mut PartitionResult<'_>, error: ErrorCode) {
    (result.error_code, result.error_message) = (error.0, message(error));
}
