//! Restores from a cluster's own backup, after it has lost records but not its metadata. That adds the group offsets and
//! the schemas that it lacks, and replaces none. Its leaders get the records from the store by themselves.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use milena_cli::commands::restore::Arguments;
use milena_cli::failure::{self, NotFound, usage};
use milena_client::admin::OffsetSpec;
use milena_client::{Admin, TopicPartition, check};
use milena_metadata::SCHEMAS_TOPIC;
use milena_operations::enumerate;
use milena_protocol::messages::OffsetForLeaderEpochRequest;
use milena_protocol::messages::offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use milena_remote::backup::{Backup, Loss};

use super::bucket::{Bucket, is_named};
use super::extent::Extent;
use super::offsets;
use super::plan::{Action, Plan, TopicPlan};
use super::schemas::Schemas;
use super::target::Target;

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
    for (name, topic) in &source.topics {
        if !wanted.is_empty() && !wanted.iter().any(|it| is_named(name, topic, it)) {
            continue;
        }

        let mut topic = TopicPlan { name: name.clone(), topic: topic.clone(), ..TopicPlan::default() };
        let examined = if topic.takes_schemas() {
            plan_schemas(&mut topic, &source, bucket, target).await.map(|schemas| plan.schemas = schemas)
        } else {
            plan_offsets(&mut topic, &mut existing, target).await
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

/// Leaves a topic only the offsets that its groups lack.
async fn plan_offsets(plan: &mut TopicPlan, existing: &mut offsets::Existing, target: &Target<'_>) -> Result<()> {
    // A topic that was deleted since has taken its offsets with it.
    if target.topics.get(&plan.name) != Some(&plan.topic.id) {
        return Ok(());
    }

    for (kind, groups) in &mut plan.topic.groups {
        for (group, offsets) in &mut *groups {
            let known = existing.of(target.admin, *kind, group).await.with_context(|| format!("group {group}"))?;
            offsets.retain(|index, _| !known.contains(&TopicPartition::new(&*plan.name, *index)));
        }
        groups.retain(|_, offsets| !offsets.is_empty());
    }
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
    let mut epoch_ends = BTreeMap::new();
    for (index, epoch) in plan.offset_epochs() {
        let partition = TopicPartition::new(&*plan.name, index);
        let end = end_of_epoch(target.admin, &partition, epoch).await.context(partition)?;
        epoch_ends.extend(end.map(|end| ((index, epoch), end)));
    }
    plan.rewind_groups_to(&epoch_ends);
    plan.action = Action::Add;
    Ok(())
}

/// The offsets that each partition has now.
async fn extents(plan: &TopicPlan, admin: &Admin) -> Result<Vec<Extent>> {
    let indexes = 0..plan.topic.log_start_offsets.len() as i32;
    let partitions = Vec::from_iter(indexes.map(|index| TopicPartition::new(&*plan.name, index)));
    let starts = list(admin, &partitions, OffsetSpec::Earliest).await?;
    let ends = list(admin, &partitions, OffsetSpec::Latest).await?;
    Ok(partitions.iter().map(|it| Extent { offsets: starts[it]..ends[it], ..Extent::default() }).collect())
}

async fn list(admin: &Admin, partitions: &[TopicPartition], spec: OffsetSpec) -> Result<BTreeMap<TopicPartition, i64>> {
    let mut offsets = BTreeMap::new();
    for (partition, listed) in admin.list_offsets(partitions.iter().map(|it| (it.clone(), spec)).collect()).await {
        match listed {
            Ok(listed) => offsets.insert(partition, listed.offset.unwrap_or(0)),
            Err(error) => bail!("{partition} is unavailable; `milena doctor` shows the cause: {error}"),
        };
    }
    Ok(offsets)
}

/// Where the records end that were written up to a leader epoch, if the leader knows it.
async fn end_of_epoch(admin: &Admin, at: &TopicPartition, leader_epoch: i32) -> Result<Option<i64>> {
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

    let is_complete = arguments.topics.is_empty() && plan.topics.iter().all(|topic| topic.error.is_none());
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
