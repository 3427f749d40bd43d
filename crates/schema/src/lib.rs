//! Converts Avro, Protobuf and JSON Schema records to and from JSON. The schemas come from a Confluent-compatible
//! [`RegistryClient`], or from [local files](Codec::from_file). Calls that need a schema block while it is loaded.

mod avro;
mod codec;
mod json;
mod protobuf;
mod registry;
mod source;

pub use codec::Codec;
pub use registry::{Decoded, RegistryClient, Selector};

/// Maximum nesting of a record. In a debug build, an Avro level takes 33 KiB of a thread's 2 MiB stack.
const MAX_DEPTH: usize = 48;
/// Maximum size of a record that is decoded. Its values take many times as much memory.
const MAX_RECORD_BYTES: usize = 4 << 20;
/// Maximum size of a decoded record. Nulls, defaults and field names take no bytes in the record.
const MAX_DECODED_BYTES: usize = 32 << 20;

/// A schema language.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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
}

impl SchemaError {
    fn schema(cause: impl ToString) -> Self {
        Self::Schema(cause.to_string())
    }

    fn record(cause: impl ToString) -> Self {
        Self::Record(cause.to_string())
    }
}

type Result<T, E = SchemaError> = std::result::Result<T, E>;
