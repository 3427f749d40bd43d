//! Avro schemas, and their records as JSON. This follows Avro's JSON encoding, except that an optional value is not
//! wrapped in its type's name, and a decimal is its number in a string.

pub(crate) mod compatibility;
mod conflict;
mod defaults;
mod from_json;
mod logical;
pub(crate) mod model;
mod parse;
pub(crate) mod print;
mod sample;
mod to_json;

pub(crate) use self::from_json::Dialect;
use self::logical::Logical;
use self::model::{Kind, Schema, TypeId};
use crate::source::Source;
use crate::{Checks, Result};

/// Converts the records of a schema.
pub(crate) struct Avro {
    schema: Schema,
    /// By the index of the type.
    logical_types: Vec<Option<Logical>>,
}

impl Avro {
    pub(crate) fn compile(source: &Source) -> Result<Self> {
        let schema = Schema::parse(&source.text, &source.references, Checks::Lenient)?;
        schema.conflict.clone().map_or(Ok(()), Err)?;
        Ok(Self { logical_types: schema.types.iter().map(Logical::of).collect(), schema })
    }

    /// The full name of the schema's type, if it is a named one.
    pub(crate) fn name(&self) -> Option<&str> {
        Some(self.schema[self.schema.root].name.as_ref()?.full())
    }

    /// Whether the schema is just bytes, which Confluent's serializers write without their length.
    fn is_bytes(&self) -> bool {
        matches!(self.schema[self.schema.root].kind, Kind::Bytes)
    }

    fn is_null(&self, id: TypeId) -> bool {
        matches!(self.schema[id].kind, Kind::Null)
    }

    /// Whether a value of the union needs the name of its type to be unambiguous.
    fn is_tagged(&self, branches: &[TypeId]) -> bool {
        branches.iter().filter(|&&branch| !self.is_null(branch)).nth(1).is_some()
    }

    /// The name of a union's branch in JSON.
    fn tag(&self, id: TypeId) -> &str {
        match (&self.schema[id].kind, self.logical_types[id.0]) {
            (Kind::Bytes, Some(Logical::Decimal { .. })) => "decimal",
            _ => self.schema[id].full_name(),
        }
    }
}

/// Reads a zigzag varint.
fn read_long(bytes: &mut &[u8]) -> Option<i64> {
    let zigzag = prost_reflect::prost::encoding::decode_varint(bytes).ok()?;
    Some((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64))
}

fn write_long(number: i64, out: &mut Vec<u8>) {
    prost_reflect::prost::encoding::encode_varint(((number << 1) ^ (number >> 63)) as u64, out);
}

fn read_bytes<'b>(bytes: &mut &'b [u8]) -> Option<&'b [u8]> {
    let length = usize::try_from(read_long(bytes)?).ok()?;
    bytes.split_off(..length)
}

fn write_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    write_long(bytes.len() as i64, out);
    out.extend_from_slice(bytes);
}
