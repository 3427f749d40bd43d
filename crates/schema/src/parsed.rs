//! A schema of any format as a registry needs it: its texts, its record names and its compatibility.

use crate::avro::model::Schema as AvroSchema;
use crate::avro::print::Form;
use crate::json::graph::Graph;
use crate::json::print::rewrite_numbers;
use crate::json_value::{Comments, Json, parse_documents};
use crate::limits::{MAX_REFERENCES, MAX_SCHEMA_BYTES, MAX_TOTAL_BYTES};
use crate::protobuf::ProtoSchema;
use crate::{Checks, Direction, Format, Policy, Result, SchemaError, abbreviate};

/// A schema with its references. No method reads a file or the network, but one can compute for a second.
pub struct ParsedSchema {
    text: String,
    model: Model,
}

enum Model {
    Avro(AvroSchema),
    Protobuf(Box<ProtoSchema>),
    Json(Json, Box<Graph>),
}

impl ParsedSchema {
    /// Parses a new schema. A Protobuf schema is text, or a descriptor in base64. `references` has the names and texts
    /// of all direct and indirect references, each after its own.
    ///
    /// # Errors
    /// The schema is invalid, or exceeds one of the [limits](crate::limits).
    pub fn parse(format: Format, text: &str, references: &[(String, String)]) -> Result<Self> {
        Self::new(format, text, references, Checks::Strict).map_err(shorten)
    }

    /// Parses a schema that a registry has accepted, perhaps by older rules: its names, defaults and keywords may be
    /// malformed.
    ///
    /// # Errors
    /// As [`parse`](Self::parse).
    pub fn parse_stored(format: Format, text: &str, references: &[(String, String)]) -> Result<Self> {
        Self::new(format, text, references, Checks::Lenient).map_err(shorten)
    }

    fn new(format: Format, text: &str, references: &[(String, String)], checks: Checks) -> Result<Self> {
        check_size(text, references)?;
        Ok(match format {
            Format::Avro => {
                let schema = AvroSchema::parse(text, references, checks)?;
                Self { text: schema.print(Form::Stored)?, model: Model::Avro(schema) }
            }
            Format::Protobuf => {
                let schema = ProtoSchema::parse(text, references, checks)?;
                Self { text: schema.text(), model: Model::Protobuf(Box::new(schema)) }
            }
            Format::Json => {
                let mut documents = parse_documents(text, references, Comments::Rejected)?;
                documents.iter_mut().try_for_each(rewrite_numbers)?;
                let graph = Graph::new(&documents, references, checks)?;
                let json = documents.remove(references.len());
                Self { text: json.to_string(), model: Model::Json(json, Box::new(graph)) }
            }
        })
    }

    /// The schema's language.
    pub fn format(&self) -> Format {
        match self.model {
            Model::Avro(_) => Format::Avro,
            Model::Protobuf(_) => Format::Protobuf,
            Model::Json(..) => Format::Json,
        }
    }

    /// The text that a registry stores.
    pub fn text(&self) -> String {
        self.text.clone()
    }

    /// The text that a registry stores with `normalize=true`.
    pub fn normalized(&self) -> String {
        match &self.model {
            Model::Avro(schema) => schema.print(Form::Normalized).expect("it is nested as deeply as the stored text"),
            Model::Protobuf(schema) => schema.normalized(),
            Model::Json(json, _) => json.clone().sorted().to_string(),
        }
    }

    /// An Avro schema with the types of its references written out. For other formats, the stored text.
    ///
    /// # Errors
    /// The result would be nested too deeply.
    pub fn resolved(&self) -> Result<String> {
        if let Model::Avro(schema) = &self.model { schema.print(Form::Resolved) } else { Ok(self.text()) }
    }

    /// A Protobuf schema as a `FileDescriptorProto` in base64. For other formats, the stored text.
    pub fn serialized(&self) -> String {
        if let Model::Protobuf(schema) = &self.model { schema.serialized() } else { self.text() }
    }

    /// The names that `RecordNameStrategy` can use: an Avro type's full name, a JSON Schema's title, or the full names
    /// of all Protobuf messages.
    pub fn record_names(&self) -> Vec<String> {
        match &self.model {
            Model::Avro(schema) => schema[schema.root].name.iter().map(|name| name.full().to_owned()).collect(),
            Model::Protobuf(schema) => schema.record_names(),
            Model::Json(json, _) => json.get("title").and_then(Json::as_str).map(str::to_owned).into_iter().collect(),
        }
    }

    /// The reasons why this schema cannot follow `old`, each with its place in the schema. Empty if it can.
    pub fn incompatibilities(&self, old: &Self, direction: Direction, policy: Policy) -> Vec<String> {
        match direction.order(&self.model, &old.model) {
            (Model::Avro(reader), Model::Avro(writer)) => reader.incompatibilities(writer, direction),
            (Model::Protobuf(reader), Model::Protobuf(writer)) => reader.incompatibilities(writer, direction),
            (Model::Json(_, reader), Model::Json(_, writer)) => reader.incompatibilities(writer, direction, policy),
            _ => {
                let [new, old] = [self, old].map(|schema| schema.format().name());
                vec![format!("the format is {new} in the new schema and {old} in the old")]
            }
        }
    }
}

fn check_size(text: &str, references: &[(String, String)]) -> Result<()> {
    let total = text.len() + references.iter().map(|(name, text)| name.len() + text.len()).sum::<usize>();
    Err(SchemaError::Schema(if text.len() > 2 * MAX_SCHEMA_BYTES {
        format!("it is larger than {} MiB", MAX_SCHEMA_BYTES >> 20)
    } else if references.len() > MAX_REFERENCES {
        format!("it has more than {MAX_REFERENCES} references")
    } else if total > MAX_TOTAL_BYTES {
        format!("with its references, it is larger than {} MiB", MAX_TOTAL_BYTES >> 20)
    } else {
        return Ok(());
    }))
}

fn shorten(error: SchemaError) -> SchemaError {
    if let SchemaError::Schema(cause) = error { SchemaError::Schema(abbreviate(cause)) } else { error }
}
