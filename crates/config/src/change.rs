//! A change of one of a resource's overrides.

use crate::Overrides;

/// A change, written as one ConfigRecord.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The key.
    pub name: String,
    /// The new value; `None` removes the override.
    pub value: Option<String>,
}

/// Returns `existing` with `changes` applied.
pub fn apply(existing: &Overrides, changes: &[Change]) -> Overrides {
    let mut result = existing.clone();
    for change in changes {
        match &change.value {
            Some(value) => result.insert(change.name.clone(), value.clone()),
            None => result.remove(&change.name),
        };
    }
    result
}
