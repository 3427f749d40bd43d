//! Rules for a single broker key: its listener prefix, its synonyms, and whether and at which level it may change at
//! runtime.

mod references;

pub(crate) use references::resolve;

use crate::Overrides;
use crate::definition::{self, Definition, UpdateMode};
use crate::error::ConfigError;
use crate::policy;

/// The keys that the authorizer reads. Kafka has no definitions for them, so DescribeConfigs hides their values.
pub(crate) const AUTHORIZER_KEYS: [&str; 2] = ["allow.everyone.if.no.acl.found", "super.users"];

/// A client's key that a node's own login reads too. Kafka has no definition of it for brokers.
pub(crate) const URL_ENCODE: &str = "sasl.oauthbearer.header.urlencode";

const MECHANISM_PREFIXES: [&str; 5] = ["gssapi.", "oauthbearer.", "plain.", "scram-sha-256.", "scram-sha-512."];

/// Keys that DescribeConfigs recognises with a mechanism's prefix: `listener.name.{listener}.{mechanism}.{key}`.
const LISTENER_MECHANISM_KEYS: [&str; 5] = [
    "connections.max.reauth.ms",
    "sasl.jaas.config",
    "sasl.login.callback.handler.class",
    "sasl.login.class",
    "sasl.server.callback.handler.class",
];

/// Keys that may only change with a listener's prefix.
pub(crate) const LISTENER_ONLY: [&str; 10] = [
    "ssl.key.password",
    "ssl.keystore.certificate.chain",
    "ssl.keystore.key",
    "ssl.keystore.location",
    "ssl.keystore.password",
    "ssl.keystore.type",
    "ssl.truststore.certificates",
    "ssl.truststore.location",
    "ssl.truststore.password",
    "ssl.truststore.type",
];

/// Keys that may be set cluster-wide even with a listener prefix.
const CLUSTER_LEVEL_LISTENER_KEYS: [&str; 3] =
    ["max.connection.creation.rate", "max.connections", "num.network.threads"];

/// Keys that Kafka applies while it runs, and Milena only at the start.
const START_ONLY: [&str; 1] = ["num.network.threads"];

/// Groups of synonyms, highest precedence first.
const SYNONYMS: [&[&str]; 3] = [
    &["log.roll.ms", "log.roll.hours"],
    &["log.roll.jitter.ms", "log.roll.jitter.hours"],
    &["log.retention.ms", "log.retention.minutes", "log.retention.hours"],
];

/// Base key of a name with the prefix of a listener, of a SASL mechanism, or of both. A listener's name can contain dots.
pub fn listener_base(name: &str) -> Option<&str> {
    let is_base = |key: &&str| {
        (is_security(key) && definition::broker().get(key).is_some())
            || CLUSTER_LEVEL_LISTENER_KEYS.contains(key)
            || *key == URL_ENCODE
    };
    let Some(rest) = name.strip_prefix("listener.name.") else {
        return MECHANISM_PREFIXES
            .iter()
            .find_map(|prefix| name.strip_prefix(prefix))
            .filter(|key| is_security(key))
            .filter(is_base);
    };
    rest.match_indices('.').map(|(at, _)| &rest[at + 1..]).find(is_base).or_else(|| described_base(name))
}

/// Whether the TLS or SASL key `name` has no prefix, or prefixes with which `listener` reads it.
pub(crate) fn is_in_scope(name: &str, listener: &str) -> bool {
    const SHARED: [&str; 5] = ["connection.failed.", "sasl.enabled.", "sasl.mechanism.", "sasl.server.max.", "ssl."];
    let base = listener_base(name).unwrap_or(name);
    let prefix = &name[..name.len() - base.len()];
    match prefix.strip_prefix(&format!("listener.name.{}.", listener.to_lowercase())).unwrap_or(prefix) {
        "" => true,
        mechanism if base.starts_with("sasl.oauthbearer.") => mechanism == "oauthbearer.",
        mechanism if base.starts_with("sasl.kerberos.") => mechanism == "gssapi.",
        mechanism => MECHANISM_PREFIXES.contains(&mechanism) && !SHARED.iter().any(|shared| base.starts_with(shared)),
    }
}

/// The base key in Kafka's DescribeConfigs, which hides the values of some prefixed keys although they apply.
fn described_base(name: &str) -> Option<&str> {
    let rest = name.strip_prefix("listener.name.")?;
    let (_, base) = rest.split_once('.')?;
    let mechanism_key = LISTENER_MECHANISM_KEYS.into_iter().find(|key| base.ends_with(key));
    Some(mechanism_key.map_or(base, |key| &base[base.len() - key.len()..]))
}

/// Names under which a broker key's value may be set, in the order they are looked up.
pub fn synonyms(name: &str) -> Vec<&str> {
    if let Some(group) = SYNONYMS.iter().find(|group| group.contains(&name)) {
        return group.to_vec();
    }
    if name == "log.flush.interval.ms" {
        return vec!["log.flush.interval.ms", "log.flush.scheduler.interval.ms"];
    }
    std::iter::once(name).chain(described_base(name)).collect()
}

/// The definition of a broker key, with or without a listener's prefix.
pub fn definition_of(name: &str) -> Option<&'static Definition> {
    let catalog = definition::broker();
    catalog
        .get(name)
        .or_else(|| listener_base(name).and_then(|base| catalog.get(base)))
        .or_else(|| policy::definition(name))
}

/// As [`definition_of`], for DescribeConfigs.
pub(crate) fn described_definition(name: &str) -> Option<&'static Definition> {
    definition::broker().get(described_base(name).unwrap_or(name)).or_else(|| policy::definition(name))
}

/// Whether a key may change at runtime. False for listener-prefixed and unknown keys.
pub fn is_dynamic(name: &str) -> bool {
    definition::broker().get(name).is_some_and(|d| d.update_mode != UpdateMode::ReadOnly) || policy::is_key(name)
}

/// Validates a value against its key's definition. Unknown keys accept any value.
///
/// # Errors
/// Kafka's message.
pub fn check_value(name: &str, text: &str) -> Result<(), ConfigError> {
    // `policy::check_changes` validates these, and only if a request sets them.
    if policy::is_key(name) {
        return Ok(());
    }
    definition_of(name).map_or(Ok(()), |definition| definition.parse(text).map(drop))
}

/// Merges `above` over `below`. An entry in `above` also hides its synonyms.
pub(crate) fn overlay(below: &Overrides, above: &Overrides) -> Overrides {
    let mut result = below.clone();
    for name in above.keys() {
        for hidden in SYNONYMS.iter().find(|group| group.contains(&name.as_str())).copied().unwrap_or_default() {
            result.remove(*hidden);
        }
    }
    result.extend(above.iter().map(|(n, v)| (n.clone(), v.clone())));
    result
}

/// Removes the stored entries that would be rejected on their own, so that they neither take effect nor block
/// later changes. Returns the reason for each.
pub(crate) fn remove_invalid(props: &mut Overrides, per_broker: bool) -> Vec<ConfigError> {
    let (_, mut invalid) = resolve(props, props);
    let misplaced = |name: &&String| {
        is_read_only(name) || LISTENER_ONLY.contains(&name.as_str()) || (!per_broker && is_per_broker(name))
    };
    for name in props.keys().filter(misplaced) {
        invalid
            .push((name.clone(), ConfigError::rule(name, format!("{name} cannot be set dynamically at this level"))));
    }
    for (name, _) in &invalid {
        props.remove(name);
    }
    invalid.into_iter().map(|(_, error)| error).collect()
}

pub(crate) fn is_read_only(name: &str) -> bool {
    definition::broker().get(name).is_some_and(|d| d.update_mode == UpdateMode::ReadOnly)
}

pub(crate) fn is_per_broker(name: &str) -> bool {
    definition::broker().get(name).is_some_and(|d| d.update_mode == UpdateMode::PerBroker)
        || listener_base(name).is_some_and(|base| !CLUSTER_LEVEL_LISTENER_KEYS.contains(&base))
}

/// Whether the running node acts on a dynamic change of this key.
pub(crate) fn applies_dynamically(definition: &Definition) -> bool {
    let name = definition.name;
    let is_start_only = START_ONLY.contains(&name) || (is_security(name) && !LISTENER_ONLY.contains(&name));
    definition.effective && definition.update_mode != UpdateMode::ReadOnly && !is_start_only
}

/// Whether the key, without a prefix, configures TLS or SASL.
pub fn is_security(name: &str) -> bool {
    ["ssl.", "sasl.", "connections.max.reauth.", "connection.failed."].iter().any(|prefix| name.starts_with(prefix))
}
