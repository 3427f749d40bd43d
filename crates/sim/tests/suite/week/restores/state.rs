//! The state beside the records. Each cluster changes it, and each restore must bring it or name it.

use std::collections::BTreeSet;
use std::time::Duration;

use milena_client::Admin;
use milena_client::admin::{
    Acl, AclFilter, AclOperation, AclPatternType, AclPermission, AclResourceType, ConfigChange, ConfigResource,
    OffsetSpec, QuotaEntity, ResourceType,
};
use milena_remote::backup::GroupKind;
use tokio::time::Instant;

use super::*;
use crate::registry::{call, register};

const METADATA_TIMEOUT: Duration = Duration::from_secs(5);
const QUEUE: &str = "queue";
const QUOTA: &str = "producer_byte_rate";
const GROUP_CONFIG: &str = "share.record.lock.duration.ms";
/// With it, the ledger's group is a stateful application.
const CHANGELOG: &str = "bookkeeping-totals-changelog";

/// What the clusters have had so far.
#[derive(Default)]
pub(super) struct State {
    /// The number of the last cluster, from 1. It is part of each value that this cluster has set.
    round: u32,
    /// The start offset of the share group in the ledger's second partition.
    share_start: i64,
    /// Every schema id that a cluster has given out, with its subject.
    subjects: BTreeMap<i64, String>,
    /// Those of them that a backup is known to have.
    backed_up_ids: BTreeSet<i64>,
    /// Those that a restore of an older backup adds as soft-deleted.
    later_ids: BTreeSet<i64>,
}

impl State {
    /// Changes each kind of state, and returns a backup that has the changes.
    pub(super) fn change(&mut self, sim: &mut Simulation, site: Site) -> Backup {
        self.round += 1;
        let round = self.round;
        let id = self.register_schema(sim, site);
        self.backed_up_ids.insert(id);
        self.share_start = site.run(sim, async move |client| change(&client.admin(), round).await.unwrap());

        let share_start = self.share_start;
        let subject = self.subjects[&id].clone();
        site.await_backup_with(sim, async move |backups, backup| {
            let shares = backup.topics.get(LEDGER).and_then(|topic| topic.groups.get(&GroupKind::Share)?.get(QUEUE));
            let has_start = shares.is_some_and(|offsets| offsets[&1].0 == share_start);
            let has_acl = backup.acls.iter().any(|it| it.principal == acl(round).principal);
            let has_group = backup.topics[LEDGER].group_offsets().any(|(_, id, _)| id == GROUP);
            has_start && has_acl && has_group && has_subject(backups, backup, &subject).await
        })
    }

    /// Registers a schema, and waits for a backup that has it. Its id must also resolve after a restore of an earlier one.
    pub(super) fn back_up_later_schema(&mut self, sim: &mut Simulation, site: Site) {
        let id = self.register_schema(sim, site);
        self.backed_up_ids.insert(id);
        self.later_ids.insert(id);
        let subject = self.subjects[&id].clone();
        site.await_backup_with(sim, async move |backups, backup| has_subject(backups, backup, &subject).await);
    }

    /// Registers a new schema, whose id must be unused.
    pub(super) fn register_schema(&mut self, sim: &mut Simulation, site: Site) -> i64 {
        let subject = format!("s{}", self.subjects.len());
        let id = register(sim, site.topology.brokers[0], &subject);

        let earlier = self.subjects.insert(id, subject.clone());
        assert_eq!(earlier, None, "id {id} also names {subject}");
        id
    }

    pub(super) fn check(&mut self, sim: &mut Simulation, site: Site, plan: &Value) {
        let round = self.round;
        let named = plan["not_restored"].to_string();
        for expected in ["transactional ids", &format!("subscriptions: watch-{round};")] {
            assert!(named.contains(expected), "the plan does not name {expected}: {named}");
        }
        let errors = plan["errors"].to_string();
        assert!(errors.contains(&format!("application {GROUP} lacks its state in {CHANGELOG}")), "{errors}");

        let ledger = plan["topics"].as_array().unwrap().iter().find(|it| it["topic"] == LEDGER).unwrap();
        let share_start = self.share_start.min(ledger["ranges"][1]["end"].as_i64().unwrap());
        site.run(sim, async move |client| check(&client.admin(), round, share_start).await.unwrap());

        for (id, subject) in &self.subjects {
            let may_be_deleted = self.later_ids.contains(id) || !self.backed_up_ids.contains(id);
            let line = format!("GET /schemas/ids/{id}/subjects?deleted={may_be_deleted}");
            let found = call(sim, site.topology.brokers[0], &line, "");
            let is_lost = found["error_code"] == 40403 && !self.backed_up_ids.contains(id);
            assert!(is_lost || found == serde_json::json!([subject]), "id {id} of {subject} is now that of {found}");
        }
        self.register_schema(sim, site);
    }
}

async fn has_subject(backups: &Backups, backup: &Backup, subject: &str) -> bool {
    let quoted = format!("\"{subject}\"");
    backups.read_schemas(backup).await.unwrap().iter().any(|(key, ..)| key.contains(&quoted))
}

/// Returns the share group's start offset. The last change is the new ACL.
async fn change(admin: &Admin, round: u32) -> Result<i64, Error> {
    if round == 1 {
        let changelog = admin::topic(CHANGELOG, 1, &[("cleanup.policy", "compact")]);
        admin.create_topics(vec![changelog], false).await?.remove(0).1?;
    }

    // These records may be in no segment yet.
    let partition = TopicPartition::new(LEDGER, 1);
    let end = admin.list_offsets(vec![(partition.clone(), OffsetSpec::Latest)]).await.remove(0).1?.offset.unwrap();
    admin.alter_share_offsets(QUEUE, &[(partition, end)]).await?.remove(0).1?;

    let set = |key: &str| vec![ConfigChange::Set(key.to_owned(), value(round).to_string())];
    let subscription = ConfigResource { kind: ResourceType::ClientMetrics, name: format!("watch-{round}") };
    let changes = vec![(queue(), set(GROUP_CONFIG)), (subscription, set("interval.ms"))];
    admin.alter_configs(changes, false).await?.into_iter().try_for_each(|(_, outcome)| outcome)?;
    admin.alter_client_quotas(&user(), &[(QUOTA, Some(f64::from(value(round))))], false).await?;

    // Each cluster revokes the right that its predecessor has granted.
    admin.delete_acls(vec![AclFilter::default()]).await?.remove(0).1?;
    admin.create_acls(vec![acl(round)]).await?.remove(0).1?;
    Ok(end)
}

async fn check(admin: &Admin, round: u32, share_start: i64) -> Result<(), Error> {
    // The broker that responds may not have the last metadata of the restore yet.
    let expected = (vec![acl(round)], Some(f64::from(value(round))), Some(value(round).to_string()));
    let deadline = Instant::now() + METADATA_TIMEOUT;
    loop {
        let found = settings(admin).await?;
        if found == expected {
            break;
        }
        assert!(Instant::now() < deadline, "the restore has left {found:?} instead of {expected:?}");
        tokio::time::sleep(SECOND / 10).await;
    }

    let starts = Vec::from_iter(admin.share_offsets(QUEUE).await?.into_iter().map(|(_, it)| it.start_offset));
    assert_eq!(starts, [Some(share_start)], "the share group skips records, or has lost its place");
    Ok(())
}

/// The ACLs, the quota and the group's config.
async fn settings(admin: &Admin) -> Result<(Vec<Acl>, Option<f64>, Option<String>), Error> {
    let acls = admin.describe_acls(&AclFilter::default()).await?;
    let quotas = admin.describe_client_quotas(&user()).await?;
    let quota = quotas.get(&user()).and_then(|values| values.get(QUOTA).copied());

    let configs = admin.describe_configs(vec![queue()], false).await?.remove(0).1?;
    let config = configs.into_iter().find(|entry| entry.name == GROUP_CONFIG).unwrap();
    Ok((acls, quota, config.value))
}

/// One that is valid for the quota and for both configs.
fn value(round: u32) -> u32 {
    20_000 + round
}

fn queue() -> ConfigResource {
    ConfigResource { kind: ResourceType::Group, name: QUEUE.to_owned() }
}

fn user() -> QuotaEntity {
    QuotaEntity::from([("user".to_owned(), Some("auditor".to_owned()))])
}

fn acl(round: u32) -> Acl {
    Acl {
        resource_type: AclResourceType::TOPIC,
        resource_name: "secret".to_owned(),
        pattern_type: AclPatternType::LITERAL,
        principal: format!("User:reader-{round}"),
        host: "*".to_owned(),
        operation: AclOperation::READ,
        permission: AclPermission::ALLOW,
    }
}
