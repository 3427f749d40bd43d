//! The columns that show what is local and what is remote.

use std::collections::BTreeMap;

use milena_client::admin::{ConfigEntry, OffsetSpec, TopicDescription};
use milena_client::{Admin, TopicPartition};
use milena_operations::offsets;
use milena_operations::recovery::Reports;
use milena_operations::tiers::{self, Bounds, RemoteReports, RemoteStatus};
use serde_json::{Value, json};

/// The names of [`Tiers::values`]. Only JSON and YAML have the hidden ones.
pub(crate) const COLUMNS: [&str; 8] =
    ["rpo_records", "rpo_seconds", "start", "local_start", "remote_end", "end", "remote_size", "copy_lag"];
pub(crate) const HIDDEN_COLUMNS: [&str; 4] = ["recovery_point", "remote_segments", "copy_lag_segments", "remote_error"];

/// The figures of tiered partitions. Those that a leader does not report are missing.
#[derive(Default)]
pub(crate) struct Tiers {
    bounds: BTreeMap<TopicPartition, Bounds>,
    ends: BTreeMap<TopicPartition, i64>,
    reports: RemoteReports,
}

impl Tiers {
    /// Sends no request without topics.
    pub(crate) async fn read(admin: &Admin, topics: impl Iterator<Item = &TopicDescription>) -> Self {
        let partitions: Vec<_> = topics
            .flat_map(|topic| topic.partitions.iter().map(|it| TopicPartition::new(&*topic.name, it.partition)))
            .collect();
        if partitions.is_empty() {
            return Self::default();
        }
        let (bounds, reports) = tokio::join!(tiers::bounds(admin, &partitions), reports(admin));
        let ends = offsets::list(admin, bounds.keys().cloned().collect(), OffsetSpec::Latest).await;
        Self { bounds, ends, reports }
    }

    /// The values of [`COLUMNS`] and of [`HIDDEN_COLUMNS`].
    pub(crate) fn values(&self, partition: &TopicPartition) -> [Value; 12] {
        let bounds = self.bounds.get(partition);
        let status = self.reports.partitions.get(partition);
        [
            json!(status.and_then(RemoteStatus::rpo_records)),
            json!(status.and_then(RemoteStatus::rpo_ms).map(|ms| ms / 1000)),
            json!(bounds.map(|it| it.start)),
            json!(bounds.map(|it| it.local_start)),
            json!(bounds.map(|it| it.remote_end)),
            json!(self.ends.get(partition)),
            json!(status.map(|it| it.bytes)),
            json!(status.map(|it| it.lag_bytes)),
            json!(status.and_then(|it| it.recovery_point.as_ref()).map(|point| point.offset)),
            json!(status.map(|it| it.segments)),
            json!(status.map(|it| it.lag_segments)),
            json!(status.map(|it| &it.error)),
        ]
    }
}

pub(crate) fn is_tiered(configs: &[ConfigEntry]) -> bool {
    let value = configs.iter().find(|it| it.name == "remote.storage.enable").and_then(|it| it.value.as_deref());
    value.is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}

/// The reports of the brokers that respond in time.
pub(crate) async fn reports(admin: &Admin) -> RemoteReports {
    let admin = admin.within(tiers::TIMEOUT);
    let cluster = admin.describe_cluster().await;
    let brokers: Vec<i32> = cluster.iter().flat_map(|it| &it.brokers).map(|broker| broker.id).collect();
    Reports::read(&admin, &brokers).await.remote
}
