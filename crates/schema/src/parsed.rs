//! A schema of any format as a registry needs it: its texts, its record names and its compatibility.

use crate::avro::model::Schema as AvroSchema;
use crate::avro::print::Form;
use crate::comparison::Interrupt;
use crate::json::graph::Graph;
use crate::json::print::rewrite_numbers;
use crate::json_value::{Comments, Json, escape_surrogates, parse_documents};
use crate::limits::{MAX_REFERENCES, MAX_SCHEMA_BYTES, MAX_TOTAL_BYTES};
use crate::protobuf::{Layout, ProtoSchema};
use crate::{Checks, Direction, Format, Memory, Policy, References, Result, SchemaError, abbreviate};

/// A schema with its references. No method reads a file or the network, but one can compute for a second.
pub struct ParsedSchema {
    text: String,
    model: Model,
    memory: Memory,
}

enum Model {
    Avro(AvroSchema),
    Protobuf(Box<ProtoSchema>),
    Json(Json, Box<Graph>),
}

impl ParsedSchema {
    /// Parses a new schema. A Protobuf schema is text, or a descriptor in base64.
    ///
    /// # Errors
    /// The schema is invalid, or exceeds one of the [limits](crate::limits).
    pub fn parse(format: Format, text: &str, references: &References) -> Result<Self> {
        Self::parse_new(format, text, references, Checks::Strict)
    }

    /// Parses a new schema under `validateNewSchemas=false`: Avro's namespaces and field defaults are not checked.
    ///
    /// # Errors
    /// As [`parse`](Self::parse).
    pub fn parse_relaxed(format: Format, text: &str, references: &References) -> Result<Self> {
        let checks = if format == Format::Avro { Checks::Relaxed } else { Checks::Strict };
        Self::parse_new(format, text, references, checks)
    }

    fn parse_new(format: Format, text: &str, references: &References, checks: Checks) -> Result<Self> {
        let schema = Self::new(format, text, references, checks, Layout::KeepingIndexes).map_err(shorten)?;
        schema.check_unambiguous().map(|()| schema)
    }

    /// Parses a schema that a registry has accepted, perhaps by older rules: its names, defaults and keywords may be
    /// malformed, and its references may disagree.
    ///
    /// # Errors
    /// As [`parse`](Self::parse).
    pub fn parse_stored(format: Format, text: &str, references: &References) -> Result<Self> {
        Self::new(format, text, references, Checks::Lenient, Layout::KeepingIndexes).map_err(shorten)
    }

    /// The text that release 5100c318 has stored for a schema. It took the first reference of each name, and moved
    /// Protobuf's groups with their `oneof` or `extend`.
    ///
    /// # Errors
    /// As [`parse`](Self::parse).
    pub fn legacy_text(format: Format, text: &str, references: &References, normalizes: bool) -> Result<String> {
        let schema = Self::new(format, text, &references.by_first_name(), Checks::Lenient, Layout::Sections)?;
        Ok(if normalizes { schema.normalized() } else { schema.text() })
    }

    fn check_unambiguous(&self) -> Result<()> {
        let conflict = match &self.model {
            Model::Avro(schema) => schema.conflict.as_ref(),
            Model::Protobuf(schema) => schema.conflict(),
            Model::Json(_, graph) => graph.conflict.as_ref(),
        };
        conflict.cloned().map_or(Ok(()), Err)
    }

    fn new(format: Format, text: &str, references: &References, checks: Checks, layout: Layout) -> Result<Self> {
        check_size(text, references)?;
        let (text, model) = match format {
            Format::Avro => {
                let schema = AvroSchema::parse(text, references, checks)?;
                (schema.print(Form::Stored)?, Model::Avro(schema))
            }
            Format::Protobuf => {
                let schema = ProtoSchema::parse(text, references, checks, layout)?;
                (schema.text(), Model::Protobuf(Box::new(schema)))
            }
            Format::Json => {
                let mut documents = parse_documents(text, references, Comments::Rejected)?;
                documents.iter_mut().try_for_each(rewrite_numbers)?;
                let graph = Graph::new(&documents, references, checks)?;
                let json = documents.remove(references.root());
                (escape_surrogates(json.to_string()), Model::Json(json, Box::new(graph)))
            }
        };
        Ok(Self { text, model, memory: Memory::default() })
    }

    /// Limits its comparisons and their patterns by `memory`.
    #[must_use]
    pub fn within(self, memory: &Memory) -> Self {
        let model = match self.model {
            Model::Json(json, graph) => Model::Json(json, Box::new(graph.within(memory))),
            other => other,
        };
        Self { text: self.text, model, memory: memory.clone() }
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
            Model::Json(json, _) => escape_surrogates(json.clone().sorted().to_string()),
        }
    }

    /// An Avro schema with the types of its references written out. For other formats, the stored text.
    ///
    /// # Errors
    /// The result would be nested too deeply, or the references disagree on a type.
    pub fn resolved(&self) -> Result<String> {
        let Model::Avro(schema) = &self.model else { return Ok(self.text()) };
        self.check_unambiguous()?;
        schema.print(Form::Resolved)
    }

    /// A text that is the same for the schemas that a registry takes as one, whatever their layout.
    pub fn identity(&self) -> String {
        self.resolved().unwrap_or_else(|_| self.text())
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
        self.compare(old, direction, policy, true, &Interrupt::new(&|| false, &self.memory))
    }

    /// As [`incompatibilities`](Self::incompatibilities), but `None` once `should_stop` returns true. That is called about
    /// every millisecond, and before a pattern is matched. Avro's logical types count only if `old` `is_latest`, because a
    /// history that has mixed them would block its subject.
    pub fn incompatibilities_unless(
        &self,
        old: &Self,
        direction: Direction,
        policy: Policy,
        is_latest: bool,
        should_stop: &dyn Fn() -> bool,
    ) -> Option<Vec<String>> {
        let interrupt = Interrupt::new(should_stop, &self.memory);
        let reasons = self.compare(old, direction, policy, is_latest, &interrupt);
        (!interrupt.has_stopped()).then_some(reasons)
    }

    fn compare(
        &self,
        old: &Self,
        direction: Direction,
        policy: Policy,
        is_latest: bool,
        interrupt: &Interrupt<'_>,
    ) -> Vec<String> {
        for (side, schema) in [("new", self), ("old", old)] {
            if let Err(error) = schema.check_unambiguous() {
                return vec![format!("the {side} schema cannot be compared: {error}")];
            }
        }
        match direction.order(&self.model, &old.model) {
            (Model::Avro(reader), Model::Avro(writer)) => {
                reader.incompatibilities(writer, direction, is_latest, interrupt)
            }
            (Model::Protobuf(reader), Model::Protobuf(writer)) => {
                reader.incompatibilities(writer, direction, interrupt)
            }
            (Model::Json(_, reader), Model::Json(_, writer)) => {
                reader.incompatibilities(writer, direction, policy, interrupt)
            }
            _ => {
                let [new, old] = [self, old].map(|schema| schema.format().name());
                vec![format!("the format is {new} in the new schema and {old} in the old")]
            }
        }
    }
}

fn check_size(text: &str, references: &References) -> Result<()> {
    let total = text.len() + references.bytes();
    Err(SchemaError::Schema(if text.len() > 2 * MAX_SCHEMA_BYTES {
        format!("it is larger than {} MiB", MAX_SCHEMA_BYTES >> 20)
    } else if references.documents.len() > MAX_REFERENCES {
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
