//! Restores the records of `_schemas`. Writing them again changes nothing, so a later run repeats an interrupted one.

mod ids;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use milena_client::admin::OffsetSpec;
use milena_client::{Admin, OffsetReset, Record, TopicPartition};
use milena_metadata::SCHEMAS_TOPIC;
use milena_operations::enumerate;
use milena_protocol::Uuid;
use milena_remote::backup::{Backup, SchemaRecord};
use milena_remote::layout::is_lasting;
use milena_remote::retry::retry;
use serde_json::Value;
use tokio::time::Instant;

pub(crate) use self::ids::add_topic;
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
        let mut records = backed_up(source, bucket, warnings).await?;
        ids::protect(&mut records, source, bucket, warnings).await?;

        let mut schemas = Self { source: source.incarnation, records };
        if !schemas.records.is_empty() && target.topics.contains_key(SCHEMAS_TOPIC) {
            if schemas.versions() > 0 {
                schemas.check_no_others(target.admin).await?;
            } else if !ids::takes_bare_floor(target.admin, warnings).await {
                schemas.records.clear();
            }
        }
        Ok(schemas)
    }

    /// For a restore of some topics without the registry's.
    pub(crate) async fn warning_of_omission(source: &Backup, bucket: &Bucket) -> Result<Option<String>> {
        let is_omitted =
            source.topics.contains_key(SCHEMAS_TOPIC) && !bucket.is_restored(source.incarnation, PART).await?;
        Ok(is_omitted.then(|| {
            format!(
                "without --topic {SCHEMAS_TOPIC}, the schema ids in the restored records may name other schemas here"
            )
        }))
    }

    /// The records of a cluster's own backup whose keys it has lost.
    pub(crate) async fn missing(
        source: &Backup,
        bucket: &Bucket,
        target: &Target<'_>,
        warnings: &mut Vec<String>,
    ) -> Result<Self> {
        let mut existing = BTreeMap::new();
        if target.topics.contains_key(SCHEMAS_TOPIC) {
            read_topic(target.admin, |key, value| {
                let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
                let mut record = (text(key), value.map(text), 0, 0);
                remove_expected_offset(&mut record);
                existing.insert(record.0, record.1);
                Ok(())
            })
            .await?;
        }

        let (mut records, clashes) = without_existing(backed_up(source, bucket, warnings).await?, &existing);
        if !records.is_empty() {
            ids::protect_own(&mut records, &existing, source, bucket, warnings).await?;
        }
        if !clashes.is_empty() {
            warnings.push(format!(
                "newer schemas have the numbers or the ids of these, which are left out: {}",
                enumerate(clashes)
            ));
        }
        Ok(Self { source: source.incarnation, records })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Including the soft-deleted ones.
    pub(crate) fn versions(&self) -> usize {
        self.records.iter().filter(|(key, value, ..)| value.is_some() && is_version(key.as_bytes())).count()
    }

    pub(crate) async fn apply(&self, bucket: &Bucket, admin: &Admin, is_rehearsal: bool) -> Result<()> {
        if self.records.is_empty() {
            return Ok(());
        }
        self.write(admin).await?;

        // A client may have registered one meanwhile.
        if self.versions() > 0 {
            self.check_no_others(admin).await?;
        }
        if !is_rehearsal {
            bucket.mark_restored(self.source, PART).await?;
        }
        Ok(())
    }

    pub(crate) async fn write(&self, admin: &Admin) -> Result<()> {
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
        Ok(())
    }

    /// Fails if the topic has a version that is not in the backup, because its id may name another schema there.
    async fn check_no_others(&self, admin: &Admin) -> Result<()> {
        let known = self
            .records
            .iter()
            .filter_map(|(key, value, ..)| Some((key.as_bytes(), without_deletion(value.as_ref()?.as_bytes()))))
            .collect::<BTreeSet<_>>();
        read_topic(admin, |key, value| {
            ensure!(
                value.is_none_or(|value| known.contains(&(key, without_deletion(value)))) || !is_version(key),
                "this cluster has schemas of its own, whose ids may clash with those of the backup; restore on a new cluster"
            );
            Ok(())
        })
        .await
    }
}

/// A rehearsal with an older backup has written the later versions as soft-deleted.
fn without_deletion(value: &[u8]) -> Vec<u8> {
    let Ok(Value::Object(mut version)) = serde_json::from_slice(value) else { return value.to_vec() };
    version.insert("deleted".to_owned(), false.into());
    Value::Object(version).to_string().into_bytes()
}

async fn backed_up(source: &Backup, bucket: &Bucket, warnings: &mut Vec<String>) -> Result<Vec<SchemaRecord>> {
    let mut records = match retry(bucket.patience, async |_| bucket.backups.read_schemas(source).await).await {
        Err(error) if is_lasting(&error) => {
            let any = retry(bucket.patience, async |_| bucket.backups.read_any_schemas(source.incarnation).await);
            let Some((key, records)) = any.await? else { return Err(error.into()) };
            warnings.push(format!(
                "{error}; the schemas come from {key}, so later ones are lost and their ids may be given out again"
            ));
            records
        }
        records => records?,
    };
    records.retain_mut(remove_expected_offset);
    Ok(records)
}

/// Passes the key and the value of each record of the cluster's topic to `visit`.
async fn read_topic(admin: &Admin, mut visit: impl FnMut(&[u8], Option<&[u8]>) -> Result<()>) -> Result<()> {
    let partition = TopicPartition::new(SCHEMAS_TOPIC, 0);
    let listed = admin.list_offsets(vec![(partition.clone(), OffsetSpec::Latest)]).await;
    let end = listed.into_iter().next().context("it has no end offset")?.1?.offset;
    let mut consumer = admin.client().consumer().offset_reset(OffsetReset::Earliest).build()?;
    consumer.assign([partition.clone()]);

    let started = Instant::now();
    while Some(consumer.position(&partition).await?) < end {
        ensure!(started.elapsed() < READ_TIMEOUT, "it cannot be read; `milena doctor` shows the cause");
        let Some(records) = consumer.poll(POLL_INTERVAL).await? else { continue };
        for record in &records {
            record.key.map_or(Ok(()), |key| visit(key, record.value))?;
        }
    }
    Ok(())
}

/// The records that can be added to a topic with these keys and values without changing anything that it has. Also names
/// the versions that are left out, because a newer schema has their number or their id.
fn without_existing(
    records: Vec<SchemaRecord>,
    existing: &BTreeMap<String, Option<String>>,
) -> (Vec<SchemaRecord>, Vec<String>) {
    let parse = |text: &str| serde_json::from_str::<Value>(text).unwrap_or_default();
    let versions = existing.iter().filter(|(key, _)| is_version(key.as_bytes()));
    let versions = versions.filter_map(|(key, value)| Some((key, parse(value.as_ref()?)))).collect::<BTreeMap<_, _>>();
    let by_id = versions.values().map(|version| (ids::qualified(version), version)).collect::<BTreeMap<_, _>>();
    let subjects = versions.values().filter_map(|version| version["subject"].as_str()).collect::<BTreeSet<_>>();

    let mut missing = Vec::new();
    let mut clashes = Vec::new();
    for record in records {
        let (key, Some(value), ..) = &record else { continue };
        let fields = parse(key);
        let value = parse(value);
        let is_harmless = match fields["keytype"].as_str() {
            Some("SCHEMA") => {
                let mut rivals = versions.get(key).into_iter().chain(by_id.get(&ids::qualified(&value)).copied());
                let clashes_with = |rival: &Value| rival["id"] != value["id"] || rival["schema"] != value["schema"];
                let has_clash = rivals.any(clashes_with);
                if has_clash {
                    clashes.push(format!("{} version {} (id {})", fields["subject"], fields["version"], value["id"]));
                }
                !has_clash
            }
            // These would also delete the versions that were registered since.
            Some("DELETE_SUBJECT" | "CLEAR_SUBJECT") => {
                fields["subject"].as_str().is_some_and(|it| !subjects.contains(it))
            }
            _ => true,
        };
        if is_harmless && !existing.contains_key(key) {
            missing.push(record);
        }
    }
    (missing, clashes)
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn version(subject: &str, version: i32, id: i32, schema: &str) -> SchemaRecord {
        let key = json!({ "keytype": "SCHEMA", "subject": subject, "version": version });
        (key.to_string(), Some(json!({ "subject": subject, "id": id, "schema": schema }).to_string()), 0, 0)
    }

    #[test]
    fn a_lost_record_comes_back_unless_it_would_change_a_newer_one() {
        let deletion =
            |subject| (json!({ "keytype": "DELETE_SUBJECT", "subject": subject }).to_string(), Some("{}".into()), 0, 0);
        let (key, value, ..) = version("a", 1, 1, "new");
        let existing = BTreeMap::from([(key, value), (version("gone", 1, 0, "").0, None)]);
        for (case, record, is_added, is_named) in [
            ("it is there", version("a", 1, 1, "new"), false, false),
            ("it was deleted since", version("gone", 1, 5, "old"), false, false),
            ("another version", version("a", 2, 2, "old"), true, false),
            ("the same schema in another subject", version("b", 1, 1, "new"), true, false),
            ("its number is taken", version("a", 1, 2, "old"), false, true),
            ("its id in another context", version(":.other:b", 1, 1, "old"), true, false),
            ("its id is taken", version("b", 1, 1, "old"), false, true),
            ("the deletion of a subject in use", deletion("a"), false, false),
            ("the deletion of another", deletion("b"), true, false),
        ] {
            let (missing, clashes) = without_existing(vec![record], &existing);
            assert_eq!((!missing.is_empty(), !clashes.is_empty()), (is_added, is_named), "{case}");
        }
    }
}
