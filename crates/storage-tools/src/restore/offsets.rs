//! Restores the offsets of groups. An offset that the cluster has is kept.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use milena_client::admin::OffsetSpec;
use milena_client::{Admin, CommittedOffset, Error, TopicPartition, check};
use milena_protocol::ErrorCode;
use milena_protocol::messages::OffsetForLeaderEpochRequest;
use milena_protocol::messages::offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use milena_remote::backup::GroupKind;
use tokio::time::Instant;

use super::plan::TopicPlan;
use super::target::POLL_INTERVAL;

const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(30);
/// Another run would fail too: the group has another type here, its type is disabled, or a limit is lower.
const LASTING_ERRORS: [ErrorCode; 3] =
    [ErrorCode::GROUP_ID_NOT_FOUND, ErrorCode::UNSUPPORTED_VERSION, ErrorCode::OFFSET_METADATA_TOO_LARGE];

/// The offsets that groups have. Each group is requested once.
#[derive(Default)]
pub(crate) struct Existing(BTreeMap<(GroupKind, String), BTreeMap<TopicPartition, i64>>);

impl Existing {
    pub(crate) async fn of(
        &mut self,
        admin: &Admin,
        kind: GroupKind,
        group: &str,
    ) -> Result<&BTreeMap<TopicPartition, i64>> {
        let key = (kind, group.to_owned());
        if !self.0.contains_key(&key) {
            let offsets = match offsets_of(admin, kind, group).await {
                Err(error) if error.code() == Some(ErrorCode::GROUP_ID_NOT_FOUND) => BTreeMap::new(),
                offsets => offsets?,
            };
            self.0.insert(key.clone(), offsets);
        }
        Ok(&self.0[&key])
    }
}

async fn offsets_of(admin: &Admin, kind: GroupKind, group: &str) -> Result<BTreeMap<TopicPartition, i64>, Error> {
    Ok(match kind {
        GroupKind::Consumer => admin
            .committed_offsets(group)
            .await?
            .into_iter()
            .map(|(partition, it)| (partition, it.offset))
            .collect::<BTreeMap<_, _>>(),
        GroupKind::Share => {
            let starts = admin.share_offsets(group).await?.into_iter();
            starts.filter_map(|(partition, it)| Some((partition, it.start_offset?))).collect::<BTreeMap<_, _>>()
        }
    })
}

/// An offset outside the log would reset the group, or skip the records that take the place of the lost ones.
pub(crate) async fn restore(plan: &mut TopicPlan, admin: &Admin) -> Result<()> {
    for (kind, group, offsets) in plan.topic.clone().group_offsets() {
        let offsets = (0..).zip(&plan.extents).filter_map(|(index, extent)| {
            let (offset, metadata) = offsets.get(&index)?.clone();
            let offset = offset.min(extent.offsets.end).max(extent.offsets.start);
            Some((TopicPartition::new(&*plan.name, index), CommittedOffset { offset, leader_epoch: None, metadata }))
        });
        let is_replaced = |at: &TopicPartition| {
            kind == GroupKind::Share && plan.lowered_shares.contains(&(group.clone(), at.partition))
        };
        let result = set(admin, kind, group, &Vec::from_iter(offsets), is_replaced).await;
        match result {
            Err(error) if error.code().is_some_and(|code| LASTING_ERRORS.contains(&code)) => {
                plan.warn(format!("the offsets of group {group} cannot be restored: {error}"));
            }
            result => {
                result.with_context(|| format!("setting the offsets of group {group}, which must have no members"))?
            }
        }
    }
    Ok(())
}

/// Sets the offsets that a group lacks, and those that `is_replaced`.
pub(crate) async fn set(
    admin: &Admin,
    kind: GroupKind,
    group: &str,
    offsets: &[(TopicPartition, CommittedOffset)],
    is_replaced: impl Fn(&TopicPartition) -> bool,
) -> Result<(), Error> {
    let started = Instant::now();
    loop {
        let result = set_once(admin, kind, group, offsets.to_vec(), &is_replaced).await;
        // The coordinator may not know the topic yet.
        if !result.as_ref().is_err_and(Error::is_retriable) || started.elapsed() > COORDINATOR_TIMEOUT {
            return result;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn set_once(
    admin: &Admin,
    kind: GroupKind,
    group: &str,
    mut offsets: Vec<(TopicPartition, CommittedOffset)>,
    is_replaced: impl Fn(&TopicPartition) -> bool,
) -> Result<(), Error> {
    let existing = offsets_of(admin, kind, group).await?;
    offsets.retain(|(partition, _)| !existing.contains_key(partition) || is_replaced(partition));
    let outcomes = match kind {
        _ if offsets.is_empty() => return Ok(()),
        GroupKind::Consumer => admin.alter_offsets(group, &offsets).await?,
        GroupKind::Share => {
            let starts: Vec<_> = offsets.into_iter().map(|(partition, it)| (partition, it.offset)).collect();
            admin.alter_share_offsets(group, &starts).await?
        }
    };
    outcomes.into_iter().try_for_each(|(_, outcome)| outcome)
}

pub(crate) async fn list(
    admin: &Admin,
    partitions: &[TopicPartition],
    spec: OffsetSpec,
) -> Result<BTreeMap<TopicPartition, i64>> {
    let mut offsets = BTreeMap::new();
    for (partition, listed) in admin.list_offsets(partitions.iter().map(|it| (it.clone(), spec)).collect()).await {
        match listed {
            Ok(listed) => offsets.insert(partition, listed.offset.unwrap_or(0)),
            Err(error) => bail!("{partition} is unavailable; `milena doctor` shows the cause: {error}"),
        };
    }
    Ok(offsets)
}

/// Asks the leaders where the epochs end in which the groups' offsets were read.
pub(crate) async fn epoch_ends(plan: &TopicPlan, admin: &Admin) -> Result<BTreeMap<(i32, i32), i64>> {
    let mut ends = BTreeMap::new();
    for (index, epoch) in plan.offset_epochs() {
        let partition = TopicPartition::new(&*plan.name, index);
        let end = end_of_epoch(admin, &partition, epoch).await.context(partition)?;
        ends.extend(end.map(|end| ((index, epoch), end)));
    }
    Ok(ends)
}

/// Where the records end that were written up to a leader epoch, if the leader knows it.
pub(crate) async fn end_of_epoch(admin: &Admin, at: &TopicPartition, leader_epoch: i32) -> Result<Option<i64>> {
    let partitions = vec![OffsetForLeaderPartition { partition: at.partition, current_leader_epoch: -1, leader_epoch }];
    let topics = vec![OffsetForLeaderTopic { topic: at.topic.to_string().into(), partitions }];
    let request = OffsetForLeaderEpochRequest { replica_id: -1, topics };
    let call = admin.client().call(milena_client::Target::Leader(&at.topic, at.partition), &request).versions(3..);
    let end = call.read(|response| {
        let found = response.topics.iter().flat_map(|topic| &topic.partitions).next();
        found.map_or(Ok(-1), |it| check(it.error_code, None).map(|()| it.end_offset))
    });
    Ok(Some(end.await?).filter(|end| *end >= 0))
}
