//! Updates the offsets of a backup with the requests of a client, which Kafka brokers serve too.
//!
//! Only a response without an error replaces or removes an offset. A coordinator that is loading may omit a group from
//! its list, so the groups of the previous backup are requested as well.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use milena_coordinator::partition_for;
use milena_metadata::{Image, OFFSETS_TOPIC};
use milena_peers::controller_channel::check;
use milena_peers::metadata_cache::MetadataCache;
use milena_peers::topic_client::{OffsetSpec, PartitionRef, Requester, Route, TopicClient};
use milena_protocol::ErrorCode;
use milena_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use milena_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use milena_protocol::messages::{
    DescribeLogDirsRequest, DescribeShareGroupOffsetsRequest, ListGroupsRequest, OffsetFetchRequest,
};
use milena_rpc::RpcError;
use milena_runtime::Env;
use milena_types::BrokerId;
use tokio::time::timeout;

use super::coordinators;
use crate::backup::{Backup, GroupKind, GroupOffsets, Loss, RecoveryPointBackup, lacks_offsets, strands_share_group};
use crate::history::History;

/// The last version of OffsetFetch with topic names.
const OFFSET_FETCH_VERSION: i16 = 9;
const GROUPS_PER_REQUEST: usize = 100;

/// The subjects of the requests to one broker.
#[derive(Default)]
struct Query {
    partitions: Vec<PartitionRef>,
    coordinator_logs: Vec<coordinators::Log>,
    groups: BTreeMap<GroupKind, BTreeSet<String>>,
}

/// The offsets that one broker has reported.
#[derive(Default)]
struct Report {
    log_starts: Vec<(String, i32, i64)>,
    recovery_points: Vec<(String, i32, RecoveryPointBackup, History)>,
    /// By kind, group id and topic.
    groups: BTreeMap<GroupKind, BTreeMap<String, BTreeMap<String, GroupOffsets>>>,
    coordinator_ends: Vec<coordinators::End>,
    /// Whether an offset that it lacks may have been lost, and not deleted.
    may_have_lost: bool,
    error: Option<RpcError>,
}

/// `limit` applies to all requests to one broker. Records `loss` if offsets were lost since the previous backup.
///
/// # Errors
/// One of the causes if some offsets were not updated.
pub(super) async fn update(
    env: &Env,
    metadata: &Arc<MetadataCache>,
    image: &Image,
    backup: &mut Backup,
    limit: Duration,
    loss: Loss,
) -> Result<(), RpcError> {
    let client = TopicClient::new(env, metadata, "backup", Route::Listener);
    let reports = queries(image, backup).into_iter().map(async |(leader, query)| {
        let mut report = Report::default();
        let read = async {
            let leader = leader.ok_or(ErrorCode::LEADER_NOT_AVAILABLE)?;
            report.may_have_lost = coordinators::may_have_lost(&client, leader, &query.coordinator_logs).await?;
            report.read_groups(&client, leader, query.groups).await?;
            report.coordinator_ends = coordinators::ends(&client, leader, &query.coordinator_logs).await?;
            if query.partitions.is_empty() {
                return Ok(());
            }
            report.read_log_starts(&client, leader, query.partitions).await?;
            report.read_recovery_points(&client, leader).await
        };
        if let Err(error) = timeout(limit, read).await.unwrap_or(Err(ErrorCode::REQUEST_TIMED_OUT.into())) {
            report.error = Some(error);
        }
        report
    });
    let mut reports = join_all(reports).await;
    let earlier = reports.iter().any(|report| report.may_have_lost).then(|| backup.clone());
    let fresh =
        reports.iter().flat_map(|it| it.groups.values()).flat_map(BTreeMap::keys).cloned().collect::<BTreeSet<_>>();
    let ends = Vec::from_iter(reports.iter_mut().flat_map(|report| std::mem::take(&mut report.coordinator_ends)));

    let points = backup.shared_points();
    let mut result = Ok(());
    for report in reports {
        result = report.apply(backup).and(result);
    }
    if earlier.is_some_and(|earlier| lacks_offsets(backup, &earlier)) || strands_share_group(backup, &points, image) {
        backup.add_loss(loss);
    }

    for topic in image.topics().iter() {
        if let Some(backed_up) = backup.topics.get_mut(&*topic.name).filter(|it| it.is_tiered) {
            backed_up.update_offset_epochs(topic, &fresh);
        }
    }
    coordinators::record_reads(image, backup, &ends, &fresh);

    // A coordinator that is still loading shows its loss only to a later backup, which must compare with the same ends.
    for (topic, index, end) in ends {
        let known = backup.coordinator_ends.entry(topic).or_default().entry(index).or_insert(end);
        if result.is_ok() || known.offset == 0 {
            *known = end;
        }
    }
    result
}

/// By leader.
fn queries(image: &Image, backup: &Backup) -> BTreeMap<Option<BrokerId>, Query> {
    let mut queries = BTreeMap::<_, Query>::new();
    for topic in image.topics().iter().filter(|topic| backup.topics.get(&*topic.name).is_some_and(|it| it.is_tiered)) {
        for (index, partition) in (0..).zip(&topic.partitions) {
            queries.entry(partition.leader).or_default().partitions.push(PartitionRef::of(topic, index, None));
        }
    }
    let Some(offsets_topic) = image.topics().get(OFFSETS_TOPIC).filter(|_| !queries.is_empty()) else { return queries };
    for log in coordinators::logs(image, backup) {
        queries.entry(log.leader).or_default().coordinator_logs.push(log);
    }
    let count = i32::try_from(offsets_topic.partitions.len()).unwrap_or(i32::MAX).max(1);
    let known = backup.topics.values().flat_map(|topic| topic.group_offsets()).map(|(kind, id, _)| (kind, id));
    for (kind, id) in known.chain(backup.untiered_inputs.keys().map(|id| (GroupKind::Consumer, id))) {
        let coordinator = offsets_topic.partition(partition_for(id, count)).and_then(|partition| partition.leader);
        queries.entry(coordinator).or_default().groups.entry(kind).or_default().insert(id.clone());
    }
    queries
}

impl Report {
    /// Asks as a replica, because a leader that was started without the store gives consumers its local start offset.
    async fn read_log_starts(
        &mut self,
        client: &TopicClient,
        broker: BrokerId,
        partitions: Vec<PartitionRef>,
    ) -> Result<(), RpcError> {
        let requester = Requester::Replica(client.metadata().node.id);
        let offsets = client.offsets(broker, requester, OffsetSpec::Earliest, &partitions).await?;
        for (partition, offset) in partitions.into_iter().zip(offsets) {
            match offset {
                Ok(offset) => self.log_starts.push((partition.topic.to_string(), partition.index, offset.0)),
                Err(code) => self.error = Some(code.into()),
            }
        }
        Ok(())
    }

    /// A response without them is no flaw: it is that of Kafka or an earlier release, or the brokers may not describe the cluster.
    async fn read_recovery_points(&mut self, client: &TopicClient, broker: BrokerId) -> Result<(), RpcError> {
        let request = DescribeLogDirsRequest { topics: Some(Vec::new()), include_recovery: true, ..Default::default() };
        let response = client.call(broker, &request, 4).await?;
        for partition in response.decode()?.remote.into_iter().flat_map(|report| report.partitions) {
            let Some(it) = partition.recovery_point else { continue };
            let point = RecoveryPointBackup {
                offset: it.offset,
                high_watermark: it.high_watermark,
                leader_epoch: it.leader_epoch,
            };
            let history = History(it.leader_epochs.iter().map(|entry| (entry.epoch, entry.start_offset)).collect());
            self.recovery_points.push((partition.topic.into_owned(), partition.partition, point, history));
        }
        Ok(())
    }

    async fn read_groups(
        &mut self,
        client: &TopicClient,
        broker: BrokerId,
        mut groups: BTreeMap<GroupKind, BTreeSet<String>>,
    ) -> Result<(), RpcError> {
        let response = client.call(broker, &ListGroupsRequest::default(), 5).await?;
        let listed = response.decode()?;
        self.is_ok(listed.error_code);
        for group in listed.groups {
            let kind =
                if group.group_type.eq_ignore_ascii_case("share") { GroupKind::Share } else { GroupKind::Consumer };
            groups.entry(kind).or_default().insert(group.group_id.into_owned());
        }
        for (kind, ids) in groups {
            for ids in Vec::from_iter(ids).chunks(GROUPS_PER_REQUEST) {
                match kind {
                    GroupKind::Consumer => self.read_committed_offsets(client, broker, ids).await?,
                    GroupKind::Share => self.read_start_offsets(client, broker, ids).await?,
                }
            }
        }
        Ok(())
    }

    async fn read_committed_offsets(
        &mut self,
        client: &TopicClient,
        broker: BrokerId,
        ids: &[String],
    ) -> Result<(), RpcError> {
        let groups =
            ids.iter().map(|id| OffsetFetchRequestGroup { group_id: id.into(), topics: None, ..Default::default() });
        let request = OffsetFetchRequest { groups: groups.collect(), ..Default::default() };
        let response = client.call(broker, &request, OFFSET_FETCH_VERSION).await?;
        for group in response.decode()?.groups {
            let topics = group.topics.iter().map(|topic| {
                let offsets = topic.partitions.iter().map(|it| {
                    let metadata = it.metadata.as_deref().unwrap_or_default().to_owned();
                    check(it.error_code).map(|()| (it.partition_index, (it.committed_offset, metadata)))
                });
                Ok((topic.name.to_string(), offsets.collect::<Result<_, _>>()?))
            });
            self.add_group(
                GroupKind::Consumer,
                &group.group_id,
                check(group.error_code).and_then(|()| topics.collect()),
            );
        }
        Ok(())
    }

    async fn read_start_offsets(
        &mut self,
        client: &TopicClient,
        broker: BrokerId,
        ids: &[String],
    ) -> Result<(), RpcError> {
        let groups = ids.iter().map(|id| DescribeShareGroupOffsetsRequestGroup { group_id: id.into(), topics: None });
        let response = client.call(broker, &DescribeShareGroupOffsetsRequest { groups: groups.collect() }, 0).await?;
        for group in response.decode()?.groups {
            let topics = group.topics.iter().map(|topic| {
                let offsets = topic
                    .partitions
                    .iter()
                    .map(|it| check(it.error_code).map(|()| (it.partition_index, (it.start_offset, String::new()))));
                Ok((topic.topic_name.to_string(), offsets.collect::<Result<_, _>>()?))
            });
            self.add_group(GroupKind::Share, &group.group_id, check(group.error_code).and_then(|()| topics.collect()));
        }
        Ok(())
    }

    fn add_group(&mut self, kind: GroupKind, id: &str, topics: Result<BTreeMap<String, GroupOffsets>, ErrorCode>) {
        match topics {
            Ok(_) | Err(ErrorCode::GROUP_ID_NOT_FOUND) => {
                self.groups.entry(kind).or_default().insert(id.to_owned(), topics.unwrap_or_default());
            }
            Err(code) => self.error = Some(code.into()),
        }
    }

    fn is_ok(&mut self, error_code: i16) -> bool {
        check(error_code).map_err(|code| self.error = Some(code.into())).is_ok()
    }

    fn apply(self, backup: &mut Backup) -> Result<(), RpcError> {
        for (name, index, offset) in self.log_starts {
            let topic = backup.topics.get_mut(&name);
            if let Some(start) = topic.and_then(|it| it.log_start_offsets.get_mut(usize::try_from(index).ok()?)) {
                *start = offset;
            }
        }

        for (name, index, point, history) in self.recovery_points {
            let Some(topic) = backup.topics.get_mut(&name).filter(|it| it.is_tiered) else { continue };
            // A deposed leader may report a partition too.
            if topic.recovery_points.get(&index).is_none_or(|known| known.leader_epoch <= point.leader_epoch) {
                topic.recovery_points.insert(index, point);
                if history.latest().is_some() {
                    topic.histories.insert(index, history);
                }
            }
        }

        for (kind, groups) in self.groups {
            for stored in backup.topics.values_mut().filter_map(|topic| topic.groups.get_mut(&kind)) {
                stored.retain(|id, _| !groups.contains_key(id));
            }
            for (id, topics) in groups {
                if kind == GroupKind::Consumer {
                    backup.set_untiered_inputs(&id, topics.keys());
                }
                for (name, mut offsets) in topics {
                    offsets.retain(|_, (offset, _)| *offset >= 0);
                    if let Some(topic) = backup.topics.get_mut(&name).filter(|it| it.is_tiered && !offsets.is_empty()) {
                        topic.groups.entry(kind).or_default().insert(id.clone(), offsets);
                    }
                }
            }
        }
        self.error.map_or(Ok(()), Err)
    }
}
