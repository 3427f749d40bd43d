//! Plans the changes of a registry: configs, then new versions after their references, then deletions before theirs.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};
use milena_schema::{Definition, RegistryClient, SchemaReference, Setting, SubjectVersion, diff, found};
use serde_json::Value;

use super::model::{COMPATIBILITY, Model, UNCHECKED, text};
use super::{Sections, Subject, Version};
use crate::schema::archive::scope;
use crate::schema::compare::unified;
use crate::state_file::plan::{Action, Change, Field, Kind, Plan, Target};
use crate::state_file::source::Problem;
use crate::state_file::spare::Spared;

pub(in crate::state_file) fn compare(
    registry: &RegistryClient,
    sections: &Sections,
    spared: &Spared,
    plan: &mut Plan,
) -> Result<()> {
    let mut model = Model::load(registry)?;
    if let Some(wanted) = &sections.registry {
        compare_config(&mut model, "", Some(wanted), plan);
    }
    if let Some(subjects) = &sections.subjects {
        for (name, subject) in subjects {
            model.load_unlisted(registry, name)?;
            compare_config(&mut model, name, Some(subject), plan);
        }
        for name in model.names().iter().filter(|name| !subjects.contains_key(*name)) {
            if spared.has_subject(name) {
                plan.spare(Kind::Schemas, format!("subject {name}"));
            } else {
                compare_config(&mut model, name, None, plan);
            }
        }
        let numbers = subjects.keys().map(|name| (&**name, Vec::new())).collect::<BTreeMap<_, _>>();
        let mut versions = Versions { model, subjects, numbers, plan };
        if versions.add_all() {
            versions.prune(spared);
        }
    }
    check_modes(registry, plan)
}

fn compare_config(model: &mut Model, name: &str, wanted: Option<&Subject>, plan: &mut Plan) {
    let configs = wanted.map_or(&[][..], |subject| &subject.configs);
    let mut current = model.values(name);
    let mut fields = Vec::new();
    if configs.iter().all(|field| field.name != COMPATIBILITY) {
        let skips_checks = wanted.is_some_and(|subject| subject.versions.iter().any(|version| version.skips_check));
        if name.is_empty() {
            // A registry always has a level.
            current.remove(COMPATIBILITY);
        } else if skips_checks && current.get(COMPATIBILITY).is_some_and(|level| level == UNCHECKED) {
            // An interrupted run has left the checks off.
            fields.push(Field {
                name: COMPATIBILITY.to_owned(),
                old: current.remove(COMPATIBILITY),
                ..Field::default()
            });
        }
    }
    fields.extend(plan.diff(Kind::Schemas, current, configs));
    let config = model.configure(name, &fields);
    plan.update(Target::SchemaConfig(name.to_owned(), config), wanted.map(|subject| subject.line), fields);
}

fn check_modes(registry: &RegistryClient, plan: &mut Plan) -> Result<()> {
    let mut checked = BTreeSet::new();
    for change in &plan.changes {
        if let Target::SchemaConfig(name, _) | Target::Schema { subject: name, .. } = &change.target
            && checked.insert(name)
            && let Some(setting) = found(registry.setting(Setting::Mode, scope(name), true))?
            && let Some(mode) = setting["mode"].as_str().filter(|mode| *mode != "READWRITE")
        {
            plan.problems.push(change.problem(format!("its mode is {mode}; `milena schema config` changes that")));
        }
    }
    Ok(())
}

/// Whether stored metadata has all that the file asks for. A registry adds inherited and default entries.
fn includes(stored: &Value, wanted: &Value) -> bool {
    match wanted {
        Value::Null => true,
        Value::Object(fields) => fields.iter().all(|(key, value)| includes(&stored[key], value)),
        Value::Array(items) => {
            items.iter().all(|item| stored.as_array().into_iter().flatten().any(|it| includes(it, item)))
        }
        _ => text(stored) == text(wanted),
    }
}

struct Versions<'a> {
    model: Model,
    subjects: &'a BTreeMap<String, Subject>,
    /// The registry's numbers for the versions of each subject that have been planned.
    numbers: BTreeMap<&'a str, Vec<u32>>,
    plan: &'a mut Plan,
}

impl<'a> Versions<'a> {
    /// The first version of a subject that is not planned yet.
    fn next(&self, name: &str) -> Option<&'a Version> {
        self.subjects[name].versions.get(self.numbers[name].len())
    }

    /// Plans each version as soon as its references are planned. False if there is a problem.
    fn add_all(&mut self) -> bool {
        let mut failed = BTreeSet::new();
        let mut has_advanced = true;
        while std::mem::take(&mut has_advanced) {
            for name in self.subjects.keys() {
                while let Some(version) = self.next(name).filter(|it| !failed.contains(name) && self.is_ready(name, it))
                {
                    match self.add(name, version) {
                        Ok(number) => self.numbers.entry(name).or_default().push(number),
                        Err(error) => {
                            self.plan.problems.push(Problem::at(version.line, format!("subject {name}: {error:#}")));
                            failed.insert(name);
                        }
                    }
                    has_advanced = true;
                }
            }
        }
        let waiting = Vec::from_iter(self.subjects.keys().filter_map(|name| Some((name, self.next(name)?.line))));
        for (name, line) in waiting.iter().filter(|_| failed.is_empty()) {
            self.plan.problems.push(Problem::at(*line, format!("subject {name}: its references lead to a cycle")));
        }
        waiting.is_empty()
    }

    /// The position of the version that a reference names, if the file gives it that number or lists it last.
    fn position(&self, target: &str, reference: &SchemaReference) -> Option<usize> {
        self.subjects
            .get(target)?
            .versions
            .iter()
            .rposition(|it| reference.version.is_none() || it.label == reference.version)
    }

    /// The registry's number for a reference.
    fn resolve(&self, subject: &str, reference: &SchemaReference) -> Option<u32> {
        let target = reference.subject_from(subject);
        match self.position(&target, reference) {
            Some(position) => self.numbers[&*target].get(position).copied(),
            None => self
                .model
                .live(&target)
                .map(|it| it.version)
                .rfind(|number| reference.version.is_none_or(|it| it == *number)),
        }
    }

    fn is_ready(&self, subject: &str, version: &Version) -> bool {
        version.definition.references.iter().all(|reference| {
            let target = reference.subject_from(subject);
            self.resolve(subject, reference).is_some()
                || !self.subjects.contains_key(&target)
                || self.next(&target).is_none()
        })
    }

    /// Finds a version in the registry or plans its registration, and returns its number.
    fn add(&mut self, name: &str, version: &Version) -> Result<u32> {
        ensure!(!self.model.is_alias(name), "an alias cannot have versions");
        let mut definition = version.definition.clone();
        for reference in &mut definition.references {
            let missing = || format!("the reference {reference} is neither in the file nor in the registry");
            reference.version = Some(self.resolve(name, reference).with_context(missing)?);
        }
        // Only the last version follows the latest versions of its references. The others are history.
        let is_last = self.numbers[name].len() + 1 == self.subjects[name].versions.len();
        let pinned = if is_last { &definition } else { &version.definition };
        if let Some(number) = self.find(name, &definition, &pinned.references) {
            if let Some(previous) = self.numbers[name].last().filter(|previous| **previous > number) {
                bail!("this schema is version {number}, so it cannot follow version {previous}");
            }
            return Ok(number);
        }
        let printed = Definition { text: self.model.parse(name, &definition, true)?.text(), ..definition.clone() };
        if !version.skips_check {
            self.model.check_compatibility(name, u32::MAX, &definition)?;
        }
        let previous = self.model.live(name).next_back().map(|it| it.definition.listing());
        let lines = previous.map(|previous| unified(&diff(&previous, &printed.listing()))).unwrap_or_default();
        let number = self.model.add(name, printed);
        let target = Target::Schema {
            subject: name.to_owned(),
            version: number,
            definition: definition.into(),
            skips_check: version.skips_check,
        };
        self.plan.changes.push(Change { diff: lines, ..Change::new(Action::Create, target, Some(version.line)) });
        Ok(number)
    }

    /// The version that has a schema. A reference without a version in `pinned` may have any.
    fn find(&self, name: &str, wanted: &Definition, pinned: &[SchemaReference]) -> Option<u32> {
        let has_schema = |stored: &Definition| {
            let mut wanted = wanted.clone();
            for (reference, _) in wanted.references.iter_mut().zip(pinned).filter(|(_, it)| it.version.is_none()) {
                reference.version =
                    stored.references.iter().find(|it| it.name == reference.name).and_then(|it| it.version);
            }
            let identity = |definition| self.model.identity(name, definition);
            stored.schema_type == wanted.schema_type
                && wanted.references.iter().all(|reference| stored.references.contains(reference))
                && (stored.indented() == wanted.text
                    || identity(stored).is_some_and(|it| Some(it) == identity(&wanted)))
        };
        let is_exact = |stored: &Definition| stored.contract().eq(wanted.contract());
        let is_included = |stored: &Definition| {
            includes(&stored.metadata, &wanted.metadata) && includes(&stored.rule_set, &wanted.rule_set)
        };
        // The match is usually the version after the previous one.
        let previous = self.numbers[name].last().copied().unwrap_or(0);
        let later = || self.model.live(name).filter(|it| it.version > previous);
        let exact = later()
            .chain(self.model.live(name).filter(|it| it.version <= previous))
            .filter(|it| is_exact(&it.definition));
        let extended = later().filter(|it| !is_exact(&it.definition) && is_included(&it.definition));
        exact.chain(extended).find(|it| has_schema(&it.definition)).map(|it| it.version)
    }

    /// Deletes the subjects that the file lacks, and the versions after a subject's last one. Earlier ones are its history.
    fn prune(&mut self, spared: &Spared) {
        let names = self.model.names();
        let (mut deleted, kept): (Vec<_>, Vec<_>) =
            names.iter().flat_map(|name| self.model.live(name)).partition(|it| {
                let numbers = self.numbers.get(&*it.subject);
                numbers.map_or_else(
                    || !spared.has_subject(&it.subject),
                    |numbers| numbers.last().is_some_and(|last| it.version > *last),
                ) && self.plan.prunes(Kind::Schemas)
            });
        let deletion = |it: &SubjectVersion| {
            let target = Target::Schema {
                subject: it.subject.clone(),
                version: it.version,
                definition: Box::default(),
                skips_check: false,
            };
            Change::new(Action::Delete, target, None)
        };
        while !deleted.is_empty() {
            let mut referrers = BTreeMap::new();
            for it in deleted.iter().chain(&kept) {
                referrers.extend(
                    it.definition.references.iter().map(|to| ((to.subject_from(&it.subject), to.version), &it.subject)),
                );
            }
            let referrer = |it: &SubjectVersion| referrers.get(&(it.subject.clone(), Some(it.version)));
            let (needed, free): (Vec<&SubjectVersion>, Vec<_>) =
                deleted.iter().copied().partition(|it| referrer(it).is_some());
            if free.is_empty() {
                let problem =
                    |it| Some(deletion(it).problem(format!("not in the file, but {} refers to it", referrer(it)?)));
                return self.plan.problems.extend(needed.into_iter().filter_map(problem));
            }
            self.plan.changes.extend(free.into_iter().map(deletion));
            deleted = needed;
        }
    }
}
