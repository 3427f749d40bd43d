//! Sends single OffsetCommit and OffsetFetch requests for a group.

use std::collections::BTreeMap;
use std::sync::Arc;

use milena_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use milena_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use milena_protocol::messages::{OffsetCommitRequest, OffsetFetchRequest};
use milena_protocol::{ErrorCode, Uuid};

use crate::admin::{CommittedOffset, Outcomes, by_topic, fetched_offsets};
use crate::call::Target;
use crate::client::Client;
use crate::coordinators::CoordinatorKind;
use crate::downgrade;
use crate::error::{Error, check};
use crate::producer::GroupMetadata;
use crate::topic_partition::TopicPartition;

/// Last version of both requests that uses topic names instead of topic ids.
const WITH_NAMES: i16 = 9;

/// The topics of a request. Topic ids are sent only if all of them are known.
struct Topics {
    ids: BTreeMap<Arc<str>, Uuid>,
    last_version: i16,
}

impl Topics {
    async fn of(client: &Client, partitions: impl Iterator<Item = &TopicPartition>) -> Self {
        let mut ids = BTreeMap::new();
        for partition in partitions {
            if ids.contains_key(&partition.topic) {
                continue;
            }
            let known = client.known().topic(&partition.topic).cloned();
            let topic = match known {
                Some(topic) if topic.is_expired() => client.topic(&partition.topic, false).await.ok(),
                known => known,
            };
            ids.insert(Arc::clone(&partition.topic), topic.map_or(Uuid::ZERO, |topic| topic.id));
        }
        let last_version = if ids.values().any(|id| *id == Uuid::ZERO) { WITH_NAMES } else { i16::MAX };
        Self { ids, last_version }
    }

    fn id(&self, name: &str) -> Uuid {
        self.ids.get(name).copied().unwrap_or(Uuid::ZERO)
    }

    /// Resolves a topic in a response to its name.
    fn name(&self, name: &str, id: Uuid) -> Arc<str> {
        let by_id = || self.ids.iter().find(|(_, known)| **known == id).map(|(name, _)| Arc::clone(name));
        if name.is_empty() { by_id().unwrap_or_default() } else { name.into() }
    }
}

/// Commits offsets without retrying.
pub(super) async fn commit(
    client: &Client,
    group: &GroupMetadata,
    offsets: &[(TopicPartition, CommittedOffset)],
) -> Result<(), Error> {
    if offsets.is_empty() {
        return Ok(());
    }
    let topics = Topics::of(client, offsets.iter().map(|(partition, _)| partition)).await;
    let partition = |(partition_index, offset): &(i32, &CommittedOffset)| OffsetCommitRequestPartition {
        partition_index: *partition_index,
        committed_offset: offset.offset,
        committed_leader_epoch: offset.leader_epoch.unwrap_or(-1),
        committed_metadata: Some(offset.metadata.clone().into()),
    };
    let topic = |(name, partitions): (&str, Vec<(i32, &CommittedOffset)>)| OffsetCommitRequestTopic {
        topic_id: topics.id(name),
        name: name.to_owned().into(),
        partitions: partitions.iter().map(partition).collect(),
    };
    let request = OffsetCommitRequest {
        group_id: group.group.as_str().into(),
        generation_id_or_member_epoch: group.generation,
        member_id: group.member.as_str().into(),
        group_instance_id: group.instance.as_deref().map(Into::into),
        topics: by_topic(offsets.iter().map(|(partition, offset)| (partition, offset)))
            .into_iter()
            .map(topic)
            .collect(),
        ..Default::default()
    };
    let target = Target::Coordinator(CoordinatorKind::Group, &group.group);
    let call = client.call(target, &request).versions(2..=topics.last_version).once();
    let rejected = call.read(|response| {
        let all = response.topics.iter().flat_map(|topic| topic.partitions.iter().map(move |found| (topic, found)));
        let mut rejected = None;
        for (topic, found) in all {
            let Err(error) = check(found.error_code, None) else { continue };
            // A coordinator error applies to the whole request, not to one partition.
            if is_coordinator_error(&error) {
                return Err(error);
            }
            let partition = TopicPartition::new(topics.name(&topic.name, topic.topic_id), found.partition_index);
            rejected.get_or_insert((partition, error));
        }
        Ok(rejected)
    });
    let Some((partition, error)) = rejected.await? else { return Ok(()) };
    client.handle_error(Target::Leader(&partition.topic, partition.partition), &error);
    let offset = offsets.iter().find(|(of, _)| *of == partition).map(|(_, offset)| offset.offset);
    Err(Error::Partition { partition, offset, cause: Box::new(error) })
}

fn is_coordinator_error(error: &Error) -> bool {
    let codes =
        [ErrorCode::NOT_COORDINATOR, ErrorCode::COORDINATOR_NOT_AVAILABLE, ErrorCode::COORDINATOR_LOAD_IN_PROGRESS];
    error.code().is_some_and(|code| codes.contains(&code))
}

/// Fetches a group's committed offsets without retrying. Pending transactional offsets cause a retriable error.
pub(super) async fn fetch(
    client: &Client,
    group: &GroupMetadata,
    partitions: &[TopicPartition],
) -> Result<Outcomes<TopicPartition, Option<CommittedOffset>>, Error> {
    if partitions.is_empty() {
        return Ok(Vec::new());
    }
    let topics = Topics::of(client, partitions.iter()).await;
    let topic = |(name, partitions): (&str, Vec<(i32, ())>)| OffsetFetchRequestTopics {
        topic_id: topics.id(name),
        name: name.to_owned().into(),
        partition_indexes: partitions.into_iter().map(|(partition, ())| partition).collect::<Vec<_>>().into(),
    };
    let is_member = group.generation >= 0;
    let requested = OffsetFetchRequestGroup {
        group_id: group.group.as_str().into(),
        member_id: is_member.then(|| group.member.as_str().into()),
        member_epoch: group.generation,
        topics: Some(by_topic(partitions.iter().map(|partition| (partition, ()))).into_iter().map(topic).collect()),
    };
    let request = OffsetFetchRequest { groups: vec![requested], require_stable: true, ..Default::default() };
    let target = Target::Coordinator(CoordinatorKind::Group, &group.group);
    let call = client.call(target, &request).versions(..=topics.last_version).once().downgrade(downgrade::offset_fetch);
    call.read(|response| fetched_offsets(&response, |name, id| topics.name(name, id))).await
}
