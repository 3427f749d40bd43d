//! The offsets that groups have committed.

use std::sync::Arc;

use milena_protocol::messages::OffsetFetchResponse;
use milena_protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use milena_protocol::messages::offset_delete_request::{
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use milena_protocol::messages::offset_fetch_request::{OffsetFetchRequest, OffsetFetchRequestGroup};
use milena_protocol::{ErrorCode, Uuid};

use super::{Admin, Outcomes, TopicPartition, by_topic};
use crate::call::Target;
use crate::coordinators::CoordinatorKind;
use crate::downgrade;
use crate::error::{Error, check};

/// The newest version that identifies topics by name rather than by id.
const WITH_NAMES: i16 = 9;

/// A group's committed offset for a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommittedOffset {
    /// The offset of the next record to consume.
    pub offset: i64,
    /// The leader epoch of the last consumed record, if known.
    pub leader_epoch: Option<i32>,
    /// Application metadata stored with the offset.
    pub metadata: String,
}

impl CommittedOffset {
    /// An offset without a leader epoch or metadata.
    pub fn at(offset: i64) -> Self {
        Self { offset, leader_epoch: None, metadata: String::new() }
    }
}

impl Admin {
    /// Returns all committed offsets of a group, sorted by partition. An unknown group has none.
    ///
    /// # Errors
    /// When the group coordinator does not respond or rejects the request.
    pub async fn committed_offsets(&self, group: &str) -> Result<Vec<(TopicPartition, CommittedOffset)>, Error> {
        let request = OffsetFetchRequest {
            groups: vec![OffsetFetchRequestGroup { group_id: group.into(), topics: None, ..Default::default() }],
            ..Default::default()
        };
        let call =
            self.client.call(Target::Coordinator(CoordinatorKind::Group, group), &request).versions(2..=WITH_NAMES);
        let read = call.downgrade(downgrade::offset_fetch).read(|response| {
            let mut offsets = Vec::new();
            for (partition, committed) in fetched_offsets(&response, |name, _| name.into())? {
                offsets.extend(committed?.map(|committed| (partition, committed)));
            }
            offsets.sort_by(|(one, _), (other, _)| one.cmp(other));
            Ok(offsets)
        });
        read.await
    }

    /// Sets a group's offsets. The group must have no members.
    ///
    /// # Errors
    /// When the group coordinator does not respond.
    pub async fn alter_offsets(
        &self,
        group: &str,
        offsets: &[(TopicPartition, CommittedOffset)],
    ) -> Result<Outcomes<TopicPartition, ()>, Error> {
        let partition = |(partition_index, offset): &(i32, &CommittedOffset)| OffsetCommitRequestPartition {
            partition_index: *partition_index,
            committed_offset: offset.offset,
            committed_leader_epoch: offset.leader_epoch.unwrap_or(-1),
            committed_metadata: Some(offset.metadata.clone().into()),
        };
        let topics = by_topic(offsets.iter().map(|(partition, offset)| (partition, offset)));
        let topic = |(name, partitions): (&str, Vec<(i32, &CommittedOffset)>)| OffsetCommitRequestTopic {
            name: name.to_owned().into(),
            partitions: partitions.iter().map(partition).collect(),
            ..Default::default()
        };
        let request = OffsetCommitRequest {
            group_id: group.into(),
            topics: topics.into_iter().map(topic).collect(),
            ..Default::default()
        };
        let call =
            self.client.call(Target::Coordinator(CoordinatorKind::Group, group), &request).versions(2..=WITH_NAMES);
        let read = call.read(|response| {
            let all = response.topics.iter().flat_map(|topic| {
                topic.partitions.iter().map(|partition| {
                    (TopicPartition::new(topic.name.as_ref(), partition.partition_index), partition.error_code)
                })
            });
            outcomes(all.collect())
        });
        read.await
    }

    /// Deletes a group's committed offsets for partitions that none of its members consumes.
    ///
    /// # Errors
    /// When the group coordinator does not respond or rejects the request.
    pub async fn delete_offsets(
        &self,
        group: &str,
        partitions: &[TopicPartition],
    ) -> Result<Outcomes<TopicPartition, ()>, Error> {
        let topics = by_topic(partitions.iter().map(|partition| (partition, ())));
        let partition = |(partition_index, ())| OffsetDeleteRequestPartition { partition_index };
        let topic = |(name, partitions): (&str, Vec<(i32, ())>)| OffsetDeleteRequestTopic {
            name: name.to_owned().into(),
            partitions: partitions.into_iter().map(partition).collect(),
        };
        let request = OffsetDeleteRequest { group_id: group.into(), topics: topics.into_iter().map(topic).collect() };
        let read = self.client.call(Target::Coordinator(CoordinatorKind::Group, group), &request).read(|response| {
            check(response.error_code, None)?;
            let all = response.topics.iter().flat_map(|topic| {
                topic.partitions.iter().map(|partition| {
                    (TopicPartition::new(topic.name.as_ref(), partition.partition_index), partition.error_code)
                })
            });
            outcomes(all.collect())
        });
        read.await
    }
}

/// The offsets in an OffsetFetch response of any version for one group. `name` maps a topic's name and id to its name.
pub(crate) fn fetched_offsets(
    response: &OffsetFetchResponse<'_>,
    name: impl Fn(&str, Uuid) -> Arc<str>,
) -> Result<Outcomes<TopicPartition, Option<CommittedOffset>>, Error> {
    let committed = |code: i16, offset: i64, epoch: i32, metadata: Option<&str>| {
        check(code, None)?;
        let (leader_epoch, metadata) = ((epoch >= 0).then_some(epoch), metadata.unwrap_or_default().to_owned());
        Ok((offset >= 0).then_some(CommittedOffset { offset, leader_epoch, metadata }))
    };
    let mut offsets = Vec::new();
    // Up to v7.
    check(response.error_code, None)?;
    for topic in &response.topics {
        offsets.extend(topic.partitions.iter().map(|p| {
            let offset = committed(p.error_code, p.committed_offset, p.committed_leader_epoch, p.metadata.as_deref());
            (TopicPartition::new(topic.name.as_ref(), p.partition_index), offset)
        }));
    }
    // From v8 on.
    for group in &response.groups {
        check(group.error_code, None)?;
        for topic in &group.topics {
            let name = name(&topic.name, topic.topic_id);
            offsets.extend(topic.partitions.iter().map(|p| {
                let offset =
                    committed(p.error_code, p.committed_offset, p.committed_leader_epoch, p.metadata.as_deref());
                (TopicPartition::new(Arc::clone(&name), p.partition_index), offset)
            }));
        }
    }
    Ok(offsets)
}

/// Converts error codes to per-partition results. A coordinator that has moved, is unavailable or is loading fails the
/// whole request.
fn outcomes(codes: Vec<(TopicPartition, i16)>) -> Result<Outcomes<TopicPartition, ()>, Error> {
    let retry_codes =
        [ErrorCode::NOT_COORDINATOR, ErrorCode::COORDINATOR_NOT_AVAILABLE, ErrorCode::COORDINATOR_LOAD_IN_PROGRESS];
    if let Some((_, code)) = codes.iter().find(|(_, code)| retry_codes.contains(&ErrorCode(*code))) {
        return Err(ErrorCode(*code).into());
    }
    Ok(codes.into_iter().map(|(partition, code)| (partition, check(code, None))).collect())
}
