//! The group offsets that a rejoin lowers. A mirror only raises them, so a group would otherwise skip records.

use std::collections::BTreeMap;

use milena_client::admin::{CommittedOffset, GroupListing};
use milena_client::{Admin, Error, TopicPartition};
use milena_protocol::ErrorCode;

use super::PartitionPlan;
use crate::cluster_state::offline_partitions;
use crate::groups::{self, SHARE};
use crate::mirror::{Mirror, MirrorError};

/// A group that reads a rejoined topic.
#[derive(Debug, Clone)]
pub struct GroupPlan {
    /// The group.
    pub group: GroupListing,
    /// Its old and new offsets.
    pub lowered: BTreeMap<TopicPartition, (i64, i64)>,
    /// Members would commit their own positions again.
    pub has_members: bool,
}

pub(super) async fn plan(
    target: &Admin,
    source: &Admin,
    mirror: &Mirror,
    partitions: &[PartitionPlan],
) -> Result<Vec<GroupPlan>, MirrorError> {
    let mut plans = Vec::new();
    if partitions.is_empty() {
        return Ok(plans);
    }
    let partitions = partitions.iter().map(|plan| (&plan.partition, plan)).collect::<BTreeMap<_, _>>();
    let mut listed = target.list_groups(&[], &[]).await?;
    listed.sort_by(|one, other| one.id.cmp(&other.id));
    // The list lacks the groups of such a partition, without an error.
    if let Some(offline) = offline_partitions(target).await?.iter().find(|it| &*it.topic == "__consumer_offsets") {
        return Err(MirrorError::refused(format!(
            "the offsets of some groups cannot be read: {offline} has no leader"
        )));
    }
    for group in listed {
        let members = unless_missing(groups::describe(target, &group.id).await.map(|it| it.members))?;
        let mut committed = unless_missing(groups::committed(target, &group.id, &group.kind).await)?;
        committed.retain(|partition, _| partitions.contains_key(partition));
        let at_source = match !committed.is_empty() && mirror.groups.matches(&group.id) {
            true => source_offsets(source, &group).await?,
            false => BTreeMap::new(),
        };
        let lowered = committed
            .into_iter()
            .filter_map(|(partition, old)| {
                let plan = partitions[&partition];
                let new = highest_offset(plan, at_source.get(&partition).copied()).min(old);
                // A share group also has acknowledgements beyond its start offset, which would apply to the records that
                // replace the truncated ones. Setting the start offset drops them, also if it stays the same.
                (new < old || (group.kind == SHARE && !plan.truncated().is_empty())).then_some((partition, (old, new)))
            })
            .collect::<BTreeMap<_, _>>();
        let mut assigned = members.iter().flat_map(|member| &member.assignment).filter_map(|it| partitions.get(it));
        if !lowered.is_empty() || assigned.any(|plan| plan.cut.offset() < plan.local.end) {
            plans.push(GroupPlan { group, lowered, has_members: !members.is_empty() });
        }
    }
    Ok(plans)
}

fn highest_offset(plan: &PartitionPlan, at_source: Option<i64>) -> i64 {
    // The log will start where the source's does. Below that, `auto.offset.reset` could skip to the end.
    let cut = plan.cut.offset().max(plan.source.start);
    // A group may have moved to a copied topic, and then its offset at the source is outdated.
    at_source.filter(|_| !plan.is_mirrored).map_or(cut, |offset| offset.min(cut))
}

async fn source_offsets(source: &Admin, group: &GroupListing) -> Result<BTreeMap<TopicPartition, i64>, MirrorError> {
    match unless_missing(groups::committed(source, &group.id, &group.kind).await) {
        Err(Error::UnsupportedVersion { .. }) if group.kind == SHARE => Ok(BTreeMap::new()),
        Err(error) if error.code() == Some(ErrorCode::GROUP_AUTHORIZATION_FAILED) => {
            Err(MirrorError::refused(format!(
                "the source denies Describe on group {}; grant it, or leave the group out with `alter --exclude-group`",
                group.id
            )))
        }
        other => other.map_err(MirrorError::Source),
    }
}

fn unless_missing<T: Default>(result: Result<T, Error>) -> Result<T, Error> {
    result.or_else(
        |error| if error.code() == Some(ErrorCode::GROUP_ID_NOT_FOUND) { Ok(T::default()) } else { Err(error) },
    )
}

impl GroupPlan {
    pub(super) async fn execute(&self, target: &Admin) -> Result<(), Error> {
        let id = &self.group.id;
        let outcomes = if self.group.kind == SHARE {
            let starts: Vec<_> = self.lowered.iter().map(|(partition, (_, new))| (partition.clone(), *new)).collect();
            target.alter_share_offsets(id, &starts).await?
        } else {
            // The metadata stays: Kafka Streams keeps its stream time there.
            let offsets = target.committed_offsets(id).await?.into_iter().filter_map(|(partition, old)| {
                let (_, new) = self.lowered.get(&partition)?;
                Some((partition, CommittedOffset { offset: old.offset.min(*new), leader_epoch: None, ..old }))
            });
            target.alter_offsets(id, &Vec::from_iter(offsets)).await?
        };
        outcomes.into_iter().try_for_each(|(_, outcome)| outcome)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mirror::rejoin::{Cut, Restart};

    #[test]
    fn an_offset_goes_down_to_the_cut_and_to_the_sources() {
        for (restart, is_mirrored, at_source, expected) in [
            (None, false, None, 10),
            (None, false, Some(15), 10),
            (None, false, Some(7), 7),
            (None, true, Some(7), 10),
            (Some(Restart::Compacted), false, Some(7), 3),
        ] {
            let plan = PartitionPlan {
                shared: 0..0,
                history: 0..0,
                unused: 0..0,
                partition: TopicPartition::new("t", 0),
                local: 0..12,
                source: 3..20,
                cut: Cut { common_end: 10, restart, kept_end: None },
                is_mirrored,
                is_primary: false,
                is_in_transaction: false,
                cuts_remote: false,
                remote_bytes: 0,
                cuts_only_stranded: true,
                complete_ms: None,
            };
            assert_eq!(highest_offset(&plan, at_source), expected);
        }
    }
}
