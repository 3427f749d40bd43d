//! Sends the changes of a plan in batches: first to validate all of them, and then to make them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Result, anyhow};
use futures_util::future::join_all;
use milena_cli::failure::{self, DENIAL_CODES, client_error_code};
use milena_cli::output::Progress;
use milena_client::admin::{AclFilter, ConfigChange, ConfigResource, NewPartitions, NewTopic, Outcomes, ResourceType};
use milena_client::{Admin, Error, check};
use milena_config::alter::Resource;
use milena_protocol::ErrorCode;
use milena_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};

use super::plan::{Change, Field, PARTITIONS, Plan, REPLICATION_FACTOR, Step, Target};
use super::source::{MAX_PROBLEMS, Problem};
use super::{Cluster, acls, configs, policies, replicas, schemas, users};
use crate::has_error_code;

/// The metadata records of one batch. A controller rejects a request with more than 10,000.
const BATCH_RECORDS: usize = 2000;
/// The estimate for a topic whose partition count is unknown, and for a change that takes a request of its own.
const ESTIMATED_RECORDS: usize = 50;
/// How often a batch is sent again, a second apart, while it exceeds `controller_mutation_rate`.
const MAX_THROTTLED_RETRIES: usize = 600;
/// Finding the line of an error takes a request for each setting.
const MAX_LOCATED_FIELDS: usize = 200;
/// The exit code of a cluster that does not respond. That is no problem of the file.
const UNREACHABLE: u8 = 3;

type Outcome = Result<(), Error>;

/// Has the cluster validate the changes, as far as the protocol allows.
pub(crate) async fn validate(cluster: &Cluster<'_>, rate: i64, plan: &mut Plan) -> Result<()> {
    for range in batches(&plan.changes) {
        if plan.problems.len() >= MAX_PROBLEMS {
            return Ok(());
        }
        let batch = &plan.changes[range];
        for (change, outcome) in batch.iter().zip(send(cluster.admin, batch, true).await?) {
            match outcome {
                Err(error) if is_denial(&error) => {
                    plan.denials.push(change.problem(format!("{error} (needs {})", needed_right(change, &error))))
                }
                Err(error) if plan.problems.len() < MAX_PROBLEMS => {
                    plan.problems.push(locate(cluster.admin, change, &error).await?)
                }
                _ => {}
            }
        }
    }
    if let Some(change) = plan
        .changes
        .iter()
        .find(|change| matches!(change.target, Target::Acl(_) | Target::User(_) | Target::Replicas { .. }))
        && acls::is_denied(cluster.admin).await
    {
        plan.denials.push(change.problem("changing ACLs, users or replicas needs Alter on the cluster"));
    }
    policies::validate(cluster.admin, plan).await?;
    replicas::validate(cluster.admin, rate, plan).await
}

fn is_denial(error: &Error) -> bool {
    error.code().is_some_and(|code| DENIAL_CODES.contains(&code))
}

/// The permission for a change that was denied with `error`.
fn needed_right(change: &Change, error: &Error) -> String {
    let operation = match change.step() {
        Step::CreateTopics => "Create",
        Step::DeleteTopics => "Delete",
        Step::BrokerDefaults | Step::LowerMinIsr | Step::TopicConfigs | Step::Configs | Step::Quotas => "AlterConfigs",
        _ => "Alter",
    };
    let resource = match error.code() {
        Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => "topic",
        Some(ErrorCode::GROUP_AUTHORIZATION_FAILED) => "group",
        _ => "cluster",
    };
    format!("{operation} on the {resource}")
}

/// Finds the line of an error, whose message need not name a setting: it drops settings until the error is gone.
async fn locate(admin: &Admin, change: &Change, error: &Error) -> Result<Problem> {
    let mut shorter = [change.clone()];
    while let Some(field) = shorter[0].fields.pop().filter(|_| change.fields.len() <= MAX_LOCATED_FIELDS) {
        let outcome = send(admin, &shorter, true).await?.remove(0);
        if outcome.err().is_none_or(|other| other.to_string() != error.to_string()) {
            let kind = if let Target::Configs(resource) = &change.target { resource.kind } else { ResourceType::Topic };
            let problem = change.problem(format!("{error}{}", configs::advice(kind, &field.name)));
            return Ok(Problem { line: field.line.or(change.line), ..problem });
        }
    }
    Ok(change.problem(error))
}

/// Makes the changes in order, and stops after the first batch with a problem.
pub(crate) async fn execute(cluster: &Cluster<'_>, rate: i64, plan: &mut Plan) -> Result<()> {
    let mut progress = Progress::new(plan.changes.len() as u64, "changes");
    for range in batches(&plan.changes) {
        let batch = &mut plan.changes[range];
        let outcomes = match &cluster.registry {
            Ok(registry) if batch[0].step() == Step::Schemas => vec![schemas::write(registry, &batch[0])],
            _ if batch[0].step() == Step::Replicas => {
                progress.end();
                replicas::execute(cluster.admin, batch, rate).await?;
                batch.iter().map(|_| Ok(())).collect()
            }
            _ => send(cluster.admin, batch, false)
                .await?
                .into_iter()
                .map(|it| it.map_err(|error| anyhow!(error)))
                .collect(),
        };
        for (change, outcome) in batch.iter_mut().zip(outcomes) {
            match outcome {
                Ok(()) => change.is_done = true,
                Err(error) if failure::code(&error) == UNREACHABLE => return Err(error),
                Err(error) => plan.problems.push(change.problem(error)),
            }
        }
        if !plan.problems.is_empty() {
            break;
        }
        progress.add(batch.len() as u64);
    }
    Ok(())
}

/// Splits the changes into runs of one step that fit in a request.
fn batches(changes: &[Change]) -> Vec<Range<usize>> {
    let mut batches: Vec<Range<usize>> = Vec::new();
    let mut total = 0;
    for (index, change) in changes.iter().enumerate() {
        let records = match change.step() {
            Step::Schemas | Step::Users | Step::Caller => BATCH_RECORDS,
            // One plan spreads the replicas of all topics, and limits its own requests.
            Step::Replicas => 0,
            Step::CreateTopics | Step::AddPartitions | Step::DeleteTopics => {
                1 + change.fields.len() + change.number(PARTITIONS).unwrap_or(ESTIMATED_RECORDS)
            }
            Step::BrokerDefaults | Step::Configs | Step::Quotas => ESTIMATED_RECORDS,
            // After a part of them, the caller might lack the right to send the rest.
            Step::CreateClusterAcls | Step::DeleteClusterAcls => 0,
            _ => 1 + change.fields.len(),
        };
        total += records;
        match batches.last_mut() {
            Some(last) if total <= BATCH_RECORDS && changes[last.start].step() == change.step() => last.end += 1,
            _ => {
                batches.push(index..index + 1);
                total = records;
            }
        }
    }
    batches
}

/// The outcome of each change of a batch.
async fn send(admin: &Admin, batch: &[Change], validate_only: bool) -> Result<Vec<Outcome>, Error> {
    let mut outcomes = send_once(admin, &Vec::from_iter(batch), validate_only).await?;
    for _ in 0..MAX_THROTTLED_RETRIES {
        let throttled =
            batch.iter().zip(&mut outcomes).filter(|(_, it)| has_error_code(it, ErrorCode::THROTTLING_QUOTA_EXCEEDED));
        let (changes, slots): (Vec<_>, Vec<_>) = throttled.unzip();
        if changes.is_empty() {
            break;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        for (slot, outcome) in slots.into_iter().zip(send_once(admin, &changes, validate_only).await?) {
            *slot = outcome;
        }
    }
    let outage =
        outcomes.iter().find_map(|it| it.clone().err().filter(|error| client_error_code(error) == UNREACHABLE));
    outage.map_or(Ok(outcomes), Err)
}

async fn send_once(admin: &Admin, batch: &[&Change], validate_only: bool) -> Result<Vec<Outcome>, Error> {
    let mut names = Vec::new();
    let mut acls = Vec::new();
    for change in batch {
        match &change.target {
            Target::Topic(name) | Target::User(name) | Target::Configs(ConfigResource { name, .. }) => {
                names.push(name.clone())
            }
            Target::Acl(acl) => acls.push(acl.clone()),
            _ => {}
        }
    }
    let topics = names.iter().cloned().zip(batch.iter().copied());
    Ok(match batch[0].step() {
        Step::CreateTopics => {
            in_order(&names, admin.create_topics(topics.map(new_topic).collect(), validate_only).await?)
        }
        Step::AddPartitions => {
            let new =
                |change: &Change| NewPartitions { count: change.number(PARTITIONS).unwrap_or(0), assignments: None };
            let topics = topics.map(|(name, change)| (name, new(change))).collect();
            in_order(&names, admin.create_partitions(topics, validate_only).await?)
        }
        Step::TopicConfigs | Step::LowerMinIsr => {
            in_order(&names, alter_topics(admin, topics.collect(), validate_only).await?)
        }
        Step::BrokerDefaults | Step::Configs | Step::Quotas => {
            join_all(batch.iter().map(|change| alter(admin, change, validate_only))).await
        }
        // The other requests cannot validate.
        _ if validate_only => vec![Ok(()); batch.len()],
        Step::DeleteTopics => in_order(&names, admin.delete_topics(&names).await?),
        Step::CreateDenials | Step::CreateAcls | Step::CreateClusterAcls => {
            admin.create_acls(acls).await?.into_iter().map(|(_, outcome)| outcome).collect()
        }
        Step::DeleteAcls | Step::DeleteClusterAcls => {
            let deleted = admin.delete_acls(acls.into_iter().map(AclFilter::from).collect()).await?;
            deleted.into_iter().map(|(_, outcome)| outcome.map(drop)).collect()
        }
        Step::Users | Step::Caller => vec![users::write(admin, &names[0], &batch[0].fields).await],
        Step::Schemas | Step::Replicas => unreachable!("`execute` makes these changes itself"),
    })
}

/// A response has its topics in any order.
fn in_order<T>(names: &[String], outcomes: Outcomes<String, T>) -> Vec<Outcome> {
    let mut outcomes = outcomes.into_iter().collect::<BTreeMap<_, _>>();
    names.iter().map(|name| outcomes.remove(name).ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?.map(drop)).collect()
}

fn new_topic((name, change): (String, &Change)) -> NewTopic {
    let configs = change.fields.iter().filter(|field| ![PARTITIONS, REPLICATION_FACTOR].contains(&&*field.name));
    NewTopic {
        partitions: change.number(PARTITIONS),
        replication_factor: change.number(REPLICATION_FACTOR),
        configs: configs.filter_map(|field| Some((field.name.clone(), field.new.clone()?))).collect(),
        ..NewTopic::named(name)
    }
}

/// Changes the configs of many topics in one request. [`Admin::alter_configs`] would wait for a commit for each.
async fn alter_topics(
    admin: &Admin,
    topics: Vec<(String, &Change)>,
    validate_only: bool,
) -> Result<Outcomes<String, ()>, Error> {
    const SET: i8 = 0;
    const DELETE: i8 = 1;
    let config = |field: &Field| AlterableConfig {
        name: field.name.clone().into(),
        config_operation: if field.new.is_some() { SET } else { DELETE },
        value: field.new.clone().map(Into::into),
    };
    let resources = topics.into_iter().map(|(name, change)| AlterConfigsResource {
        resource_type: Resource::Topic.code(),
        resource_name: name.into(),
        configs: change.fields.iter().map(config).collect(),
    });
    let request =
        IncrementalAlterConfigsRequest { resources: resources.collect(), validate_only, ..Default::default() };
    let read = admin.client().call(milena_client::Target::Controller, &request).read(|response| {
        let outcomes = response.responses.iter().map(|it| match check(it.error_code, it.error_message.as_deref()) {
            Err(error) if error.code() == Some(ErrorCode::NOT_CONTROLLER) => Err(error),
            outcome => Ok((it.resource_name.to_string(), outcome)),
        });
        outcomes.collect()
    });
    read.await
}

/// Changes the configs of one resource, or the quotas of one entity.
async fn alter(admin: &Admin, change: &Change, validate_only: bool) -> Outcome {
    match &change.target {
        Target::Quota(entity) => {
            let quotas = Vec::from_iter(change.fields.iter().map(|field| (&*field.name, change.number(&field.name))));
            admin.alter_client_quotas(entity, &quotas, validate_only).await
        }
        Target::Configs(resource) => {
            let edits = change.fields.iter().cloned().map(|Field { name, new, .. }| match new {
                Some(value) => ConfigChange::Set(name, value),
                None => ConfigChange::Delete(name),
            });
            let outcomes = admin.alter_configs(vec![(resource.clone(), edits.collect())], validate_only).await?;
            outcomes.into_iter().try_for_each(|(_, outcome)| outcome)
        }
        other => unreachable!("{} has no settings", other.label()),
    }
}
