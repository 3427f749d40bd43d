//! OffsetDelete. There is one version.

use std::sync::Arc;

use indexmap::IndexMap;
use milena_acl::Operation;
use milena_coordinator::group::{Reply, Request};
use milena_net::{Outgoing, Replies};
use milena_protocol::messages::offset_delete_request::OffsetDeleteRequest;
use milena_protocol::messages::offset_delete_response::{
    OffsetDeleteResponse, OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use milena_protocol::{ApiKey, ErrorCode};

use crate::coordinators::CoordinatorResponse;
use crate::guarded::{GuardedCoordinators, GuardedMetadata};
use milena_api::ListenerKind;
use milena_api::{Api, Cost, Handler};
use milena_api::{Call, Header, RequestError, write_response};

type State = (Arc<GuardedCoordinators>, GuardedMetadata);

/// Deletes a group's committed offsets.
pub(in crate::handlers) const API: Api<State> =
    Api::per_resource(ApiKey::OFFSET_DELETE, 0..=0, ListenerKind::Broker, Cost::Admin, Handler::MaybeDeferred(serve));

fn serve(call: &Call<'_>, (coordinators, metadata): &State, replies: &mut Replies<'_>) -> Result<(), RequestError> {
    let mut request: OffsetDeleteRequest<'_> = call.request()?;
    let id = request.group_id.clone();
    let group = match call.session.caller.group(Operation::Delete, &id) {
        Ok(group) => group,
        Err(error) => return replies.try_ready(|out| write(&call.header, Err(error), Rejected::new(), out)),
    };
    let image = metadata.image(&call.session.caller);
    let mut rejected = Rejected::new();
    for topic in &mut request.topics {
        let found = image.topic(Operation::Read, &topic.name);
        let exists = |partition: i32| found.is_ok_and(|found| found.partition(partition).is_some());
        let unknown = topic.partitions.iter().filter(|partition| !exists(partition.partition_index));
        let unknown = unknown.map(|partition| OffsetDeleteResponsePartition {
            partition_index: partition.partition_index,
            error_code: found.err().unwrap_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION).0,
        });
        let partitions: Vec<_> = unknown.collect();
        // An unknown topic appears in the response even if the request names none of its partitions.
        if !partitions.is_empty() || found.is_err() {
            rejected.entry(topic.name.to_string()).or_default().extend(partitions);
        }
        topic.partitions.retain(|partition| exists(partition.partition_index));
    }
    request.topics.retain(|topic| !topic.partitions.is_empty());
    let result = if request.group_id.is_empty() {
        CoordinatorResponse::Now(Err(ErrorCode::INVALID_GROUP_ID))
    } else {
        coordinators.groups().request(&group, Request::DeleteOffsets(request))
    };
    result.send(call, replies, move |header, reply, out| write(header, reply, rejected, out))
}

/// Denied and unknown partitions, by topic.
type Rejected = IndexMap<String, Vec<OffsetDeleteResponsePartition>>;

/// Appends the coordinator's results to the rejected partitions, one entry per topic. If nothing was rejected, the
/// results are returned unchanged.
fn merge_results(
    mut rejected: Rejected,
    results: Vec<OffsetDeleteResponseTopic<'static>>,
) -> Vec<OffsetDeleteResponseTopic<'static>> {
    if rejected.is_empty() {
        return results;
    }
    for topic in results {
        rejected.entry(topic.name.into_owned()).or_default().extend(topic.partitions);
    }
    let topic = |(name, partitions): (String, _)| OffsetDeleteResponseTopic { name: name.into(), partitions };
    rejected.into_iter().map(topic).collect()
}

fn write(
    header: &Header<'_>,
    reply: Result<Reply, ErrorCode>,
    rejected: Rejected,
    out: &mut Outgoing,
) -> Result<(), RequestError> {
    let mut response = match reply {
        Ok(Reply::DeleteOffsets(response)) => response,
        other => {
            let error = other.err().unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR);
            OffsetDeleteResponse { error_code: error.0, ..Default::default() }
        }
    };
    if response.error_code == 0 {
        response.topics = merge_results(rejected, response.topics);
    }
    write_response(header, out, &response).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(name: &str, partitions: &[i32]) -> OffsetDeleteResponseTopic<'static> {
        let partition = |&partition_index: &i32| OffsetDeleteResponsePartition { partition_index, error_code: 0 };
        OffsetDeleteResponseTopic {
            name: name.to_owned().into(),
            partitions: partitions.iter().map(partition).collect(),
        }
    }

    #[test]
    fn each_topic_is_listed_once_despite_errors() {
        let results = || vec![topic("b", &[1]), topic("c", &[0]), topic("c", &[0])];
        assert_eq!(merge_results(Rejected::new(), results()), results());
        let rejected = [topic("a", &[]), topic("b", &[2])].map(|topic| (topic.name.to_string(), topic.partitions));
        assert_eq!(
            merge_results(Rejected::from(rejected), results()),
            [topic("a", &[]), topic("b", &[2, 1]), topic("c", &[0, 0])]
        );
    }
}
