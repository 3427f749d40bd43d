//! Converts Avro, Protobuf and JSON Schema records to and from JSON. The schemas come from a Confluent-compatible
//! [`RegistryClient`], or from [local files](Codec::from_file). Calls that need a schema block while it is loaded.
//!
//! [`ParsedSchema`] prints and compares schemas for a registry.

mod avro;
mod codec;
mod comparison;
mod detect;
mod diff;
mod json;
mod json_value;
mod level;
pub mod limits;
mod memory;
mod origin;
mod parsed;
mod protobuf;
mod reference;
mod references;
mod registry;
mod sample;
mod source;
mod subjects;
mod version;
mod wire;

pub use codec::{Codec, Decoded, Encoded};
pub use diff::{DiffLine, diff};
pub use json_value::{compact as compact_json, indent_json, replace_lone_surrogates};
pub use level::Level;
pub use memory::{Job, Memory};
pub use origin::Origin;
pub use parsed::ParsedSchema;
pub use reference::{SchemaReference, context_prefix};
pub use references::{LoadReference, References};
pub use registry::{RegistryClient, RequestError, STAMP_HEADER, SchemaCache, Selector, escape_subject};
pub use subjects::{Setting, SubjectFilter, found};
pub use version::{Definition, SubjectVersion};
pub use wire::{Frame, Part, SchemaId};

/// Maximum size of a record of `bytes` in its other form. Nulls, defaults and field names take no bytes in a record.
fn max_converted_bytes(bytes: usize) -> usize {
    bytes.saturating_mul(16).clamp(32 << 20, 1 << 30)
}

/// A schema language.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Format {
    /// Apache Avro.
    Avro,
    /// Protocol Buffers.
    Protobuf,
    /// JSON Schema.
    Json,
}

impl Format {
    /// The name for display.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Avro => "Avro",
            Self::Protobuf => "Protobuf",
            Self::Json => "JSON Schema",
        }
    }

    /// The `schemaType` of a registry's API.
    pub const fn schema_type(self) -> &'static str {
        match self {
            Self::Avro => "AVRO",
            Self::Protobuf => "PROTOBUF",
            Self::Json => "JSON",
        }
    }

    /// The format with this [`schema_type`](Self::schema_type).
    pub fn from_schema_type(name: &str) -> Option<Self> {
        [Self::Avro, Self::Protobuf, Self::Json].into_iter().find(|format| format.schema_type() == name)
    }
}

/// How Avro's dates, times and UUIDs are shown. Both forms can be encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogicalTypes {
    /// As their underlying type, such as a number.
    Underlying,
    /// As text, such as `2026-12-01T10:00:00Z`.
    Readable,
}

/// Which of two versions must read the other's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Direction {
    /// The new schema reads the data of the old one.
    Backward,
    /// The old schema reads the data of the new one.
    Forward,
}

impl Direction {
    /// Turns the new and the old side into the reader's and the writer's, and back.
    fn order<T>(self, first: T, second: T) -> (T, T) {
        if self == Self::Backward { (first, second) } else { (second, first) }
    }

    fn reverse(self) -> Self {
        if self == Self::Backward { Self::Forward } else { Self::Backward }
    }

    fn reader(self) -> &'static str {
        if self == Self::Backward { "new" } else { "old" }
    }

    fn writer(self) -> &'static str {
        self.reverse().reader()
    }
}

/// A subject's `compatibilityPolicy`, which applies to JSON Schema.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum Policy {
    /// An open object cannot gain a property, and a closed one cannot lose one.
    #[default]
    Strict,
    /// Optional properties may be added and removed.
    Lenient,
}

/// Whether a schema must follow the rules for new schemas, or only be usable.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Checks {
    Strict,
    /// Only for Avro: strict, except for namespaces and the defaults of fields.
    Relaxed,
    Lenient,
}

/// Why a record cannot be converted. The messages contain no credentials.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SchemaError {
    /// A setting is invalid.
    #[error("{0}")]
    Config(String),
    /// No URL of the registry gives a usable response.
    #[error("the schema registry is unavailable: {0}")]
    Unavailable(String),
    /// The registry rejects the request.
    #[error("{0}")]
    Rejected(String),
    /// A schema, subject, file or message type does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The schema cannot be compiled.
    #[error("invalid schema: {0}")]
    Schema(String),
    /// The record does not match the schema, or exceeds a limit.
    #[error("{0}")]
    Record(String),
    /// The copy of a record would differ from the original.
    #[error("{0}")]
    Lossy(String),
}

// A registry sends its errors as text, also one of another release, so these phrases are frozen.
const UNDEFINED_TYPE: &str = "or its references";
const MISSING_IMPORT: &str = "and the import ";
const UNLISTED_REFERENCE: &str = "the schema's references";

/// Whether a registry's message is about an undefined type, import or `$ref`.
pub fn names_missing_reference(message: &str) -> bool {
    [UNDEFINED_TYPE, MISSING_IMPORT, UNLISTED_REFERENCE].iter().any(|phrase| message.contains(phrase))
}

impl SchemaError {
    /// Whether the truststore lacks the issuer of the registry's certificate. That is the name of rustls's error.
    pub fn is_untrusted(&self) -> bool {
        matches!(self, Self::Unavailable(reason) if reason.contains("UnknownIssuer"))
    }

    fn schema(cause: impl ToString) -> Self {
        Self::Schema(cause.to_string())
    }

    fn record(cause: impl ToString) -> Self {
        Self::Record(cause.to_string())
    }

    /// Names the part of a schema that is invalid.
    fn within(self, part: std::fmt::Arguments<'_>) -> Self {
        if let Self::Schema(cause) = self { Self::Schema(abbreviate(format!("{part}: {cause}"))) } else { self }
    }
}

/// Cuts the middle out of a long message. Names and values can be as long as their schema.
fn abbreviate(text: String) -> String {
    const KEPT_BYTES: usize = 200;
    if text.len() <= 2 * KEPT_BYTES {
        return text;
    }
    let start = &text[..text.floor_char_boundary(KEPT_BYTES)];
    let end = &text[text.ceil_char_boundary(text.len() - KEPT_BYTES)..];
    format!("{start}…{end}")
}

type Result<T, E = SchemaError> = std::result::Result<T, E>;
