//! The `metadata` of a schema.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::error::Result;
use crate::json::{Fields, Object, wrong_type};

/// Sorted, so that the order in a request does not change a schema's identity.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Metadata {
    tags: BTreeMap<String, BTreeSet<String>>,
    pub(crate) properties: BTreeMap<String, String>,
    sensitive: BTreeSet<String>,
}

impl Metadata {
    /// Takes the field `name` of `parent`.
    pub(crate) fn take(parent: &mut Fields, name: &str) -> Result<Option<Self>> {
        parent.object(name)?.map(Self::parse).transpose()
    }

    pub(crate) fn parse(mut fields: Fields) -> Result<Self> {
        let mut metadata = Self::default();
        for (path, tags) in fields.object("tags")?.map(Fields::remaining).unwrap_or_default() {
            let tags = strings(&path, tags)?;
            metadata.tags.insert(path, tags);
        }
        for (key, value) in fields.object("properties")?.map(Fields::remaining).unwrap_or_default() {
            let value = string(&key, value)?;
            metadata.properties.insert(key, value);
        }
        if let Some(names) = fields.take("sensitive") {
            metadata.sensitive = strings("sensitive", names)?;
        }
        Ok(metadata)
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Adds the entries of `other`, which replace those with the same key.
    pub(crate) fn merge(mut self, other: Self) -> Self {
        self.tags.extend(other.tags);
        self.properties.extend(other.properties);
        self.sensitive.extend(other.sensitive);
        self
    }

    /// All strings, in the order in which the GUID covers them.
    pub(crate) fn strings(&self) -> impl Iterator<Item = &String> {
        let tags = self.tags.iter().flat_map(|(path, tags)| std::iter::once(path).chain(tags));
        tags.chain(self.properties.iter().flat_map(|(key, value)| [key, value])).chain(&self.sensitive)
    }

    pub(crate) fn to_json(&self) -> Value {
        let list = |names: &BTreeSet<String>| names.iter().cloned().collect::<Value>();
        let mut object = Object::new();
        if !self.tags.is_empty() {
            object.insert("tags".into(), self.tags.iter().map(|(path, tags)| (path, list(tags))).collect());
        }
        if !self.properties.is_empty() {
            object.insert("properties".into(), self.properties.clone().into_iter().collect());
        }
        if !self.sensitive.is_empty() {
            object.insert("sensitive".into(), list(&self.sensitive));
        }
        object.into()
    }
}

fn string(name: &str, value: Value) -> Result<String> {
    match value {
        Value::String(text) => Ok(text),
        Value::Bool(_) | Value::Number(_) => Ok(value.to_string()),
        _ => Err(wrong_type(name, "a string")),
    }
}

fn strings(name: &str, value: Value) -> Result<BTreeSet<String>> {
    let Value::Array(items) = value else { return Err(wrong_type(name, "an array of strings")) };
    let mut strings = BTreeSet::new();
    for item in items {
        strings.insert(string(name, item)?);
    }
    Ok(strings)
}
