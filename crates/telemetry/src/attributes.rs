//! Converts OpenTelemetry's attributes to Prometheus labels. Any attribute may be the one that distinguishes two series,
//! so one whose name is invalid or taken is renamed.

use std::collections::{BTreeMap, BTreeSet};

use base64::prelude::{BASE64_STANDARD, Engine};
use milena_metrics::Labels;
use prost::{Message, Oneof};
use serde_json::Value as Json;

/// Labels that the broker or Prometheus sets.
const RESERVED_LABELS: [&str; 8] =
    ["client_id", "client_instance_id", "user", "node", "job", "instance", "le", "quantile"];
/// Limit on the attributes of a resource, of a scope, and of a data point.
const MAX_ATTRIBUTES: usize = 16;
/// Limit on a name or a label's value.
pub(crate) const MAX_TEXT_BYTES: usize = 256;

#[derive(Message)]
pub(crate) struct Scope {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    version: String,
    #[prost(message, repeated, tag = "3")]
    attributes: Vec<KeyValue>,
}

#[derive(Message)]
pub(crate) struct KeyValue {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(message, required, tag = "2")]
    value: AnyValue,
}

impl KeyValue {
    pub(crate) fn text(key: &str, text: &str) -> Self {
        Self { key: key.to_owned(), value: AnyValue { value: Some(Value::Text(text.to_owned())) } }
    }
}

#[derive(Message)]
struct AnyValue {
    #[prost(oneof = "Value", tags = "1, 2, 3, 4, 5, 6, 7")]
    value: Option<Value>,
}

#[derive(Oneof)]
enum Value {
    #[prost(string, tag = "1")]
    Text(String),
    #[prost(bool, tag = "2")]
    Boolean(bool),
    #[prost(int64, tag = "3")]
    Integer(i64),
    #[prost(double, tag = "4")]
    Double(f64),
    #[prost(message, tag = "5")]
    Array(ArrayValue),
    #[prost(message, tag = "6")]
    Map(KeyValueList),
    #[prost(bytes = "vec", tag = "7")]
    Bytes(Vec<u8>),
}

#[derive(Message)]
struct ArrayValue {
    #[prost(message, repeated, tag = "1")]
    values: Vec<AnyValue>,
}

#[derive(Message)]
struct KeyValueList {
    #[prost(message, repeated, tag = "1")]
    values: Vec<KeyValue>,
}

impl AnyValue {
    fn text(&self) -> String {
        match self.json() {
            Json::Null => String::new(),
            Json::String(text) => text,
            other => other.to_string(),
        }
    }

    /// The decoder has limited the depth.
    fn json(&self) -> Json {
        let Some(value) = &self.value else { return Json::Null };
        match value {
            Value::Text(text) => text.as_str().into(),
            Value::Boolean(value) => (*value).into(),
            Value::Integer(value) => (*value).into(),
            Value::Double(value) if value.is_finite() => (*value).into(),
            Value::Double(value) => value.to_string().into(),
            Value::Array(array) => array.values.iter().map(Self::json).collect(),
            Value::Map(map) => map.values.iter().map(|it| (it.key.as_str(), it.value.json())).collect(),
            Value::Bytes(bytes) => BASE64_STANDARD.encode(bytes).into(),
        }
    }
}

/// Values as text, by key.
pub(crate) struct Attributes(BTreeMap<String, String>);

impl Attributes {
    /// Returns `None` if they exceed a limit.
    pub(crate) fn new(list: &[KeyValue]) -> Option<Self> {
        if list.len() > MAX_ATTRIBUTES {
            return None;
        }
        let mut texts: BTreeMap<_, _> = list.iter().map(|it| (it.key.clone(), it.value.text())).collect();
        // Prometheus treats an empty label as a missing one.
        texts.retain(|_, value| !value.is_empty());
        texts.iter().all(|(key, value)| key.len().max(value.len()) <= MAX_TEXT_BYTES).then_some(Self(texts))
    }

    /// Like [`new`](Self::new), with the scope's name and version.
    pub(crate) fn of_scope(scope: &Scope) -> Option<Self> {
        let mut all = Self::new(&scope.attributes)?;
        all.0.extend(Self::new(&[KeyValue::text("name", &scope.name), KeyValue::text("version", &scope.version)])?.0);
        Some(all)
    }

    /// The labels of a data point with these attributes. The values of keys that result in the same name are joined.
    pub(crate) fn labels(&self, client: &Labels, resource: &Self, scope: &Self) -> Labels {
        let mut all: BTreeSet<_> = self.0.iter().map(|(key, value)| (key.clone(), value)).collect();
        all.extend(scope.0.iter().map(|(key, value)| (format!("otel.scope.{key}"), value)));
        for (key, value) in &resource.0 {
            let is_overridden = self.0.get(key).is_some_and(|own| own != value);
            all.insert((if is_overridden { format!("resource.{key}") } else { key.clone() }, value));
        }
        let mut by_name = BTreeMap::<_, Vec<&str>>::new();
        for (key, value) in all {
            by_name.entry(label_name(&key)).or_default().push(value);
        }
        by_name.iter().fold(client.clone(), |labels, (name, values)| labels.with(name, values.join(";")))
    }
}

fn label_name(key: &str) -> String {
    match sanitize(key) {
        name if RESERVED_LABELS.contains(&&*name) => format!("exported_{name}"),
        name if name.starts_with(char::is_alphabetic) => name,
        name => format!("key_{name}"),
    }
}

pub(crate) fn sanitize(name: &str) -> String {
    name.replace(|c: char| !c.is_ascii_alphanumeric(), "_")
}
