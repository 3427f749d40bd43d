//! Applies a plan. A topic's claim comes first and is completed last, so a later run continues an interrupted one, and no
//! cluster deletes a segment in between.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use milena_cli::failure;
use milena_cli::output::{Output, Progress};
use milena_client::admin::{ConfigChange, ConfigResource, OffsetSpec};
use milena_client::{Admin, TopicPartition};
use milena_remote::ownership::Claim;
use milena_remote::retry::retry;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::bucket::Bucket;
use super::plan::{Action, Plan, TopicPlan};
use super::settings::alter;
use super::tail::{self, Outcomes, Tails};
use super::target::{POLL_INTERVAL, Target};
use super::{applications, offsets};

/// Limit on the wait for the next leader, which first reads the metadata of all its segments.
const LEADER_TIMEOUT: Duration = Duration::from_secs(300);

/// Records failures in the plan. One topic's failure does not stop the others.
pub(crate) async fn run(plan: &mut Plan, bucket: &Bucket, target: &Target<'_>, output: Output) {
    if plan.is_rehearsal
        && let Err(error) = bucket.mark_rehearsal().await
    {
        return plan.errors.push(format!("marking the rehearsal: {error}"));
    }
    for topic in plan.topics.iter_mut().filter(|topic| topic.error.is_none() && topic.action == Action::Restore) {
        claim(topic, bucket, false).await.unwrap_or_else(|error| topic.fail(&error));
    }

    // No topic waits for the tails of the others.
    let tails = Tails::take(plan);
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let store = tails.store(bucket, move |position, outcomes| drop(sender.send((position, outcomes))));
    let create = async {
        let mut stored = Vec::new();
        while receiver.recv_many(&mut stored, usize::MAX).await > 0 {
            bring_online(plan, std::mem::take(&mut stored), bucket, target, output).await;
        }
    };
    tokio::join!(biased; store, create);

    // The ACLs may take away this client's rights.
    let failed_replays = applications::replay(plan, bucket, target.admin).await;

    let mut errors = plan.settings.apply(target.admin).await;
    let has_empty_topics = plan.topics.iter().all(|it| it.topic.is_tiered || it.error.is_none());
    // A later restore on the cluster of a rehearsal must bring what has been added since.
    if let Some(source) = plan.source.as_ref().filter(|_| errors.is_empty() && !plan.is_rehearsal) {
        errors.extend(plan.settings.mark_restored(bucket, source.incarnation, has_empty_topics).await.err());
    }
    plan.errors = errors.iter().chain(&failed_replays).map(failure::message).collect();
    for topic in plan.topics.iter_mut().filter(|topic| topic.is_restoring()) {
        match claim(topic, bucket, true).await {
            Ok(()) => output.note(&format!("topic {} restored", topic.name)),
            Err(error) => topic.fail(&error),
        }
    }
}

/// Creates the topics at these positions, whose tails have ended, and gives them their schemas and offsets.
async fn bring_online(
    plan: &mut Plan,
    stored: Vec<(usize, Outcomes)>,
    bucket: &Bucket,
    target: &Target<'_>,
    output: Output,
) {
    let mut progress = Progress::new(stored.len() as u64, "topics created");
    let mut restoring = Vec::new();
    for (position, outcomes) in stored {
        progress.add(1);
        let topic = &mut plan.topics[position];
        if topic.error.is_some() {
            continue;
        }

        let created = async {
            settle(topic, outcomes, bucket, plan.skips_unreadable).await?;
            create(topic, &plan.overrides, target).await?;
            if topic.takes_schemas() {
                plan.schemas.apply(bucket, target.admin, plan.is_rehearsal).await?;
            }
            Ok(())
        };
        created.await.unwrap_or_else(|error| topic.fail(&error));
        restoring.extend(topic.is_restoring().then_some(position));
    }
    progress.end();

    let partitions = restoring.iter().map(|position| plan.topics[*position].extents.len() as u64).sum();
    let mut progress = Progress::new(partitions, "partitions online");
    let mut last_progress = Instant::now();
    for position in restoring {
        let topic = &mut plan.topics[position];
        let restored = async {
            await_leaders(topic, target.admin, &mut progress, &mut last_progress).await?;
            // The plan of a later run reads no segments, so the leaders tell where the groups' epochs end.
            if topic.action == Action::Resume {
                let known = topic.warnings.len();
                topic.rewind_groups_to(&offsets::epoch_ends(topic, target.admin).await?);
                for warning in topic.warnings.split_off(known) {
                    topic.warn(warning);
                }
            }
            offsets::restore(topic, target.admin).await
        };
        match restored.await {
            Ok(()) => output.note(&format!("topic {} online", topic.name)),
            Err(error) => topic.fail(&error),
        }
    }
    progress.end();
}

async fn settle(plan: &mut TopicPlan, outcomes: Outcomes, bucket: &Bucket, skips_unreadable: bool) -> Result<()> {
    let claimed = plan.claim.offsets.clone();
    for warning in tail::settle(plan, outcomes, bucket, skips_unreadable)? {
        plan.warn(warning);
    }

    // A later run takes the offsets from the last claim.
    if plan.claim.offsets == claimed { Ok(()) } else { claim(plan, bucket, false).await }
}

async fn create(plan: &TopicPlan, overrides: &[(String, String)], target: &Target<'_>) -> Result<()> {
    let TopicPlan { name, topic, .. } = plan;
    match plan.action {
        Action::Skip | Action::Keep | Action::Reclaim | Action::Add => return Ok(()),
        Action::Resume if overrides.is_empty() => {}
        Action::Resume => set_configs(name, overrides, target.admin).await?,
        Action::Restore | Action::CreateEmpty => {
            target.create(name, topic, &topic.configs, plan.next_producer_id, false).await?;
        }
    }
    target.grow(name, topic).await
}

async fn set_configs(topic: &str, configs: &[(String, String)], admin: &Admin) -> Result<()> {
    let changes: Vec<_> = configs.iter().map(|(key, value)| ConfigChange::Set(key.clone(), value.clone())).collect();
    alter(admin, &ConfigResource::topic(topic), &changes, false).await.context("--set")
}

pub(crate) async fn claim(plan: &mut TopicPlan, bucket: &Bucket, is_complete: bool) -> Result<()> {
    plan.claim.number += 1;
    let claim = Claim {
        owner: bucket.own.incarnation,
        cluster_id: bucket.own.cluster_id.clone(),
        source: plan.source,
        is_complete,
        time_ms: bucket.env.now_ms(),
        ..plan.claim.clone()
    };
    match retry(bucket.patience, async |_| bucket.ownership.add(plan.topic.id, &claim).await).await {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => bail!("another restore has just taken it over"),
        result => result.context("recording its owner"),
    }
}

/// Waits until each partition serves its restored records.
async fn await_leaders(
    plan: &TopicPlan,
    admin: &Admin,
    progress: &mut Progress,
    last_progress: &mut Instant,
) -> Result<()> {
    let mut ends = (0..)
        .zip(&plan.extents)
        .map(|(index, it)| (TopicPartition::new(&*plan.name, index), it.offsets.end))
        .collect::<BTreeMap<_, _>>();
    loop {
        let latest = ends.keys().map(|partition| (partition.clone(), OffsetSpec::Latest)).collect();
        for (partition, outcome) in admin.list_offsets(latest).await {
            match outcome {
                Ok(listed) if listed.offset >= ends.get(&partition).copied() => {
                    ends.remove(&partition);
                    progress.add(1);
                    *last_progress = Instant::now();
                }
                Err(error) if !error.is_retriable() => return Err(error).context(partition),
                _ => progress.add(0),
            }
        }
        let Some((partition, end)) = ends.first_key_value() else { return Ok(()) };
        ensure!(
            last_progress.elapsed() < LEADER_TIMEOUT,
            "{partition} has not reached offset {end}; `milena doctor` shows the cause"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
