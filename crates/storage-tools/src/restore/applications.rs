//! Stateful applications, such as those of Kafka Streams. One is a group beside topics named `GROUP-*-changelog` or
//! `GROUP-*-repartition`. A restore brings its offsets but not its state, so each needs a decision: `--replay` rebuilds the state
//! and repeats the output, and `--resume` does without it.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use milena_cli::commands::restore::Arguments;
use milena_cli::failure::{self, NotFound, usage};
use milena_client::admin::OffsetSpec;
use milena_client::{Admin, CommittedOffset, TopicPartition};
use milena_operations::enumerate;
use milena_operations::streams::{belongs_to, is_changelog, is_repartition};
use milena_remote::backup::{Backup, GroupKind};

use super::bucket::Bucket;
use super::offsets;
use super::plan::{Action, Plan, TopicPlan};
use super::target::Target;

/// A group that reads its inputs again. The topics have their numbers of partitions.
pub(crate) struct Replay {
    pub group: String,
    pub inputs: BTreeMap<String, usize>,
    /// The replay writes their records again, so the group skips those that they have.
    repartitions: BTreeMap<String, usize>,
}

/// The topics of a group in a backup.
#[derive(Default)]
struct Application<'b> {
    inputs: BTreeSet<&'b str>,
    /// The changelogs and the repartition topics.
    state: BTreeSet<&'b str>,
}

/// Adds the replays to a plan, and refuses it for the applications that it touches without a decision.
pub(crate) async fn plan(plan: &mut Plan, arguments: &Arguments, bucket: &Bucket, target: &Target<'_>) -> Result<()> {
    let source = plan.source.clone().unwrap_or_default();
    let (applications, orphans) = applications(&source);
    for (flag, groups) in [("--replay", &arguments.replay), ("--resume", &arguments.resume)] {
        if let Some(group) = groups.iter().find(|group| !applications.contains_key(group.as_str())) {
            return Err(NotFound(format!("{flag}: the backup has no offsets of group {group}")).into());
        }
    }
    if let Some(group) = arguments.replay.iter().find(|group| arguments.resume.contains(group)) {
        return Err(usage!("--replay and --resume both name group {group}"));
    }

    for (&group, application) in &applications {
        let was_replayed = async || bucket.is_restored(source.incarnation, &marker(group)).await;
        if !arguments.replay.iter().any(|it| it == group) {
            if let Some(refusal) = application.refusal(group, plan, &source)
                && !arguments.resume.iter().any(|it| it == group)
                && !was_replayed().await?
            {
                plan.refusals.insert(refusal);
            }
        } else if was_replayed().await? {
            plan.warnings.push(format!("an earlier run has begun the replay of group {group}, so its offsets stay"));
        } else if let Err(error) = application.add_replay(group, plan, &source, target).await {
            plan.refusals.insert(format!("--replay {group}: {}", failure::message(&error)));
        }
    }

    let orphans = enumerate(orphans.into_iter().filter(|name| !plan.is_own && changed(plan, name).is_some()));
    if !orphans.is_empty() {
        plan.warnings.push(format!(
            "these topics held the state of an application whose group is not in the backup; it starts without that \
             state, so delete its state directories: {orphans}"
        ));
    }
    Ok(())
}

/// Commits the offsets of the replays, and returns the failures.
pub(crate) async fn replay(plan: &Plan, bucket: &Bucket, admin: &Admin) -> Vec<anyhow::Error> {
    let mut errors = Vec::new();
    for replay in &plan.replays {
        let result = replay.commit(plan, bucket, admin).await;
        errors.extend(result.with_context(|| format!("--replay {}", replay.group)).err());
    }
    errors
}

/// Every consumer group with its topics, and the topics with state that belong to none of them.
fn applications(backup: &Backup) -> (BTreeMap<&str, Application<'_>>, Vec<&str>) {
    let tiered = backup.topics.iter().flat_map(|(name, topic)| {
        topic.group_offsets().filter(|(kind, ..)| *kind == GroupKind::Consumer).map(move |(_, group, _)| (group, name))
    });
    let untiered = backup.untiered_inputs.iter().flat_map(|(group, names)| names.iter().map(move |it| (group, it)));
    let mut applications = BTreeMap::<&str, Application<'_>>::new();
    for (group, name) in tiered.chain(untiered).filter(|(_, name)| backup.topics.contains_key(*name)) {
        applications.entry(group).or_default().inputs.insert(name);
    }

    let mut orphans = Vec::new();
    for name in backup.topics.keys().filter(|name| is_changelog(name) || is_repartition(name)) {
        // One group id may begin with another. An application reads its repartition topics, and else the longest id counts.
        let prefixes = name.match_indices('-').map(|(index, _)| &name[..index]);
        let groups = prefixes.filter(|group| applications.contains_key(group) && belongs_to(name, group));
        let owner =
            groups.max_by_key(|group| is_repartition(name) && applications[group].inputs.contains(name.as_str()));
        match owner.and_then(|group| applications.get_mut(group)) {
            Some(application) => {
                application.inputs.remove(name.as_str());
                application.state.insert(name);
            }
            None => orphans.push(name.as_str()),
        }
    }
    (applications, orphans)
}

/// The plan of a topic that this run creates or gives offsets.
fn changed<'p>(plan: &'p Plan, name: &str) -> Option<&'p TopicPlan> {
    plan.topics.iter().find(|topic| topic.name == name && topic.error.is_none() && topic.action != Action::Skip)
}

/// The part of a backup, for the marker of a replay. A group id may have any characters and any length.
fn marker(group: &str) -> String {
    format!("replay-{:08x}", milena_records::crc32c(group.as_bytes()))
}

fn partitions(topics: &BTreeMap<String, usize>) -> Vec<TopicPartition> {
    let of_topic = |(name, count): (&String, &usize)| {
        Vec::from_iter((0..).take(*count).map(|index| TopicPartition::new(&**name, index)))
    };
    topics.iter().flat_map(of_topic).collect()
}

impl Application<'_> {
    fn refusal(&self, group: &str, plan: &Plan, source: &Backup) -> Option<String> {
        let mut touched = self.inputs.iter().chain(&self.state).filter_map(|name| changed(plan, name));
        let gets_offsets = |topic: &TopicPlan| topic.topic.group_offsets().any(|(_, id, _)| id == group);
        let is_affected = plan.is_unfinished || touched.any(|topic| !plan.is_own || gets_offsets(topic));
        if self.state.is_empty() || !is_affected {
            return None;
        }

        // Even tiered topics end at other times than the offsets, and each at its own.
        let is_lost = !plan.is_own && self.state.iter().any(|name| !source.topics[*name].is_tiered);
        let verb = if is_lost { "lacks" } else { "may lack some of" };
        Some(format!(
            "application {group} {verb} its state in {}, and would resume with wrong results; --replay {group} rebuilds it, \
             and --resume {group} does without it",
            enumerate(&self.state)
        ))
    }

    async fn add_replay(&self, group: &str, plan: &mut Plan, source: &Backup, target: &Target<'_>) -> Result<()> {
        ensure!(!target.active_groups.contains(group), "stop the group's members, so that its offsets can be set");
        self.check_changelogs(plan, target).await?;

        let mut replay = Replay { group: group.to_owned(), inputs: BTreeMap::new(), repartitions: BTreeMap::new() };
        let mut lacking = Vec::new();
        for &name in &self.inputs {
            let has_records = source.topics[name].is_tiered || plan.is_own;
            let Some(ranges) = ranges(name, plan, target).await? else {
                ensure!(!has_records, "its input {name} is not restored");
                lacking.push(format!("all of {name}"));
                continue;
            };

            replay.inputs.insert(name.to_owned(), ranges.len());
            if has_records {
                let late = ranges.iter().enumerate().filter(|(_, range)| range.start > 0);
                lacking.extend(late.map(|(index, range)| format!("{name}-{index} before offset {}", range.start)));
            } else {
                lacking.push(format!("all of {name}, which was not tiered"));
            }
        }
        for &name in self.state.iter().filter(|name| is_repartition(name)) {
            let filled = ranges(name, plan, target).await?.filter(|ranges| ranges.iter().any(|range| range.end > 0));
            replay.repartitions.extend(filled.map(|ranges| (name.to_owned(), ranges.len())));
        }

        plan.warnings.push(format!(
            "group {group} reads its input again and writes its output again; delete its state directories before it starts"
        ));
        if !lacking.is_empty() {
            let lacking = enumerate(lacking);
            plan.warnings
                .push(format!("the replay of group {group} lacks input that has expired or is lost: {lacking}"));
        }

        // An interrupted run must not leave it at the offsets of the backup.
        for topic in &mut plan.topics {
            topic.topic.groups.entry(GroupKind::Consumer).or_default().remove(group);
        }
        plan.replays.push(replay);
        Ok(())
    }

    /// A replay would count its input on top of the state that is left.
    async fn check_changelogs(&self, plan: &Plan, target: &Target<'_>) -> Result<()> {
        let mut filled = Vec::new();
        for name in self.state.iter().filter(|name| is_changelog(name)) {
            if ranges(name, plan, target).await?.iter().flatten().any(|range| !range.is_empty()) {
                filled.push(name);
            }
        }
        ensure!(
            filled.is_empty(),
            "it needs empty changelogs; restore without --replay, delete these topics, and run again with it: {}",
            enumerate(filled)
        );
        Ok(())
    }
}

/// The offsets that each partition of a topic has after this run, unless the cluster will lack the topic.
async fn ranges(name: &str, plan: &Plan, target: &Target<'_>) -> Result<Option<Vec<std::ops::Range<i64>>>> {
    match plan.topics.iter().find(|topic| topic.name == name) {
        Some(topic) if topic.is_restoring() => {
            return Ok(Some(topic.extents.iter().map(|extent| extent.offsets.clone()).collect()));
        }
        Some(topic) if topic.error.is_some() && topic.topic.is_tiered => return Ok(None),
        Some(topic) if topic.action == Action::CreateEmpty => {
            return Ok(Some(vec![0..0; topic.topic.log_start_offsets.len()]));
        }
        _ if !target.topics.contains_key(name) => return Ok(None),
        _ => {}
    }

    let described = target.admin.describe_topics(&[name.to_owned()]).await?;
    let count = described.into_iter().next().context("a topic cannot be described")?.1?.partitions.len();
    let partitions = partitions(&BTreeMap::from([(name.to_owned(), count)]));
    let starts = offsets::list(target.admin, &partitions, OffsetSpec::Earliest).await?;
    let ends = offsets::list(target.admin, &partitions, OffsetSpec::Latest).await?;
    Ok(Some(partitions.iter().map(|partition| starts[partition]..ends[partition]).collect()))
}

impl Replay {
    async fn commit(&self, plan: &Plan, bucket: &Bucket, admin: &Admin) -> Result<()> {
        let failed =
            plan.topics.iter().filter(|topic| topic.error.is_some()).map(|topic| &topic.name).collect::<BTreeSet<_>>();
        let needed = self.inputs.keys().chain(self.repartitions.keys());
        let failed = enumerate(needed.filter(|name| failed.contains(name)));
        ensure!(failed.is_empty(), "it needs these topics: {failed}");

        // The metadata of the old offsets has the stream time, at which a replay would drop its records as late.
        let mut positions = offsets::list(admin, &partitions(&self.inputs), OffsetSpec::Earliest).await?;
        positions.extend(offsets::list(admin, &partitions(&self.repartitions), OffsetSpec::Latest).await?);
        let positions = Vec::from_iter(positions.into_iter().map(|(at, offset)| (at, CommittedOffset::at(offset))));
        offsets::set(admin, GroupKind::Consumer, &self.group, &positions, |_| true).await?;

        if let Some(source) = plan.source.as_ref().filter(|_| !plan.is_rehearsal && !plan.is_own) {
            bucket.mark_restored(source.incarnation, &marker(&self.group)).await?;
        }
        Ok(())
    }
}
