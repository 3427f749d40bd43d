//! Limits on the schemas of a registry.

/// Maximum size of a stored schema. Twice as much text is parsed, because spaces and comments are not stored.
pub const MAX_SCHEMA_BYTES: usize = 1 << 20;
/// Maximum size of a schema together with all its references.
pub const MAX_TOTAL_BYTES: usize = 4 << 20;
/// Maximum number of direct and indirect references.
pub const MAX_REFERENCES: usize = 1000;
/// Maximum length of a chain of references.
pub const MAX_REFERENCE_DEPTH: usize = 100;
/// Maximum nesting of JSON arrays and objects.
pub const MAX_NESTING: usize = 200;
/// Maximum number of JSON values in a schema and its references. A parsed value takes about 100 bytes.
pub const MAX_VALUES: usize = 300_000;
/// Maximum number of messages from one comparison.
pub const MAX_MESSAGES: usize = 50;
