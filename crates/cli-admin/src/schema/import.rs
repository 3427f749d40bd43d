//! `milena schema import`. Only the subjects that change enter the mode IMPORT, so the registry's others stay writable.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use milena_cli::failure::Multiple;
use milena_cli::input::text;
use milena_cli::output::{Output, Progress, counted, warn};
use milena_schema::limits::MAX_REFERENCES;
use milena_schema::{
    Definition, Format, ParsedSchema, RegistryClient, Setting, SubjectFilter, SubjectVersion, context_prefix, found,
};
use serde_json::{Value, json};

use super::archive::{Archive, Subject, scope};

const MAX_REPORTED_CONFLICTS: usize = 20;

pub(super) fn run(registry: &RegistryClient, output: Output, path: &Path, is_dry_run: bool) -> Result<()> {
    let archive = &Archive::read(path).with_context(|| format!("reading {}", text::name(path)))?;
    let mut import =
        Import { registry, archive, existing: BTreeMap::new(), order: Vec::new(), referenced: BTreeSet::new() };
    let mut visited = BTreeSet::new();
    for version in archive.versions() {
        import.visit(version, &mut visited, 0).with_context(|| label(version))?;
    }
    let names = registry.subjects(SubjectFilter::Deleted)?;
    import.compare(!names.is_empty())?;
    let missing = archive.versions().filter(|version| import.existing(version).is_none()).count();
    if !is_dry_run {
        let written = import.write();
        let restored = import.restore_modes();
        written.and(restored).context("the import is incomplete, and continues if it is run again")?;
        import.set_defaults(&names)?;
    }
    output.value(&json!({
        "subjects": archive.subjects.len(),
        "versions": import.order.len(),
        "new_versions": missing,
        "imported": !is_dry_run,
    }));
    Ok(())
}

type Key<'a> = (&'a str, u32);

fn key(version: &SubjectVersion) -> Key<'_> {
    (&version.subject, version.version)
}

fn label(version: &SubjectVersion) -> String {
    format!("{} version {} (id {})", version.subject, version.version, version.id)
}

/// Whether a setting has all fields of `wanted`.
fn includes(setting: Option<&Value>, wanted: &Value) -> bool {
    wanted.as_object().into_iter().flatten().all(|(name, value)| setting.is_some_and(|it| it[name] == *value))
}

struct Import<'a> {
    registry: &'a RegistryClient,
    archive: &'a Archive,
    /// The archive's subjects as the registry had them before the import.
    existing: BTreeMap<&'a str, Subject>,
    /// The archive's versions, each after its references.
    order: Vec<&'a SubjectVersion>,
    referenced: BTreeSet<Key<'a>>,
}

impl<'a> Import<'a> {
    fn visit(&mut self, version: &'a SubjectVersion, visited: &mut BTreeSet<Key<'a>>, depth: usize) -> Result<()> {
        if visited.contains(&key(version)) {
            return Ok(());
        }
        ensure!(depth <= MAX_REFERENCES, "its references form a cycle, or are nested too deeply");
        for reference in &version.definition.references {
            let name = reference.subject_from(&version.subject);
            if let Some(target) = self.archive.subjects.get(&name).and_then(|it| it.versions.get(&reference.version?)) {
                self.referenced.insert(key(target));
                self.visit(target, visited, depth + 1)?;
            }
        }
        visited.insert(key(version));
        self.order.push(version);
        Ok(())
    }

    fn existing(&self, version: &SubjectVersion) -> Option<&SubjectVersion> {
        self.existing[&*version.subject].versions.get(&version.version)
    }

    /// Loads the registry's side, and fails if it has another schema under one of the ids or versions.
    fn compare(&mut self, has_schemas: bool) -> Result<()> {
        let mut conflicts = Vec::new();
        let mut progress = Progress::new(self.archive.subjects.len() as u64, "subjects compared");
        for (name, subject) in &self.archive.subjects {
            self.existing.insert(name, Subject::load(self.registry, name)?);
            let context = context_prefix(name);
            for version in subject.versions.values().filter(|_| has_schemas) {
                let other = match self.existing(version) {
                    Some(other) => Some(other.clone()),
                    None => found(self.registry.version_with_id(version.id, context))?,
                };
                if let Some(other) = other.filter(|other| context_prefix(&other.subject) == context)
                    && (other.id != version.id || !self.is_same(&version.definition, &other)?)
                {
                    conflicts.push(format!("{} conflicts with the registry's {}", label(version), label(&other)));
                }
            }
            progress.add(1);
        }
        if conflicts.is_empty() {
            return Ok(());
        }
        let count = counted(conflicts.len() as u64, "conflict", "conflicts");
        conflicts.truncate(MAX_REPORTED_CONFLICTS);
        conflicts
            .push(format!("  Nothing was imported, because of {count}. Import into a registry that lacks these ids."));
        Err(Multiple(conflicts).into())
    }

    /// Registries print the same schema differently.
    fn is_same(&self, ours: &Definition, stored: &SubjectVersion) -> Result<bool> {
        let theirs = &stored.definition;
        if ours.schema_type != theirs.schema_type
            || ours.references != theirs.references
            || ours.metadata != theirs.metadata
        {
            return Ok(false);
        }
        if ours.text == theirs.text {
            return Ok(true);
        }
        let references = self.registry.reference_texts(stored)?;
        let format = Format::from_schema_type(&ours.schema_type);
        let normalized = |text: &str| Some(ParsedSchema::parse_stored(format?, text, &references).ok()?.normalized());
        Ok(normalized(&ours.text).is_some_and(|text| Some(text) == normalized(&theirs.text)))
    }

    fn needs_deletion(&self, version: &SubjectVersion) -> bool {
        version.is_deleted && self.existing(version).is_none_or(|existing| !existing.is_deleted)
    }

    fn changes(&self, name: &str, subject: &Subject) -> bool {
        subject.versions.values().any(|version| self.existing(version).is_none() || self.needs_deletion(version))
            || subject.config.as_ref().is_some_and(|config| !includes(self.existing[name].config.as_ref(), config))
    }

    fn write(&self) -> Result<()> {
        let changed =
            Vec::from_iter(self.archive.subjects.iter().filter(|(name, subject)| self.changes(name, subject)));
        let mut progress = Progress::new((changed.len() + self.order.len()) as u64, "subjects and versions");
        for (name, _) in &changed {
            self.registry.begin_import(name).with_context(|| format!("setting the mode of {name}"))?;
            progress.add(1);
        }
        let delete =
            |it: &SubjectVersion| self.registry.delete(&it.subject, Some(it.version), false).with_context(|| label(it));
        let mut deferred = Vec::new();
        for &version in &self.order {
            if self.existing(version).is_none() {
                self.registry.import(version).with_context(|| label(version))?;
            }
            if self.needs_deletion(version) {
                // A reference needs a live target. Other versions go at once, since a later one may have the same schema.
                if self.referenced.contains(&key(version)) { deferred.push(version) } else { delete(version)? }
            }
            progress.add(1);
        }
        deferred.into_iter().rev().try_for_each(delete)?;
        // Last, because an alias or default metadata would alter the registrations.
        for (name, subject) in changed.into_iter().filter(|(_, subject)| subject.config.is_some()) {
            let set = self.registry.set(Setting::Config, Some(name), subject.config.as_ref());
            set.with_context(|| format!("setting the config of {name}"))?;
        }
        Ok(())
    }

    /// Gives each subject its exported mode, or else its previous one. That ends the IMPORT of an interrupted run too.
    fn restore_modes(&self) -> Result<()> {
        let mut progress = Progress::new(self.archive.subjects.len() as u64, "modes");
        for (name, subject) in &self.archive.subjects {
            let previous = self.existing[&**name].mode.as_ref();
            let mode = subject.mode.iter().chain(previous).find(|mode| mode["mode"] != "IMPORT");
            if mode != previous || self.changes(name, subject) {
                let set = found(self.registry.set(Setting::Mode, Some(name), mode));
                set.with_context(|| format!("setting the mode of {name}"))?;
            }
            progress.add(1);
        }
        Ok(())
    }

    /// `names` are the subjects that the registry had. Those that are not in the archive keep their defaults.
    fn set_defaults(&self, names: &[String]) -> Result<()> {
        let is_shared = names.iter().any(|name| !self.archive.subjects.contains_key(name));
        for (name, config) in &self.archive.defaults {
            if includes(found(self.registry.setting(Setting::Config, scope(name), false))?.as_ref(), config) {
                continue;
            }
            let owner = scope(name).unwrap_or("the registry");
            if is_shared {
                warn(&format!("{owner} keeps its config, because there are other subjects; the export has {config}"));
            } else {
                let set = self.registry.set(Setting::Config, scope(name), Some(config));
                set.with_context(|| format!("setting the config of {owner}"))?;
            }
        }
        Ok(())
    }
}
