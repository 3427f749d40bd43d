//! The registry's contents and their indexes. Only replay changes them.

mod changes;
mod references;
mod replay;
mod scopes;
mod size;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

pub(crate) use changes::{Changes, Failover};

use crate::json::{Fields, Object};
use crate::schema::{Guid, Schema};
use crate::settings::Mode;
use crate::subject::{ALL_CONTEXTS, context_of, is_context};

/// A qualified subject and a version number.
type VersionKey = (String, i32);

/// The result of replaying `_schemas`.
#[derive(Debug, Default)]
pub struct State {
    /// Each has at least one version, in ascending order.
    subjects: BTreeMap<Arc<str>, VecDeque<Version>>,
    contexts: BTreeMap<String, Context>,
    /// The versions that refer to a version.
    referrers: BTreeMap<VersionKey, BTreeSet<Usage>>,
    configs: BTreeMap<String, Object>,
    modes: BTreeMap<String, Mode>,
    /// By the bytes of their keys.
    associations: BTreeMap<Vec<u8>, Object>,
    /// The other spellings that the log has of a key.
    spellings: BTreeMap<Vec<u8>, Vec<Vec<u8>>>,
    /// The ids of versions that have no tombstone, but that replay dropped because of a record with another key. They
    /// would return once that record is compacted away.
    shadowed: BTreeMap<VersionKey, i32>,
    /// The leader epoch of the last forced promotion for which ids were skipped.
    failover_epoch: Option<i32>,
    /// Its number, or 0 if it has none.
    failover_number: i32,
    /// The ids up to this one are skipped in every context, since a whole context may have been lost.
    id_floor: i32,
}

#[derive(Debug)]
pub(crate) struct Version {
    pub(crate) number: i32,
    pub(crate) is_deleted: bool,
    pub(crate) timestamp_ms: i64,
    pub(crate) schema: Arc<Schema>,
    /// A JSON object. Boxed twice, so that it takes one word in the many versions without it.
    unknown_fields: Option<Box<Box<str>>>,
}

impl Version {
    /// The fields of its record that replay does not read.
    pub(crate) fn unknown_fields(&self) -> Option<Fields> {
        Fields::parse(self.unknown_fields.as_ref()?.as_bytes()).ok()
    }
}

/// A version with its qualified subject.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Entry<'a> {
    pub(crate) subject: &'a str,
    pub(crate) version: &'a Version,
}

impl<'a> Entry<'a> {
    pub(crate) fn is_live(&self) -> bool {
        !self.version.is_deleted
    }

    pub(crate) fn schema(&self) -> &'a Arc<Schema> {
        &self.version.schema
    }

    pub(crate) fn key(&self) -> (&'a str, i32) {
        (self.subject, self.version.number)
    }
}

/// A version in an index.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Usage {
    id: i32,
    subject: Arc<str>,
    version: i32,
}

/// A space of ids. It outlives its deletion, so that its ids are not used again.
#[derive(Debug, Default)]
struct Context {
    /// Whether the log has its CONTEXT record.
    is_declared: bool,
    max_id: i32,
    usages: BTreeSet<Usage>,
    /// Each id in use, after the prefix of its GUID.
    guids: BTreeSet<(u32, i32)>,
    /// The hard-deleted ids that a record reserves.
    retired: BTreeMap<i32, Guid>,
    /// The ids that another registry hard-deleted. The next write reserves them.
    unreserved: BTreeMap<i32, Guid>,
}

impl Context {
    /// The usages of `id`, from `subject` on.
    fn usages_from(&self, id: i32, subject: Arc<str>) -> impl Iterator<Item = &Usage> {
        self.usages.range(Usage { id, subject, version: i32::MIN }..).take_while(move |usage| usage.id == id)
    }
}

impl State {
    /// The number of subjects, including the soft-deleted ones.
    pub fn subject_count(&self) -> usize {
        self.subjects.len()
    }

    /// The number of ids in use, in all contexts.
    pub fn schema_count(&self) -> usize {
        self.contexts.values().map(|context| context.guids.len()).sum()
    }

    /// The schema that `id` names in a context such as `.`.
    pub fn schema_by_id(&self, context: &str, id: i32) -> Option<&Arc<Schema>> {
        self.usages(context, id).next().map(|entry| entry.schema())
    }

    /// The schema with this GUID in any context.
    pub fn schema_by_guid(&self, guid: Guid) -> Option<&Arc<Schema>> {
        self.contexts().find_map(|context| self.schemas_with_guid(context, guid).next())
    }

    /// The schema, if a version of `subject` or of its alias has this id. Soft-deleted versions count.
    pub fn registered(&self, subject: &str, id: i32) -> Option<&Arc<Schema>> {
        self.usages_in(&self.follow_alias(subject), id).next().map(|entry| entry.schema())
    }

    /// Like [`Self::registered`], by GUID.
    pub fn registered_guid(&self, subject: &str, guid: Guid) -> Option<&Arc<Schema>> {
        let subject = self.follow_alias(subject);
        self.schemas_with_guid(context_of(&subject), guid)
            .find(|schema| self.usages_in(&subject, schema.id).next().is_some())
    }

    /// The subjects whose qualified name starts with `prefix`, sorted.
    pub(crate) fn subjects_from<'a>(&'a self, prefix: &str) -> impl Iterator<Item = &'a str> {
        let names = self.subjects.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        names.map(|(name, _)| &**name).take_while(move |name| name.starts_with(prefix))
    }

    /// In ascending order, including the soft-deleted ones.
    pub(crate) fn versions<'a>(&'a self, subject: &str) -> impl DoubleEndedIterator<Item = Entry<'a>> + use<'a> {
        let found = self.subjects.get_key_value(subject).into_iter();
        found.flat_map(|(subject, versions)| versions.iter().map(move |version| Entry { subject, version }))
    }

    /// The versions of a subject, of a context, or of all contexts.
    pub(crate) fn versions_in_scope(&self, scope: &str) -> Vec<Entry<'_>> {
        if !is_context(scope) {
            return self.versions(scope).collect();
        }
        let is_inside = |subject: &&str| scope == ALL_CONTEXTS || context_of(subject) == context_of(scope);
        self.subjects_from("").filter(is_inside).flat_map(|subject| self.versions(subject)).collect()
    }

    pub(crate) fn version(&self, subject: &str, number: i32) -> Option<Entry<'_>> {
        let (subject, versions) = self.subjects.get_key_value(subject)?;
        Some(Entry { subject, version: &versions[position(versions, number).ok()?] })
    }

    pub(crate) fn latest(&self, subject: &str) -> Option<Entry<'_>> {
        self.versions(subject).rfind(Entry::is_live)
    }

    fn entry(&self, usage: &Usage) -> Entry<'_> {
        self.version(&usage.subject, usage.version).expect("the indexes hold only existing versions")
    }

    /// The versions that have `id`, by subject and number.
    pub(crate) fn usages<'a>(&'a self, context: &str, id: i32) -> impl Iterator<Item = Entry<'a>> + use<'a> {
        let usages = self.contexts.get(context).map(|context| context.usages_from(id, Arc::default()));
        usages.into_iter().flatten().map(|usage| self.entry(usage))
    }

    /// The versions of `subject` that have `id`.
    pub(crate) fn usages_in<'a>(&'a self, subject: &str, id: i32) -> impl Iterator<Item = Entry<'a>> + use<'a> {
        self.subjects.get_key_value(subject).into_iter().flat_map(move |(subject, versions)| {
            let usages = self.contexts[context_of(subject)].usages_from(id, Arc::clone(subject));
            let usages = usages.take_while(move |usage| usage.subject == *subject);
            usages.filter_map(move |usage| {
                Some(Entry { subject, version: &versions[position(versions, usage.version).ok()?] })
            })
        })
    }

    /// By id. An import can give one content several ids.
    pub(crate) fn schemas_with_guid<'a>(&'a self, context: &str, guid: Guid) -> impl Iterator<Item = &'a Arc<Schema>> {
        let range = (guid.prefix(), i32::MIN)..=(guid.prefix(), i32::MAX);
        let ids = self.contexts.get(context).map(|context| context.guids.range(range)).unwrap_or_default();
        ids.filter_map(move |(_, id)| self.schema_by_id(context, *id)).filter(move |schema| schema.guid() == guid)
    }

    /// The contexts that are declared or have versions, sorted.
    pub(crate) fn contexts(&self) -> impl Iterator<Item = &str> {
        let existing = self.contexts.iter().filter(|(_, context)| context.is_declared || !context.usages.is_empty());
        existing.map(|(name, _)| name.as_str())
    }

    /// The highest id that the context has ever had or skipped, or 0.
    pub(crate) fn max_id(&self, context: &str) -> i32 {
        self.contexts.get(context).map_or(0, |context| context.max_id).max(self.id_floor)
    }

    /// The GUID of the schema that `id` named when it was hard-deleted.
    pub(crate) fn retired(&self, context: &str, id: i32) -> Option<Guid> {
        let context = self.contexts.get(context)?;
        context.unreserved.get(&id).or_else(|| context.retired.get(&id)).copied()
    }

    pub(crate) fn associations(&self) -> impl Iterator<Item = &Object> {
        self.associations.values()
    }
}

fn position(versions: &VecDeque<Version>, number: i32) -> Result<usize, usize> {
    versions.binary_search_by_key(&number, |version| version.number)
}
