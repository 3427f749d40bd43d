//! Writes JSON in Avro's binary encoding. Unknown fields, and integers and decimals that do not fit, are errors.

mod union;

use bigdecimal::{BigDecimal, ToPrimitive};
use indexmap::IndexMap;

use self::union::Fit;
use super::logical::{Logical, parse_decimal, sign_extend};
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

/// How JSON is read where Milena's form differs from Avro's.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Dialect {
    /// The form that decoding gives, with its conveniences.
    Milena,
    /// As Java's `JsonDecoder`: each field is given, each branch is named, and logical types are their underlying ones. A
    /// record that it rejects is read in Milena's form.
    Avro,
}

impl Avro {
    /// `bytes` is the size of the value's text. `is_framed` is whether the record has a schema id.
    pub(crate) fn encode(
        &self,
        value: &Json,
        dialect: Dialect,
        bytes: usize,
        max_bytes: usize,
        is_framed: bool,
    ) -> Result<Vec<u8>> {
        let mut writer = Writer {
            avro: self,
            dialect,
            out: Vec::new(),
            path: Vec::new(),
            steps_left: MAX_STEPS + STEPS_PER_BYTE * bytes,
            max_bytes,
            in_default: false,
            fit: None,
            ambiguity: None,
        };
        match writer.value(value, self.schema.root) {
            Err(_) if dialect == Dialect::Avro && writer.steps_left > 0 => {
                return self.encode(value, Dialect::Milena, bytes, max_bytes, is_framed);
            }
            outcome => outcome?,
        }
        writer.ambiguity.map_or(Ok(()), Err)?;

        if is_framed && self.is_bytes() {
            let mut payload = &writer.out[..];
            read_long(&mut payload);
            return Ok(payload.to_vec());
        }
        Ok(writer.out)
    }
}

struct Writer<'a> {
    avro: &'a Avro,
    dialect: Dialect,
    out: Vec<u8>,
    /// The field names, keys and indexes that lead to the current value.
    path: Vec<String>,
    steps_left: usize,
    max_bytes: usize,
    /// Whether the current value is a default from the schema, which writes a decimal as its bytes.
    in_default: bool,
    /// While a union compares its branches: the worst fit of a value in the current one.
    fit: Option<Fit>,
    /// A decimal that has a meaning in both dialects. It counts only if the whole record has.
    ambiguity: Option<SchemaError>,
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
            (Kind::Record(fields), Json::Object(given)) if self.dialect == Dialect::Avro => {
                self.whole_record(given, id, fields)
            }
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
            _ => {
                self.scalar(value, id).ok_or_else(|| self.expected(id))?;
                self.note_fit(value, id);
                self.note_ambiguity(value, id);
                Ok(())
            }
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

    /// Takes each field by its name, and no default. As in Java, an alias counts only if it follows the earlier fields.
    fn whole_record(&mut self, given: &Object, id: TypeId, fields: &IndexMap<String, Field>) -> Result<()> {
        if given.len() != fields.len() {
            return Err(self.expected(id));
        }

        let mut read = 0;
        for (name, field) in fields {
            let aliases = field.aliases.iter().filter(|alias| !fields.contains_key(*alias));
            let by_alias = || aliases.filter_map(|alias| given.get_index_of(alias)).find(|at| *at >= read);
            let at = given.get_index_of(name).or_else(by_alias).ok_or_else(|| self.expected(id))?;
            read = read.max(at + 1);
            self.child(name.clone(), &given[at], field.type_id)?;
        }
        Ok(())
    }

    /// `"12.30"` is five bytes to Avro, but hardly to its sender.
    fn note_ambiguity(&mut self, value: &Json, id: TypeId) {
        let has_point =
            |text: &str| text.as_bytes().windows(3).any(|it| matches!(it, [b'0'..=b'9', b'.', b'0'..=b'9']));
        if self.dialect == Dialect::Avro
            && matches!(self.avro.logical_types[id.0], Some(Logical::Decimal { .. } | Logical::BigDecimal))
            && let Some(text) =
                value.as_str().filter(|text| has_point(text) && text.bytes().all(|it| matches!(it, b' '..=b'~')))
        {
            self.ambiguity = Some(self.error(&format!(
                "the decimal \"{text:.50}\" is ambiguous, because Avro's JSON has a decimal's bytes in a string; \
                 send it as a JSON number, without quotes"
            )));
        }
    }

    fn scalar(&mut self, value: &Json, id: TypeId) -> Option<()> {
        let is_milenas = self.dialect == Dialect::Milena;
        let declared = self.avro.logical_types[id.0].filter(|_| is_milenas);
        let is_decimal = matches!(declared, Some(Logical::Decimal { .. }));
        let logical = declared.filter(|_| !self.in_default);
        let integer = || match value {
            Json::Number(digits) => digits.parse().ok().or_else(|| whole_number(digits)),
            _ => logical?.parse_integer(value.as_str()?),
        };
        let special = value.as_str().filter(|text| is_milenas && ["NaN", "Infinity", "-Infinity"].contains(text));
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
                format!("a decimal number with precision {precision} and scale {scale}")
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

/// Many senders have only one type of number, and write 12 as `12.0` or `1.2e1`.
fn whole_number(digits: &str) -> Option<i64> {
    parse_decimal(digits).filter(BigDecimal::is_integer)?.to_i64()
}

/// The text of a logical type, or else a string with a character for each byte.
fn bytes(value: &Json, logical: Option<Logical>) -> Option<Vec<u8>> {
    let parsed = logical.and_then(|logical| logical.parse_bytes(value.as_str().or(value.as_number())?));
    if parsed.is_some() || matches!(logical, Some(Logical::Decimal { .. })) {
        return parsed;
    }
    value.as_str()?.chars().map(|c| u8::try_from(c).ok()).collect()
}
