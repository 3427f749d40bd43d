//! Looks up the schema ids of produced records, and keeps the parsed schemas that validation needs.

use std::sync::Arc;

use futures_util::future::LocalBoxFuture;
use milena_broker::{PayloadCheck, SchemaId, SchemaLookup, SchemaStatus};
use milena_memory::{Lease, Use};
use milena_registry::{Cache, Guid, Schema, State, Store};
use milena_replica::settings::{SchemaRule, SubjectName};
use milena_runtime::Env;
use milena_schema::{Codec, Frame, Memory, ParsedSchema, SchemaError};
use parking_lot::Mutex;

/// Counted for a schema that is too large to be parsed.
const FAILURE_BYTES: usize = 1 << 10;
/// How many messages of a Protobuf file a reactor tries as the subject.
const MAX_INLINE_NAMES: usize = 32;

pub(crate) struct Validation {
    store: Arc<Store>,
    memory: Memory,
    cache: Mutex<Cache<Key, Arc<Parsed>>>,
    /// Has the size of the cache. It is locked after that.
    lease: Mutex<Lease>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    /// That of the schema. A GUID does not cover the contents of references.
    address: usize,
    has_record_names: bool,
    checks_payload: bool,
}

struct Parsed {
    /// Also keeps its address from being reused.
    schema: Arc<Schema>,
    /// An error if the schema is too large for the memory.
    record_names: Result<Vec<String>, SchemaError>,
    codec: Option<Result<Codec, SchemaError>>,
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
    pub(crate) fn new(store: &Arc<Store>, env: &Env) -> Arc<Self> {
        let memory = Memory::new(env.memory(Use::Schemas));
        let cache = Cache::new(memory.max_schema_bytes()).into();
        Arc::new(Self { store: Arc::clone(store), lease: memory.share().empty().into(), memory, cache })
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
        let parsed = self.parsed(schema, rule, may_parse)?;
        if let SubjectName::Prefixed(prefix) = &rule.subject {
            let names = match &parsed.record_names {
                Ok(names) => names,
                Err(error) => return Some(SchemaStatus::Unregistered(format!("its record name is unknown: {error}"))),
            };
            let state = self.store.state()?;
            let mut names = names.iter().take(if may_parse { usize::MAX } else { MAX_INLINE_NAMES });
            // Behind an alias, the id may name a schema of another context.
            let is_same = |other: &Arc<Schema>| other.guid() == parsed.schema.guid();
            if !names.any(|name| registered(&state, &format!("{prefix}{name}"), id).is_some_and(is_same)) {
                return may_parse.then(|| unregistered(rule, id));
            }
        }
        Some(SchemaStatus::Registered(rule.checks_payload.then(|| payload_check(parsed, rule.max_message_bytes))))
    }

    /// No lock is held while a schema is parsed or freed, because the reactors take both.
    fn parsed(&self, schema: Arc<Schema>, rule: &SchemaRule, may_parse: bool) -> Option<Arc<Parsed>> {
        let has_record_names = matches!(rule.subject, SubjectName::Prefixed(_));
        let key = Key { address: Arc::as_ptr(&schema).addr(), has_record_names, checks_payload: rule.checks_payload };
        let cached = self.cache.lock().get(key).cloned();
        if cached.is_some() || !may_parse {
            return cached;
        }
        // If a reference is missing, the parser names it.
        let references = self.store.state()?.references_of(&schema).unwrap_or_default();
        let bytes = self.memory.schema_bytes(schema.text(), &references);
        let record_names = bytes.clone().map(|bytes| {
            let _job = self.memory.job(2 * bytes);
            let named =
                has_record_names.then(|| ParsedSchema::parse_stored(schema.format(), schema.text(), &references));
            named.and_then(Result::ok).map(|it| it.record_names()).unwrap_or_default()
        });
        let codec =
            rule.checks_payload.then(|| Codec::within(&self.memory, schema.format(), schema.text(), references));
        let parsed = Arc::new(Parsed { schema, record_names, codec });

        let mut cache = self.cache.lock();
        let _evicted = cache.insert(key, Arc::clone(&parsed), bytes.unwrap_or(FAILURE_BYTES));
        self.lease.lock().resize(cache.bytes());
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

fn payload_check(parsed: Arc<Parsed>, max_message_bytes: usize) -> PayloadCheck {
    let id = parsed.schema.id();
    Arc::new(move |bytes, header| {
        let error = match (parsed.codec.as_ref()?, Frame::parse(bytes, header)) {
            (Err(error), _) => return Some(format!("schema id {id} cannot check payloads: {error}")),
            (Ok(codec), Ok(Some(frame))) => codec.check(frame, max_message_bytes).err()?,
            (_, Ok(None)) => return Some("it has no schema id".to_owned()),
            (_, Err(error)) => error,
        };
        Some(format!("it does not match schema id {id}: {error}"))
    })
}
