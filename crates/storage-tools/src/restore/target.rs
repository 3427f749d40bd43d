//! The cluster that is restored to.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use milena_client::{Admin, check};
use milena_metadata::ConfigMap;
use milena_operations::cluster_state::running_brokers;
use milena_operations::tiers::RemoteReports;
use milena_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use milena_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig, RestoredTopic};
use milena_protocol::messages::{CreatePartitionsRequest, CreateTopicsRequest, DescribeLogDirsRequest};
use milena_protocol::{ErrorCode, Uuid};
use milena_remote::backup::TopicBackup;
use milena_remote::catalog;
use tokio::time::Instant;

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The replication factor of a topic that is in no backup.
pub(crate) const DEFAULT_REPLICAS: usize = 3;
/// A controller writes up to 10,000 records at once, the configs among them.
const PARTITIONS_PER_REQUEST: usize = 9900;

pub(crate) struct Target<'a> {
    pub admin: &'a Admin,
    pub incarnation: Uuid,
    /// The number of running brokers.
    pub brokers: usize,
    pub topics: BTreeMap<String, Uuid>,
    /// The groups with members, whose offsets cannot be set.
    pub active_groups: BTreeSet<String>,
}

impl<'a> Target<'a> {
    /// Waits for a cluster that has just started.
    pub(crate) async fn read(admin: &'a Admin, timeout: Duration) -> Result<Self> {
        let brokers = running_brokers(admin).await?;
        check_stores(admin, &brokers).await?;
        let groups = admin.list_groups(&[], &[]).await.context("listing the groups")?;
        let active = groups.into_iter().filter(|group| !matches!(&*group.state, "Empty" | "Dead"));
        let active_groups = active.map(|group| group.id).collect::<BTreeSet<_>>();
        let started = Instant::now();
        loop {
            let topics = admin.list_topics().await?.into_iter().map(|it| (it.name, it.id)).collect::<BTreeMap<_, _>>();
            if let Some(&incarnation) = topics.get(catalog::TOPIC) {
                return Ok(Self { admin, incarnation, brokers: brokers.len(), topics, active_groups });
            }
            ensure!(
                started.elapsed() < timeout,
                "{} does not exist, or this user may not describe it; run `milena doctor`",
                catalog::TOPIC
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Creates a topic. A tiered one gets its id and leader epoch.
    pub(crate) async fn create(
        &self,
        name: &str,
        topic: &TopicBackup,
        configs: &ConfigMap,
        next_producer_id: i64,
        validate_only: bool,
    ) -> Result<()> {
        let configs =
            configs.iter().map(|(key, value)| CreatableTopicConfig { name: key.into(), value: Some(value.into()) });
        let creatable = CreatableTopic {
            name: name.into(),
            num_partitions: topic.log_start_offsets.len().min(PARTITIONS_PER_REQUEST).try_into()?,
            replication_factor: topic.replication_factor.try_into()?,
            configs: configs.collect(),
            ..Default::default()
        };
        let restored =
            RestoredTopic { name: name.into(), topic_id: topic.id, leader_epoch: topic.leader_epoch, next_producer_id };
        let restored = Vec::from_iter(topic.is_tiered.then_some(restored));
        let request = CreateTopicsRequest { topics: vec![creatable], restored, validate_only, ..Default::default() };
        let call = self.admin.client().call(milena_client::Target::Controller, &request).versions(7..);
        let id = call.read(|response| {
            let results = response.topics.first();
            results.map(|it| check(it.error_code, it.error_message.as_deref()).map(|()| it.topic_id)).transpose()
        });
        ensure!(
            id.await? == Some(topic.id) || !topic.is_tiered,
            "the active controller cannot restore topics; it must run this release of Milena"
        );
        Ok(())
    }

    /// Adds the partitions that [`create`](Self::create) has left out.
    pub(crate) async fn grow(&self, name: &str, topic: &TopicBackup) -> Result<()> {
        let total = topic.log_start_offsets.len();
        for created in (PARTITIONS_PER_REQUEST..total).step_by(PARTITIONS_PER_REQUEST) {
            let count = total.min(created + PARTITIONS_PER_REQUEST).try_into()?;
            let topics = vec![CreatePartitionsTopic { name: name.into(), count, assignments: None }];
            let request =
                CreatePartitionsRequest { topics, timeout_ms: 60_000, is_restore: true, ..Default::default() };
            let call = self.admin.client().call(milena_client::Target::Controller, &request).versions(2..);
            let grown = call.read(|response| {
                // An interrupted run has added those already.
                let mut results = response.results.iter().filter(|it| it.error_code != ErrorCode::INVALID_PARTITIONS.0);
                results.try_for_each(|it| check(it.error_code, it.error_message.as_deref()))
            });
            grown.await.context("adding partitions")?;
        }
        Ok(())
    }
}

/// A leader without the store would start at offset 0, and a Kafka broker would then delete the remote segments.
async fn check_stores(admin: &Admin, brokers: &BTreeSet<i32>) -> Result<()> {
    let mut reports = RemoteReports::default();
    for &id in brokers {
        reports.stores.insert(id, store(admin, id).await.with_context(|| format!("broker {id}"))?);
    }
    reports.disagreement().map_or(Ok(()), |stores| bail!("{stores}; give every node the same URL"))
}

async fn store(admin: &Admin, id: i32) -> Result<String> {
    let request = DescribeLogDirsRequest { topics: Some(Vec::new()), include_recovery: true, ..Default::default() };
    let store = admin
        .client()
        .call(milena_client::Target::Broker(id), &request)
        .read(|response| check(response.error_code, None).map(|()| response.remote.map(|it| it.store.into_owned())));
    store.await?.context("it is not a Milena broker with tiered storage; start every node with --remote-storage URL")
}
