//! The configs that a mirror sets on a copy. They follow the source's effective values, because a different default here
//! would delete records.

use super::Mirror;
use super::vendor::{self, Adjustment};
use crate::Overrides;

/// The topic configs that follow the source's effective values.
pub const COPIED_CONFIGS: [&str; 11] = [
    "cleanup.policy",
    "compression.type",
    "delete.retention.ms",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.timestamp.after.max.ms",
    "message.timestamp.before.max.ms",
    "message.timestamp.type",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
];
/// Before Kafka 4.0, this applies in place of either of the two timestamp limits that is unlimited or unknown.
pub const TIMESTAMP_DIFFERENCE: &str = "message.timestamp.difference.max.ms";

/// The one config whose default is safer than any value that says the same.
pub const DELETE_RETENTION: &str = "delete.retention.ms";

const TIMESTAMP_LIMITS: [&str; 2] = ["message.timestamp.after.max.ms", "message.timestamp.before.max.ms"];
const POLICY: &str = "cleanup.policy";
const SCHEMAS_TOPIC: &str = "_schemas";

/// Where a mirror takes the value of a copy's config from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfigOwner {
    /// The source's topic.
    Source,
    /// Its own `topic_configs`.
    Mirror,
}

/// The configs that a mirror sets on one topic. It leaves all others alone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CopyConfigs {
    /// By name.
    pub values: Overrides,
    /// The source's values that Kafka rejects.
    pub adjustments: Vec<Adjustment>,
    /// A config that the source hides, and without which the topic cannot be copied.
    pub hidden: Option<&'static str>,
    /// Whether the value of [`DELETE_RETENTION`] is the source's default.
    pub has_default_delete_retention: bool,
}

impl CopyConfigs {
    /// The value that a copy must not store, because that would end the `grace_ms` that its broker gives tombstones.
    pub fn omitted(&self, grace_ms: i64) -> Option<&'static str> {
        let is_a_day = self.values.get(DELETE_RETENTION).is_some_and(|value| value == "86400000");
        (self.has_default_delete_retention && is_a_day && grace_ms > 0).then_some(DELETE_RETENTION)
    }
}

impl Mirror {
    /// `None` if the mirror leaves this config of a copied topic alone.
    pub fn config_owner(&self, topic: &str, key: &str) -> Option<ConfigOwner> {
        // A policy, retention or tiering that was meant for the other topics must not remove schemas.
        if topic != SCHEMAS_TOPIC && self.topic_configs.contains_key(key) {
            return Some(ConfigOwner::Mirror);
        }

        let is_own_retention = self.has_own_retention && key.starts_with("retention.");
        (COPIED_CONFIGS.contains(&key) && !is_own_retention).then_some(ConfigOwner::Source)
    }

    /// The configs of a copy, given the effective values that the source has described.
    pub fn copy_configs(&self, topic: &str, described: Overrides) -> CopyConfigs {
        let is_from = |owner, key: &str| self.config_owner(topic, key) == Some(owner);

        let mut values = with_timestamp_limits(described);
        values.retain(|key, _| is_from(ConfigOwner::Source, key));
        let adjustments = vendor::adjust(&mut values);

        for (key, value) in &self.topic_configs {
            if is_from(ConfigOwner::Mirror, key) {
                values.insert(key.clone(), value.clone());
            }
        }

        if topic == SCHEMAS_TOPIC {
            values.entry(POLICY.to_owned()).or_insert_with(|| "compact".to_owned());
            return CopyConfigs { values, adjustments, ..CopyConfigs::default() };
        }
        let is_hidden = |key: &&str| is_from(ConfigOwner::Source, key) && !values.contains_key(*key);
        let hidden = [POLICY, "retention.ms"].into_iter().find(is_hidden);
        CopyConfigs { values, adjustments, hidden, ..CopyConfigs::default() }
    }
}

fn with_timestamp_limits(mut configs: Overrides) -> Overrides {
    let Some(difference) = configs.remove(TIMESTAMP_DIFFERENCE) else { return configs };
    for key in TIMESTAMP_LIMITS {
        if configs.get(key).is_none_or(|limit| limit.parse() == Ok(i64::MAX)) {
            configs.insert(key.to_owned(), difference.clone());
        }
    }
    configs
}
