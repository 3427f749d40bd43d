//! A compiled schema, and the Confluent wire format: a zero byte, the schema id in 4 big-endian bytes, for Protobuf the
//! path of the message type, and the payload.

use std::path::Path;
use std::sync::Arc;

use prost_reflect::MessageDescriptor;
use serde_json::Value;

use crate::avro::Avro;
use crate::json::Validator;
use crate::source::Source;
use crate::{Format, MAX_RECORD_BYTES, Result, SchemaError, protobuf};

/// Converts the records of one schema. Cheap to clone.
#[derive(Clone)]
pub struct Codec {
    schema: Schema,
    /// The id in the registry. Without one, records are written without a header.
    id: Option<u32>,
}

#[derive(Clone)]
enum Schema {
    Avro(Arc<Avro>),
    Protobuf(MessageDescriptor),
    /// Decoding does not validate, so it works with a schema that cannot be compiled.
    Json(Result<Arc<Validator>>),
}

/// Splits a record in the wire format into its schema id and the rest. Ids start at 1.
pub(crate) fn split_header(record: &[u8]) -> Option<(u32, &[u8])> {
    let (id, rest) = record.strip_prefix(&[0])?.split_first_chunk()?;
    (i32::from_be_bytes(*id) > 0).then_some((u32::from_be_bytes(*id), rest))
}

impl Codec {
    /// Compiles an `.avsc`, `.proto` or `.json` file. `message` names a Protobuf message type; the default is the first.
    ///
    /// # Errors
    /// A file is missing or invalid, or has no such message type.
    pub fn from_file(path: &Path, message: Option<&str>) -> Result<Self> {
        Self::compile(Source::from_file(path)?, None)?.select(message)
    }

    pub(crate) fn compile(source: Source, id: Option<u32>) -> Result<Self> {
        let schema = match source.format {
            Format::Avro => Schema::Avro(Arc::new(Avro::compile(&source)?)),
            Format::Protobuf => Schema::Protobuf(protobuf::compile(source)?),
            Format::Json => Schema::Json(Validator::compile(source).map(Arc::new)),
        };
        Ok(Self { schema, id })
    }

    /// Selects the message type, and checks that the schema can encode.
    pub(crate) fn select(mut self, message: Option<&str>) -> Result<Self> {
        match (&mut self.schema, message) {
            (Schema::Json(Err(error)), _) => return Err(error.clone()),
            (Schema::Protobuf(selected), Some(name)) => *selected = protobuf::find(&selected.parent_file(), name)?,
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

    /// Encodes a value, in the wire format if the schema is from a registry.
    ///
    /// # Errors
    /// The value does not match the schema.
    pub fn encode(&self, value: &Value) -> Result<Vec<u8>> {
        self.encode_parsed(value, None)
    }

    /// As [`encode`](Self::encode). A JSON Schema record keeps the `text` that the value was parsed from, and so all
    /// digits of its numbers.
    pub fn encode_parsed(&self, value: &Value, text: Option<&[u8]>) -> Result<Vec<u8>> {
        let mut record = Vec::new();
        if let Some(id) = self.id {
            record.push(0);
            record.extend(id.to_be_bytes());
            if let Schema::Protobuf(message) = &self.schema {
                protobuf::write_path(message, &mut record);
            }
        }
        match &self.schema {
            Schema::Avro(avro) => avro.encode(value, &mut record)?,
            Schema::Protobuf(message) => protobuf::encode(message, value, &mut record)?,
            Schema::Json(validator) => {
                validator.as_ref().map_err(Clone::clone)?.validate(value)?;
                record.extend(text.map_or_else(|| value.to_string().into_bytes(), <[u8]>::to_vec));
            }
        }
        Ok(record)
    }

    /// Decodes a record with or without the header of the wire format.
    ///
    /// # Errors
    /// The record does not match the schema, or is too large or too deeply nested.
    pub fn decode(&self, record: &[u8]) -> Result<Value> {
        match split_header(record) {
            None => self.decode_payload(record, false),
            Some((id, rest)) if self.id == Some(id) => self.decode_payload(rest, true),
            // An Avro record without a header can start with a zero byte too.
            Some((id, rest)) => self.decode_payload(record, false).or_else(|_| match self.id {
                Some(own) => Err(SchemaError::Record(format!("written with schema {id}, not with {own}"))),
                None => self.decode_payload(rest, true),
            }),
        }
    }

    fn decode_payload(&self, mut bytes: &[u8], has_header: bool) -> Result<Value> {
        if bytes.len() > MAX_RECORD_BYTES {
            return Err(SchemaError::Record(format!("records over {} MiB are not decoded", MAX_RECORD_BYTES >> 20)));
        }
        let value = match &self.schema {
            Schema::Avro(avro) => avro.decode(bytes),
            Schema::Protobuf(message) if has_header => {
                protobuf::read_path(&message.parent_file(), &mut bytes).and_then(|it| protobuf::decode(it, bytes))
            }
            Schema::Protobuf(message) => protobuf::decode(message.clone(), bytes),
            Schema::Json(_) => serde_json::from_slice(bytes).map_err(SchemaError::record),
        };
        value.map_err(|error| SchemaError::Record(format!("cannot decode as {}: {error}", self.format().name())))
    }
}
