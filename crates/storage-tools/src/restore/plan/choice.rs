//! Chooses the topics of a restore, among those of the backup and those that only have objects.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use milena_cli::failure::NotFound;
use milena_metadata::SCHEMAS_TOPIC;
use milena_operations::enumerate;
use milena_protocol::Uuid;
use milena_remote::backup::{Backup, TopicBackup};

use super::{Plan, Planner, TopicPlan};
use crate::restore::bucket::is_named;
use crate::restore::left_behind;
use crate::restore::target::DEFAULT_REPLICAS;

impl Planner<'_> {
    pub(super) async fn choose_topics(&self) -> Result<Plan> {
        let mut warnings = Vec::from_iter(self.bucket.unreadable.iter().map(ToString::to_string));
        warnings.extend(self.source.into_iter().flat_map(|source| self.warnings_of_choice(source)));
        let mut plan = Plan {
            source: self.source.cloned(),
            overrides: self.overrides.to_vec(),
            is_rehearsal: self.arguments.rehearse,
            skips_unreadable: self.arguments.skip_unreadable,
            left_behind: left_behind::lines(self.source, self.bucket),
            warnings,
            ..Plan::default()
        };
        let known = self.known_topics().await?;
        let wanted = &self.arguments.topics;
        let mut chosen = BTreeSet::new();
        for wanted in wanted {
            let named = known.iter().filter(|it| is_named(&it.name, &it.topic, wanted));
            let (unlisted, listed): (Vec<_>, Vec<_>) = named.partition(|it| it.source.is_zero());
            match (&*listed, &*unlisted) {
                ([only, ..], _) | ([], [only]) => chosen.insert(only.topic.id),
                ([], []) => return Err(NotFound(format!("topic {wanted} is not in the backup")).into()),
                _ => bail!(
                    "several topics were named {wanted}; choose an id: {}",
                    enumerate(unlisted.iter().map(|it| it.topic.id))
                ),
            };
        }
        for topic in known {
            if chosen.contains(&topic.topic.id) || wanted.is_empty() && !topic.source.is_zero() {
                plan.topics.push(topic);
            } else if topic.source.is_zero() && self.target.topics.get(&topic.name) != Some(&topic.topic.id) {
                plan.unlisted.push(format!("{} (id {})", topic.name, topic.topic.id));
            }
        }
        if plan.topics.is_empty() && self.source.is_none() {
            let mut causes = vec![format!("{} has no backup of another cluster's topics", self.bucket.store)];
            causes.extend(plan.warnings.into_iter().take(1));
            if !plan.unlisted.is_empty() {
                causes.push(format!("--topic restores the segments of {}", enumerate(plan.unlisted)));
            }
            return Err(NotFound(causes.join("; ")).into());
        }
        Ok(plan)
    }

    /// What another backup of the same cluster has, and this one lacks.
    fn warnings_of_choice(&self, source: &Backup) -> Vec<String> {
        let mut warnings =
            Vec::from_iter(source.pending_losses().map(|loss| {
                format!("the cluster had lost group offsets or schemas; --backup {} has them", loss.backup)
            }));

        let newest = &self.bucket.others[&source.incarnation];
        if source.number != newest.number {
            warnings.push(format!(
                "backup {} is newer, and no later run adds its group offsets to the topics that this one restores",
                newest.number
            ));
        }

        let ids = source.topics.values().map(|topic| topic.id).collect::<BTreeSet<_>>();
        let later = newest.topics.iter().filter(|(name, topic)| !ids.contains(&topic.id) && *name != SCHEMAS_TOPIC);
        let later = enumerate(later.map(|(name, _)| name));
        if !later.is_empty() {
            warnings.push(format!(
                "only later backups have these topics; restore them with --topic and without --backup: {later}"
            ));
        }

        let deleted = enumerate(source.users.difference(&newest.users));
        if !deleted.is_empty() {
            warnings.push(format!("these SCRAM users were deleted after this backup: {deleted}"));
        }
        warnings
    }

    /// The topics of the backup, and those that have objects and are in no cluster's backup.
    async fn known_topics(&self) -> Result<Vec<TopicPlan>> {
        let mut known = BTreeMap::new();
        if let Some(source) = self.source {
            for (name, topic) in source.topics.clone() {
                known.insert(topic.id, TopicPlan { name, topic, source: source.incarnation, ..TopicPlan::default() });
            }
        }
        let listed =
            self.bucket.others.values().flat_map(|it| it.topics.values()).map(|it| it.id).collect::<BTreeSet<_>>();
        for (id, (name, highest)) in self.bucket.stored_topics().await? {
            if !listed.contains(&id) {
                known.insert(id, unlisted(&name, id, self.target.brokers));
            }
            let Some(plan) = known.get_mut(&id) else { continue };
            // Partitions may have been added, and tiering enabled, after the backup.
            plan.add_partitions(highest);
            plan.topic.is_tiered |= !plan.topic.configs.contains_key("remote.log.delete.on.disable");
        }
        let mut known = Vec::from_iter(known.into_values());
        known.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(known)
    }
}

/// A topic of which only the objects are known.
fn unlisted(name: &str, id: Uuid, brokers: usize) -> TopicPlan {
    let configs = [("cleanup.policy", "delete"), ("retention.bytes", "-1"), ("retention.ms", "-1")];
    let configs = configs.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    let topic =
        TopicBackup { id, configs, replication_factor: brokers.min(DEFAULT_REPLICAS), ..TopicBackup::default() };
    let warning =
        "it is in no backup, so it gets unlimited retention and no group offsets, and may lack its last partitions";
    TopicPlan { name: name.to_owned(), topic, warnings: vec![warning.to_owned()], ..TopicPlan::default() }
}
