//! Restores the offsets of groups. An offset that the cluster has is kept.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result};
use milena_client::{Admin, CommittedOffset, Error, TopicPartition};
use milena_ordered::CollectOrdered;
use milena_protocol::ErrorCode;
use milena_remote::backup::GroupKind;
use tokio::time::Instant;

use super::plan::TopicPlan;
use super::target::POLL_INTERVAL;

const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(30);
/// Another run would fail too: the group has another type here, its type is disabled, or a limit is lower.
const LASTING_ERRORS: [ErrorCode; 3] =
    [ErrorCode::GROUP_ID_NOT_FOUND, ErrorCode::UNSUPPORTED_VERSION, ErrorCode::OFFSET_METADATA_TOO_LARGE];

/// The partitions for which groups have offsets. Each group is requested once.
#[derive(Default)]
pub(crate) struct Existing(BTreeMap<(GroupKind, String), BTreeSet<TopicPartition>>);

impl Existing {
    pub(crate) async fn of(
        &mut self,
        admin: &Admin,
        kind: GroupKind,
        group: &str,
    ) -> Result<&BTreeSet<TopicPartition>> {
        let key = (kind, group.to_owned());
        if !self.0.contains_key(&key) {
            let partitions = match partitions_of(admin, kind, group).await {
                Err(error) if error.code() == Some(ErrorCode::GROUP_ID_NOT_FOUND) => BTreeSet::new(),
                partitions => partitions?,
            };
            self.0.insert(key.clone(), partitions);
        }
        Ok(&self.0[&key])
    }
}

async fn partitions_of(admin: &Admin, kind: GroupKind, group: &str) -> Result<BTreeSet<TopicPartition>, Error> {
    Ok(match kind {
        GroupKind::Consumer => {
            admin.committed_offsets(group).await?.into_iter().map(|(partition, _)| partition).collect_set()
        }
        GroupKind::Share => {
            let starts = admin.share_offsets(group).await?.into_iter();
            starts.filter_map(|(partition, it)| it.start_offset.and(Some(partition))).collect_set()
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
        let started = Instant::now();
        let result = loop {
            let result = set_missing_offsets(admin, kind, group, offsets.clone().collect()).await;
            // The coordinator may not know the topic yet.
            if !result.as_ref().is_err_and(Error::is_retriable) || started.elapsed() > COORDINATOR_TIMEOUT {
                break result;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };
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

async fn set_missing_offsets(
    admin: &Admin,
    kind: GroupKind,
    group: &str,
    mut offsets: Vec<(TopicPartition, CommittedOffset)>,
) -> Result<(), Error> {
    let existing = partitions_of(admin, kind, group).await?;
    offsets.retain(|(partition, _)| !existing.contains(partition));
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
