//! Decides what a restore does with each topic. It changes nothing.

mod action;
mod choice;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;

use anyhow::{Result, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use milena_cli::commands::restore::Arguments;
use milena_cli::failure;
use milena_cli::output::{Progress, warn};
use milena_log::counted;
use milena_metadata::{ConfigMap, SCHEMAS_TOPIC};
use milena_operations::enumerate;
use milena_protocol::Uuid;
use milena_remote::backup::shutdown::Decisions;
use milena_remote::backup::{Backup, GroupOffsets, PRODUCER_ID_STEP, TopicBackup};
use milena_remote::history::History;
use milena_remote::ownership::{Claim, RESTORED_EPOCH_MARGIN};
use milena_remote::segment::TopicIdPartition;

use super::applications::Replay;
use super::bucket::{Bucket, LastCommits};
use super::configs::{self, REMOTE_STORAGE_ENABLE};
use super::extent::{self, Extent};
use super::schemas::Schemas;
use super::settings::Missing;
use super::tail;
use super::target::Target;

const MIN_ISR: &str = "min.insync.replicas";
/// The partitions that are examined at a time.
const CONCURRENCY: usize = 8;
/// Limit on the partitions that keys can add to a topic.
const MAX_PARTITIONS: usize = 10_000;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Action {
    /// Claim and create a tiered topic.
    Restore,
    /// Complete the restore of a topic that exists.
    Resume,
    /// Take back the claim to a topic that this cluster has.
    Reclaim,
    /// Add the offsets or the schemas that a topic of this cluster has lost.
    Add,
    /// Create a topic that was not tiered.
    CreateEmpty,
    /// Leave a topic that was not tiered, and exists with other settings.
    Keep,
    /// An earlier run has done it, or a topic that was not tiered exists with the same settings.
    #[default]
    Skip,
}

#[derive(Default)]
pub(crate) struct TopicPlan {
    pub name: String,
    /// As it will be created.
    pub topic: TopicBackup,
    /// The incarnation whose backup has it, or zero.
    pub source: Uuid,
    pub action: Action,
    /// The content of this run's claims, with the number of the last one in the store.
    pub claim: Claim,
    /// By partition.
    pub extents: Vec<Extent>,
    pub next_producer_id: i64,
    /// The share groups and partitions whose start offsets replace those that the cluster has.
    pub lowered_shares: BTreeSet<(String, i32)>,
    pub warnings: Vec<String>,
    pub error: Option<String>,
}

impl TopicPlan {
    /// Whether this run restores its records.
    pub(crate) fn is_restoring(&self) -> bool {
        self.error.is_none() && matches!(self.action, Action::Restore | Action::Resume)
    }

    /// Whether it is the registry's topic, and gets its records from the backup.
    pub(crate) fn takes_schemas(&self) -> bool {
        self.name == SCHEMAS_TOPIC && self.error.is_none() && !self.topic.is_tiered
    }

    pub(crate) fn partition(&self, partition: i32) -> TopicIdPartition {
        TopicIdPartition { topic_id: self.topic.id, partition, topic: (*self.name).into() }
    }

    /// The committed offsets that each partition had at the backup and will lack.
    pub(crate) fn known_losses(&self) -> impl Iterator<Item = (i32, Range<i64>)> {
        (0..).zip(&self.extents).filter_map(|(index, extent)| {
            let lost = extent.offsets.end..self.topic.recovery_points.get(&index)?.high_watermark;
            (!lost.is_empty()).then_some((index, lost))
        })
    }

    pub(crate) async fn read_extents(&self, bucket: &Bucket, max_epoch: i32) -> io::Result<Vec<Extent>> {
        let all = History::default();
        let extents = (0..).zip(&self.topic.log_start_offsets).map(|(partition, log_start)| {
            let partition = self.partition(partition);
            Extent::read(&bucket.store, partition, *log_start, &self.claim.abandoned, max_epoch, &all, bucket.patience)
        });
        stream::iter(extents).buffered(CONCURRENCY).try_collect().await
    }

    /// Adds the partitions up to the highest that has objects.
    pub(crate) fn add_partitions(&mut self, highest: i32) {
        let starts = &mut self.topic.log_start_offsets;
        starts.resize((highest.unsigned_abs() as usize + 1).min(MAX_PARTITIONS).max(starts.len()), 0);
    }

    /// Each partition with each leader epoch in which one of its groups' offsets was read.
    pub(crate) fn offset_epochs(&self) -> BTreeSet<(i32, i32)> {
        let epochs = self.topic.group_offsets().flat_map(|(_, group, offsets)| {
            (0..)
                .zip(self.topic.offset_epochs_of(group).iter().copied())
                .filter(|(index, _)| offsets.contains_key(index))
        });
        epochs.collect()
    }

    /// Lowers each offset to the end of [its epoch](Self::offset_epochs), so that no group skips the records that have
    /// replaced lost ones.
    pub(crate) fn rewind_groups_to(&mut self, epoch_ends: &BTreeMap<(i32, i32), i64>) {
        let mut groups = std::mem::take(&mut self.topic.groups);
        let mut rewound = BTreeMap::<_, Vec<_>>::new();
        for (group, offsets) in groups.values_mut().flatten() {
            for (index, &epoch) in (0..).zip(self.topic.offset_epochs_of(group)) {
                let Some(((offset, _), &end)) = offsets.get_mut(&index).zip(epoch_ends.get(&(index, epoch))) else {
                    continue;
                };
                if *offset > end {
                    *offset = end;
                    rewound.entry((index, end)).or_default().push(group.clone());
                }
            }
        }
        self.topic.groups = groups;

        for ((index, end), groups) in rewound {
            let groups = enumerate(groups);
            self.warnings.push(format!("partition {index} has lost records that these groups had read, so they resume at offset {end}: {groups}"));
        }
    }

    fn warn_of_groups_ahead(&mut self) {
        let is_ahead = |offsets: &GroupOffsets| {
            (0..)
                .zip(&self.extents)
                .any(|(index, it)| offsets.get(&index).is_some_and(|(offset, _)| *offset > it.offsets.end))
        };
        let ahead =
            enumerate(self.topic.group_offsets().filter(|(.., offsets)| is_ahead(offsets)).map(|(_, id, _)| id));
        if !ahead.is_empty() {
            self.warnings
                .push(format!("these groups had read uncopied records, and resume at the restored end: {ahead}"));
        }
    }

    /// Adds a warning after the plan was printed.
    pub(crate) fn warn(&mut self, warning: String) {
        warn(&format!("topic {}: {warning}", self.name));
        self.warnings.push(warning);
    }

    pub(crate) fn fail(&mut self, error: &anyhow::Error) {
        self.error.get_or_insert_with(|| failure::message(error));
    }
}

#[derive(Default)]
pub(crate) struct Plan {
    pub source: Option<Backup>,
    pub is_rehearsal: bool,
    /// Whether the source is a backup of the cluster itself.
    pub is_own: bool,
    /// Whether it is for all topics, and no earlier run has completed them.
    pub is_unfinished: bool,
    pub is_executed: bool,
    pub skips_unreadable: bool,
    pub topics: Vec<TopicPlan>,
    /// The configs of `--set`, which may differ from those of an interrupted run.
    pub overrides: Vec<(String, String)>,
    /// The number of offsets in the tails.
    pub relayed_offsets: u64,
    pub decisions: Decisions,
    pub settings: Missing,
    pub schemas: Schemas,
    pub replays: Vec<Replay>,
    /// A line for each kind of state that the source had and no backup carries.
    pub left_behind: Vec<String>,
    /// The topics with objects that are in no backup and were not chosen.
    pub unlisted: Vec<String>,
    pub warnings: Vec<String>,
    /// The reasons not to execute any of it.
    pub refusals: BTreeSet<String>,
    /// The failures that concern no single topic.
    pub errors: Vec<String>,
}

impl Plan {
    /// Whether it neither changes a topic nor fails to.
    pub(crate) fn is_idle(&self) -> bool {
        self.topics.iter().all(|topic| matches!(topic.action, Action::Skip | Action::Keep) && topic.error.is_none())
    }

    /// Such a plan does nothing else.
    pub(crate) fn reclaims(&self) -> bool {
        self.topics.iter().any(|topic| topic.action == Action::Reclaim)
    }
}

pub(crate) struct Planner<'a> {
    pub arguments: &'a Arguments,
    pub overrides: &'a [(String, String)],
    pub bucket: &'a Bucket,
    pub source: Option<&'a Backup>,
    pub target: &'a Target<'a>,
}

impl Planner<'_> {
    pub(crate) async fn plan(&self, last_commits: LastCommits) -> Result<Plan> {
        let mut plan = self.choose_topics().await?;
        plan.decisions = last_commits.decisions;
        plan.warnings.extend(last_commits.warnings);

        if let Some(source) = self.source.filter(|_| self.arguments.topics.is_empty()) {
            plan.settings = Missing::all(source, self.bucket, self.target).await?;
        }
        let partitions: usize = plan.topics.iter().map(|it| it.topic.log_start_offsets.len()).sum();
        let mut progress = Progress::new(partitions as u64, "partitions examined");
        for topic in &mut plan.topics {
            self.examine(topic, plan.settings.were_restored).await.unwrap_or_else(|error| topic.fail(&error));
            progress.add(topic.topic.log_start_offsets.len() as u64);
        }
        progress.end();
        tail::find(&mut plan, self.bucket).await?;
        for topic in plan.topics.iter_mut().filter(|topic| topic.error.is_none()) {
            if let Err(error) = self.complete(topic).await {
                topic.fail(&error);
            } else if topic.action == Action::Restore && !self.arguments.force && !plan.is_rehearsal {
                let owner = self.bucket.claims.get(&topic.topic.id).map_or(topic.source, |claim| claim.owner);
                plan.refusals.extend(self.bucket.refusal(owner));
            }
        }
        // An execution reads the tails anyway, and gives the same warnings.
        if !self.arguments.execute {
            tail::preview(&mut plan, self.bucket).await;
        }
        if let Some((source, topic)) = self.source.zip(plan.topics.iter_mut().find(|it| it.takes_schemas())) {
            match Schemas::plan(source, self.bucket, self.target, &mut plan.warnings).await {
                Ok(schemas) => plan.schemas = schemas,
                Err(error) => topic.fail(&error),
            }
        }
        if let Some(source) = self.source.filter(|_| self.arguments.topics.is_empty()) {
            plan.is_unfinished = !plan.settings.were_restored || !plan.is_idle();
            if plan.is_unfinished {
                plan.settings.review_acls(source, self.bucket, self.target.admin).await?;
            }
        } else if let Some(source) = self.source {
            if plan.topics.iter().all(|it| it.name != SCHEMAS_TOPIC) && plan.topics.iter().any(TopicPlan::is_restoring)
            {
                plan.warnings.extend(Schemas::warning_of_omission(source, self.bucket).await?);
            }

            // An untiered topic that exists may be the new cluster's own.
            let restored = plan.topics.iter().filter(|it| it.topic.is_tiered || it.action == Action::CreateEmpty);
            let restored = restored.filter(|it| it.error.is_none()).map(|it| (&*it.name, it.topic.id));
            plan.settings = Missing::of_topics(source, restored.collect(), self.bucket, self.target.admin).await?;
        }
        Ok(plan)
    }

    /// Chooses the action, and finds the segments.
    async fn examine(&self, plan: &mut TopicPlan, is_repeated: bool) -> Result<()> {
        plan.claim = self.bucket.claims.get(&plan.topic.id).map(|claim| Claim::clone(claim)).unwrap_or_default();
        plan.action = if self.arguments.rehearse && plan.topic.is_tiered {
            self.rehearsal_action(plan).await?
        } else {
            self.action(plan, is_repeated)?
        };
        match plan.action {
            Action::Skip | Action::Reclaim | Action::Add => {}
            Action::Keep => self.compare_existing(plan).await?,
            Action::Resume => {
                let offsets = plan.claim.offsets.iter().cloned();
                plan.extents = offsets.map(|offsets| Extent { offsets, ..Extent::default() }).collect();
            }
            Action::CreateEmpty => self.adapt(plan),
            Action::Restore => {
                let groups = plan.topic.group_offsets().map(|(_, id, _)| id);
                let active: Vec<_> = groups.filter(|id| self.target.active_groups.contains(*id)).collect();
                ensure!(
                    active.is_empty(),
                    "stop the members of these groups, so that their offsets can be set: {}",
                    enumerate(active)
                );
                self.adapt(plan);
                self.read_segments(plan).await?;
            }
        }
        Ok(())
    }

    /// Decides how a topic is created, once its records are known.
    async fn complete(&self, plan: &mut TopicPlan) -> Result<()> {
        match plan.action {
            Action::Skip | Action::Keep | Action::Reclaim | Action::Add | Action::Resume => return Ok(()),
            Action::CreateEmpty => {}
            Action::Restore => {
                self.continue_after_records(plan);
                rewind_to_elections(plan);
                warn_of_losses(plan);
                plan.warn_of_groups_ahead();
                self.warn_of_retention(plan);
            }
        }
        let TopicPlan { name, topic, warnings, next_producer_id, .. } = plan;
        let validate =
            async |configs: &ConfigMap| self.target.create(name, topic, configs, *next_producer_id, true).await;
        let overrides = if topic.is_tiered { self.overrides } else { &[] };
        topic.configs = configs::fit(&topic.configs, overrides, validate, warnings).await?;
        Ok(())
    }

    /// Fits a topic to the new cluster.
    fn adapt(&self, TopicPlan { topic, warnings, .. }: &mut TopicPlan) {
        let configs = &mut topic.configs;
        configs.retain(|key, _| !key.ends_with(".replication.throttled.replicas"));
        configs::remove_invalid(configs, warnings);
        for (key, value) in self.source.iter().flat_map(|source| &source.topic_defaults) {
            if self.bucket.own.topic_defaults.get(key) != Some(value) {
                configs.entry(key.clone()).or_insert_with(|| value.clone());
            }
        }
        let brokers = self.target.brokers;
        if topic.replication_factor > brokers {
            warnings.push(format!("the replication factor falls from {} to {brokers}", topic.replication_factor));
            topic.replication_factor = brokers;
            if let Some(min_isr) = configs.get_mut(MIN_ISR).filter(|it| it.trim().parse().ok() > Some(brokers)) {
                warnings.push(format!("{MIN_ISR} falls from {min_isr} to {brokers}"));
                *min_isr = brokers.to_string();
                // One replica needs no minimum, and a stored 1 would stay when the topic gets more.
                if brokers == 1 {
                    configs.remove(MIN_ISR);
                }
            }
        }
        if topic.is_tiered {
            configs::remove_compaction(configs, &self.bucket.own.topic_defaults, warnings);
            configs.insert(REMOTE_STORAGE_ENABLE.to_owned(), "true".to_owned());
            configs.extend(self.overrides.iter().cloned());
        }
    }

    async fn read_segments(&self, plan: &mut TopicPlan) -> Result<()> {
        // A cluster may have finished a copy after the topic was taken back from it.
        let was_taken_back = plan.claim.takes_back() && plan.claim.owner == plan.source;
        let max_epoch =
            if was_taken_back { plan.topic.leader_epoch.saturating_add(RESTORED_EPOCH_MARGIN / 2) } else { i32::MAX };
        plan.extents = plan.read_extents(self.bucket, max_epoch).await?;
        plan.claim.abandoned.extend(plan.extents.iter().flat_map(|it| it.segments_after(max_epoch)));
        if !self.arguments.skip_unreadable {
            extent::check_unreadable(&plan.extents)?;
        }
        rewind_groups(plan);
        Ok(())
    }

    /// Sets the claim, the leader epoch and the producer ids.
    fn continue_after_records(&self, plan: &mut TopicPlan) {
        plan.claim.offsets = plan.extents.iter().map(|it| it.offsets.clone()).collect();
        plan.claim.unreadable = plan.extents.iter().flat_map(|it| &it.unreadable).map(|it| it.id).collect();
        let last_epoch = plan
            .extents
            .iter()
            .flat_map(|it| {
                it.epochs.values().copied().chain(it.tail.epoch().max(it.tail.rejoin_epoch()).map(|it| it.0))
            })
            .fold(plan.topic.leader_epoch, i32::max);
        plan.topic.leader_epoch = last_epoch.saturating_add(RESTORED_EPOCH_MARGIN);

        let producer_ids = plan.extents.iter().flat_map(|it| &it.producer_ids).copied();
        // A client can make up any id, so the segments count only without a backup, and only up to a bound.
        let in_segments = || producer_ids.clone().filter(|id| *id < i64::MAX / 4).max().unwrap_or(0);
        let used = self.source.filter(|_| !plan.source.is_zero()).map_or_else(in_segments, |it| it.next_producer_id);
        plan.next_producer_id = (used / PRODUCER_ID_STEP + 1).saturating_mul(PRODUCER_ID_STEP);
        plan.warnings.extend(reused_ids(self.bucket, producer_ids));
    }

    fn warn_of_retention(&self, plan: &mut TopicPlan) {
        let value = |key: &str| plan.topic.configs.get(key).or(self.bucket.own.topic_defaults.get(key));
        let limit = |key| value(key)?.trim().parse::<u64>().ok();
        let before_ms = limit("retention.ms").map(|ms| self.bucket.now_ms.saturating_sub_unsigned(ms));
        let expired: usize = plan.extents.iter().map(|it| it.expired(before_ms, limit("retention.bytes"))).sum();
        if expired > 0 && value("cleanup.policy").is_some_and(|policy| policy.contains("delete")) {
            plan.warnings.push(format!(
                "retention deletes {} right after the restore, unless you pass --set retention.ms=-1 --set retention.bytes=-1",
                counted(expired as u64, "segment", "segments")
            ));
        }
    }
}

/// A warning if this cluster may have given out any of these producer ids.
pub(crate) fn reused_ids(bucket: &Bucket, mut ids: impl Iterator<Item = i64>) -> Option<String> {
    let next = bucket.own.next_producer_id;
    let warning = "producers that are connected to this cluster may have the ids of old ones; restart them before they write to it";
    ids.any(|id| (next - next % PRODUCER_ID_STEP..next).contains(&id)).then(|| warning.to_owned())
}

/// A partition may end with a segment that the previous restore went without. Its groups have read other records there.
fn rewind_groups(TopicPlan { topic, claim, extents, warnings, .. }: &mut TopicPlan) {
    for (index, (extent, earlier)) in (0..).zip(extents.iter().zip(&claim.offsets)) {
        if claim.unreadable.contains(&extent.last_id) && extent.offsets.end > earlier.end {
            let groups = topic.groups.values_mut().flat_map(BTreeMap::values_mut);
            groups
                .filter_map(|offsets| offsets.get_mut(&index))
                .for_each(|(offset, _)| *offset = earlier.end.min(*offset));
            warnings.push(format!(
                "partition {index} gets back the records from offset {} on that the previous restore could not read; \
                 they replace the uncopied ones, and no group skips them",
                earlier.end
            ));
        }
    }
}

/// A loss after the backup may have given other records the offsets that its groups had read.
fn rewind_to_elections(plan: &mut TopicPlan) {
    let epoch_ends = plan.offset_epochs().into_iter().filter_map(|(index, epoch)| {
        let (_, end) = plan.extents.get(index as usize)?.tail.epochs().find(|(later, _)| later.0 > epoch)?;
        Some(((index, epoch), end.0))
    });
    plan.rewind_groups_to(&epoch_ends.collect::<BTreeMap<_, _>>());
}

fn warn_of_losses(TopicPlan { topic, extents, warnings, .. }: &mut TopicPlan) {
    for (index, extent) in (0..).zip(&*extents) {
        warnings.extend(extent.losses().iter().map(|loss| format!("partition {index} {loss}")));

        // A rehearsal's extent is without its tail.
        let end = extent.offsets.end.max(extent.tail.offsets().end.0);
        if let Some(point) = topic.recovery_points.get(&index).filter(|point| point.offset > end) {
            let last = point.offset - 1;
            warnings
                .push(format!("partition {index} lacks offsets {end} to {last}, which the store had at the backup"));
        }
    }
}
