//! The Confluent wire format. A schema is named by a zero byte and its id in 4 big-endian bytes, or by a one and its GUID.
//! For Protobuf, the indexes of the message type follow. All this precedes the payload, or is in a record header.

use std::fmt;

use crate::{Result, SchemaError};

/// The key or the value of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// The key.
    Key,
    /// The value.
    Value,
}

impl Part {
    /// `key` or `value`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::Value => "value",
        }
    }

    /// The record header that can name the schema.
    pub const fn header(self) -> &'static str {
        match self {
            Self::Key => "__key_schema_id",
            Self::Value => "__value_schema_id",
        }
    }

    /// The value of the last such header among these names and values.
    pub fn find_header<'h>(self, headers: impl Iterator<Item = (&'h [u8], Option<&'h [u8]>)>) -> Option<&'h [u8]> {
        headers.filter(|(name, _)| *name == self.header().as_bytes()).last()?.1
    }

    /// The subject under `TopicNameStrategy`.
    pub fn subject(self, topic: &str) -> String {
        format!("{topic}-{}", self.name())
    }
}

/// Names the schema of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SchemaId {
    /// Unique within a context of the registry.
    Id(u32),
    /// The hash of the schema.
    Guid([u8; 16]),
}

impl SchemaId {
    fn split(bytes: &[u8]) -> Option<(Self, &[u8])> {
        match bytes.split_first()? {
            (0, rest) => {
                // Ids start at 1, so a small big-endian long is not mistaken for one.
                let (id, rest) = rest.split_first_chunk()?;
                (i32::from_be_bytes(*id) > 0).then_some((Self::Id(u32::from_be_bytes(*id)), rest))
            }
            (1, rest) => rest.split_first_chunk().map(|(guid, rest)| (Self::Guid(*guid), rest)),
            _ => None,
        }
    }

    pub(crate) fn to_bytes(self) -> Vec<u8> {
        match self {
            Self::Id(id) => [&[0][..], &id.to_be_bytes()].concat(),
            Self::Guid(guid) => [&[1][..], &guid].concat(),
        }
    }
}

impl fmt::Display for SchemaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id(id) => id.fmt(f),
            Self::Guid(guid) => f.write_str(&format_uuid(*guid)),
        }
    }
}

/// A key or value that names its schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Frame<'r> {
    /// The schema.
    pub id: SchemaId,
    /// The bytes after the id, if that is in a header.
    pub(crate) header_rest: Option<&'r [u8]>,
    /// The key or value without an id.
    pub(crate) body: &'r [u8],
}

impl<'r> Frame<'r> {
    /// `header` is the value of [`Part::header`], which takes precedence. `None` if no schema is named.
    ///
    /// # Errors
    /// The header is malformed.
    pub fn parse(bytes: &'r [u8], header: Option<&'r [u8]>) -> Result<Option<Self>> {
        let Some(header) = header else {
            // Serializers write a GUID only into a header.
            let prefix = SchemaId::split(bytes).filter(|(id, _)| matches!(id, SchemaId::Id(_)));
            return Ok(prefix.map(|(id, body)| Self { id, header_rest: None, body }));
        };
        let malformed = || SchemaError::record("the schema id header holds neither an id nor a GUID");
        let (id, rest) = SchemaId::split(header).ok_or_else(malformed)?;
        Ok(Some(Self { id, header_rest: Some(rest), body: bytes }))
    }
}

pub(crate) fn format_uuid(bytes: [u8; 16]) -> String {
    let hex = format!("{:032x}", u128::from_be_bytes(bytes));
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

pub(crate) fn parse_uuid(text: &str) -> Option<[u8; 16]> {
    let bytes = u128::from_str_radix(&text.replace('-', ""), 16).ok()?.to_be_bytes();
    format_uuid(bytes).eq_ignore_ascii_case(text).then_some(bytes)
}
