//! Chooses what a restore does with a topic, given what the new cluster has under its name.

use anyhow::{Context, Result, bail, ensure};
use milena_client::admin::{ConfigEntry, ConfigResource, ConfigSource};
use milena_metadata::{ConfigMap, SCHEMAS_TOPIC};
use milena_operations::enumerate;
use milena_remote::ownership::Claim;
use milena_remote::rehearsal;

use super::{Action, Planner, TopicPlan};
use crate::restore::configs::CLEANUP_POLICY;

impl Planner<'_> {
    pub(super) fn action(&self, plan: &TopicPlan, is_repeated: bool) -> Result<Action> {
        let id = plan.topic.id;
        let existing = self.target.topics.get(&plan.name).copied();
        if !plan.topic.is_tiered {
            return Ok(match existing {
                _ if is_repeated => Action::Skip,
                Some(_) => Action::Keep,
                None => Action::CreateEmpty,
            });
        }
        match self.bucket.claims.get(&id).filter(|claim| claim.owner == self.target.incarnation) {
            Some(claim) if claim.is_complete => return Ok(Action::Skip),
            Some(_) if existing == Some(id) => return Ok(Action::Resume),
            _ => {}
        }
        self.check_new(plan).map(|()| Action::Restore)
    }

    /// Also gives the topic the id of its rehearsal.
    pub(super) async fn rehearsal_action(&self, plan: &mut TopicPlan) -> Result<Action> {
        let id =
            rehearsal::id_for(plan.topic.id).context("a rehearsal needs a topic id that is a UUID of version 4")?;
        let mut action = Action::Skip;
        if self.target.topics.get(&plan.name) != Some(&id) {
            self.check_new(plan)?;
            action = Action::Restore;
        } else if let Some(claim) = self.bucket.ownership.last_claim(id).await?
            && claim.owner == self.target.incarnation
            && !claim.is_complete
        {
            plan.claim = Claim::clone(&claim);
            action = Action::Resume;
        }
        plan.topic.id = id;
        Ok(action)
    }

    /// Checks that the cluster lacks a topic, and that the source is its newest backup.
    fn check_new(&self, plan: &TopicPlan) -> Result<()> {
        let id = plan.topic.id;
        let existing = self.target.topics.get(&plan.name).copied();
        ensure!(
            !existing.is_some_and(rehearsal::is_rehearsed),
            "this cluster has a rehearsal of it; delete that first"
        );
        ensure!(existing != Some(id), "this cluster still has the original topic; restore it on a new cluster");
        ensure!(existing.is_none(), "this cluster has another topic of that name; delete it first");
        if let Some(holder) = self.bucket.holder(id).filter(|holder| *holder != plan.source && !plan.source.is_zero()) {
            bail!("it was restored on another cluster, whose backup is newer; pass --source {holder}");
        }
        Ok(())
    }

    /// Compares an untiered topic that exists with the one that the restore would create. A client may have created it.
    ///
    /// # Errors
    /// It would lose records or put keys into other partitions.
    pub(super) async fn compare_existing(&self, plan: &mut TopicPlan) -> Result<()> {
        let admin = self.target.admin;
        let described = admin.describe_topics(std::slice::from_ref(&plan.name)).await?;
        let partitions = described.into_iter().next().context("it cannot be described")?.1?.partitions;
        let described = admin.describe_configs(vec![ConfigResource::topic(&plan.name)], false).await?;
        let entries = described.into_iter().next().context("its configs cannot be described")?.1?;

        // The warnings of the adaptation concern a topic that is created.
        let mut wanted = TopicPlan { topic: plan.topic.clone(), ..TopicPlan::default() };
        self.adapt(&mut wanted);
        let wanted = wanted.topic;
        let mut configs = self.source.map(|source| source.topic_defaults.clone()).unwrap_or_default();
        configs.extend(wanted.configs);

        let mut differences = Vec::new();
        let count = wanted.log_start_offsets.len();
        if partitions.len() != count {
            differences.push(format!("partitions={} instead of {count}", partitions.len()));
        }
        let replicas = partitions.first().map_or(0, |first| first.replicas.len());
        if replicas < wanted.replication_factor {
            differences.push(format!("replicas={replicas} instead of {}", wanted.replication_factor));
        }
        differences.extend(entries.iter().filter_map(|entry| difference(entry, &configs)));
        if differences.is_empty() {
            plan.action = Action::Skip;
            return Ok(());
        }

        // The registry compacts its topic, whatever the policy was before.
        let is_compacted_registry =
            |entry: &ConfigEntry| plan.name == SCHEMAS_TOPIC && entry.value.as_deref() == Some("compact");
        let policy = entries.iter().find(|entry| entry.name == CLEANUP_POLICY && !is_compacted_registry(entry));
        let has_other_policy = policy.is_some_and(|entry| difference(entry, &configs).is_some());
        let differences = enumerate(differences);
        ensure!(
            partitions.len() >= count && !has_other_policy,
            "this cluster has a topic of that name with {differences}; stop its clients and delete it, or give it these settings"
        );
        plan.warnings.push(format!("this cluster has it with other settings, which stay: {differences}"));
        Ok(())
    }
}

/// How a config of an existing topic differs from the wanted ones.
fn difference(entry: &ConfigEntry, wanted: &ConfigMap) -> Option<String> {
    let ConfigEntry { name, .. } = entry;
    let value = entry.value.as_deref()?;
    match wanted.get(name) {
        Some(wanted) => {
            (normalized(wanted) != normalized(value)).then(|| format!("{name}={value} instead of {wanted}"))
        }
        None => (entry.source == ConfigSource::DynamicTopic).then(|| format!("{name}={value} instead of the default")),
    }
}

/// A broker describes the parsed value, and a backup has the text that was set.
fn normalized(value: &str) -> Vec<String> {
    let item = |text: &str| text.parse::<f64>().map_or_else(|_| text.to_ascii_lowercase(), |number| number.to_string());
    let mut items = Vec::from_iter(value.split(',').map(str::trim).map(item));
    items.sort_unstable();
    items
}
