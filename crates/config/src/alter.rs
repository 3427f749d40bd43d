//! AlterConfigs and IncrementalAlterConfigs as pure functions from overrides and edits to changes. Each resource's own
//! module validates the result.

use std::collections::{HashMap, HashSet};

use milena_types::min_isr;

use crate::Overrides;
pub use crate::change::{Change, apply};
use crate::definition::{self, ConfigType, Definition};
use crate::error::AlterError;
use crate::policy;

/// The type of resource being altered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource {
    /// A topic.
    Topic,
    /// One broker, or the cluster-wide default.
    Broker,
    /// A group.
    Group,
    /// A client metrics subscription.
    ClientMetrics,
}

impl Resource {
    /// The resource type's code in requests and ConfigRecords.
    pub fn code(self) -> i8 {
        match self {
            Self::Topic => 2,
            Self::Broker => 4,
            Self::ClientMetrics => 16,
            Self::Group => 32,
        }
    }

    /// The resource with that code.
    pub fn from_code(code: i8) -> Option<Self> {
        [Self::Topic, Self::Broker, Self::ClientMetrics, Self::Group].into_iter().find(|r| r.code() == code)
    }

    /// The stored overrides without the keys that this version does not define, such as `message.format.version` of Kafka 3.
    /// Kafka skips their records when it replays the metadata log. A broker may have any key but the hidden ones.
    pub fn supported(self, stored: &Overrides) -> Overrides {
        let catalog = match self {
            Self::Broker => {
                let mut supported = crate::mirror::without_keys(stored);
                supported.remove(min_isr::ORIGIN_KEY);
                return supported;
            }
            Self::Topic => definition::topic(),
            Self::Group => definition::group(),
            Self::ClientMetrics => definition::client_metrics(),
        };
        let mut supported = stored.clone();
        supported.retain(|name, _| catalog.get(name).is_some());
        supported
    }

    /// The definition of a list key that APPEND and SUBTRACT may edit. Kafka's controller knows only topic and broker
    /// key types.
    fn list(self, name: &str) -> Option<&'static Definition> {
        let definition = match self {
            Self::Broker => definition::broker().get(name).or_else(|| policy::definition(name)),
            Self::Topic => definition::topic().get(name),
            Self::Group | Self::ClientMetrics => None,
        };
        definition.filter(|d| d.kind == ConfigType::List)
    }
}

/// The operation of an edit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// Sets the value.
    Set,
    /// Reverts to the default.
    Delete,
    /// Adds entries to a list.
    Append,
    /// Removes entries from a list.
    Subtract,
}

impl Operation {
    /// The operation with this IncrementalAlterConfigs code.
    pub fn from_code(code: i8) -> Option<Self> {
        match code {
            0 => Some(Self::Set),
            1 => Some(Self::Delete),
            2 => Some(Self::Append),
            3 => Some(Self::Subtract),
            _ => None,
        }
    }

    /// Kafka's name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Set => "SET",
            Self::Delete => "DELETE",
            Self::Append => "APPEND",
            Self::Subtract => "SUBTRACT",
        }
    }
}

/// One edit of a resource's configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Edit<'a> {
    /// The key.
    pub name: &'a str,
    /// The operation to apply.
    pub operation: Operation,
    /// The operand. DELETE ignores it.
    pub value: Option<&'a str>,
}

/// The changes that `edits` make to a resource with the overrides `existing`.
///
/// No-op edits are dropped, except for brokers, which reload files on every record.
///
/// # Errors
/// INVALID_REQUEST for a duplicate key or a missing value, INVALID_CONFIG for APPEND or SUBTRACT on a key that is not a
/// list.
pub fn incremental(kind: Resource, existing: &Overrides, edits: &[Edit<'_>]) -> Result<Vec<Change>, AlterError> {
    check_shape(edits)?;
    let mut changes = Vec::new();
    for edit in edits {
        let current = existing.get(edit.name);
        let new = match edit.operation {
            Operation::Set => edit.value.map(str::to_owned),
            Operation::Delete => None,
            Operation::Append | Operation::Subtract => Some(edit_list(kind, edit, current)?),
        };
        if new.as_ref() != current || kind == Resource::Broker {
            changes.push(Change { name: edit.name.to_owned(), value: new });
        }
    }
    Ok(changes)
}

/// The changes that turn `existing` into `new` (AlterConfigs). Keys missing from `new` are removed, except those of
/// policies: a tool that does not know them must not lift a protection.
pub fn replace(kind: Resource, existing: &Overrides, new: &Overrides) -> Vec<Change> {
    let set = new.iter().filter(|(name, value)| kind == Resource::Broker || existing.get(*name) != Some(value));
    let removed = existing.keys().filter(|name| !new.contains_key(*name) && !policy::is_key(name));
    set.map(|(name, value)| Change { name: name.clone(), value: Some(value.clone()) })
        .chain(removed.map(|name| Change { name: name.clone(), value: None }))
        .collect()
}

/// Rejects duplicate keys and missing values. Kafka checks this first for every resource.
///
/// # Errors
/// INVALID_REQUEST with Kafka's message.
pub fn check_shape(edits: &[Edit<'_>]) -> Result<(), AlterError> {
    let mut seen = HashSet::new();
    if !edits.iter().all(|edit| seen.insert(edit.name)) {
        return Err(AlterError::InvalidRequest("Error due to duplicate config keys".to_owned()));
    }
    let null = |e: &&Edit<'_>| e.operation != Operation::Delete && e.value.is_none();
    let nulls: Vec<&str> = edits.iter().filter(null).map(|e| e.name).collect();
    if nulls.is_empty() {
        return Ok(());
    }
    Err(AlterError::InvalidRequest(format!("Null value not supported for : {}", nulls.join(", "))))
}

fn edit_list(kind: Resource, edit: &Edit<'_>, current: Option<&String>) -> Result<String, AlterError> {
    let Some(definition) = kind.list(edit.name) else {
        let operation = edit.operation.name();
        let message = format!("Can't {operation} to key {} because its type is not LIST.", edit.name);
        return Err(AlterError::InvalidConfig(message));
    };
    let base = current.cloned().or_else(|| definition.default_text()).unwrap_or_default();
    let mut entries: Vec<&str> = base.split(',').filter(|e| !e.is_empty()).collect();
    let edited = edit.value.unwrap_or_default().split(',');
    if edit.operation == Operation::Append {
        let mut known: HashSet<&str> = entries.iter().copied().collect();
        entries.extend(edited.filter(|entry| known.insert(entry)));
    } else {
        // Each occurrence in the operand removes one matching entry, from the front.
        let mut named: HashMap<&str, usize> = HashMap::new();
        edited.for_each(|entry| *named.entry(entry).or_default() += 1);
        entries.retain(|entry| match named.get_mut(entry) {
            Some(left) if *left > 0 => {
                *left -= 1;
                false
            }
            _ => true,
        });
    }
    Ok(entries.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn overrides(pairs: &[(&str, &str)]) -> Overrides {
        pairs.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect()
    }

    fn change(name: &str, value: Option<&str>) -> Change {
        Change { name: name.to_owned(), value: value.map(str::to_owned) }
    }

    #[test]
    fn a_replacement_removes_what_it_does_not_name() {
        let existing = overrides(&[("a", "1"), ("b", "2"), ("c", "3")]);
        let new = overrides(&[("b", "2"), ("c", "4")]);
        let changes = replace(Resource::Topic, &existing, &new);
        assert_eq!(changes, [change("c", Some("4")), change("a", None)]);
        assert_eq!(apply(&existing, &changes), new);
    }

    #[test]
    fn an_edit_that_changes_nothing_is_recorded_for_brokers_only() {
        let existing = overrides(&[("retention.ms", "1"), ("log.retention.ms", "1")]);
        let set = |name| [Edit { name, operation: Operation::Set, value: Some("1") }];
        assert_eq!(incremental(Resource::Topic, &existing, &set("retention.ms")), Ok(vec![]));
        let expected = vec![change("log.retention.ms", Some("1"))];
        assert_eq!(incremental(Resource::Broker, &existing, &set("log.retention.ms")), Ok(expected));
    }

    #[test]
    fn lists_start_from_the_keys_default() {
        let edit = |operation, value| [Edit { name: "cleanup.policy", operation, value: Some(value) }];
        let alter = |edits: &[Edit<'_>]| incremental(Resource::Topic, &Overrides::new(), edits).unwrap();
        let appended = alter(&edit(Operation::Append, "compact,delete"));
        assert_eq!(appended, [change("cleanup.policy", Some("delete,compact"))]);
        let subtracted = alter(&edit(Operation::Subtract, "delete"));
        assert_eq!(subtracted, [change("cleanup.policy", Some(""))]);
    }

    #[test]
    fn an_entry_is_appended_once_and_subtracted_once_per_occurrence() {
        let existing = overrides(&[("cleanup.policy", "a,b,a,c,a")]);
        let edit = |operation, value| {
            let edits = [Edit { name: "cleanup.policy", operation, value: Some(value) }];
            incremental(Resource::Topic, &existing, &edits).unwrap().pop().and_then(|change| change.value)
        };
        assert_eq!(edit(Operation::Append, "d,a,d").as_deref(), Some("a,b,a,c,a,d"));
        assert_eq!(edit(Operation::Subtract, "a,x,a,c").as_deref(), Some("b,a"));
    }

    #[test]
    fn repeated_keys_and_missing_values_are_rejected() {
        let check = |pairs: &[(&str, Option<&str>)]| {
            let edit = |&(name, value): &_| Edit { name, operation: Operation::Set, value };
            check_shape(&pairs.iter().map(edit).collect::<Vec<_>>()).unwrap_err()
        };
        let error = check(&[("a", Some("1")), ("a", Some("2"))]);
        assert_eq!(error.to_string(), "Error due to duplicate config keys");
        let error = check(&[("a", None), ("b", Some("2")), ("c", None)]);
        assert_eq!((error.code(), error.to_string().as_str()), (42, "Null value not supported for : a, c"));
    }
}
