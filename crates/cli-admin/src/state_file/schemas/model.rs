//! A copy of a registry in memory. A plan is tried on it, because a registry cannot check a schema against versions,
//! references and configs that it does not have yet.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use milena_schema::limits::MAX_SCHEMA_BYTES;
use milena_schema::{
    Definition, Format, Level, ParsedSchema, Policy, References, RegistryClient, SchemaError, SchemaReference, Setting,
    SubjectVersion, context_prefix, found,
};
use serde_json::Value;

use crate::schema::archive::{Archive, GLOBAL_CONTEXT};
use crate::schema::{JSON_CONFIGS, TEXT_CONFIGS};
use crate::state_file::plan::{Field, Values};

pub(super) const COMPATIBILITY: &str = "compatibility";
/// The level that accepts every version.
pub(super) const UNCHECKED: &str = "NONE";

/// A config's value as the file has it.
pub(super) fn text(value: &Value) -> String {
    let mut sorted = value.clone();
    sorted.sort_all_objects();
    value.as_str().map_or_else(|| sorted.to_string(), str::to_owned)
}

pub(super) struct Model {
    /// The configs of subjects, of contexts, and under an empty name of the registry.
    configs: BTreeMap<String, Value>,
    versions: BTreeMap<String, BTreeMap<u32, SubjectVersion>>,
}

impl Model {
    pub(super) fn load(registry: &RegistryClient) -> Result<Self> {
        let Archive { defaults, subjects } = Archive::load(registry)?;
        let mut model = Self { configs: defaults, versions: BTreeMap::new() };
        for (name, subject) in subjects {
            model.configs.extend(subject.config.map(|config| (name.clone(), config)));
            model.versions.insert(name, subject.versions);
        }
        Ok(model)
    }

    /// Loads the config of a name that the registry's list lacks, such as a context without subjects.
    pub(super) fn load_unlisted(&mut self, registry: &RegistryClient, name: &str) -> Result<()> {
        if !self.versions.contains_key(name) {
            let config = found(registry.setting(Setting::Config, Some(name), false))?;
            self.configs.extend(config.map(|config| (name.to_owned(), config)));
        }
        Ok(())
    }

    /// The subjects and the contexts.
    pub(super) fn names(&self) -> BTreeSet<String> {
        self.configs.keys().chain(self.versions.keys()).filter(|name| !name.is_empty()).cloned().collect()
    }

    /// The fields of a config that a file can have.
    pub(super) fn values(&self, name: &str) -> Values {
        let value = |key: &str| self.own(name, key).map(|value| (key.to_owned(), text(value)));
        TEXT_CONFIGS.into_iter().chain(JSON_CONFIGS).filter_map(value).collect()
    }

    /// Changes a config, and returns all its fields.
    pub(super) fn configure(&mut self, name: &str, fields: &[Field]) -> Value {
        let mut config = self.configs.get(name).and_then(Value::as_object).cloned().unwrap_or_default();
        for Field { name, new, .. } in fields {
            match new {
                Some(text) if TEXT_CONFIGS.contains(&&**name) => config.insert(name.clone(), text.clone().into()),
                Some(text) => config.insert(name.clone(), text.parse().expect("the parser has printed it")),
                None => config.remove(name),
            };
        }
        self.configs.insert(name.to_owned(), config.clone().into());
        config.into()
    }

    fn own(&self, name: &str, key: &str) -> Option<&Value> {
        self.configs.get(name)?.get(key).filter(|value| !value.is_null())
    }

    fn inherited(&self, subject: &str, key: &str) -> &Value {
        let scopes = [subject, context_prefix(subject), GLOBAL_CONTEXT];
        scopes.into_iter().find_map(|name| self.own(name, key)).unwrap_or(&Value::Null)
    }

    pub(super) fn is_alias(&self, subject: &str) -> bool {
        self.own(subject, "alias").is_some_and(|alias| alias != "")
    }

    /// The versions that are not deleted, oldest first.
    pub(super) fn live<'m>(&'m self, subject: &str) -> impl DoubleEndedIterator<Item = &'m SubjectVersion> + use<'m> {
        self.versions.get(subject).into_iter().flat_map(BTreeMap::values).filter(|version| !version.is_deleted)
    }

    /// Adds the next version, and returns its number.
    pub(super) fn add(&mut self, subject: &str, definition: Definition) -> u32 {
        let versions = self.versions.entry(subject.to_owned()).or_default();
        let version = versions.last_key_value().map_or(1, |(last, _)| last.saturating_add(1));
        let subject = subject.to_owned();
        versions.insert(version, SubjectVersion { subject, version, id: 0, guid: None, is_deleted: false, definition });
        version
    }

    fn references(&self, subject: &str, of: &Definition) -> Result<References, SchemaError> {
        let qualified = |parent: &str, of: &Definition| {
            let qualify = |it: &SchemaReference| SchemaReference { subject: it.subject_from(parent), ..it.clone() };
            of.references.iter().map(qualify).collect::<Vec<_>>()
        };
        References::resolve(&qualified(subject, of), &|reference| {
            let invalid = |cause| SchemaError::Config(format!("the reference {reference} {cause}"));
            let target = self.versions.get(&reference.subject).and_then(|versions| versions.get(&reference.version?));
            let target = &target.ok_or_else(|| invalid("does not exist"))?.definition;
            if target.schema_type != of.schema_type {
                return Err(invalid("has another type"));
            }
            Ok((target.text.clone(), qualified(&reference.subject, target)))
        })
    }

    /// A new schema must follow stricter rules than a stored one.
    pub(super) fn parse(&self, subject: &str, definition: &Definition, is_new: bool) -> Result<ParsedSchema> {
        let format = Format::from_schema_type(&definition.schema_type).context("unknown schema type")?;
        let references = self.references(subject, definition)?;
        if !is_new {
            return Ok(ParsedSchema::parse_stored(format, &definition.text, &references)?);
        }
        let is_relaxed = self.inherited(subject, "validateNewSchemas") == false;
        let parse = if is_relaxed { ParsedSchema::parse_relaxed } else { ParsedSchema::parse };
        let parsed = parse(format, &definition.text, &references)?;
        ensure!(parsed.text().len() <= MAX_SCHEMA_BYTES, "the schema is larger than {MAX_SCHEMA_BYTES} bytes");
        Ok(parsed)
    }

    /// A text that is the same for the schemas that the registry takes as one, whatever their layout.
    pub(super) fn identity(&self, subject: &str, definition: &Definition) -> Option<String> {
        let parsed = self.parse(subject, definition, false).ok()?;
        Some(if self.inherited(subject, "normalize") == true { parsed.normalized() } else { parsed.identity() })
    }

    /// Checks a schema against the versions before `number`.
    pub(super) fn check_compatibility(&self, subject: &str, number: u32, definition: &Definition) -> Result<()> {
        let level =
            self.inherited(subject, COMPATIBILITY).as_str().and_then(Level::from_name).unwrap_or(Level::DEFAULT);
        let policy =
            if self.inherited(subject, "compatibilityPolicy") == "LENIENT" { Policy::Lenient } else { Policy::Strict };
        let key = self.inherited(subject, "compatibilityGroup").as_str();
        let group = |of: &Definition| key.map(|key| of.metadata["properties"][key].clone());
        // A version without metadata inherits that of the latest.
        let is_in_group = |old: &Definition| definition.metadata.is_null() || group(old) == group(definition);
        let earlier = self.live(subject).rev().filter(|old| old.version < number && is_in_group(&old.definition));
        let new = self.parse(subject, definition, false)?;
        for (index, old) in earlier.take(if level.is_transitive() { usize::MAX } else { 1 }).enumerate() {
            for direction in level.directions {
                let parsed = self.parse(subject, &old.definition, false)?;
                let reasons = new
                    .incompatibilities_unless(&parsed, *direction, policy, index == 0, &|| false)
                    .unwrap_or_default();
                ensure!(
                    reasons.is_empty(),
                    "not {} compatible with version {}: {}",
                    level.name,
                    old.version,
                    reasons.join("; ")
                );
            }
        }
        Ok(())
    }
}
