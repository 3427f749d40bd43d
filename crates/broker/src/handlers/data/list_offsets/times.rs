//! The ages at the positions of groups, and the largest timestamps of partitions. Both need Describe on the topic.

use std::borrow::Cow;
use std::sync::Arc;

use milena_acl::Operation;
use milena_api::{Call, defer, frame, write_response};
use milena_net::Replies;
use milena_protocol::ErrorCode;
use milena_protocol::messages::list_offsets_response::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse};
use milena_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use milena_types::Offset;

use super::{State, failed};
use crate::ages::MAX_POSITIONS;

#[cold]
pub(super) fn serve(call: &Call<'_>, request: &ListOffsetsRequest<'_>, state: &State, replies: &mut Replies<'_>) {
    let (replicas, _, _, ages, ..) = state;
    let topics = replicas.topics(&call.session.caller, Operation::Describe);
    let led = |name: &str, index| topics.by_name(name).and_then(|topic| topic.leader(index)).ok().cloned();

    let positions = request.positions.iter().take(MAX_POSITIONS);
    let positions = Vec::from_iter(positions.map(|it| (led(&it.topic, it.partition), Offset(it.offset))));

    // The partitions beyond the limit are left out. The others are unknown until they have a result.
    let mut results = Vec::new();
    let mut partitions = Vec::new();
    for topic in request.topics.iter().filter(|_| request.only_timestamps).take(MAX_POSITIONS) {
        let indexes = topic.partitions.iter().take(MAX_POSITIONS - partitions.len()).map(|it| it.partition_index);
        partitions.extend(indexes.clone().map(|index| led(&topic.name, index)));
        let unknown = indexes.map(|index| failed(index, ErrorCode::OFFSET_NOT_AVAILABLE)).collect();
        results.push(ListOffsetsTopicResponse { name: Cow::Owned(topic.name.to_string()), partitions: unknown });
    }

    let header = call.header.detached();
    let ages = Arc::clone(ages);
    let respond = async move {
        let mut response = ListOffsetsResponse { topics: results, ..Default::default() };
        if partitions.is_empty() {
            response.ages_ms = ages.look_up(positions).await.into_iter().map(|age| age.unwrap_or(-1)).collect();
        } else {
            let timestamps = ages.largest_timestamps(partitions).await;
            for (result, timestamp) in response.topics.iter_mut().flat_map(|it| &mut it.partitions).zip(timestamps) {
                if let Some(timestamp) = timestamp {
                    *result =
                        ListOffsetsPartitionResponse { timestamp, ..failed(result.partition_index, ErrorCode::NONE) };
                }
            }
        }
        frame(|out| write_response(&header, out, &response).map(drop))
    };
    defer(Box::pin(respond), replies);
}
