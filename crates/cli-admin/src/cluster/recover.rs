//! `milena cluster recover`.

mod plan;

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures_util::future::join_all;
use milena_cli::commands::DRY_RUN;
use milena_cli::commands::check_partition;
use milena_cli::connect;
use milena_cli::failure::Multiple;
use milena_cli::output::warn;
use milena_cli::output::{Format, Output};
use milena_client::admin::{ElectionType, TopicDescription};
use milena_client::{Admin, Target, TopicPartition};
use milena_operations::cluster_state::{self, RESTORE_QUORUM};
use milena_operations::recovery::{LogEnd, Reports};
use milena_protocol::ErrorCode;
use milena_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use serde_json::json;

use self::plan::Plan;
use super::{POLL_INTERVAL, REPORT_TIMEOUT};

/// Partitions in one ElectLeaders request. A controller limits the records of one operation.
const MAX_ELECTIONS: usize = 1000;

/// Arguments of `milena cluster recover`.
#[derive(clap::Args)]
#[group(skip)]
pub(crate) struct Arguments {
    /// Only the partitions of this topic.
    #[arg(long, short)]
    topic: Option<String>,
    /// Only this partition of the topic.
    #[arg(long, short, requires = "topic")]
    partition: Option<i32>,
    /// Holds the elections.
    #[arg(long)]
    execute: bool,
    /// Short for --output json.
    #[arg(long)]
    json: bool,
}

/// Prints the plan, and applies it on request. The exit code is then 1 if a partition does not get the planned leader.
pub(crate) fn run(arguments: &Arguments, at: &connect::Arguments) -> Result<ExitCode> {
    let output = if arguments.json { Output::new(Format::Json) } else { at.output() };
    let budget = at.budget()?;
    at.with_admin(async |admin| {
        let (mut plans, unresponsive) = plan(arguments, &admin.within(budget), budget).await?;
        for id in unresponsive {
            output.note(&format!("broker {id} does not respond; it keeps its partitions until its session expires"));
        }
        plans.values().flat_map(Plan::lines).for_each(|line| output.note(&line));
        if plans.is_empty() {
            output.note("no partition is without a leader");
        } else if arguments.execute {
            elect(admin, &mut plans).await;
            await_leaders(admin, &mut plans, budget).await;
            plans.values().for_each(|plan| output.note(&plan.result()));
        } else {
            output.note(DRY_RUN);
        }
        if !output.is_table() {
            let partitions: Vec<_> = plans.values().map(Plan::value).collect();
            output.value(&json!({ "executed": arguments.execute, "partitions": partitions }));
        }
        let has_failed = arguments.execute && plans.values().any(|plan| !plan.has_succeeded());
        Ok(if has_failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
    })
}

type Plans = BTreeMap<TopicPartition, Plan>;

/// Also returns the unfenced brokers that do not respond.
async fn plan(arguments: &Arguments, admin: &Admin, budget: Duration) -> Result<(Plans, Vec<i32>)> {
    if let Err(error) = admin.within(budget / 2).describe_quorum().await
        && error.is_retriable()
    {
        let message = format!("no active controller responds, so no leader can be elected: {error}");
        return Err(Multiple(vec![message, format!("  {RESTORE_QUORUM}")]).into());
    }
    let running: Vec<i32> = admin.describe_cluster().await?.brokers.iter().map(|broker| broker.id).collect();
    let mut topics = selected(arguments, admin).await?;
    topics.iter_mut().for_each(|topic| topic.partitions.retain(|partition| partition.leader.is_none()));
    let mut reports = Reports::read(&admin.within(budget / 3), &running).await;
    let responsive = running.iter().filter(|id| !reports.unresponsive.contains(id));
    let ends = join_all(responsive.map(async |&id| (id, unreported_ends(admin, id, &topics, &reports).await))).await;
    for (broker, ends) in ends {
        for (name, offset) in ends {
            reports.elections.entry(name).or_default().ends.insert(broker, LogEnd { last_epoch: None, offset });
        }
    }
    let plans = cluster_state::partitions(&topics).map(|(name, partition)| {
        let election = reports.elections.remove(&name).unwrap_or_default();
        let mut plan = Plan::new(name.clone(), partition, &running, election);
        plan.check_candidate(&reports.unresponsive);
        (name, plan)
    });
    Ok((plans.collect::<BTreeMap<_, _>>(), reports.unresponsive))
}

async fn selected(arguments: &Arguments, admin: &Admin) -> Result<Vec<TopicDescription>> {
    let mut topics = cluster_state::topics(admin).await?;
    let Some(name) = &arguments.topic else {
        if let Err(hidden) = cluster_state::Visibility::read(admin, REPORT_TIMEOUT).await.unwrap_or_default().check() {
            warn(&format!("{hidden}; their partitions are left out"));
        }
        return Ok(topics);
    };
    let known = admin.client().topic(name, false).await.with_context(|| format!("topic {name}"))?;
    topics.retain(|topic| topic.name == *name);
    if let Some(index) = arguments.partition {
        check_partition(&known, index)?;
        topics.iter_mut().for_each(|topic| topic.partitions.retain(|it| it.partition == index));
    }
    Ok(topics)
}

/// The log end offsets that a broker has not reported, as a Kafka broker never does. Those that fail stay unknown.
async fn unreported_ends(
    admin: &Admin,
    broker: i32,
    topics: &[TopicDescription],
    reports: &Reports,
) -> Vec<(TopicPartition, i64)> {
    /// With this replica id, a follower responds too.
    const DEBUGGING: i32 = -2;
    const LATEST: i64 = -1;
    let topics = topics.iter().map(|topic| {
        let is_unreported = |index: &i32| {
            let election = reports.elections.get(&TopicPartition::new(&*topic.name, *index));
            election.is_none_or(|it| !it.ends.contains_key(&broker))
        };
        let hosted = topic.partitions.iter().filter(|it| it.replicas.contains(&broker)).map(|it| it.partition);
        let latest =
            |partition_index| ListOffsetsPartition { partition_index, timestamp: LATEST, ..Default::default() };
        ListOffsetsTopic { name: (&*topic.name).into(), partitions: hosted.filter(is_unreported).map(latest).collect() }
    });
    let topics = topics.filter(|topic| !topic.partitions.is_empty()).collect();
    let request = ListOffsetsRequest { replica_id: DEBUGGING, topics, ..Default::default() };
    let read = admin.client().call(Target::Broker(broker), &request).versions(1..).read(|response| {
        let ends = response.topics.iter().flat_map(|topic| {
            let found = topic.partitions.iter().filter(|it| it.error_code == 0 && it.offset >= 0);
            found.map(|it| (TopicPartition::new(&*topic.name, it.partition_index), it.offset))
        });
        Ok(ends.collect())
    });
    read.await.unwrap_or_default()
}

async fn elect(admin: &Admin, plans: &mut Plans) {
    let names: Vec<_> = plans.iter().filter(|(_, plan)| plan.error.is_none()).map(|(name, _)| name.clone()).collect();
    for chunk in names.chunks(MAX_ELECTIONS) {
        let outcomes = admin.elect_leaders(ElectionType::Unclean, Some(chunk)).await;
        let outcomes =
            outcomes.unwrap_or_else(|error| chunk.iter().map(|it| (it.clone(), Err(error.clone()))).collect());
        for (name, outcome) in outcomes {
            let error = outcome.err().filter(|error| error.code() != Some(ErrorCode::ELECTION_NOT_NEEDED));
            plans.entry(name).and_modify(|plan| plan.error = error.map(|error| error.to_string()));
        }
    }
}

/// The response does not name the winners, and brokers learn of them after it.
async fn await_leaders(admin: &Admin, plans: &mut Plans, timeout: Duration) {
    let admin = admin.within(timeout);
    let started = Instant::now();
    while started.elapsed() < timeout && plans.values().any(|plan| plan.leader.is_none() && plan.error.is_none()) {
        tokio::time::sleep(POLL_INTERVAL).await;
        for (name, partition) in cluster_state::partitions(&cluster_state::topics(&admin).await.unwrap_or_default()) {
            plans.entry(name).and_modify(|plan| plan.set_leader(partition.leader));
        }
    }
}
