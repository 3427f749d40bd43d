//! The offsets, epochs and configs of topics in either cluster.

use std::collections::BTreeMap;
use std::ops::Range;

use milena_client::admin::{OffsetSpec, TopicDescription};
use milena_client::{Admin, Error, Target, TopicPartition, check};
use milena_config::Overrides;
use milena_config::alter::Resource;
use milena_config::mirror::{Mirror, Origin, Retention, State, TOPIC_KEY, TopicMirror};
use milena_config::policy::{Policies, QUERY_KEY};
use milena_protocol::ErrorCode;
use milena_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};

use super::{MirrorError, MirrorReport, Report};
use crate::configs::describe;

pub(super) const CLEANUP_POLICY: &str = "cleanup.policy";
pub(super) const DELETE_RETENTION: &str = "delete.retention.ms";
pub(super) const RETENTION_BYTES: &str = "retention.bytes";
pub(super) const RETENTION_MS: &str = "retention.ms";
pub(super) const REMOTE_STORAGE: &str = "remote.storage.enable";

/// A topic of one cluster.
pub(super) struct TopicLogs {
    pub description: TopicDescription,
    /// Empty if the user may not describe them.
    pub configs: Overrides,
    /// From the log start to the high watermark, by partition.
    pub ranges: Vec<Range<i64>>,
}

impl TopicLogs {
    pub(super) fn policies(&self) -> Policies {
        Policies::parse(&[&self.configs])
    }

    /// Whether a policy keeps it from following the log start of a source.
    pub(super) fn keeps_log_start(&self) -> bool {
        self.policies().check_record_deletion(&self.description.name).is_err()
    }

    /// Those of the topics that exist. All of their partitions need a leader.
    pub(super) async fn read(admin: &Admin, names: &[String]) -> Result<BTreeMap<String, Self>, Error> {
        let mut topics = BTreeMap::new();
        if names.is_empty() {
            return Ok(topics);
        }
        let mut configs = configs(admin, names).await?;
        let mut partitions = Vec::new();
        for (name, described) in admin.describe_topics(names).await? {
            let description = match described {
                Err(error) if error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => continue,
                other => other.map_err(|error| in_partition(&TopicPartition::new(&*name, 0), error))?,
            };
            partitions.extend(description.partitions.iter().map(|it| TopicPartition::new(&*name, it.partition)));
            let configs = configs.remove(&name).unwrap_or_default();
            topics.insert(name, Self { description, configs, ranges: Vec::new() });
        }
        let starts = offsets(admin, &partitions, OffsetSpec::Earliest).await?;
        let ends = offsets(admin, &partitions, OffsetSpec::Latest).await?;
        for ((partition, start), end) in starts.into_iter().zip(ends.into_values()) {
            let unknown = || in_partition(&partition, ErrorCode::OFFSET_NOT_AVAILABLE.into());
            let (start, end) = start.zip(end).ok_or_else(unknown)?;
            topics.entry(partition.topic.to_string()).and_modify(|topic| topic.ranges.push(start..end));
        }
        Ok(topics)
    }

    pub(super) fn is_compacted(&self) -> bool {
        is_compacted(&self.configs)
    }

    /// The value of `retention.ms` or `retention.bytes`. `None` if it deletes nothing, or is unknown.
    pub(super) fn limit(&self, key: &str) -> Option<i64> {
        limit(&self.configs, key)
    }

    /// The first offset of a partition whose record is younger than `retention.ms`, or else its end.
    pub(super) async fn first_retained(&self, admin: &Admin, index: usize, now_ms: i64) -> Result<i64, Error> {
        let range = &self.ranges[index];
        let Some(retention_ms) = self.limit(RETENTION_MS) else { return Ok(range.start) };
        let partition = TopicPartition::new(&*self.description.name, index as i32);
        let found = offsets(admin, &[partition], OffsetSpec::Timestamp((now_ms - retention_ms).max(0))).await?;
        Ok(found.into_values().flatten().next().unwrap_or(range.end))
    }

    pub(super) fn highest_epoch(&self) -> i32 {
        self.description.partitions.iter().map(|partition| partition.leader_epoch).max().unwrap_or(-1)
    }
}

pub(super) fn is_compacted(configs: &Overrides) -> bool {
    configs.get(CLEANUP_POLICY).is_some_and(|policy| policy.contains("compact"))
}

/// As [`TopicLogs::limit`].
pub(super) fn limit(configs: &Overrides, key: &str) -> Option<i64> {
    let deletes = configs.get(CLEANUP_POLICY).is_some_and(|policy| policy.contains("delete"));
    configs.get(key)?.parse().ok().filter(|limit| deletes && *limit >= 0)
}

/// What deletes the old records of a topic while this mirror copies it. `keys` are the topic's keys of mirroring.
pub(super) fn retention(mirror: &MirrorReport, keys: &Overrides) -> Retention {
    let setting = |key: &str| Some(mirror.keys.get(Mirror::split_key(key)?.1)?.as_str());
    Retention::of(&mirror.settings.name, keys, setting)
}

/// The source's first offset that is within retention and below the start of a copy, unless the operator has chosen
/// another retention for that.
pub(super) async fn first_missing(
    source: &Admin,
    report: &Report,
    mirror: &MirrorReport,
    [local, remote]: [&TopicLogs; 2],
    index: usize,
) -> Result<Option<i64>, MirrorError> {
    let topic = &report.topics[&local.description.name];
    let start = local.ranges[index].start;
    let follows_start = topic.state.is_mirrored() && retention(mirror, &topic.keys) == Retention::Source;
    if !follows_start || start <= remote.ranges[index].start {
        return Ok(None);
    }

    // Only the leader knows whether the copy has reached its limit in bytes.
    let reported = topic.partitions.get(index).and_then(|partition| partition.missing_offsets);
    if local.limit(RETENTION_BYTES).is_some() && reported <= Some(0) {
        return Ok(None);
    }

    let first = remote.first_retained(source, index, report.now_ms).await.map_err(MirrorError::Source)?;
    Ok((first < start).then_some(first))
}

/// Fails if the client has reached another cluster than the mirror's source.
pub(super) async fn check_source(source: &Admin, mirror: &MirrorReport) -> Result<(), MirrorError> {
    let id = source.describe_cluster().await.map_err(MirrorError::Source)?.id;
    let expected = &mirror.settings.cluster_id;
    if id != *expected {
        let name = &mirror.settings.name;
        return Err(MirrorError::refused(format!(
            "mirror {name} copies cluster {expected}, but this address leads to cluster {id}"
        )));
    }
    Ok(())
}

/// The configs that these commands use. Topics that are denied or do not exist are left out.
pub(super) async fn configs(admin: &Admin, names: &[String]) -> Result<BTreeMap<String, Overrides>, Error> {
    // A broker shows the state of mirroring and the policies only if they are asked for by name.
    let keys = [CLEANUP_POLICY, DELETE_RETENTION, REMOTE_STORAGE, RETENTION_BYTES, RETENTION_MS, TOPIC_KEY, QUERY_KEY];
    describe(admin, Target::Any, Resource::Topic, names, &keys).await
}

/// The topics among `names` that take no writes, with the reason. Unlike a report, this needs no right on the cluster.
pub async fn read_only(admin: &Admin, names: &[String]) -> Result<BTreeMap<String, String>, Error> {
    let reason = |TopicMirror { state, origin }| match (state, origin) {
        (State::Promoted, _) => None,
        (State::Frozen, _) | (_, None) => Some("frozen".to_owned()),
        (state, Some(origin)) => Some(format!("{} in mirror {}", state.name(), origin.mirror)),
    };
    let topics = configs(admin, names).await?.into_iter();
    Ok(topics.filter_map(|(name, configs)| Some((name, reason(TopicMirror::of(&configs)?)?))).collect())
}

/// Fails if any partition does.
pub(super) async fn offsets(
    admin: &Admin,
    partitions: &[TopicPartition],
    spec: OffsetSpec,
) -> Result<BTreeMap<TopicPartition, Option<i64>>, Error> {
    let listed = admin.list_offsets(partitions.iter().map(|partition| (partition.clone(), spec)).collect()).await;
    let offsets = listed.into_iter().map(|(partition, listed)| match listed {
        Ok(listed) => Ok((partition, listed.offset)),
        Err(error) => Err(in_partition(&partition, error)),
    });
    offsets.collect()
}

/// Where the copied records of a promoted partition end. Its leader gives that as the end of every foreign epoch.
pub(super) async fn promotion_offset(
    admin: &Admin,
    partition: &TopicPartition,
    origin: &Origin,
) -> Result<Option<i64>, Error> {
    if origin.promotion.is_none() {
        return Ok(None);
    }
    let leader_epoch = origin.foreign_epochs.end.0 - 1;
    let asked = OffsetForLeaderPartition { partition: partition.partition, current_leader_epoch: -1, leader_epoch };
    let topic = OffsetForLeaderTopic { topic: (*partition.topic).into(), partitions: vec![asked] };
    let request = OffsetForLeaderEpochRequest { replica_id: -1, topics: vec![topic] };
    let read = admin.client().call(Target::Leader(&partition.topic, partition.partition), &request).read(|response| {
        let end = response.topics.iter().flat_map(|topic| &topic.partitions).next();
        let end = end.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        check(end.error_code, None)?;
        Ok((end.end_offset >= 0).then_some(end.end_offset))
    });
    read.await.map_err(|error| in_partition(partition, error))
}

pub(super) fn in_partition(partition: &TopicPartition, error: Error) -> Error {
    Error::Partition { partition: partition.clone(), offset: None, cause: Box::new(error) }
}
