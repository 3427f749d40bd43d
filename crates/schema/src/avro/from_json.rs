//! Writes JSON in Avro's binary encoding. Unknown fields, and integers and decimals that do not fit, are errors.

use indexmap::IndexMap;

use super::logical::{Logical, sign_extend};
use super::model::{Field, Kind, TypeId};
use super::{Avro, read_long, write_bytes, write_long};
use crate::json_value::{Json, Object};
use crate::limits::MAX_NESTING;
use crate::{Result, SchemaError};

/// Bounds the work for one record, which nested unions and defaults can make exponential.
const MAX_STEPS: usize = 2_000_000;
/// The further steps for each byte of its JSON.
const STEPS_PER_BYTE: usize = 16;
/// Maximum symbols or branches that an error lists.
const MAX_LISTED: usize = 30;

impl Avro {
    /// `bytes` is the size of the value's text. `is_framed` is whether the record has a schema id.
    pub(crate) fn encode(
        &self,
        value: &Json,
        bytes: usize,
        max_bytes: usize,
        is_framed: bool,
        record: &mut Vec<u8>,
    ) -> Result<()> {
        let mut writer = Writer {
            avro: self,
            out: Vec::new(),
            path: Vec::new(),
            steps_left: MAX_STEPS + STEPS_PER_BYTE * bytes,
            max_bytes,
            in_default: false,
        };
        writer.value(value, self.schema.root)?;
        let mut payload = &writer.out[..];
        if is_framed && self.is_bytes() {
            read_long(&mut payload);
        }
        record.extend_from_slice(payload);
        Ok(())
    }
}

struct Writer<'a> {
    avro: &'a Avro,
    out: Vec<u8>,
    /// The field names, keys and indexes that lead to the current value.
    path: Vec<String>,
    steps_left: usize,
    max_bytes: usize,
    /// Whether the current value is a default from the schema, which writes a decimal as its bytes.
    in_default: bool,
}

impl Writer<'_> {
    fn error(&self, cause: &str) -> SchemaError {
        SchemaError::Record(format!("at '/{}': {cause}", self.path.join("/")))
    }

    fn child(&mut self, name: String, value: &Json, id: TypeId) -> Result<()> {
        self.path.push(name);
        let outcome = self.value(value, id);
        self.path.pop();
        outcome
    }

    fn value(&mut self, value: &Json, id: TypeId) -> Result<()> {
        self.steps_left = self.steps_left.saturating_sub(1);
        if self.steps_left == 0 || self.path.len() > MAX_NESTING || self.out.len() > self.max_bytes {
            // No union tries another branch after this.
            self.steps_left = 0;
            return Err(SchemaError::record("the value is too large or too deeply nested"));
        }
        match (&self.avro.schema[id].kind, value) {
            (Kind::Union(branches), _) => self.union(value, id, branches),
            (Kind::Record(fields), Json::Object(given)) => self.record(given, id, fields),
            (Kind::Array(item_type), Json::Array(items)) => {
                write_long(items.len() as i64, &mut self.out);
                for (index, item) in items.iter().enumerate() {
                    self.child(index.to_string(), item, *item_type)?;
                }
                // An empty block is the last.
                self.out.extend(items.first().map(|_| 0));
                Ok(())
            }
            (Kind::Map(value_type), Json::Object(entries)) => {
                write_long(entries.len() as i64, &mut self.out);
                for (key, value) in entries {
                    write_bytes(key.as_bytes(), &mut self.out);
                    self.child(key.clone(), value, *value_type)?;
                }
                self.out.extend(entries.first().map(|_| 0));
                Ok(())
            }
            _ => self.scalar(value, id).ok_or_else(|| self.expected(id)),
        }
    }

    fn record(&mut self, given: &Object, id: TypeId, fields: &IndexMap<String, Field>) -> Result<()> {
        let avro = self.avro;
        if let Some(name) = given.keys().find(|name| !fields.contains_key(*name)) {
            return Err(self.error(&format!("{} has no field {name}", avro.tag(id))));
        }
        let in_default = self.in_default;
        for (name, field) in fields {
            let value = match (given.get(name).or(field.default.as_ref()), &avro.schema[field.type_id].kind) {
                (Some(value), _) => value,
                (None, Kind::Union(branches)) if branches.iter().any(|&branch| avro.is_null(branch)) => &Json::Null,
                (None, _) => return Err(self.error(&format!("the field {name} is missing"))),
            };
            self.in_default |= !given.contains_key(name);
            let outcome = self.child(name.clone(), value, field.type_id);
            self.in_default = in_default;
            outcome?;
        }
        Ok(())
    }

    /// Takes the branch that the value names, as in `{"string": "a"}`, or the first that fits.
    fn union(&mut self, value: &Json, id: TypeId, branches: &[TypeId]) -> Result<()> {
        let avro = self.avro;
        let wrapper = value.as_object().filter(|object| object.len() == 1).and_then(Object::first);
        let named = wrapper.and_then(|(tag, inner)| {
            let is_named = |&branch: &TypeId| avro.tag(branch) == tag || avro.schema[branch].full_name() == tag;
            Some((branches.iter().position(is_named)?, inner))
        });
        // A bare string stays a string, even if it could be read as a date.
        let is_text = value.as_str().is_some() && branches.iter().any(|&branch| avro.tag(branch) == "string");
        let may_fit = |branch: TypeId| match avro.logical_types[branch.0] {
            Some(Logical::Temporal(..) | Logical::Uuid) if is_text => false,
            _ => avro.is_null(branch) == matches!(value, Json::Null),
        };
        let plain = (0..branches.len()).filter(|&index| may_fit(branches[index])).map(|index| (index, value));
        // The form that decoding gives comes first, so that a record survives a round trip.
        let is_tagged = avro.is_tagged(branches);
        let start = self.out.len();
        let mut cause = None;
        for (index, value) in named.filter(|_| is_tagged).into_iter().chain(plain).chain(named.filter(|_| !is_tagged)) {
            self.out.truncate(start);
            write_long(index as i64, &mut self.out);
            match self.value(value, branches[index]) {
                Err(error) if self.steps_left > 0 => cause = cause.or(Some(error)),
                outcome => return outcome,
            }
        }
        Err(cause.filter(|_| named.is_some() || !is_tagged).unwrap_or_else(|| self.expected(id)))
    }

    fn scalar(&mut self, value: &Json, id: TypeId) -> Option<()> {
        let logical = self.avro.logical_types[id.0].filter(|_| !self.in_default);
        let is_decimal = matches!(self.avro.logical_types[id.0], Some(Logical::Decimal { .. }));
        let integer = || value.as_i64().or_else(|| logical?.parse_integer(value.as_str()?));
        let special = value.as_str().filter(|text| ["NaN", "Infinity", "-Infinity"].contains(text));
        let float = value.as_number().or(special);
        let out = &mut self.out;
        match (&self.avro.schema[id].kind, value) {
            (Kind::Null, Json::Null) => {}
            (Kind::Boolean, Json::Bool(value)) => out.push((*value).into()),
            (Kind::Int, _) => write_long(i32::try_from(integer()?).ok()?.into(), out),
            (Kind::Long, _) => write_long(integer()?, out),
            (Kind::Float, _) => {
                out.extend(float?.parse::<f32>().ok().filter(|it| it.is_finite() || special.is_some())?.to_le_bytes());
            }
            (Kind::Double, _) => {
                out.extend(float?.parse::<f64>().ok().filter(|it| it.is_finite() || special.is_some())?.to_le_bytes());
            }
            (Kind::String, Json::String(text)) => write_bytes(text.as_bytes(), out),
            (Kind::Bytes, _) => write_bytes(&bytes(value, logical)?, out),
            (&Kind::Fixed(size), _) if is_decimal => out.extend(sign_extend(&bytes(value, logical)?, size)?),
            (&Kind::Fixed(size), _) => out.extend(bytes(value, logical).filter(|it| it.len() == size)?),
            (Kind::Enum { symbols, .. }, Json::String(symbol)) => write_long(symbols.get_index_of(symbol)? as i64, out),
            _ => return None,
        }
        Some(())
    }

    fn expected(&self, id: TypeId) -> SchemaError {
        let list = |names: &mut dyn Iterator<Item = &str>, separator| {
            let mut listed: Vec<_> = names.take(MAX_LISTED).collect();
            listed.extend(names.next().map(|_| "…"));
            listed.join(separator)
        };
        let expected = match (&self.avro.schema[id].kind, self.avro.logical_types[id.0]) {
            (_, Some(Logical::Decimal { precision, scale })) => {
                format!("a decimal string with precision {precision} and scale {scale}")
            }
            (kind, Some(temporal @ Logical::Temporal(..))) => {
                format!("{}, or a string such as {}", kind.name(), temporal.format_integer(1).unwrap_or_default())
            }
            (Kind::Enum { symbols, .. }, _) => format!("one of {}", list(&mut symbols.iter().map(|it| &**it), ", ")),
            (Kind::Union(branches), _) => list(&mut branches.iter().map(|&branch| self.avro.tag(branch)), " or "),
            (Kind::Fixed(size), _) => format!("{size} bytes"),
            _ => self.avro.tag(id).to_owned(),
        };
        self.error(&format!("expected {expected}"))
    }
}

/// The text of a logical type, or else a string with a character for each byte.
fn bytes(value: &Json, logical: Option<Logical>) -> Option<Vec<u8>> {
    let parsed = logical.and_then(|logical| logical.parse_bytes(value.as_str().or(value.as_number())?));
    if parsed.is_some() || matches!(logical, Some(Logical::Decimal { .. })) {
        return parsed;
    }
    value.as_str()?.chars().map(|c| u8::try_from(c).ok()).collect()
}
