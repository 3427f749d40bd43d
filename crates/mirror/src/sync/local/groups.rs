//! Reads and commits the offsets of local groups, as an admin client does.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::try_join_all;
use milena_coordinator::group::{FIRST_EPOCH, MIRROR_EPOCH, PartitionChange, Reply, Request};
use milena_coordinator::partition_for;
use milena_coordinator::share::ShareKey;
use milena_metadata::OFFSETS_TOPIC;
use milena_peers::controller_channel::check;
use milena_protocol::ErrorCode;
use milena_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use milena_protocol::messages::list_groups_response::ListedGroup;
use milena_protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use milena_protocol::messages::offset_commit_response::OffsetCommitResponseTopic;
use milena_protocol::messages::{ListGroupsRequest, OffsetFetchRequest, ShareGroupDescribeRequest};
use milena_rpc::RpcError;
use milena_types::BrokerId;

use super::Target;
use crate::sync::offsets::{self, Group, LAST_FETCH_VERSION, Offsets, Position};
use crate::sync::view::View;

/// It has topic ids, so that no offset reaches a later topic of the same name.
const COMMIT_VERSION: i16 = 10;
const SHARE_VERSION: i16 = 0;
const SHARE_DESCRIBE_VERSION: i16 = 1;
const LIST_VERSION: i16 = 5;
/// Limit on the partitions of one commit. With 4 KiB of metadata each, its records still fit into a batch.
const MAX_COMMITTED: usize = 200;

impl Target<'_> {
    /// Creates `__consumer_offsets` if no local group has done so.
    pub(in crate::sync) async fn prepare_groups(&self) {
        if self.context.host.metadata.image().topics().get(OFFSETS_TOPIC).is_none() {
            self.context.host.groups.create_offsets_topic();
            self.await_image(|image| image.topics().get(OFFSETS_TOPIC).is_some()).await;
        }
    }

    pub(in crate::sync) fn offsets_retention_ms(&self) -> i64 {
        i64::from(self.context.host.metadata.config().offsets_retention_minutes()) * 60_000
    }

    /// All groups but the share groups. Fails unless every coordinator responds.
    pub(in crate::sync) async fn consumer_groups(&self) -> Result<Vec<Group>, RpcError> {
        let topic = self.context.host.metadata.image().topics().get(OFFSETS_TOPIC).cloned();
        let coordinators =
            topic.iter().flat_map(|topic| &topic.partitions).map(|it| it.leader).collect::<BTreeSet<_>>();

        let mut groups = Vec::new();
        let mut add = |listed: &[ListedGroup<'_>]| {
            let listed = listed.iter().filter(|it| !it.group_type.eq_ignore_ascii_case("share"));
            groups.extend(listed.map(|it| Group { id: it.group_id.to_string(), is_share: false }));
        };
        for coordinator in coordinators {
            let coordinator = coordinator.ok_or(ErrorCode::COORDINATOR_NOT_AVAILABLE)?;
            if self.is_local(coordinator) {
                add(&self.context.host.groups.list().await?);
            } else {
                let response = self.call(coordinator, &ListGroupsRequest::default(), LIST_VERSION).await?;
                let response = response.decode()?;
                check(response.error_code)?;
                add(&response.groups);
            }
        }
        Ok(groups)
    }

    pub(in crate::sync) fn coordinator(&self, group: &Group) -> Result<BrokerId, ErrorCode> {
        let image = self.context.host.metadata.image();
        if group.is_share && image.features().share_version() < 1 {
            return Err(ErrorCode::UNSUPPORTED_VERSION);
        }
        let topic = image.topics().get(OFFSETS_TOPIC);
        let partition = topic.and_then(|it| it.partition(partition_for(&group.id, it.partitions.len().max(1) as i32)));
        partition.and_then(|it| it.leader).ok_or(ErrorCode::COORDINATOR_NOT_AVAILABLE)
    }

    /// At least the group's offsets in the topics of the view.
    pub(in crate::sync) async fn offsets(&self, group: &Group, view: &View) -> Result<Offsets, RpcError> {
        let coordinator = self.coordinator(group)?;
        if group.is_share {
            let mut offsets = self.start_offsets(group, coordinator, view).await?;
            // A start offset has no mark. Without members, only the mirror or an operator can have set it.
            let is_mirrored = !offsets.is_empty() && !self.has_had_members(group, coordinator).await?;
            for position in offsets.values_mut().flat_map(|partitions| partitions.values_mut()) {
                position.is_mirrored = is_mirrored;
            }
            return Ok(offsets);
        }
        if !self.is_local(coordinator) {
            let request = OffsetFetchRequest { groups: vec![offsets::all_local(group)], ..Default::default() };
            let response = self.call(coordinator, &request, LAST_FETCH_VERSION).await?;
            return Ok(offsets::fetched(&response.decode()?, LAST_FETCH_VERSION, &group.id)?);
        }
        let request = Request::Fetch { group: offsets::all_local(group), require_stable: false, max_bytes: usize::MAX };
        let reply = self.context.host.groups.request(&group.id, request).await?;
        let Reply::Fetch(fetched) = reply else { return Err(rejection(&reply)) };
        check(fetched.error.0)?;
        let topics = fetched.topics.into_iter().map(|(name, partitions)| {
            let partitions = partitions.iter().map(|it| {
                (it.partition, Position::committed(it.offset, it.leader_epoch, Some(&it.metadata), it.error.0))
            });
            (name.into(), partitions.collect::<BTreeMap<_, _>>())
        });
        Ok(topics.collect())
    }

    /// Each member that joins a share group raises its epoch.
    async fn has_had_members(&self, group: &Group, coordinator: BrokerId) -> Result<bool, RpcError> {
        if self.is_local(coordinator) {
            return match self.context.host.groups.request(&group.id, Request::DescribeShare(&group.id)).await? {
                Reply::DescribeShare(described) => Ok(described.group_epoch > FIRST_EPOCH),
                reply => Err(rejection(&reply)),
            };
        }

        let request = ShareGroupDescribeRequest { group_ids: vec![group.id.as_str().into()], ..Default::default() };
        let response = self.call(coordinator, &request, SHARE_DESCRIBE_VERSION).await?;
        let response = response.decode()?;
        let described = response.groups.first().ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?;
        check(described.error_code)?;
        Ok(described.group_epoch > FIRST_EPOCH)
    }

    /// Only the partitions that the group has recorded count. Its first member would initialize any other one again.
    async fn start_offsets(&self, group: &Group, coordinator: BrokerId, view: &View) -> Result<Offsets, RpcError> {
        if !self.is_local(coordinator) {
            let request = offsets::share_request(&group.id);
            return Ok(offsets::share_offsets(&self.call(coordinator, &request, SHARE_VERSION).await?.decode()?)?);
        }
        let groups = &self.context.host.groups;
        let reply = groups.request(&group.id, Request::SharePartitions(&group.id)).await?;
        let Reply::SharePartitions(topics) = reply else { return Err(rejection(&reply)) };
        let mut offsets = Offsets::new();
        for (topic, partitions) in topics {
            let name = self.context.host.metadata.image().topics().get_by_id(topic).map(|it| Arc::clone(&it.name));
            let Some(name) = name.filter(|name| view.contains_key(name)) else { continue };
            let positions = offsets.entry(name).or_default();
            for partitions in Vec::from_iter(partitions).chunks(MAX_COMMITTED) {
                let keys =
                    partitions.iter().map(|&partition| ShareKey { group: group.id.as_str().into(), topic, partition });
                let starts = try_join_all(keys.map(|key| groups.share_start_offset(key))).await?;
                positions.extend(partitions.iter().zip(starts).map(|(index, it)| (*index, Position::new(it, None, 0))));
            }
        }
        Ok(offsets)
    }

    /// Fails with NON_EMPTY_GROUP if the group has members, and with FENCED_LEADER_EPOCH if a topic is no longer copied.
    pub(in crate::sync) async fn commit(&self, group: &Group, offsets: &Offsets, view: &View) -> Result<(), RpcError> {
        let all = offsets.iter().flat_map(|(name, it)| it.iter().map(move |partition| (&view[name], partition)));
        for part in all.collect::<Vec<_>>().chunks(MAX_COMMITTED) {
            let coordinator = self.coordinator(group)?;
            let current = self.view();
            let mut topics = Vec::new();
            for partitions in part.chunk_by(|(a, _), (b, _)| a.id == b.id) {
                let (topic, _) = partitions[0];
                if !current.get(&topic.name).is_some_and(|it| it.id == topic.id && it.state.is_mirrored()) {
                    return Err(ErrorCode::FENCED_LEADER_EPOCH.into());
                }
                // The source's leader epoch would make a consumer look for a truncation.
                let partitions = partitions.iter().map(|(_, (index, position))| OffsetCommitRequestPartition {
                    partition_index: **index,
                    committed_offset: position.offset,
                    committed_leader_epoch: -1,
                    committed_metadata: Some(position.metadata.as_str().into()),
                });
                topics.push(OffsetCommitRequestTopic {
                    name: (&*topic.name).into(),
                    topic_id: topic.id,
                    partitions: partitions.collect(),
                });
            }
            if group.is_share {
                self.set_start_offsets(coordinator, &group.id, &topics).await?;
            } else {
                self.commit_offsets(coordinator, &group.id, topics).await?;
            }
        }
        Ok(())
    }

    async fn commit_offsets(
        &self,
        coordinator: BrokerId,
        id: &str,
        topics: Vec<OffsetCommitRequestTopic<'_>>,
    ) -> Result<(), RpcError> {
        let request = OffsetCommitRequest {
            group_id: id.into(),
            generation_id_or_member_epoch: MIRROR_EPOCH,
            topics,
            ..Default::default()
        };
        if !self.is_local(coordinator) {
            return check_commit(&self.call(coordinator, &request, COMMIT_VERSION).await?.decode()?.topics);
        }
        match self.context.host.groups.request(id, Request::Commit { request, version: COMMIT_VERSION }).await? {
            Reply::Commit(topics) => check_commit(&topics),
            reply => Err(rejection(&reply)),
        }
    }

    async fn set_start_offsets(
        &self,
        coordinator: BrokerId,
        id: &str,
        topics: &[OffsetCommitRequestTopic<'_>],
    ) -> Result<(), RpcError> {
        if self.is_local(coordinator) {
            let changes = topics.iter().flat_map(|topic| {
                topic.partitions.iter().map(|it| PartitionChange {
                    topic: topic.topic_id,
                    partition: it.partition_index,
                    start_offset: it.committed_offset,
                    error: ErrorCode::NONE,
                })
            });
            let reply = self.context.host.groups.request(id, Request::AlterShareOffsets(id, changes.collect())).await?;
            let Reply::ShareState(changes) = reply else { return Err(rejection(&reply)) };
            return Ok(changes.iter().try_for_each(|it| check(it.error.0))?);
        }
        let topics = topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|it| AlterShareGroupOffsetsRequestPartition {
                partition_index: it.partition_index,
                start_offset: it.committed_offset,
            });
            AlterShareGroupOffsetsRequestTopic { topic_name: topic.name.clone(), partitions: partitions.collect() }
        });
        let request = AlterShareGroupOffsetsRequest { group_id: id.into(), topics: topics.collect() };
        let response = self.call(coordinator, &request, SHARE_VERSION).await?;
        let response = response.decode()?;
        check(response.error_code)?;
        Ok(response.responses.iter().flat_map(|it| &it.partitions).try_for_each(|it| check(it.error_code))?)
    }
}

fn check_commit(topics: &[OffsetCommitResponseTopic<'_>]) -> Result<(), RpcError> {
    match topics.iter().flat_map(|it| &it.partitions).try_for_each(|it| check(it.error_code)) {
        Err(ErrorCode::UNKNOWN_MEMBER_ID) => Err(ErrorCode::NON_EMPTY_GROUP.into()),
        result => Ok(result?),
    }
}

fn rejection(reply: &Reply) -> RpcError {
    RpcError::Code(if let Reply::Rejected(error) = reply { error.code } else { ErrorCode::UNKNOWN_SERVER_ERROR })
}
