//! Restores the records of `_schemas`. Writing them again changes nothing, so a later run repeats an interrupted one.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use milena_client::admin::OffsetSpec;
use milena_client::{Admin, OffsetReset, Record, TopicPartition};
use milena_metadata::SCHEMAS_TOPIC;
use milena_ordered::CollectOrdered;
use milena_protocol::Uuid;
use milena_remote::backup::{Backup, SchemaRecord};
use milena_remote::layout::is_lasting;
use milena_remote::retry::retry;
use serde_json::Value;
use tokio::time::Instant;

use super::bucket::Bucket;
use super::target::{POLL_INTERVAL, Target};

/// The part of a backup, for the marker that it was restored.
const PART: &str = "schemas";
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// The topic's own limit decides, after compression.
const PRODUCER: [(&str, &str); 2] = [("compression.type", "gzip"), ("max.request.size", "16777216")];

/// The records that the new cluster lacks.
#[derive(Default)]
pub(crate) struct Schemas {
    source: Uuid,
    records: Vec<SchemaRecord>,
}

impl Schemas {
    pub(crate) async fn plan(
        source: &Backup,
        bucket: &Bucket,
        target: &Target<'_>,
        warnings: &mut Vec<String>,
    ) -> Result<Self> {
        if bucket.is_restored(source.incarnation, PART).await? {
            return Ok(Self::default());
        }
        let mut records = match retry(bucket.patience, async |_| bucket.backups.read_schemas(source).await).await {
            Err(error) if is_lasting(&error) => {
                let Some((key, records)) = bucket.backups.read_any_schemas(source.incarnation).await? else {
                    return Err(error.into());
                };
                warnings.push(format!(
                    "{error}; the schemas come from {key}, so later ones are lost and their ids may be given out again"
                ));
                records
            }
            records => records?,
        };
        records.retain_mut(remove_expected_offset);
        let schemas = Self { source: source.incarnation, records };
        if !schemas.records.is_empty() && target.topics.contains_key(SCHEMAS_TOPIC) {
            schemas.check_no_others(target.admin).await?;
        }
        Ok(schemas)
    }

    /// Including the soft-deleted ones.
    pub(crate) fn versions(&self) -> usize {
        self.records.iter().filter(|(key, value, ..)| value.is_some() && is_version(key.as_bytes())).count()
    }

    pub(crate) async fn apply(&self, bucket: &Bucket, admin: &Admin, is_rehearsal: bool) -> Result<()> {
        if self.records.is_empty() {
            return Ok(());
        }
        let producer = admin.client().producer().properties(PRODUCER)?.build()?;
        let mut deliveries = Vec::new();
        for (key, value, timestamp, _) in &self.records {
            let mut record = Record::to(SCHEMAS_TOPIC).partition(0).timestamp((*timestamp).max(0)).key(key);
            if let Some(value) = value {
                record = record.value(value);
            }
            deliveries.push(producer.send(&record).await?);
        }
        for delivery in deliveries {
            delivery.await?;
        }
        // A client may have registered one meanwhile.
        self.check_no_others(admin).await?;
        if !is_rehearsal {
            bucket.mark_restored(self.source, PART).await?;
        }
        Ok(())
    }

    /// Fails if the topic has a version that is not in the backup, because its id may name another schema there.
    async fn check_no_others(&self, admin: &Admin) -> Result<()> {
        let known = self
            .records
            .iter()
            .filter_map(|(key, value, ..)| Some((key.as_bytes(), value.as_ref()?.as_bytes())))
            .collect_set();
        let partition = TopicPartition::new(SCHEMAS_TOPIC, 0);
        let listed = admin.list_offsets(vec![(partition.clone(), OffsetSpec::Latest)]).await;
        let end = listed.into_iter().next().context("it has no end offset")?.1?.offset;
        let mut consumer = admin.client().consumer().offset_reset(OffsetReset::Earliest).build()?;
        consumer.assign([partition.clone()]);
        let started = Instant::now();
        while Some(consumer.position(&partition).await?) < end {
            ensure!(started.elapsed() < READ_TIMEOUT, "it cannot be read; `milena doctor` shows the cause");
            let Some(records) = consumer.poll(POLL_INTERVAL).await? else { continue };
            let mut written = records.iter().filter_map(|record| record.key.zip(record.value));
            ensure!(
                written.all(|(key, value)| known.contains(&(key, value)) || !is_version(key)),
                "this cluster has schemas of its own, whose ids may clash with those of the backup; restore on a new cluster"
            );
        }
        Ok(())
    }
}

/// Redpanda's keys have the offset at which their record is valid, which a restore changes. Returns whether it was valid.
fn remove_expected_offset((key, value, _, offset): &mut SchemaRecord) -> bool {
    let Ok(Value::Object(mut fields)) = serde_json::from_str(key) else { return true };
    let Some(expected) = fields.shift_remove("seq").and_then(|seq| seq.as_i64()) else { return true };
    fields.shift_remove("node");
    *key = Value::Object(fields).to_string();
    value.is_none() || expected == *offset
}

fn is_version(key: &[u8]) -> bool {
    serde_json::from_slice::<Value>(key).is_ok_and(|key| key["keytype"] == "SCHEMA")
}
