//! The changes that policies refuse, as pure functions. A bound refuses only a violation that is new or worse. Without an
//! earlier value, each violation is new.

use std::fmt;

use super::bound::Number;
use super::keys::LOWERABLE;
use super::{Policies, Policy, key};
use crate::value::Value;

const SCHEMAS_TOPIC: &str = "_schemas";
/// The cluster creates these with settings of its own, so no bound applies to them.
const OWN_TOPICS: [&str; 5] =
    ["__consumer_offsets", "__remote_log_metadata", "__share_group_state", "__transaction_state", SCHEMAS_TOPIC];
/// The config whose bound skips some topics.
pub const RETENTION_MS: &str = "retention.ms";
/// The protected configs that matter only in a compacted topic.
pub const COMPACTION_CONFIGS: [&str; 3] = ["delete.retention.ms", "max.compaction.lag.ms", "min.compaction.lag.ms"];
/// The configs that [`deletes_more`] compares.
const PROTECTED_CONFIGS: [&str; 8] = [
    "cleanup.policy",
    "delete.retention.ms",
    "max.compaction.lag.ms",
    "min.compaction.lag.ms",
    "remote.log.delete.on.disable",
    "remote.storage.enable",
    "retention.bytes",
    RETENTION_MS,
];

/// A refusal, as a sentence without its full stop. It names the policy, the topic, the value and the bound.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Violation(String);

type Verdict = Result<(), Violation>;

/// Equal for topics whose config changes get the same verdicts, apart from the topic's name in a refusal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopicClass {
    /// One bit for the position of each policy that selects the topic.
    policies: u128,
    own_topic: Option<usize>,
    is_repartition: bool,
}

impl Policies {
    /// The class of a topic, which need not exist.
    pub fn class_of(&self, topic: &str) -> TopicClass {
        TopicClass {
            policies: self.selection.positions(topic).map(|position| 1 << position).sum(),
            own_topic: OWN_TOPICS.iter().position(|own| *own == topic),
            is_repartition: is_repartition(topic),
        }
    }

    /// Refuses an action that destroys records, if the topic is protected. `refusal` says what cannot be done.
    pub fn check_unprotected(&self, topic: &str, refusal: &str) -> Verdict {
        match self.of(topic).find(|policy| policy.protects) {
            Some(policy) => Err(policy.protection(topic, refusal)),
            None => Ok(()),
        }
    }

    /// Judges the deletion of a topic.
    pub fn check_deletion(&self, topic: &str) -> Verdict {
        self.check_unprotected(topic, "it cannot be deleted")
    }

    /// Judges a higher log start, by DeleteRecords or from the source of a mirror.
    pub fn check_record_deletion(&self, topic: &str) -> Verdict {
        if is_repartition(topic) {
            return Ok(());
        }
        self.check_unprotected(topic, "its records cannot be deleted")
    }

    /// Judges the change of a config's effective value by protection alone.
    pub fn check_protected_config(&self, topic: &str, config: &str, before: &Value, after: &Value) -> Verdict {
        // The schema registry makes this change if a client has created its topic, whose schemas would otherwise expire.
        let keeps_schemas = topic == SCHEMAS_TOPIC && matches!(after, Value::List(policy) if *policy == ["compact"]);
        if keeps_schemas || !deletes_more(config, before, after) {
            return Ok(());
        }
        let Some(policy) = self.of(topic).find(|policy| policy.protects) else { return Ok(()) };
        Err(policy.protection(topic, &change(config, before, after)))
    }

    /// The same for a request that changes the topic's own config, which may lower the retention of a listed topic.
    pub fn check_own_config(&self, topic: &str, config: &str, before: &Value, after: &Value) -> Verdict {
        let Err(refusal) = self.check_protected_config(topic, config, before, after) else { return Ok(()) };
        if !matches!(config, "retention.bytes" | RETENTION_MS) {
            return Err(refusal);
        }

        let Some(policy) = self.of(topic).find(|policy| policy.protects && !policy.allows_lower_retention(topic))
        else {
            return Ok(());
        };
        let refusal = policy.protection(topic, &change(config, before, after));
        Err(Violation(format!("{refusal}. To allow only this, list it in {}", key(&policy.name, LOWERABLE))))
    }

    /// The policies whose bounds apply to a topic.
    pub fn bounding<'a>(&'a self, topic: &str) -> impl Iterator<Item = &'a Policy> + use<'a> {
        let is_exempt = OWN_TOPICS.contains(&topic);
        self.of(topic).filter(move |_| !is_exempt)
    }

    /// The positions in [`all`](Self::all) of the policies whose `max.total.partitions` counts a topic.
    pub fn counting<'a>(&'a self, topic: &str) -> impl Iterator<Item = usize> + use<'a> {
        let is_exempt = OWN_TOPICS.contains(&topic);
        self.selection.positions(topic).filter(move |position| !is_exempt && self.all[*position].limits_total())
    }

    /// Judges the change of a config's effective value, in a topic that is not [only compacted](is_only_compacted).
    pub fn check_config(&self, topic: &str, config: &str, before: &Value, after: &Value) -> Verdict {
        self.check_protected_config(topic, config, before, after)?;
        self.check_bounds(topic, config, Some(before), after)
    }

    /// The same by the bounds alone.
    pub fn check_bounds(&self, topic: &str, config: &str, before: Option<&Value>, after: &Value) -> Verdict {
        self.bounding(topic).try_for_each(|policy| policy.check_config(topic, config, before, after))
    }

    /// Tells the topics for which [`check_config`](Self::check_config) can fail, at a fraction of its cost. `None` if it
    /// can fail for none.
    pub fn may_refuse(&self, config: &str, before: &Value, after: &Value) -> Option<impl Fn(&str) -> bool> {
        let refuses = Vec::from_iter(self.all.iter().map(|policy| {
            (policy.protects && deletes_more(config, before, after))
                || policy.bounds.get(config).is_some_and(|bound| bound.is_worsened(config, Some(before), after))
        }));
        let any = refuses.contains(&true);
        any.then_some(move |topic: &str| self.selection.positions(topic).any(|position| refuses[position]))
    }

    /// A policy that restricts this config of its topics.
    pub fn restricting(&self, config: &str) -> Option<&Policy> {
        let is_protected = PROTECTED_CONFIGS.contains(&config);
        self.all.iter().find(|policy| (policy.protects && is_protected) || policy.bounds.contains_key(config))
    }

    /// Judges further partitions by protection alone. The cluster finds its state in its own topics by their partition count.
    pub fn check_protected_growth(&self, topic: &str) -> Verdict {
        if !OWN_TOPICS.contains(&topic) {
            return Ok(());
        }
        self.check_unprotected(topic, "its partition count cannot change")
    }

    /// Judges a reassignment of one partition.
    pub fn check_reassignment(&self, topic: &str, replicas_before: usize, replicas: usize) -> Verdict {
        if replicas >= replicas_before {
            return Ok(());
        }
        self.bounding(topic).try_for_each(|policy| policy.check_replication_factor(topic, replicas))
    }
}

impl Policy {
    /// Judges the name of a topic that this policy selects.
    pub fn check_name(&self, topic: &str) -> Verdict {
        if !self.forbids_creation {
            return Ok(());
        }
        let exclude = key(&self.name, "exclude");
        Err(self.violation(topic, "allow.create", format_args!("its name is not among those in {exclude}")))
    }

    /// Judges the number of a partition's replicas.
    pub fn check_replication_factor(&self, topic: &str, replicas: usize) -> Verdict {
        if self.min_replication_factor.is_none_or(|min| replicas >= min) {
            return Ok(());
        }
        Err(self.violation(topic, "min.replication.factor", format_args!("a replication factor of {replicas}")))
    }

    /// Judges the number of a topic's partitions.
    pub fn check_partitions(&self, topic: &str, count: usize) -> Verdict {
        if self.max_partitions.is_none_or(|max| count <= max) {
            return Ok(());
        }
        Err(self.violation(topic, "max.partitions", format_args!("{count} partitions")))
    }

    /// Whether it has `max.total.partitions`.
    pub fn limits_total(&self) -> bool {
        self.max_total_partitions.is_some()
    }

    /// Judges the number of the partitions of all selected topics.
    pub fn check_total(&self, total: usize) -> Verdict {
        let Some(max) = self.max_total_partitions.filter(|max| total > *max) else { return Ok(()) };
        Err(Violation(format!("Policy {} has max.total.partitions={max}: {total} partitions are too many", self.name)))
    }

    /// The topic configs that have a bound.
    pub fn bounded_configs(&self) -> impl Iterator<Item = &'static str> {
        self.bounds.keys().copied()
    }

    /// Judges a config's effective value by its bound.
    pub fn check_config(&self, topic: &str, config: &str, before: Option<&Value>, after: &Value) -> Verdict {
        let is_worsened = self.bounds.get(config).is_some_and(|bound| bound.is_worsened(config, before, after));
        if !is_worsened || (config == RETENTION_MS && is_repartition(topic)) {
            return Ok(());
        }
        Err(self.violation(topic, &format!("config.{config}"), format_args!("{config}={}", shown(after))))
    }

    fn violation(&self, topic: &str, setting: &str, value: fmt::Arguments<'_>) -> Violation {
        let bound = &self.rules[setting];
        Violation(format!("Policy {} has {setting}={bound}, which topic {topic} violates: {value}", self.name))
    }

    fn protection(&self, topic: &str, refusal: &str) -> Violation {
        let exclude = key(&self.name, "exclude");
        Violation(format!("Policy {} protects topic {topic}: {refusal} unless {exclude} lists the topic", self.name))
    }
}

/// Whether a topic may lose records with the new value that it keeps with the old one.
fn deletes_more(config: &str, before: &Value, after: &Value) -> bool {
    match (config, before, after) {
        (
            "retention.bytes"
            | RETENTION_MS
            | "delete.retention.ms"
            | "max.compaction.lag.ms"
            | "min.compaction.lag.ms",
            ..,
        ) => Number::of(config, after) < Number::of(config, before),
        ("cleanup.policy", Value::List(before), Value::List(after)) => after.iter().any(|it| !before.contains(it)),
        ("remote.log.delete.on.disable", Value::Boolean(false), Value::Boolean(true)) => true,
        // The consent to delete the remote segments may be older than the protection.
        ("remote.storage.enable", Value::Boolean(true), Value::Boolean(false)) => true,
        _ => false,
    }
}

/// Such a topic has no retention, because Kafka Streams purges it.
fn is_repartition(topic: &str) -> bool {
    topic.ends_with("-repartition")
}

/// Whether a topic with this `cleanup.policy` ignores its `retention.ms`, so that no bound applies to that.
pub fn is_only_compacted(cleanup_policy: &Value) -> bool {
    matches!(cleanup_policy, Value::List(entries) if !entries.is_empty() && entries.iter().all(|it| it == "compact"))
}

fn change(config: &str, before: &Value, after: &Value) -> String {
    format!("{config} cannot change from {} to {}", shown(before), shown(after))
}

fn shown(value: &Value) -> String {
    value.text().filter(|text| !text.is_empty()).unwrap_or_else(|| "\"\"".to_owned())
}
