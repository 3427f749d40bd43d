//! The schemas of a copied topic: those of the source, and their ids in the target's registry.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use anyhow::{Context, Result, bail, ensure};
use milena_cli::failure::{Usage, usage};
use milena_operations::ParseError;
use milena_operations::copy::{Part, Sample, Source};
use milena_schema::{Frame, RegistryClient, SchemaId, SubjectVersion, found};
use serde_json::Value;

/// A registry has no cycle of references, but a faulty one must not overflow the stack.
const MAX_REFERENCE_DEPTH: usize = 100;

/// The value of `--schemas`.
#[derive(Clone)]
pub(super) struct Parts(BTreeSet<Part>);

impl FromStr for Parts {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let part = |name| Part::BOTH.into_iter().find(|part| part.name() == name);
        let parts = if text == "none" { Some(BTreeSet::new()) } else { text.split(',').map(part).collect() };
        parts.map(Self).ok_or_else(|| ParseError("expected key, value, key,value or none".to_owned()))
    }
}

fn subject(topic: &str, part: Part) -> String {
    format!("{topic}-{}", part.name())
}

/// The source's schemas.
pub(super) struct Catalog {
    topic: String,
    /// Those whose ids are translated.
    pub(super) parts: BTreeSet<Part>,
    /// Each follows its references, and the earlier versions of the topic's subjects.
    versions: Vec<SubjectVersion>,
    /// `None` for a dump.
    registry: Option<RegistryClient>,
}

impl Catalog {
    pub(super) fn of_dump(source: &Source) -> Result<Self> {
        let versions = source.schemas().iter().map(SubjectVersion::from_json).collect::<Result<_, _>>()?;
        let origin = &source.origin;
        Ok(Self { topic: origin.topic.clone(), parts: origin.schema_parts.clone(), versions, registry: None })
    }

    pub(super) fn of_topic(
        connect: impl FnOnce() -> Result<RegistryClient>,
        topic: &str,
        named: Option<&Parts>,
        sample: &Sample,
    ) -> Result<Self> {
        let parts = named.map(|named| named.0.clone()).unwrap_or_default();
        let mut catalog = Self { topic: topic.to_owned(), parts, versions: Vec::new(), registry: None };
        if named.is_some() && catalog.parts.is_empty() {
            return Ok(catalog);
        }
        catalog.registry = match connect() {
            // The cluster has no registry.
            Err(error) if named.is_none() && error.is::<Usage>() => None,
            registry => Some(registry?),
        };

        for part in Part::BOTH.into_iter().filter(|part| named.is_none_or(|named| named.0.contains(part))) {
            let subject = subject(topic, part);
            let history = catalog.registry.as_ref().map(|registry| found(registry.history(&subject)));
            let Some(mut history) = history.transpose().with_context(|| format!("subject {subject}"))?.flatten() else {
                if named.is_none() && sample.schema_parts.contains(&part) {
                    return Err(usage!(
                        "{0}s of topic {topic} seem to have schema ids, but no subject {subject} was found; pass --schemas \
                         with the parts that have ids, such as `--schemas {0}`, or `--schemas none` to copy their bytes",
                        part.name()
                    ));
                }
                continue;
            };

            // A withdrawn version would become the target's latest, so it comes along only if a record needs it.
            history.truncate(history.iter().rposition(|it| !it.is_deleted).map_or(0, |last| last + 1));
            catalog.parts.insert(part);
            for version in history {
                catalog.add(version, 0)?;
            }
        }
        Ok(catalog)
    }

    /// Returns the version's index.
    fn add(&mut self, mut version: SubjectVersion, depth: usize) -> Result<usize> {
        ensure!(depth < MAX_REFERENCE_DEPTH, "the references of subject {} are nested too deeply", version.subject);
        if let Some(index) = self.position(&version.subject, Some(version.version)) {
            return Ok(index);
        }

        for reference in &mut version.definition.references {
            let subject = reference.subject_from(&version.subject);
            if self.position(&subject, reference.version).is_none() {
                let registry = self.registry.as_ref().context("a reference needs a registry")?;
                let loaded =
                    registry.version(&subject, reference.version).with_context(|| format!("subject {subject}"))?;
                reference.version = Some(loaded.version);
                self.add(loaded, depth + 1)?;
            }
        }
        self.versions.push(version);
        Ok(self.versions.len() - 1)
    }

    fn position(&self, subject: &str, version: Option<u32>) -> Option<usize> {
        self.versions.iter().position(|it| it.subject == subject && Some(it.version) == version)
    }

    /// The index of the version that a record names. One of another subject is loaded now.
    pub(super) fn find(&mut self, part: Part, id: &[u8]) -> Result<usize> {
        let id = Frame::parse(&[], Some(id))?.context("a schema id is empty")?.id;
        let has_id = |it: &SubjectVersion| match id {
            SchemaId::Id(number) => it.id == number,
            SchemaId::Guid(_) => it.guid.as_ref().is_some_and(|guid| guid.eq_ignore_ascii_case(&id.to_string())),
        };
        if let Some(index) = self.versions.iter().position(has_id) {
            return Ok(index);
        }

        let loaded = self.registry.as_ref().map(|registry| match id {
            SchemaId::Id(number) => found(registry.version_with_id(number, &subject(&self.topic, part))),
            SchemaId::Guid(_) => found(registry.version_with_guid(&id.to_string())),
        });
        let Some(version) = loaded.transpose()?.flatten() else {
            bail!(
                "a {} of topic {} names the unknown schema {id}; register that, or start again with --except or --schemas",
                part.name(),
                self.topic
            );
        };
        self.add(version, 0)
    }

    pub(super) fn to_json(&self) -> Vec<Value> {
        self.versions.iter().map(SubjectVersion::to_json).collect()
    }
}

/// A version in the target's registry.
struct Registered {
    subject: String,
    version: u32,
    id: u32,
}

/// Registers the catalog's schemas in the target's registry. A registry returns the same id for a schema that it has, so
/// every run translates alike.
pub(super) struct Registrar<'a> {
    catalog: Catalog,
    /// `None` if no part is translated.
    registry: Option<RegistryClient>,
    topic: &'a str,
    /// In the order of the catalog.
    registered: Vec<Registered>,
}

impl<'a> Registrar<'a> {
    pub(super) fn new(catalog: Catalog, registry: Option<RegistryClient>, topic: &'a str) -> Result<Self> {
        let mut registrar = Self { catalog, registry, topic, registered: Vec::new() };
        registrar.register_new()?;
        Ok(registrar)
    }

    fn register_new(&mut self) -> Result<()> {
        let Some(registry) = &self.registry else { return Ok(()) };
        for old in &self.catalog.versions[self.registered.len()..] {
            let mut definition = old.definition.clone();
            for reference in &mut definition.references {
                let index = self.catalog.position(&reference.subject_from(&old.subject), reference.version);
                let new = index.and_then(|index| self.registered.get(index));
                let new = new.with_context(|| format!("the reference {reference} is missing"))?;
                reference.subject.clone_from(&new.subject);
                reference.version = Some(new.version);
            }

            let part = Part::BOTH.into_iter().find(|part| subject(&self.catalog.topic, *part) == old.subject);
            let subject = part.map_or_else(|| old.subject.clone(), |part| subject(self.topic, part));
            let (version, id) = registry.register(&subject, &definition, false).with_context(|| {
                format!("registering version {} of {} as subject {subject} of the target", old.version, old.subject)
            })?;
            self.registered.push(Registered { subject, version, id });
        }
        Ok(())
    }

    /// The target's id or GUID, in the form of `id`.
    pub(super) fn translate(&mut self, part: Part, id: &[u8]) -> Result<Vec<u8>> {
        let index = self.catalog.find(part, id)?;
        self.register_new()?;
        let (new, registry) = self.registered.get(index).zip(self.registry.as_ref()).context("no registry is set")?;
        if id[0] == 0 {
            return Ok([&[0][..], &new.id.to_be_bytes()].concat());
        }

        let guid = registry.version(&new.subject, Some(new.version))?.guid;
        let guid = guid.and_then(|guid| u128::from_str_radix(&guid.replace('-', ""), 16).ok());
        let guid = guid.context("the records name schemas by GUID, and the target's registry has none")?;
        Ok([&[1][..], &guid.to_be_bytes()].concat())
    }

    /// The new id of each schema that has another.
    pub(super) fn changed_ids(&self) -> BTreeMap<u32, u32> {
        let ids = self.catalog.versions.iter().zip(&self.registered).map(|(old, new)| (old.id, new.id));
        ids.filter(|(old, new)| old != new).collect()
    }
}
