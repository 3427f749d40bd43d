//! Looks up the schema ids of produced records, and keeps the parsed schemas that validation needs.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::LocalBoxFuture;
use milena_broker::{PayloadCheck, SchemaId, SchemaLookup, SchemaStatus};
use milena_registry::{Guid, Schema, State, Store};
use milena_replica::settings::{SchemaRule, SubjectName};
use milena_schema::{Codec, Frame, ParsedSchema};
use parking_lot::Mutex;

/// The cache is emptied when the texts of its schemas and their references exceed this.
const MAX_CACHED_BYTES: usize = 16 << 20;
/// Counted for each schema besides its text.
const ENTRY_BYTES: usize = 1 << 10;
/// How many messages of a Protobuf file a reactor tries as the subject.
const MAX_INLINE_NAMES: usize = 32;

pub(crate) struct Validation {
    store: Arc<Store>,
    cache: Mutex<Cache>,
}

#[derive(Default)]
struct Cache {
    /// By the schema's address, and by whether they check payloads. A GUID does not cover the contents of references.
    entries: BTreeMap<(usize, bool), Arc<Parsed>>,
    bytes: usize,
}

struct Parsed {
    /// Also keeps its address from being reused.
    schema: Arc<Schema>,
    record_names: Vec<String>,
    check: Option<PayloadCheck>,
}

impl SchemaLookup for Validation {
    fn status(&self, rule: &SchemaRule, id: SchemaId, may_parse: bool) -> SchemaStatus {
        self.decide(rule, id, may_parse).unwrap_or(SchemaStatus::Undecided)
    }

    fn protects_topic(&self, is_own: bool) -> bool {
        self.store.protects_topic(is_own)
    }

    fn catch_up(&self) -> LocalBoxFuture<'_, bool> {
        Box::pin(async { self.store.sync().await.is_ok() })
    }
}

impl Validation {
    pub(crate) fn new(store: &Arc<Store>) -> Arc<Self> {
        Arc::new(Self { store: Arc::clone(store), cache: Mutex::default() })
    }

    fn decide(&self, rule: &SchemaRule, id: SchemaId, may_parse: bool) -> Option<SchemaStatus> {
        let state = self.store.state()?;
        let found = match (&rule.subject, id) {
            (SubjectName::Fixed(subject), _) => registered(&state, subject, id),
            (SubjectName::Prefixed(_), SchemaId::Id(id)) => state.schema_by_id(".", id),
            (SubjectName::Prefixed(_), SchemaId::Guid(guid)) => state.schema_by_guid(Guid(guid)),
        };
        let schema = match (found, &rule.subject) {
            (None, _) => return Some(unregistered(rule, id)),
            (Some(_), SubjectName::Fixed(_)) if !rule.checks_payload => return Some(SchemaStatus::Registered(None)),
            (Some(schema), _) => Arc::clone(schema),
        };
        drop(state);
        let parsed = self.parsed(schema, rule.checks_payload, may_parse)?;
        if let SubjectName::Prefixed(prefix) = &rule.subject {
            let state = self.store.state()?;
            let mut names = parsed.record_names.iter().take(if may_parse { usize::MAX } else { MAX_INLINE_NAMES });
            // Behind an alias, the id may name a schema of another context.
            let is_same = |other: &Arc<Schema>| other.guid() == parsed.schema.guid();
            if !names.any(|name| registered(&state, &format!("{prefix}{name}"), id).is_some_and(is_same)) {
                return may_parse.then(|| unregistered(rule, id));
            }
        }
        Some(SchemaStatus::Registered(parsed.check.clone()))
    }

    /// No lock is held while a schema is parsed or freed, because the reactors take both.
    fn parsed(&self, schema: Arc<Schema>, checks_payload: bool, may_parse: bool) -> Option<Arc<Parsed>> {
        let key = (Arc::as_ptr(&schema).addr(), checks_payload);
        let cached = self.cache.lock().entries.get(&key).cloned();
        if cached.is_some() || !may_parse {
            return cached;
        }
        // If a reference is missing, the parser names it.
        let references = self.store.state()?.references_of(&schema).unwrap_or_default();
        let bytes = ENTRY_BYTES + schema.text().len() + references.iter().map(|(_, text)| text.len()).sum::<usize>();
        let names = ParsedSchema::parse_stored(schema.format(), schema.text(), &references).map(|it| it.record_names());
        let check = checks_payload.then(|| payload_check(&schema, references));
        let parsed = Arc::new(Parsed { schema, record_names: names.unwrap_or_default(), check });
        let mut cache = self.cache.lock();
        let _evicted = (cache.bytes + bytes > MAX_CACHED_BYTES).then(|| std::mem::take(&mut *cache));
        let _replaced = cache.entries.insert(key, Arc::clone(&parsed));
        cache.bytes += bytes;
        drop(cache);
        Some(parsed)
    }
}

fn registered<'s>(state: &'s State, subject: &str, id: SchemaId) -> Option<&'s Arc<Schema>> {
    match id {
        SchemaId::Id(id) => state.registered(subject, id),
        SchemaId::Guid(guid) => state.registered_guid(subject, Guid(guid)),
    }
}

/// The message shows nothing of the schema, not even that it exists: the producer may have no right to read it.
fn unregistered(rule: &SchemaRule, id: SchemaId) -> SchemaStatus {
    let schema = match id {
        SchemaId::Id(id) => format!("id {id}"),
        SchemaId::Guid(guid) => format!("GUID {}", Guid(guid)),
    };
    let subject = match &rule.subject {
        SubjectName::Fixed(subject) => subject.clone(),
        SubjectName::Prefixed(prefix) => format!("{prefix}<record name>"),
    };
    SchemaStatus::Unregistered(format!("schema {schema} is not registered under the subject '{subject}'"))
}

fn payload_check(schema: &Schema, references: Vec<(String, String)>) -> PayloadCheck {
    let id = schema.id();
    match Codec::new(schema.format(), schema.text(), references) {
        Ok(codec) => Arc::new(move |bytes, header| {
            let error = match Frame::parse(bytes, header) {
                Ok(Some(frame)) => codec.check(frame).err()?,
                Ok(None) => return Some("it has no schema id".to_owned()),
                Err(error) => error,
            };
            Some(format!("it does not match schema id {id}: {error}"))
        }),
        Err(error) => Arc::new(move |_, _| Some(format!("schema id {id} cannot check payloads: {error}"))),
    }
}
