//! Tries the requests that a mirror will send to its source, to name each right that the login lacks.

use std::time::Duration;

use futures_util::future::join_all;
use milena_client::admin::ClusterDescription;
use milena_client::{Admin, Error, Target};
use milena_protocol::ErrorCode;
use milena_protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};

use super::Plan;
use crate::abbreviate;
use crate::fetch::FETCH_VERSION;
use crate::mirror::patterns::{self, AT_SOURCE, GROUPS};
use crate::mirror::selection::unmatched;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Adds the groups, and the obstacles and warnings that concern the source.
pub(super) async fn check(source: &Admin, cluster: &ClusterDescription, plan: &mut Plan) -> Result<(), Error> {
    let limited = source.within(CONNECT_TIMEOUT);
    let probes = join_all(cluster.brokers.iter().map(|broker| limited.api_versions(broker.id))).await;
    let mut unreachable = Vec::new();
    for (broker, probe) in cluster.brokers.iter().zip(probes) {
        let Err(error) = probe else { continue };
        let address = format!("{}:{}", broker.host, broker.port);
        plan.warnings.push(format!(
            "the source's broker {} advertises {address}, which fails from this machine: {error}",
            broker.id
        ));
        unreachable.push(broker.id);
    }
    let source = source.skipping(&unreachable);
    check_topics(&source, plan).await?;
    check_groups(&source, plan).await
}

async fn check_topics(source: &Admin, plan: &mut Plan) -> Result<(), Error> {
    let mut denied = unreadable(source, plan).await?;
    for pattern in unmatched(&plan.mirror.topics.included, plan.topics.iter().map(|it| it.topic.name.as_str())) {
        if !pattern.contains('*')
            && let [(_, Err(error))] = &source.describe_topics(std::slice::from_ref(pattern)).await?[..]
            && error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED)
        {
            denied.push(pattern.clone());
        }
    }
    if plan.topics.is_empty() && plan.mirror.topics.included.is_empty() {
        plan.warnings.push("the source shows no topic; the login sees only those on which it has Read".to_owned());
    }
    if !denied.is_empty() {
        plan.obstacles
            .push(format!("the source denies Read on topic {}; grant it, or pass --exclude", abbreviate(denied)));
    }
    let hidden = plan.topics.iter().filter(|it| it.skipped.is_none() && it.cleanup_policy.is_none());
    let hidden = abbreviate(hidden.map(|it| &it.topic.name));
    if !hidden.is_empty() {
        let remedy = "grant it, or give cleanup.policy and retention.ms with --set";
        plan.obstacles.push(format!("the source denies DescribeConfigs on topic {hidden}; {remedy}"));
    }
    Ok(())
}

/// A broker authorizes a fetch before it looks for the partition, so any broker will do.
async fn unreadable(source: &Admin, plan: &Plan) -> Result<Vec<String>, Error> {
    let topics = plan.copied().map(|name| FetchTopic {
        topic: name.into(),
        partitions: vec![FetchPartition { fetch_offset: i64::MAX, ..Default::default() }],
        ..Default::default()
    });
    let request = FetchRequest { topics: topics.collect(), ..Default::default() };
    let read = source.client().call(Target::Any, &request).versions(..=FETCH_VERSION).read(|response| {
        let code = ErrorCode::TOPIC_AUTHORIZATION_FAILED.0;
        let denied = response.responses.iter().filter(|topic| topic.partitions.iter().any(|it| it.error_code == code));
        Ok(denied.map(|topic| topic.topic.to_string()).collect())
    });
    read.await
}

async fn check_groups(source: &Admin, plan: &mut Plan) -> Result<(), Error> {
    let filter = &plan.mirror.groups;
    let visible = patterns::source_groups(source, filter).await?;
    plan.patterns.extend(GROUPS.matches(filter, &visible, AT_SOURCE));
    plan.groups = visible.into_iter().filter(|id| filter.matches(id)).collect();

    // Describe on the cluster lists groups whose offsets are denied.
    let unlisted = unmatched(&filter.included, plan.groups.iter().map(String::as_str));
    let named = Vec::from_iter(plan.groups.iter().chain(unlisted.iter().copied().filter(|it| !it.contains('*'))));
    let mut denied = Vec::new();
    for chunk in named.chunks(32) {
        let outcomes = join_all(chunk.iter().map(|id| source.committed_offsets(id))).await;
        let codes = outcomes.into_iter().map(|outcome| outcome.err().and_then(|error| error.code()));
        denied.extend(
            chunk
                .iter()
                .zip(codes)
                .filter(|(_, code)| *code == Some(ErrorCode::GROUP_AUTHORIZATION_FAILED))
                .map(|(id, _)| *id),
        );
    }
    if !denied.is_empty() {
        let remedy = "grant it, or pass --exclude-group";
        plan.obstacles.push(format!("the source denies Describe on group {}; {remedy}", abbreviate(denied)));
    }
    if plan.groups.is_empty() && filter.included.is_empty() && filter.excluded.is_empty() {
        plan.warnings.push("the source shows no group; the login sees only those on which it has Describe".to_owned());
    }
    Ok(())
}
