//! Estimates the memory of the state.

use std::sync::Arc;

use serde_json::Value;

use super::{State, Version};
use crate::json::Object;

/// An entry of a map, or a JSON value, beside its texts.
const ENTRY_BYTES: usize = 128;

impl State {
    /// It visits every entry.
    pub(crate) fn bytes(&self) -> usize {
        let versions =
            self.subjects.iter().map(|(name, all)| name.len() + all.iter().map(version_bytes).sum::<usize>());
        let contexts = self
            .contexts
            .iter()
            .map(|(name, it)| name.len() + ENTRY_BYTES * (1 + it.retired.len() + it.unreserved.len()));
        let configs = self.configs.iter().map(|(scope, config)| scope.len() + object_bytes(config));
        let associations = self.associations.iter().map(|(key, fields)| key.len() + object_bytes(fields));
        let spellings = self.spellings.iter().flat_map(|(key, others)| others.iter().chain([key])).map(Vec::len);
        let subjects = self.shadowed.keys().chain(self.referrers.keys()).map(|(subject, _)| subject);
        let names = subjects.chain(self.modes.keys()).map(String::len);

        let entries = versions.chain(contexts).chain(configs).chain(associations).chain(spellings).chain(names);
        entries.map(|bytes| ENTRY_BYTES + bytes).sum()
    }
}

fn version_bytes(Version { schema, unknown_fields, .. }: &Version) -> usize {
    let references = schema.references();
    let names: usize = references.iter().map(|it| it.name.len() + it.subject.len()).sum();
    let shared = schema.text().len() + schema.metadata_json().map_or(0, str::len) + names;
    let own = ENTRY_BYTES * (2 + references.len()) + unknown_fields.as_ref().map_or(0, |text| text.len());
    own + shared / Arc::strong_count(schema)
}

fn object_bytes(object: &Object) -> usize {
    object.iter().map(|(name, value)| name.len() + value_bytes(value)).sum()
}

fn value_bytes(value: &Value) -> usize {
    ENTRY_BYTES
        + match value {
            Value::String(text) => text.len(),
            Value::Array(items) => items.iter().map(value_bytes).sum(),
            Value::Object(object) => object_bytes(object),
            _ => 0,
        }
}
