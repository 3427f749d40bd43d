//! The schema flags of `consume` and `produce`.

use std::path::Path;

use anyhow::{Context, Result};
use milena_schema::{Codec, RegistryClient, SchemaError, Selector};
use serde_json::Value;

use crate::connect::Connection;
use crate::failure::usage;
use crate::input::Encoders;

const HEADING: &str = "Schema options";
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
pub(crate) enum Decoder {
    /// With the schema that each record names, and otherwise with the selected one.
    Registry(RegistryClient, Option<Codec>),
    /// With a schema file.
    File(Codec),
}

impl Decoder {
    /// `None` if the record names no schema.
    pub(crate) fn decode(&self, bytes: &[u8]) -> Result<Option<Value>, SchemaError> {
        match self {
            Self::Registry(registry, selected) => match (registry.decode(bytes), selected) {
                (Ok(None) | Err(SchemaError::NotFound(_)), Some(codec)) => codec.decode(bytes).map(Some),
                (decoded, _) => Ok(decoded?.map(|decoded| decoded.value)),
            },
            Self::File(codec) => codec.decode(bytes).map(Some),
        }
    }
}

/// The flags for keys or for values.
struct Choice<'a> {
    part: &'static str,
    schema: &'a str,
    message: Option<&'a str>,
}

impl Arguments {
    fn choices(&self, connection: &Connection) -> [Option<Choice<'_>>; 2] {
        let implied = (connection.has_registry_flag() && self.key_schema.is_none()).then_some(REGISTRY);
        let key = ("key", self.key_schema.as_deref(), self.key_message.as_deref());
        let value = ("value", self.value_schema.as_deref().or(implied), self.value_message.as_deref());
        [key, value].map(|(part, schema, message)| Some(Choice { part, schema: schema?, message }))
    }

    /// The decoders of keys and of values.
    pub(crate) fn decoders(&self, connection: &Connection) -> Result<[Option<Decoder>; 2]> {
        let load = |choice: Choice<'_>| match choice.schema.split_once(':') {
            None if choice.schema == REGISTRY => Ok(Decoder::Registry(registry(connection)?, None)),
            Some(("id" | "subject", _)) => {
                Ok(Decoder::Registry(registry(connection)?, Some(choice.codec(connection)?)))
            }
            _ => choice.codec(connection).map(Decoder::File),
        };
        let [key, value] = self.choices(connection).map(|choice| choice.map(load).transpose());
        Ok([key?, value?])
    }

    /// The encoders for a topic.
    pub(crate) fn encoders(&self, connection: &Connection, topic: &str) -> Result<Encoders> {
        let load = |choice: Choice<'_>| match choice.schema {
            REGISTRY => Choice { schema: &format!("subject:{topic}-{}", choice.part), ..choice }.codec(connection),
            _ => choice.codec(connection),
        };
        let [key, value] = self.choices(connection).map(|choice| choice.map(load).transpose());
        Ok(Encoders { key: key?, value: value? })
    }
}

impl Choice<'_> {
    fn codec(&self, connection: &Connection) -> Result<Codec> {
        let flag = format!("--{}-schema {}", self.part, self.schema);
        let selector = match self.schema.split_once(':') {
            Some(("id", id)) => Selector::Id(id.parse().map_err(|_| usage!("{flag}: expected a number after id:"))?),
            Some(("subject", subject)) => match subject.rsplit_once(':').map(|(name, it)| (name, it.parse())) {
                Some((name, Ok(version))) => Selector::Subject(name, Some(version)),
                _ => Selector::Subject(subject.trim_end_matches(":latest"), None),
            },
            _ => return Codec::from_file(Path::new(self.schema), self.message).context(flag),
        };
        registry(connection)?.codec(selector, self.message).context(flag)
    }
}

fn registry(connection: &Connection) -> Result<RegistryClient> {
    let missing =
        || usage!("no schema registry is set; pass --schema-registry, or set schema.registry.url in the profile");
    RegistryClient::from_properties(connection.properties())?.ok_or_else(missing)
}
