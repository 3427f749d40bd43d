//! The node's effective configuration, in rising precedence: static settings, the dynamic cluster-wide default, and
//! this broker's dynamic configuration. It is immutable, so a dynamic change creates a new one. `checks` has the rules
//! between settings, and [`listeners`] parses endpoints.

mod checks;
mod getters;
mod layers;
pub mod listeners;
mod memory;

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

pub use listeners::{Listener, SecurityProtocol, Voter};
pub use memory::MemoryBudget;

use crate::Overrides;
use crate::broker_key;
use crate::definition::{self, Definition};
use crate::error::ConfigError;
use crate::policy::Policies;
use crate::settings::{MemoryLimit, Origin, Settings, StartError, built_in_assignor};
use crate::value::{FromValue, Value};

/// Dynamic broker configuration as stored in the metadata image.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DynamicConfig {
    /// This broker's overrides.
    pub broker: Overrides,
    /// The cluster-wide default (the resource with the empty name).
    pub default: Overrides,
}

/// Advice for when `listeners` gives no address that can be advertised.
const ADVERTISE: &str = "advertised.listeners is not set, so the value of listeners is advertised. Set it to an \
                         address that clients can reach, or listen on :PORT to advertise this machine's hostname.";

/// A replication factor above the number of brokers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnreachableReplicas {
    /// The setting.
    pub key: &'static str,
    /// Its value.
    pub replication_factor: i64,
    /// How many brokers there are.
    pub brokers: usize,
    /// The feature that fails as a result.
    pub consequence: &'static str,
}

impl fmt::Display for UnreachableReplicas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, replication_factor, brokers, consequence } = self;
        let available =
            if *brokers == 1 { "there is 1 broker".to_owned() } else { format!("there are {brokers} brokers") };
        write!(f, "{key} is {replication_factor}, and {available}: {consequence}")
    }
}

/// Effective configuration of the node.
#[derive(Debug, Clone)]
pub struct BrokerConfig {
    statics: Overrides,
    dynamic: DynamicConfig,
    effective: Overrides,
    values: BTreeMap<&'static str, Value>,
    typed: getters::Typed,
    listeners: Vec<Listener>,
    advertised: Vec<Listener>,
    advertised_controllers: Vec<Listener>,
    voters: Vec<Voter>,
    built_in_defaults: bool,
    /// Each request of a group needs this, and a lookup by name would add a tenth to a heartbeat.
    sets_offsets_retention: bool,
    memory_limit: Option<MemoryLimit>,
    /// The defaults that the memory limit has lowered, whether or not a dynamic value overrides them.
    lowered_defaults: BTreeMap<&'static str, Value>,
    /// Parsed on first use, and shared with the derived configs that have the same keys of policies.
    policies: Arc<OnceLock<Policies>>,
}

impl BrokerConfig {
    /// The configuration of a node that starts with `settings`.
    ///
    /// Without a properties file, built-in defaults fill the unset keys: `node.id=1`, both roles, a plaintext listener
    /// on `localhost:9092`, `./milena-data`, and one replica for internal topics, as in Kafka's sample file. Such a
    /// node is the only voter and opens no controller listener. Its voter set has the address `localhost:9093`.
    ///
    /// # Errors
    /// All invalid values or, if there are none, the first violated rule between values.
    pub fn load(settings: &Settings) -> Result<Self, Vec<StartError>> {
        let mut settings = settings.clone();
        settings.resolve().map_err(|error| vec![error])?;
        if !settings.has_file() {
            fill_built_in_defaults(&mut settings);
        }
        settings.apply_listen_flag();
        settings.apply_remote_storage_url();
        let statics = with_node_id_synonyms(
            settings.iter().map(|(n, s)| (n.to_owned(), s.value.clone())).collect::<BTreeMap<_, _>>(),
        );
        let located = |error: ConfigError| {
            let mut setting = settings.get(error.name());
            let mut advice = None;
            // Without `advertised.listeners`, the invalid address came from `listeners`.
            if setting.is_none() && error.name() == "advertised.listeners" {
                setting = settings.get("listeners");
                advice = setting.filter(|s| s.value.contains("0.0.0.0")).map(|_| ADVERTISE);
            }
            StartError { error: settings.redact(error), origin: setting.map(|s| s.origin.clone()), advice }
        };
        let (values, mut errors) = parse_values(&statics);
        errors.extend_from_slice(Policies::parse(&[&statics]).errors());
        if !errors.is_empty() {
            // `node.id` and `broker.id` are synonyms. Report an error only under the name that was set.
            let other = |name: &str| match name {
                "node.id" => settings.get("broker.id"),
                "broker.id" => settings.get("node.id"),
                _ => None,
            };
            let is_reported =
                |error: &ConfigError| settings.get(error.name()).is_some() || other(error.name()).is_none();
            return Err(errors.into_iter().filter(is_reported).map(located).collect());
        }
        let layers = Layers { effective: statics.clone(), statics, dynamic: DynamicConfig::default() };
        Self::assemble(layers, values, !settings.has_file(), settings.memory_limit)
            .map_err(|error| vec![located(error)])
    }

    fn assemble(
        layers: Layers,
        mut values: BTreeMap<&'static str, Value>,
        built_in_defaults: bool,
        memory_limit: Option<MemoryLimit>,
    ) -> Result<Self, ConfigError> {
        let lowered_defaults =
            memory_limit.map(|limit| memory::lowered_defaults(limit, &layers.statics, &values)).unwrap_or_default();
        for (name, value) in lowered_defaults.iter().filter(|(name, _)| !layers.effective.contains_key(**name)) {
            values.insert(name, value.clone());
        }

        let typed = getters::Typed::new(&values);
        let mut config = Self {
            sets_offsets_retention: layers.effective.contains_key("offsets.retention.minutes"),
            statics: layers.statics,
            dynamic: layers.dynamic,
            effective: layers.effective,
            values,
            typed,
            listeners: Vec::new(),
            advertised: Vec::new(),
            advertised_controllers: Vec::new(),
            voters: Vec::new(),
            built_in_defaults,
            memory_limit,
            lowered_defaults,
            policies: Arc::default(),
        };
        config.listeners = listeners::listeners(&config)?;
        config.advertised = listeners::advertised(&config)?;
        config.voters = listeners::voters(&config)?;
        config.advertised_controllers = listeners::advertised_controllers(&config)?;
        checks::check(&config)?;
        Ok(config)
    }

    /// Effective value of a key; `Null` if it is unset. Panics for an unknown name.
    pub(crate) fn value(&self, name: &str) -> &Value {
        self.values.get(name).unwrap_or_else(|| panic!("no broker key {name}"))
    }

    /// Kafka's text of the effective value: `None` for null and for passwords.
    pub(crate) fn text(&self, name: &str) -> Option<String> {
        self.value(name).text()
    }

    /// Kafka's text of a key's default, if the memory limit has lowered it.
    pub(crate) fn lowered_default(&self, name: &str) -> Option<String> {
        self.lowered_defaults.get(name)?.text()
    }

    /// Raw static settings by name, unknown ones included.
    pub fn statics(&self) -> &Overrides {
        &self.statics
    }

    /// The dynamic values in effect.
    pub fn dynamic(&self) -> &DynamicConfig {
        &self.dynamic
    }

    /// Raw effective values by name, including unknown and listener-prefixed keys but not defaults.
    pub fn effective(&self) -> &Overrides {
        &self.effective
    }

    /// The topic policies. A cluster-wide key wins over a static one.
    pub fn policies(&self) -> &Policies {
        self.policies.get_or_init(|| Policies::parse(&[&self.statics, &self.dynamic.default]))
    }

    /// Whether one config was derived from the other without a change of the policies.
    pub fn shares_policies(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.policies, &other.policies)
    }

    /// All listeners, including controller listeners.
    pub fn listeners(&self) -> &[Listener] {
        &self.listeners
    }

    /// The addresses advertised to clients and brokers, without controller listeners. An empty host means this
    /// machine's hostname.
    pub fn advertised_listeners(&self) -> &[Listener] {
        &self.advertised
    }

    /// The addresses of the controller listeners for other nodes. An empty host means this machine's name.
    pub fn advertised_controller_listeners(&self) -> &[Listener] {
        &self.advertised_controllers
    }

    /// `controller.quorum.voters`, parsed.
    pub fn quorum_voters(&self) -> &[Voter] {
        &self.voters
    }

    /// Whether the listener of that name serves the controller quorum.
    pub fn is_controller_listener(&self, name: &str) -> bool {
        self.controller_listener_names().iter().any(|n| n == name)
    }

    /// The listeners for clients and brokers.
    pub fn broker_listeners(&self) -> impl Iterator<Item = &Listener> {
        self.listeners.iter().filter(|l| !self.is_controller_listener(&l.name))
    }

    /// The listeners for the controller quorum.
    pub fn controller_listeners(&self) -> impl Iterator<Item = &Listener> {
        self.listeners.iter().filter(|l| self.is_controller_listener(&l.name))
    }

    /// The names and protocols of the node's listeners, and of the one at which a broker reaches the controllers.
    pub fn used_listeners(&self) -> impl Iterator<Item = (&str, SecurityProtocol)> {
        let remote = self.controller_listener_names().first().filter(|_| !self.is_controller()).and_then(|name| {
            let mut map = listeners::protocol_map(self).ok()?.into_iter();
            map.find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, protocol)| (name.as_str(), protocol))
        });
        self.listeners.iter().map(|listener| (listener.name.as_str(), listener.protocol)).chain(remote)
    }

    /// `early.start.listeners`, or the controller listeners when it is not set.
    pub fn early_start_listeners(&self) -> &[String] {
        match self.value("early.start.listeners") {
            Value::List(names) => names,
            _ => self.controller_listener_names(),
        }
    }

    /// Name of the inter-broker listener.
    pub fn inter_broker_listener_name(&self) -> &str {
        match self.value("inter.broker.listener.name") {
            Value::String(name) => name,
            _ => self.str("security.inter.broker.protocol").unwrap_or("PLAINTEXT"),
        }
    }

    /// `process.roles` contains `broker`.
    pub fn is_broker(&self) -> bool {
        self.list("process.roles").iter().any(|role| role == "broker")
    }

    /// `process.roles` contains `controller`.
    pub fn is_controller(&self) -> bool {
        self.list("process.roles").iter().any(|role| role == "controller")
    }

    /// Whether ACLs are enforced.
    pub fn has_authorizer(&self) -> bool {
        self.authorizer_class_name().is_some_and(|class| !class.is_empty())
    }

    /// The principals in `super.users`. Semicolons separate them, because certificate subjects contain commas.
    pub fn super_users(&self) -> impl Iterator<Item = &str> {
        let listed = self.statics().get("super.users").into_iter().flat_map(|users| users.split(';'));
        listed.map(str::trim).filter(|user| !user.is_empty())
    }

    /// `allow.everyone.if.no.acl.found`.
    pub fn allows_everyone_without_acls(&self) -> bool {
        self.statics()
            .get("allow.everyone.if.no.acl.found")
            .is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
    }

    /// `log.dirs`, or `log.dir` when it is not set.
    pub fn log_dirs(&self) -> &[String] {
        match self.value("log.dirs") {
            Value::List(dirs) => dirs,
            _ => self.list("log.dir"),
        }
    }

    /// `metadata.log.dir`, or the first log directory.
    pub fn metadata_log_dir(&self) -> &str {
        let first = || self.log_dirs().first().map_or("", String::as_str);
        self.str("metadata.log.dir").unwrap_or_else(first)
    }

    /// The log directories, plus the metadata log directory if it is separate.
    pub fn all_dirs(&self) -> Vec<PathBuf> {
        let mut dirs: Vec<_> = self.log_dirs().iter().map(PathBuf::from).collect();
        let metadata_dir = PathBuf::from(self.metadata_log_dir());
        if !dirs.contains(&metadata_dir) {
            dirs.push(metadata_dir);
        }
        dirs
    }

    /// Whether the node started without a properties file as the only voter, with no controller listener.
    pub fn is_standalone_quorum(&self) -> bool {
        self.built_in_defaults
            && self.is_controller()
            && self.voters.is_empty()
            && self.controller_listeners().next().is_none()
    }

    /// Log retention in ms, or -1 for unlimited: `log.retention.ms`, else minutes, else hours.
    pub fn log_retention_ms(&self) -> i64 {
        let minutes = || self.integer("log.retention.minutes").map(|m| m * 60_000);
        let ms = self.integer("log.retention.ms").or_else(minutes);
        let ms = ms.or_else(|| self.integer("log.retention.hours").map(|h| h * 3_600_000)).unwrap_or(-1);
        if ms < 0 { -1 } else { ms }
    }

    /// Age in ms at which a segment is rolled: `log.roll.ms`, else hours.
    pub fn log_roll_ms(&self) -> i64 {
        self.ms_or_hours("log.roll.ms", "log.roll.hours")
    }

    /// Largest random delay of a roll in ms: `log.roll.jitter.ms`, else hours.
    pub fn log_roll_jitter_ms(&self) -> i64 {
        self.ms_or_hours("log.roll.jitter.ms", "log.roll.jitter.hours")
    }

    /// Longest time in ms that a record stays unflushed: `log.flush.interval.ms`, else the flush scheduler's interval.
    pub fn log_flush_interval_ms(&self) -> i64 {
        self.integer("log.flush.interval.ms").or(self.integer("log.flush.scheduler.interval.ms")).unwrap_or(i64::MAX)
    }

    fn ms_or_hours(&self, ms: &str, hours: &str) -> i64 {
        self.integer(ms).or_else(|| self.integer(hours).map(|h| h * 3_600_000)).unwrap_or(0)
    }

    /// `max.connections.per.ip.overrides`: address or host name, and its limit.
    pub fn max_connections_per_ip_overrides(&self) -> Vec<(String, i32)> {
        max_connections_per_ip_overrides(self).unwrap_or_default()
    }

    /// `group.consumer.assignors`, with built-in class names replaced by short names.
    pub fn consumer_assignors(&self) -> Vec<String> {
        self.list("group.consumer.assignors")
            .iter()
            .map(|name| built_in_assignor(name).unwrap_or(name).to_owned())
            .collect()
    }

    /// Value of a listener's setting: `listener.name.{name}.{key}`, else `key` itself.
    ///
    /// # Panics
    /// If `key` is no broker key.
    pub fn for_listener(&self, listener: &str, key: &str) -> Value {
        let prefixed = format!("listener.name.{}.{key}", listener.to_lowercase());
        let own = self.effective.get(&prefixed).zip(definition::broker().get(key));
        own.and_then(|(text, definition)| definition.parse(text).ok()).unwrap_or_else(|| self.value(key).clone())
    }

    /// The replication factor settings that exceed `brokers`, so that their topics cannot be created.
    pub fn unreachable_replicas(&self, brokers: usize) -> Vec<UnreachableReplicas> {
        const NEEDED: [(&str, &str); 3] = [
            (
                "offsets.topic.replication.factor",
                "__consumer_offsets cannot be created, so consumer groups do not work",
            ),
            (
                "transaction.state.log.replication.factor",
                "__transaction_state cannot be created, so transactions do not work",
            ),
            ("default.replication.factor", "topics cannot be created without an explicit replication factor"),
        ];
        let beyond = |(key, consequence): (&'static str, &'static str)| {
            let replication_factor = self
                .integer(key)
                .filter(|replication_factor| usize::try_from(*replication_factor).is_ok_and(|n| n > brokers))?;
            Some(UnreachableReplicas { key, replication_factor, brokers, consequence })
        };
        NEEDED.into_iter().filter_map(beyond).collect()
    }

    /// Entries of a LIST key; empty for null and for other types.
    pub(crate) fn list(&self, name: &str) -> &[String] {
        match self.value(name) {
            Value::List(entries) => entries,
            _ => &[],
        }
    }

    /// Text of a STRING, CLASS or PASSWORD key.
    pub(crate) fn str(&self, name: &str) -> Option<&str> {
        match self.value(name) {
            Value::String(text) | Value::Password(text) => Some(text),
            _ => None,
        }
    }

    /// Number of an INT, SHORT or LONG key.
    pub(crate) fn integer(&self, name: &str) -> Option<i64> {
        self.value(name).integer()
    }

    /// Whether a file, a variable, a flag or a dynamic config sets the key.
    pub fn is_set(&self, name: &str) -> bool {
        self.effective.contains_key(name)
    }

    /// How long committed offsets stay while there are few, ms. A group that has lost them skips records without an error, and
    /// Kafka's default of a week does not cover a holiday.
    pub fn spare_offsets_retention_ms(&self) -> i64 {
        let minutes = if self.sets_offsets_retention { self.offsets_retention_minutes() } else { 100 * 24 * 60 };
        i64::from(minutes) * 60_000
    }

    /// Whether this node's own settings ask for a single copy. Once the cluster stores a default, they have no other effect.
    pub fn has_static_min_isr_of_1(&self) -> bool {
        self.statics.get(milena_types::min_isr::KEY).is_some_and(|value| value.trim() == "1")
    }

    /// Number of an INT key, unless it is left at its default.
    fn explicit(&self, name: &str) -> Option<i32> {
        self.is_set(name).then(|| i32::from_value(Some(self.value(name))))
    }
}

/// The raw values of each configuration layer.
struct Layers {
    statics: Overrides,
    dynamic: DynamicConfig,
    effective: Overrides,
}

/// Defaults for a node started without a properties file. A single node can hold only one replica.
pub(crate) const BUILT_IN_DEFAULTS: [(&str, &str); 9] = [
    ("node.id", "1"),
    ("process.roles", "broker,controller"),
    ("listeners", "PLAINTEXT://localhost:9092"),
    ("log.dirs", "./milena-data"),
    ("controller.listener.names", "CONTROLLER"),
    ("controller.quorum.bootstrap.servers", "localhost:9093"),
    ("offsets.topic.replication.factor", "1"),
    ("transaction.state.log.replication.factor", "1"),
    ("share.coordinator.state.topic.replication.factor", "1"),
];

fn fill_built_in_defaults(settings: &mut Settings) {
    let text = |name: &str| settings.get(name).map(|setting| setting.value.as_str());
    let has_one_role =
        text("process.roles").is_some_and(|roles| roles.contains("broker") != roles.contains("controller"));
    let in_cluster = has_one_role || text("controller.quorum.voters").is_some_and(|voters| voters.contains(','));
    for (name, value) in BUILT_IN_DEFAULTS {
        // A cluster keeps Kafka's defaults, so that it does not lose an internal topic with one node.
        let is_for_one_node = name.ends_with(".replication.factor");
        // `broker.id` is the deprecated synonym of `node.id`.
        if (name != "node.id" || settings.get("broker.id").is_none()) && !(in_cluster && is_for_one_node) {
            settings.set(name.to_owned(), value.to_owned(), Origin::BuiltIn);
        }
    }
}

/// Parses `max.connections.per.ip.overrides`.
fn max_connections_per_ip_overrides(config: &BrokerConfig) -> Result<Vec<(String, i32)>, ConfigError> {
    let name = "max.connections.per.ip.overrides";
    let entries = crate::value::parse_map_entries(config.str(name).unwrap_or_default());
    let parse = |entry: &String| {
        let (host, limit) = entry.rsplit_once(':')?;
        Some((host.trim().to_owned(), limit.trim().parse().ok()?))
    };
    let reject = |entry: &String| {
        ConfigError::rule(
            name,
            format!("Error parsing configuration property '{name}': {entry} is not {{ip}}:{{limit}}"),
        )
    };
    entries.iter().map(|entry| parse(entry).ok_or_else(|| reject(entry))).collect()
}

/// Copies `node.id` to `broker.id`, or the reverse, if only one is set.
fn with_node_id_synonyms(mut statics: Overrides) -> Overrides {
    match (statics.get("node.id").cloned(), statics.get("broker.id").cloned()) {
        (Some(id), None) => statics.insert("broker.id".to_owned(), id),
        (None, Some(id)) => statics.insert("node.id".to_owned(), id),
        _ => None,
    };
    statics
}

/// Parses every known key, using defaults for unset keys, and collects all errors.
fn parse_values(raw: &Overrides) -> (BTreeMap<&'static str, Value>, Vec<ConfigError>) {
    let mut errors = Vec::new();
    let mut values = BTreeMap::new();
    for definition in definition::broker().iter() {
        match parse_one(definition, raw.get(definition.name)) {
            Ok(value) => drop(values.insert(definition.name, value)),
            Err(error) => {
                errors.push(error);
                values.insert(definition.name, definition.default.clone());
            }
        }
    }
    // Kafka reads a listener-prefixed value only if that listener exists.
    let listeners = if let Some(Value::List(listeners)) = values.get("listeners") { &listeners[..] } else { &[] };
    for (listener, _) in listeners.iter().filter_map(|listener| listener.split_once("://")) {
        let prefix = format!("listener.name.{}.", listener.to_lowercase());
        for (name, text) in raw.iter().filter(|(name, _)| name.starts_with(&prefix)) {
            errors.extend(broker_key::check_value(name, text).err().map(|error| error.with_name(name)));
        }
    }
    (values, errors)
}

fn parse_one(definition: &Definition, raw: Option<&String>) -> Result<Value, ConfigError> {
    match raw {
        Some(text) => definition.parse(text),
        None if definition.required => Err(ConfigError::Missing { name: definition.name.to_owned() }),
        None => Ok(definition.default.clone()),
    }
}
