//! No broker setting is ignored silently. A static one without effect is reported at the start. A dynamic change without effect
//! is rejected, unless a single Kafka node with plaintext listeners would not act on it either; then it is stored and logged.

use crate::Overrides;
use crate::alter::Change;
use crate::broker::BrokerConfig;
use crate::definition::{self, Definition, UpdateMode};
use crate::dynamic::{definition_of, listener_base, refuse_names};
use crate::error::AlterError;
use crate::providers::is_provider_setting;

/// Keys of features that Milena lacks. Ignoring one would bypass a check or hide records, so any value other than an empty one or
/// `false` fails the start.
pub const UNSUPPORTED_KEYS: [&str; 4] = [
    "authorizer.class.name",
    "alter.config.policy.class.name",
    "create.topic.policy.class.name",
    "remote.log.storage.system.enable",
];

/// Keys that take effect with a listener's prefix.
const PER_LISTENER: [&str; 2] = ["max.connection.creation.rate", "max.connections"];

/// Keys that Kafka applies while it runs, and Milena only at the start.
const START_ONLY: [&str; 3] = ["listener.security.protocol.map", "listeners", "num.network.threads"];

/// Prefixes of the keys for TLS, SASL, tiered storage and replication between brokers. Tools such as `kafka-reassign-partitions`
/// set them on every cluster.
const NOT_APPLICABLE: [&str; 8] = [
    "follower.",
    "leader.replication.",
    "log.local.",
    "log.remote.",
    "num.replica.fetchers",
    "remote.",
    "sasl.",
    "ssl.",
];

/// Whether the running node acts on a dynamic change of this key.
pub(crate) fn follows_changes(definition: &Definition) -> bool {
    definition.effective && definition.update_mode != UpdateMode::ReadOnly && !START_ONLY.contains(&definition.name)
}

/// Whether `name` is a connection limit of a listener that the node opens. Kafka, too, requires the prefix in lower case.
pub(crate) fn is_listener_limit(config: &BrokerConfig, name: &str) -> bool {
    PER_LISTENER.iter().any(|key| {
        let listener = name.strip_prefix("listener.name.").and_then(|rest| rest.strip_suffix(key)?.strip_suffix('.'));
        listener.is_some_and(|listener| config.broker_listeners().any(|open| open.name.to_lowercase() == listener))
    })
}

/// The names of the stored dynamic settings that have no effect.
pub fn dynamic_without_effect(config: &BrokerConfig) -> Vec<&str> {
    let has_effect = |name: &str| {
        definition::broker().get(name).is_some_and(follows_changes)
            || is_provider_setting(name)
            || is_listener_limit(config, name)
    };
    let dynamic = config.dynamic();
    let names = dynamic.broker.keys().chain(dynamic.default.keys().filter(|name| !dynamic.broker.contains_key(*name)));
    names.map(String::as_str).filter(|name| !has_effect(name)).collect()
}

/// Rejects the changes of a broker resource that Kafka would act on and Milena would not. Deleting a key is allowed, and so is
/// setting it to the value that is stored (`existing`) or in effect.
///
/// # Errors
/// INVALID_REQUEST with the names.
pub fn check_changes(config: &BrokerConfig, existing: &Overrides, changes: &[Change]) -> Result<(), AlterError> {
    let set = changes.iter().filter_map(|change| Some((change.name.clone(), change.value.clone()?)));
    let set: Overrides = set.collect();
    let is_ignored = |name: &str| {
        let Some(definition) = definition_of(name) else { return false };
        let only_kafka_acts = match listener_base(name) {
            Some(base) => base == "num.network.threads",
            None => !follows_changes(definition) && !NOT_APPLICABLE.iter().any(|prefix| name.starts_with(prefix)),
        };
        let in_effect = definition.parse(&set[name]).is_ok_and(|value| value == *config.value(definition.name));
        only_kafka_acts && !in_effect && existing.get(name) != set.get(name)
    };
    refuse_names(&set, "Cannot update these configs dynamically, because the change would have no effect", is_ignored)
}
