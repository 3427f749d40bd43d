//! A compiled schema of any format, which converts records to and from JSON.

use std::path::Path;
use std::sync::Arc;

use serde_json::Value;

use crate::avro::{Avro, Dialect};
use crate::json::graph::Graph;
use crate::json_value::{Json, compact};
use crate::limits::MAX_VALUES;
use crate::origin::lost_number;
use crate::protobuf::Protobuf;
use crate::source::Source;
use crate::{Format, Frame, LogicalTypes, Memory, Origin, References, Result, SchemaError, SchemaId};

/// Converts the records of one schema. Cheap to clone.
#[derive(Clone)]
pub struct Codec {
    schema: Schema,
    fingerprint: u64,
    memory: Memory,
    /// The id in the registry. Without an id or a GUID, only the payload is written.
    pub(crate) id: Option<SchemaId>,
    pub(crate) guid: Option<SchemaId>,
}

#[derive(Clone)]
enum Schema {
    Avro(Arc<Avro>),
    Protobuf(Protobuf),
    /// Decoding does not validate, so it works with a schema that cannot be compiled.
    Json(Result<Arc<Graph>>),
}

/// A decoded key or value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decoded {
    /// Compact JSON, whose numbers have all their digits.
    pub json: String,
    /// Its schema.
    pub origin: Origin,
}

/// An encoded key or value, before its schema is named.
pub struct Encoded<'c> {
    codec: &'c Codec,
    payload: Vec<u8>,
}

impl Encoded<'_> {
    /// The payload, after the schema's id if that is known.
    pub fn with_prefix(self) -> Vec<u8> {
        match self.codec.id {
            Some(id) => [self.codec.prefix(id), self.payload].concat(),
            None => self.payload,
        }
    }

    /// The value of [`Part::header`](crate::Part::header) unless the schema is from a file, and the payload.
    pub fn with_header(self) -> (Option<Vec<u8>>, Vec<u8>) {
        // An older registry has no GUIDs, and deserializers accept an id in the header too.
        (self.codec.guid.or(self.codec.id).map(|id| self.codec.prefix(id)), self.payload)
    }
}

impl Codec {
    /// Compiles a stored schema.
    ///
    /// # Errors
    /// The schema is invalid.
    pub fn new(format: Format, text: &str, references: References) -> Result<Self> {
        Self::within(&Memory::default(), format, text, references)
    }

    /// As [`new`](Self::new). Compiling, converting and checking take from `memory`, and may block for it.
    ///
    /// # Errors
    /// The schema is invalid, or too large for the memory.
    pub fn within(memory: &Memory, format: Format, text: &str, references: References) -> Result<Self> {
        Self::compile(Source { format, text: text.to_owned(), references, path: None }, memory)
    }

    /// Compiles a [schema file](Format::detect). `message` names a Protobuf message type; the default is the first.
    ///
    /// # Errors
    /// A file is missing or invalid, or has no such message type.
    pub fn from_file(path: &Path, message: Option<&str>) -> Result<Self> {
        Self::compile(Source::from_file(path)?, &Memory::default())?.select(message)
    }

    pub(crate) fn compile(source: Source, memory: &Memory) -> Result<Self> {
        let _job = memory.job(2 * memory.schema_bytes(&source.text, &source.references)?);

        let fingerprint = source.fingerprint();
        let schema = match source.format {
            Format::Avro => Schema::Avro(Arc::new(Avro::compile(&source)?)),
            Format::Protobuf => Schema::Protobuf(Protobuf::compile(&source)?),
            Format::Json => Schema::Json(Graph::compile(&source).map(|graph| Arc::new(graph.within(memory)))),
        };
        Ok(Self { schema, fingerprint, memory: memory.clone(), id: None, guid: None })
    }

    /// Selects a Protobuf message type.
    ///
    /// # Errors
    /// The schema has no such type, or cannot encode.
    pub fn select(mut self, message: Option<&str>) -> Result<Self> {
        match (&mut self.schema, message) {
            (Schema::Json(Err(error)), _) => return Err(error.clone()),
            (Schema::Protobuf(selected), Some(name)) => *selected = selected.find(name)?,
            (_, Some(_)) => return Err(SchemaError::Config("only a Protobuf schema has message types".to_owned())),
            (_, None) => {}
        }
        Ok(self)
    }

    /// The schema's language.
    pub fn format(&self) -> Format {
        match self.schema {
            Schema::Avro(_) => Format::Avro,
            Schema::Protobuf(_) => Format::Protobuf,
            Schema::Json(_) => Format::Json,
        }
    }

    /// The id, or else the GUID. `None` for a file.
    pub fn id(&self) -> Option<SchemaId> {
        self.id.or(self.guid)
    }

    /// Whether a record was decoded with a schema of the same text.
    pub fn is_schema_of(&self, origin: &Origin) -> bool {
        self.fingerprint == origin.fingerprint && self.format() == origin.format
    }

    fn prefix(&self, id: SchemaId) -> Vec<u8> {
        let mut prefix = id.to_bytes();
        if let Schema::Protobuf(message) = &self.schema {
            message.write_path(&mut prefix);
        }
        prefix
    }

    /// Encodes a value, after the id if the schema is from a registry.
    ///
    /// # Errors
    /// The value does not match the schema.
    pub fn encode(&self, value: &Value) -> Result<Vec<u8>> {
        self.encode_text(&value.to_string()).map(Encoded::with_prefix)
    }

    /// A record to start from, as indented JSON. It may still break a rule such as a JSON Schema's `pattern`.
    pub fn sample(&self) -> Option<String> {
        let sample = match &self.schema {
            Schema::Avro(avro) => avro.sample(),
            Schema::Protobuf(message) => message.sample(),
            Schema::Json(graph) => graph.as_ref().ok()?.sample(),
        };
        Some(format!("{:#}", sample?))
    }

    /// Encodes JSON text. A JSON Schema record is that text.
    ///
    /// # Errors
    /// The text is not JSON, or does not match the schema.
    pub fn encode_text(&self, json: &str) -> Result<Encoded<'_>> {
        self.encode_in(Dialect::Milena, json)
    }

    /// As [`encode_text`](Self::encode_text), but an Avro record that is valid in Avro's own JSON encoding has that meaning.
    ///
    /// # Errors
    /// Also for a decimal such as `"12.30"`, whose characters would be its bytes.
    pub fn encode_standard_text(&self, json: &str) -> Result<Encoded<'_>> {
        self.encode_in(Dialect::Avro, json)
    }

    fn encode_in(&self, dialect: Dialect, json: &str) -> Result<Encoded<'_>> {
        let _job = self.memory.json_job(json, usize::MAX)?;
        let value =
            if self.format() == Format::Json { parse(json) } else { Json::parse_unicode(json).map_err(of_record) }?;
        let mut payload = Vec::new();
        match &self.schema {
            Schema::Avro(avro) => {
                let encode = |max_bytes| avro.encode(&value, dialect, json.len(), max_bytes, self.id().is_some());
                payload = self.memory.convert(json.len(), encode)?;
            }
            Schema::Protobuf(message) => message.encode(&value, &mut payload)?,
            Schema::Json(graph) => {
                graph.as_ref().map_err(Clone::clone)?.validate(&value, json.len())?;
                payload.extend_from_slice(json.as_bytes());
            }
        }
        Ok(Encoded { codec: self, payload })
    }

    /// Encodes the JSON of a decoded record.
    ///
    /// # Errors
    /// It does not match the schema, or the copy would have another type, lose a field or round a number.
    pub fn encode_copy(&self, json: &str, origin: &Origin) -> Result<Encoded<'_>> {
        if origin.has_unknown_fields {
            return Err(SchemaError::Lossy("the original has fields that its schema lacks".to_owned()));
        }
        if let (Some(old), Some(new)) = (origin.type_name.as_deref(), self.schema.type_name())
            && origin.format == self.format()
            && old != new
        {
            return Err(SchemaError::Lossy(format!("its type would change from {old} to {new}")));
        }
        let encoded = self.encode_text(json)?;
        if !self.is_schema_of(origin) {
            let copy = self.decode_payload(&self.schema, &encoded.payload, self.id(), LogicalTypes::Underlying)?;
            if let Some(number) = lost_number(parse(json)?, parse(&copy.json)?) {
                return Err(SchemaError::Lossy(format!("the number {number:.100} would be rounded")));
            }
        }
        Ok(encoded)
    }

    /// Decodes a record with or without a schema id, and rounds its numbers to 64 bits.
    ///
    /// # Errors
    /// As [`decode_text`](Self::decode_text).
    pub fn decode(&self, record: &[u8]) -> Result<Value> {
        Ok(parse(&self.decode_text(record, None, LogicalTypes::Underlying)?.json)?.to_serde())
    }

    /// Decodes a record with or without a schema id. `header` is as for [`Frame::parse`].
    ///
    /// # Errors
    /// The record does not match the schema, or is too large or too deeply nested.
    pub fn decode_text(&self, record: &[u8], header: Option<&[u8]>, logical_types: LogicalTypes) -> Result<Decoded> {
        let bare = || self.decode_payload(&self.schema, record, None, logical_types);
        let Some(frame) = Frame::parse(record, header)? else { return bare() };
        let is_own = [self.id, self.guid].contains(&Some(frame.id));
        // An Avro record without an id can start with a zero byte too.
        if !is_own
            && header.is_none()
            && let Ok(decoded) = bare()
        {
            return Ok(decoded);
        }
        if let Some(own) = self.id().filter(|_| !is_own) {
            return Err(SchemaError::Record(format!("written with schema {}, not with {own}", frame.id)));
        }
        match self.open(frame) {
            Ok((schema, payload)) => self.decode_payload(&schema, payload, Some(frame.id), logical_types),
            Err(error) => self.decode_without_indexes(frame).ok_or_else(|| self.undecodable(&error)),
        }
    }

    /// KafkaJS's serializer writes no message indexes. Such a record is decoded if its type is beyond doubt.
    fn decode_without_indexes(&self, frame: Frame<'_>) -> Option<Decoded> {
        const SECOND_TYPE: &[u8] = &[2, 2];
        let Schema::Protobuf(message) = &self.schema else { return None };
        if frame.header_rest.is_some() || frame.body.is_empty() || message.read_path(&mut &*SECOND_TYPE).is_ok() {
            return None;
        }
        let decoded = self.decode_payload(&self.schema, frame.body, Some(frame.id), LogicalTypes::Underlying);
        decoded.ok().filter(|decoded| !decoded.origin.has_unknown_fields)
    }

    /// The schema with the Protobuf message type that the frame names, and the payload.
    fn open<'r>(&self, mut frame: Frame<'r>) -> Result<(Schema, &'r [u8])> {
        let Schema::Protobuf(message) = &self.schema else { return Ok((self.schema.clone(), frame.body)) };
        let indexes = frame.header_rest.as_mut().unwrap_or(&mut frame.body);
        Ok((Schema::Protobuf(message.read_path(indexes)?), frame.body))
    }

    fn decode_payload(
        &self,
        schema: &Schema,
        bytes: &[u8],
        id: Option<SchemaId>,
        logical_types: LogicalTypes,
    ) -> Result<Decoded> {
        let decoded = match schema {
            Schema::Avro(avro) => {
                let decode = |max_bytes| avro.decode(bytes, max_bytes, id.is_some(), logical_types);
                self.memory.convert(bytes.len(), decode).map(|json| (json, false))
            }
            Schema::Protobuf(message) => message.decode(bytes, &self.memory),
            Schema::Json(_) => text(bytes).and_then(compact).map(|json| (json, false)).map_err(of_record),
        };
        let (json, has_unknown_fields) = decoded.map_err(|error| self.undecodable(&error))?;
        let origin = Origin {
            format: self.format(),
            id: self.id().map(|own| id.unwrap_or(own)),
            type_name: schema.type_name().map(str::to_owned),
            fingerprint: self.fingerprint,
            is_null: json == "null",
            has_unknown_fields,
        };
        Ok(Decoded { json, origin })
    }

    fn undecodable(&self, cause: &SchemaError) -> SchemaError {
        SchemaError::Record(format!("cannot decode as {}: {cause}", self.format().name()))
    }

    /// Checks the payload of a record that names this schema. A compressed record can be far larger than its topic's
    /// `max_message_bytes`, but may have only the values that fit into those, which limits the memory.
    ///
    /// # Errors
    /// It does not match the schema, or exceeds a limit.
    pub fn check(&self, frame: Frame<'_>, max_message_bytes: usize) -> Result<()> {
        // A value has at least two bytes.
        let max_values = max_message_bytes / 2;
        match self.open(frame)? {
            (Schema::Avro(avro), payload) => avro.check(payload),
            (Schema::Protobuf(message), payload) => message.check(payload, max_values, &self.memory),
            (Schema::Json(graph), payload) => {
                let text = text(payload)?;
                let max_values = max_values.max(MAX_VALUES);
                let _job = self.memory.json_job(text, max_values)?;
                let value = Json::parse_at_most(text, max_values).map_err(of_record)?;
                graph?.validate(&value, payload.len())
            }
        }
    }

    /// The subject of a record under `RecordNameStrategy`: the full name of its type, or a JSON Schema's title.
    ///
    /// # Errors
    /// The record names a Protobuf message type that the schema lacks.
    pub fn record_name(&self, frame: Frame<'_>) -> Result<Option<String>> {
        Ok(self.open(frame)?.0.type_name().map(str::to_owned))
    }
}

impl Schema {
    fn type_name(&self) -> Option<&str> {
        match self {
            Self::Avro(avro) => avro.name(),
            Self::Protobuf(message) => Some(message.full_name()),
            Self::Json(graph) => graph.as_ref().ok()?.title.as_deref(),
        }
    }
}

fn text(payload: &[u8]) -> Result<&str> {
    str::from_utf8(payload).map_err(SchemaError::record)
}

fn parse(json: &str) -> Result<Json> {
    Json::parse(json).map_err(of_record)
}

/// The JSON parser reports its errors as those of a schema.
fn of_record(error: SchemaError) -> SchemaError {
    if let SchemaError::Schema(cause) = error { SchemaError::Record(cause) } else { error }
}
