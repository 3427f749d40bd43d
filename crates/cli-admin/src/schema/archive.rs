//! `milena schema export`, and its file. The file is one JSON document, so that a truncated one cannot be imported.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use milena_cli::input::text;
use milena_cli::output::{Output, Progress, escape_except_layout, print_data};
use milena_schema::{RegistryClient, Setting, SubjectFilter, SubjectVersion, context_prefix, found};
use serde_json::{Value, json};
use tempfile::NamedTempFile;

const FORMAT: u64 = 1;
const MAX_BYTES: usize = 2 << 30;
/// Its config is the default of all contexts.
pub(crate) const GLOBAL_CONTEXT: &str = ":.__GLOBAL:";

/// The contents of a registry.
#[derive(Default)]
pub(crate) struct Archive {
    /// The configs of the registry, under an empty name, and of its contexts.
    pub(crate) defaults: BTreeMap<String, Value>,
    pub(crate) subjects: BTreeMap<String, Subject>,
}

/// The versions of a subject, and the settings that it does not inherit.
pub(crate) struct Subject {
    pub(crate) config: Option<Value>,
    pub(super) mode: Option<Value>,
    pub(crate) versions: BTreeMap<u32, SubjectVersion>,
}

impl Subject {
    /// Empty if the registry lacks the subject.
    pub(super) fn load(registry: &RegistryClient, name: &str) -> Result<Self> {
        let config = found(registry.setting(Setting::Config, Some(name), false))?;
        let mode = found(registry.setting(Setting::Mode, Some(name), false))?;
        let alias = config.as_ref().and_then(|config| config["alias"].as_str()).filter(|alias| !alias.is_empty());
        let versions = match alias {
            Some(_) => registry.hidden_history(name)?,
            None if found(registry.versions(name, true))?.is_some() => registry.history(name)?,
            None => Vec::new(),
        };
        Ok(Self { config, mode, versions: versions.into_iter().map(|it| (it.version, it)).collect() })
    }

    fn from_json(name: &str, object: &Value) -> Result<Self> {
        ensure!(name != context_prefix(name), "not the name of a subject");
        let mut versions = BTreeMap::new();
        for item in object["versions"].as_array().context("`versions` is missing")? {
            let version = SubjectVersion { subject: name.to_owned(), ..SubjectVersion::from_json(item)? };
            ensure!(versions.insert(version.version, version).is_none(), "version {} is repeated", item["version"]);
        }
        let setting = |name: &str| object.get(name).filter(|value| value.is_object()).cloned();
        Ok(Self { config: setting("config"), mode: setting("mode"), versions })
    }

    fn to_json(&self) -> Value {
        let versions = Value::from_iter(self.versions.values().map(SubjectVersion::to_json));
        json!({ "config": self.config, "mode": self.mode, "versions": versions })
    }
}

/// The subject of a request for one of [`Archive::defaults`].
pub(crate) fn scope(name: &str) -> Option<&str> {
    (!name.is_empty()).then_some(name)
}

impl Archive {
    pub(crate) fn load(registry: &RegistryClient) -> Result<Self> {
        let names = registry.subjects(SubjectFilter::Configured)?;
        let mut archive = Self::default();
        let mut scopes = names.iter().map(|name| context_prefix(name)).chain([""]).collect::<BTreeSet<_>>();
        // A registry without contexts would take the name for a subject.
        scopes.extend((scopes.len() > 1).then_some(GLOBAL_CONTEXT));
        for name in &scopes {
            let config = found(registry.setting(Setting::Config, scope(name), false))?;
            archive.defaults.extend(config.map(|config| ((*name).to_owned(), config)));
        }
        let mut progress = Progress::new(names.len() as u64, "subjects");
        for name in names.iter().filter(|name| !scopes.contains(name.as_str())) {
            archive.subjects.insert(name.clone(), Subject::load(registry, name)?);
            progress.add(1);
        }
        Ok(archive)
    }

    pub(super) fn read(path: &Path) -> Result<Self> {
        let document: Value = serde_json::from_slice(&text::decode(&text::read_bytes(path, MAX_BYTES)?)?)?;
        let subjects = document["subjects"].as_object().filter(|_| document["format"] == FORMAT);
        let mut archive = Self::default();
        for (name, object) in subjects.context("not a file of this version of `milena schema export`")? {
            let subject = Subject::from_json(name, object).with_context(|| format!("subject {name}"))?;
            archive.subjects.insert(name.clone(), subject);
        }
        archive.defaults.extend(document["defaults"].as_object().cloned().unwrap_or_default());
        Ok(archive)
    }

    pub(crate) fn versions(&self) -> impl Iterator<Item = &SubjectVersion> {
        self.subjects.values().flat_map(|subject| subject.versions.values())
    }
}

pub(super) fn export(registry: &RegistryClient, output: Output, path: &Path) -> Result<()> {
    let archive = Archive::load(registry)?;
    let mut document = json!({ "format": FORMAT, "defaults": archive.defaults });
    document["subjects"] = archive.subjects.iter().map(|(name, subject)| (name.clone(), subject.to_json())).collect();
    let document = escape_except_layout(&format!("{document:#}\n")).into_owned();
    if text::is_stdin(path) {
        print_data(&document);
        return Ok(());
    }
    write(path, &document).with_context(|| format!("writing {}", path.display()))?;
    output.value(&json!({ "subjects": archive.subjects.len(), "versions": archive.versions().count() }));
    Ok(())
}

/// Replaces a regular file atomically, so that a failure leaves the previous export.
pub(crate) fn write(path: &Path, text: &str) -> std::io::Result<()> {
    if path.symlink_metadata().is_ok_and(|existing| !existing.is_file()) {
        return std::fs::write(path, text);
    }
    let mut file = NamedTempFile::new_in(std::path::absolute(path)?.parent().unwrap_or(path))?;
    file.write_all(text.as_bytes())?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    Ok(())
}
