//! No broker setting is ignored silently. A static one without effect is reported at the start. A dynamic change without effect
//! is rejected, unless a running Kafka node would not act on it either; then it is stored and logged.

use std::cell::LazyCell;

use crate::Overrides;
use crate::alter::Change;
use crate::broker::{BrokerConfig, Listener, SecurityProtocol};
use crate::broker_key::{
    AUTHORIZER_KEYS, URL_ENCODE, applies_dynamically, definition_of, is_in_scope, is_security, listener_base,
};
use crate::definition;
use crate::dynamic::reject_names;
use crate::error::AlterError;
use crate::policy;
use crate::providers::is_provider_setting;
use crate::settings::{Setting, Settings, Warning, is_known};

/// Keys of features that Milena lacks. Ignoring one would bypass a check, so any value other than an empty one or
/// `false` fails the start.
pub const UNSUPPORTED_KEYS: [&str; 2] = ["alter.config.policy.class.name", "create.topic.policy.class.name"];

/// Keys that name a Java plugin for TLS or SASL. A listener that would use the plugin accepts only Kafka's built-in classes.
pub const CLASS_KEYS: [&str; 8] = [
    "principal.builder.class",
    "sasl.client.callback.handler.class",
    "sasl.login.callback.handler.class",
    "sasl.login.class",
    "sasl.oauthbearer.jwt.retriever.class",
    "sasl.oauthbearer.jwt.validator.class",
    "security.providers",
    "ssl.engine.factory.class",
];

/// The only supported value of `authorizer.class.name`.
pub const STANDARD_AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";

/// The only value of `replica.selector.class` that changes anything.
pub const RACK_AWARE_SELECTOR: &str = "org.apache.kafka.common.replica.RackAwareReplicaSelector";

/// The only value of `group.streams.topology.description.plugin.class` that changes anything.
pub const IN_MEMORY_DESCRIPTIONS: &str = "org.apache.kafka.server.streams.InMemoryTopologyDescriptionPlugin";

/// Keys that take effect with a listener's prefix.
const PER_LISTENER: [&str; 2] = ["max.connection.creation.rate", "max.connections"];

/// Prefixes of the keys that Kafka, too, ignores unless their feature is on.
const NOT_APPLICABLE: [&str; 3] = ["remote.", "sasl.", "ssl."];

/// Prefixes of the keys that only a node with tiered storage reads.
const TIERING: [&str; 5] = ["follower.fetch.last.tiered.", "log.local.", "log.remote.", "milena.remote.", "remote."];

/// The first of the [`UNSUPPORTED_KEYS`] that is turned on.
pub fn unsupported_key(config: &BrokerConfig) -> Option<&'static str> {
    UNSUPPORTED_KEYS.into_iter().find(|name| !matches!(config.text(name).as_deref(), None | Some("" | "false")))
}

impl Settings {
    /// A startup warning that lists the settings whose values have no effect.
    pub fn without_effect(&self) -> Option<Warning> {
        let config = LazyCell::new(|| BrokerConfig::load(self).ok());
        let lacks_tiering = |name: &str| {
            (self.is_plugin_setting(name) || (is_known(name) && TIERING.iter().any(|prefix| name.starts_with(prefix))))
                && !config.as_ref().is_some_and(BrokerConfig::remote_log_storage_system_enable)
        };
        let has_no_effect = |(name, setting): &(&str, &Setting)| match listener_base(name) {
            _ if policy::is_key(name) => false,
            base if is_read_by_listeners(name) => {
                !config.as_ref().is_some_and(|config| secures_listener(config, name) || secures_https(config, name))
                    && (base.is_some() || !is_default(name, setting))
            }
            Some(_) => is_known(name) && !config.as_ref().is_some_and(|config| is_listener_limit(config, name)),
            None if lacks_tiering(name) => !is_default(name, setting),
            None if AUTHORIZER_KEYS.contains(name) => !config.as_ref().is_some_and(BrokerConfig::has_authorizer),
            None if *name == "replica.selector.class" => ![RACK_AWARE_SELECTOR, ""].contains(&setting.value.trim()),
            None if *name == "group.streams.topology.description.plugin.class" => {
                ![IN_MEMORY_DESCRIPTIONS, ""].contains(&setting.value.trim())
            }
            // Without a file, `log.dirs` has a built-in value.
            None if *name == "log.dir" => !self.has_file() || self.get("log.dirs").is_some(),
            None => is_without_effect(name, setting),
        };
        let ignored: Vec<&str> = self.iter().filter(has_no_effect).map(|(name, _)| name).collect();
        (!ignored.is_empty()).then(|| Warning { message: format!("without effect: {}", ignored.join(", ")) })
    }
}

/// Whether `name` is a TLS or SASL key that Milena acts on. Two of the [`CLASS_KEYS`] select how a node gets its token.
fn is_read_by_listeners(name: &str) -> bool {
    let others = [URL_ENCODE, "sasl.login.callback.handler.class", "sasl.oauthbearer.jwt.retriever.class"];
    others.contains(&listener_base(name).unwrap_or(name))
        || definition_of(name).is_some_and(|d| d.effective && is_security(d.name))
}

fn is_without_effect(name: &str, setting: &Setting) -> bool {
    definition_of(name).is_some_and(|d| !d.effective) && !is_default(name, setting) && !UNSUPPORTED_KEYS.contains(&name)
}

fn is_default(name: &str, setting: &Setting) -> bool {
    definition_of(name).is_some_and(|d| d.default_text().unwrap_or_default() == setting.value.trim())
}

/// Whether a TLS or SASL key applies to a listener that has this layer. As in Kafka, `sasl.jaas.config` needs a prefix,
/// and with SASL so does `ssl.client.auth`.
fn secures(name: &str, listener: &str, protocol: SecurityProtocol) -> bool {
    let base = listener_base(name).unwrap_or(name);
    let has_layer = if base.starts_with("ssl.") { protocol.has_tls() } else { protocol.has_sasl() };
    let needs_listener = base == "sasl.jaas.config" || (base == "ssl.client.auth" && protocol.has_sasl());
    has_layer && is_in_scope(name, listener) && (!needs_listener || name.starts_with("listener.name."))
}

fn secures_listener(config: &BrokerConfig, name: &str) -> bool {
    config.used_listeners().any(|(listener, protocol)| secures(name, listener, protocol))
}

/// Whether `new` sets a TLS or SASL key that `listener` reads only when it opens. A broker rejects that for an open listener, so
/// the listener was removed and added between the two configs.
pub fn was_replaced(listener: &Listener, old: &BrokerConfig, new: &BrokerConfig) -> bool {
    new.dynamic().broker.iter().any(|(name, value)| {
        is_read_at_opening(name, listener) && old.dynamic().broker.get(name).or(old.statics().get(name)) != Some(value)
    })
}

/// The keys that `listener` reads only when it opens, and whose values change because `new` has no dynamic one.
pub fn reverted_keys<'a>(listener: &Listener, old: &'a BrokerConfig, new: &BrokerConfig) -> Vec<&'a str> {
    let is_reverted = |name: &&str| {
        !new.dynamic().broker.contains_key(*name) && old.effective().get(*name) != new.effective().get(*name)
    };
    let names = old.dynamic().broker.keys().map(String::as_str);
    names.filter(is_reverted).filter(|name| is_read_at_opening(name, listener)).collect()
}

fn is_read_at_opening(name: &str, listener: &Listener) -> bool {
    definition_of(name).is_some_and(|d| d.effective && is_security(d.name) && !applies_dynamically(d))
        && secures(name, &listener.name, listener.protocol)
}

/// Whether the console, the metrics, the schema registry or the REST proxy has TLS.
pub fn serves_https(config: &BrokerConfig) -> bool {
    let keys =
        ["milena.console.listener", "milena.metrics.listener", "milena.registry.listener", "milena.rest.listener"];
    keys.into_iter().any(|key| config.str(key).is_some_and(|address| address.starts_with("https://")))
}

fn secures_https(config: &BrokerConfig, name: &str) -> bool {
    name.trim_start_matches("listener.name.https.").starts_with("ssl.") && serves_https(config)
}

/// Whether `name` is a connection limit of a listener that the node opens. Kafka, too, requires the prefix in lower case.
fn is_listener_limit(config: &BrokerConfig, name: &str) -> bool {
    PER_LISTENER.iter().any(|key| {
        let listener = name.strip_prefix("listener.name.").and_then(|rest| rest.strip_suffix(key)?.strip_suffix('.'));
        listener.is_some_and(|listener| config.broker_listeners().any(|open| open.name.to_lowercase() == listener))
    })
}

/// The names of the stored dynamic settings that have no effect.
pub fn dynamic_without_effect(config: &BrokerConfig) -> Vec<&str> {
    let has_effect = |name: &str| {
        definition::broker().get(name).is_some_and(applies_dynamically)
            || is_provider_setting(name)
            || name == milena_types::min_isr::ORIGIN_KEY
            || (policy::is_key(name) && !config.dynamic().broker.contains_key(name))
            || is_listener_limit(config, name)
            || (is_read_by_listeners(name) && secures_listener(config, name))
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
        let Some(definition) = definition_of(name).filter(|_| !policy::is_key(name)) else { return false };
        // A stricter rule or a revoked password must not seem to be in force.
        if definition.effective && is_security(definition.name) && secures_listener(config, name) {
            let is_unchanged = existing.get(name).or(config.statics().get(name)) == set.get(name);
            return !applies_dynamically(definition) && !is_unchanged;
        }
        let only_kafka_applies = match listener_base(name) {
            Some(base) => base == "num.network.threads",
            None => !applies_dynamically(definition) && !NOT_APPLICABLE.iter().any(|prefix| name.starts_with(prefix)),
        };
        let in_effect = definition.parse(&set[name]).is_ok_and(|value| value == *config.value(definition.name));
        only_kafka_applies && !in_effect && existing.get(name) != set.get(name)
    };
    reject_names(&set, "Cannot update these configs dynamically, because the change would have no effect", is_ignored)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn a_stored_security_setting_cannot_change_to_the_static_value() {
        const KEY: &str = "ssl.client.auth";
        let mut settings = Settings::new();
        for text in ["listeners=SSL://localhost:1", "inter.broker.listener.name=SSL", "ssl.client.auth=required"] {
            settings.override_flag(text).unwrap();
        }
        let config = BrokerConfig::load(&settings).unwrap();
        let changes = [Change { name: KEY.to_owned(), value: Some("required".to_owned()) }];
        assert!(check_changes(&config, &Overrides::new(), &changes).is_ok());
        assert!(check_changes(&config, &Overrides::from([(KEY.to_owned(), "none".to_owned())]), &changes).is_err());
    }

    #[test]
    fn with_sasl_client_auth_has_an_effect_only_with_a_prefix() {
        let mut settings = Settings::new();
        let keys = [
            "listeners=SASL_SSL://localhost:1",
            "inter.broker.listener.name=SASL_SSL",
            "ssl.client.auth=required",
            "listener.name.sasl_ssl.ssl.client.auth=required",
        ];
        keys.iter().for_each(|text| settings.override_flag(text).unwrap());
        assert_eq!(settings.without_effect().unwrap().message, "without effect: ssl.client.auth");
    }

    #[test]
    fn a_prefixed_key_is_reported_only_if_it_is_not_applied() {
        for (key, is_applied) in [
            ("listener.name.l.oauthbearer.sasl.oauthbearer.expected.audience", true),
            ("listener.name.l.oauthbearer.sasl.oauthbearer.header.urlencode", true),
            ("listener.name.l.oauthbearer.sasl.oauthbearer.jwt.retriever.class", true),
            ("listener.name.l.oauthbearer.sasl.login.callback.handler.class", true),
            ("listener.name.l.oauthbearer.sasl.login.read.timeout.ms", true),
            ("listener.name.l.gssapi.sasl.kerberos.service.name", true),
            ("oauthbearer.sasl.oauthbearer.expected.issuer", true),
            ("listener.name.l.plain.sasl.oauthbearer.expected.audience", false),
            ("listener.name.l.oauth.sasl.oauthbearer.expected.audience", false),
            ("listener.name.l.oauthbearer.sasl.oauthbearer.expected.audiences", false),
            ("listener.name.x.oauthbearer.sasl.oauthbearer.expected.audience", false),
            ("listener.name.l.oauthbearer.ssl.truststore.location", false),
            ("plain.sasl.jaas.config", false),
        ] {
            let mut settings = Settings::new();
            let listener = [
                "listeners=L://localhost:1",
                "inter.broker.listener.name=L",
                "listener.security.protocol.map=L:SASL_SSL,CONTROLLER:PLAINTEXT",
            ];
            listener.iter().for_each(|text| settings.override_flag(text).unwrap());
            settings.override_flag(&format!("{key}=1")).unwrap();
            assert_eq!(settings.warnings().is_empty() && settings.without_effect().is_none(), is_applied, "{key}");
        }
    }

    #[test]
    fn values_that_suit_a_single_node_are_not_reported_as_without_effect() {
        let mut settings = Settings::new();
        let text = "inter.broker.listener.name=PLAINTEXT\nshare.coordinator.state.topic.replication.factor=1\n\
                    share.coordinator.state.topic.min.isr=1\ntransaction.state.log.min.isr=1\nauthorizer.class.name=";
        settings.file(Path::new("f"), text).unwrap();
        assert_eq!(settings.without_effect(), None);
    }

    #[test]
    fn keys_without_effect_are_reported_unless_at_their_default() {
        let mut settings = Settings::new();
        let text = "queued.max.requests=4\nlistener.name.x.ssl.key.password=s\nbackground.threads=10\nlog.dirs=/d";
        settings.file(Path::new("f"), text).unwrap();
        let message = settings.without_effect().unwrap().message;
        assert_eq!(message, "without effect: listener.name.x.ssl.key.password, queued.max.requests");
        assert!(settings.warnings().is_empty());
    }
}
