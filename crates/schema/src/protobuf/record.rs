//! Protobuf records in their standard JSON mapping, with the field names of the schema.

mod from_json;
mod occurrences;
mod sample;
mod to_json;
mod well_known;

use std::sync::Arc;

use prost_reflect::prost::encoding::encode_varint;

pub(super) use self::occurrences::{Occurrence, Occurrences, by_field, elements};
use super::imports::Imports;
use super::model::{Definition, Field, GLOBAL, Kind, MessageId, Model, SymbolId};
use super::{MAX_RECORD_DEPTH, invalid, too_deep, wire};
use crate::json_value::Json;
use crate::source::Source;
use crate::{Checks, Memory, Result, SchemaError, abbreviate};

/// A check allows this many values, however small `max.message.bytes` is.
const MIN_VALUE_LIMIT: usize = 2 << 20;
/// An occurrence in a list that grows.
const VALUE_BYTES: usize = 64;

/// One message type of a schema.
#[derive(Clone)]
pub(crate) struct Protobuf {
    model: Arc<Model>,
    id: MessageId,
}

impl Protobuf {
    /// Returns the schema's first message type.
    pub(crate) fn compile(source: &Source) -> Result<Self> {
        let imports = Imports { references: &source.references, path: source.path.as_deref() };
        let (files, model) = imports.compile(&source.text, Checks::Lenient)?;
        files.conflict.map_or(Ok(()), Err)?;
        let id = *model.roots.first().ok_or_else(|| invalid("it has no message type"))?;
        Ok(Self { model: Arc::new(model), id })
    }

    pub(crate) fn full_name(&self) -> &str {
        self.model.name(self.id)
    }

    /// Finds a message type of the schema by its name, with or without the package.
    pub(crate) fn find(&self, name: &str) -> Result<Self> {
        let model = &self.model;
        let find = |scope| model.resolve_message(scope, name).filter(|&id| model.is_own(id));
        let id = find(GLOBAL).or_else(|| find(model.package)).ok_or_else(|| {
            let names: Vec<_> = model.roots.iter().map(|&id| model.name(id)).collect();
            SchemaError::NotFound(abbreviate(format!("the schema has no message {name}, only {}", names.join(", "))))
        })?;
        Ok(Self { id, ..self.clone() })
    }

    /// Writes the number of indexes that lead to this type and then each index, as zigzag varints. The path of the first
    /// type is written as empty.
    pub(crate) fn write_path(&self, record: &mut Vec<u8>) {
        let model = &*self.model;
        let index = |symbol: SymbolId| match model[symbol].definition {
            Definition::Type(Kind::Message(id)) => Some(model[id].index),
            _ => None,
        };
        let outwards = std::iter::successors(Some(model[self.id].symbol), |&symbol| model[symbol].parent);
        let mut indexes: Vec<_> = outwards.map_while(index).collect();
        if indexes == [0] {
            indexes.clear();
        }
        for number in std::iter::once(indexes.len()).chain(indexes.into_iter().rev()) {
            encode_varint((number as u64) << 1, record);
        }
    }

    /// Returns the type that the indexes at the start of `bytes` lead to.
    pub(crate) fn read_path(&self, bytes: &mut &[u8]) -> Result<Self> {
        let mut next = || wire::read_varint(bytes).ok().filter(|it| it & 1 == 0).map(|it| (it >> 1) as usize);
        let id = next().and_then(|count| {
            let outermost = *self.model.roots.get(if count == 0 { 0 } else { next()? })?;
            (1..count).try_fold(outermost, |outer, _| self.nested(outer, next()?))
        });
        let id = id.filter(|&id| self.model.is_own(id));
        let id =
            id.ok_or_else(|| SchemaError::record("the header names a message type that the schema does not have"))?;
        Ok(Self { id, ..self.clone() })
    }

    /// An index counts the messages in the text. Python's serializer also counts the entry types of maps, so an index
    /// beyond the text is accepted if it can only mean the last message.
    fn nested(&self, outer: MessageId, index: usize) -> Option<MessageId> {
        let nested = &self.model[outer].nested;
        let with_entries = nested.len() + self.model[outer].generated.len();
        let is_last = index + 1 == with_entries || nested.len() == 1 && index < with_entries;
        if is_last { nested.last().copied() } else { nested.get(index).copied() }
    }

    pub(crate) fn encode(&self, value: &Json, record: &mut Vec<u8>) -> Result<()> {
        from_json::encode(&self.model, self.id, value, record)
    }

    /// Returns JSON, and whether the record has fields that the schema lacks.
    pub(crate) fn decode(&self, bytes: &[u8], memory: &Memory) -> Result<(String, bool)> {
        // A value has at least two bytes.
        if bytes.len() / 2 > memory.max_job_bytes() / VALUE_BYTES {
            self.check(bytes, usize::MAX, memory)?;
        }
        memory.convert(bytes.len(), |max_bytes| to_json::decode(&self.model, self.id, bytes, max_bytes))
    }

    /// Checks wire types, UTF-8 and required fields. As for a deserializer, the contents of an `Any` are only bytes.
    pub(crate) fn check(&self, bytes: &[u8], max_values: usize, memory: &Memory) -> Result<()> {
        let max_values = max_values.max(MIN_VALUE_LIMIT).min(memory.max_job_bytes() / VALUE_BYTES);
        let _job = memory.job(max_values.min(bytes.len() / 2) * VALUE_BYTES);
        self.check_message(self.id, &[bytes], 0, max_values)
    }

    /// The values of the enclosing messages count against the limit too.
    fn check_message(&self, id: MessageId, parts: &[&[u8]], depth: usize, values_left: usize) -> Result<()> {
        let depth = descend(depth)?;
        let occurrences = Occurrences::read_at_most(&self.model[id], parts, values_left)?;
        let values_left = values_left - occurrences.known.len();
        occurrences.check_required(&self.model[id])?;
        by_field(&occurrences.known).try_for_each(|(field, run)| {
            let checked = elements(field, run, &mut |raw, parts| match field.kind {
                Kind::Message(inner) => self.check_message(inner, parts, depth, values_left),
                _ => check_required_enum(&self.model, field, raw.bits),
            });
            checked.map_err(|error| in_field(field, &error))
        })
    }
}

/// A parser drops a number that a proto2 enum lacks, and then fails if the field is required.
fn check_required_enum(model: &Model, field: &Field, bits: u64) -> Result<()> {
    let Kind::Enum(index) = field.kind else { return Ok(()) };
    let enumeration = &model.enums[index];
    let number = bits as i32;
    if field.is_required() && enumeration.is_proto2 && enumeration.name_of(number).is_none() {
        return Err(SchemaError::Record(format!("the enum {} has no value {number}", model.type_name(field.kind))));
    }
    Ok(())
}

fn descend(depth: usize) -> Result<usize> {
    if depth < MAX_RECORD_DEPTH { Ok(depth + 1) } else { Err(SchemaError::Record(too_deep(MAX_RECORD_DEPTH))) }
}

fn in_field(field: &Field, error: &SchemaError) -> SchemaError {
    SchemaError::Record(abbreviate(format!("{}: {error}", field.name)))
}

fn missing(field: &Field) -> SchemaError {
    SchemaError::Record(format!("the required field {} is missing", field.name))
}
