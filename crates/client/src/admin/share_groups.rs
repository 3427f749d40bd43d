//! Share groups and their start offsets (KIP-932).

use milena_protocol::ErrorCode;
use milena_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use milena_protocol::messages::delete_share_group_offsets_request::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequestTopic,
};
use milena_protocol::messages::describe_share_group_offsets_request::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup,
};
use milena_protocol::messages::{ShareGroupDescribeRequest, share_group_describe_response as described};

use super::{Admin, GroupDescription, GroupMember, Outcomes, TopicPartition, by_topic};
use crate::call::Target;
use crate::coordinators::CoordinatorKind;
use crate::error::{Error, check};

/// A share group's progress in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShareOffset {
    /// The group has finished all records below this offset. `None` until a start offset is stored.
    pub start_offset: Option<i64>,
    /// The leader epoch in which the state was stored.
    pub leader_epoch: Option<i32>,
    /// The number of offsets that the group has not finished, if the broker reports it.
    pub lag: Option<i64>,
}

impl Admin {
    /// Describes a share group.
    ///
    /// # Errors
    /// `GROUP_ID_NOT_FOUND` when the group does not exist or has another type.
    pub async fn describe_share_group(&self, id: &str) -> Result<GroupDescription, Error> {
        let request = ShareGroupDescribeRequest { group_ids: vec![id.into()], ..Default::default() };
        let read = self.client.call(Target::Coordinator(CoordinatorKind::Group, id), &request).read(|response| {
            let group = response.groups.first().ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?;
            check(group.error_code, group.error_message.as_deref())?;
            Ok(GroupDescription {
                id: group.group_id.to_string(),
                kind: "share",
                protocol_type: "share".to_owned(),
                state: group.group_state.to_string(),
                assignor: group.assignor_name.to_string(),
                epoch: Some(group.group_epoch),
                assignment_epoch: Some(group.assignment_epoch),
                members: group.members.iter().map(member).collect(),
            })
        });
        read.await
    }

    /// Returns a share group's progress in all its partitions, sorted by partition. An unknown group has none.
    ///
    /// # Errors
    /// When the group coordinator does not respond, or rejects the request or a partition that still exists.
    pub async fn share_offsets(&self, group: &str) -> Result<Vec<(TopicPartition, ShareOffset)>, Error> {
        let offsets = self.read_share_offsets(group, true).await?.into_iter();
        Ok(offsets.filter_map(|(partition, offset)| Some((partition, offset?))).collect())
    }

    /// As [`share_offsets`](Self::share_offsets), but returns `None` for a partition without a leader instead of waiting.
    /// For Milena's own crates.
    #[doc(hidden)]
    pub async fn available_share_offsets(
        &self,
        group: &str,
    ) -> Result<Vec<(TopicPartition, Option<ShareOffset>)>, Error> {
        self.read_share_offsets(group, false).await
    }

    async fn read_share_offsets(
        &self,
        group: &str,
        waits_for_leaders: bool,
    ) -> Result<Vec<(TopicPartition, Option<ShareOffset>)>, Error> {
        let groups = vec![DescribeShareGroupOffsetsRequestGroup { group_id: group.into(), topics: None }];
        let request = DescribeShareGroupOffsetsRequest { groups };
        let read = self.client.call(Target::Coordinator(CoordinatorKind::Group, group), &request).read(|response| {
            let group = response.groups.first().ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?;
            check(group.error_code, group.error_message.as_deref())?;
            let mut offsets = Vec::new();
            for topic in &group.topics {
                for partition in &topic.partitions {
                    if ErrorCode(partition.error_code) == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION {
                        continue;
                    }
                    let name = TopicPartition::new(topic.topic_name.as_ref(), partition.partition_index);
                    if ErrorCode(partition.error_code) == ErrorCode::LEADER_NOT_AVAILABLE && !waits_for_leaders {
                        offsets.push((name, None));
                        continue;
                    }
                    check(partition.error_code, partition.error_message.as_deref())?;
                    let offset = ShareOffset {
                        start_offset: (partition.start_offset >= 0).then_some(partition.start_offset),
                        leader_epoch: (partition.leader_epoch >= 0).then_some(partition.leader_epoch),
                        lag: (partition.lag >= 0).then_some(partition.lag),
                    };
                    offsets.push((name, Some(offset)));
                }
            }
            offsets.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
            Ok(offsets)
        });
        read.await
    }

    /// Sets a share group's start offsets, and discards its delivery state in those partitions. Creates a missing group.
    ///
    /// # Errors
    /// `NON_EMPTY_GROUP` when the group has members.
    pub async fn alter_share_offsets(
        &self,
        group: &str,
        offsets: &[(TopicPartition, i64)],
    ) -> Result<Outcomes<TopicPartition, ()>, Error> {
        let partition =
            |(partition_index, start_offset)| AlterShareGroupOffsetsRequestPartition { partition_index, start_offset };
        let mut request = AlterShareGroupOffsetsRequest { group_id: group.into(), topics: Vec::new() };
        for (name, partitions) in by_topic(offsets.iter().map(|(partition, offset)| (partition, *offset))) {
            let partitions = partitions.into_iter().map(partition).collect();
            request.topics.push(AlterShareGroupOffsetsRequestTopic { topic_name: name.into(), partitions });
        }
        let read = self.client.call(Target::Coordinator(CoordinatorKind::Group, group), &request).read(|response| {
            check(response.error_code, response.error_message.as_deref())?;
            let all = response.responses.iter().flat_map(|topic| {
                topic.partitions.iter().map(|partition| {
                    let name = TopicPartition::new(topic.topic_name.as_ref(), partition.partition_index);
                    (name, check(partition.error_code, partition.error_message.as_deref()))
                })
            });
            Ok(all.collect())
        });
        read.await
    }

    /// Deletes a share group's start offsets and delivery state in these topics.
    ///
    /// # Errors
    /// `NON_EMPTY_GROUP` when the group has members, and `GROUP_ID_NOT_FOUND`.
    pub async fn delete_share_offsets(&self, group: &str, topics: &[String]) -> Result<Outcomes<String, ()>, Error> {
        let request = DeleteShareGroupOffsetsRequest {
            group_id: group.into(),
            topics: topics
                .iter()
                .map(|name| DeleteShareGroupOffsetsRequestTopic { topic_name: name.as_str().into() })
                .collect(),
        };
        let read = self.client.call(Target::Coordinator(CoordinatorKind::Group, group), &request).read(|response| {
            check(response.error_code, response.error_message.as_deref())?;
            let topics = response.responses.iter();
            Ok(topics
                .map(|topic| (topic.topic_name.to_string(), check(topic.error_code, topic.error_message.as_deref())))
                .collect())
        });
        read.await
    }
}

fn member(member: &described::Member<'_>) -> GroupMember {
    let assignment = member.assignment.topic_partitions.iter().flat_map(|topic| {
        topic.partitions.iter().map(|partition| TopicPartition::new(topic.topic_name.as_ref(), *partition))
    });
    GroupMember {
        id: member.member_id.to_string(),
        instance_id: None,
        client_id: member.client_id.to_string(),
        host: member.client_host.to_string(),
        epoch: Some(member.member_epoch),
        assignment: assignment.collect(),
        target: None,
        upgraded: None,
    }
}
