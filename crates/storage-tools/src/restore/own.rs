//! Restores from a cluster's own backup, after it has lost records but not its metadata. That adds the group offsets and
//! the schemas that it lacks, and replaces none. Its leaders get the records from the store by themselves.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use milena_cli::commands::restore::Arguments;
use milena_cli::failure::{self, NotFound, usage};
use milena_client::admin::OffsetSpec;
use milena_client::{Admin, TopicPartition};
use milena_metadata::{SCHEMAS_TOPIC, may_span_step};
use milena_operations::enumerate;
use milena_remote::backup::{Backup, GroupKind, Loss};
use milena_types::LeaderEpoch;

use super::bucket::{Bucket, is_named};
use super::extent::Extent;
use super::plan::{Action, Plan, TopicPlan};
use super::schemas::Schemas;
use super::target::Target;
use super::{applications, offsets};

/// Whether `--source` names the cluster itself. A new cluster may have the id of an old one, which is then meant.
pub(crate) fn is_named_as_source(id: &str, bucket: &Bucket) -> bool {
    let is_shared = bucket.others.values().any(|other| other.cluster_id == id);
    id == "own" || id == bucket.own.incarnation.to_string() || (id == bucket.own.cluster_id && !is_shared)
}

/// Takes the backup of `--backup`, or else the last one before a loss, or else the newest. It takes no shutdown snapshot,
/// which may have the offsets of a consumer that has skipped records since the loss.
pub(crate) async fn plan(arguments: &Arguments, bucket: &Bucket, target: &Target<'_>) -> Result<Plan> {
    if arguments.rehearse || !arguments.set.is_empty() {
        return Err(usage!("--rehearse and --set need the backup of another cluster"));
    }
    let source = match arguments.backup.or(bucket.own.latest_loss().map(|loss| loss.backup)) {
        Some(number) => bucket.numbered(bucket.own.incarnation, number).await?,
        None => bucket.own.clone(),
    };
    let wanted = &arguments.topics;
    if let Some(name) = wanted.iter().find(|it| !source.topics.iter().any(|(name, topic)| is_named(name, topic, it))) {
        return Err(NotFound(format!("topic {name} is not in the backup")).into());
    }

    let mut plan = Plan { is_own: true, ..Plan::default() };
    let mut existing = offsets::Existing::default();
    // After a restore of this backup, a share group has gone on from the right offset.
    let may_lower = !bucket.is_restored(source.incarnation, &Loss::marker(source.number)).await?;
    for (name, topic) in &source.topics {
        if !wanted.is_empty() && !wanted.iter().any(|it| is_named(name, topic, it)) {
            continue;
        }

        let mut topic = TopicPlan { name: name.clone(), topic: topic.clone(), ..TopicPlan::default() };
        let examined = if topic.takes_schemas() {
            plan_schemas(&mut topic, &source, bucket, target).await.map(|schemas| plan.schemas = schemas)
        } else {
            plan_offsets(&mut topic, &mut existing, may_lower, target).await
        };
        examined.unwrap_or_else(|error| topic.fail(&error));
        if topic.action != Action::Skip || topic.error.is_some() {
            plan.topics.push(topic);
        }
    }
    Ok(Plan { source: Some(source), ..plan })
}

async fn plan_schemas(plan: &mut TopicPlan, source: &Backup, bucket: &Bucket, target: &Target<'_>) -> Result<Schemas> {
    let schemas = Schemas::missing(source, bucket, target, &mut plan.warnings).await?;
    if !schemas.is_empty() || !plan.warnings.is_empty() {
        plan.action = Action::Add;
    }
    Ok(schemas)
}

/// Leaves a topic only the offsets that its groups lack, and with `may_lower` those of share groups that are too high.
async fn plan_offsets(
    plan: &mut TopicPlan,
    existing: &mut offsets::Existing,
    may_lower: bool,
    target: &Target<'_>,
) -> Result<()> {
    // A topic that was deleted since has taken its offsets with it.
    if target.topics.get(&plan.name) != Some(&plan.topic.id) {
        return Ok(());
    }

    // A share group whose state has survived would skip the records that replace those which it has acknowledged.
    let mut survivors = Vec::new();
    let mut damaged = may_have_lost_records(plan, target.admin).await?;
    damaged.extend(date_back_share_groups(plan, target.admin).await?);
    for (kind, groups) in &mut plan.topic.groups {
        for (group, offsets) in &mut *groups {
            let known = existing.of(target.admin, *kind, group).await.with_context(|| format!("group {group}"))?;
            offsets.retain(|index, (offset, _)| {
                let Some(current) = known.get(&TopicPartition::new(&*plan.name, *index)) else { return true };
                let has_survived = may_lower && *kind == GroupKind::Share && current >= offset;
                // The lost records are the newest, so the group may have acknowledged them after the backup.
                if has_survived && damaged.contains(index) {
                    *offset = *current;
                }
                survivors.extend(has_survived.then(|| (group.clone(), *index, *offset)));
                has_survived
            });
        }
    }

    let epoch_ends = offsets::epoch_ends(plan, target.admin).await?;
    plan.rewind_groups_to(&epoch_ends);
    keep_lowered(plan, survivors);

    let groups = Vec::from_iter(plan.topic.group_offsets().map(|(_, id, _)| id));
    if groups.is_empty() {
        return Ok(());
    }

    let active = Vec::from_iter(groups.into_iter().filter(|id| target.active_groups.contains(*id)));
    ensure!(
        active.is_empty(),
        "stop the members of these groups, so that their offsets can be set: {}",
        enumerate(active)
    );
    plan.extents = extents(plan, target.admin).await?;
    plan.action = Action::Add;
    Ok(())
}

/// The partitions that may have lost records since the backup. A sole replica leaves no step in the leader epochs.
async fn may_have_lost_records(plan: &TopicPlan, admin: &Admin) -> Result<BTreeSet<i32>> {
    if !plan.topic.groups.contains_key(&GroupKind::Share) {
        return Ok(BTreeSet::new());
    }

    let described = admin.describe_topics(std::slice::from_ref(&plan.name)).await?;
    let partitions = described.into_iter().next().context("it cannot be described")?.1?.partitions;
    let damaged = partitions.iter().filter(|it| {
        let backed_up = plan.topic.offset_epochs.get(it.partition as usize).copied().unwrap_or_default();
        it.replicas.len() == 1 || may_span_step(LeaderEpoch(backed_up), LeaderEpoch(it.leader_epoch))
    });
    Ok(damaged.map(|it| it.partition).collect())
}

/// A backup that follows a loss closely has the new leader's epoch, but still the old leader's recovery point. The start
/// offsets are then from the old epoch too. Returns the partitions that lack records which that leader had committed.
async fn date_back_share_groups(plan: &mut TopicPlan, admin: &Admin) -> Result<BTreeSet<i32>> {
    let groups = Vec::from_iter(plan.topic.share_groups().map(|(id, _)| id.clone()));
    let mut damaged = BTreeSet::new();
    if groups.is_empty() {
        return Ok(damaged);
    }

    for (index, point) in plan.topic.recovery_points.clone() {
        let end = offsets::end_of_epoch(admin, &TopicPartition::new(&*plan.name, index), point.leader_epoch).await?;
        if end.is_none_or(|end| end >= point.high_watermark) {
            continue;
        }

        damaged.insert(index);
        for group in &groups {
            let mut epochs = plan.topic.offset_epochs_of(group).to_vec();
            if let Some(epoch) = epochs.get_mut(index as usize) {
                *epoch = point.leader_epoch.min(*epoch);
            }
            plan.topic.stale_offset_epochs.insert(group.clone(), epochs);
        }
    }
    Ok(damaged)
}

/// Drops those of the surviving start offsets that no rewind has lowered, and then the groups without an offset.
fn keep_lowered(plan: &mut TopicPlan, survivors: Vec<(String, i32, i64)>) {
    for (group, index, survived) in survivors {
        let shares = plan.topic.groups.get_mut(&GroupKind::Share);
        let Some(offsets) = shares.and_then(|groups| groups.get_mut(&group)) else { continue };
        if offsets[&index].0 < survived {
            plan.lowered_shares.insert((group, index));
        } else {
            offsets.remove(&index);
        }
    }

    for groups in plan.topic.groups.values_mut() {
        groups.retain(|_, offsets| !offsets.is_empty());
    }
}

/// The offsets that each partition has now.
async fn extents(plan: &TopicPlan, admin: &Admin) -> Result<Vec<Extent>> {
    let indexes = 0..plan.topic.log_start_offsets.len() as i32;
    let partitions = Vec::from_iter(indexes.map(|index| TopicPartition::new(&*plan.name, index)));
    let starts = offsets::list(admin, &partitions, OffsetSpec::Earliest).await?;
    let ends = offsets::list(admin, &partitions, OffsetSpec::Latest).await?;
    Ok(partitions.iter().map(|it| Extent { offsets: starts[it]..ends[it], ..Extent::default() }).collect())
}

/// Records failures in the plan. A run for all topics that has none ends the advice of `doctor`.
pub(crate) async fn execute(plan: &mut Plan, arguments: &Arguments, bucket: &Bucket, target: &Target<'_>) {
    for topic in plan.topics.iter_mut().filter(|topic| topic.error.is_none()) {
        let added = if topic.takes_schemas() {
            add_schemas(topic, &plan.schemas, target).await
        } else {
            offsets::restore(topic, target.admin).await
        };
        added.unwrap_or_else(|error| topic.fail(&error));
    }

    let failed_replays = applications::replay(plan, bucket, target.admin).await;
    plan.errors.extend(failed_replays.iter().map(failure::message));

    let is_complete =
        arguments.topics.is_empty() && plan.errors.is_empty() && plan.topics.iter().all(|topic| topic.error.is_none());
    if let Some(source) = plan.source.as_ref().filter(|_| is_complete)
        && let Err(error) = bucket.mark_restored(source.incarnation, &Loss::marker(source.number)).await
    {
        plan.errors.push(failure::message(&error.into()));
    }
}

async fn add_schemas(plan: &TopicPlan, schemas: &Schemas, target: &Target<'_>) -> Result<()> {
    if !target.topics.contains_key(SCHEMAS_TOPIC) {
        target.create(SCHEMAS_TOPIC, &plan.topic, &plan.topic.configs, 0, false).await?;
    }
    schemas.write(target.admin).await
}
