//! Takes back the topics that this cluster has, and another has claimed. Their records and offsets stay as they are.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use milena_cli::commands::restore::Arguments;
use milena_cli::output::Output;
use milena_client::TopicPartition;
use milena_client::admin::AclPermission;
use milena_log::counted;
use milena_operations::{enumerate, tiers};
use milena_remote::backup::TopicBackup;
use milena_remote::ownership::Claim;

use super::bucket::{Bucket, is_named};
use super::execute::claim;
use super::plan::{Action, Plan, TopicPlan};
use super::rights::{Rights, acls_of, applies_to_topic, named_topic};
use super::settings::ACLS;
use super::target::Target;

/// `None` unless the arguments choose such a topic.
pub(crate) async fn plan(arguments: &Arguments, bucket: &Bucket, target: &Target<'_>) -> Result<Option<Plan>> {
    let lost = target.topics.iter().filter_map(|(name, &id)| {
        let claim = Claim::clone(bucket.claims.get(&id).filter(|claim| claim.owner != target.incarnation)?);
        let topic = TopicBackup { id, is_tiered: true, ..TopicBackup::default() };
        let is_chosen = (arguments.topics.is_empty() || arguments.topics.iter().any(|it| is_named(name, &topic, it)))
            && arguments.source.as_ref().is_none_or(|id| *id == claim.cluster_id || *id == claim.owner.to_string());
        let plan = TopicPlan { name: name.clone(), topic, claim, source: target.incarnation, ..TopicPlan::default() };
        is_chosen.then_some(TopicPlan { action: Action::Reclaim, ..plan })
    });
    let mut plan = Plan { topics: lost.collect(), ..Plan::default() };
    if plan.topics.is_empty() || arguments.rehearse {
        return Ok(None);
    }
    let stored = bucket.stored_topics().await?;
    for topic in &mut plan.topics {
        topic.add_partitions(stored.get(&topic.topic.id).map_or(0, |(_, highest)| *highest));
        examine(topic, bucket, target).await.unwrap_or_else(|error| topic.fail(&error));
    }

    // The other cluster has served the clients, so rights may have been revoked there.
    let latest = bucket.successors(target.incarnation, ACLS).await?;
    let rights = Rights { existing: &acls_of(&bucket.own), restored: &BTreeSet::new(), latest: &latest };
    plan.warnings.extend(rights.warnings(|_| true));

    // After a restore with `--topic`, it had only the ACLs of its topics.
    for owner in bucket.others.values().filter(|it| latest.iter().all(|known| known.incarnation != it.incarnation)) {
        let topics = Vec::from_iter(plan.topics.iter().filter(|topic| topic.claim.owner == owner.incarnation));
        let warnings = Rights { latest: &[owner], ..rights }.warnings(|acl| match acl.permission {
            AclPermission::DENY => topics.iter().any(|topic| applies_to_topic(acl, &topic.name)),
            _ => topics.iter().any(|topic| named_topic(acl) == Some(&topic.name)),
        });
        plan.warnings.extend(warnings);
    }

    if !arguments.force {
        let refusal = "another cluster owns these topics; stop it, and pass --force to take them back";
        plan.refusals.insert(refusal.to_owned());
    }
    Ok(Some(plan))
}

pub(crate) async fn execute(plan: &mut Plan, bucket: &Bucket, output: Output) {
    for topic in plan.topics.iter_mut().filter(|topic| topic.error.is_none()) {
        match claim(topic, bucket, true).await {
            Ok(()) => output.note(&format!("topic {} taken back", topic.name)),
            Err(error) => topic.fail(&error),
        }
    }
}

/// Finds the segments that the other cluster has added and deleted.
async fn examine(plan: &mut TopicPlan, bucket: &Bucket, target: &Target<'_>) -> Result<()> {
    let described = target.admin.describe_topics(std::slice::from_ref(&plan.name)).await?;
    let partitions = described.into_iter().next().context("it cannot be described")?.1?.partitions;
    let starts = &mut plan.topic.log_start_offsets;
    starts.resize(starts.len().max(partitions.len()), 0);
    let mut abandoned = plan.claim.abandoned.clone();
    for (index, extent) in (0..).zip(plan.read_extents(bucket, i32::MAX).await?) {
        let own_epoch = partitions.iter().find(|it| it.partition == index).map(|it| it.leader_epoch);
        abandoned.extend(extent.segments_after(own_epoch.unwrap_or(-1)));
        plan.claim.unreadable.extend(extent.unreadable.iter().map(|it| it.id));
        if own_epoch.is_none() {
            continue;
        }
        let partition = TopicPartition::new(&*plan.name, index);
        let own = tiers::segments(target.admin, &partition).await.context(partition)?.unwrap_or_default().segments;
        for segment in &own {
            abandoned.remove(&segment.id);
            plan.claim.unreadable.remove(&segment.id);
        }
        // The other cluster may have started after segments that it could not read.
        if let Some((offsets, first)) = plan.claim.offsets.get_mut(index as usize).zip(own.first())
            && first.last_offset < offsets.start
        {
            offsets.start = first.start_offset;
        }
        let missing = own.iter().filter(|segment| !extent.epochs.contains_key(&segment.id));
        let missing = enumerate(missing.map(|it| format!("{} to {}", it.start_offset, it.last_offset)));
        if !missing.is_empty() {
            plan.warnings.push(format!("partition {index} has lost the remote segments with offsets {missing}"));
        }
    }
    if let count @ 1.. = abandoned.difference(&plan.claim.abandoned).count() {
        let segments = counted(count as u64, "segment", "segments");
        plan.warnings.push(format!("the other cluster has added {segments}, whose records are discarded"));
    }
    plan.claim.abandoned = abandoned;
    Ok(())
}
