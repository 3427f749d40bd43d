//! The schema flags of `consume` and `produce`.

use std::cell::RefCell;
use std::path::Path;

use anyhow::{Context, Result};
use milena_client::Headers;
use milena_schema::{Codec, Decoded, LogicalTypes, Part, RegistryClient, SchemaError, SchemaId, Selector};

use crate::connect::Connection;
use crate::failure::usage;
use crate::input::encoder::{Encoder, Encoders};
use crate::registry;

pub(crate) const HEADING: &str = "Schema options";
const REGISTRY: &str = "registry";

/// The schemas of keys and values.
#[derive(clap::Args)]
#[group(skip)]
pub(crate) struct Arguments {
    /// Converts values to or from JSON: registry, subject:NAME[:VERSION], id:ID, or an .avsc, .proto or .json file.
    /// Defaults to registry if --schema-registry is the only schema flag
    #[arg(long, value_name = "SCHEMA", help_heading = HEADING)]
    value_schema: Option<String>,
    /// The Protobuf message type of values; defaults to the schema's first
    #[arg(long, value_name = "NAME", help_heading = HEADING, requires = "value_schema")]
    value_message: Option<String>,
    /// As --value-schema, for keys
    #[arg(long, value_name = "SCHEMA", help_heading = HEADING)]
    key_schema: Option<String>,
    /// As --value-message, for keys
    #[arg(long, value_name = "NAME", help_heading = HEADING, requires = "key_schema")]
    key_message: Option<String>,
}

/// Decodes keys or values.
pub(crate) struct Decoder {
    part: Part,
    /// For the schema that a record names. `None` with a schema file.
    registry: Option<RegistryClient>,
    /// The chosen subject, whose context has the ids. The default is the topic's subject.
    subject: Option<String>,
    /// For the other records.
    selected: Option<Codec>,
    logical_types: LogicalTypes,
}

impl Decoder {
    /// `None` if the record names no schema.
    pub(crate) fn decode(
        &self,
        topic: &str,
        bytes: &[u8],
        headers: Headers<'_>,
    ) -> Result<Option<Decoded>, SchemaError> {
        let header = self.part.find_header(headers.iter().map(|header| (header.key, header.value)));
        let named = self.registry.as_ref().map_or(Ok(None), |registry| {
            let subject = self.subject.clone().unwrap_or_else(|| self.part.subject(topic));
            registry.decode(bytes, header, &subject, self.logical_types)
        });
        match (named, &self.selected) {
            (Ok(None) | Err(SchemaError::NotFound(_)), Some(codec)) => {
                codec.decode_text(bytes, header, self.logical_types).map(Some)
            }
            (named, _) => named,
        }
    }
}

/// The flags for keys or for values.
struct Choice<'a> {
    part: Part,
    schema: &'a str,
    message: Option<&'a str>,
}

impl Arguments {
    fn choices(&self, connection: &Connection) -> [Option<Choice<'_>>; 2] {
        let implied = (connection.has_registry_flag() && self.key_schema.is_none()).then_some(REGISTRY);
        let key = (Part::Key, self.key_schema.as_deref(), self.key_message.as_deref());
        let value = (Part::Value, self.value_schema.as_deref().or(implied), self.value_message.as_deref());
        [key, value].map(|(part, schema, message)| Some(Choice { part, schema: schema?, message }))
    }

    /// The decoders of keys and of values.
    pub(crate) fn decoders(&self, connection: &Connection, is_readable: bool) -> Result<[Option<Decoder>; 2]> {
        let logical_types = if is_readable { LogicalTypes::Readable } else { LogicalTypes::Underlying };
        let load = |choice: Choice<'_>| choice.decoder(connection, logical_types);
        let [key, value] = self.choices(connection).map(|choice| choice.map(load).transpose());
        Ok([key?, value?])
    }

    /// The encoders for a topic.
    pub(crate) fn encoders(&self, connection: &Connection, topic: &str, uses_header: bool) -> Result<Encoders> {
        let load = |choice: Choice<'_>| choice.encoder(connection, topic, uses_header);
        let [key, value] = self.choices(connection).map(|choice| choice.map(load).transpose());
        let encoders = Encoders { key: key?, value: value? };
        let is_file = |encoder: &Encoder| encoder.codec.as_ref().is_ok_and(|codec| codec.id().is_none());
        if uses_header && encoders.key.iter().chain(&encoders.value).all(is_file) {
            return Err(usage!("--schema-id-header needs a schema from a registry"));
        }
        Ok(encoders)
    }
}

impl Choice<'_> {
    fn flag(&self) -> String {
        format!("--{}-schema {}", self.part.name(), self.schema)
    }

    /// `None` for `registry` and for a file.
    fn selector(&self) -> Result<Option<Selector<'_>>> {
        Ok(Some(match self.schema.split_once(':') {
            Some(("id", id)) => {
                Selector::Id(id.parse().map_err(|_| usage!("{}: expected a number after id:", self.flag()))?)
            }
            Some(("subject", subject)) => match subject.rsplit_once(':').map(|(name, it)| (name, it.parse())) {
                Some((name, Ok(version))) => Selector::Subject(name, Some(version)),
                _ => Selector::Subject(subject.trim_end_matches(":latest"), None),
            },
            _ => return Ok(None),
        }))
    }

    /// Loads a schema other than `registry`. `subject` finds the context of an id.
    fn codec(&self, connection: &Connection, subject: &str) -> Result<Codec> {
        let codec = match self.selector()? {
            Some(Selector::Id(id)) => registry::client(connection)?
                .by_id(SchemaId::Id(id), subject)
                .and_then(|codec| codec.select(self.message)),
            Some(selector) => registry::client(connection)?.codec(selector, self.message),
            None => Codec::from_file(Path::new(self.schema), self.message),
        };
        codec.context(self.flag())
    }

    fn decoder(&self, connection: &Connection, logical_types: LogicalTypes) -> Result<Decoder> {
        let selector = self.selector()?;
        Ok(Decoder {
            part: self.part,
            registry: (self.schema == REGISTRY || selector.is_some())
                .then(|| registry::client(connection))
                .transpose()?,
            subject: if let Some(Selector::Subject(name, _)) = selector { Some(name.to_owned()) } else { None },
            selected: (self.schema != REGISTRY).then(|| self.codec(connection, "")).transpose()?,
            logical_types,
        })
    }

    fn encoder(&self, connection: &Connection, topic: &str, uses_header: bool) -> Result<Encoder> {
        let subject = self.part.subject(topic);
        let registry = (self.schema == REGISTRY).then(|| registry::client(connection)).transpose()?;
        let codec = match registry.as_ref().map(|it| it.codec(Selector::Subject(&subject, None), self.message)) {
            Some(missing @ Err(SchemaError::NotFound(_))) => missing,
            Some(latest) => Ok(latest.context(self.flag())?),
            None => Ok(self.codec(connection, &subject)?),
        };
        Ok(Encoder {
            part: self.part,
            flag: self.flag(),
            codec,
            message: self.message.map(str::to_owned),
            subject: registry.map(|registry| (registry, subject)),
            uses_header,
            copied: RefCell::default(),
        })
    }
}
