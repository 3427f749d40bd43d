//! The members, offsets and lag of groups of every type.

mod behind;
mod lag;

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use milena_client::admin::{CommittedOffset, GroupDescription, GroupListing, OffsetSpec, Outcomes, TopicPartition};
use milena_client::{Admin, Error};

pub use self::behind::{LATE_MS, add_ages, max_behind_ms};
pub use self::lag::{OffsetProblem, PartitionLag, offset_problems, total_lag};
use crate::offsets;

/// The type of a share group, which has start offsets in place of committed offsets.
pub const SHARE: &str = "share";
/// Begins the ids of the groups that store the progress of a topic's copy.
pub(crate) const CHECKPOINT_PREFIX: &str = "milena-copy.";
/// Groups whose offsets are requested at the same time.
const MAX_CONCURRENT: usize = 32;

/// Whether a group only stores the progress of a copy, and so has no lag.
pub fn is_checkpoint_group(id: &str) -> bool {
    id.starts_with(CHECKPOINT_PREFIX)
}

/// Describes a group of any type.
pub async fn describe(admin: &Admin, id: &str) -> Result<GroupDescription, Error> {
    Box::pin(admin.describe_any_group(id)).await
}

/// The partitions in which a group has an offset, without their end offsets.
async fn progress(admin: &Admin, id: &str, kind: &str) -> Result<Vec<PartitionLag>, Error> {
    if kind == SHARE {
        let offsets = admin.available_share_offsets(id).await?.into_iter();
        // The broker's lag leaves out the completed records after the start offset.
        return Ok(offsets
            .map(|(name, it)| PartitionLag {
                lag: it.and_then(|it| it.lag),
                ..PartitionLag::new(name, it.and_then(|it| it.start_offset))
            })
            .collect());
    }
    let committed = admin.committed_offsets(id).await?;
    Ok(committed.into_iter().map(|(partition, it)| PartitionLag::new(partition, Some(it.offset))).collect())
}

/// The committed offsets of a group of the type `kind`.
pub async fn committed(admin: &Admin, id: &str, kind: &str) -> Result<BTreeMap<TopicPartition, i64>, Error> {
    if kind == SHARE {
        let offsets = admin.share_offsets(id).await?.into_iter();
        return Ok(offsets.filter_map(|(name, it)| Some((name, it.start_offset?))).collect::<BTreeMap<_, _>>());
    }
    available_offsets(admin, id, kind).await
}

/// As [`committed`], without the offsets of a share group in offline partitions, which brokers do not report.
pub async fn available_offsets(admin: &Admin, id: &str, kind: &str) -> Result<BTreeMap<TopicPartition, i64>, Error> {
    Ok(progress(admin, id, kind).await?.into_iter().filter_map(|it| Some((it.partition, it.committed?))).collect())
}

/// Sets the offsets of a group of the type `kind`, which must have no members.
pub async fn alter_offsets(
    admin: &Admin,
    id: &str,
    kind: &str,
    offsets: &BTreeMap<TopicPartition, i64>,
) -> Result<Outcomes<TopicPartition, ()>, Error> {
    if kind == SHARE {
        return admin.alter_share_offsets(id, &Vec::from_iter(offsets.clone())).await;
    }
    let offsets: Vec<_> = offsets.iter().map(|(it, offset)| (it.clone(), CommittedOffset::at(*offset))).collect();
    admin.alter_offsets(id, &offsets).await
}

/// The lag of each partition that is assigned in the group or has a committed offset, sorted by partition. A
/// stopped group also gets the other partitions of its topics that have records.
pub async fn partition_lags(admin: &Admin, group: &GroupDescription) -> Result<Vec<PartitionLag>, Error> {
    let mut lags = progress(admin, &group.id, group.kind).await?;
    let is_stopped = is_stopped_subscriber(&group.protocol_type, &group.state);
    if is_stopped {
        add_other_partitions(admin, &mut lags).await;
    }
    add_assignment(group, &mut lags);

    add_log_offsets(admin, lags.iter_mut().collect()).await;
    add_ages(admin, lags.iter_mut().collect()).await;
    if is_stopped {
        lags.retain(|it| it.committed.is_some() || it.is_unknown());
    }
    Ok(lags)
}

/// As [`partition_lags`], for each group in order.
pub async fn lags(admin: &Admin, groups: &[GroupListing]) -> Vec<Result<Vec<PartitionLag>, Error>> {
    let mut all = Vec::new();
    for chunk in groups.chunks(MAX_CONCURRENT) {
        let requests: Vec<_> = chunk.iter().map(|group| positions(admin, group)).collect();
        all.extend(join_all(requests).await);
    }

    let lags = all.iter_mut().flatten().flatten().collect();
    add_log_offsets(admin, lags).await;
    add_ages(admin, all.iter_mut().flatten().flatten().collect()).await;
    all
}

/// The [problems](offset_problems) of these committed offsets.
pub async fn check_offsets(admin: &Admin, committed: Vec<(TopicPartition, i64)>) -> Vec<String> {
    let mut lags = Vec::from_iter(committed.into_iter().map(|(at, offset)| PartitionLag::new(at, Some(offset))));
    add_log_offsets(admin, lags.iter_mut().collect()).await;
    offset_problems(&lags)
}

/// The partitions that are assigned in a group or have a committed offset, without the offsets of their logs.
pub async fn positions(admin: &Admin, group: &GroupListing) -> Result<Vec<PartitionLag>, Error> {
    if is_checkpoint_group(&group.id) {
        return Ok(Vec::new());
    }
    let mut lags = progress(admin, &group.id, &group.kind).await?;

    if is_stopped_subscriber(&group.protocol_type, &group.state) {
        add_other_partitions(admin, &mut lags).await;
    }
    // The group may be gone by now, and its offsets are of use without its members.
    if group.state != "Empty"
        && let Ok(described) = describe(admin, &group.id).await
    {
        add_assignment(&described, &mut lags);
    }
    Ok(lags)
}

/// Whether a group is expected to commit offsets. The workers of Kafka Connect, for example, only share tasks.
pub fn reads_topics(group: &GroupListing) -> bool {
    ["consumer", "streams", SHARE].contains(&group.protocol_type.as_str())
}

/// Whether a group will read whole topics once its members return. A consumer that assigns itself has no protocol.
fn is_stopped_subscriber(protocol_type: &str, state: &str) -> bool {
    state == "Empty" && ["consumer", "streams"].contains(&protocol_type)
}

/// Adds the partitions without a committed offset in the topics that have one.
async fn add_other_partitions(admin: &Admin, lags: &mut Vec<PartitionLag>) {
    let names = lags.iter().map(|it| it.partition.topic.clone()).collect::<BTreeSet<_>>();
    let mut sorted = lags.drain(..).map(|it| (it.partition.clone(), it)).collect::<BTreeMap<_, _>>();

    for name in names {
        // The lookup of the end offsets reports a topic that is unavailable.
        let Ok(topic) = admin.client().topic(&name, false).await else { continue };
        for partition in topic.partitions.iter().map(|it| TopicPartition::new(name.clone(), it.index)) {
            sorted.entry(partition.clone()).or_insert_with(|| PartitionLag::new(partition, None));
        }
    }
    lags.extend(sorted.into_values());
}

fn add_assignment(group: &GroupDescription, lags: &mut Vec<PartitionLag>) {
    let mut sorted = lags.drain(..).map(|it| (it.partition.clone(), it)).collect::<BTreeMap<_, _>>();
    for member in &group.members {
        for partition in &member.assignment {
            let lag = sorted.entry(partition.clone()).or_insert_with(|| PartitionLag::new(partition.clone(), None));
            lag.client = Some(member.client_id.clone());
        }
    }
    lags.extend(sorted.into_values());
}

/// Runs after the committed offsets were read, so that a commit in between cannot make a lag negative.
async fn add_log_offsets(admin: &Admin, mut lags: Vec<&mut PartitionLag>) {
    let partitions = lags.iter().map(|it| it.partition.clone()).collect();
    let ends = offsets::list(admin, partitions, OffsetSpec::Latest).await;
    for it in &mut lags {
        it.set_end(ends.get(&it.partition).copied());
    }

    lags.retain(|it| it.needs_start());
    let partitions = lags.iter().map(|it| it.partition.clone()).collect();
    let starts = offsets::list(admin, partitions, OffsetSpec::Earliest).await;
    for it in lags {
        it.start = starts.get(&it.partition).copied();
    }
}
