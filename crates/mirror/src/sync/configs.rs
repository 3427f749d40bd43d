//! Keeps the configs of the copies at the values that `Mirror::copy_configs` gives.

use std::sync::Arc;

use milena_client::Error;
use milena_config::mirror::{
    Adjustment, COPIED_CONFIGS, ConfigOwner, CopyConfigs, DELETE_RETENTION, Mirror, TIMESTAMP_DIFFERENCE, TOPIC_KEY,
    Undo, is_kept,
};
use milena_config::policy::{Policies, QUERY_KEY, Violation};
use milena_config::topic::{effective_value, tombstone_grace_ms};
use milena_config::{BrokerConfig, Overrides, definition};
use milena_protocol::messages::incremental_alter_configs_request::{CopiedConfig, TopicChange};

use super::local::Target;
use super::notices::{Kind, Notices};
use super::source::{Cluster, MAX_DESCRIBED, Source};
use super::view::{ByTopic, LocalTopic};

#[derive(Debug, thiserror::Error)]
pub(super) enum UnknownConfigs {
    #[error("the source does not describe its configs: {0}")]
    Unavailable(Error),
    #[error("the source hides its {0}; allow DescribeConfigs on the topic, or give the value with --set")]
    Hidden(&'static str),
}

/// The key among the described configs that says that the source has not set [`DELETE_RETENTION`].
pub(super) const HAS_DEFAULT_DELETE_RETENTION: &str = "default delete.retention.ms";

pub(super) async fn describe(source: &Source<'_>, names: &[Arc<str>]) -> ByTopic<Result<Overrides, Error>> {
    source.configs(names, &[&COPIED_CONFIGS[..], &[TIMESTAMP_DIFFERENCE, TOPIC_KEY, QUERY_KEY]].concat()).await
}

/// The configs that the mirror sets on a topic. It leaves all others alone.
pub(super) fn wanted(
    mirror: &Mirror,
    topic: &str,
    described: Result<Overrides, Error>,
) -> Result<CopyConfigs, UnknownConfigs> {
    let described = match described {
        Err(error) if error.is_retriable() || matches!(error, Error::Timeout { .. }) => {
            return Err(UnknownConfigs::Unavailable(error));
        }
        described => described.unwrap_or_default(),
    };

    let has_default = described.contains_key(HAS_DEFAULT_DELETE_RETENTION);
    let mut configs = mirror.copy_configs(topic, described);
    configs.has_default_delete_retention =
        has_default && mirror.config_owner(topic, DELETE_RETENTION) == Some(ConfigOwner::Source);
    match configs.hidden {
        Some(key) => Err(UnknownConfigs::Hidden(key)),
        None => Ok(configs),
    }
}

/// Why a protected copy keeps its own value of a config.
fn protection(broker: &BrokerConfig, topic: &LocalTopic, key: &str, value: &str) -> Option<Violation> {
    let config = definition::topic().get(key)?;
    let before = effective_value(broker, &topic.configs, config);
    broker.policies().check_protected_config(&topic.name, key, &before, &config.parse(value).ok()?).err()
}

/// The entries of a refused `cleanup.policy` that the copy has already, unless that is its value. With its old policy, the
/// copy of a topic that changes from `delete` to `compact` would expire records that the source keeps.
fn common_cleanup(broker: &BrokerConfig, topic: &LocalTopic, key: &str, value: &str) -> Option<String> {
    let entries = value.split(',').map(str::trim).filter(|entry| protection(broker, topic, key, entry).is_none());
    let common = (key == "cleanup.policy").then(|| Vec::from_iter(entries).join(","))?;
    (topic.configs.get(key) != Some(&common)).then_some(common)
}

/// The rules that the source's policies have for a topic, and that no policy here has for it.
fn missing_rules(broker: &BrokerConfig, topic: &str, described: &Overrides) -> Vec<String> {
    let mut missing = Vec::new();
    for policy in Policies::parse(&[described]).all() {
        for (setting, value) in &policy.rules {
            if !broker.policies().of(topic).any(|local| local.rules.get(setting) == Some(value)) {
                missing.push(format!("{}={value}", milena_config::policy::key(&policy.name, setting)));
            }
        }
    }
    missing
}

/// Compares some of the topics in each round.
#[derive(Default)]
pub(super) struct Rotation {
    /// Those left in this turn.
    due: Vec<Arc<str>>,
    /// The mirror's overrides in the last round. A change applies to all topics at once.
    overrides: Overrides,
    failures: ByTopic<String>,
    adjustments: ByTopic<Vec<Adjustment>>,
    /// The configs that were skipped, because they would weaken a protected copy.
    skipped: ByTopic<Vec<Violation>>,
    missing_rules: ByTopic<Vec<String>>,
}

impl Rotation {
    pub(super) async fn copy(
        &mut self,
        mirror: &Mirror,
        source: &Source<'_>,
        cluster: &Cluster,
        target: &Target<'_>,
        notices: &Notices,
    ) {
        let view = target.view();
        // After a halt this may be the last copy, and the source's topic another one with a shorter retention.
        let follows = |name: &Arc<str>| {
            view.get(name)
                .is_some_and(|it| it.state.is_mirrored() && it.halted.is_empty() && cluster.original(it).is_some())
        };
        let is_altered = self.overrides != mirror.topic_configs;
        if is_altered || self.due.is_empty() {
            self.due = view.keys().cloned().collect();
            self.overrides.clone_from(&mirror.topic_configs);
        }
        let mut names = self.due.split_off(if is_altered { 0 } else { self.due.len().saturating_sub(MAX_DESCRIBED) });
        names.retain(follows);
        let mut changes = Vec::new();
        for (name, described) in describe(source, &names).await {
            self.failures.remove(&name);
            self.skipped.remove(&name);
            let topic = &view[&name];
            if let Ok(described) = &described {
                let missing = missing_rules(&target.context.host.metadata.config(), &name, described);
                self.missing_rules.insert(Arc::clone(&name), missing);
            }
            let mut wanted = wanted(mirror, &name, described).unwrap_or_else(|error| {
                self.failures.insert(Arc::clone(&name), error.to_string());
                CopyConfigs::default()
            });
            self.adjustments.insert(name, std::mem::take(&mut wanted.adjustments));

            let configs = self.changes(target, topic, wanted);
            if !configs.is_empty() {
                changes.push(TopicChange { configs, ..topic.change() });
            }
        }
        // The user may have raised the retention meanwhile.
        if *target.context.mirror() == *mirror {
            for (name, error) in target.change(changes).await {
                self.failures.insert(name.into(), format!("this cluster rejects its configs: {error}"));
            }
        }

        self.failures.retain(|name, _| follows(name));
        self.adjustments.retain(|name, adjustments| !adjustments.is_empty() && follows(name));
        self.skipped.retain(|name, _| follows(name));
        // A halted topic may be the last copy, and needs its protection most.
        self.missing_rules
            .retain(|name, rules| !rules.is_empty() && view.get(name).is_some_and(|it| it.state.is_mirrored()));
        self.report(notices);
    }

    /// The `wanted` values that the copy lacks and may take.
    fn changes(&mut self, target: &Target<'_>, topic: &LocalTopic, wanted: CopyConfigs) -> Vec<CopiedConfig<'static>> {
        let host = &target.context.host;
        let broker = host.metadata.config();
        let omitted = wanted.omitted(tombstone_grace_ms(&broker, &Overrides::new()));
        let followed = wanted.values.into_iter().filter(|(key, _)| !is_kept(&topic.configs, key));

        let mut configs = Vec::new();
        for (key, value) in followed {
            let mut stored = Some(value.clone()).filter(|_| omitted != Some(&*key));
            if topic.configs.get(&key) == stored.as_ref() {
                continue;
            }
            if let Some(violation) = protection(&broker, topic, &key, &value)
                && !Undo::allows(&topic.configs, &key, &value, host.env.now_ms())
            {
                self.skipped.entry(Arc::clone(&topic.name)).or_default().push(violation);
                let Some(common) = common_cleanup(&broker, topic, &key, &value) else { continue };
                stored = Some(common);
            }
            configs.push(CopiedConfig { name: key.into(), value: stored.map(Into::into) });
        }
        configs
    }

    fn report(&self, notices: &Notices) {
        notices.clear(&[Kind::ConfigFailed, Kind::ConfigAdjusted, Kind::ConfigProtected, Kind::PolicyMissing]);
        for (name, rules) in &self.missing_rules {
            let detail = format!("policies are not copied, and the source has {} for it", rules.join(" "));
            notices.add(Kind::PolicyMissing, name, detail);
        }
        for (name, cause) in &self.failures {
            notices.add(Kind::ConfigFailed, name, cause);
        }
        for (name, violations) in &self.skipped {
            for violation in violations {
                notices.add(Kind::ConfigProtected, name, violation);
            }
        }
        for (name, adjustments) in &self.adjustments {
            let texts = Vec::from_iter(adjustments.iter().map(Adjustment::to_string));
            notices.add(Kind::ConfigAdjusted, name, texts.join("; "));
        }
    }
}

#[cfg(test)]
mod tests {
    use milena_protocol::ErrorCode;

    use super::*;

    /// `P`, `R` and `T.` abbreviate the keys.
    fn parse(text: &str) -> Overrides {
        let text = text.replace('P', "cleanup.policy").replace('R', "retention.ms").replace("T.", "message.timestamp.");
        text.split(' ').filter_map(|it| it.split_once('=')).map(|(key, value)| (key.into(), value.into())).collect()
    }

    #[test]
    fn a_topic_gets_the_values_of_the_source_and_then_those_of_the_mirror() {
        let denied = Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
        // The topic, the source's values, the mirror's, and whether it has its own retention.
        let cases = [
            ("t", Ok("P=delete R=5 min.insync.replicas=3 milena.mirror=frozen"), "", false, Some("P=delete R=5")),
            ("t", Ok("P=delete R=5"), "R=9 segment.ms=1", false, Some("P=delete R=9 segment.ms=1")),
            ("t", Ok("P=delete R=5 retention.bytes=1 delete.R=2"), "", true, Some("P=delete delete.R=2")),
            ("t", Ok("P=delete"), "", false, None),
            ("t", denied, "R=9", false, None),
            ("t", denied, "P=delete R=9", false, Some("P=delete R=9")),
            ("t", Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION), "P=delete R=9", false, None),
            ("t", Ok("P= T.difference.max.ms=7"), "", true, Some("P= T.after.max.ms=7 T.before.max.ms=7")),
            (
                "t",
                Ok("P= T.difference.max.ms=7 T.after.max.ms=8 T.before.max.ms=9223372036854775807"),
                "",
                true,
                Some("P= T.after.max.ms=8 T.before.max.ms=7"),
            ),
            ("_schemas", denied, "P=delete R=9", false, Some("P=compact")),
        ];
        for (topic, source, set, has_own_retention, expected) in cases {
            let mirror = Mirror { topic_configs: parse(set), has_own_retention, ..Default::default() };
            let wanted = wanted(&mirror, topic, source.map(parse).map_err(Error::from));
            assert_eq!(wanted.ok().map(|it| it.values), expected.map(parse), "{source:?}, {set}");
        }
    }
}
