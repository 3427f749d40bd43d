//! Configuration key definitions, and the catalogs of Kafka's and Milena's keys. The catalogs are parsed once from
//! `data/*.tsv`; no key is hard-coded here.

use std::collections::HashMap;
use std::sync::LazyLock;

use crate::error::ConfigError;
use crate::validator::Validator;
pub use crate::value::ConfigType;
use crate::value::Value;

/// When a broker configuration may change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpdateMode {
    /// Only by a restart.
    ReadOnly,
    /// Dynamically, for one named broker.
    PerBroker,
    /// Dynamically, for one broker or as the cluster-wide default.
    ClusterWide,
    /// Like `ClusterWide`, but not recognized in `server.properties` (the replication throttles).
    DynamicOnly,
}

impl UpdateMode {
    /// Kafka's name of the mode.
    pub fn name(self) -> &'static str {
        match self {
            Self::ReadOnly => "read-only",
            Self::PerBroker => "per-broker",
            Self::ClusterWide => "cluster-wide",
            Self::DynamicOnly => "dynamic-only",
        }
    }
}

/// One configuration key.
#[derive(Debug, Clone)]
pub struct Definition {
    /// The key.
    pub name: &'static str,
    /// Type of its value.
    pub kind: ConfigType,
    /// Default value; [`Value::Null`] both for a null default and for a required key.
    pub default: Value,
    /// The key has no default and must be set.
    pub required: bool,
    /// The allowed values.
    pub validator: Validator,
    /// `HIGH`, `MEDIUM` or `LOW`.
    pub importance: &'static str,
    /// When the value may change. Keys of resources other than brokers may always change.
    pub update_mode: UpdateMode,
    /// The value is never shown.
    pub sensitive: bool,
    /// Not listed unless set.
    pub internal: bool,
    /// The broker configuration that is the default of this topic or group configuration.
    pub broker_key: Option<&'static str>,
    /// The broker keys that give this group key's minimum and maximum.
    pub broker_bounds: (Option<&'static str>, Option<&'static str>),
    /// Milena acts on it as Kafka does; otherwise it is parsed, validated and described only.
    pub effective: bool,
}

impl Definition {
    /// Parses and validates a raw value.
    ///
    /// # Errors
    /// Kafka's message for a value of the wrong type or out of bounds.
    pub fn parse(&self, text: &str) -> Result<Value, ConfigError> {
        let mut value = Value::parse(self.name, self.kind, text)?;
        self.validator.normalise(&mut value);
        self.validator.check(self.name, &value)?;
        Ok(value)
    }

    /// Text of the default, `None` when there is none or it is null.
    pub fn default_text(&self) -> Option<String> {
        self.default.text()
    }
}

/// All keys of one kind of resource, ordered by name.
#[derive(Debug)]
pub struct Catalog {
    definitions: Vec<Definition>,
    index: HashMap<&'static str, usize>,
}

impl Catalog {
    /// The key of that name.
    pub fn get(&self, name: &str) -> Option<&Definition> {
        self.index.get(name).map(|i| &self.definitions[*i])
    }

    /// All definitions, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = &Definition> {
        self.definitions.iter()
    }

    fn new(kind: &str, tables: &[&'static str]) -> Self {
        let mut definitions: Vec<Definition> = tables.iter().flat_map(|table| read_table(table)).collect();
        definitions.sort_by_key(|d| d.name);
        for (_, name) in effective_keys().filter(|(k, _)| *k == kind) {
            let definition = definitions.iter_mut().find(|d| d.name == name);
            definition.unwrap_or_else(|| panic!("effective.tsv: no {kind} key {name}")).effective = true;
        }
        let index = definitions.iter().enumerate().map(|(i, d)| (d.name, i)).collect();
        Self { definitions, index }
    }
}

/// Broker keys: Kafka's and Milena's own (`milena.*`).
pub fn broker() -> &'static Catalog {
    static CATALOG: LazyLock<Catalog> = LazyLock::new(|| {
        Catalog::new("broker", &[include_str!("../data/broker.tsv"), include_str!("../data/milena.tsv")])
    });
    &CATALOG
}

/// Topic keys. Those that Kafka lacks are internal, so that a topic without them is described as in Kafka.
pub fn topic() -> &'static Catalog {
    static CATALOG: LazyLock<Catalog> = LazyLock::new(|| {
        Catalog::new("topic", &[include_str!("../data/topic.tsv"), include_str!("../data/topic_milena.tsv")])
    });
    &CATALOG
}

/// Group keys. Those that Kafka lacks are internal, like those of topics.
pub fn group() -> &'static Catalog {
    static CATALOG: LazyLock<Catalog> = LazyLock::new(|| {
        Catalog::new("group", &[include_str!("../data/group.tsv"), include_str!("../data/group_milena.tsv")])
    });
    &CATALOG
}

/// Client metrics subscription keys.
pub fn client_metrics() -> &'static Catalog {
    static CATALOG: LazyLock<Catalog> =
        LazyLock::new(|| Catalog::new("client_metrics", &[include_str!("../data/client_metrics.tsv")]));
    &CATALOG
}

/// The two kinds of keys of topic policies, whose names the user chooses.
pub(crate) fn policy() -> &'static Catalog {
    static CATALOG: LazyLock<Catalog> = LazyLock::new(|| Catalog::new("policy", &[include_str!("../data/policy.tsv")]));
    &CATALOG
}

/// The resource type and name of every key that Milena acts on. `tests/suite/reads.rs` generates the table.
fn effective_keys() -> impl Iterator<Item = (&'static str, &'static str)> {
    include_str!("../data/effective.tsv").lines().skip(1).filter_map(|line| line.split_once('\t'))
}

/// Parses a table whose first line names the columns. Panics on a malformed line: the tables are compiled in, so that
/// is a bug that the first test run finds.
fn read_table(table: &'static str) -> Vec<Definition> {
    let mut lines = table.lines();
    let columns: Vec<&str> = lines.next().unwrap_or_default().split('\t').collect();
    lines.filter(|line| !line.is_empty()).map(|line| read_line(&columns, line)).collect()
}

fn read_line(columns: &[&str], line: &'static str) -> Definition {
    let cells: Vec<&'static str> = line.split('\t').collect();
    let optional = |name: &str| {
        columns.iter().position(|c| *c == name).and_then(|i| cells.get(i).copied()).filter(|cell| *cell != "-")
    };
    let cell = |name: &str| optional(name).unwrap_or_else(|| panic!("no {name} in table line {line:?}"));
    let name = cell("name");
    let kind = ConfigType::from_name(cell("type"));
    let default = match cell("default") {
        "null" | "required" => Value::Null,
        "\"\"" => parse_default(name, kind, ""),
        text => parse_default(name, kind, text),
    };
    let bounds = optional("broker_bounds").and_then(|b| b.split_once(".."));
    let bound = |text: &'static str| Some(text).filter(|t| !t.is_empty());
    Definition {
        name,
        kind,
        default,
        required: cell("default") == "required",
        validator: Validator::from_table(cell("valid")),
        importance: cell("importance"),
        update_mode: match optional("update") {
            Some("read-only") => UpdateMode::ReadOnly,
            Some("per-broker") => UpdateMode::PerBroker,
            Some("dynamic-only") => UpdateMode::DynamicOnly,
            Some("cluster-wide") | None => UpdateMode::ClusterWide,
            Some(other) => panic!("unknown update mode {other} of {name}"),
        },
        sensitive: kind == ConfigType::Password,
        internal: optional("internal") == Some("true"),
        broker_key: optional("broker_key"),
        broker_bounds: bounds.map_or((None, None), |(low, high)| (bound(low), bound(high))),
        effective: false,
    }
}

fn parse_default(name: &str, kind: ConfigType, text: &str) -> Value {
    Value::parse(name, kind, text).unwrap_or_else(|error| panic!("bad default in a table: {error}"))
}
