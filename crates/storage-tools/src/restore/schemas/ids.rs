//! Keeps a restored registry from giving an id to a second schema. The restored records are newer than any backup, so they
//! may have ids that the chosen one lacks.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use milena_client::Admin;
use milena_metadata::{SCHEMAS_TOPIC, schemas_topic_configs};
use milena_operations::{abbreviate, enumerate};
use milena_remote::backup::{Backup, SchemaRecord, TopicBackup};
use milena_remote::layout::is_lasting;
use milena_remote::retry::retry;
use serde_json::{Value, json};

use super::{PART, is_version, read_topic, remove_expected_offset, without_existing};
use crate::restore::bucket::Bucket;
use crate::restore::settings::SETTINGS;
use crate::restore::target::{DEFAULT_REPLICAS, Target};

/// The ids that a cluster may have given out after its last copy of the schemas.
const SKIPPED_IDS: i64 = 1000;
/// Only an import chooses a higher id. A floor that follows it would leave no ids for any context.
const MAX_FOLLOWED_ID: i64 = 1 << 30;
/// The registry's record with the floor of the ids in all contexts. Compaction compares the bytes.
const FLOOR_KEY: &str = r#"{"keytype":"NOOP","subject":"milena.failover","magic":0}"#;
/// Starts the subject of the registry's record for a hard-deleted id.
const RETIRED_ID: &str = "milena.retired.id:";

/// Adds the versions of later backups to the records of `source`, and skips the ids that no backup may have.
pub(super) async fn protect(
    records: &mut Vec<SchemaRecord>,
    source: &Backup,
    bucket: &Bucket,
    warnings: &mut Vec<String>,
) -> Result<()> {
    let mut highest = highest_id(records);
    let mut added = Vec::new();
    let mut clashes = BTreeSet::new();
    let add = |copy: Vec<SchemaRecord>| {
        highest = highest.max(highest_id(&copy));
        add_later_versions(records, copy, &mut added, &mut clashes);
    };
    read_later_copies(source, bucket, warnings, add).await?;

    if !added.is_empty() {
        let added = abbreviate(added);
        warnings.push(format!("records may use these later schemas, so they are added as soft-deleted: {added}"));
    }
    if !clashes.is_empty() {
        let clashes = enumerate(clashes);
        warnings.push(format!("this backup has other schemas with the numbers or the ids of these later ones, which are left out: {clashes}"));
    }

    // Each cluster that has restored these schemas has skipped ids, and may have given out the next ones.
    let successors = bucket.successors(source.incarnation, PART).await?;
    for successor in &successors {
        match retry(bucket.patience, async |_| bucket.backups.read_schemas(successor).await).await {
            Err(error) if is_lasting(&error) => warnings.push(unreadable(&error)),
            copy => highest = highest.max(highest_id(&copy?)),
        }
    }

    let has_records = has_records(source, bucket);
    let skipped = SKIPPED_IDS * (successors.len() as i64 + i64::from(has_records));
    if highest + skipped > highest_id(records) {
        set_floor(records, highest + skipped, bucket.now_ms);
    }
    Ok(())
}

/// Adds an empty `_schemas` to a backup without one, so that the new cluster's registry skips ids. The first schema may
/// have come just after the last backup.
pub(crate) async fn add_topic(source: &mut Backup, bucket: &Bucket, target: &Target<'_>) -> Result<()> {
    let is_needed = !source.topics.contains_key(SCHEMAS_TOPIC)
        && has_records(source, bucket)
        && !bucket.is_restored(source.incarnation, SETTINGS).await?
        && milena_cli::registry::may_be_served(target.admin).await?;
    if is_needed {
        let replication_factor = target.brokers.min(DEFAULT_REPLICAS);
        let configs =
            schemas_topic_configs(replication_factor).map(|(key, value)| (key.into(), value.into())).collect();
        let topic = TopicBackup { replication_factor, configs, log_start_offsets: vec![0], ..TopicBackup::default() };
        source.topics.insert(SCHEMAS_TOPIC.to_owned(), topic);
    }
    Ok(())
}

/// Whether the new cluster's `_schemas` may get a floor without any schemas. A registry that is in use has given out its
/// first ids already, and another floor may be higher.
pub(super) async fn takes_bare_floor(admin: &Admin, warnings: &mut Vec<String>) -> bool {
    let mut has_floor = false;
    let read = read_topic(admin, |key, value| {
        has_floor |= key == FLOOR_KEY.as_bytes();
        ensure!(has_floor || value.is_none() || !is_version(key), "this cluster has schemas of its own");
        Ok(())
    });
    if let Err(error) = read.await {
        warnings.push(format!(
            "no schema ids are skipped, so those in the restored records may name other schemas: {error:#}"
        ));
        return false;
    }
    !has_floor
}

/// Without a tiered topic, no record returns that could have an unknown id.
fn has_records(source: &Backup, bucket: &Bucket) -> bool {
    bucket.others[&source.incarnation].topics.values().any(|topic| topic.is_tiered)
}

/// Skips ids in a cluster that has lost schemas and still has the `existing` records.
pub(super) async fn protect_own(
    records: &mut Vec<SchemaRecord>,
    existing: &BTreeMap<String, Option<String>>,
    source: &Backup,
    bucket: &Bucket,
    warnings: &mut Vec<String>,
) -> Result<()> {
    let in_use = existing.iter().filter_map(|(key, value)| id_of(key, value.as_ref()?));
    let mut highest = in_use.fold(highest_id(records), i64::max);
    read_later_copies(source, bucket, warnings, |copy| highest = highest.max(highest_id(&copy))).await?;
    set_floor(records, highest + SKIPPED_IDS, bucket.now_ms);
    Ok(())
}

/// The context and the id of a version. Each context has ids of its own.
pub(super) fn qualified(version: &Value) -> (&str, Option<i64>) {
    let subject = version["subject"].as_str().unwrap_or_default();
    let context = subject.strip_prefix(":.").and_then(|rest| rest.split_once(':')).map_or("", |(context, _)| context);
    (context, version["id"].as_i64())
}

/// The newest backup alone is not enough: `_schemas` may have been deleted before it.
async fn read_later_copies(
    source: &Backup,
    bucket: &Bucket,
    warnings: &mut Vec<String>,
    mut visit: impl FnMut(Vec<SchemaRecord>),
) -> Result<()> {
    for key in retry(bucket.patience, async |_| bucket.backups.schemas_after(source).await).await? {
        match retry(bucket.patience, async |_| bucket.backups.read_schemas_at(&key).await).await {
            Err(error) if is_lasting(&error) => warnings.push(unreadable(&error)),
            copy => visit(copy?),
        }
    }
    Ok(())
}

fn unreadable(error: &std::io::Error) -> String {
    format!("{error}; records may use schemas that only this later copy had")
}

/// Soft-deletes the added versions. Their ids then resolve, and each subject has the latest version of the chosen backup.
fn add_later_versions(
    records: &mut Vec<SchemaRecord>,
    mut copy: Vec<SchemaRecord>,
    added: &mut Vec<String>,
    clashes: &mut BTreeSet<String>,
) {
    // A version may have taken the number of a hard-deleted one.
    let live = records.iter().filter(|(_, value, ..)| value.is_some());
    let existing = live.map(|(key, value, ..)| (key.clone(), value.clone())).collect::<BTreeMap<_, _>>();
    copy.retain_mut(|it| {
        remove_expected_offset(it) && existing.get(&it.0) != Some(&it.1) && is_version(it.0.as_bytes())
    });

    let (missing, left_out) = without_existing(copy, &existing);
    clashes.extend(left_out);
    for (key, value, timestamp, offset) in missing {
        let Some(Ok(mut version @ Value::Object(_))) = value.as_deref().map(serde_json::from_str) else { continue };
        added.push(format!("{} (id {})", version["subject"], version["id"]));
        version["deleted"] = true.into();
        records.push((key, Some(version.to_string()), timestamp, offset));
    }
}

/// The floor comes first, so that an interrupted restore has it too.
fn set_floor(records: &mut Vec<SchemaRecord>, floor: i64, now_ms: i64) {
    // The registry skips ids once for the epoch of each forced promotion. None has this one.
    let value = json!({ "epoch": i32::MAX, "floor": floor });
    records.retain(|(key, ..)| key != FLOOR_KEY);
    records.insert(0, (FLOOR_KEY.to_owned(), Some(value.to_string()), now_ms, 0));
}

fn highest_id(records: &[SchemaRecord]) -> i64 {
    records.iter().filter_map(|(key, value, ..)| id_of(key, value.as_ref()?)).max().unwrap_or(0)
}

/// The id that a record uses or reserves.
fn id_of(key: &str, value: &str) -> Option<i64> {
    let value: Value = serde_json::from_str(value).ok()?;
    if key == FLOOR_KEY {
        return value["floor"].as_i64().filter(|floor| *floor <= i64::from(i32::MAX));
    }

    let key: Value = serde_json::from_str(key).ok()?;
    let id = match key["keytype"].as_str()? {
        "SCHEMA" => value["id"].as_i64(),
        "NOOP" => key["subject"].as_str()?.strip_prefix(RETIRED_ID)?.rsplit_once(':')?.1.parse().ok(),
        _ => None,
    };
    id.filter(|id| *id <= MAX_FOLLOWED_ID)
}
