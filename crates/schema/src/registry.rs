//! Reads schemas from a Confluent-compatible registry, and caches them.

mod cache;
mod http;

use std::time::{Duration, Instant};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

pub use self::cache::SchemaCache;
use self::cache::{ClientId, Entry, Key};
use self::http::Http;
pub use self::http::{RequestError, STAMP_HEADER};
use crate::reference::{SchemaReference, context_prefix};
use crate::source::Source;
use crate::version::{Definition, SubjectVersion};
use crate::wire::parse_uuid;
use crate::{Codec, Decoded, Format, Frame, LogicalTypes, Memory, References, Result, SchemaError, SchemaId};

const ESCAPED_IN_SUBJECT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// A schema registry.
pub struct RegistryClient {
    http: Http,
    cache: SchemaCache,
    id: ClientId,
}

/// Identifies a schema in a registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Selector<'s> {
    /// By its id.
    Id(u32),
    /// By its subject and version. `None` is the latest version.
    Subject(&'s str, Option<u32>),
}

/// A subject as a part of a URL.
pub fn escape_subject(subject: &str) -> String {
    utf8_percent_encode(subject, ESCAPED_IN_SUBJECT).to_string()
}

impl RegistryClient {
    /// Whether [`from_properties`](Self::from_properties) reads the setting.
    pub fn reads(key: &str) -> bool {
        http::reads(key)
    }

    /// The registry at `schema.registry.url`, if that is set. The last value of a setting counts. Sends no request.
    ///
    /// # Errors
    /// A setting is invalid.
    pub fn from_properties<'p>(properties: impl IntoIterator<Item = (&'p str, &'p str)>) -> Result<Option<Self>> {
        Ok(Http::new(&Vec::from_iter(properties))?.map(|http| Self::new(http, &SchemaCache::new(Memory::default()))))
    }

    fn new(http: Http, cache: &SchemaCache) -> Self {
        Self { http, cache: cache.clone(), id: cache.add_client() }
    }

    /// This client with its schemas in `cache`, and within that cache's memory.
    #[must_use]
    pub fn with_cache(self, cache: &SchemaCache) -> Self {
        Self::new(self.http, cache)
    }

    /// Whether the registry takes the cluster's users: `basic.auth.credentials.source` is `SASL_INHERIT`.
    pub fn inherits_login(&self) -> bool {
        self.http.inherits_login
    }

    /// A client of the same registry with these credentials in place of the configured ones, and with its own cached schemas.
    #[must_use]
    pub fn with_login(&self, user: &str, password: &str) -> Self {
        Self::new(self.http.with_login(user, password), &self.cache)
    }

    /// A client of the same registry that sends the [`STAMP_HEADER`], and has its own cached schemas.
    #[must_use]
    pub fn with_stamp(&self, stamp: &str) -> Self {
        let mut http = self.http.clone();
        http.stamp = Some(stamp.to_owned());
        Self::new(http, &self.cache)
    }

    /// A version's direct and indirect references.
    ///
    /// # Errors
    /// One of them cannot be loaded.
    pub fn reference_texts(&self, version: &SubjectVersion) -> Result<References> {
        Ok(self.source(&version.to_json(), &version.subject)?.references)
    }

    /// Sends a request, and returns the JSON of its response. A request of any method is retried, so it must be
    /// idempotent. `path` includes the query.
    ///
    /// # Errors
    /// The registry is unavailable, or responds with an error.
    pub fn request(&self, method: &str, path: &str, body: Option<&Value>) -> Result<Value, RequestError> {
        self.http.request(method, path, body.map(Value::to_string).as_deref())
    }

    /// Decodes a record with the schema that it names, if any. `header` is as for [`Frame::parse`], and `subject` as for
    /// [`by_id`](Self::by_id).
    ///
    /// # Errors
    /// The schema cannot be loaded, or the record does not match it.
    pub fn decode(
        &self,
        record: &[u8],
        header: Option<&[u8]>,
        subject: &str,
        logical_types: LogicalTypes,
    ) -> Result<Option<Decoded>> {
        let Some(frame) = Frame::parse(record, header)? else { return Ok(None) };
        let codec = self.by_id(frame.id, subject).map_err(|error| match error {
            SchemaError::NotFound(cause) if header.is_some() => {
                SchemaError::NotFound(format!("its header names an unknown schema: {cause}"))
            }
            other => other,
        })?;
        codec.decode_text(record, header, logical_types).map(Some)
    }

    /// Loads a schema. `message` names a Protobuf message type; the default is the first.
    ///
    /// # Errors
    /// The schema cannot be loaded, or has no such message type.
    pub fn codec(&self, selector: Selector<'_>, message: Option<&str>) -> Result<Codec> {
        let (subject, version) = match selector {
            Selector::Id(id) => return self.by_id(SchemaId::Id(id), "")?.select(message),
            Selector::Subject(subject, version) => (subject, version),
        };
        let schema = self.load_version(subject, version)?;
        let id = number(&schema["id"]).ok_or_else(|| missing("id"))?;
        compile(self.source(&schema, subject)?, &schema, SchemaId::Id(id), &self.cache.memory)?.select(message)
    }

    /// Loads a schema, or takes it from the cache. The registry uses `subject`, unless that is empty, to find the context
    /// of an id.
    ///
    /// # Errors
    /// The schema cannot be loaded.
    pub fn by_id(&self, id: SchemaId, subject: &str) -> Result<Codec> {
        self.recent_by_id(id, subject, Duration::MAX)
    }

    /// As [`by_id`](Self::by_id), for a writer, which must notice within `max_age` that the schema has been deleted.
    ///
    /// # Errors
    /// The schema cannot be loaded.
    pub fn recent_by_id(&self, id: SchemaId, subject: &str, max_age: Duration) -> Result<Codec> {
        let key = Key { client: self.id, id, subject: subject.to_owned() };
        if let Some(cached) = self.cache.get(&key, Instant::now(), max_age) {
            return cached;
        }
        let loaded = self.load_id(id, subject);
        let memory = &self.cache.memory;
        let bytes =
            loaded.as_ref().ok().and_then(|(it, _)| memory.schema_bytes(&it.text, &it.references).ok()).unwrap_or(0);
        let codec = loaded.and_then(|(source, schema)| compile(source, &schema, id, memory));
        self.cache.insert(key, Entry { codec: codec.clone(), bytes, loaded: Instant::now() });
        codec
    }

    /// False if the registry lists the subjects of the schema, and this one is not among them.
    ///
    /// # Errors
    /// The registry is unavailable.
    pub fn may_be_version_of(&self, id: SchemaId, subject: &str) -> Result<bool> {
        let number = match id {
            SchemaId::Id(number) => Some(number),
            SchemaId::Guid(_) => self.locate(id)?.map(|(_, number)| number),
        };
        let Some(number) = number else { return Ok(true) };
        let subjects = self.optional(&format!("/schemas/ids/{number}/subjects?subject={}", escape_subject(subject)))?;
        let is_subject = |name: &str| name[context_prefix(name).len()..] == *subject;
        Ok(subjects.as_array().is_none_or(|names| names.iter().filter_map(Value::as_str).any(is_subject)))
    }

    /// Reads a route that not every registry has. Null if it is missing or forbidden.
    fn optional(&self, path: &str) -> Result<Value> {
        match self.request("GET", path, None).map_err(SchemaError::from) {
            Err(SchemaError::NotFound(_) | SchemaError::Rejected(_)) => Ok(Value::Null),
            outcome => outcome,
        }
    }

    /// A context that has the schema of a GUID, as a subject's prefix, and its id there.
    fn locate(&self, guid: SchemaId) -> Result<Option<(String, u32)>> {
        let ids = self.optional(&format!("/schemas/guids/{guid}/ids"))?;
        let prefix = ids[0]["context"].as_str().filter(|name| *name != ".").map(|name| format!(":{name}:"));
        Ok(number(&ids[0]["id"]).map(|id| (prefix.unwrap_or_default(), id)))
    }

    fn load_id(&self, id: SchemaId, subject: &str) -> Result<(Source, Value)> {
        let path = match id {
            SchemaId::Id(_) if subject.is_empty() => format!("/schemas/ids/{id}"),
            SchemaId::Id(_) => format!("/schemas/ids/{id}?subject={}", escape_subject(subject)),
            SchemaId::Guid(_) => format!("/schemas/guids/{id}"),
        };
        let schema = self.request("GET", &path, None)?;
        let needs_context = matches!(id, SchemaId::Guid(_)) && schema["references"].get(0).is_some();
        let located = if needs_context { self.locate(id)? } else { None };
        Ok((self.source(&schema, located.as_ref().map_or(subject, |(context, _)| context))?, schema))
    }

    fn load_version(&self, subject: &str, version: Option<u32>) -> Result<Value> {
        // Old records still need a reference that was soft-deleted.
        let version = version.map_or("latest".to_owned(), |version| format!("{version}?deleted=true"));
        Ok(self.request("GET", &format!("/subjects/{}/versions/{version}", escape_subject(subject)), None)?)
    }

    fn source(&self, schema: &Value, subject: &str) -> Result<Source> {
        let name = schema["schemaType"].as_str().unwrap_or("AVRO");
        let unsupported = || SchemaError::Schema(format!("the type {name:.50} is not supported"));
        let format = Format::from_schema_type(name).ok_or_else(unsupported)?;
        let (text, direct) = text_and_references(schema, subject)?;
        let references = References::resolve_leniently(&direct, &|SchemaReference { subject, version, .. }| {
            text_and_references(&self.load_version(subject, *version)?, subject)
        })?;
        Ok(Source { format, text, references, path: None })
    }
}

/// `requested` is the subject with which the schema was loaded.
fn text_and_references(schema: &Value, requested: &str) -> Result<(String, Vec<SchemaReference>)> {
    let context = context_prefix(schema["subject"].as_str().filter(|it| it.starts_with(":.")).unwrap_or(requested));
    let Definition { text, mut references, .. } = Definition::from_json(schema)?;
    // A subject without a context is in that of the schema which refers to it.
    for reference in references.iter_mut().filter(|it| context_prefix(&it.subject).is_empty()) {
        reference.subject.insert_str(0, context);
    }
    Ok((text, references))
}

fn compile(source: Source, response: &Value, id: SchemaId, memory: &Memory) -> Result<Codec> {
    let mut codec = Codec::compile(source, memory)?;
    codec.guid = response["guid"].as_str().and_then(parse_uuid).map(SchemaId::Guid);
    match id {
        SchemaId::Id(_) => codec.id = Some(id),
        SchemaId::Guid(_) => codec.guid = Some(id),
    }
    Ok(codec)
}

fn missing(field: &str) -> SchemaError {
    SchemaError::Schema(format!("the registry's response has no `{field}`"))
}

fn number(value: &Value) -> Option<u32> {
    value.as_u64()?.try_into().ok()
}
