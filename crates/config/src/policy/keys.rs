//! The syntax of a policy's keys and values.

use std::collections::BTreeSet;

use super::bound::Bound;
use super::{MAX_POLICIES, Policy, entries};
use crate::Overrides;
use crate::change::{self, Change};
use crate::definition::{self, ConfigType, Definition};
use crate::error::ConfigError;
use crate::suggest;
use crate::validator::Validator;
use crate::value::{Value, parse_list};

/// DescribeConfigs of a topic with this key returns the rules of the topic's policies.
pub const QUERY_KEY: &str = "milena.policy";
/// DescribeConfigs of a broker with this key returns the ids of the nodes that enforce no policies.
pub const UNENFORCING_NODES_KEY: &str = "milena.policies.unenforcing.nodes";
/// DescribeConfigs of a broker with this key returns the static keys in which it differs from the active controller.
pub const DIFFERING_KEYS_KEY: &str = "milena.policies.differing.keys";

const PREFIX: &str = "milena.policy.";
const SETTINGS: &str = "topics, exclude, protect, allow.lower.retention, allow.create, min.replication.factor, max.partitions, max.total.partitions, config.KEY";
/// The setting with the protected topics whose own retention may be lowered.
pub const LOWERABLE: &str = "allow.lower.retention";
const MAX_NAME_LENGTH: usize = 64;
/// Limit on the patterns or values of one key.
const MAX_ENTRIES: usize = 100;
/// Limit on a pattern, and on the text that an error quotes: the longest topic name.
const MAX_ENTRY_LENGTH: usize = 249;
/// Limit on the value of a rule, which refusals quote and each topic's description repeats.
const MAX_RULE_LENGTH: usize = 1000;

/// Whether a broker key is meant for a policy. The plural counts, so that it is rejected as a typo.
pub fn is_key(name: &str) -> bool {
    name.starts_with(QUERY_KEY) || name.starts_with("milena.policies")
}

/// The broker settings outside `milena.policy.`, without a visit to the hundreds of keys there.
pub fn other_entries(settings: &Overrides) -> impl Iterator<Item = (&String, &String)> {
    // The slash follows the dot in ASCII.
    settings.range(..PREFIX.to_owned()).chain(settings.range("milena.policy/".to_owned()..))
}

/// The broker key of a policy's setting.
pub fn key(policy: &str, setting: &str) -> String {
    format!("{PREFIX}{policy}.{setting}")
}

/// The policy's name and the setting of a broker key.
///
/// # Errors
/// The key has another form.
pub fn split_key(key: &str) -> Result<(&str, &str), ConfigError> {
    let is_name = |name: &str| (1..=MAX_NAME_LENGTH).contains(&name.len()) && name.chars().all(is_name_character);
    let parts = key.strip_prefix(PREFIX).and_then(|rest| rest.split_once('.'));
    parts.filter(|(name, _)| is_name(name)).ok_or_else(|| {
        let name = format!("a name of up to {MAX_NAME_LENGTH} letters, digits, `-` and `_`");
        invalid_key(key, &format!("expected {PREFIX}NAME.SETTING, with {name}"))
    })
}

fn is_name_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '-' | '_')
}

/// The definition accepts any text, so that an invalid stored key is still described and blocks no other change.
pub(crate) fn definition(key: &str) -> Option<&'static Definition> {
    if !is_key(key) {
        return None;
    }
    let is_list = matches!(split_key(key), Ok((_, "topics" | "exclude" | LOWERABLE)));
    definition::policy().get(if is_list { "milena.policy.NAME.PATTERNS" } else { "milena.policy.NAME.RULE" })
}

impl Policy {
    /// Changes nothing if it fails.
    pub(super) fn set(&mut self, key: &str, text: &str) -> Result<(), ConfigError> {
        match split_key(key)?.1 {
            "topics" if text.trim().is_empty() => {
                return Err(invalid(key, text, "Expected topic names, or * for all topics"));
            }
            "topics" => self.topics.included = patterns(key, text)?,
            "exclude" if text.trim().is_empty() => self.topics.excluded.clear(),
            "exclude" => self.topics.excluded = patterns(key, text)?,
            LOWERABLE if text.trim().is_empty() => self.lowerable.clear(),
            LOWERABLE => self.lowerable = patterns(key, text)?,
            setting => {
                self.set_rule(key, setting, text)?;
                self.rules.insert(setting.to_owned(), text.trim().to_owned());
            }
        }
        Ok(())
    }

    fn set_rule(&mut self, key: &str, setting: &str, text: &str) -> Result<(), ConfigError> {
        if text.len() > MAX_RULE_LENGTH {
            return Err(invalid(key, text, &format!("A rule has at most {MAX_RULE_LENGTH} bytes")));
        }
        let flag = || Value::parse(key, ConfigType::Boolean, text).map(|value| value == Value::Boolean(true));
        let count = || {
            let count = text.trim().parse::<usize>().ok().filter(|count| *count > 0);
            count.ok_or_else(|| invalid(key, text, "Expected a positive number"))
        };

        match setting {
            "protect" => self.protects = flag()?,
            "allow.create" => self.forbids_creation = !flag()?,
            "min.replication.factor" => self.min_replication_factor = Some(count()?),
            "max.partitions" => self.max_partitions = Some(count()?),
            "max.total.partitions" => self.max_total_partitions = Some(count()?),
            _ => {
                let config = bounded_config(key, setting)?;
                self.bounds.insert(config.name, Bound::parse(key, config, text)?);
            }
        }
        Ok(())
    }
}

fn bounded_config(key: &str, setting: &str) -> Result<&'static Definition, ConfigError> {
    let Some(name) = setting.strip_prefix("config.") else {
        return Err(invalid_key(key, &format!("a policy's name has no dot, and its settings are {SETTINGS}")));
    };
    match definition::topic().get(name) {
        Some(config) if config.validator == Validator::ThrottledReplicas => {
            Err(invalid_key(key, "every topic must accept the throttles of a reassignment"))
        }
        Some(config) => Ok(config),
        None => {
            let nearest = suggest::nearest(clipped(name), definition::topic().iter().map(|config| config.name));
            let hint = nearest.map(|name| format!(", did you mean {name}?")).unwrap_or_default();
            Err(invalid_key(key, &format!("topics have no such config{hint}")))
        }
    }
}

/// A pattern that can match no topic would leave the intended ones unprotected.
fn patterns(key: &str, text: &str) -> Result<Vec<String>, ConfigError> {
    let is_valid = |pattern: &str| {
        (1..=MAX_ENTRY_LENGTH).contains(&pattern.len())
            && pattern.chars().all(|it| is_name_character(it) || matches!(it, '.' | '*'))
            && !pattern.starts_with(".*")
    };

    let patterns = list(key, text)?;
    if !patterns.iter().all(|pattern| is_valid(pattern)) {
        let reason = "Expected topic names that commas separate, with * for any text, and no regular expressions";
        return Err(invalid(key, text, reason));
    }
    Ok(patterns)
}

pub(super) fn list(key: &str, text: &str) -> Result<Vec<String>, ConfigError> {
    if text.trim().is_empty() || text.split(',').count() > MAX_ENTRIES {
        return Err(invalid(key, text, &format!("Expected 1 to {MAX_ENTRIES} entries")));
    }
    Ok(parse_list(text.trim()))
}

/// Validates the keys of policies that a request sets on a broker resource with the overrides `existing`. Any key may be
/// removed.
///
/// # Errors
/// The first invalid key or value.
pub fn check_changes(
    statics: &Overrides,
    per_broker: bool,
    existing: &Overrides,
    changes: &[Change],
) -> Result<(), ConfigError> {
    let mut added = None;
    for Change { name, value } in changes.iter().filter(|change| is_key(&change.name)) {
        let Some(value) = value else { continue };
        if per_broker {
            return Err(invalid_key(name, "a policy applies to the whole cluster, so set it on the default broker"));
        }
        Policy::default().set(name, value)?;
        if !existing.contains_key(name) {
            added = Some(name);
        }
    }

    let Some(added) = added else { return Ok(()) };
    let new = change::apply(existing, changes);
    let names = entries(statics).chain(entries(&new)).filter_map(|(key, _)| Some(split_key(key).ok()?.0));
    if names.collect::<BTreeSet<_>>().len() > MAX_POLICIES { Err(too_many(added)) } else { Ok(()) }
}

pub(super) fn too_many(key: &str) -> ConfigError {
    invalid_key(key, &format!("a cluster has at most {MAX_POLICIES} policies"))
}

fn invalid_key(key: &str, reason: &str) -> ConfigError {
    ConfigError::rule(key, format!("Invalid configuration {}: {reason}", clipped(key).escape_debug()))
}

pub(super) fn invalid(key: &str, text: &str, reason: &str) -> ConfigError {
    ConfigError::invalid(clipped(key), clipped(text).escape_debug().to_string(), reason)
}

fn clipped(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_ENTRY_LENGTH)]
}
