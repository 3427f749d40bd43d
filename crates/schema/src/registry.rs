//! Reads schemas from a Confluent-compatible registry, and caches them.

mod http;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use self::http::Http;
use crate::codec::split_header;
use crate::source::Source;
use crate::{Codec, Format, Result, SchemaError};

const MAX_CACHED: usize = 1000;
/// Maximum size of the text of the cached schemas, and of one schema with its references.
const MAX_SOURCE_BYTES: usize = 8 << 20;
/// Maximum direct and indirect references of a schema.
const MAX_REFERENCES: usize = 200;
/// How long a failure is remembered, so that a topic full of bad records does not cause a request for each.
const RETRY_DELAY: Duration = Duration::from_secs(10);
const ESCAPED_IN_SUBJECT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// A schema registry.
pub struct RegistryClient {
    http: Http,
    cache: Mutex<Cache>,
}

/// Identifies a schema in a registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Selector<'s> {
    /// By its id.
    Id(u32),
    /// By its subject and version. `None` is the latest version.
    Subject(&'s str, Option<u32>),
}

/// A record that was in the Confluent wire format.
#[derive(Debug, Clone, PartialEq)]
pub struct Decoded {
    /// The record as JSON.
    pub value: Value,
    /// The schema's language.
    pub format: Format,
    /// The schema's id.
    pub id: u32,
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
        Ok(Http::new(&Vec::from_iter(properties))?.map(|http| Self { http, cache: Mutex::default() }))
    }

    /// Decodes a record with the schema that its header names. `None` if it is not in the wire format.
    ///
    /// # Errors
    /// The schema cannot be loaded, or the record does not match it.
    pub fn decode(&self, record: &[u8]) -> Result<Option<Decoded>> {
        let Some((id, _)) = split_header(record) else { return Ok(None) };
        let codec = self.by_id(id)?;
        Ok(Some(Decoded { value: codec.decode(record)?, format: codec.format(), id }))
    }

    /// Loads a schema. `message` names a Protobuf message type; the default is the first.
    ///
    /// # Errors
    /// The schema cannot be loaded, or has no such message type.
    pub fn codec(&self, selector: Selector<'_>, message: Option<&str>) -> Result<Codec> {
        if let Selector::Id(id) = selector {
            return self.by_id(id)?.select(message);
        }
        let schema = self.get(selector)?;
        let id = number(&schema["id"]).ok_or_else(|| missing("id"))?;
        Codec::compile(self.source(&schema)?, Some(id))?.select(message)
    }

    fn by_id(&self, id: u32) -> Result<Codec> {
        if let Some(cached) = self.cache.lock().get(id, Instant::now()) {
            return cached;
        }
        let source = self.get(Selector::Id(id)).and_then(|schema| self.source(&schema));
        let bytes = source.as_ref().map_or(0, Source::bytes);
        let codec = source.and_then(|source| Codec::compile(source, Some(id)));
        self.cache.lock().insert(id, Entry { codec: codec.clone(), bytes, loaded: Instant::now() });
        codec
    }

    fn get(&self, selector: Selector<'_>) -> Result<Value> {
        self.http.get(&match selector {
            Selector::Id(id) => format!("/schemas/ids/{id}"),
            Selector::Subject(subject, version) => {
                // Old records still need a reference that was soft-deleted.
                let version = version.map_or("latest".to_owned(), |version| format!("{version}?deleted=true"));
                format!("/subjects/{}/versions/{version}", utf8_percent_encode(subject, ESCAPED_IN_SUBJECT))
            }
        })
    }

    fn source(&self, schema: &Value) -> Result<Source> {
        let format = match schema["schemaType"].as_str() {
            None | Some("AVRO") => Format::Avro,
            Some("PROTOBUF") => Format::Protobuf,
            Some("JSON") => Format::Json,
            Some(other) => return Err(SchemaError::Schema(format!("the type {other:.50} is not supported"))),
        };
        let mut source = Source { format, text: text(schema, "schema")?, references: Vec::new(), path: None };
        self.add_references(schema, &mut source, &mut BTreeSet::new(), 0)?;
        Ok(source)
    }

    /// `pending` is the size of the references that were loaded, but are not in `source` yet.
    fn add_references(
        &self,
        of: &Value,
        source: &mut Source,
        seen: &mut BTreeSet<String>,
        pending: usize,
    ) -> Result<()> {
        for reference in of["references"].as_array().into_iter().flatten() {
            let name = text(reference, "name")?;
            if !seen.insert(name.clone()) {
                continue;
            }
            let schema = self.get(Selector::Subject(&text(reference, "subject")?, number(&reference["version"])))?;
            let text = text(&schema, "schema")?;
            if seen.len() > MAX_REFERENCES || source.bytes() + pending + text.len() > MAX_SOURCE_BYTES {
                return Err(SchemaError::schema("its references are too many or too large"));
            }
            self.add_references(&schema, source, seen, pending + text.len())?;
            source.references.push((name, text));
        }
        Ok(())
    }
}

fn missing(field: &str) -> SchemaError {
    SchemaError::Schema(format!("the registry's response has no `{field}`"))
}

fn text(object: &Value, field: &str) -> Result<String> {
    object[field].as_str().map(str::to_owned).ok_or_else(|| missing(field))
}

fn number(value: &Value) -> Option<u32> {
    value.as_u64()?.try_into().ok()
}

#[derive(Default)]
struct Cache(BTreeMap<u32, Entry>);

struct Entry {
    codec: Result<Codec>,
    bytes: usize,
    loaded: Instant,
}

impl Cache {
    fn get(&self, id: u32, now: Instant) -> Option<Result<Codec>> {
        let is_current = |entry: &&Entry| entry.codec.is_ok() || now < entry.loaded + RETRY_DELAY;
        // An outage would make every other id wait for its own timeout.
        let outage =
            || self.0.values().filter(is_current).find(|it| matches!(it.codec, Err(SchemaError::Unavailable(_))));
        self.0.get(&id).filter(is_current).or_else(outage).map(|entry| entry.codec.clone())
    }

    /// Evicts failures first, and then the oldest schemas.
    fn insert(&mut self, id: u32, entry: Entry) {
        while (self.0.len() >= MAX_CACHED
            || self.0.values().fold(entry.bytes, |sum, it| sum + it.bytes) > MAX_SOURCE_BYTES)
            && let Some((&evicted, _)) = self.0.iter().min_by_key(|(_, it)| (it.codec.is_ok(), it.loaded))
        {
            self.0.remove(&evicted);
        }
        self.0.insert(id, entry);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_is_bounded_and_failures_expire() {
        let (mut cache, loaded) = (Cache::default(), Instant::now());
        let failure = |error, bytes| Entry { codec: Err(error), bytes, loaded };
        (0..1100).for_each(|id| cache.insert(id, failure(missing("id"), 1)));
        assert_eq!(cache.0.len(), MAX_CACHED);
        assert!(cache.get(1099, loaded).is_some() && cache.get(1099, loaded + RETRY_DELAY).is_none());
        assert!(cache.get(7, loaded).is_none());
        cache.insert(0, failure(SchemaError::Unavailable(String::new()), MAX_SOURCE_BYTES - 990));
        assert_eq!(cache.0.len(), 991);
        assert!(cache.get(7, loaded).is_some() && cache.get(7, loaded + RETRY_DELAY).is_none());
    }
}
