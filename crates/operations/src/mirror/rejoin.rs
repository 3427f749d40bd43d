//! Turns existing topics into copies of the source's, and keeps the records that both have.

mod groups;
mod history;
mod search;
mod spanning;
mod topic;

use std::ops::Range;

use futures_util::{StreamExt, TryStreamExt, stream};
use milena_client::{Admin, TopicPartition};
use milena_protocol::extended::incremental_alter_configs_request::{MirrorChange, MirrorSetting, TopicChange};

pub use self::groups::GroupPlan;
pub use self::history::History;
pub use self::search::{Cut, Restart};
use self::topic::Rejoined;
use super::change::send;
use super::logs::{TopicLogs, check_source};
use super::reader::CONCURRENT_PARTITIONS;
use super::selection::local_topics;
use super::{MirrorError, Report, State, Wait, freeze, key};
use crate::abbreviate;

/// The effects of a rejoin.
#[derive(Debug, Clone, Default)]
pub struct Plan {
    /// Without the partitions that the mirror copies already.
    pub partitions: Vec<PartitionPlan>,
    /// The groups that are affected.
    pub groups: Vec<GroupPlan>,
    /// Why the plan cannot be executed, with the remedies.
    pub obstacles: Vec<String>,
    /// Whether the mirror was promoted, and will copy new topics and ACLs again.
    pub resumes_mirror: bool,
    /// Whether the source was emptied, and its ACLs and group configs will replace their copies.
    pub trusts_emptied_source: bool,
    /// Whether the mirror is paused, and so copies nothing after the rejoin.
    pub is_paused: bool,
    /// The topics that adopt a shorter retention with [`History::Delete`], each with that config.
    pub shortened: Vec<String>,
    /// The topics that still take writes, so that their cuts are provisional.
    writable: Vec<String>,
    changes: Vec<TopicChange<'static>>,
}

/// The effect on one partition.
#[derive(Debug, Clone)]
pub struct PartitionPlan {
    /// The partition.
    pub partition: TopicPartition,
    /// Its offsets here.
    pub local: Range<i64>,
    /// Its offsets at the source.
    pub source: Range<i64>,
    /// Where copying continues.
    pub cut: Cut,
    /// The offsets from the common end on that both clusters have. A transaction among them is committed only here.
    pub shared: Range<i64>,
    /// The offsets before the cut that only this cluster has, and that its retention would keep.
    pub history: Range<i64>,
    /// Whether a mirror has written it last.
    is_mirrored: bool,
    /// Whether a local coordinator has a transaction open in it.
    is_in_transaction: bool,
}

impl PartitionPlan {
    /// The offsets that move to `*.cut` files.
    pub fn given_up(&self) -> i64 {
        (self.local.end - self.cut.offset().max(self.local.start)).max(0)
    }

    /// The offsets that stay although they may be stranded.
    pub fn doubted(&self) -> Range<i64> {
        self.cut.common_end..self.cut.kept_end.unwrap_or(self.cut.common_end)
    }

    /// The offsets that are copied from the source.
    pub fn to_copy(&self) -> i64 {
        (self.source.end - self.cut.offset().max(self.source.start)).max(0)
    }
}

/// Compares the local topics that match with the source's. Changes nothing.
pub async fn plan(
    target: &Admin,
    source: &Admin,
    name: &str,
    patterns: &[String],
    history: History,
) -> Result<Plan, MirrorError> {
    let report = Report::read(target).await?;
    let mirror = report.mirror(name)?;
    check_source(source, mirror).await?;
    let cluster_id = target.describe_cluster().await?.id;
    let mut names: Vec<String> = local_topics(target, patterns).await?.into_iter().map(|topic| topic.name).collect();
    names.retain(|name| patterns.contains(name) || mirror.settings.topics.matches(name));
    let source_topics = TopicLogs::read(source, &names).await.map_err(MirrorError::Source)?;
    // A pattern may also match topics that only this cluster has.
    names.retain(|name| patterns.contains(name) || source_topics.contains_key(name));
    if names.is_empty() {
        return Err(MirrorError::NotFound(format!(
            "no topic that matches is in both clusters and selected by mirror {name}"
        )));
    }
    let mut plan = Plan { is_paused: mirror.settings.is_paused, ..Plan::default() };
    for (name, local) in &TopicLogs::read(target, &names).await? {
        let Some(remote) = source_topics.get(name) else {
            plan.obstacles.push(format!("the source has no topic {name}"));
            continue;
        };
        let topic =
            Rejoined { target, source, report: &report, mirror, cluster_id: &cluster_id, local, remote, history };
        if let Some(obstacle) = topic.obstacle() {
            plan.obstacles.push(format!("topic {name} {obstacle}"));
            continue;
        }
        let plans = stream::iter(0..local.ranges.len()).map(|index| topic.plan(index));
        let plans: Vec<Option<PartitionPlan>> = plans.buffered(CONCURRENT_PARTITIONS).try_collect().await?;
        let partitions = Vec::from_iter(plans.into_iter().flatten());
        plan.changes.extend(topic.change(&partitions));
        if history == History::Delete {
            plan.shortened.extend(topic.stricter_config().map(|config| format!("{name} ({config})")));
        }
        if !partitions.is_empty() {
            plan.obstacles.extend(topic.policy_obstacle(&partitions));
            plan.obstacles.extend(topic.history_obstacle(&partitions));
            plan.obstacles.extend(topic.remote_obstacle(&partitions).await?);
            plan.writable.extend(matches!(topic.state(), None | Some(State::Promoted)).then(|| name.clone()));
            plan.partitions.extend(partitions);
        }
    }
    plan.resumes_mirror = mirror.settings.is_promoted && !plan.partitions.is_empty();
    plan.trusts_emptied_source = mirror.settings.is_source_emptied;
    plan.groups = groups::plan(target, source, &mirror.settings, &plan.partitions).await?;
    let active = plan.groups.iter().filter(|group| group.has_members);
    plan.obstacles
        .extend(active.map(|it| format!("group {} has members here, and must go back; stop them", it.group.id)));
    Ok(plan)
}

/// Freezes the topics, plans again, lowers the group offsets and stores the cuts. Returns the plan that it has executed.
/// After a failure, topics may stay frozen.
pub async fn execute(
    target: &Admin,
    source: &Admin,
    name: &str,
    patterns: &[String],
    history: History,
    wait: &mut Wait,
) -> Result<Plan, MirrorError> {
    wait.restart();
    loop {
        let plan = Box::pin(plan(target, source, name, patterns, history)).await?;
        MirrorError::check(&plan.obstacles)?;
        if !plan.writable.is_empty() {
            freeze::execute(target, &plan.writable, false, wait).await?;
            continue;
        }
        wait.outcome = "the rejoin is unfinished; run the command again";
        // Such a transaction could still commit group offsets.
        let open = abbreviate(plan.partitions.iter().filter(|it| it.is_in_transaction).map(|it| &it.partition));
        let pending = if open.is_empty() {
            match store(target, name, &plan).await {
                Ok(offset) => return wait.applied(target, offset).await.map(|_| plan),
                Err(error) if error.is_stale() => error.to_string(),
                Err(error) => return Err(error),
            }
        } else {
            format!("a transaction of this cluster is open in {open}; see `milena txn list`")
        };
        wait.pause(vec![pending]).await?;
    }
}

async fn store(target: &Admin, name: &str, plan: &Plan) -> Result<i64, MirrorError> {
    if plan.changes.is_empty() && !plan.trusts_emptied_source {
        return Ok(0);
    }
    // The halt also ends if no topic needs a rejoin, as after the source has only hidden them for a while.
    let ended = plan.trusts_emptied_source.then(|| MirrorSetting { name: key::SOURCE_EMPTIED.into(), value: None });
    let settings = Vec::from_iter(ended);
    let change = MirrorChange { name: name.into(), settings, topics: plan.changes.clone(), ..Default::default() };
    send(target, change.clone(), true).await?;
    // The offsets go first, because a second run finds nothing to do for a topic that has its cuts.
    for group in &plan.groups {
        group.execute(target).await?;
    }
    send(target, change, false).await
}
