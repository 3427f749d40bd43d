//! Restores ACLs, quotas and group configs. A value that the new cluster has is kept.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use milena_client::admin::{
    Acl, AclFilter, AclPermission, ConfigChange, ConfigResource, ConfigSource, QuotaEntity, Quotas, ResourceType,
};
use milena_client::{Admin, Error};
use milena_protocol::{ErrorCode, Uuid};
use milena_remote::backup::Backup;

use super::bucket::Bucket;
use super::rights::{Rights, acls_of, applies_to_topic, named_topic};
use super::target::Target;

/// The parts of a backup that are restored once. ACLs are separate, because an authorizer may be added later.
pub(crate) const ACLS: &str = "acls";
pub(super) const SETTINGS: &str = "settings";
/// A controller limits the records of one operation.
const ACLS_PER_REQUEST: usize = 5000;

/// The settings of a backup that the new cluster lacks.
#[derive(Default)]
pub(crate) struct Missing {
    pub acls: Vec<Acl>,
    pub quotas: Vec<(QuotaEntity, Quotas)>,
    pub group_configs: Vec<(ConfigResource, Vec<ConfigChange>)>,
    /// Whether an earlier run has restored the quotas, the group configs and the topics that are not tiered.
    pub were_restored: bool,
    /// Those that this run leaves out.
    pub omitted: Vec<&'static str>,
    /// Whether there are ACLs to add, and this cluster has no authorizer.
    pub lacks_authorizer: bool,
    /// Whether an earlier run has added the ACLs.
    has_acls: bool,
    /// The values that the new cluster rejects, and the ACLs that can never match.
    pub warnings: Vec<String>,
    /// The parts that this run completes.
    parts: Vec<String>,
}

impl Missing {
    pub(crate) async fn all(source: &Backup, bucket: &Bucket, target: &Target<'_>) -> Result<Self> {
        let admin = target.admin;
        let is_restored = async |part: &str| bucket.is_restored(source.incarnation, part).await;
        let mut missing = Self { were_restored: is_restored(SETTINGS).await?, ..Self::default() };

        missing.has_acls = is_restored(ACLS).await?;
        if !missing.has_acls {
            // A run with `--topic` has added some, and the operator may have deleted them since.
            let mut acls = acls_of(source);
            let named = acls.iter().filter_map(named_topic).map(str::to_owned).collect::<BTreeSet<_>>();
            let mut done = BTreeSet::new();
            for (name, topic) in source.topics.iter().filter(|(name, _)| named.contains(*name)) {
                if target.topics.contains_key(name) && is_restored(&format!("{ACLS}-{}", topic.id)).await? {
                    done.insert(&**name);
                }
            }
            acls.retain(|acl| named_topic(acl).is_none_or(|name| !done.contains(name)));

            if missing.add_acls(&acls, |_| true, source, bucket, admin).await? {
                missing.parts.push(ACLS.to_owned());
            }
        }

        if !missing.were_restored {
            missing.add_quotas(source, admin).await.context("describing quotas")?;
            missing.add_group_configs(source, admin).await.context("describing group configs")?;
            missing.parts.push(SETTINGS.to_owned());
        }
        Ok(missing)
    }

    /// Names the revoked rights again, because the run that has added the ACLs may have failed, and gone unread.
    pub(crate) async fn review_acls(&mut self, source: &Backup, bucket: &Bucket, admin: &Admin) -> Result<()> {
        if !self.has_acls {
            return Ok(());
        }

        match self.add_acls(&BTreeSet::new(), |_| true, source, bucket, admin).await {
            // They may have taken away this client's right to list them.
            Err(error)
                if error.downcast_ref().and_then(Error::code) == Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED) =>
            {
                Ok(())
            }
            reviewed => reviewed.map(drop),
        }
    }

    /// The ACLs that name one of these topics. Any other setting would affect the cluster's own topics and clients.
    pub(crate) async fn of_topics(
        source: &Backup,
        topics: Vec<(&str, Uuid)>,
        bucket: &Bucket,
        admin: &Admin,
    ) -> Result<Self> {
        let omitted = vec!["with --topic: quotas, group configs, and ACLs that do not name a chosen topic in full"];
        let mut missing = Self { omitted, ..Self::default() };
        let is_restored = async |part: &str| bucket.is_restored(source.incarnation, part).await;
        if is_restored(ACLS).await? {
            return Ok(missing);
        }
        let mut parts = BTreeMap::new();
        for (name, id) in topics {
            let part = format!("{ACLS}-{id}");
            if !is_restored(&part).await? {
                parts.insert(name, part);
            }
        }
        let mut acls = acls_of(source);
        acls.retain(|acl| named_topic(acl).is_some_and(|name| parts.contains_key(name)));
        let relevant = |acl: &Acl| parts.keys().any(|name| applies_to_topic(acl, name));
        if missing.add_acls(&acls, relevant, source, bucket, admin).await? {
            missing.parts.extend(parts.into_values());
        }
        Ok(missing)
    }

    /// Returns whether they can be restored. Warns of the revoked rights among the `relevant` ACLs.
    async fn add_acls(
        &mut self,
        acls: &BTreeSet<Acl>,
        relevant: impl Fn(&Acl) -> bool,
        source: &Backup,
        bucket: &Bucket,
        admin: &Admin,
    ) -> Result<bool> {
        match admin.describe_acls(&AclFilter::default()).await {
            Err(error) if error.code() == Some(ErrorCode::SECURITY_DISABLED) => {
                self.lacks_authorizer = !acls.is_empty();
                self.omitted.extend(acls.first().map(|_| "ACLs, because this cluster has no authorizer"));
                Ok(false)
            }
            existing => {
                let existing = existing.context("describing ACLs")?.into_iter().collect::<BTreeSet<_>>();
                self.acls = acls.difference(&existing).cloned().collect();
                self.warnings.extend(self.acls.iter().filter_map(milena_operations::acls::warning));

                // A cluster that has taken its topics back is ahead of those that had restored them.
                let newest = &bucket.others[&source.incarnation];
                let mut latest = bucket.successors(source.incarnation, ACLS).await?;
                latest.retain(|backup| backup.time_ms > newest.time_ms);
                latest.push(newest);
                self.warnings
                    .extend(Rights { existing: &existing, restored: acls, latest: &latest }.warnings(relevant));

                // An interruption must not leave an allowance without its exception.
                self.acls.sort_by_key(|acl| acl.permission != AclPermission::DENY);
                Ok(true)
            }
        }
    }

    async fn add_quotas(&mut self, source: &Backup, admin: &Admin) -> Result<()> {
        let existing = admin.describe_client_quotas(&QuotaEntity::new()).await?;
        for (entity, values) in &source.quotas {
            let unset = values.iter().filter(|(key, _)| existing.get(entity).is_none_or(|set| !set.contains_key(*key)));
            let changes = unset.map(|(key, value)| (&**key, Some(*value))).collect();
            let validate = async |changes: &[_]| admin.alter_client_quotas(entity, changes, true).await;
            let accepted = self.accepted(changes, "a quota", validate).await;
            let values: Quotas = accepted.into_iter().map(|(key, _)| (key.to_owned(), values[key])).collect();
            if !values.is_empty() {
                self.quotas.push((entity.clone(), values));
            }
        }
        Ok(())
    }

    async fn add_group_configs(&mut self, source: &Backup, admin: &Admin) -> Result<()> {
        for (group, configs) in &source.group_configs {
            let resource = ConfigResource { kind: ResourceType::Group, name: group.clone() };
            for (resource, entries) in admin.describe_configs(vec![resource], false).await? {
                let entries = entries?;
                let is_set = |key: &str| entries.iter().any(|it| it.name == key && it.source == ConfigSource::Group);
                let unset = configs.iter().filter(|(key, _)| !is_set(key));
                let changes = unset.map(|(key, value)| ConfigChange::Set(key.clone(), value.clone())).collect();
                let validate = async |changes: &[ConfigChange]| alter(admin, &resource, changes, true).await;
                let changes = self.accepted(changes, &format!("a config of group {group}"), validate).await;
                if !changes.is_empty() {
                    self.group_configs.push((resource, changes));
                }
            }
        }
        Ok(())
    }

    /// Leaves out the values that the cluster rejects, as it may those of an earlier release or beyond its own limits.
    async fn accepted<T>(
        &mut self,
        values: Vec<T>,
        label: &str,
        validate: impl AsyncFn(&[T]) -> Result<(), Error>,
    ) -> Vec<T> {
        let is_invalid =
            |error: &Error| matches!(error.code(), Some(ErrorCode::INVALID_CONFIG | ErrorCode::INVALID_REQUEST));
        if !validate(&values).await.is_err_and(|error| is_invalid(&error)) {
            return values;
        }
        let mut accepted = Vec::new();
        for value in values {
            accepted.push(value);
            if let Some(error) = validate(&accepted).await.err().filter(is_invalid) {
                accepted.pop();
                self.warnings.push(format!("{label} is left out: {error}"));
            }
        }
        accepted
    }

    /// Returns the failures. The ACLs come last, because they may take away this client's rights.
    pub(crate) async fn apply(&self, admin: &Admin) -> Vec<anyhow::Error> {
        let mut results = Vec::new();
        for (group, changes) in &self.group_configs {
            let result = alter(admin, group, changes, false).await;
            results.push(result.with_context(|| format!("setting the configs of group {}", group.name)));
        }
        for (entity, values) in &self.quotas {
            let changes: Vec<_> = values.iter().map(|(key, value)| (&**key, Some(*value))).collect();
            results.push(admin.alter_client_quotas(entity, &changes, false).await.context("setting a quota"));
        }
        results.push(self.create_acls(admin).await.context("creating ACLs"));
        results.into_iter().filter_map(Result::err).collect()
    }

    async fn create_acls(&self, admin: &Admin) -> Result<()> {
        for acls in self.acls.chunks(ACLS_PER_REQUEST) {
            admin.create_acls(acls.to_vec()).await?.into_iter().try_for_each(|(_, outcome)| outcome)?;
        }
        Ok(())
    }

    /// Records that later runs leave these settings alone. Those must still create the untiered topics that this one lacks.
    pub(crate) async fn mark_restored(&self, bucket: &Bucket, source: Uuid, has_empty_topics: bool) -> Result<()> {
        for part in self.parts.iter().filter(|part| has_empty_topics || *part != SETTINGS) {
            bucket.mark_restored(source, part).await?;
        }
        Ok(())
    }
}

pub(crate) async fn alter(
    admin: &Admin,
    resource: &ConfigResource,
    changes: &[ConfigChange],
    validate_only: bool,
) -> Result<(), Error> {
    let outcomes = admin.alter_configs(vec![(resource.clone(), changes.to_vec())], validate_only).await?;
    outcomes.into_iter().try_for_each(|(_, outcome)| outcome)
}
