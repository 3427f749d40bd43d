//! Turns existing topics into copies of the source's, and keeps the records that both have.

mod groups;
mod history;
mod search;
mod space;
mod spanning;
mod tombstones;
mod topic;

use std::collections::BTreeSet;
use std::ops::Range;

use futures_util::{StreamExt, TryStreamExt, stream};
use milena_client::admin::OffsetSpec;
use milena_client::{Admin, TopicPartition};
use milena_config::mirror::{Checkpoint, NoticeKind};
use milena_protocol::messages::incremental_alter_configs_request::{
    CopiedConfig, MirrorChange, MirrorSetting, TopicChange,
};

pub use self::groups::GroupPlan;
pub use self::history::History;
pub use self::search::{Cut, Restart};
use self::topic::Rejoined;
use super::change::send;
use super::logs::{RETENTION_BYTES, RETENTION_MS, TopicLogs, check_source, offsets};
use super::reader::CONCURRENT_PARTITIONS;
use super::selection::local_topics;
use super::{MirrorError, MirrorReport, Report, State, Wait, freeze, key};
use crate::abbreviate;
use crate::streams::is_changelog;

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
    /// The groups that are known to lose configs which were set here.
    pub reset_groups: Vec<String>,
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
    /// The gap of this cluster's forced promotion, which has no records.
    unused: Range<i64>,
    /// Whether remote segments have some of the offsets that are given up.
    pub cuts_remote: bool,
    /// The size of those segments, which the leader downloads.
    pub remote_bytes: u64,
    /// Whether all offsets that are given up are stranded.
    cuts_only_stranded: bool,
    /// For a compacted log that stays: when it last had all of the source's records.
    complete_ms: Option<i64>,
    /// Whether a mirror has written it last.
    is_mirrored: bool,
    /// Whether it was promoted here, and the source has not taken over since.
    pub(super) is_primary: bool,
    /// Whether a local coordinator has a transaction open in it.
    is_in_transaction: bool,
}

impl PartitionPlan {
    /// The offsets that move to `*.cut` files.
    fn truncated(&self) -> Range<i64> {
        self.cut.offset().max(self.local.start)..self.local.end
    }

    /// How many of them may have records.
    pub fn given_up(&self) -> i64 {
        let Range { start, end } = self.truncated();
        (end - start).max(0) - (end.min(self.unused.end) - start.max(self.unused.start)).max(0)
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

impl Plan {
    /// The changelogs of Kafka Streams that lose records. Its state directories at this site still have those.
    pub fn cut_changelogs(&self) -> BTreeSet<&str> {
        let cut = self.partitions.iter().filter(|plan| plan.given_up() > 0).map(|plan| &*plan.partition.topic);
        cut.filter(|name| is_changelog(name)).collect()
    }

    /// A sentence for each group that must go back, and has members.
    pub fn active_groups(&self) -> Vec<String> {
        let active = self.groups.iter().filter(|group| group.has_members);
        active.map(|it| format!("group {} has members here, and must go back; stop them", it.group.id)).collect()
    }

    async fn add_topic(&mut self, topic: &Rejoined<'_>) -> Result<(), MirrorError> {
        let name = &topic.local.description.name;
        if let Some(obstacle) = topic.obstacle() {
            self.obstacles.push(format!("topic {name} {obstacle}"));
            return Ok(());
        }

        let plans = stream::iter(0..topic.local.ranges.len()).map(|index| topic.plan(index));
        let plans: Vec<Option<PartitionPlan>> = plans.buffered(CONCURRENT_PARTITIONS).try_collect().await?;
        let mut partitions = Vec::from_iter(plans.into_iter().flatten());
        topic.find_remote_cuts(&mut partitions).await?;
        self.changes.extend(topic.change(&partitions));
        if topic.history == History::Delete {
            self.shortened.extend(topic.stricter_config().map(|config| format!("{name} ({config})")));
        }

        if !partitions.is_empty() {
            self.obstacles.extend(topic.policy_obstacle(&partitions));
            self.obstacles.extend(topic.history_obstacle(&partitions));
            self.obstacles.extend(topic.remote_obstacle(&partitions));
            self.writable.extend(matches!(topic.state(), None | Some(State::Promoted)).then(|| name.clone()));
            self.partitions.extend(partitions);
        }
        Ok(())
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
    Request::new(target, source, patterns, history).plan(name).await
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
    Request::new(target, source, patterns, history).execute(name, wait).await
}

/// What to rejoin, and how.
pub(super) struct Request<'a> {
    target: &'a Admin,
    source: &'a Admin,
    patterns: &'a [String],
    history: History,
    /// The topics that follow the source's log start and retention, whatever `history` is.
    pub purged: &'a [String],
    /// Whether the members of a group are no obstacle, because the execution waits until they have left.
    pub awaits_members: bool,
}

impl<'a> Request<'a> {
    pub(super) fn new(target: &'a Admin, source: &'a Admin, patterns: &'a [String], history: History) -> Self {
        Self { target, source, patterns, history, purged: &[], awaits_members: false }
    }

    async fn plan(&self, name: &str) -> Result<Plan, MirrorError> {
        let report = Report::read(self.target).await?;
        let mirror = report.mirror(name)?;
        check_source(self.source, mirror).await?;
        Box::pin(self.plan_with(&report, mirror)).await
    }

    /// The mirror need not exist yet.
    pub(super) async fn plan_with(&self, report: &Report, mirror: &MirrorReport) -> Result<Plan, MirrorError> {
        let &Self { target, source, patterns, .. } = self;
        let cluster_id = &target.describe_cluster().await?.id;
        let mut names = Vec::from_iter(local_topics(target, patterns).await?.into_iter().map(|topic| topic.name));
        names.retain(|name| patterns.contains(name) || mirror.settings.topics.matches(name));
        let source_topics = TopicLogs::read(source, &names).await.map_err(MirrorError::Source)?;
        // A pattern may also match topics that only this cluster has.
        names.retain(|name| patterns.contains(name) || source_topics.contains_key(name));
        if names.is_empty() {
            let name = &mirror.settings.name;
            let message = format!("no topic that matches is in both clusters and selected by mirror {name}");
            return Err(MirrorError::NotFound(message));
        }

        let mut plan = Plan { is_paused: mirror.settings.is_paused, ..Plan::default() };
        for (name, local) in &TopicLogs::read(target, &names).await? {
            let Some(remote) = source_topics.get(name) else {
                plan.obstacles.push(format!("the source has no topic {name}"));
                continue;
            };
            let history = if self.purged.contains(name) { History::Delete } else { self.history };
            plan.add_topic(&Rejoined { target, source, report, mirror, cluster_id, local, remote, history }).await?;
        }

        plan.obstacles.extend(space::obstacles(target, &plan.partitions).await);
        plan.resumes_mirror = mirror.settings.is_promoted && !plan.partitions.is_empty();
        plan.trusts_emptied_source = mirror.settings.is_source_emptied;
        if plan.trusts_emptied_source || plan.partitions.iter().any(|partition| !partition.is_mirrored) {
            let kept = mirror.notices().iter().filter(|it| it.known_kind() == Some(NoticeKind::GroupConfigKept));
            // The notice that counts further groups has no resource.
            plan.reset_groups =
                kept.map(|it| if it.resource.is_empty() { &it.detail } else { &it.resource }).cloned().collect();
        }
        plan.groups = groups::plan(target, source, &mirror.settings, &plan.partitions).await?;
        if !self.awaits_members {
            plan.obstacles.extend(plan.active_groups());
        }
        Ok(plan)
    }

    pub(super) async fn execute(&self, name: &str, wait: &mut Wait) -> Result<Plan, MirrorError> {
        let target = self.target;
        wait.restart();
        loop {
            let plan = self.plan(name).await?;
            MirrorError::check(&plan.obstacles)?;
            let mut pending = plan.active_groups();
            if pending.is_empty() && !plan.writable.is_empty() {
                freeze::execute(target, &plan.writable, false, wait).await?;
                continue;
            }

            wait.outcome = "the rejoin is unfinished; run the command again";
            // Such a transaction could still commit group offsets.
            let open = abbreviate(plan.partitions.iter().filter(|it| it.is_in_transaction).map(|it| &it.partition));
            if !open.is_empty() {
                pending.push(format!("a transaction of this cluster is open in {open}; see `milena txn list`"));
            }
            if pending.is_empty() {
                match store(target, name, &plan).await {
                    Ok(offset) => return await_cuts(target, &plan, offset, wait).await.map(|()| plan),
                    Err(error) if error.is_stale() => pending.push(error.to_string()),
                    Err(error) => return Err(error),
                }
            }
            wait.pause(pending).await?;
        }
    }
}

async fn store(target: &Admin, name: &str, plan: &Plan) -> Result<i64, MirrorError> {
    if plan.changes.is_empty() && !plan.trusts_emptied_source {
        return Ok(0);
    }

    // The halt also ends if no topic needs a rejoin, as after the source has only hidden them for a while.
    let ended = plan.trusts_emptied_source.then(|| MirrorSetting { name: key::SOURCE_EMPTIED.into(), value: None });
    let settings = Vec::from_iter(ended);
    let mut change = MirrorChange { name: name.into(), settings, topics: plan.changes.clone(), ..Default::default() };
    match send(target, change.clone(), true).await {
        Err(error) if error.is_stale() => return Err(error),
        // The controller may be too old for checkpoints, its batch too small, or a policy against the longer retention.
        Err(_) if plan.changes.iter().flat_map(|topic| &topic.configs).any(is_optional) => {
            for topic in &mut change.topics {
                topic.configs.retain(|config| !is_optional(config));
            }
            send(target, change.clone(), true).await?
        }
        validated => validated?,
    };

    // The offsets go first, because a second run finds nothing to do for a topic that has its cuts.
    for group in &plan.groups {
        group.execute(target).await?;
    }
    send(target, change, false).await
}

/// Whether a rejoin can do without this config.
fn is_optional(config: &CopiedConfig<'_>) -> bool {
    Checkpoint::partition_of(&config.name).is_some() || [RETENTION_MS, RETENTION_BYTES].contains(&&*config.name)
}

/// Waits until the brokers have the metadata up to `offset`, and the remote segments are cut. Only then do their partitions
/// have leaders.
async fn await_cuts(target: &Admin, plan: &Plan, offset: i64, wait: &mut Wait) -> Result<(), MirrorError> {
    wait.outcome = if plan.cut_changelogs().is_empty() {
        "the rejoin is stored, and the brokers will finish it"
    } else {
        "the rejoin is stored, and cuts changelogs; delete the state directories of Kafka Streams at this site"
    };
    wait.applied(target, offset).await?;

    let remote = Vec::from_iter(plan.partitions.iter().filter(|it| it.cuts_remote).map(|it| it.partition.clone()));
    while !remote.is_empty()
        && let Err(error) = offsets(target, &remote, OffsetSpec::Latest).await
    {
        wait.pause(vec![format!("the leaders save the remote records; see `milena doctor`: {error}")]).await?;
    }
    Ok(())
}
