//! OffsetCommit. v2 to v4: retention time. v3: throttle time. v6: leader epochs. v7: static members. v8: flexible. v9:
//! members of either protocol, GROUP_ID_NOT_FOUND. v10: topics by id.
//!
//! Denied and unknown topics and partitions are rejected here. The group coordinator writes the rest in one append.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use milena_acl::Operation;
use milena_coordinator::group::{Reply, Request};
use milena_metadata::Topic;
use milena_net::{Outgoing, Replies};
use milena_protocol::messages::offset_commit_request::{OffsetCommitRequest, OffsetCommitRequestTopic};
use milena_protocol::messages::offset_commit_response::{
    OffsetCommitResponse, OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use milena_protocol::{ApiKey, ErrorCode, Uuid};

use crate::coordinators::CoordinatorResponse;
use crate::guarded::{GuardedCoordinators, GuardedImage, GuardedMetadata};
use milena_api::ListenerKind;
use milena_api::{Api, Cost, Handler};
use milena_api::{Call, Header, RequestError, write_response};

type State = (Arc<GuardedCoordinators>, GuardedMetadata);

/// Commits a group's offsets.
pub(in crate::handlers) const API: Api<State> =
    Api::per_resource(ApiKey::OFFSET_COMMIT, 2..=10, ListenerKind::Broker, Cost::Size, Handler::MaybeDeferred(serve));

/// First version that names topics by id.
const FIRST_TOPIC_ID_VERSION: i16 = 10;

/// The topics of a response.
pub(super) type TopicResults = Vec<OffsetCommitResponseTopic<'static>>;

fn serve(call: &Call<'_>, (coordinators, metadata): &State, replies: &mut Replies<'_>) -> Result<(), RequestError> {
    let mut request: OffsetCommitRequest<'_> = call.request()?;
    let version = call.header.version;
    let requested = std::mem::take(&mut request.topics);
    let id = request.group_id.clone();
    let group = match call.session.caller.group(Operation::Read, &id) {
        Ok(group) => group,
        Err(error) => {
            return replies
                .try_ready(|out| write(&call.header, Err(error), empty_results(&requested), Vec::new(), out));
        }
    };
    let (good, rejected) = sort(requested, &metadata.image(&call.session.caller), version >= FIRST_TOPIC_ID_VERSION);
    if good.is_empty() {
        return CoordinatorResponse::Now(Ok(Reply::Commit(Vec::new()))).send(
            call,
            replies,
            move |header, reply, out| write(header, reply, Vec::new(), rejected, out),
        );
    }
    let all = empty_results(&good);
    request.topics = good;
    let response = coordinators.groups().request(&group, Request::Commit { request, version });
    response.send(call, replies, move |header, reply, out| write(header, reply, all, rejected, out))
}

/// Response entries for the requested partitions, used if the coordinator fails the whole request.
pub(super) fn empty_results(requested: &[OffsetCommitRequestTopic<'_>]) -> TopicResults {
    requested.iter().map(|topic| topic_result(topic, topic.partitions.iter().map(|p| p.partition_index))).collect()
}

/// Splits the topics into existing partitions, with topic name and id filled in, and error responses for the rest.
pub(super) fn sort<'r>(
    requested: Vec<OffsetCommitRequestTopic<'r>>,
    image: &GuardedImage<'_>,
    by_id: bool,
) -> (Vec<OffsetCommitRequestTopic<'r>>, TopicResults) {
    let (mut good, mut rejected) = (Vec::with_capacity(requested.len()), MergedTopics::default());
    for mut topic in requested {
        let (known, rejection) = match find(&topic, image, by_id) {
            Ok(found) => {
                topic.name = found.name.to_string().into();
                topic.topic_id = found.id;
                let (known, unknown): (Vec<_>, Vec<_>) = std::mem::take(&mut topic.partitions)
                    .into_iter()
                    .partition(|partition| found.partition(partition.partition_index).is_some());
                (known, (!unknown.is_empty()).then_some((unknown, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)))
            }
            Err(error) => (Vec::new(), Some((std::mem::take(&mut topic.partitions), error))),
        };
        if let Some((unknown, error)) = rejection {
            let mut response = topic_result(&topic, unknown.iter().map(|partition| partition.partition_index));
            response.partitions.iter_mut().for_each(|partition| partition.error_code = error.0);
            rejected.add(response);
        }
        if !known.is_empty() {
            topic.partitions = known;
            good.push(topic);
        }
    }
    (good, rejected.topics)
}

/// Response topics, merged so that each topic appears once.
#[derive(Default)]
struct MergedTopics {
    topics: TopicResults,
    positions: HashMap<(Uuid, String), usize>,
}

impl MergedTopics {
    fn add(&mut self, topic: OffsetCommitResponseTopic<'static>) {
        match self.positions.entry((topic.topic_id, topic.name.to_string())) {
            Entry::Occupied(place) => self.topics[*place.get()].partitions.extend(topic.partitions),
            Entry::Vacant(place) => {
                place.insert(self.topics.len());
                self.topics.push(topic);
            }
        }
    }
}

fn find<'i>(
    topic: &OffsetCommitRequestTopic<'_>,
    image: &'i GuardedImage<'_>,
    by_id: bool,
) -> Result<&'i Arc<Topic>, ErrorCode> {
    if by_id { image.topic_by_id(Operation::Read, topic.topic_id) } else { image.topic(Operation::Read, &topic.name) }
}

fn topic_result(
    topic: &OffsetCommitRequestTopic<'_>,
    partitions: impl Iterator<Item = i32>,
) -> OffsetCommitResponseTopic<'static> {
    OffsetCommitResponseTopic {
        name: topic.name.to_string().into(),
        topic_id: topic.topic_id,
        partitions: partitions
            .map(|partition_index| OffsetCommitResponsePartition { partition_index, error_code: 0 })
            .collect(),
    }
}

fn write(
    header: &Header<'_>,
    reply: Result<Reply, ErrorCode>,
    all: TopicResults,
    rejected: TopicResults,
    out: &mut Outgoing,
) -> Result<(), RequestError> {
    let topics = merge_results(reply, all, rejected);
    write_response(header, out, &OffsetCommitResponse { topics, ..Default::default() }).map(drop)
}

/// Merges the rejected partitions and the coordinator's results, in that order. `all` lists the partitions sent to the
/// coordinator.
pub(super) fn merge_results(
    reply: Result<Reply, ErrorCode>,
    mut all: TopicResults,
    rejected: TopicResults,
) -> TopicResults {
    let results = match reply {
        Ok(Reply::Commit(topics)) => topics,
        other => {
            let error = other.err().unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR);
            let partitions = all.iter_mut().flat_map(|topic| &mut topic.partitions);
            partitions.for_each(|partition| partition.error_code = error.0);
            all
        }
    };
    if rejected.is_empty() {
        return results;
    }
    let mut merge_results = MergedTopics::default();
    rejected.into_iter().chain(results).for_each(|topic| merge_results.add(topic));
    merge_results.topics
}

#[cfg(test)]
mod tests {
    use milena_protocol::messages::offset_commit_request::OffsetCommitRequestPartition;

    use super::*;

    fn topic(name: &str, id: Uuid, partitions: &[i32]) -> OffsetCommitResponseTopic<'static> {
        let requested = OffsetCommitRequestTopic { name: name.to_owned().into(), topic_id: id, ..Default::default() };
        topic_result(&requested, partitions.iter().copied())
    }

    #[test]
    fn the_coordinators_results_follow_the_rejected_partitions_of_a_topic() {
        let rejected = vec![topic("a", Uuid::ONE, &[7]), topic("b", Uuid::ZERO, &[8])];
        let output = vec![topic("b", Uuid::ONE, &[0]), topic("a", Uuid::ONE, &[1, 2])];
        let merge_results = merge_results(Ok(Reply::Commit(output)), Vec::new(), rejected);
        let expected = [topic("a", Uuid::ONE, &[7, 1, 2]), topic("b", Uuid::ZERO, &[8]), topic("b", Uuid::ONE, &[0])];
        assert_eq!(merge_results, expected);
    }

    #[test]
    fn a_topic_rejected_twice_or_without_partitions_is_listed_once() {
        let requested = |name: &'static str, partitions: &[i32]| OffsetCommitRequestTopic {
            name: name.into(),
            partitions: partitions
                .iter()
                .map(|index| OffsetCommitRequestPartition { partition_index: *index, ..Default::default() })
                .collect(),
            ..Default::default()
        };
        let topics = vec![requested("a", &[7]), requested("b", &[]), requested("a", &[8])];
        let (good, rejected) = sort(topics, &GuardedImage::all(&Default::default()), false);
        assert!(good.is_empty());
        let rejected: Vec<_> = rejected.iter().map(|topic| (&*topic.name, topic.partitions.len())).collect();
        assert_eq!(rejected, [("a", 2), ("b", 0)]);
    }
}
