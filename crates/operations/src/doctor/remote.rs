//! Checks tiered storage: the copy lag, failing partitions, the backups, and each broker's access to its store.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use milena_client::admin::{ConfigEntry, ConfigResource, ResourceType, TopicDescription};
use milena_client::{Admin, Error, Target};
use milena_protocol::messages::describe_log_dirs_request::RemoteQuery;

use super::{Findings, Level};
use crate::cluster_state::{is_denied, topic_configs};
use crate::recovery::brokers;
use crate::tiers::{RemoteReports, RemoteStatus, request};
use crate::{SCHEMAS_TOPIC, abbreviate, enumerate, is_internal};

pub(super) const CHECK: &str = "tiered storage";
const BACKUP_CHECK: &str = "backups";
/// The name of the check that writes to a store.
pub const STORE_CHECK: &str = "object store";
/// A partition with more uncopied segments gets a warning.
const MAX_LAG_SEGMENTS: i64 = 10;

/// Reports nothing on a cluster without tiered storage.
pub(super) fn check(reports: &RemoteReports, findings: &mut Findings) {
    if let Some((broker, problem)) = reports.metadata_problems.first_key_value() {
        let message = format!("__remote_log_metadata on broker {broker}: {problem}");
        let advice = format!(
            "Copies and remote reads need this topic. Check the log of {}, and each tiered topic with \
             `milena log verify --topic NAME`.",
            brokers(reports.metadata_problems.keys())
        );
        findings.add(Level::Warning, CHECK, message, advice);
    }
    if let Some(stores) = reports.disagreement() {
        let advice =
            "Unless both are the same store, a new leader cannot read the copies. Give every node the same URL.";
        findings.add(Level::Warning, STORE_CHECK, stores, advice);
    }
    check_backups(reports, findings);
    if reports.partitions.is_empty() {
        return;
    }
    let sum = |figure: fn(&RemoteStatus) -> i64| reports.partitions.values().map(figure).fold(0, i64::saturating_add);
    let lag = format!("copy lag: {}", amount(sum(|it| it.lag_segments), sum(|it| it.lag_bytes)));
    let behind = reports.partitions.iter().filter(|(_, it)| it.lag_segments > MAX_LAG_SEGMENTS);
    let behind = abbreviate(behind.map(|(name, _)| name));
    if let Some((partitions, error)) = reports.failing() {
        let advice = "The leaders retry. Uncopied segments stay on the brokers' disks, so watch the free space.";
        findings.add(Level::Error, CHECK, format!("{lag}; failing for {partitions}: {error}"), advice);
    } else if !behind.is_empty() {
        let advice = "If the lag keeps growing, check the store's speed, remote.log.manager.copy.max.bytes.per.second \
                      and the topics' remote.copy.lag.ms.";
        findings.add(Level::Warning, CHECK, format!("{lag}; more than {MAX_LAG_SEGMENTS} in {behind}"), advice);
    } else {
        findings.ok(CHECK, format!("{lag}; remote: {}", amount(sum(|it| it.segments), sum(|it| it.bytes))));
    }
}

fn check_backups(reports: &RemoteReports, findings: &mut Findings) {
    if let Some(number) = reports.backups.values().find_map(|it| it.before_loss) {
        let message = format!(
            "the cluster has lost group offsets or schemas that backup {number} has, or records that a share group had read"
        );
        let advice = "Stop the groups' members, and run `milena cluster restore --remote-storage URL --source own`. It \
                      adds only what is missing, and moves such a group back. That backup stays for a week.";
        findings.add(Level::Warning, BACKUP_CHECK, message, advice);
    }

    if let Some(problem) = reports.backup_problem() {
        let advice = "A restore would lack the latest topics, offsets or schemas. The brokers retry; check the store, and \
                      their permissions below +milena/.";
        findings.add(Level::Error, BACKUP_CHECK, problem, advice);
    } else if let Some(newest) = reports.newest_backup() {
        findings.ok(BACKUP_CHECK, format!("the newest is {} s old", newest.age_ms / 1000));
    } else if !reports.backups.is_empty() {
        let advice = "A restore would bring back only the segments. Set milena.remote.backup.interval.ms above 0.";
        findings.add(Level::Note, BACKUP_CHECK, "off", advice);
    }
}

/// Names the topics that a restore would create empty, in a cluster that writes backups.
pub(super) async fn unrestorable(
    admin: &Admin,
    topics: &[TopicDescription],
    reports: &RemoteReports,
    findings: &mut Findings,
) {
    if reports.newest_backup().is_none() {
        return;
    }

    // A backup has the offsets and the schemas, and a restore rebuilds the segments' metadata.
    let is_covered = |topic: &TopicDescription| is_internal(&topic.name, topic.internal) || topic.name == SCHEMAS_TOPIC;
    let is_untiered = |entry: ConfigEntry| {
        (entry.name == "remote.storage.enable" && entry.value.as_deref() == Some("false")).then_some(())
    };
    match topic_configs(admin, topics.iter().filter(|topic| !is_covered(topic)), is_untiered).await {
        Ok(untiered) if untiered.is_empty() => {}
        Ok(untiered) => {
            let message = format!("a restore brings no records of the untiered topics {}", enumerate(untiered.keys()));
            let advice = "Set remote.storage.enable=true on those that matter. A compacted topic cannot be tiered, so \
                          mirror it. Without their topics, Kafka Streams resumes with empty state stores, and Connect \
                          has no connectors and no source offsets.";
            findings.add(Level::Note, BACKUP_CHECK, message, advice);
        }
        Err(error) => {
            let advice = "A restore brings the records of tiered topics only.";
            findings.add(Level::Note, BACKUP_CHECK, format!("the topics are not checked: {error}"), advice);
        }
    }
}

/// Reports the brokers that run without tiered storage although topics use it.
pub(super) async fn switched_off(
    admin: &Admin,
    ids: &[i32],
    topics: &[TopicDescription],
    reports: &RemoteReports,
    findings: &mut Findings,
) -> Result<(), Error> {
    // Kafka reports no store either, so the setting decides.
    let silent = ids.iter().filter(|id| !reports.stores.contains_key(id) && !admin.skips(**id));
    let silent: Vec<_> = silent.map(|id| ConfigResource { kind: ResourceType::Broker, name: id.to_string() }).collect();
    if silent.is_empty() || topics.iter().all(|topic| topic.name != "__remote_log_metadata") {
        return Ok(());
    }
    let is_on = |entry: &ConfigEntry, key| entry.name == key && entry.value.as_deref() == Some("true");
    let mut off = Vec::new();
    for (broker, entries) in admin.describe_configs(silent, false).await? {
        if !entries?.iter().any(|entry| is_on(entry, "remote.log.storage.system.enable")) {
            off.extend(broker.name.parse::<i32>());
        }
    }
    let hosted =
        topics.iter().filter(|topic| topic.partitions.iter().flat_map(|it| &it.replicas).any(|id| off.contains(id)));
    let tiered = topic_configs(admin, hosted, |entry| is_on(&entry, "remote.storage.enable").then_some(())).await?;
    if !tiered.is_empty() {
        let message = format!("off on {}, but these topics use it: {}", brokers(&off), abbreviate(tiered.keys()));
        let advice = "Consumers miss their remote records, and the disks fill. Restart with --remote-storage URL, or the \
                      earlier settings.";
        findings.add(Level::Error, CHECK, message, advice);
    }
    Ok(())
}

fn amount(segments: i64, bytes: i64) -> String {
    let noun = if segments == 1 { "segment" } else { "segments" };
    format!("{segments} {noun} ({})", indicatif::HumanBytes(bytes.try_into().unwrap_or(0)))
}

/// Has each broker write, read and delete an object with its own credentials.
pub(super) async fn probe(admin: &Admin, reports: &RemoteReports, findings: &mut Findings) {
    // A slow store must not delay the other checks' responses.
    let admin = admin.detached();
    let query = RemoteQuery { probe: true, ..Default::default() };
    let probe =
        |id| request(&admin, Target::Broker(id), query.clone(), |it| (it.problem.into_owned(), it.advice.into_owned()));
    let probes: Vec<_> = reports.stores.keys().copied().map(probe).collect();
    let mut outcomes = BTreeMap::<_, Vec<i32>>::new();
    for ((&broker, store), outcome) in reports.stores.iter().zip(join_all(probes).await) {
        if is_denied(&outcome) {
            let advice = "A test write needs Alter on the cluster. `milena doctor --config` on a broker needs no ACL.";
            return findings.add(Level::Note, STORE_CHECK, "not tested", advice);
        }
        match outcome {
            Ok(Some(outcome)) => outcomes.entry((store, outcome)).or_default().push(broker),
            Ok(None) => {}
            Err(error) => findings.failed(STORE_CHECK, &format!("broker {broker}: {error}")),
        }
    }
    for ((store, (problem, advice)), ids) in outcomes {
        if problem.is_empty() {
            findings.ok(STORE_CHECK, format!("{store}: {} can write, read and delete", brokers(&ids)));
            if let Some((warning, advice)) = advice.split_once("; ") {
                findings.add(Level::Warning, STORE_CHECK, format!("{store}: {} {warning}", brokers(&ids)), advice);
            }
        } else {
            findings.add(Level::Error, STORE_CHECK, format!("{store}: {} {problem}", brokers(&ids)), advice);
        }
    }
}

#[cfg(test)]
mod tests {
    use milena_client::TopicPartition;

    use super::*;
    use crate::tiers::BackupStatus;

    #[test]
    fn a_failing_or_overdue_backup_is_an_error() {
        for (interval_ms, age_ms, problem, level, message) in [
            (30_000, 135_000, None, Level::Ok, "the newest is 135 s old"),
            (30_000, 136_000, None, Level::Error, "no backup was written for 136 s"),
            (30_000, 0, Some("403".to_owned()), Level::Error, "broker 1 cannot back up the cluster to its store: 403"),
            (0, 136_000, None, Level::Note, "off"),
        ] {
            let backups =
                [(1, BackupStatus { interval_ms, age_ms, problem, before_loss: None }), (2, BackupStatus::default())]
                    .into();
            let mut findings = Findings::default();
            check(&RemoteReports { backups, ..Default::default() }, &mut findings);
            assert_eq!(Vec::from_iter(findings.all.iter().map(|it| (it.level, &*it.message))), [(level, message)]);
        }
    }

    #[test]
    fn a_long_lag_is_a_warning_and_a_failure_an_error() {
        for (lag_segments, error, level, message) in [
            (1, None, Level::Ok, "copy lag: 1 segment (1.50 MiB); remote: 0 segments (0 B)"),
            (11, None, Level::Warning, "copy lag: 11 segments (1.50 MiB); more than 10 in t-0"),
            (1, Some("403".to_owned()), Level::Error, "copy lag: 1 segment (1.50 MiB); failing for t-0: 403"),
        ] {
            let status = RemoteStatus { lag_segments, lag_bytes: 3 << 19, error, ..Default::default() };
            let partitions = [(TopicPartition::new("t", 0), status)].into();
            let mut findings = Findings::default();
            check(&RemoteReports { partitions, ..Default::default() }, &mut findings);
            assert_eq!(Vec::from_iter(findings.all.iter().map(|it| (it.level, &*it.message))), [(level, message)]);
        }
    }
}
