//! Builds DescribeConfigs entries (effective value, source, synonyms) independently of the wire format. The caller
//! checks that the resource exists and that the client is authorized.

use std::collections::BTreeSet;

use milena_types::min_isr;

use crate::Overrides;
use crate::broker::{BrokerConfig, MemoryBudget};
use crate::broker_key::described_definition;
use crate::definition::{self, Definition, UpdateMode};
use crate::documentation;
use crate::dynamic;
use crate::enforcement::Enforcement;
use crate::group;
use crate::mirror;
use crate::policy;
use crate::topic::TopicConfig;

/// Where a value comes from. [`Source::code`] is the code on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// Override of a topic.
    Topic,
    /// Dynamic configuration of one broker.
    DynamicBroker,
    /// Dynamic cluster-wide default.
    DynamicDefaultBroker,
    /// `server.properties`, environment, flags.
    StaticBroker,
    /// The default.
    Default,
    /// Level of a logger.
    DynamicBrokerLogger,
    /// Override of a client metrics subscription.
    ClientMetrics,
    /// Override of a group.
    Group,
}

impl Source {
    /// Code in DescribeConfigs responses.
    pub fn code(self) -> i8 {
        match self {
            Self::Topic => 1,
            Self::DynamicBroker => 2,
            Self::DynamicDefaultBroker => 3,
            Self::StaticBroker => 4,
            Self::Default => 5,
            Self::DynamicBrokerLogger => 6,
            Self::ClientMetrics => 7,
            Self::Group => 8,
        }
    }
}

/// A name under which a value is, or could be, set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Synonym {
    /// The name.
    pub name: String,
    /// The value under that name, or `None` if sensitive.
    pub value: Option<String>,
    /// Where it is set.
    pub source: Source,
}

/// One configuration of a resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The key.
    pub name: String,
    /// Effective value; `None` if unset or sensitive.
    pub value: Option<String>,
    /// Cannot change while the node runs.
    pub read_only: bool,
    /// Where the value comes from.
    pub source: Source,
    /// The value is not shown.
    pub sensitive: bool,
    /// All values, the effective one first. Empty unless requested.
    pub synonyms: Vec<Synonym>,
    /// Code of the type, 0 for unknown keys.
    pub kind: i8,
    /// A one-line description, or `None` unless requested.
    pub documentation: Option<String>,
}

impl Entry {
    /// A value that is reported like a config, and cannot be set.
    pub fn report(name: &str, value: &str, source: Source) -> Self {
        Self {
            name: name.to_owned(),
            value: Some(value.to_owned()),
            read_only: true,
            source,
            sensitive: false,
            synonyms: Vec::new(),
            kind: definition::ConfigType::String.code(),
            documentation: None,
        }
    }
}

/// The options of a DescribeConfigs request.
#[derive(Debug, Clone, Copy, Default)]
pub struct Options<'a> {
    /// Keys to describe. `None` or an empty set means all keys. Unknown keys are omitted.
    pub keys: Option<&'a BTreeSet<&'a str>>,
    /// Fill [`Entry::synonyms`].
    pub synonyms: bool,
    /// Fill [`Entry::documentation`].
    pub documentation: bool,
}

impl Options<'_> {
    /// Whether the request lists this key.
    pub fn names(&self, name: &str) -> bool {
        self.keys.is_some_and(|keys| keys.contains(name))
    }

    fn wants(&self, name: &str) -> bool {
        self.keys.is_none_or(|keys| keys.is_empty() || keys.contains(name))
    }

    fn documentation(&self, definition: Option<&Definition>) -> Option<String> {
        definition.filter(|_| self.documentation).map(documentation::line)
    }
}

/// Describes a topic with `overrides`.
pub fn topic(broker: &BrokerConfig, overrides: &Overrides, options: Options<'_>) -> Vec<Entry> {
    let config = TopicConfig::new(broker, overrides);
    let mut entries = Vec::new();
    for definition in definition::topic().iter().filter(|d| options.wants(d.name)) {
        let overridden = overrides.contains_key(definition.name);
        if definition.internal && !overridden {
            continue;
        }
        let value = config.value(definition.name).text();
        let mut synonyms = definition.broker_key.map(|key| broker_synonyms(broker, key)).unwrap_or_default();
        if overridden {
            synonyms.insert(0, own_synonym(definition, value.clone(), Source::Topic));
        }
        entries.push(entry(definition, value, false, synonyms, options));
    }
    // Only by name, because tools copy the overrides that they see to other topics.
    if options.names(mirror::TOPIC_KEY) {
        let state = overrides.get(mirror::TOPIC_KEY);
        entries.extend(state.map(|value| Entry::report(mirror::TOPIC_KEY, value, Source::Topic)));
    }
    entries
}

/// Shows the raised minimum of in-sync replicas among a topic's `entries`, as its default.
pub fn raise_min_isr(entries: &mut [Entry]) {
    let is_1 = |entry: &&mut Entry| entry.name == min_isr::KEY && entry.value.as_deref() == Some("1");
    let Some(entry) = entries.iter_mut().find(is_1) else { return };

    entry.value = Some(min_isr::SAFE_MIN_ISR.to_string());
    entry.source = Source::Default;
    if !entry.synonyms.is_empty() {
        entry.synonyms = vec![Synonym { name: entry.name.clone(), value: entry.value.clone(), source: entry.source }];
    }
}

/// The rules of a topic's policies, if the request asks for them. Their patterns would reveal the names of other topics.
/// A rule that the controller does not enforce is left out, so that no topic is called protected that can be deleted.
pub fn topic_policies(
    broker: &BrokerConfig,
    enforcement: &Enforcement,
    topic: &str,
    options: Options<'_>,
) -> Vec<Entry> {
    let mut entries = Vec::new();
    if options.names(policy::QUERY_KEY) {
        for policy in broker.policies().of(topic) {
            for (setting, value) in
                policy.rules.iter().filter(|(key, it)| enforcement.has_rule(topic, &policy.name, key, it))
            {
                entries.push(Entry::report(&policy::key(&policy.name, setting), value, Source::Default));
            }
            if policy.allows_lower_retention(topic) {
                entries.push(Entry::report(&policy::key(&policy.name, policy::LOWERABLE), topic, Source::Default));
            }
        }
    }
    entries
}

/// Describes this node.
pub fn broker(broker: &BrokerConfig, options: Options<'_>) -> Vec<Entry> {
    let known = definition::broker().iter().filter(|d| {
        let set = broker.effective().contains_key(d.name) || broker.statics().contains_key(d.name);
        set || !(d.internal || d.update_mode == UpdateMode::DynamicOnly)
    });
    let known = known.filter(|d| options.wants(d.name)).map(|d| (d.name, broker.text(d.name)));
    let others = broker.effective().iter().filter(|(name, _)| definition::broker().get(name).is_none());
    let others = others.filter(|(name, _)| options.wants(name) && *name != min_isr::ORIGIN_KEY);
    let others = others.map(|(name, value)| {
        // A provider's text stays on the node.
        let is_text = dynamic::definition_of(name).is_some_and(|d| d.kind == definition::ConfigType::String);
        let written = broker.dynamic().broker.get(name).filter(|_| is_text);
        (name.as_str(), Some(written.unwrap_or(value).clone()))
    });
    let entries = known.chain(others).map(|(name, value)| broker_entry(broker, name, value, true, options));
    entries.chain(memory_budget(broker, options)).collect()
}

/// The memory budget and its warning, if the request asks for them. They are no settings, so tools must not copy them.
fn memory_budget(broker: &BrokerConfig, options: Options<'_>) -> Vec<Entry> {
    let Some(budget) = broker.memory_budget() else { return Vec::new() };
    let mut entries = Vec::new();
    if options.names(MemoryBudget::KEY) {
        entries.push(Entry::report(MemoryBudget::KEY, &budget.to_string(), Source::Default));
    }
    if options.names(MemoryBudget::WARNING_KEY) {
        entries.extend(budget.warning().map(|text| Entry::report(MemoryBudget::WARNING_KEY, &text, Source::Default)));
    }
    entries
}

/// Describes the dynamic cluster-wide default (the resource with the empty name).
pub fn broker_default(broker: &BrokerConfig, options: Options<'_>) -> Vec<Entry> {
    let entry = |(name, value): (&String, &String)| {
        if name == min_isr::ORIGIN_KEY {
            // Only by name, because tools copy the configs that they see.
            return options.names(name).then(|| Entry::report(name, value, Source::DynamicDefaultBroker));
        }
        options.wants(name).then(|| broker_entry(broker, name, Some(value.clone()), false, options))
    };
    broker.dynamic().default.iter().filter_map(entry).collect()
}

/// Describes a group with `overrides`.
pub fn group(broker: &BrokerConfig, overrides: &Overrides, options: Options<'_>) -> Vec<Entry> {
    let mut entries = Vec::new();
    for definition in definition::group().iter().filter(|d| options.wants(d.name)) {
        let overridden = group::override_value(broker, overrides, definition);
        if definition.internal && overridden.is_none() {
            continue;
        }
        let default = group::default_value(broker, definition);
        let value = overridden.clone().unwrap_or_else(|| default.clone()).text();
        let mut synonyms = match definition.broker_key {
            Some(key) => broker_synonyms(broker, key),
            None => default.text().map(|t| own_synonym(definition, Some(t), Source::Default)).into_iter().collect(),
        };
        if overridden.is_some() {
            synonyms.insert(0, own_synonym(definition, value.clone(), Source::Group));
        }
        entries.push(entry(definition, value, false, synonyms, options));
    }
    entries
}

/// Describes a client metrics subscription with `overrides`.
pub fn client_metrics(overrides: &Overrides, options: Options<'_>) -> Vec<Entry> {
    let wanted = definition::client_metrics().iter().filter(|d| options.wants(d.name));
    wanted
        .map(|definition| {
            let overridden = overrides.get(definition.name).and_then(|text| definition.parse(text).ok());
            let own = overridden.as_ref().map(|v| own_synonym(definition, v.text(), Source::ClientMetrics));
            let value = overridden.unwrap_or_else(|| definition.default.clone()).text();
            entry(definition, value, false, own.into_iter().collect(), options)
        })
        .collect()
}

/// Describes a node's loggers, given their names and levels.
pub fn loggers<'a>(loggers: impl IntoIterator<Item = (&'a str, &'a str)>, options: Options<'_>) -> Vec<Entry> {
    let wanted = loggers.into_iter().filter(|(name, _)| options.wants(name));
    wanted
        .map(|(name, level)| Entry {
            name: name.to_owned(),
            value: Some(level.to_owned()),
            read_only: false,
            source: Source::DynamicBrokerLogger,
            sensitive: false,
            synonyms: Vec::new(),
            kind: 0,
            documentation: Some(String::new()),
        })
        .collect()
}

fn broker_entry(broker: &BrokerConfig, name: &str, value: Option<String>, own: bool, options: Options<'_>) -> Entry {
    let definition = described_definition(name);
    let sensitive = definition.is_none_or(|d| d.sensitive);
    let mut synonyms = broker_synonyms(broker, name);
    synonyms.retain(|s| own || s.source == Source::DynamicDefaultBroker);
    let source = synonyms.first().map_or(Source::Default, |s| s.source);
    if !options.synonyms {
        synonyms.clear();
    }
    Entry {
        name: name.to_owned(),
        value: value.filter(|_| !sensitive),
        read_only: !dynamic::is_dynamic(name),
        source,
        sensitive,
        synonyms,
        kind: definition.map_or(0, |d| d.kind.code()),
        documentation: options.documentation(definition),
    }
}

fn entry(
    definition: &Definition,
    value: Option<String>,
    read_only: bool,
    mut synonyms: Vec<Synonym>,
    options: Options<'_>,
) -> Entry {
    let source = synonyms.first().map_or(Source::Default, |s| s.source);
    if !options.synonyms {
        synonyms.clear();
    }
    Entry {
        name: definition.name.to_owned(),
        value,
        read_only,
        source,
        sensitive: definition.sensitive,
        synonyms,
        kind: definition.kind.code(),
        documentation: options.documentation(Some(definition)),
    }
}

fn own_synonym(definition: &Definition, value: Option<String>, source: Source) -> Synonym {
    Synonym { name: definition.name.to_owned(), value, source }
}

/// The values of the broker key `name` and its synonyms, highest precedence first. As in Kafka, entries before the
/// first one for `name` itself are omitted.
fn broker_synonyms(broker: &BrokerConfig, name: &str) -> Vec<Synonym> {
    let sensitive = described_definition(name).is_none_or(|d| d.sensitive);
    let names = dynamic::synonyms(name);
    let dynamic = broker.dynamic();
    let layers = [
        (&dynamic.broker, Source::DynamicBroker),
        (&dynamic.default, Source::DynamicDefaultBroker),
        (broker.statics(), Source::StaticBroker),
    ];
    let mut synonyms = Vec::new();
    let shown = |value: String| Some(value).filter(|_| !sensitive);
    for (layer, source) in layers {
        for name in &names {
            if let Some(value) = layer.get(*name) {
                synonyms.push(Synonym { name: (*name).to_owned(), value: shown(value.clone()), source });
            }
        }
    }
    for name in &names {
        // Dynamic-only keys are not part of the static definitions, so they have no default synonym.
        let default = definition::broker().get(name).filter(|d| d.update_mode != UpdateMode::DynamicOnly);
        if let Some(value) = broker.lowered_default(name).or_else(|| default?.default_text()) {
            synonyms.push(Synonym { name: (*name).to_owned(), value: shown(value), source: Source::Default });
        }
    }
    synonyms.into_iter().skip_while(|s| s.name != name).collect()
}
